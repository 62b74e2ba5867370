"""Tests that `kvctl top` survives failures and restores its terminal, and `watch` outlives one."""

import fcntl
import os
import pty
import re
import select
import signal
import struct
import subprocess
import sys
import termios
import time
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

from local_cluster import Cluster
from node_processes import wait_until


class TopProcess:
    """A `kvctl top` process running in an 80x24 pseudoterminal."""

    def __init__(self, cluster, **environment):
        self.cluster = cluster
        self.args = ["kvctl", "top", "--endpoints", endpoints(cluster)]
        self.pid, self.terminal = pty.fork()
        if self.pid == 0:
            # Block until the parent has saved the original terminal attributes.
            os.read(0, 1)
            os.environ.update({"TERM": "xterm", "LANG": "C.UTF-8", **environment})
            os.execv(cluster.bin_dir / "kvctl", self.args)
        self.resize(24, 80)
        self.original_attributes = termios.tcgetattr(self.terminal)
        self.output = ""
        os.write(self.terminal, b"\n")

    def resize(self, rows, columns):
        fcntl.ioctl(self.terminal, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))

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
                self.output += os.read(self.terminal, 1 << 16).decode(errors="replace")

    def stop(self, keys=b"", signum=None):
        """Stops kvctl with keystrokes or a signal and returns its output on the main screen."""
        attributes = termios.tcgetattr(self.terminal)
        assert attributes != self.original_attributes, "terminal is not in raw mode"
        if signum:
            os.kill(self.pid, signum)
        os.write(self.terminal, keys)
        final_output = ""
        exited_pid = 0
        while True:
            # The terminal attributes remain readable as long as the master side is open.
            if select.select([self.terminal], [], [], 0.05)[0]:
                try:
                    final_output += os.read(self.terminal, 1 << 16).decode(errors="replace")
                except OSError:
                    break
            elif exited_pid:
                break
            # Output may still be unread when the process exits.
            exited_pid = exited_pid or os.waitpid(self.pid, os.WNOHANG)[0]
        assert termios.tcgetattr(self.terminal) == self.original_attributes, (
            "terminal attributes were not restored"
        )
        os.close(self.terminal)
        alternate_screen, _, main_screen = final_output.partition("\x1b[?1049l")
        assert "\x1b[?25h" in alternate_screen, "cursor is still hidden"
        return main_screen


def endpoints(cluster):
    return ",".join(cluster.nodes.endpoints)


def check_watch_outlives_terminal(cluster):
    """Checks that a watch stops running its command for a closed pipe, but not for a terminal."""
    for open_output, expected_code in (os.pipe, 0), (os.openpty, 7):
        reader, writer = open_output()
        os.close(reader)
        # A failed command runs again, and only the last run's exit code is passed on.
        command = [cluster.bin_dir / "kvctl", "watch", "--endpoints", endpoints(cluster)]
        command += ["greeting", "--limit", "2", "--", "sh", "-c", "exit 7"]
        result = subprocess.run(command, stdout=writer, stderr=subprocess.PIPE, timeout=120)
        os.close(writer)
        assert result.returncode == expected_code, result


def main():
    with Cluster() as cluster:
        cluster.put("greeting", "hello")
        check_watch_outlives_terminal(cluster)
        healthy = "All three nodes agree. The cluster can lose one of them."

        def healthy_output():
            command = [cluster.bin_dir / "kvctl", "top", "--endpoints", endpoints(cluster)]
            output = subprocess.check_output(command, text=True, env={"LANG": "C"})
            return output.startswith(healthy) and output

        piped = wait_until(healthy_output, "piped output that reports a healthy cluster")
        assert piped.isascii() and "\x1b" not in piped, piped

        top = TopProcess(cluster)
        top.wait(lambda frame: healthy in frame and "q quit" in frame)
        os.kill(cluster.pid(1), signal.SIGKILL)
        top.wait(lambda frame: "Node 1 is unreachable." in frame and "leader" in frame)
        top.resize(9, 40)
        top.wait(
            lambda frame: (
                0 < len(frame.split("\r\n")) <= 9 and max(map(len, frame.split("\r\n"))) <= 40
            )
        )
        screen = top.stop(b"q")
        assert "Node 1 is unreachable." in screen, f"last frame was not printed on exit:\n{screen}"

        top = TopProcess(cluster, NO_COLOR="1")
        top.wait(lambda frame: "Node 1 is unreachable." in frame)
        for node in (2, 3):
            os.kill(cluster.pid(node), signal.SIGKILL)
        top.wait(lambda frame: "No response from any node for" in frame)
        assert not re.search(r"\x1b\[[\d;]+m", top.output), "output is colored despite NO_COLOR"
        for node in (1, 2, 3):
            cluster.restart(node)
        top.wait(lambda frame: healthy in frame)
        top.stop(b"\x03")

        top = TopProcess(cluster)
        top.wait(lambda frame: healthy in frame)
        top.stop(signum=signal.SIGTERM)
    print("terminal: passed")


if __name__ == "__main__":
    main()
