import tempfile
from pathlib import Path

import pytest

from support.node_processes import BIN, ROOT, wait_until

from .workstation import Script, Workstation


@pytest.fixture
def shell(cleanup):
    # pytest's own temporary paths are too long for the nodes' Unix sockets.
    home = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="roost-")))
    yield Workstation(home, cleanup)
    # pytest shows this only if the test has failed.
    for log in sorted(home.glob("**/n[0-9]*/log")):
        print(f"== {log.relative_to(home)}\n{log.read_text(errors='replace')[-2000:]}")


@pytest.fixture
def binaries():
    assert (BIN / "kvd").exists(), f"no kvd in {BIN}; run ./cluster.sh build, or set ROOST_BIN_DIR"


class LocalCluster(Script):
    """The cluster `e2e`, whose files are in ROOST_HOME instead of the checkout."""

    def __init__(self, shell, tls_flags):
        self.port, self.tls_flags = shell.reserve_ports(), tls_flags
        options = "--release", *tls_flags, "--name", "e2e", "--port", self.port
        super().__init__(shell, ROOT, *options)
        shell.environment["ROOST_HOME"] = shell.home
        self.directory = shell.home / "e2e"

    def wait_for_leader(self):
        wait_until(lambda: self("status"), "a leader", ignoring=[AssertionError])


@pytest.fixture(params=["plain", pytest.param("tls", marks=pytest.mark.nightly)])
def new_cluster(request, shell, binaries):
    """A cluster that doesn't exist yet."""
    return LocalCluster(shell, ["--tls"] if request.param == "tls" else [])


@pytest.fixture
def cluster(new_cluster, shell):
    """Three running nodes, which `env` has selected in the shell."""
    new_cluster("start", 3)
    shell.evaluate(new_cluster("env"))
    return new_cluster
