"""The checks of the dashboard's Keys view, which browser.py runs."""

import json
from pathlib import Path
from urllib.parse import quote

# Key names that attempt script injection, text spoofing, or path traversal.
MALICIOUS_KEYS = [
    "<img src=x onerror=\"document.title='owned'\">",
    "</script><script>document.title='owned'</script>",
    "a\"'><svg onload=document.title='owned'>",
    "javascript:document.title='owned'",
    "bidi \u202e txet\u0007\n",
    "%2e%2e/../?list#x",
]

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


def call(cluster, method, path, body=None):
    """Sends a request that must succeed, and returns its JSON response."""
    status, response = cluster.request(method, path, body)
    assert status == 200, f"{method} {path}: {status} {response}"
    return json.loads(response)


def read(cluster, key):
    """Returns a key's value, or None if it doesn't exist."""
    status, body = cluster.request("GET", "/v1/keys/" + quote(key))
    assert status in (200, 404), body
    return body if status == 200 else None


def describe(cluster, key):
    return call(cluster, "GET", f"/v1/entries/{quote(key)}")


def show(browser, key):
    browser.go("key/" + quote(key))
    browser.expect(".key h2")


def save(browser, label="Save"):
    browser.click("dialog .primary", label)
    browser.expect("dialog", count=0)


def edit(browser, text=None):
    browser.click(".key button", "Edit")
    if text is not None:
        browser.fill("textarea", text)
    save(browser)


def check_no_injection(browser):
    assert browser.evaluate("document.title") != "owned", "an injected script was executed"
    injected_count = browser.evaluate(
        "document.querySelectorAll('main :is(img, script, svg)').length"
    )
    assert injected_count == 0, "a name was rendered as unescaped HTML"


def check_content_security_policy(cluster, browser):
    """Checks that neither markup nor a stored script can run, even if the page had a bug."""
    assert not browser.console_errors, browser.console_errors
    cluster.put("evil.js", "document.title = 'owned'")
    outcomes = browser.evaluate("""Promise.allSettled([
      async () => document.body.innerHTML = '<b>owned</b>',
      () => import('/v1/keys/evil.js'),
      () => fetch('http://localhost:' + location.port + '/livez', {mode: 'no-cors'}),
    ].map(attempt => attempt())).then(results => results.map(result => result.status))""")
    assert outcomes == ["rejected"] * 3, outcomes
    call(cluster, "DELETE", "/v1/keys/evil.js")
    check_no_injection(browser)
    browser.console_errors.clear()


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


def check_create_and_browse(cluster, browser):
    for name in ("ada", "grace", "linus", "margaret"):
        cluster.put(f"users/{name}", json.dumps({"name": name, "plan": "team", "seats": len(name)}))
    for key in ("features/search", "limits/rate", "limits/upload", "database", "region"):
        cluster.put("config/" + key, "on")
    browser.click("button", "New key")
    browser.fill("[name=key]", "config/region")
    browser.fill("textarea", settings()[:-1])
    browser.expect("dialog .attention", "isn’t valid JSON")
    browser.check_layout("invalid-json")
    browser.fill("textarea", settings())
    browser.expect("dialog .attention", count=0)
    browser.click("dialog .primary", "Create")
    browser.expect("dialog .notice", "already exists")
    assert read(cluster, "config/region") == b"on"
    browser.fill("[name=key]", "config/mailer")
    browser.check_layout("create")
    save(browser, "Create")
    assert read(cluster, "config/mailer") == settings().encode()
    browser.expect(".key pre", '"port": 587')
    assert browser.evaluate("location.hash") == "#key/config/mailer"
    browser.expect(".entry[aria-current=true]", "mailer")
    browser.check_layout("key")
    # On a phone, a tapped key appears without scrolling.
    browser.set_viewport(390, "light")
    browser.click(".back")
    browser.click(".crumbs a", "All keys")
    browser.click(".entry", "users/")
    browser.click(".entry", "grace")
    browser.expect(".key pre", '"seats": 5')
    assert (
        0 < browser.evaluate("document.querySelector('.key pre').getBoundingClientRect().top") < 600
    )
    browser.set_viewport(1440, "light")


def check_conflicts_and_history(cluster, browser):
    key = "config/mailer"
    show(browser, key)
    browser.click(".key button", "Edit")
    browser.fill("textarea", settings(host="smtp.example.com"))
    cluster.put(key, settings(port=465))
    browser.click("dialog .primary", "Save")
    browser.expect("dialog .diff .added", '"port": 465')
    assert read(cluster, key) == settings(port=465).encode()
    browser.check_layout("conflict")
    # Overwriting is conditional too.
    cluster.put(key, settings(port=25))
    browser.click("dialog .primary", "Overwrite")
    browser.expect("dialog .diff .added", '"port": 25')
    save(browser, "Overwrite")
    assert read(cluster, key) == settings(host="smtp.example.com").encode()
    browser.click(".key button", "Delete")
    cluster.put(key, "newer")
    browser.click("dialog button", "Delete")
    browser.expect("dialog .notice", "wasn’t deleted")
    browser.click("dialog button", "Cancel")
    browser.expect(".key pre", "newer")
    browser.click(".key button", "Delete")
    browser.click("dialog button", "Delete")
    browser.expect(".history li", count=6)
    assert read(cluster, key) is None
    browser.click(".history button", "Restore")
    save(browser, "Create")
    assert read(cluster, key) == settings().encode()
    browser.click(".tabs a", "History")
    browser.expect(".history li", count=7)
    browser.expect(".history .removed", '"host": "smtp.internal"')
    browser.check_layout("history")


