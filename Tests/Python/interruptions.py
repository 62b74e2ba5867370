"""Checks that a call that is interrupted at any point leaves nothing behind after its TTL."""

import contextlib
import itertools
import json
import socket
import sys
import time
import urllib.request
import uuid

import roost

from support import Nodes, wait_until

TTL = 3
CALLS = {
    "lock": lambda client, name: client.lock(name, ttl=TTL),
    "lease": lambda client, _: client.lease(TTL),
    "register": lambda client, name: client.register(name, "", ttl=TTL),
    "mirror": lambda client, name: client.mirror(name),
}


def is_in_package(frame):
    return frame is not None and frame.f_globals.get("__package__") == "roost"


def interrupt_at(point):
    """Raises KeyboardInterrupt from one of the package's calls to the standard library."""
    points = itertools.count()

    def profile(frame, event, _):
        is_library_call = not is_in_package(frame) and is_in_package(frame.f_back)
        # No Python code can release a mutex if it is interrupted just before the `with` block.
        if frame.f_code.co_name == "__enter__":
            return
        if event == "return" and is_library_call and next(points) == point:
            raise KeyboardInterrupt

    sys.setprofile(profile)


def interrupt_everywhere(client, name, call):
    for point in itertools.count():
        # A busy machine may fail to renew a grant in time.
        with contextlib.suppress(KeyboardInterrupt, roost.LockLost, roost.LeaseLost):
            interrupt_at(point)
            with call(client, f"{name}/{point}"):
                pass
        # Python removes a profile function that has raised an exception.
        was_interrupted = sys.getprofile() is None
        sys.setprofile(None)
        if not was_interrupted:
            assert point > 10, f"{name} was interrupted at only {point} points"
            return


def abandon_http_requests(endpoint):
    """Disconnects from lock requests and watches at every stage between sending and the reply."""
    host, port = endpoint.split(":")
    for step, has_key in itertools.product(range(20), (False, True)):
        key = f"Idempotency-Key: {uuid.uuid4()}\r\n" if has_key else ""
        for target in (
            f"POST /v1/locks/free-{step}-{has_key}?ttl={TTL}s",
            f"POST /v1/locks/held?ttl={TTL}s&wait=1h",
            f"POST /v1/locks/pool?ttl={TTL}s&wait=1h&permits=1/10",
            "GET /v1/watch?prefix=a",
        ):
            with socket.create_connection((host, port)) as connection:
                connection.sendall(f"{target} HTTP/1.1\r\nHost: localhost\r\n{key}\r\n".encode())
                time.sleep(step**2 / 20_000)


def leftovers(nodes):
    def fetch(path):
        with urllib.request.urlopen(f"http://{nodes.endpoints[0]}{path}") as response:
            return response.read().decode()

    locks = json.loads(fetch("/v1/locks"))["locks"]
    found = [lock for lock in locks if lock["lock"] != "held" or lock["waiterCount"] > 0]
    found += json.loads(fetch("/v1/keys"))["keys"]
    found += json.loads(nodes.kvctl("lease", "list", "-o", "json"))["leases"]
    (watches,) = (
        line for line in fetch("/metrics").split("\n") if line.startswith("roost_watches")
    )
    return found + ([] if watches.endswith(" 0") else [watches])


def run():
    with Nodes(size=1) as nodes:
        client = roost.Client(nodes.endpoints)
        with client.lock("held", ttl=3600):
            abandon_http_requests(nodes.endpoints[0])
            for name, call in CALLS.items():
                interrupt_everywhere(client, name, call)
            # Whatever is still being renewed lasts for longer than any timeout.
            with contextlib.suppress(TimeoutError):
                wait_until(lambda: not leftovers(nodes), "everything to expire", timeout=60)
            assert not leftovers(nodes), leftovers(nodes)
    return "interrupted calls: passed"
