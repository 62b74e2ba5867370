"""The Keys view."""

import json

import pytest

from support.browser import expect

from .dashboard import PHONE
from .store import MALICIOUS_KEYS, call, describe, put, put_sample_keys, read

pytestmark = pytest.mark.nightly

# Values that a text area or a careless decoder would alter.
FRAGILE_VALUES = [
    b"",
    b"\nleading and trailing \n\n",
    b"crlf\r\nlines\r\n",
    b"mixed\r\nendings\n",
    b"lone\rreturn",
    b"\xef\xbb\xbfbom",
    b"nul\0",
    b"\xed\xa0\x80",
    bytes(range(256)),
    "\U0001f426 e\u0301".encode(),
    b'{"id":72057594037927937, "revision":1.0}',
]

MAX_VALUE_BYTES = 3 << 19


def settings(**changes):
    return json.dumps(
        {
            "host": "smtp.internal",
            "port": 587,
            "from": "billing@example.com",
            "retry": {"attempts": 3, "backoff": "30s"},
            **changes,
        }
    )


def test_creates_key_without_overwriting(access, dashboard):
    put_sample_keys(access)
    dashboard.open(access, "keys")
    dashboard.find("button", "New key").click()
    dashboard.find("[name=key]").fill("config/region")
    dashboard.find("textarea").fill(settings()[:-1])
    expect(dashboard.find("dialog .attention", "isn’t valid JSON")).to_be_visible()
    dashboard.check_layout("invalid-json")
    dashboard.find("textarea").fill(settings())
    expect(dashboard.find("dialog .attention")).to_have_count(0)
    dashboard.find("dialog .primary", "Create").click()
    expect(dashboard.find("dialog .notice", "already exists")).to_be_visible()
    assert read(access, "config/region") == b"on"
    dashboard.find("[name=key]").fill("config/mailer")
    dashboard.check_layout("create")
    dashboard.save("Create")
    assert read(access, "config/mailer") == settings().encode()
    expect(dashboard.find(".key pre", '"port": 587')).to_be_visible()
    assert dashboard.page.url == access.url + "/#key/config/mailer"
    expect(dashboard.find(".entry[aria-current=true]", "mailer")).to_be_visible()
    dashboard.check_layout("key")


def test_phone_shows_tapped_key_without_scrolling(access, dashboard):
    put_sample_keys(access)
    dashboard.page.set_viewport_size(PHONE)
    dashboard.open(access, "key/config/region")
    dashboard.find(".back").click()
    dashboard.find(".crumbs a", "All keys").click()
    dashboard.find(".entry", "users/").click()
    dashboard.find(".entry", "grace").click()
    value = dashboard.find(".key pre", '"seats": 5')
    expect(value).to_be_visible()
    assert 0 < value.bounding_box()["y"] < 600


def test_detects_conflicts_and_restores_from_history(access, dashboard):
    key = "config/mailer"
    put_sample_keys(access)
    put(access, key, settings())
    dashboard.open(access, "keys")
    dashboard.show_key(key)
    dashboard.find(".key button", "Edit").click()
    dashboard.find("textarea").fill(settings(host="smtp.example.com"))
    put(access, key, settings(port=465))
    dashboard.find("dialog .primary", "Save").click()
    expect(dashboard.find("dialog .diff .added", '"port": 465')).to_be_visible()
    assert read(access, key) == settings(port=465).encode()
    dashboard.check_layout("conflict")
    # Overwriting is conditional too.
    put(access, key, settings(port=25))
    dashboard.find("dialog .primary", "Overwrite").click()
    expect(dashboard.find("dialog .diff .added", '"port": 25')).to_be_visible()
    dashboard.save("Overwrite")
    assert read(access, key) == settings(host="smtp.example.com").encode()
    dashboard.find(".key button", "Delete").click()
    put(access, key, "newer")
    dashboard.find("dialog button", "Delete").click()
    expect(dashboard.find("dialog .notice", "wasn’t deleted")).to_be_visible()
    dashboard.find("dialog button", "Cancel").click()
    expect(dashboard.find(".key pre", "newer")).to_be_visible()
    dashboard.find(".key button", "Delete").click()
    dashboard.find("dialog button", "Delete").click()
    expect(dashboard.find(".history li")).to_have_count(6)
    assert read(access, key) is None
    dashboard.find(".history button", "Restore").last.click()
    dashboard.save("Create")
    assert read(access, key) == settings().encode()
    dashboard.find(".tabs a", "History").click()
    expect(dashboard.find(".history li")).to_have_count(7)
    expect(dashboard.find(".history .removed", '"host": "smtp.internal"').first).to_be_visible()
    dashboard.check_layout("history")


