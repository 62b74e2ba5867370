"""Runs a secure cluster for two hours, and checks its history and its use of resources.

The run has twelve cycles. Each has three minutes of load with faults, takes a backup, and is then
idle for longer than every TTL and the history's retention. Only node 3 is ever killed, so that
leaks accumulate in the others. The network needs /dev/net/tun.
"""

import pytest

from support.secure_cluster import SecureCluster

from .checks import check_growth

FULL_MINUTES = 120
# The growth in four cycles that counts as noise. Disk use swings by up to two log segments.
TOLERANCES = {"memory KiB": 3 * 1024, "descriptors": 3, "threads": 1, "disk KiB": 33 * 1024}


@pytest.mark.nightly
@pytest.mark.root
@pytest.mark.unshare("--net")
@pytest.mark.requires("ip", "openssl", modules=["grpc", "google.protobuf"])
def test_stays_linearizable_without_leaks_for_hours(pytestconfig, bin_copy):
    from .cycles import CYCLES, FLAGS, Endurance, report

    minutes = pytestconfig.getoption("endurance_minutes")
    assert 0 < minutes <= FULL_MINUTES, "--endurance-minutes is out of range"
    is_full = minutes == FULL_MINUTES
    flags = FLAGS if is_full else [*FLAGS, "--scrub-interval", "30s"]
    with SecureCluster(flags, round_trip=0.002, bin_dir=bin_copy) as nodes:
        run = Endurance(nodes, minutes * 60 / CYCLES)
        for number in range(CYCLES):
            run.run_cycle(number)
        run.check_restore()
        run.check_logs()
        for (index, name), samples in run.samples.items() if is_full else ():
            check_growth(f"node {index + 1}: {name}", samples, TOLERANCES[name])
    report(run.workload.summary())
