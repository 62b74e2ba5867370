"""Runs the examples of Docs/guides/JOBS.md and the package's README, as the guide's user."""

import contextlib
import os
import re
import signal
import socket
import subprocess
import sys

import pytest

from support.node_processes import ROOT, wait_until
from support.programs import PYTHON_ENVIRONMENT

from .helpers import KVD_FLAGS, connect

pytestmark = pytest.mark.kvd_flags(*KVD_FLAGS)
PAGE = (ROOT / "Docs/guides/JOBS.md").read_text()
# The first two run until the test creates a file, or deletes their directory.
PROGRAMS = {
    "report.sh": "echo ran >>reports; while [ -e $0 ] && [ ! -e finish ]; do sleep 0.1; done",
    "server": "while [ -e $0 ] && [ ! -e stop ]; do sleep 0.1; done",
    "reload.sh": "cp app.conf loaded; cat app.conf >>reloads",
}
SKEW = "import time; real = time.time_ns; time.time_ns = lambda: real() + {} * 10**9\n"


def blocks(text, language):
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.S | re.M)


EXAMPLE, ASYNCIO_EXAMPLE = blocks((ROOT / "Sources/Clients/Python/README.md").read_text(), "python")


class Host(contextlib.ExitStack):
    """A directory in which one language's examples run."""

    def __init__(self, access, language):
        super().__init__()
        self.language, self.home = language, access.home / language
        self.home.mkdir()
        for name, text in PROGRAMS.items():
            (self.home / name).write_text(f"#!/bin/sh\n{text}\n")
            (self.home / name).chmod(0o755)
        (self.home / "report.py").write_text("import os\ndef run(_): os.system('./report.sh')\n")
        self.environment = access.environment | PYTHON_ENVIRONMENT | {"ROOST_TIMEOUT": "30s"}

    def start(self, code):
        command = ["sh" if self.language == "sh" else sys.executable, "-c", code]
        with open(self.home / "output", "a") as output:
            process = subprocess.Popen(
                command,
                cwd=self.home,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                start_new_session=True,
            )
        self.callback(self.stop, process)
        return process

    def stop(self, process):
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def run(self, code):
        assert self.start(code).wait(120) == 0, code

    def expect(self, name, text):
        wait_until(
            lambda: text in (self.home / name).read_text(),
            f"{text} in {self.language}/{name}",
            ignoring=[FileNotFoundError],
        )


@pytest.fixture
def job_access(nodes):
    return nodes.user_access("jobs", *re.findall(r"`((?:lock|write) \w+/)`", PAGE))


@pytest.fixture
def client(job_access):
    with connect(job_access) as client:
        yield client


@pytest.mark.setups("plain", "production")
@pytest.mark.parametrize("language", ["python", "sh"])
def test_common_jobs_survive_leader_failure(nodes, job_access, client, language, cleanup):
    host = cleanup.enter_context(Host(job_access, language))
    cron, register, discover, publish, follow = blocks(PAGE, language)
    (host.home / "new.conf").write_text("first")
    host.run(publish)
    jobs = [host.start(cron) for _ in range(2)]
    server, *watchers = map(host.start, (register, discover, follow))
    host.expect("reports", "ran")
    host.expect("output", f"{socket.gethostname()}:8080")
    host.expect("loaded", "first")

    client.put("config/app-staging", "unrelated")

    nodes.kill(leader := nodes.leader())
    (host.home / "new.conf").write_text("second")
    host.run(publish)
    host.expect("loaded", "second")
    host.expect("reloads", "second")
    assert (host.home / "reloads").read_text().count("first") == 1
    client.put("services/web/added", "added:8080")
    host.expect("output", "added:8080")
    (host.home / "finish").touch()
    assert [job.wait(120) for job in jobs] == [0, 0]
    # This host starts after the others have finished. If midnight has passed, there are two days.
    host.run(cron)
    assert (host.home / "reports").read_text() == "ran\n" * len(client.list("cron/").entries)

    instance = f"services/web/{socket.gethostname()}"
    wait_until(lambda: client.get(instance), "the registration")
    (host.home / "stop").touch()
    assert server.wait(120) == 0
    wait_until(lambda: not client.get(instance), "the registration to end")
    assert all(watcher.poll() is None for watcher in watchers)
    nodes.start(leader)
    nodes.wait_until_ready()


def test_readme_example_tolerates_clock_skew(job_access, client, cleanup):
    """Runs the package's example on hosts whose clocks are right, ahead, and behind."""
    host = cleanup.enter_context(Host(job_access, "python"))
    for count, seconds in enumerate((0, 600, -600), 1):
        host.run(SKEW.format(seconds) + EXAMPLE)
        assert int(client.get("config/edits").value) == count
    host.expect("output", "blue")


def test_readme_asyncio_example(job_access, client, cleanup):
    """Runs the asyncio example with a free lock, and then with one that stays busy."""
    host = cleanup.enter_context(Host(job_access, "python"))
    host.run(ASYNCIO_EXAMPLE.replace("timeout=5", "timeout=120"))
    assert client.get("config/painted").value == b"again"
    with client.lock("cron/paint", ttl=600):
        # The process can't exit while one of its threads waits for the lock.
        host.run(ASYNCIO_EXAMPLE)
    host.expect("output", "timed out")
    assert not client.get("services/painter")
