#!/usr/bin/env python3
"""Tests the dashboard in headless Chromium against a local cluster, including node failures.

usage: python3 Tests/Interop/dashboard/browser.py [--pictures DIRECTORY] [--edited] [--timed]

  --pictures DIRECTORY  save screenshots of each view (1440 and 390 pixels wide, light and dark)
  --edited              load the dashboard's source files instead of the copies embedded in kvd
  --timed               check only that failures appear within 0.5 s, which needs an idle machine
"""

import base64
import http.client
import json
import os
import signal
import socket
import statistics
import sys
import threading
import time
from pathlib import Path
from urllib.parse import quote

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

import browser_keys
from browser_keys import MALICIOUS_KEYS, call, check_no_injection
from chromium import Browser
from local_cluster import Cluster
from node_processes import ROOT, STABLE_LEADER, RoostCluster, wait_until

HEALTHY = "All three nodes agree. The cluster can lose one of them."


class TrafficGenerator(threading.Thread):
    """Generates background reads and writes so that the dashboard has activity to display."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.cluster, self.should_stop = cluster, False
        self.start()

    def run(self):
        sequence, node, connection = 0, 1, None
        while not self.should_stop:
            try:
                connection = connection or self.cluster.connect(node)
                for _ in range(8):
                    sequence += 1
                    connection.request(
                        "PUT", f"/v1/keys/orders/{sequence % 500:04}", f"paid {sequence}"
                    )
                    connection.getresponse().read()
                    connection.request("GET", f"/v1/keys/orders/{sequence % 500:04}")
                    connection.getresponse().read()
                time.sleep(0.05)
            except (OSError, http.client.HTTPException):
                connection, node = None, node % 3 + 1
                time.sleep(0.02)


def kvctl(cluster, *args):
    return cluster.nodes.kvctl(*args).strip()


def redis(cluster, command):
    """Sends an inline Redis command and returns the first line of the reply."""
    with socket.create_connection(("127.0.0.1", cluster.port(1)), timeout=120) as connection:
        connection.sendall(command.encode() + b"\r\n")
        return connection.makefile().readline().strip()


def in_background(cluster, path, body=None):
    """Sends a POST that waits for a lock, ignoring the error when the node stops."""

    def wait():
        try:
            cluster.request("POST", path, body, timeout=600)
        except (OSError, http.client.HTTPException):
            pass

    threading.Thread(target=wait, daemon=True).start()


def address(cluster, node):
    return f"http://127.0.0.1:{cluster.port(node)}/"


def total(label):
    """Returns an expression for the text of one of the Cluster view's totals."""
    return Browser.select(".totals .facts > div", label) + "[0]?.lastChild.textContent"


def check_cluster_view(browser):
    browser.go("cluster")
    browser.expect("h1", HEALTHY)
    browser.expect(".tag.leader", count=1)
    browser.expect(".tag.follower", count=2)
    browser.expect(".num", "log index", count=3)
    browser.expect(".version", count=3)
    browser.expect(".num", "memory", count=3)
    browser.expect(".totals", "%")
    browser.wait(f"parseInt({total('Writes/s')}) > 0 && parseInt({total('Keys')}) > 0")


def check_cluster_name(browser, bin_dir):
    class NamedCluster(RoostCluster):
        def command(self, index):
            command = super().command(index)
            position = command.index("--cluster-id")
            command[position : position + 2] = ["--cluster", "orders"]
            return command

    with NamedCluster(1, bin_dir=bin_dir) as nodes:
        browser.open(f"http://{nodes.endpoints[0]}/")
        browser.expect("#name", "orders")


def check_raft_view(browser):
    browser.go("raft")
    browser.expect(".explanation", "of 3 voted for it")
    # The canvas should animate while entries are being replicated.
    canvas_data = "document.querySelector('.raft canvas').toDataURL()"
    before = browser.evaluate(canvas_data)
    browser.wait(f"{canvas_data} != {json.dumps(before)}")
    browser.check_layout("raft")


