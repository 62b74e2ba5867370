"""Signing in, and what each kind of user sees. These tests enable authentication if it is off."""

import pytest

from support.browser import expect

from .store import call, put, put_sample_keys, take_native_locks

pytestmark = pytest.mark.nightly


def create_token(nodes, user, *rules):
    """Creates a user, and returns a token with the label "page"."""
    nodes.user_access(user, *rules)
    return nodes.kvctl("token", "create", user, "--label", "page", "--ttl", "90d").strip()


@pytest.fixture
def token(nodes, access):
    """The token of a user who can't monitor the cluster, and inherits its write access."""
    put_sample_keys(access)
    put(access, "config/mailer", "secret")
    call(access, "PUT", "/v1/keys/config/leased?ttl=1h", "secret")
    call(access, "PUT", "/v1/keys/billing/mailer?ttl=1h", "original")
    take_native_locks(access)
    nodes.kvctl("user", "set", "accounting", "write billing/", "lock billing/")
    return create_token(nodes, "billing", "inherit accounting", "read users/")


def test_sign_in_rejects_wrong_token(access, token, dashboard):
    """The request fails only after its retry has been rejected."""
    dashboard.load(access.url)
    expect(dashboard.find("h1", "Sign in")).to_be_visible()
    dashboard.page.evaluate("""() => {
      const original = fetch
      fetch = () => new Promise((_, reject) => { fetch = original; window.failRequest = reject })
    }""")
    dashboard.sign_in("wrong")
    expect(dashboard.find(".sign-in .notice", "token is invalid")).to_be_visible()
    dashboard.page.evaluate("failRequest(); new Promise(resolve => setTimeout(resolve))")
    assert dashboard.find("#banner .notice").count() == 0, "a working node is shown as unavailable"
    dashboard.check_layout("sign-in")
    dashboard.sign_in(token)
    expect(dashboard.find("#account", "billing")).to_be_visible()


def test_sign_in_is_retried_while_node_is_frozen(nodes, token, dashboard):
    index = nodes.follower()
    dashboard.load(nodes.direct_access(index).url)
    expect(dashboard.find("h1", "Sign in")).to_be_visible()
    with nodes.freezing(index):
        dashboard.sign_in(token)
        expect(dashboard.find("#banner", "isn’t available")).to_be_visible()
    expect(dashboard.find("#account button", "Sign out")).to_be_visible()


def test_sign_in_form_survives_late_responses(access, token, dashboard):
    """Overlaps requests that lack a token, as a slow link does, and then signs in again."""
    dashboard.load(access.url)
    dashboard.sign_in(token)
    expect(dashboard.find("#account button", "Sign out")).to_be_visible()
    dashboard.page.evaluate("""() => {
      window.forms = new Set()
      new MutationObserver(() => document.querySelectorAll('.sign-in').forEach(forms.add, forms))
        .observe(document.querySelector('main'), {childList: true})
      sessionStorage.clear()
      for (let count = 0; count < 3; count++) document.dispatchEvent(new Event('visibilitychange'))
    }""")
    dashboard.sign_in(token)
    expect(dashboard.find("#account button", "Sign out")).to_be_visible()
    assert dashboard.page.evaluate("forms.size") == 1, "a late response replaced the form"
    expect(dashboard.find("#account", "billing")).to_be_visible()


