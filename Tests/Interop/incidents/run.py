#!/usr/bin/env python3
"""Keeps real clients running through incidents, and checks that each of them recovers.

Every incident has its own cluster and clients, in its own network, mount, and process namespaces.
It runs once with kvd, and once with the nodes embedded in the shop example.
Needs root, and the programs that `.ci/run incidents` installs.
"""

import argparse
import copy
import fnmatch
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(1, str(Path(__file__).resolve().parents[1] / "support"))

from applications import CLIENTS, SWIFT_PROGRAM
from controls import CONTROLS
from deployment import HOSTS, Deployment, run
from incidents import INCIDENTS
from node_processes import BIN, ROOT, spawn
from progress import classify, test_decisions
from shop import ShopDeployment
from summary import update_page
from trial import Trial, report

DEPLOYMENTS = {"kvd": Deployment, "shop": ShopDeployment, **CONTROLS}
CONTROL_FAILURES = Path(__file__).with_name("control-failures.txt")
# Redis clients have no control. See "Clients of a slow member" in Docs/reference/FAILURES.md.
LIMITATIONS = {
    ("during", client, incident)
    for client in ("redis-lock", "redis-worker")
    for incident in ("follower-disk-slow", "slow-link-large-writes", "slow-link-small-writes")
}
INCIDENT_SECONDS = 600
STAGE_SECONDS = 3600
# The kernel removes every process, mount, and device when tini exits. The signal isn't SIGKILL,
# because a frozen file system must be thawed first.
ISOLATION = "unshare --net --ipc --pid --mount-proc --kill-child=TERM tini --".split()
LEGEND = f"""\
A number is the longest recovery time in seconds, from when the fault has taken effect or from when
all members are ready again. A pause of up to 5 s counts as 0.
control  failed, as it does against real etcd ({CONTROL_FAILURES.name})
known    a Redis client stayed on a slow member, as documented
FAILED   failed, and isn't listed
FIXED    passed against real etcd, so its entry must be removed
ERROR    the incident couldn't be run"""


def read_control_failures():
    """Returns the first three words of each line of the form `PHASE CLIENT INCIDENT: reason`."""
    entries = set()
    for line in CONTROL_FAILURES.read_text().splitlines():
        if line and not line.startswith("#"):
            match = re.fullmatch(r"(during|after) (\S+) (\S+): \S.*", line)
            if not match or match[2] not in CLIENTS or match[3] not in INCIDENTS:
                sys.exit(f"{CONTROL_FAILURES}: invalid entry: {line}")
            entries.add(match.groups())
    return entries


def run_isolated(options, shared):
    """Runs one incident inside its namespaces, and saves the results."""
    logs, incident = options.logs, INCIDENTS[options.incidents[0]]

    def time_out(*_):
        raise RuntimeError(f"the incident took more than {INCIDENT_SECONDS} s")

    signal.signal(signal.SIGALRM, time_out)
    signal.alarm(INCIDENT_SECONDS)
    run("mount", "-t", "tmpfs", "incident", "/dev/shm")
    tempfile.tempdir = "/dev/shm"
    with DEPLOYMENTS[options.control or CLIENTS[options.clients[0]].server](logs) as nodes:
        clients = {name: CLIENTS[name] for name in options.clients}
        excused = {(phase, client) for phase, client, name in shared if name in options.incidents}
        trial = Trial(nodes, incident, clients, set() if options.control else excused)
        try:
            trial.prepare()
            incident.run(trial, nodes)
            nodes.wait_until_ready()
            trial.judge("after")
            nodes.check_end(trial)
            (logs / "results.json").write_text(json.dumps(trial.results, indent=2))
        finally:
            for host in HOSTS:
                trial.abandon(host)
                nodes.kill_processes(host)


