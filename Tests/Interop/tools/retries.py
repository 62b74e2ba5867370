#!/usr/bin/env python3
"""Checks what kvctl does when a request or its reply is lost, and the cluster then changes.

A retry must not act on the new state, and a write that was applied must not be reported as failed.
"""

import contextlib
import json
import select
import socket
import subprocess
import sys
import threading
import time
import urllib.request
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

from node_processes import BIN, STABLE_LEADER, RoostCluster, spawn, wait_until

REQUEST, ADMIN = 1, 8
HELLO_SIZE, HEADER_SIZE = 44, 20
CHECK_FAILED, UNKNOWN_OUTCOME = 4, 7


class Relay:
    """Forwards connections to a node, until one of them sends the first request of a kind.

    That request or its reply is lost. The client waits for it until `resume` closes the connection.
    """

    def __init__(self, endpoint, kind, delivers):
        self.node = ("127.0.0.1", int(endpoint.split(":")[1]))
        self.kind, self.delivers = kind, delivers
        self.did_lose, self.resume = threading.Event(), threading.Event()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.endpoint = f"127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            threading.Thread(
                target=self.serve, args=self.listener.accept()[:1], daemon=True
            ).start()

    def serve(self, client):
        with client, socket.create_connection(self.node) as node, contextlib.suppress(OSError):
            hello = client.recv(HELLO_SIZE, socket.MSG_WAITALL)
            node.sendall(hello)
            earlier_frames, has_lost = b"", False
            while not (has_lost and self.resume.is_set()):
                ready = select.select([client, node], [], [], 0.05)[0]
                if node in ready:
                    client.sendall(receive(node, 65536))
                if client not in ready:
                    continue
                frame = receive(client, HEADER_SIZE, socket.MSG_WAITALL)
                if size := int.from_bytes(frame[4:8], "little"):
                    frame += receive(client, size, socket.MSG_WAITALL)
                if frame[8] != self.kind or self.resume.is_set():
                    earlier_frames += frame
                    node.sendall(frame)
                    continue
                has_lost = True
                if self.delivers and not self.did_lose.is_set():
                    # Nobody reads the reply from this connection, and the probes keep their own.
                    self.unread = socket.create_connection(self.node)
                    self.unread.sendall(hello + earlier_frames + frame)
                self.did_lose.set()


def receive(connection, count, flags=0):
    if data := connection.recv(count, flags):
        return data
    raise ConnectionError


def interrupt(cluster, arguments, *, kind, delivers, state, change):
    """Runs kvctl, and calls `change` between its attempts. Returns kvctl's exit code."""
    initial = state()
    relay = Relay(cluster.endpoints[0], kind, delivers)
    command = [BIN / "kvctl", "--endpoints", relay.endpoint, "--timeout", "120s", *arguments]
    process = spawn(command, stdout=subprocess.DEVNULL)
    assert relay.did_lose.wait(120), f"{arguments} sent no request"
    if delivers:
        wait_until(lambda: state() != initial, "the first attempt to take effect")
    change()
    expected = state()
    relay.resume.set()
    process.wait()
    assert state() == expected, f"the retry of {arguments} changed {expected} to {state()}"
    return process.returncode


def http(cluster, method, path):
    request = urllib.request.Request(f"http://{cluster.endpoints[0]}{path}", method=method)
    with urllib.request.urlopen(request) as response:
        return json.load(response)


def check_holder_release(cluster, delivers):
    name = f"job-{delivers}"

    def holders():
        return [holder["fence"] for holder in http(cluster, "GET", f"/v1/locks/{name}")["holders"]]

    def hand_over():
        for fence in holders():
            http(cluster, "DELETE", f"/v1/locks/{name}?fence={fence}")
        http(cluster, "POST", f"/v1/locks/{name}?ttl=1h")

    hand_over()
    arguments = ["holder", "release", name, "--yes"]
    code = interrupt(
        cluster, arguments, kind=REQUEST, delivers=delivers, state=holders, change=hand_over
    )
    assert code == (0 if delivers else CHECK_FAILED), code


def check_transfers(cluster, delivers):
    for target, expected in (([], 0), (["2"], UNKNOWN_OUTCOME)):
        cluster.kvctl("member", "lead", "1")
        code = interrupt(
            cluster,
            ["member", "lead", *target],
            kind=ADMIN,
            delivers=delivers,
            state=cluster.leader_and_term,
            change=lambda: cluster.kvctl("member", "lead", "3"),
        )
        assert code == expected, code


def check_membership_change(cluster, delivers):
    cluster.kvctl("member", "lead", "1")

    def is_learner():
        return any(m.get("isLearner") for m in cluster.call(0, "cluster/member/list")["members"])

    def demote_and_promote():
        cluster.kvctl("member", "demote", "2")
        cluster.kvctl("member", "promote", "2")
        wait_until(lambda: not is_learner(), "the promotion")

    code = interrupt(
        cluster,
        ["member", "demote", "2"],
        kind=ADMIN,
        delivers=delivers,
        state=is_learner,
        change=demote_and_promote,
    )
    assert code == UNKNOWN_OUTCOME, code


def check_write_as_other_user(cluster):
    cluster.enable_auth()
    cluster.kvctl("put", "count", "0")
    token = cluster.home / "token"
    token.touch(mode=0o600)
    token.write_text(cluster.add_user("ann", "write"))

    def change_user():
        token.write_text(cluster.add_user("bob", "write"))
        # A client reads its token again after five seconds.
        time.sleep(5)

    code = interrupt(
        cluster,
        ["--token-file", token, "incr", "count"],
        kind=REQUEST,
        delivers=True,
        state=lambda: cluster.kvctl("get", "count"),
        change=change_user,
    )
    assert code == UNKNOWN_OUTCOME, code


if __name__ == "__main__":
    with RoostCluster(flags=STABLE_LEADER) as nodes:
        for check in (check_holder_release, check_transfers, check_membership_change):
            for is_delivered in (False, True):
                check(nodes, is_delivered)
        check_write_as_other_user(nodes)
    print("retries: passed")
