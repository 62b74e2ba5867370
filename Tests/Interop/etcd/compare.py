#!/usr/bin/python3
"""Sends the same random calls to etcd and to a three-node Roost cluster and compares the results.

Requires Debian's etcd-server, etcd-client, python3-grpcio, and python3-protobuf packages. A seed
always produces the same calls. differential/differences.py defines the tolerated differences.
"""

import argparse
import random
import sys
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

from differential import differences
from differential.comparison import Comparison, Mismatch
from differential.servers import PREFIX, start_servers
from differential.workload import Workload
from node_processes import BIN, ETCD, ROOT


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--calls", type=int, default=3000, help="minimum number of calls")
    parser.add_argument(
        "--seed", type=int, default=random.randrange(1 << 32), help="default: a random seed"
    )
    parser.add_argument("--auth", action="store_true", help="call as a user limited to one prefix")
    parser.add_argument(
        "--bin", type=Path, default=BIN, help="directory that contains kvd and kvctl"
    )
    parser.add_argument("--etcd", default=ETCD, help="path of the etcd server")
    parser.add_argument("--kvd-flags", default="", help="additional flags for each node")
    return parser.parse_args()


def summarize(counts):
    return ", ".join(f"{name} {count}" for name, count in sorted(counts.items())) or "none"


def main():
    options = parse_options()
    page = (ROOT / "Docs/reference/ETCD.md").read_text()
    undocumented = [name for name in differences.NAMES if f"`{name}`" not in page]
    if undocumented:
        sys.exit(f"ETCD.md doesn't list these differences: {', '.join(undocumented)}")
    flags = f"--seed {options.seed}" + " --auth" * options.auth
    with start_servers(options) as servers:
        print(f"comparing with etcd {servers.etcd_version}: {flags}", flush=True)
        generator = random.Random(options.seed)
        comparison = Comparison(servers, generator)
        try:
            Workload(comparison, generator).run(options.calls)
            comparison.compare_batching(PREFIX + b"batch")
        except Mismatch as mismatch:
            print(f"FAILED at call {comparison.counts.total()}: {mismatch}")
            sys.exit(f"to reproduce: {sys.argv[0]} {flags} --calls {options.calls}")
        finally:
            comparison.close()
    print(f"calls: {summarize(comparison.counts)}")
    print(f"documented differences: {summarize(differences.observed)}")
    print(
        f"etcd/compare.py: {comparison.counts.total()} calls matched, including "
        f"{comparison.gateway_count} through the gateway, {comparison.error_count} errors, "
        f"and {comparison.event_count} watch events"
    )


if __name__ == "__main__":
    main()
