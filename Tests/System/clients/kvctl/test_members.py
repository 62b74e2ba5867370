"""Tests how `kvctl member` waits for a node that receives a snapshot over a slow link."""

import contextlib
import itertools
import re
import time

import pytest

from support.node_processes import STABLE_LEADER, RoostCluster, free_port, wait_until

from .links import SlowLink
from .terminals import Terminal

UNKNOWN_OUTCOME = 7
DEFAULT_TIMEOUT = 60
SNAPSHOT_PROGRESS = re.compile(r"node \d has received [\d.]+ .iB of a snapshot")

pytestmark = pytest.mark.setups("plain")


class Cluster(RoostCluster):
    """Three members with a snapshot, and a fourth process that waits to join."""

    def __init__(self):
        super().__init__(3, [*STABLE_LEADER, "--snapshot-threshold", "1MiB"])

    def command(self, index):
        if index < 3:
            return super().command(index)
        options = ["--id", self.new_id, "--cluster-id", self.id, "--listen", self.new_endpoint]
        return [self.bin_dir / "kvd", "--data-dir", self.home / "new", "--join", *options]

    def fill(self):
        """Writes until each member has a snapshot of at least 20 MB."""
        keys = itertools.cycle(range(48))

        def write_and_check():
            self.kvctl("put", f"key{next(keys)}", "-", stdin="x" * (512 << 10))
            logs = (self.log(index).read_text() for index in range(3))
            return all(re.search(r"saved a snapshot .* [2-9]\d{7} bytes", log) for log in logs)

        wait_until(write_and_check, "the snapshots")

    def start_empty_node(self, id):
        self.new_id, self.new_endpoint = id, f"127.0.0.1:{free_port()}"
        self.start(3)
        wait_until(lambda: "listening on" in self.log(3).read_text(), "the new node")


@pytest.fixture(params=["add", "replace 3"])
def change(request, cleanup, tmp_path):
    """A link that needs over a minute for the snapshot, and a function that starts the change."""
    nodes = cleanup.enter_context(Cluster())
    nodes.fill()
    if request.param != "add":
        nodes.kill(2)
    nodes.start_empty_node(4 if request.param == "add" else 3)
    link = cleanup.enter_context(SlowLink(nodes.new_endpoint, delay=0.06))

    def start(*options):
        words = [*request.param.split(), link.endpoint, *options]
        words += [] if request.param == "add" else ["--yes"]
        environment = nodes.admin_environment | {"ROOST_TIMEOUT": ""}
        command = [nodes.bin_dir / "kvctl", "member", *words]
        return cleanup.enter_context(Terminal(command, tmp_path, environment))

    return link, start


def read_until(terminal, is_done):
    """Returns the terminal's output until `is_done` accepts it or the program exits."""
    text = ""
    with contextlib.suppress(OSError):
        while not is_done(text):
            text += terminal.read()
    return text


def finish(terminal):
    text = read_until(terminal, lambda _: False)
    return terminal.process.wait(), text[-300:]


def test_shows_snapshot_progress_until_explicit_timeout(change):
    _, start = change
    terminal = start("--timeout", "30s")
    assert SNAPSHOT_PROGRESS.search(read_until(terminal, SNAPSHOT_PROGRESS.search))
    code, text = finish(terminal)
    assert code == UNKNOWN_OUTCOME, text


@pytest.mark.nightly
def test_waits_while_snapshot_advances(change):
    link, start = change
    deadline = time.monotonic() + DEFAULT_TIMEOUT + 5
    terminal = start()
    read_until(terminal, lambda _: time.monotonic() > deadline)
    assert time.monotonic() > deadline, "kvctl exited early"
    link.delay = 0
    code, text = finish(terminal)
    assert code == 0, text


@pytest.mark.nightly
def test_times_out_when_snapshot_stalls(change):
    link, start = change
    terminal = start()
    read_until(terminal, SNAPSHOT_PROGRESS.search)
    link.delay = 600
    code, text = finish(terminal)
    assert code == UNKNOWN_OUTCOME, text
