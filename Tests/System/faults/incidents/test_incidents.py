"""Keeps real clients running through incidents, and checks that each of them recovers.

Every incident has its own cluster and clients, in its own network, mount, and process namespaces.
It runs once with kvd, and once with the nodes embedded in the shop example.
"""

import fnmatch
import json
import os
import shutil
import subprocess
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

import pytest

from support.node_processes import ENVIRONMENT, ROOT, spawn
from support.prerequisites import require, require_file, require_python
from support.programs import PYTHON_ENVIRONMENT

from .applications import CLIENTS
from .excuses import CONTROL_FAILURES, LIMITATIONS, read_excuses
from .incidents import INCIDENTS
from .progress import classify
from .summary import update_page
from .trial import report

# The time limit for all incidents with one kind of server.
SERVER_SECONDS = 3600
# The kernel removes every process, mount, and device when tini exits. The signal isn't SIGKILL,
# because a frozen file system must be thawed first.
ISOLATION = "unshare --net --ipc --pid --mount-proc --kill-child=TERM tini --".split()
LEGEND = f"""\
A number is the longest time between two successes, in seconds. It includes any outage of the whole
cluster, and the client's usual pause of up to 2 s.
control  failed, as it does against real etcd ({CONTROL_FAILURES.name})
known    a Redis client stayed on a slow member, as documented
FAILED   failed, and isn't listed
FIXED    passed against real etcd, so its entry must be removed
ERROR    the incident couldn't be run"""


class Options(NamedTuple):
    clients: list[str]
    incidents: list[str]
    # The server to test instead of Roost.
    control: str | None
    jobs: int
    python: Path
    bin_dir: Path
    logs: Path


def select(table, patterns):
    matches = [fnmatch.filter(table, pattern) for pattern in patterns.split(",")]
    if not all(matches):
        pytest.fail(f"invalid selection {patterns}; choose from {', '.join(table)}", pytrace=False)
    return list(dict.fromkeys(sum(matches, [])))


def provide_programs(clients, bin_dir):
    """Requires the programs that only some clients need, and copies those that a build replaces."""
    remedy = "`.ci/run incidents` provides it"
    kinds = {name.partition("-")[0] for name in clients}
    if "swift" in kinds:
        shutil.copy(require_file(ROOT / ".build/debug/incidentapp", remedy), bin_dir)
    if "embedded" in kinds:
        shutil.copy(require_file(ROOT / "Docs/Examples/.build/release/shop", remedy), bin_dir)
    if "etcdctl" in kinds:
        require("etcdctl")
    if "patroni" in kinds:
        require_file(Path("/usr/lib/postgresql"), remedy)
    if "etcd3-debian" in clients:
        require_file(Path("/usr/lib/python3/dist-packages/etcd3"), remedy)
    if any(CLIENTS[name].route == "haproxy" for name in clients):
        require("haproxy")


@pytest.fixture
def options(pytestconfig, bin_copy):
    given = pytestconfig.option
    clients, incidents = select(CLIENTS, given.incident_clients), select(INCIDENTS, given.incidents)
    if control := given.incident_control:
        clients = [name for name in clients if CLIENTS[name].control == control]
        assert clients, f"none of the clients uses {control}"
        require("etcd", "etcdctl", "strace")
    python = require_python("incidents")
    provide_programs(clients, bin_copy)
    (ROOT / ".build/ci").mkdir(parents=True, exist_ok=True)
    logs = Path(tempfile.mkdtemp(prefix="incidents-", dir=ROOT / ".build/ci"))
    return Options(clients, incidents, control, given.incident_jobs, python, bin_copy, logs)


def start_incident(name, server, options):
    logs = options.logs / name
    logs.mkdir(parents=True)
    # Lock holders are stopped with SIGINT, which a background job inherits as ignored.
    command = ["env", "--default-signal=INT", *ISOLATION, options.python]
    command += ["-m", "faults.incidents.run", logs, server, name, *options.clients]
    environment = ENVIRONMENT | PYTHON_ENVIRONMENT | {"ROOST_BIN_DIR": options.bin_dir}
    with open(logs / "incident.log", "w") as log:
        streams = {"stdout": log, "stderr": subprocess.STDOUT}
        return spawn(command, env=environment, start_new_session=True, **streams)


