"""Tests that `kvctl top` survives failures and restores its terminal, and `watch` outlives one."""

import os
import re
import select
import signal
import subprocess
import termios
import time

import pytest

from support.node_processes import wait_until
from support.programs import run

from .terminals import Terminal

# The headline of a healthy cluster, by its size.
HEALTHY = {
    1: "The only node is healthy.",
    3: "All three nodes agree. The cluster can lose one of them.",
}
needs_three_nodes = pytest.mark.setups("plain", "production")


class TopProcess(Terminal):
    """A `kvctl top` process running in an 80x24 pseudoterminal."""

    def __init__(self, access, home, **variables):
        environment = access.environment | {"TERM": "xterm", "LANG": "C.UTF-8"}
        environment.pop("NO_COLOR", None)
        super().__init__(["kvctl", "top"], home, environment | variables)
        self.output = ""

    @property
    def frame(self):
        """The most recent frame, with escape sequences removed."""
        frames = [text for text in self.output.split("\x1b[H") if "\x1b[J" in text]
        return re.sub(r"\x1b\[[?\d;]*[a-zA-Z]", "", frames[-1]) if frames else ""

    def wait(self, predicate, timeout=120):
        """Waits until the screen contents satisfy the predicate."""
        deadline = time.monotonic() + timeout
        while not predicate(self.frame):
            assert time.monotonic() < deadline, (
                f"timed out waiting for the expected output; last frame:\n{self.frame}"
            )
            if select.select([self.terminal], [], [], 0.1)[0]:
                self.output += self.read()

    def stop(self, keys=b"", signum=None):
        """Stops kvctl with keystrokes or a signal and returns its output on the main screen."""
        attributes = termios.tcgetattr(self.terminal)
        assert attributes != self.original_attributes, "terminal is not in raw mode"
        if signum:
            self.process.send_signal(signum)
        os.write(self.terminal, keys)
        final_output = ""
        has_exited = False
        while True:
            # The terminal attributes remain readable as long as the master side is open.
            if select.select([self.terminal], [], [], 0.05)[0]:
                try:
                    final_output += self.read()
                except OSError:
                    break
            elif has_exited:
                break
            # Output may still be unread when the process exits.
            has_exited = self.process.poll() is not None
        assert termios.tcgetattr(self.terminal) == self.original_attributes, (
            "terminal attributes were not restored"
        )
        alternate_screen, _, main_screen = final_output.partition("\x1b[?1049l")
        assert "\x1b[?25h" in alternate_screen, "cursor is still hidden"
        return main_screen


@pytest.mark.parametrize(
    "open_output, expected_code", [(os.pipe, 0), (os.openpty, 7)], ids=["pipe", "terminal"]
)
def test_watch_outlives_closed_terminal_but_not_pipe(shared_nodes, open_output, expected_code):
    """A watch stops running its command for a closed pipe, but not for a terminal."""
    environment = shared_nodes.access().environment
    run("kvctl", "put", "greeting", "hello", "--timeout", "120s", env=environment)
    reader, writer = open_output()
    os.close(reader)
    # A failed command runs again, and only the last run's exit code is passed on.
    command = ["kvctl", "watch", "greeting", "--limit", "2", "--", "sh", "-c", "exit 7"]
    with open(writer) as output:
        result = subprocess.run(
            command, env=environment, stdout=output, stderr=subprocess.PIPE, timeout=120
        )
    assert result.returncode == expected_code, result


def test_top_prints_plain_ascii_to_pipe(shared_nodes, setup):
    variables = shared_nodes.access().environment.items()
    environment = {name: value for name, value in variables if re.match("ROOST_|PATH$", name)}

    def healthy_output():
        command = ["kvctl", "top"]
        output = subprocess.check_output(command, text=True, env=environment | {"LANG": "C"})
        return output.startswith(HEALTHY[setup.size]) and output

    piped = wait_until(healthy_output, "piped output that reports a healthy cluster")
    assert piped.isascii() and "\x1b" not in piped, piped


@needs_three_nodes
def test_top_shows_failure_and_fits_terminal(nodes, access, tmp_path):
    with TopProcess(access, tmp_path) as top:
        top.wait(lambda frame: HEALTHY[3] in frame and "q quit" in frame)
        nodes.kill(0)
        top.wait(lambda frame: "Node 1 is unreachable." in frame and "leader" in frame)
        top.resize(9, 40)
        top.wait(
            lambda frame: (
                0 < len(frame.split("\r\n")) <= 9 and max(map(len, frame.split("\r\n"))) <= 40
            )
        )
        assert "Node 1 is unreachable." in top.stop(b"q"), "last frame was not printed on exit"


@needs_three_nodes
def test_top_survives_outage_without_color(nodes, access, tmp_path):
    nodes.kill(0)
    with TopProcess(access, tmp_path, NO_COLOR="1") as top:
        top.wait(lambda frame: "Node 1 is unreachable." in frame)
        for index in (1, 2):
            nodes.kill(index)
        top.wait(lambda frame: "No response from any node for" in frame)
        assert not re.search(r"\x1b\[[\d;]+m", top.output), "output is colored despite NO_COLOR"
        for index in range(3):
            nodes.start(index)
        top.wait(lambda frame: HEALTHY[3] in frame)
        top.stop(b"\x03")


def test_top_restores_terminal_on_sigterm(shared_nodes, setup, tmp_path):
    with TopProcess(shared_nodes.access(), tmp_path) as top:
        top.wait(lambda frame: HEALTHY[setup.size] in frame)
        top.stop(signum=signal.SIGTERM)