def take_locks(cluster, browser):
    """Takes a lock named deploy with each protocol, and returns the leases of etcd's contenders."""
    for lock, label in (
        ("deploy", "ci-runner-4"),
        ("billing/close", "billing-7c9f"),
        MALICIOUS_KEYS[:2],
    ):
        call(cluster, "POST", f"/v1/locks/{quote(lock)}?ttl=1h&label={quote(label)}")
    in_background(cluster, "/v1/locks/deploy?ttl=1h&wait=9m&label=ci-runner-7")
    holder, waiter = (call(cluster, "POST", "/v1/leases?ttl=1h")["lease"] for _ in range(2))
    name = base64.b64encode(b"deploy").decode()
    call(cluster, "POST", "/v3/lock/lock", json.dumps({"name": name, "lease": holder}))
    in_background(cluster, "/v3/lock/lock", json.dumps({"name": name, "lease": waiter}))
    assert redis(cluster, "SET deploy worker-2 NX PX 3600000") == "+OK"
    assert redis(cluster, "SET lock:report worker-5 NX") == "+OK"
    assert redis(cluster, "SET plain value") == "+OK"
    browser.go("locks")
    browser.expect(".native .line", "ci-runner-7")
    browser.expect(".etcd .line", "lease " + waiter)
    browser.expect(".redis .line:not(.head)", count=2)
    return holder, waiter


def check_locks(cluster, browser):
    def holders():
        return [entry["label"] for entry in call(cluster, "GET", "/v1/locks/deploy")["holders"]]

    holder, waiter = take_locks(cluster, browser)
    check_no_injection(browser)
    browser.check_layout("locks")
    browser.fill(".search", "deploy")
    browser.expect(".line:not(.head)", count=3)
    browser.click(".native button", "Force release")
    browser.check_layout("release")
    browser.click("dialog button", "Cancel")
    assert holders() == ["ci-runner-4"]
    # The confirmation applies to the holder that it names, not to a successor.
    browser.click(".native button", "Force release")
    call(cluster, "DELETE", "/v1/holders/deploy")
    browser.click("dialog button", "Force release")
    browser.expect("dialog .notice", "holder has changed")
    assert holders() == ["ci-runner-7"]
    browser.click("dialog button", "Cancel")
    browser.expect(".native .holds", "ci-runner-7")
    browser.expect(".etcd .holds", holder)
    browser.click(".redis button", "Force release")
    assert redis(cluster, "SET deploy worker-3 XX PX 3600000") == "+OK"
    browser.click("dialog button", "Force release")
    browser.expect("dialog .notice", "holder has changed")
    browser.click("dialog button", "Cancel")
    browser.expect(".redis .holds", "worker-3")
    for protocol in ("native", "etcd", "redis"):
        browser.click(f".{protocol} button", "Force release")
        browser.click("dialog button", "Force release")
        browser.expect("dialog", count=0)
    assert holders() == [] and redis(cluster, "EXISTS deploy") == ":0"
    browser.expect(".etcd .holds", waiter)
    call(cluster, "POST", "/v3/lease/grant", json.dumps({"ID": -5, "TTL": 600}))
    call(cluster, "PUT", f"/v1/keys/deploy-2/-5?lease={2**64 - 5}", "")
    browser.expect(".etcd .line", "deploy-2")


def check_leases_and_sessions(cluster, browser):
    lease = call(cluster, "POST", "/v1/leases?ttl=10m")["lease"]
    call(cluster, "PUT", f"/v1/keys/services/api-1?lease={lease}", "10.0.4.17:8080")
    browser.go("leases")
    browser.expect(".line a", lease)
    browser.check_layout("leases")
    browser.click(".line a", lease)
    browser.expect(".entry", "services/api-1")
    browser.check_layout("lease")
    browser.click("main button", "Revoke")
    browser.click("dialog button", "Revoke")
    browser.expect("h1", "Leases")
    assert cluster.request("GET", "/v1/keys/services/api-1")[0] == 404
    browser.go("sessions")
    browser.expect(".line", "billing-7c9f")
    check_no_injection(browser)
    browser.check_layout("sessions")


