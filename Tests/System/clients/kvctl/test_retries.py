"""Checks what kvctl does when a request or its reply is lost, and the cluster then changes.

A retry must not act on the new state, and a write that was applied must not be reported as failed.
"""

import contextlib
import dataclasses
import json
import select
import socket
import subprocess
import threading
import time

import pytest

from support.node_processes import spawn, wait_until

REQUEST, ADMIN = 1, 8
HELLO_SIZE, HEADER_SIZE = 44, 20
CHECK_FAILED, UNKNOWN_OUTCOME = 4, 7

needs_three_nodes = pytest.mark.setups("plain", "production")
losses = pytest.mark.parametrize("delivers", [False, True], ids=["lost_request", "lost_reply"])


class Relay(contextlib.ExitStack):
    """Forwards connections to a node, until one of them sends the first request of a kind.

    That request or its reply is lost. The client waits for it until `resume` closes the connection.
    The relay has to read the frames, so only its connections to the node use TLS.
    """

    def __init__(self, access, kind, delivers):
        super().__init__()
        self.node, self.tls = access.address, access.tls
        self.kind, self.delivers = kind, delivers
        self.did_lose, self.resume = threading.Event(), threading.Event()
        self.listener = self.enter_context(socket.create_server(("127.0.0.1", 0)))
        # This ends a blocked `accept`.
        self.callback(self.listener.shutdown, socket.SHUT_RDWR)
        endpoint = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.access = dataclasses.replace(access, endpoints=(endpoint,), ca=None)
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                threading.Thread(target=self.serve, args=[client], daemon=True).start()

    def connect(self):
        node = socket.create_connection(self.node)
        return self.tls.wrap_socket(node, server_hostname=self.node[0]) if self.tls else node

    def serve(self, client):
        with contextlib.suppress(OSError), client, self.connect() as node:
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
                    self.enter_context(self.connect()).sendall(hello + earlier_frames + frame)
                self.did_lose.set()


def receive(connection, count, flags=0):
    if data := connection.recv(count, flags):
        return data
    raise ConnectionError


def interrupt(access, arguments, *, kind, delivers, state, change):
    """Runs kvctl, and calls `change` between its attempts. Returns kvctl's exit code."""
    initial = state()
    with Relay(access, kind, delivers) as relay:
        command = ["kvctl", "--timeout", "120s", *arguments]
        process = spawn(command, env=relay.access.environment, stdout=subprocess.DEVNULL)
        relay.enter_context(process)
        relay.callback(process.kill)
        assert relay.did_lose.wait(120), f"{arguments} sent no request"
        if delivers:
            wait_until(lambda: state() != initial, "the first attempt to take effect")
        change()
        expected = state()
        relay.resume.set()
        process.wait()
        assert state() == expected, f"the retry of {arguments} changed the state"
    return process.returncode


@pytest.fixture
def operator(shared_nodes):
    """An admin's access to the first node."""
    return shared_nodes.privileged_access("admin", like=shared_nodes.direct_access(0))


@losses
def test_retried_holder_release_spares_next_holder(shared_nodes, operator, delivers):
    name = f"job-{delivers}"

    def http(method, query=""):
        status, body = shared_nodes.access().request(method, f"/v1/locks/{name}{query}")
        assert status == 200, body
        return json.loads(body)

    def holders():
        return [holder["fence"] for holder in http("GET")["holders"]]

    def hand_over():
        for fence in holders():
            http("DELETE", f"?fence={fence}")
        http("POST", "?ttl=1h")

    hand_over()
    arguments = ["holder", "release", name, "--yes"]
    code = interrupt(
        operator, arguments, kind=REQUEST, delivers=delivers, state=holders, change=hand_over
    )
    assert code == (0 if delivers else CHECK_FAILED)


@needs_three_nodes
@losses
@pytest.mark.parametrize(
    "target, expected", [([], 0), (["2"], UNKNOWN_OUTCOME)], ids=["any_node", "named_node"]
)
def test_retried_transfer_spares_next_leader(shared_nodes, operator, delivers, target, expected):
    shared_nodes.kvctl("member", "lead", "1")
    code = interrupt(
        operator,
        ["member", "lead", *target],
        kind=ADMIN,
        delivers=delivers,
        state=shared_nodes.leader_and_term,
        change=lambda: shared_nodes.kvctl("member", "lead", "3"),
    )
    assert code == expected


@needs_three_nodes
@losses
def test_retried_demotion_spares_promoted_member(shared_nodes, operator, delivers):
    shared_nodes.kvctl("member", "lead", "1")

    def is_learner():
        members = shared_nodes.call(0, "cluster/member/list")["members"]
        return any(member.get("isLearner") for member in members)

    def demote_and_promote():
        shared_nodes.kvctl("member", "demote", "2")
        shared_nodes.kvctl("member", "promote", "2")
        wait_until(lambda: not is_learner(), "the promotion")

    code = interrupt(
        operator,
        ["member", "demote", "2"],
        kind=ADMIN,
        delivers=delivers,
        state=is_learner,
        change=demote_and_promote,
    )
    assert code == UNKNOWN_OUTCOME


def test_write_retried_as_other_user_has_unknown_outcome(nodes):
    access = nodes.user_access("ann", "write")
    nodes.kvctl("put", "count", "0")

    def change_user():
        access.token_file.write_text(nodes.add_user("bob", "write"))
        # A client reads its token again after five seconds.
        time.sleep(5)

    code = interrupt(
        access,
        ["incr", "count"],
        kind=REQUEST,
        delivers=True,
        state=lambda: nodes.kvctl("get", "count"),
        change=change_user,
    )
    assert code == UNKNOWN_OUTCOME