def start_incident(name, options):
    logs = options.logs / name
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    command = ["env", f"ROOST_BIN={BIN.resolve()}", f"ROOST_INCIDENT_APP={SWIFT_PROGRAM}"]
    command += [*ISOLATION, sys.executable, __file__, "--isolated", "--logs", logs]
    command += ["--incidents", name, "--clients", ",".join(options.clients)]
    command += ["--control", options.control] if options.control else []
    with open(logs / "incident.log", "w") as log:
        return spawn(command, stdout=log, stderr=subprocess.STDOUT, start_new_session=True)


def run_incidents(options):
    """Returns the results of the incidents that finished. The others stop when this script does."""
    waiting, running, results = list(options.incidents), {}, {}
    next_start, deadline = 0, time.monotonic() + STAGE_SECONDS
    while (waiting or running) and time.monotonic() < deadline:
        jobs = sum(INCIDENTS[name].jobs for name in [*running, *waiting[:1]])
        if waiting and (jobs <= options.jobs or not running) and time.monotonic() >= next_start:
            name = waiting.pop(0)
            running[name] = start_incident(name, options)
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
        report(f"timed out after {STAGE_SECONDS} s")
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
        phases = results[name][client]
        failures = {phase: text for phase, text in phases.items() if isinstance(text, str)}
        shared_phases = {phase for phase in phases if (phase, client, name) in shared}
        label = classify(failures, shared_phases)
        if label == "control" and ("during", client, name) in LIMITATIONS:
            label = "known"
        if options.control and label:
            label = "control"
        if options.control and shared_phases - set(failures):
            label = "FIXED"
        cells[client, name] = label or f"{max(phases.values()):.0f}"
        for phase in [phase for phase in failures if phase not in shared_phases]:
            print(f"{label}: {phase} {client} {name}: {failures[phase][:200]}")
    return cells


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__)
    for flag, table in ("--clients", CLIENTS), ("--incidents", INCIDENTS):

        def select(text, table=table):
            matches = [fnmatch.filter(table, pattern) for pattern in text.split(",")]
            if not all(matches):
                raise argparse.ArgumentTypeError(f"choose from {', '.join(table)}")
            return list(dict.fromkeys(sum(matches, [])))

        help = f"comma-separated names or glob patterns (default: {', '.join(table)})"
        parser.add_argument(flag, type=select, default="*", help=help)
    parser.add_argument("--control", choices=CONTROLS, help="test this server instead of Roost")
    parser.add_argument("--jobs", type=int, default=3, help="incidents at a time (default: 3)")
    parser.add_argument("--logs", type=Path, help="default: a new directory in .build/ci")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.control:
        options.clients = [c for c in options.clients if CLIENTS[c].control == options.control]
        if not options.clients:
            parser.error(f"none of the clients uses {options.control}")
    options.rewrites = os.environ.get("ROOST_REWRITE") == "1" and not options.isolated
    is_complete = options.clients == list(CLIENTS) and options.incidents == list(INCIDENTS)
    if options.rewrites and not is_complete:
        parser.error("ROOST_REWRITE=1 needs a run of all clients and incidents against Roost")
    if not options.logs:
        (ROOT / ".build/ci").mkdir(parents=True, exist_ok=True)
        options.logs = Path(tempfile.mkdtemp(prefix="incidents-", dir=ROOT / ".build/ci"))
    return options


def main():
    options = parse_options()
    shared = read_control_failures() | LIMITATIONS
    if options.isolated:
        return run_isolated(options, shared)
    test_decisions()
    report(f"logging to {options.logs}")
    cells = {}
    for server in dict.fromkeys(CLIENTS[name].server for name in options.clients):
        part = copy.copy(options)
        part.logs = options.logs / server
        part.clients = [name for name in options.clients if CLIENTS[name].server == server]
        cells |= evaluate(run_incidents(part), shared, part)
    print_table(cells, options)
    if unexpected := [f"{text} {' '.join(cell)}" for cell, text in cells.items() if text.isupper()]:
        sys.exit(f"\nunexpected results: {', '.join(unexpected)}")
    if options.rewrites:
        update_page(cells)
    report("passed")


if __name__ == "__main__":
    main()
