"""The table of incidents. Each function causes one, verifies that it took effect, and ends it.

A function judges the phase "during" if the clients can reach a healthy majority at that time. Its
caller judges the phase "after".
"""

import math
import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable
from typing import NamedTuple

from support.node_processes import REQUEST_ERRORS, spawn, wait_until

from .applications import count_lost_jobs
from .deployment import (
    AFFECTED,
    APPLICATIONS,
    BALANCER,
    HEALTHY,
    HOSTS,
    NAME_SERVER,
    NEW_APPLICATIONS,
    SPARE,
    THIRD,
    VOTERS,
    host_name,
    run,
)
from .progress import MAX_PAUSE_SECONDS, RECOVERY_SECONDS

OUTAGE_SECONDS = 60
# Long enough for an etcd client to use up its retries on a member that answers with errors.
GIVE_UP_SECONDS = 45
# The time that a host takes to boot, or an operator to enter the next command.
PAUSE_SECONDS = 15
SLOW_LOOKUP_SECONDS = 3
# A client looks a name up only to reconnect. Roost's clients do that if a node is silent for this
# long. The others keep their connections, which they couldn't replace without DNS.
SILENCE_SECONDS = 5.5
# A node has about a minute to notice that a client has vanished.
DETECTION_SECONDS = 75


def judge_without_member(trial, nodes, min_seconds=0):
    trial.judge("during", min_seconds)
    nodes.check_unavailable(AFFECTED)
    assert nodes.serves(HEALTHY, timeout=30), "the majority isn't healthy"


def kill(trial, nodes):
    nodes.kill(AFFECTED)
    judge_without_member(trial, nodes)
    nodes.start(AFFECTED)


def freeze(trial, nodes):
    with nodes.freezing(AFFECTED):
        judge_without_member(trial, nodes)


def cut_off(trial, nodes):
    with nodes.isolating(AFFECTED):
        judge_without_member(trial, nodes, GIVE_UP_SECONDS)


def write_until(nodes, condition, description):
    """Uses up whatever lets a member continue without its disk, such as preallocated files."""

    def write():
        for _ in range(4):
            nodes.store().put("ballast", "x" * 1_000_000)
        return condition()

    wait_until(write, description, timeout=300, ignoring=REQUEST_ERRORS)


