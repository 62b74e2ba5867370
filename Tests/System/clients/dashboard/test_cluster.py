"""The Cluster and Raft views, including node failures."""

import json
import statistics
import time

import pytest

from support.browser import expect
from support.node_processes import RoostCluster, wait_until

from .dashboard import POSITIVE_NUMBER

pytestmark = pytest.mark.nightly
needs_three_nodes = pytest.mark.setups("plain", "production")

# The headline of a healthy cluster, by its size.
HEALTHY = {
    1: "The only node is healthy.",
    3: "All three nodes agree. The cluster can lose one of them.",
}


def check_healthy(dashboard, nodes):
    size = len(nodes.endpoints)
    expect(dashboard.find("h1")).to_contain_text(HEALTHY[size])
    expect(dashboard.find(".tag.leader")).to_have_count(1)
    expect(dashboard.find(".tag.follower")).to_have_count(size - 1)
    expect(dashboard.find(".num", "log index")).to_have_count(size)
    expect(dashboard.find(".version")).to_have_count(size)
    expect(dashboard.find(".num", "memory")).to_have_count(size)
    expect(dashboard.find(".totals", "%")).to_be_visible()
    expect(dashboard.total("Writes/s")).to_have_text(POSITIVE_NUMBER)
    expect(dashboard.total("Keys")).to_have_text(POSITIVE_NUMBER)


def test_shows_healthy_cluster(nodes, access, traffic, dashboard):
    if dashboard.picture_dir:
        # Fill the timeline.
        time.sleep(60)
    dashboard.open(access)
    check_healthy(dashboard, nodes)
    dashboard.check_layout("cluster")


@pytest.mark.setups("single")
def test_history_is_steady_if_samples_are_irregular(access, dashboard):
    """A node appends an entry and serves a write each millisecond, except while it is down."""
    ages = [250 * step + (20 if step % 3 else -20) for step in range(240, 0, -1)]
    samples = [
        {"ageSeconds": age / 1000, "lastIndex": 100_000 - age, "writeCount": previous - age}
        | {"leader": False, "term": 1, "readCount": 0, "errorCount": 0}
        for previous, age in zip(ages, ages[1:])
    ]
    survivor = {"id": 1, "samples": samples}
    victim = {"id": 2, "samples": [sample | {"writeCount": 0} for sample in samples[:100]]}
    event = f"event: history\ndata: {json.dumps({'nodes': [survivor, victim]})}\n\n"
    dashboard.page.route("**/v1/live", lambda route: route.fulfill(body=event))
    dashboard.page.goto(access.url)
    script = "async () => (await import('/dashboard/live.js')).ticks"
    ticks = wait_until(lambda: dashboard.page.evaluate(script), "the history")[4:-2]
    assert {tick["nodes"]["1"]["appended"] for tick in ticks} == {250}
    assert {round(tick["writes"]) for tick in ticks} == {1000}
    assert ["2" in tick["nodes"] for tick in (ticks[90], ticks[105])] == [True, False]


def test_shows_cluster_name(dashboard, cleanup):
    class NamedCluster(RoostCluster):
        def command(self, index):
            command = super().command(index)
            position = command.index("--cluster-id")
            command[position : position + 2] = ["--cluster", "orders"]
            return command

    nodes = cleanup.enter_context(NamedCluster(1))
    dashboard.load(f"http://{nodes.endpoints[0]}/")
    expect(dashboard.find("#name", "orders")).to_be_visible()


def test_raft_view_explains_election(nodes, access, traffic, dashboard):
    dashboard.open(access, "raft")
    votes = f"of {len(nodes.endpoints)} voted for it"
    expect(dashboard.find(".explanation")).to_contain_text(votes)
    dashboard.check_layout("raft")


@needs_three_nodes
def test_raft_view_animates_replication(access, traffic, dashboard):
    def picture():
        return dashboard.find(".raft .diagram").evaluate("canvas => canvas.toDataURL()")

    dashboard.open(access, "raft")
    expect(dashboard.find(".explanation")).to_contain_text("voted for it")
    before = picture()
    wait_until(lambda: picture() != before, "the canvas to change")


def kill_and_restart_leader(nodes, dashboard):
    """Returns the seconds from the leader's failure until a follower's dashboard updates."""

    def open_follower():
        leader = nodes.leader()
        dashboard.open(nodes.direct_access((leader + 1) % 3))
        check_healthy(dashboard, nodes)
        return nodes.leader() == leader and [leader]

    def has_new_election():
        return set(dashboard.find(".event", "became leader in term").all_text_contents()) - events

    [leader] = wait_until(open_follower, "a leader that lasts until the page has loaded")
    # Date.now() and time.time() both read the wall clock, so their values are comparable.
    dashboard.page.evaluate("""() => {
      const main = document.querySelector('main')
      const check = () => {
        if (!main.querySelector('h1').innerText.startsWith('All three')) {
          window.detectedAt ??= Date.now()
        }
      }
      const changes = {subtree: true, childList: true, characterData: true}
      new MutationObserver(check).observe(main, changes)
    }""")
    events = set(dashboard.find(".event").all_text_contents())
    killed_at = time.time()
    nodes.kill(leader)
    headline = f"Node {leader + 1} is unreachable. If another node fails, writes stop."
    expect(dashboard.find("h1")).to_contain_text(headline)
    delay = dashboard.page.evaluate("detectedAt") / 1000 - killed_at
    expect(dashboard.find(".tag.leader")).to_have_count(1)
    expect(dashboard.find(".tag.unreachable")).to_have_count(1)
    wait_until(has_new_election, "an event for the new leader")
    nodes.start(leader)
    check_healthy(dashboard, nodes)
    return delay