def expect_new_event(browser, text, old_events):
    browser.wait(
        f"{browser.select('.event', text)}"
        f".some(event => !{json.dumps(old_events)}.includes(event.textContent))"
    )


def kill_leader(cluster, browser):
    """Kills the leader and returns its ID and the seconds until a follower's dashboard updates."""

    def open_follower():
        leader = cluster.leader()
        browser.open(address(cluster, leader % 3 + 1))
        check_cluster_view(browser)
        return leader if cluster.leader() == leader else None

    leader = wait_until(open_follower, "a leader that lasts until the page has loaded")
    # Date.now() and time.time() both read the wall clock, so their values are comparable.
    browser.evaluate("""window.failureDetected = new Promise(resolve => {
      const check = () =>
        document.querySelector('main h1').innerText.startsWith('All three') || resolve(Date.now())
      new MutationObserver(check).observe(
        document.querySelector('main'), {subtree: true, childList: true, characterData: true})
    }); 0""")
    old_events = browser.texts(".event")
    killed_at = time.time()
    os.kill(cluster.pid(leader), signal.SIGKILL)
    delay = browser.evaluate("window.failureDetected") / 1000 - killed_at
    browser.expect("h1", f"Node {leader} is unreachable. If another node fails, writes stop.")
    browser.expect(".tag.leader", count=1)
    browser.expect(".tag.unreachable", count=1)
    expect_new_event(browser, "became leader in term", old_events)
    return leader, delay


def check_node_failures(cluster, browser):
    """Returns the time that the dashboard took to show each of three leader failures."""
    delays = []
    for _ in range(3):
        leader, delay = kill_leader(cluster, browser)
        delays.append(delay)
        cluster.restart(leader)
        check_cluster_view(browser)
    # A frozen node keeps its connections open, so the page must notice the silence.
    node = cluster.nodes.ports.index(int(browser.evaluate("location.port"))) + 1
    os.kill(cluster.pid(node), signal.SIGSTOP)
    try:
        browser.expect("#banner", f"Node {node} is not responding.")
        browser.expect("h1", "status is unknown")
        browser.expect("#banner a", count=2)
        assert browser.evaluate(total("Writes/s")) == "–", "a stale rate is shown as current"
        browser.expect(".num", "– writes/s")
        browser.expect(".tag.leader", count=0)
        browser.check_layout("frozen")
    finally:
        os.kill(cluster.pid(node), signal.SIGCONT)
    browser.expect("#banner a", count=0)
    check_cluster_view(browser)
    return delays


def check_outage(cluster, browser):
    """Loses a node and then the quorum, while a client keeps retrying its writes."""
    leader = cluster.leader()
    survivor, follower = (node for node in (1, 2, 3) if node != leader)
    browser.open(address(cluster, survivor))
    check_cluster_view(browser)
    os.kill(cluster.pid(follower), signal.SIGKILL)
    browser.expect(".problems li", f"Node {follower} is unreachable")
    browser.expect(".problems code", "journalctl")
    browser.expect(".event", f"Node {follower} became unreachable")
    browser.check_layout("lost-node")
    events = set(browser.texts(".event")[:3])
    os.kill(cluster.pid(leader), signal.SIGKILL)
    browser.expect("h1", "Writes are rejected until 2 of 3 voters are available.")
    browser.expect(".tag.unreachable", count=2)
    browser.wait(
        f"parseInt({total('Errors/s')}) > 0 && {total('Writes/s')} == '0'"
        f" && {total('Write p99')} == '–'"
    )
    browser.expect("#banner", "can’t reach a leader")
    browser.expect("#banner a", count=0)
    assert events <= set(browser.texts(".event")), "the dead leader's events were dropped"
    browser.check_layout("lost-quorum")
    os.kill(cluster.pid(survivor), signal.SIGSTOP)
    try:
        browser.expect("#banner", "is not responding")
        browser.expect("#banner a", count=0)
    finally:
        os.kill(cluster.pid(survivor), signal.SIGCONT)
    for node in (leader, follower):
        cluster.restart(node)
    check_cluster_view(browser)