def test_history_ends_at_compaction(access, admin_access, dashboard):
    for value in ("first", "second", "third", "fourth"):
        revision = call(access, "PUT", "/v1/keys/compacted", value)["revision"]
    call(access, "DELETE", "/v1/keys/compacted")
    call(admin_access, "POST", "/v3/kv/compaction", json.dumps({"revision": revision - 2}))
    dashboard.open(access, "keys")
    dashboard.show_key("compacted")
    expect(dashboard.find(".history .added", "fourth")).to_be_visible()
    expect(
        dashboard.find(".history li:last-child", "Earlier versions have been compacted")
    ).to_be_visible()


def test_edits_preserve_bytes_of_keys_and_values(access, dashboard):
    dashboard.open(access, "keys")
    names = [name.encode() for name in MALICIOUS_KEYS]
    names += [b".", b"..", b"a/../b//", b" +&=%zz ", b"\xff\xfe/\0", b"k" * 8192]
    for index, key in enumerate(names):
        value = FRAGILE_VALUES[index % len(FRAGILE_VALUES)]
        put(access, key, value)
        dashboard.show_key(key)
        dashboard.edit()
        assert (read(access, key), describe(access, key)["version"]) == (value, 2), (key, value)
        expect(dashboard.find(".entry[aria-current=true]")).to_have_count(1)
        dashboard.check_no_injection()
    dashboard.check_layout("long-key")


def test_preserves_line_endings_and_large_json_numbers(access, dashboard):
    dashboard.open(access, "keys")
    put(access, "crlf", b"a\r\nb")
    dashboard.show_key("crlf")
    dashboard.edit("a\nb\nc")
    assert read(access, "crlf") == b"a\r\nb\r\nc"
    put(access, "json", FRAGILE_VALUES[-1])
    dashboard.show_key("json")
    expect(dashboard.find(".key pre", '"id": 72057594037927937')).to_be_visible()


def test_edits_binary_value_as_hex(access, dashboard):
    dashboard.open(access, "keys")
    put(access, "blob", bytes(range(256)))
    dashboard.show_key("blob")
    dashboard.check_layout("binary")
    dashboard.find(".key button", "Edit").click()
    dashboard.find(".segments button", "Text").click()
    expect(dashboard.find("dialog .notice", "would alter this value")).to_be_visible()
    dashboard.find("textarea").fill("00 f")
    dashboard.find("dialog .primary", "Save").click()
    expect(dashboard.find("dialog .notice", "Invalid hex")).to_be_visible()
    dashboard.find("textarea").fill("00 ff")
    dashboard.save()
    assert read(access, "blob") == b"\x00\xff"
    expect(dashboard.find(".facts", "2 B")).to_be_visible()


