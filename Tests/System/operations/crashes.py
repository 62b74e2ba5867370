"""Makes a packaged kvd crash, and checks its report."""

import platform
import re
import signal
from pathlib import Path

from .machines import run

TRAP_SIGNAL = signal.SIGTRAP if platform.machine() == "aarch64" else signal.SIGILL
# A node needs a second at most. The rest allows for a busy machine.
EXIT_TIMEOUT = 10


def build_trap_library(path):
    run("clang", "-shared", "-fPIC", "-o", path, Path(__file__).with_name("trap.c"))


def check_report(log, number):
    """Checks that the log has one report, with nothing but frames, and returns their names."""
    # The node's own messages start with the time.
    lines = [line for line in log.splitlines() if not re.match(r"\d{4}-\d\d-\d\dT", line)]
    assert lines[:1] == [f"fatal signal {number.name}; backtrace:"], log
    frames = [re.fullmatch(r" *#\d+ 0x[0-9a-f]+ (\S+)", line) for line in lines[1:]]
    assert frames and all(frames), log
    return [frame[1] for frame in frames]


def check_trap_report(log):
    names = check_report(log, TRAP_SIGNAL)
    assert names[0].endswith("trap.so") and any("EventLoop" in name for name in names), log
