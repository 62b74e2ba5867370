"""Finds the processes that a test has started indirectly, by a variable that they inherit."""

import contextlib
import os
import signal
from pathlib import Path

from .node_processes import wait_until


def processes_with(name, value):
    """Returns the names of the processes that have a variable in their environment, by ID."""
    names = {}
    for path in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if f"{name}={value}".encode() in (path / "environ").read_bytes().split(b"\0"):
                names[int(path.name)] = (path / "comm").read_text().strip()
    return names


def kill_processes_with(name, value):
    def have_exited():
        processes = processes_with(name, value)
        for pid in processes:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        return not processes

    wait_until(have_exited, "the killed processes to exit")