def fill_disk(trial, nodes):
    filler = nodes.volume / "filler"
    with open(filler, "wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(nodes.volume).free - (64 << 10))
    write_until(nodes, nodes.is_disk_full, "the member to run out of space")
    write_until(nodes, lambda: not nodes.serves(AFFECTED), "the member to fall behind")
    judge_without_member(trial, nodes)
    filler.unlink()
    nodes.did_free_space()


def hang_disk(trial, nodes):
    try:
        run("fsfreeze", "--freeze", nodes.volume)
        write_until(nodes, lambda: not nodes.serves(AFFECTED), "the member to fall behind")
        judge_without_member(trial, nodes, GIVE_UP_SECONDS)
    finally:
        run("fsfreeze", "--unfreeze", nodes.volume)


def judge_with_slow_member(trial, nodes):
    def is_slow():
        """Returns whether the member applies entries, but too late for a client that stays."""
        before, target = nodes.applied_index(AFFECTED), nodes.applied_index(HEALTHY)
        time.sleep(MAX_PAUSE_SECONDS)
        return before < nodes.applied_index(AFFECTED) < target

    wait_until(is_slow, "the member to fall behind")
    judge_without_member(trial, nodes)


def slow_disk(trial, nodes):
    """Needs heavy writes, because a member stores several megabytes at a time."""
    # With a delay of two seconds, the member would count as stuck.
    with nodes.delaying_disk(milliseconds=1700), nodes.writing(500_000, per_second=11):
        judge_with_slow_member(trial, nodes)


def saturate_link(kilobits, byte_count, per_second):
    """Writes more than a follower can receive. Its clients still reach it quickly."""

    def incident(trial, nodes):
        with nodes.network.throttling([HEALTHY, THIRD], AFFECTED, kilobits):
            with nodes.writing(byte_count, per_second):
                judge_with_slow_member(trial, nodes)

    return incident


def lose_majority(trial, nodes):
    with nodes.isolating(HEALTHY), nodes.isolating(THIRD):
        end = time.monotonic() + OUTAGE_SECONDS
        time.sleep(OUTAGE_SECONDS / 2)
        assert not any(map(nodes.serves, VOTERS)), "a member still serves reads"
        time.sleep(max(end - time.monotonic(), 0))


def stall(trial, nodes):
    """Makes a burst of lock calls miss their deadlines, while their session survives."""
    apps = [app for name, app in trial.applications.items() if name.startswith("swift-lock@")]
    with nodes.freezing(HEALTHY), nodes.freezing(THIRD):
        for app in apps:
            print(240, file=app.process.stdin, flush=True)
        with nodes.freezing(AFFECTED):
            assert not nodes.serves(AFFECTED, timeout=3), "the member still serves reads"
    for app in apps:
        pattern = "burst finished after [1-9]"
        wait_until(
            lambda: re.search(pattern, app.read_log()), "the burst's locks", RECOVERY_SECONDS
        )


def reboot(trial, nodes):
    with nodes.powering_off(*VOTERS):
        assert not any(map(nodes.serves, VOTERS)), "a member still serves reads"
        time.sleep(PAUSE_SECONDS)
    for index in VOTERS:
        nodes.start(index)


def restart_in_turn(trial, nodes):
    for index in VOTERS:
        nodes.stop(index)
        nodes.start(index)
        nodes.wait_until_ready()
        time.sleep(3)


def replace_member(trial, nodes):
    nodes.replace(AFFECTED, SPARE)
    wait_until(lambda: nodes.serves(SPARE) and not nodes.serves(AFFECTED), "the replacement")
    # kvd keeps running, but will never be ready again.
    del nodes.processes[AFFECTED]
    nodes.publish([SPARE, HEALTHY, THIRD])


def change_address(trial, nodes):
    """Restarts a member on another host under the same name. Its old address goes silent."""
    nodes.stop(AFFECTED)
    nodes.network.run(AFFECTED, f"ip link set wan{AFFECTED} down")
    nodes.move(AFFECTED, SPARE)
    nodes.start(AFFECTED)
    nodes.wait_until_ready()
    nodes.lead(AFFECTED)
    # The clients must find the new address, instead of staying on the other members.
    with trial.reaching_only_affected_member():
        trial.judge("during")


def delay_lookups(seconds):
    def incident(trial, nodes):
        with nodes.network.delaying([NAME_SERVER], HOSTS, seconds):
            command = ["timeout", SLOW_LOOKUP_SECONDS - 1, "getent", "hosts", host_name(HEALTHY)]
            lookup = spawn([*nodes.network.enter(APPLICATIONS), *command], stdout=subprocess.PIPE)
            assert lookup.wait() == 124, "lookups are still fast"
            with nodes.network.delaying([AFFECTED], [APPLICATIONS, BALANCER], 2 * SILENCE_SECONDS):
                time.sleep(SILENCE_SECONDS)
            trial.judge("during")

    return incident


def lose_client_host(trial, nodes):
    """Starts the applications again on another host, where they need their predecessors' locks."""
    names = trial.abandon(APPLICATIONS)
    with nodes.powering_off(APPLICATIONS):
        deadline = time.monotonic() + DETECTION_SECONDS
        trial.may_restart_watches = True
        trial.start(names, NEW_APPLICATIONS)
        # The time limit isn't meant for starting every program, or for PostgreSQL's crash recovery.
        time.sleep(2 * PAUSE_SECONDS)
        trial.judge("during")
        trial.may_restart_watches = False
        if app := trial.applications.get("redis-worker"):
            time.sleep(max(deadline - time.monotonic(), 0))
            if count := count_lost_jobs(app, APPLICATIONS):
                trial.results[app.name]["during"] = f"vanished workers took {count} jobs"


def renew_certificates(trial, nodes):
    nodes.rotate_certificates()
    # Only new connections use the new certificates.
    restart_in_turn(trial, nodes)


def restore(trial, nodes):
    nodes.back_up()
    # The clients see terms and revisions that the backup doesn't have.
    nodes.store().put("app/after-backup", "lost")
    for index in (HEALTHY, AFFECTED) * 4:
        nodes.lead(index)
    time.sleep(5)
    trial.may_restart_watches = True
    for index in VOTERS:
        nodes.wipe(index)
    nodes.prepare_restore()
    time.sleep(PAUSE_SECONDS)
    nodes.restore()
    nodes.wait_until_ready()
    assert "app/after-backup" not in nodes.store().keys(), "the old data is still there"


def recover_quorum(trial, nodes):
    trial.may_restart_watches = True
    nodes.wipe(AFFECTED)
    nodes.wipe(THIRD)
    time.sleep(PAUSE_SECONDS)
    assert not nodes.serves(HEALTHY), "the survivor still serves reads"
    nodes.recover(HEALTHY, [AFFECTED, THIRD])


class Incident(NamedTuple):
    run: Callable
    # The member that leads when the incident begins.
    leader: int = AFFECTED
    # Whether one copy of each etcdctl client knows only the affected member, and so can't escape
    # by chance. With real etcd, such a client resumes when the member does.
    pins_copy: bool = False
    # Whether the affected member has a `--fault-file`, whose polling could hide a missing timer.
    needs_fault_file: bool = False
    # The share of `--incident-jobs` that the incident takes. Heavy writes need spare CPU time.
    jobs: int = 1


INCIDENTS = {
    "leader-killed": Incident(kill),
    "follower-killed": Incident(kill, leader=HEALTHY),
    "leader-frozen": Incident(freeze),
    "follower-frozen": Incident(freeze, leader=HEALTHY),
    "leader-cut-off": Incident(cut_off, pins_copy=True),
    "follower-cut-off": Incident(cut_off, leader=HEALTHY, pins_copy=True),
    "leader-disk-full": Incident(fill_disk),
    "follower-disk-full": Incident(fill_disk, leader=HEALTHY),
    "leader-disk-hung": Incident(hang_disk),
    "follower-disk-hung": Incident(hang_disk, leader=HEALTHY),
    "follower-disk-slow": Incident(slow_disk, leader=HEALTHY, needs_fault_file=True, jobs=2),
    "slow-link-large-writes": Incident(saturate_link(1000, 20_000, 20), leader=HEALTHY),
    "slow-link-small-writes": Incident(saturate_link(128, 400, 80), leader=HEALTHY),
    "majority-lost": Incident(lose_majority),
    "stall": Incident(stall),
    "reboot": Incident(reboot),
    "rolling-restart": Incident(restart_in_turn),
    "member-replaced": Incident(replace_member),
    "address-changed": Incident(change_address),
    "dns-slow": Incident(delay_lookups(SLOW_LOOKUP_SECONDS)),
    "dns-down": Incident(delay_lookups(math.inf)),
    "client-vanished": Incident(lose_client_host),
    "certificates-renewed": Incident(renew_certificates),
    "restore": Incident(restore),
    "quorum-recovery": Incident(recover_quorum),
}
