"""Helpers for the tests of the installed package."""

import concurrent.futures
import sys
import threading
from pathlib import Path

import roost

sys.path[1:1] = [
    str(Path(__file__).parents[1] / name) for name in ("Interop/support", "Compatibility")
]
from node_processes import ENVIRONMENT, ROOT, RoostCluster, free_port, wait_until  # noqa: F401


def expect_error(expected, action):
    """Returns the exception that `action` raises, given its class or its code."""
    error_class = roost.Error if isinstance(expected, str) else expected
    try:
        action()
    except error_class as error:
        assert not isinstance(expected, str) or error.code == expected, (expected, error)
        return error
    raise AssertionError(f"expected {expected}")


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


class Nodes(RoostCluster):
    """A cluster that can be partitioned."""

    def command(self, index):
        faults = self.home / f"faults{index}"
        faults.touch()
        return [*super().command(index), "--no-busy-poll", "--fault-file", faults]

    def kvctl(self, *arguments):
        is_local = arguments[0] in ("setup", "cluster")
        timeout = [] if is_local or "--timeout" in arguments else ["--timeout", "120s"]
        return super().kvctl(*arguments, *timeout)

    def isolate(self, victim):
        others = [endpoint for endpoint in self.endpoints if endpoint != self.endpoints[victim]]
        for index in range(len(self.endpoints)):
            peers = others if index == victim else [self.endpoints[victim]]
            (self.home / f"faults{index}").write_text(f"cut {' '.join(peers)}\n")

    def heal(self):
        for path in self.home.glob("faults*"):
            path.write_text("")

    def user_options(self, *rules):
        """Creates an ordinary user and a certificate that belongs to no user."""
        self.kvctl("setup", "--client", "nobody")
        (self.home / "token").write_text(self.add_user("app", *rules))
        (self.home / "token").chmod(0o600)
        return {
            "token_file": self.home / "token",
            "ca": self.setup / "ca.pem",
            "certificate": self.setup / "clients/nobody.pem",
            "key": self.setup / "clients/nobody.key",
        }