def test_uploads_file_up_to_value_limit(access, dashboard):
    def upload(contents):
        with dashboard.page.expect_file_chooser() as chooser:
            dashboard.find("dialog button", "Load file").click()
        file = {"name": "upload", "mimeType": "application/octet-stream", "buffer": contents}
        chooser.value.set_files(file)

    largest = bytes(range(256)) * (MAX_VALUE_BYTES // 256)
    put(access, "blob", b"\x00\xff")
    dashboard.open(access, "key/blob")
    dashboard.find(".key button", "Edit").click()
    upload(largest + b"!")
    expect(dashboard.find("dialog .notice", "too large")).to_be_visible()
    upload(largest)
    expect(dashboard.find("textarea")).to_be_disabled()
    dashboard.save()
    assert read(access, "blob") == largest


def test_editor_has_whole_value_when_preview_is_truncated(access, dashboard):
    put(access, "blob", text := b"line of text\n" * 6000)
    dashboard.open(access, "key/blob")
    expect(dashboard.find(".key", "Only the beginning is shown")).to_be_visible()
    dashboard.edit()
    assert read(access, "blob") == text


def test_edits_preserve_expiration(access, dashboard):
    dashboard.open(access, "keys")
    lease = call(access, "POST", "/v1/leases?ttl=1h")["lease"]
    for key, parameter in (("ttl", "ttl=1h"), ("leased", "lease=" + lease)):
        call(access, "PUT", f"/v1/keys/{key}?{parameter}", "old")
        before = describe(access, key)["lease"]
        dashboard.show_key(key)
        dashboard.edit("new")
        assert (read(access, key), describe(access, key)["lease"]) == (b"new", before)
    # A key that expires during an edit must not silently become permanent.
    dashboard.find(".key button", "Edit").click()
    call(access, "DELETE", "/v1/leases/" + lease)
    dashboard.find("dialog .primary", "Save").click()
    expect(dashboard.find("dialog .notice", "deleted or expired")).to_be_visible()
    expect(dashboard.find("[name=ttl]:invalid")).to_be_visible()
    dashboard.find("[name=ttl]").fill("5m")
    dashboard.save("Create again")
    assert "lease" in describe(access, "leased")
    dashboard.find(".key button", "Edit").click()
    dashboard.find("select").select_option("never")
    dashboard.save()
    assert "lease" not in describe(access, "leased")
    # Neither must a deleted key that is restored.
    call(access, "DELETE", "/v1/keys/ttl")
    dashboard.show_key("ttl")
    expect(dashboard.find(".history li.deleted")).to_be_visible()
    dashboard.find(".history button", "Restore").last.click()
    expect(dashboard.find("[name=ttl]:invalid")).to_be_visible()
    dashboard.find("[name=ttl]").fill("5m")
    dashboard.save("Create")
    assert "lease" in describe(access, "ttl")


def test_pages_and_searches_many_keys(access, dashboard):
    put(access, "config/mailer", settings())
    # One request examines at most 16,384 keys, so the last match needs a second one.
    for batch in range(4):
        steps = [
            {"op": "put", "key": f"bulk/{batch}{index:04}", "value": "x"} for index in range(4500)
        ]
        call(access, "POST", "/v1/txn", json.dumps({"then": steps}))
    dashboard.open(access, "keys/bulk/")
    expect(dashboard.find(".entry")).to_have_count(100)
    dashboard.find(".list button", "Show more").click()
    expect(dashboard.find(".entry")).to_have_count(200)
    dashboard.find(".search").fill("MAILER")
    expect(dashboard.find(".list footer", "1 match in 18,")).to_be_visible()
    dashboard.find(".entry", "config/mailer").click()
    expect(dashboard.find(".key pre", "smtp.internal")).to_be_visible()
    dashboard.check_layout("search")


def test_content_security_policy_blocks_markup_and_stored_scripts(access, dashboard):
    """Neither can run, even if the page has a bug."""
    put(access, "evil.js", "document.title = 'owned'")
    dashboard.open(access, "keys")
    assert dashboard.console_errors == []
    outcomes = dashboard.page.evaluate("""Promise.allSettled([
      async () => document.body.innerHTML = '<b>owned</b>',
      () => import('/v1/keys/evil.js'),
      () => fetch('//localhost:' + location.port + '/livez', {mode: 'no-cors'}),
    ].map(attempt => attempt())).then(results => results.map(result => result.status))""")
    assert outcomes == ["rejected"] * 3
    dashboard.check_no_injection()
    dashboard.console_errors.clear()
