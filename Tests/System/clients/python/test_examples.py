"""Runs the examples of JOBS.md, LOCKS.md, and the package's README, as the user of JOBS.md."""

import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
import roost

from support.node_processes import ROOT, wait_until
from support.programs import PYTHON_ENVIRONMENT

from .helpers import KVD_FLAGS, connect

pytestmark = pytest.mark.kvd_flags(*KVD_FLAGS)
PAGE = (ROOT / "Docs/guides/JOBS.md").read_text()
# The first three run until the test stops them, or deletes their directory.
PROGRAMS = {
    "report.sh": "echo ran >>reports; while [ -e $0 ] && [ ! -e finish ]; do sleep 0.1; done",
    "server": "while [ -e $0 ] && [ ! -e stop ]; do sleep 0.1; done",
    "scheduler": "echo $ROOST_FENCE >>terms; while [ -e $0 ]; do sleep 0.1; done",
    "reload.sh": "cp app.conf loaded; cat app.conf >>reloads",
}
MODULES = {
    "report.py": "import os\ndef run(_): os.system('./report.sh')\n",
    "scheduler.py": "import os\ndef step(lock): os.system(f'echo {lock.fence} >>terms')\n",
}
SKEW = "import time; real = time.time_ns; time.time_ns = lambda: real() + {} * 10**9\n"


def blocks(text, language):
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.S | re.M)


def examples(heading, language):
    """Returns the blocks from a heading of JOBS.md to the next heading."""
    return blocks(PAGE.split(f"# {heading}\n")[1].split("\n##")[0], language)


EXAMPLE, ASYNCIO_EXAMPLE = blocks((ROOT / "Sources/Clients/Python/README.md").read_text(), "python")


class Host(contextlib.ExitStack):
    """A directory in which one language's examples run."""

    def __init__(self, access, language, address="host"):
        super().__init__()
        self.language, self.home = language, access.home / f"{language}-{address}"
        self.home.mkdir()
        for name, text in PROGRAMS.items():
            (self.home / name).write_text(f"#!/bin/sh\n{text}\n")
            (self.home / name).chmod(0o755)
        for name, text in MODULES.items():
            (self.home / name).write_text(text)
        settings = {"ROOST_TIMEOUT": "30s", "ADDRESS": address}
        self.environment = access.environment | PYTHON_ENVIRONMENT | settings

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
            f"{text} in {self.home.name}/{name}",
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
    (cron,) = examples("Record each run", language)
    register, discover = examples("Discover services", language)
    publish, follow = examples("Roll out configuration", language)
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


@pytest.mark.parametrize("heading", ["Run a cron job once", "Record each run"])
def test_crontab_prints_only_failures(job_access, client, heading, cleanup):
    """cron mails whatever a job prints, so a host that finds the lock busy must print nothing."""
    host = cleanup.enter_context(Host(job_access, "sh"))
    (script,) = examples(heading, "sh")
    # A TTL this long keeps a slow machine from losing the lock.
    script = script.replace("cron/report --", "cron/report --ttl 10m --")
    (host.home / "run-once.sh").write_text(script.replace("--min-hold 1m", "--min-hold 1s"))
    (entry,) = re.findall(r"(?m)^0 3 \* \* \* (.*)", PAGE)
    entry = "exec 2>&1; " + entry.replace("/srv/report", ".")

    winner = host.start(entry)
    host.expect("reports", "ran")
    loser = host.start(entry)
    if "--wait 0" in script:
        assert loser.wait(120) == 0
    else:
        # kvctl reports a wait after 0.6 s.
        with pytest.raises(subprocess.TimeoutExpired):
            loser.wait(3)
    (host.home / "finish").touch()
    assert [winner.wait(120), loser.wait(120)] == [0, 0]
    assert (host.home / "output").read_text() == ""
    # If midnight has passed, there are two days.
    days = client.list("cron/").entries
    assert (host.home / "reports").read_text() == "ran\n" * max(len(days), 1)

    for key in days:
        client.delete(key)
    (host.home / "report.sh").write_text("#!/bin/sh\necho no data >&2; exit 1\n")
    host.run(entry)
    assert "no data" in (host.home / "output").read_text()


def test_cron_job_is_skipped_by_late_host(job_access, cleanup):
    host = cleanup.enter_context(Host(job_access, "sh"))
    (script,) = examples("Run a cron job once", "sh")
    script = script.replace("--min-hold 1m", "--min-hold 10m --ttl 10m")
    (host.home / "report.sh").write_text("#!/bin/sh\necho $$ >>reports\n")
    host.start(script)
    host.expect("reports", "\n")
    job = Path("/proc", (host.home / "reports").read_text().strip())
    wait_until(lambda: not job.exists(), "the job to finish")
    # Without the hold, the lock would be released during this wait.
    assert host.start(script.replace("--wait 0", "--wait 1s")).wait(120) == 121
    assert len((host.home / "reports").read_text().split()) == 1


@pytest.mark.setups("plain", "production")
@pytest.mark.parametrize("language", ["python", "sh"])
def test_elected_leader_fails_over(nodes, job_access, client, language, cleanup):
    (campaign,) = examples("Elect a leader", language)
    (name,) = re.findall(r"`kvctl get (leaders/\w+)`", PAGE)
    first, second = (cleanup.enter_context(Host(job_access, language, host)) for host in "ab")

    def wait_for_term(host, after):
        """Returns the fencing token of a later term, once the host works in it as the leader."""

        def latest():
            return max(map(int, (host.home / "terms").read_text().split()), default=0)

        wait_until(lambda: latest() > after, "a new term", ignoring=[FileNotFoundError])
        assert client.get(name).value.decode() == host.environment["ADDRESS"]
        return latest()

    process = first.start(campaign)
    fence = wait_for_term(first, after=0)
    # A leader that loses its lock campaigns again.
    nodes.kvctl("holder", "release", name, "--yes")
    fence = wait_for_term(first, after=fence)

    second.start(campaign)
    listing = ["holder", "list", name, "-o", "json"]
    wait_until(lambda: json.loads(nodes.kvctl(*listing))["waiters"], "the standby to wait")
    first.stop(process)
    nodes.kill(leader := nodes.leader())
    wait_for_term(second, after=fence)
    with pytest.raises(roost.LockLost):
        client.put(name, "a", lock=(name, fence))
    nodes.start(leader)
    nodes.wait_until_ready()


def test_lock_guide_runs_jobs_in_turn(nodes, cleanup):
    host = cleanup.enter_context(Host(nodes.user_access("locks", "lock nightly-report"), "sh"))
    (example,) = blocks((ROOT / "Docs/guides/LOCKS.md").read_text(), "sh")
    jobs = [host.start(example.replace(" -- ", " --ttl 10m -- ")) for _ in range(2)]
    assert [job.wait(120) for job in jobs] == [0, 0]
    assert (host.home / "output").read_text() == "started\nfinished\n" * 2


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
