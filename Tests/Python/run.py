"""Tests the installed Python client. ROOST_BIN overrides the directory of the programs."""

import argparse
import concurrent.futures
import logging
import os
import tempfile

import cluster
import credentials
import examples
import interruptions
import offline

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--faults", type=int, default=3)
arguments = parser.parse_args()
logging.getLogger("roost").setLevel(logging.ERROR)

with tempfile.TemporaryDirectory() as home, concurrent.futures.ThreadPoolExecutor(5) as pool:
    # The caller's settings could give the clients another cluster's credentials.
    for name in list(os.environ):
        if name.startswith("ROOST_") and name != "ROOST_REWRITE":
            del os.environ[name]
    os.environ["ROOST_HOME"] = home
    # These tests patch the clock, so they run alone. The others mostly wait.
    offline.run()
    runs = [pool.submit(cluster.run, arguments.faults, is_secure) for is_secure in (False, True)]
    runs += [pool.submit(run) for run in (cluster.run_recovery, examples.run, interruptions.run)]
    runs.append(pool.submit(credentials.run))
    for run in concurrent.futures.as_completed(runs):
        print("python:", run.exception() or run.result(), flush=True)
    for run in runs:
        run.result()
assert cluster.LossyClient.lost_count > 0, "no response was dropped"