def check_compacted_history(cluster, browser):
    for value in ("first", "second", "third", "fourth"):
        revision = call(cluster, "PUT", "/v1/keys/compacted", value)["revision"]
    call(cluster, "DELETE", "/v1/keys/compacted")
    call(cluster, "POST", "/v3/kv/compaction", json.dumps({"revision": revision - 2}))
    show(browser, "compacted")
    browser.expect(".history .added", "fourth")
    browser.expect(".history li:last-child", "Earlier versions have been compacted")


def check_edits_preserve_bytes(cluster, browser):
    names = [name.encode() for name in MALICIOUS_KEYS]
    names += [b".", b"..", b"a/../b//", b" +&=%zz ", b"\xff\xfe/\0", b"k" * 8192]
    for index, key in enumerate(names):
        value = FRAGILE_VALUES[index % len(FRAGILE_VALUES)]
        cluster.put(key, value)
        show(browser, key)
        edit(browser)
        assert (read(cluster, key), describe(cluster, key)["version"]) == (value, 2), (key, value)
        browser.expect(".entry[aria-current=true]", count=1)
        check_no_injection(browser)
    browser.check_layout("long-key")
    for key in names:
        call(cluster, "DELETE", "/v1/keys/" + quote(key))
    cluster.put("crlf", b"a\r\nb")
    show(browser, "crlf")
    edit(browser, "a\nb\nc")
    assert read(cluster, "crlf") == b"a\r\nb\r\nc"
    cluster.put("json", FRAGILE_VALUES[-1])
    show(browser, "json")
    browser.expect(".key pre", '"id": 72057594037927937')


def check_binary_and_large_values(cluster, browser):
    cluster.put("blob", bytes(range(256)))
    show(browser, "blob")
    browser.check_layout("binary")
    browser.click(".key button", "Edit")
    browser.click(".segments button", "Text")
    browser.expect("dialog .notice", "would alter this value")
    browser.fill("textarea", "00 f")
    browser.click("dialog .primary", "Save")
    browser.expect("dialog .notice", "Invalid hex")
    browser.fill("textarea", "00 ff")
    save(browser)
    assert read(cluster, "blob") == b"\x00\xff"
    browser.expect(".facts", "2 B")
    browser.click(".key button", "Edit")
    largest = bytes(range(256)) * (MAX_VALUE_BYTES // 256)
    upload = Path(cluster.home) / "upload"
    upload.write_bytes(largest + b"!")
    browser.choose_file("dialog[open] [type=file]", upload)
    browser.expect("dialog .notice", "too large")
    upload.write_bytes(largest)
    browser.choose_file("dialog[open] [type=file]", upload)
    browser.expect("textarea:disabled")
    save(browser)
    assert read(cluster, "blob") == largest
    # The editor has the whole value, although the preview is truncated.
    cluster.put("blob", text := b"line of text\n" * 6000)
    show(browser, "json")
    show(browser, "blob")
    browser.expect(".key", "Only the beginning is shown")
    edit(browser)
    assert read(cluster, "blob") == text


def check_edits_preserve_expiration(cluster, browser):
    lease = call(cluster, "POST", "/v1/leases?ttl=1h")["lease"]
    for key, parameter in (("ttl", "ttl=1h"), ("leased", "lease=" + lease)):
        call(cluster, "PUT", f"/v1/keys/{key}?{parameter}", "old")
        before = describe(cluster, key)["lease"]
        show(browser, key)
        edit(browser, "new")
        assert (read(cluster, key), describe(cluster, key)["lease"]) == (b"new", before)
    # A key that expires during an edit must not silently become permanent.
    browser.click(".key button", "Edit")
    call(cluster, "DELETE", "/v1/leases/" + lease)
    browser.click("dialog .primary", "Save")
    browser.expect("dialog .notice", "deleted or expired")
    browser.expect("[name=ttl]:invalid")
    browser.fill("[name=ttl]", "5m")
    save(browser, "Create again")
    assert "lease" in describe(cluster, "leased")
    browser.click(".key button", "Edit")
    browser.fill("select", "never")
    save(browser)
    assert "lease" not in describe(cluster, "leased")
    # Neither must a deleted key that is restored.
    call(cluster, "DELETE", "/v1/keys/ttl")
    show(browser, "ttl")
    browser.expect(".history li.deleted")
    browser.click(".history button", "Restore")
    browser.expect("[name=ttl]:invalid")
    browser.fill("[name=ttl]", "5m")
    save(browser, "Create")
    assert "lease" in describe(cluster, "ttl")


def check_search(cluster, browser):
    # One request examines at most 16,384 keys, so the last match needs a second one.
    for batch in range(4):
        steps = [
            {"op": "put", "key": f"bulk/{batch}{index:04}", "value": "x"} for index in range(4500)
        ]
        call(cluster, "POST", "/v1/txn", json.dumps({"then": steps}))
    browser.go("keys/bulk/")
    browser.expect(".entry", count=100)
    browser.click(".list button", "Show more")
    browser.expect(".entry", count=200)
    browser.fill(".search", "MAILER")
    browser.expect(".list footer", "1 match in 18,")
    browser.click(".entry", "config/mailer")
    browser.expect(".key pre", "smtp.internal")
    browser.check_layout("search")
    steps = [{"op": "deletePrefix", "prefix": "bulk/"}]
    call(cluster, "POST", "/v1/txn", json.dumps({"then": steps}))


def check_all(cluster, browser):
    check_create_and_browse(cluster, browser)
    check_conflicts_and_history(cluster, browser)
    check_compacted_history(cluster, browser)
    check_edits_preserve_bytes(cluster, browser)
    check_binary_and_large_values(cluster, browser)
    check_edits_preserve_expiration(cluster, browser)
    check_search(cluster, browser)
    check_content_security_policy(cluster, browser)