def run_incidents(server, options, cleanup):
    """Returns the results of the incidents that finished. The others stop when the test does."""
    waiting, running, results = list(options.incidents), {}, {}
    next_start, deadline = 0, time.monotonic() + SERVER_SECONDS
    while (waiting or running) and time.monotonic() < deadline:
        jobs = sum(INCIDENTS[name].jobs for name in [*running, *waiting[:1]])
        if waiting and (jobs <= options.jobs or not running) and time.monotonic() >= next_start:
            name = waiting.pop(0)
            running[name] = start_incident(name, server, options)
            cleanup.callback(running[name].kill)
            # Starting the clients takes most of an incident's CPU time.
            next_start = time.monotonic() + len(options.clients) / 2
        for name in [name for name, process in running.items() if process.poll() is not None]:
            logs = options.logs / name
            if running.pop(name).returncode == 0:
                results[name] = json.loads((logs / "results.json").read_text())
                report(f"{name}: finished")
            else:
                report(f"{name}: ERROR\n{(logs / 'incident.log').read_text()[-2000:]}")
        time.sleep(0.5)
    if waiting or running:
        report(f"timed out after {SERVER_SECONDS} s")
    return results


def print_table(cells, options):
    """Prints the incidents as columns, in parts that fit in 100 characters."""
    for start in range(0, len(options.incidents), 7):
        part = options.incidents[start : start + 7]
        print()
        for number, name in enumerate(part):
            print(" " * 29 + "|       " * number + name)
        for client in options.clients:
            print(f"{client:29}" + "".join(f"{cells[client, name]:8}" for name in part).rstrip())
    print(f"\n{LEGEND}")


def evaluate(results, shared, options):
    """Returns the text of each cell, and prints the reason for each failure that isn't listed."""
    cells = {(client, name): "ERROR" for client in options.clients for name in options.incidents}
    for client, name in [cell for cell in cells if cell[1] in results]:
        phases = results[name]["phases"][client]
        failures = {phase: text for phase, text in phases.items() if isinstance(text, str)}
        shared_phases = {phase for phase in phases if (phase, client, name) in shared}
        label = classify(failures, shared_phases)
        if label == "control" and ("during", client, name) in LIMITATIONS:
            label = "known"
        if options.control and label:
            label = "control"
        if options.control and shared_phases - set(failures):
            label = "FIXED"
        cells[client, name] = label or f"{results[name]['interruptions'][client]:.0f}"
        for phase in [phase for phase in failures if phase not in shared_phases]:
            print(f"{label}: {phase} {client} {name}: {failures[phase][:200]}")
    return cells


@pytest.mark.nightly
@pytest.mark.root
@pytest.mark.requires("tini", "ip", "tc", "ss", "dnsmasq", "mkfs.ext4", "openssl")
def test_clients_recover_from_incidents(options, cleanup):
    rewrites = os.getenv("ROOST_REWRITE") == "1"
    is_complete = options.clients == list(CLIENTS) and options.incidents == list(INCIDENTS)
    if rewrites and not is_complete:
        pytest.fail("ROOST_REWRITE=1 needs a run of all clients and incidents against Roost")
    shared, cells = read_excuses(), {}
    report(f"logging to {options.logs}")
    for server in dict.fromkeys(CLIENTS[name].server for name in options.clients):
        clients = [name for name in options.clients if CLIENTS[name].server == server]
        part = options._replace(clients=clients, logs=options.logs / server)
        cells |= evaluate(run_incidents(options.control or server, part, cleanup), shared, part)
    print_table(cells, options)
    unexpected = [f"{text} {' '.join(cell)}" for cell, text in cells.items() if text.isupper()]
    assert not unexpected, f"unexpected results: {', '.join(unexpected)}"
    if rewrites:
        update_page(cells)