def sign_in(browser, token):
    browser.fill(".sign-in input", token)
    browser.click(".sign-in button")


def check_wrong_token(browser):
    """Submits a wrong token, in a request that fails only after its retry has been rejected."""
    browser.evaluate("""{
      const original = fetch
      fetch = () => new Promise((_, reject) => { fetch = original; window.failRequest = reject })
    }""")
    sign_in(browser, "wrong")
    browser.expect(".sign-in .notice", "token is invalid")
    browser.evaluate("failRequest(); new Promise(resolve => setTimeout(resolve))")
    assert browser.texts("#banner .notice") == [], "a working node is shown as unavailable"


def check_sign_in_is_retried(cluster, browser, node, token):
    os.kill(cluster.pid(node), signal.SIGSTOP)
    try:
        sign_in(browser, token)
        browser.expect("#banner", "isn’t available")
    finally:
        os.kill(cluster.pid(node), signal.SIGCONT)
    browser.expect("#account button", "Sign out")


def check_sign_in_form_is_kept(browser, token):
    """Overlaps requests that lack a token, as a slow link does, and then signs in again."""
    browser.evaluate("""
      window.forms = new Set()
      new MutationObserver(() => document.querySelectorAll('.sign-in').forEach(forms.add, forms))
        .observe(document.querySelector('main'), {childList: true})
      sessionStorage.clear()
      for (let count = 0; count < 3; count++) document.dispatchEvent(new Event('visibilitychange'))
    """)
    sign_in(browser, token)
    browser.expect("#account button", "Sign out")
    assert browser.evaluate("forms.size") == 1, "a late response replaced the form"


def check_ordinary_user(browser):
    """Checks the page of a user who can't monitor the cluster, and inherits its write access."""
    assert browser.texts("nav a") == ["Keys", "Locks", "Leases"]
    browser.expect(".key pre", "margaret")
    assert browser.texts(".key button") == ["Download"], "a reader is offered changes"
    browser.go("keys")
    browser.expect(".entry", count=2)
    assert browser.texts(".entry") == ["billing/", "users/"]
    browser.check_layout("user")
    browser.fill(".search", "mailer")
    browser.expect(".list footer", "1 match in")
    browser.click(".entry", "billing/mailer")
    browser_keys.edit(browser, "edited")
    browser.expect(".key pre", "edited")
    browser.expect(".facts", "min")
    browser.click(".tabs a", "History")
    browser.expect(".history li", count=2)
    browser.click("button", "New key")
    browser.fill("[name=key]", "config/forbidden")
    browser.click("dialog button", "Create")
    browser.expect("dialog .notice", "Permission denied")
    browser.click("dialog button", "Cancel")
    browser.go("key/config/mailer")
    browser.expect(".detail .notice", "Permission denied")
    browser.go("leases")
    browser.expect(".line:not(.head)", count=1)
    browser.click(".line a")
    browser.expect(".entry", "billing/mailer")
    browser.go("locks")
    browser.fill(".search", "billing/close")
    browser.expect(".native .line", "another user")
    browser.expect("button", "Force release", count=0)


def check_failover(cluster, browser, node):
    """Kills the page's node, and follows the link to the same key on another one."""
    browser.go("key/billing/mailer")
    browser.expect(".key pre", "edited")
    # The page offers links only if the node had a leader when it last responded.
    browser.expect("#banner .notice", count=0)
    os.kill(cluster.pid(node), signal.SIGKILL)
    browser.expect("#banner", f"Node {node} is not responding.")
    links = browser.evaluate(browser.select("#banner a") + ".map(link => link.href)")
    others = [other for other in (1, 2, 3) if other != node]
    assert links == [address(cluster, other) + "#key/billing/mailer" for other in others]
    browser.check_layout("offline")
    browser.open(links[0])


