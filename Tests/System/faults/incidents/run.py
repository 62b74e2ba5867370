"""Runs one incident, and saves the results in its directory of logs.

test_incidents.py starts this program in new namespaces, with the arguments of `run_incident`.
"""

import json
import signal
import sys
import tempfile
from pathlib import Path

from .applications import CLIENTS
from .controls import CONTROLS
from .deployment import HOSTS, Deployment, run
from .excuses import read_excuses
from .incidents import INCIDENTS
from .shop import ShopDeployment
from .trial import Trial

DEPLOYMENTS = {"kvd": Deployment, "shop": ShopDeployment, **CONTROLS}
INCIDENT_SECONDS = 600


def run_incident(directory, server, incident_name, *client_names):
    logs, incident = Path(directory), INCIDENTS[incident_name]

    def time_out(*_):
        raise RuntimeError(f"the incident took more than {INCIDENT_SECONDS} s")

    signal.signal(signal.SIGALRM, time_out)
    signal.alarm(INCIDENT_SECONDS)
    run("mount", "-t", "tmpfs", "incident", "/dev/shm")
    tempfile.tempdir = "/dev/shm"
    with DEPLOYMENTS[server](logs) as nodes:
        clients = {name: CLIENTS[name] for name in client_names}
        excused = {
            (phase, client) for phase, client, name in read_excuses() if name == incident_name
        }
        trial = Trial(nodes, incident, clients, set() if server in CONTROLS else excused)
        try:
            trial.prepare()
            incident.run(trial, nodes)
            nodes.wait_until_ready()
            trial.judge("after")
            results = {"phases": trial.results, "interruptions": trial.interruptions()}
            nodes.check_end(trial)
            (logs / "results.json").write_text(json.dumps(results, indent=2))
        finally:
            for host in HOSTS:
                trial.abandon(host)
                nodes.kill_processes(host)


if __name__ == "__main__":
    run_incident(*sys.argv[1:])
