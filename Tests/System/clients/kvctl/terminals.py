"""Runs a program on a pseudoterminal of its own."""

import contextlib
import fcntl
import os
import signal
import struct
import subprocess
import termios
from pathlib import Path


class Terminal(contextlib.AbstractContextManager):
    """An 80x24 terminal, whose program leads a session. Leaving the context kills what it started.

    The program runs in `home`, which no other process may use as its working directory.
    """

    def __init__(self, command, home, environment, **streams):
        self.home = home
        self.terminal, inner = os.openpty()
        self.resize(24, 80)
        self.original_attributes = termios.tcgetattr(self.terminal)
        self.process = subprocess.Popen(
            ["env", "--default-signal", "setsid", "--ctty", *command],
            cwd=home,
            env=environment,
            **dict.fromkeys(("stdin", "stdout", "stderr"), inner) | streams,
        )
        os.close(inner)

    def __exit__(self, *_):
        self.process.kill()
        for pid in (int(path.name) for path in Path("/proc").glob("[0-9]*")):
            with contextlib.suppress(OSError):
                # A descendant may have started another session.
                if os.getsid(pid) == self.process.pid or self.home.samefile(f"/proc/{pid}/cwd"):
                    os.kill(pid, signal.SIGKILL)
        self.process.wait()
        self.hang_up()

    def hang_up(self):
        if self.terminal is not None:
            os.close(self.terminal)
            self.terminal = None

    def resize(self, rows, columns):
        fcntl.ioctl(self.terminal, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))

    def read(self):
        return os.read(self.terminal, 1 << 16).decode(errors="replace")