def check_authentication(cluster, browser):
    kvctl(cluster, "user", "set", "accounting", "write billing/", "lock billing/")
    kvctl(cluster, "user", "set", "billing", "inherit accounting", "read users/")
    kvctl(cluster, "user", "set", "viewer", "monitor")
    token, viewer_token = (
        kvctl(cluster, "token", "create", user, "--label", "page", "--ttl", "90d")
        for user in ("billing", "viewer")
    )
    call(cluster, "PUT", "/v1/keys/billing/mailer?ttl=1h", "original")
    follower = 3 if cluster.leader() != 3 else 2
    admin_token = kvctl(cluster, "auth", "enable", "--print-token")
    admin_file = Path(cluster.home) / "admin"
    admin_file.write_text(admin_token)
    browser.open(address(cluster, follower) + "#key/users/margaret")
    check_wrong_token(browser)
    browser.check_layout("sign-in")
    check_sign_in_is_retried(cluster, browser, follower, token)
    check_sign_in_form_is_kept(browser, token)
    browser.expect("#account", "billing")
    check_ordinary_user(browser)
    check_failover(cluster, browser, follower)
    sign_in(browser, token)
    browser.expect(".key pre", "edited")
    with browser.loading():
        browser.click("#account button", "Sign out")
    browser.expect("h1", "Sign in")
    assert browser.evaluate("sessionStorage.length") == 0
    # Revoking a token signs its user out.
    sign_in(browser, viewer_token)
    browser.expect(".tag.leader")
    assert "Users" not in browser.texts("nav a")
    kvctl(cluster, "--token-file", admin_file, "token", "revoke", "viewer", "page", "--yes")
    # It also closes an open editor.
    sign_in(browser, token)
    browser.expect("#account", "billing")
    browser.go("key/billing/mailer")
    browser.click(".key button", "Edit")
    browser.fill("textarea", "draft")
    kvctl(cluster, "--token-file", admin_file, "token", "revoke", "billing", "page", "--yes")
    browser.expect("h1", "Sign in")
    browser.expect("dialog", count=0)
    sign_in(browser, admin_token)
    browser.click("nav a", "Users")
    browser.expect(".line", "inherit accounting")
    browser.check_layout("users")
    # Without a quorum, the page still shows the node's own copy of the keys.
    os.kill(cluster.pid(2 if follower == 3 else 3), signal.SIGKILL)
    browser.expect("#banner", "can’t reach a leader")
    browser.go("key/billing/mailer")
    browser.expect(".key pre", "edited")


def check_all(cluster, browser, screenshot_dir):
    check_cluster_name(browser, cluster.bin_dir)
    browser.open(address(cluster, cluster.leader() % 3 + 1) + "#keys")
    browser_keys.check_all(cluster, browser)
    check_locks(cluster, browser)
    check_leases_and_sessions(cluster, browser)
    traffic = TrafficGenerator(cluster)
    # Fill the timeline for the screenshots.
    time.sleep(60 if screenshot_dir else 0)
    check_cluster_view(browser)
    browser.check_layout("cluster")
    check_raft_view(browser)
    check_node_failures(cluster, browser)
    check_outage(cluster, browser)
    traffic.should_stop = True
    check_authentication(cluster, browser)


def check_detection_time(cluster, browser):
    traffic = TrafficGenerator(cluster)
    delays = check_node_failures(cluster, browser)
    traffic.should_stop = True
    print("leader failures detected in " + ", ".join(f"{delay * 1000:.0f} ms" for delay in delays))
    assert statistics.median(delays) < 0.5, f"median detection time exceeds 0.5 s: {delays}"


def main():
    args = sys.argv[1:]
    screenshot_dir = args[args.index("--pictures") + 1] if "--pictures" in args else None
    # The time limit applies to the default election timeout.
    flags = [] if "--timed" in args else STABLE_LEADER
    with Cluster(flags) as cluster, Browser(screenshot_dir) as browser:
        browser.set_viewport(1440)
        if "--edited" in args:
            browser.serve_assets_from(ROOT / "Sources/Frontends/CAssets/Assets/Dashboard")
        if "--timed" in args:
            check_detection_time(cluster, browser)
        else:
            check_all(cluster, browser, screenshot_dir)
        assert not browser.console_errors, "unexpected console errors:\n" + "\n".join(
            browser.console_errors
        )
    print("browser: passed")


if __name__ == "__main__":
    main()
