"""Checks that a call that is interrupted at any point leaves nothing behind after its TTL."""

import contextlib
import itertools
import json
import sys
import time
import uuid

import pytest
import roost

from support.node_processes import wait_until

from .helpers import KVD_FLAGS, connect, encode_request, open_socket

pytestmark = pytest.mark.kvd_flags(*KVD_FLAGS)
TTL = 3
CALLS = {
    "lock": lambda client, name: client.lock(name, ttl=TTL),
    "lease": lambda client, _: client.lease(TTL),
    "register": lambda client, name: client.register(name, "", ttl=TTL),
    "mirror": lambda client, name: client.mirror(name),
}


class Interrupt(KeyboardInterrupt):
    """A simulated Ctrl-C, which the test can catch without catching a real one."""


def is_in_package(frame):
    return frame is not None and frame.f_globals.get("__package__") == "roost"


def interrupt_at(point):
    """Raises Interrupt from one of the package's calls to the standard library."""
    points = itertools.count()

    def profile(frame, event, _):
        is_library_call = not is_in_package(frame) and is_in_package(frame.f_back)
        # No Python code can release a mutex if it is interrupted just before the `with` block.
        if frame.f_code.co_name == "__enter__":
            return
        if event == "return" and is_library_call and next(points) == point:
            raise Interrupt

    sys.setprofile(profile)


def interrupt_everywhere(client, name, call):
    for point in itertools.count():
        # A busy machine may fail to renew a grant in time.
        with contextlib.suppress(Interrupt, roost.LockLost, roost.LeaseLost):
            interrupt_at(point)
            with call(client, f"{name}/{point}"):
                pass
        # Python removes a profile function that has raised an exception.
        was_interrupted = sys.getprofile() is None
        sys.setprofile(None)
        if not was_interrupted:
            assert point > 10, f"{name} was interrupted at only {point} points"
            return


def leftovers(nodes, access):
    def fetch(access, path):
        status, body = access.request("GET", path)
        assert status == 200, body
        return body.decode()

    locks = json.loads(fetch(access, "/v1/locks"))["locks"]
    found = [lock for lock in locks if lock["lock"] != "held" or lock["waiterCount"] > 0]
    found += json.loads(fetch(access, "/v1/keys"))["keys"]
    found += json.loads(nodes.kvctl("lease", "list", "-o", "json"))["leases"]
    for index in nodes.processes:
        metrics = fetch(nodes.direct_access(index), "/metrics").split("\n")
        (watches,) = (line for line in metrics if line.startswith("roost_watches"))
        found += [] if watches.endswith(" 0") else [watches]
    return found


def check_everything_expires(nodes, access):
    # Whatever is still being renewed lasts for longer than any timeout.
    with contextlib.suppress(TimeoutError):
        wait_until(lambda: not leftovers(nodes, access), "everything to expire", timeout=60)
    assert leftovers(nodes, access) == []


def test_interrupted_calls_leave_nothing_behind(nodes, access, cleanup):
    cleanup.callback(sys.setprofile, None)
    with connect(access) as client:
        for name, call in CALLS.items():
            interrupt_everywhere(client, name, call)
        check_everything_expires(nodes, access)


def test_abandoned_http_requests_leave_nothing_behind(nodes, access):
    """Disconnects from lock requests and watches at every stage between sending and the reply."""
    with connect(access) as client, client.lock("held", ttl=3600):
        for step, has_key in itertools.product(range(20), (False, True)):
            headers = {"Idempotency-Key": uuid.uuid4()} if has_key else {}
            for target in (
                f"POST /v1/locks/free-{step}-{has_key}?ttl={TTL}s",
                f"POST /v1/locks/held?ttl={TTL}s&wait=1h",
                f"POST /v1/locks/pool?ttl={TTL}s&wait=1h&permits=1/10",
                "GET /v1/watch?prefix=a",
            ):
                with open_socket(access) as connection:
                    connection.sendall(encode_request(access, target, headers))
                    time.sleep(step**2 / 20_000)
        check_everything_expires(nodes, access)