def test_ordinary_user_is_offered_only_what_rules_allow(access, token, dashboard):
    dashboard.load(access.url + "/#key/users/margaret")
    dashboard.sign_in(token)
    expect(dashboard.find("#account", "billing")).to_be_visible()
    assert dashboard.find("nav a").all_text_contents() == ["Keys", "Locks", "Leases"]
    expect(dashboard.find(".key pre", "margaret")).to_be_visible()
    assert dashboard.find(".key button").all_text_contents() == ["Download"], (
        "a reader is offered changes"
    )
    dashboard.go("keys")
    expect(dashboard.find(".entry")).to_have_count(2)
    assert dashboard.find(".entry").all_text_contents() == ["billing/", "users/"]
    dashboard.check_layout("user")
    dashboard.find(".search").fill("mailer")
    expect(dashboard.find(".list footer", "1 match in")).to_be_visible()
    dashboard.find(".entry", "billing/mailer").click()
    dashboard.edit("edited")
    expect(dashboard.find(".key pre", "edited")).to_be_visible()
    expect(dashboard.find(".facts", "min")).to_be_visible()
    dashboard.find(".tabs a", "History").click()
    expect(dashboard.find(".history li")).to_have_count(2)
    dashboard.find("button", "New key").click()
    dashboard.find("[name=key]").fill("config/forbidden")
    dashboard.find("dialog button", "Create").click()
    expect(dashboard.find("dialog .notice", "Permission denied")).to_be_visible()
    dashboard.find("dialog button", "Cancel").click()
    dashboard.go("key/config/mailer")
    expect(dashboard.find(".detail .notice", "Permission denied")).to_be_visible()
    dashboard.go("leases")
    expect(dashboard.find(".line:not(.head)")).to_have_count(1)
    dashboard.find(".line a").click()
    expect(dashboard.find(".entry", "billing/mailer")).to_be_visible()
    dashboard.go("locks")
    dashboard.find(".search").fill("billing/close")
    expect(dashboard.find(".native .line", "another user")).to_be_visible()
    expect(dashboard.find("button", "Force release")).to_have_count(0)


@pytest.mark.setups("plain", "production")
def test_links_to_other_nodes_when_node_fails(nodes, token, dashboard):
    index = nodes.follower()
    others = [other for other in range(3) if other != index]
    dashboard.load(nodes.direct_access(index).url + "/#key/billing/mailer")
    dashboard.sign_in(token)
    expect(dashboard.find(".key pre", "original")).to_be_visible()
    # The page offers links only if the node had a leader when it last responded.
    expect(dashboard.find("#banner .notice")).to_have_count(0)
    nodes.kill(index)
    expect(dashboard.find("#banner", f"Node {index + 1} is not responding.")).to_be_visible()
    links = dashboard.find("#banner a")
    addresses = [nodes.direct_access(other).url + "/#key/billing/mailer" for other in others]
    assert links.evaluate_all("links => links.map(link => link.href)") == addresses
    dashboard.check_layout("offline")
    links.first.click()
    dashboard.sign_in(token)
    expect(dashboard.find(".key pre", "original")).to_be_visible()


def test_sign_out_discards_token(access, token, dashboard):
    dashboard.load(access.url)
    dashboard.sign_in(token)
    with dashboard.page.expect_event("load"):
        dashboard.find("#account button", "Sign out").click()
    expect(dashboard.find("h1", "Sign in")).to_be_visible()
    assert dashboard.page.evaluate("sessionStorage.length") == 0


def test_revoking_token_signs_user_out(nodes, access, token, dashboard):
    viewer_token = create_token(nodes, "viewer", "monitor")
    dashboard.load(access.url)
    dashboard.sign_in(viewer_token)
    expect(dashboard.find(".tag.leader")).to_be_visible()
    assert "Users" not in dashboard.find("nav a").all_text_contents()
    nodes.kvctl("token", "revoke", "viewer", "page", "--yes")
    # It also closes an open editor.
    dashboard.sign_in(token)
    expect(dashboard.find("#account", "billing")).to_be_visible()
    dashboard.go("key/billing/mailer")
    dashboard.find(".key button", "Edit").click()
    dashboard.find("textarea").fill("draft")
    nodes.kvctl("token", "revoke", "billing", "page", "--yes")
    expect(dashboard.find("h1", "Sign in")).to_be_visible()
    expect(dashboard.find("dialog")).to_have_count(0)


@pytest.mark.usefixtures("token")
def test_admin_sees_users(nodes, dashboard):
    dashboard.open(nodes.user_access("operator", "admin"))
    dashboard.find("nav a", "Users").click()
    expect(dashboard.find(".line", "inherit accounting")).to_be_visible()
    dashboard.check_layout("users")


@pytest.mark.setups("plain", "production")
def test_shows_local_copy_of_keys_without_quorum(nodes, token, dashboard):
    dashboard.load(nodes.direct_access(0).url)
    dashboard.sign_in(token)
    expect(dashboard.find("#account", "billing")).to_be_visible()
    nodes.kill(1)
    nodes.kill(2)
    expect(dashboard.find("#banner", "can’t reach a leader")).to_be_visible()
    dashboard.go("key/billing/mailer")
    expect(dashboard.find(".key pre", "original")).to_be_visible()
