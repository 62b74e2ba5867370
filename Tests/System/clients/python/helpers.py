"""What the tests of the Python client have in common."""

import concurrent.futures
import contextlib
import dataclasses
import os
import random
import shutil
import socket
import threading

import pytest
import roost

from support.node_processes import wait_until

# The client must tolerate elections, so the nodes keep their short default timeouts.
KVD_FLAGS = ["--no-busy-poll"]


class LossyClient(roost.Client):
    """A client that loses some responses, so that applied writes are retried on another node."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.lost_count = 0
        self._attempt, self._transport.attempt = self._transport.attempt, self._lossy_attempt

    def _lossy_attempt(self, *arguments):
        response = self._attempt(*arguments)
        # The first one is always lost, so that even a short test has a retry.
        if self.lost_count == 0 or random.random() < 0.1:
            self.lost_count += 1
            raise roost.Unavailable("unreachable", "the test dropped the response", True)
        return response


@contextlib.contextmanager
def hiding_settings(home):
    """Replaces the caller's settings, which could give a client another cluster's credentials."""
    with pytest.MonkeyPatch.context() as patch:
        for name in list(os.environ):
            if name.startswith("ROOST_") and name != "ROOST_REWRITE":
                patch.delenv(name)
        patch.setenv("ROOST_HOME", str(home))
        yield


def connect(access, kind=roost.Client, **options):
    return kind(access.endpoints, **{"ca": access.ca, "token_file": access.token_file, **options})


def direct(access, nodes, *indexes):
    """Returns the same user's access to only these nodes."""
    return dataclasses.replace(access, endpoints=nodes.direct_access(*indexes).endpoints)


def open_socket(access):
    connection = socket.create_connection(access.address, 120)
    if not access.ca:
        return connection
    return access.tls.wrap_socket(connection, server_hostname=access.address[0])


def encode_request(access, target, headers=None):
    """Returns an HTTP request without a body, given its method and path."""
    headers = {"Host": "localhost", **access.headers, **(headers or {})}
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    return f"{target} HTTP/1.1\r\n{lines}\r\n".encode()


@contextlib.contextmanager
def raises_code(code):
    """Like `pytest.raises`, for a `roost.Error` with a code."""
    with pytest.raises(roost.Error) as raised:
        yield raised
    assert raised.value.code == code, raised.value


def background(function, *arguments):
    """Returns a future for a call on a daemon thread, which can't make a failed test hang."""
    future = concurrent.futures.Future()

    def run():
        try:
            future.set_result(function(*arguments))
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def await_current(mirror, client, prefix):
    wait_until(lambda: mirror.snapshot().entries == client.list(prefix).entries, "the mirror")


def restart_without_data(nodes):
    """Replaces every node with one that waits for `kvctl init`."""
    nodes.bootstraps = False
    for index in range(len(nodes.endpoints)):
        nodes.kill(index)
        shutil.rmtree(nodes.data(index))
    for index in range(len(nodes.endpoints)):
        nodes.start(index)
