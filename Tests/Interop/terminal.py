"""Runs `kvctl top` on a terminal of its own while nodes are killed, and sees that the terminal comes back as it was:
python3 Tests/Interop/terminal.py [debug|release]"""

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

from local_cluster import Cluster


class Top:
    """`kvctl top` in a terminal of 80 columns and 24 rows."""

    def __init__(self, cluster, **environment):
        self.cluster = cluster
        self.words = ["kvctl", "top", "--endpoints", endpoints(cluster)]
        self.process, self.terminal = pty.fork()
        if self.process == 0:
            # The modes are read before the program changes them.
            os.read(0, 1)
            os.environ.update({"TERM": "xterm", "LANG": "C.UTF-8", **environment})
            os.execv(cluster.programs / "kvctl", self.words)
        self.resize(24, 80)
        self.modes = termios.tcgetattr(self.terminal)
        self.said = ""
        os.write(self.terminal, b"\n")

    def resize(self, rows, columns):
        fcntl.ioctl(self.terminal, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))

    @property
    def picture(self):
        """What stands on the screen, without colours."""
        pictures = [text for text in self.said.split("\x1b[H") if "\x1b[J" in text]
        return re.sub(r"\x1b\[[?\d;]*[a-zA-Z]", "", pictures[-1]) if pictures else ""

    def wait(self, is_there, seconds=15):
        """Waits until the screen is as wanted."""
        end = time.monotonic() + seconds
        while not is_there(self.picture):
            assert time.monotonic() < end, f"it never came:\n{self.picture}"
            if select.select([self.terminal], [], [], 0.1)[0]:
                self.said += os.read(self.terminal, 1 << 16).decode(errors="replace")

    def end(self, keys=b"", by=None):
        """Ends it by a key or a signal, and answers what the terminal shows then."""
        modes = termios.tcgetattr(self.terminal)
        assert modes != self.modes, "keys come one by one"
        if by:
            os.kill(self.process, by)
        os.write(self.terminal, keys)
        rest = ""
        while True:
            # The modes can be asked for as long as the terminal's other end is open here.
            if select.select([self.terminal], [], [], 0.05)[0]:
                try:
                    rest += os.read(self.terminal, 1 << 16).decode(errors="replace")
                except OSError:
                    break
            ended, status = os.waitpid(self.process, os.WNOHANG)
            if ended:
                break
        assert termios.tcgetattr(self.terminal) == self.modes, "the terminal's modes are those of before"
        os.close(self.terminal)
        screen, _, after = rest.partition("\x1b[?1049l")
        assert "\x1b[?25h" in screen, "the cursor is shown again"
        return after


def endpoints(cluster):
    return ",".join(f"127.0.0.1:{cluster.port + node}" for node in range(3))


def main():
    build = sys.argv[1] if len(sys.argv) > 1 else "release"
    with Cluster("terminal", 19601, build) as cluster:
        cluster.put("greeting", "hello")
        fine = "All three nodes agree. Any one of them may fail."
        piped = subprocess.run([cluster.programs / "kvctl", "top", "--endpoints", endpoints(cluster)],
                               capture_output=True, text=True, env={"LANG": "C"}, check=True).stdout
        assert piped.startswith(fine) and piped.isascii() and "\x1b" not in piped, piped

        top = Top(cluster)
        top.wait(lambda picture: fine in picture and "q quit" in picture)
        # It asks the first node, and goes on with another when that one is killed.
        os.kill(cluster.process(1), signal.SIGKILL)
        top.wait(lambda picture: "Node 1 does not answer." in picture and "leader" in picture)
        top.resize(9, 40)
        top.wait(lambda picture: 0 < len(picture.split("\r\n")) <= 9 and max(map(len, picture.split("\r\n"))) <= 40)
        assert "Node 1 does not answer." in top.end(b"q"), "the last picture stays"

        top = Top(cluster, NO_COLOR="1")
        top.wait(lambda picture: "Node 1 does not answer." in picture)
        for node in (2, 3):
            os.kill(cluster.process(node), signal.SIGKILL)
        top.wait(lambda picture: "No node answers for" in picture)
        assert not re.search(r"\x1b\[[\d;]+m", top.said), "NO_COLOR is heeded"
        for node in (1, 2, 3):
            cluster.do("restart", str(node))
        top.wait(lambda picture: fine in picture)
        top.end(b"\x03")

        top = Top(cluster)
        top.wait(lambda picture: fine in picture)
        top.end(by=signal.SIGTERM)
    print("terminal: passed")


if __name__ == "__main__":
    main()
