"""Runs a shell script against three nodes with a stable leader.

The script receives their ports in NODE_PORTS and their process IDs in NODE_PIDS. Its kvctl uses the
cluster, and ROOST_HOME is a temporary directory.
"""

import argparse
import subprocess
import sys

from node_processes import ENVIRONMENT, STABLE_LEADER, RoostCluster, TLSFiles


def enable_tls(nodes, directory):
    """Gives the nodes one certificate, and lets clients connect without one."""
    nodes.kvctl("setup", "--dir", directory, "--shared", "--no-save", "127.0.0.1")
    names = "ca.pem", "hosts/all/node.pem", "hosts/all/node.key"
    nodes.tls = TLSFiles(*(directory / name for name in names))
    nodes.client_flags = []
    nodes.kvctl("cluster", "add", "roost", ",".join(nodes.endpoints), "--tls-ca", nodes.tls.ca)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tls", action="store_true", help="use TLS, with files in ROOST_HOME/tls")
    parser.add_argument("script")
    options = parser.parse_args()
    nodes = RoostCluster(3, STABLE_LEADER)
    profile = nodes.home / "profile"
    if options.tls:
        enable_tls(nodes, profile / "tls")
    with nodes:
        environment = ENVIRONMENT | {
            "NODE_PORTS": " ".join(map(str, nodes.ports)),
            "NODE_PIDS": " ".join(str(process.pid) for process in nodes.processes.values()),
            "PATH": f"{nodes.bin_dir}:{ENVIRONMENT['PATH']}",
            "ROOST_HOME": profile,
            "ROOST_TIMEOUT": "120s",
        }
        if status := subprocess.call(["bash", options.script], env=environment):
            # Exiting inside the context prints the nodes' logs.
            sys.exit(status)


if __name__ == "__main__":
    main()