@needs_three_nodes
def test_shows_leader_failures(nodes, traffic, dashboard):
    for _ in range(3):
        kill_and_restart_leader(nodes, dashboard)


@pytest.mark.timed
@needs_three_nodes
# The time limit applies to the default election timeout.
@pytest.mark.kvd_flags()
def test_shows_leader_failure_within_half_second(nodes, traffic, dashboard):
    delays = [kill_and_restart_leader(nodes, dashboard) for _ in range(3)]
    print("leader failures detected in " + ", ".join(f"{delay * 1000:.0f} ms" for delay in delays))
    assert statistics.median(delays) < 0.5


def test_notices_frozen_node(nodes, traffic, dashboard):
    """A frozen node keeps its connections open, so the page must notice the silence."""
    index = nodes.follower()
    dashboard.open(nodes.direct_access(index))
    check_healthy(dashboard, nodes)
    with nodes.freezing(index):
        expect(dashboard.find("#banner", f"Node {index + 1} is not responding.")).to_be_visible()
        expect(dashboard.find("h1", "status is unknown")).to_be_visible()
        expect(dashboard.find("#banner a")).to_have_count(len(nodes.endpoints) - 1)
        assert dashboard.total("Writes/s").text_content() == "–", "a stale rate is shown as current"
        expect(dashboard.find(".num", "– writes/s")).to_be_visible()
        expect(dashboard.find(".tag.leader")).to_have_count(0)
        dashboard.check_layout("frozen")
    expect(dashboard.find("#banner a")).to_have_count(0)
    check_healthy(dashboard, nodes)


@needs_three_nodes
def test_shows_loss_of_node_and_then_quorum(nodes, traffic, dashboard):
    def shows_only_errors():
        # One call reads all totals from the same report.
        totals = dict(dashboard.find(".totals .facts > div").evaluate_all(read_pairs))
        is_failing = POSITIVE_NUMBER.match(totals["Errors/s"])
        return is_failing and (totals["Writes/s"], totals["Write p99"]) == ("0", "–")

    read_pairs = "rows => rows.map(row => [row.firstChild.textContent, row.lastChild.textContent])"
    leader = nodes.leader()
    survivor, follower = (index for index in range(3) if index != leader)
    dashboard.open(nodes.direct_access(survivor))
    check_healthy(dashboard, nodes)
    nodes.kill(follower)
    expect(dashboard.find(".problems li", f"Node {follower + 1} is unreachable")).to_be_visible()
    expect(dashboard.find(".problems", "journalctl")).to_have_count(0)
    expect(
        dashboard.find(".event", f"Node {follower + 1} became unreachable").first
    ).to_be_visible()
    dashboard.check_layout("lost-node")
    events = set(dashboard.find(".event").all_text_contents()[:3])
    nodes.kill(leader)
    headline = "Writes are rejected until 2 of 3 voters are available."
    expect(dashboard.find("h1")).to_contain_text(headline)
    expect(dashboard.find(".tag.unreachable")).to_have_count(2)
    wait_until(shows_only_errors, "the totals to show errors and no writes")
    expect(dashboard.find("#banner", "can’t reach a leader")).to_be_visible()
    expect(dashboard.find("#banner a")).to_have_count(0)
    remaining = set(dashboard.find(".event").all_text_contents())
    assert events <= remaining, "the dead leader's events were dropped"
    dashboard.check_layout("lost-quorum")
    with nodes.freezing(survivor):
        expect(dashboard.find("#banner", "is not responding")).to_be_visible()
        expect(dashboard.find("#banner a")).to_have_count(0)
    nodes.start(leader)
    nodes.start(follower)
    check_healthy(dashboard, nodes)


@pytest.mark.setups("production")
def test_stays_signed_in_behind_load_balancer_when_nodes_fail(nodes, access, traffic, dashboard):
    dashboard.open(access)
    check_healthy(dashboard, nodes)
    for index in range(3):
        nodes.kill(index)
        expect(dashboard.find("h1")).to_contain_text(f"Node {index + 1} is unreachable.")
        expect(dashboard.find("#banner .notice")).to_have_count(0)
        nodes.start(index)
        check_healthy(dashboard, nodes)
