"""The one browser test that runs on every commit."""

from support.browser import expect

from .store import read


def test_dashboard_shows_members_and_creates_key(nodes, access, dashboard):
    dashboard.open(access)
    expect(dashboard.find(".tag.leader")).to_have_count(1)
    expect(dashboard.find(".tag.follower")).to_have_count(len(nodes.endpoints) - 1)
    dashboard.find("nav a", "Keys").click()
    dashboard.find("button", "New key").click()
    dashboard.find("[name=key]").fill("greeting")
    dashboard.find("textarea").fill("hello")
    dashboard.save("Create")
    expect(dashboard.find(".key pre")).to_have_text("hello")
    assert read(access, "greeting") == b"hello"
