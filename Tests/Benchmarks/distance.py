#!/usr/bin/env python3
"""Measures one client's puts on a cluster whose members are a round trip of 1 ms apart.

The client is next to the leader. The result is kvbench's JSON line. This script needs root.
ROOST_BIN_DIR overrides the directory of Roost's programs, and etcd is found on the PATH.
"""

import argparse
import json
import os
import subprocess
import sys

from support.node_processes import BIN, EtcdCluster
from support.virtual_network import DistantCluster, DistantMembers

ROUND_TRIP = 0.001


class DistantEtcdCluster(DistantMembers, EtcdCluster):
    """An etcd cluster on the same links as `DistantCluster`."""


CLUSTERS = {"roost": DistantCluster, "etcd": DistantEtcdCluster}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("system", choices=CLUSTERS)
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.isolated:
        os.execlp("unshare", "unshare", "--net", sys.executable, *sys.argv, "--isolated")
    with CLUSTERS[options.system](3, lambda *_: ROUND_TRIP) as cluster:
        target = ["--system", options.system, "--endpoints", cluster.endpoints[cluster.leader()]]
        load = ["--clients", "1", "--no-fill", "--warmup", "1", "--seconds", "3"]
        output = subprocess.check_output([BIN / "kvbench", "put", "--quiet", *target, *load])
    print(json.dumps({**json.loads(output), "tag": f"{options.system} put:1"}))


if __name__ == "__main__":
    main()
