"""The commands of cluster.sh, on real nodes."""

import fcntl
import json
import os
import re
import shutil
import signal
import threading
from fnmatch import fnmatchcase

from support.node_processes import BIN, ROOT, wait_until

from .workstation import Script

STARTED = "puts kvctl on your PATH"


def test_help_fits_in_80_columns(shell):
    lines = Script(shell, ROOT)("help").splitlines()
    assert [line for line in lines if len(line) > 80] == []


def test_rejects_commands_before_start(new_cluster, shell):
    new_cluster("build")
    assert "kvd not found in" in new_cluster("build", status=1, ROOST_BIN_DIR=shell.home)
    assert "cluster 'e2e' not found" in new_cluster("status", status=1)
    assert "unknown command" in new_cluster("bogus", status=2)
    assert "invalid node count 99" in new_cluster("start", 99, status=2)


def test_invalid_commands_leave_started_cluster_running(new_cluster, shell):
    cluster, scheme = new_cluster, "https" if new_cluster.tls_flags else "http"
    ports = "|".join(str(cluster.port + index) for index in range(3))
    pattern = rf"Dashboard: {scheme}://127\.0\.0\.1:({ports})\n.*{STARTED}"
    assert re.match(pattern, cluster("start", 3), re.DOTALL)

    unary = "start stop restart kill pause resume partition remove backup restore logs".split()
    nullary = "status env clean heal add upgrade demo chaos".split()
    commands = [f"{name} 1 2" for name in unary] + [f"{name} 2" for name in nullary]
    for command in (*commands, "slow-disk 1 100 2", "logs 1 -f 2"):
        assert "unexpected argument '2'" in cluster(*command.split(), status=2)
    for command in ("stop -f", "demo --seed 1", "pause 1 --for 5s"):
        assert "applies only to" in cluster(*command.split(), status=2)
    other_port = Script(shell, ROOT, "--name", "e2e", "--port", shell.reserve_ports())
    for command in ("start", "kill 1", "clean"):
        assert f"already exists on port {cluster.port}" in other_port(*command.split(), status=1)
    assert "already running" in cluster("start")
    assert "exists with 3 nodes" in cluster("start", 5, status=1)


def test_env_selects_cluster(cluster, shell):
    script = Script(shell, ROOT)
    assert "e2e" in shell.kvctl("cluster", "list")
    # The script manages the cluster that `env` selected, and its hints name any other one.
    for each in (cluster, script):
        wait_until(lambda: "leader" in each("status"), "a leader", ignoring=[AssertionError])
    assert "start --name main" in script("status", "--name", "main", status=1)

    shell.kvctl("cluster", "add", "remote", "kv.invalid:1")
    remote = {"ROOST_CLUSTER": "remote", "status": 2}
    for command in ("start", "clean"):
        assert "that this script didn't create" in script(command, **remote)
    assert "ROOST_ENDPOINTS doesn't match" in shell.kvctl("get", "greeting", **remote)
    assert "Removed" in shell.kvctl("cluster", "remove", "remote")


def test_command_that_names_leader_waits_for_election(cluster, cleanup):
    for node in (1, 2, 3):
        assert "paused" in cluster("pause", node)

    def resume():
        for path in cluster.directory.glob("n[123]/pid"):
            os.kill(int(path.read_text().split()[0]), signal.SIGCONT)

    timer = threading.Timer(3, resume)
    cleanup.callback(timer.cancel)
    timer.start()
    assert "started" in cluster("restart", "leader")
    cluster.wait_for_leader()
    assert "stopped" in cluster("stop", "leader")
    assert STARTED in cluster("start")
    assert not re.search("unreachable|unknown", cluster("status"))


def test_serves_kvctl_after_kill_restart_and_pause(cluster, shell):
    kvctl = shell.kvctl
    assert "revision 2" in kvctl("put", "greeting", "hello")
    assert "hello" in kvctl("get", "greeting")
    assert "else" in kvctl("txn", "if absent greeting", "then put greeting x", status=4)
    assert "token 1" in kvctl("lock", "mine", "--", "sh", "-c", "echo token $ROOST_FENCE")
    assert "greeting" in kvctl("watch", "greeting", "--from", 1, "--limit", 1)

    assert "killed" in cluster("kill", "leader")
    assert "hello" in shell.patient_kvctl("get", "greeting")
    assert "revision 3" in kvctl("put", "greeting", "again")
    for node in (1, 2, 3):
        assert f"node {node} started" in cluster("restart", node)
    cluster.wait_for_leader()
    assert "again" in kvctl("get", "greeting")

    # The hint must name the paused node by ID, because the leader changes while it is paused.
    (paused,) = re.findall(r"(?m)^hint: .*resume (\d+)", cluster("pause", "leader"))
    assert "again" in shell.patient_kvctl("get", "greeting")
    assert f"node {paused} resumed" in cluster("resume", paused)
    cluster.wait_for_leader()


def test_nodes_close_inherited_descriptors(cluster, shell):
    with open(shell.home / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        cluster("restart", 1, pass_fds=[lock.fileno()])
    shell.run("flock", "-n", shell.home / "lock", "true")
    cluster.wait_for_leader()


def test_serves_writes_with_partition_and_slow_disk(cluster, shell):
    # A partitioned leader is replaced, then rejoins when the partition heals.
    assert "is partitioned" in cluster("partition", "leader")
    assert "revision 2" in shell.patient_kvctl("put", "greeting", "again")
    assert "delayed by 100 ms" in cluster("slow-disk", 1, 100)
    assert "revision 3" in shell.patient_kvctl("put", "greeting", "again")
    assert "cleared all" in cluster("heal")
    cluster.wait_for_leader()


def test_add_never_reuses_id_of_removed_node(cluster):
    for node in (4, 5):
        assert f"Node {node} has joined as a voter." in cluster("add")
        assert f"removed node {node}" in cluster("remove", node)


def test_serves_reads_during_rolling_upgrade(cluster, shell):
    shell.kvctl("put", "greeting", "hello")
    upgraded, errors = shell.home / "upgraded", shell.home / "errors"
    loop = 'while [ ! -e "$0" ]; do kvctl get greeting >/dev/null || echo failed; done'
    with errors.open("w") as file:
        reader = shell.spawn("bash", "-c", loop, upgraded, stdout=file)
    assert "upgraded" in cluster("upgrade")
    upgraded.touch()
    reader.wait()
    assert errors.read_text() == ""
    # The nodes still listen on consecutive ports.
    for index in range(3):
        endpoint = f"127.0.0.1:{cluster.port + index}"
        assert "revision" in shell.kvctl("--endpoints", endpoint, "put", "greeting", "again")


def test_stop_preserves_data(cluster, shell):
    shell.kvctl("put", "greeting", "hello")
    assert "node 2 stopped" in cluster("stop", 2)
    assert "hello" in shell.patient_kvctl("get", "greeting")
    assert "is not running" in cluster("kill", 2, status=1)
    assert "node 7 not found" in cluster("kill", 7, status=2)
    assert "node 2 started" in cluster("restart", 2)
    assert "became leader in term" in cluster("logs")
    assert "data preserved" in cluster("stop")
    assert "no server responded" in shell.kvctl("get", "greeting", status=5)
    assert STARTED in cluster("start")
    assert "hello" in shell.kvctl("get", "greeting")


def test_reports_exited_node_once_with_or_without_quorum(cluster, shell):
    assert "data preserved" in cluster("stop")
    directories = [cluster.directory / f"n{node}/data" for node in (1, 2, 3)]
    for node, data in enumerate(directories, 1):
        # Unlike `shutil.copytree`, this accepts a socket that a node has left behind.
        shell.run("cp", "-R", data.rename(data.with_name("original")), data)
        for command in ("start", f"restart {node}", "upgrade", "chaos"):
            lines = cluster(*command.split(), status=1).splitlines()
            assert sum("is a copy" in line for line in lines) == 1, lines
            errors = "\n".join(line for line in lines if line.startswith("error:"))
            assert fnmatchcase(errors, f"error: node [1-{node}] exited: * is a copy *")
            assert "data preserved" in cluster("stop")
    for data in directories:
        shutil.rmtree(data)
        data.with_name("original").rename(data)
    assert STARTED in cluster("start")


def test_reports_reason_of_crash(cluster, shell):
    programs = shell.home / "bin"
    programs.mkdir()
    (programs / "kvctl").symlink_to(BIN / "kvctl")

    def fail_with_kvd(script, *arguments):
        (programs / "kvd").write_text(f"#!/bin/sh\n{script}\n")
        (programs / "kvd").chmod(0o755)
        return cluster(*arguments, status=1, ROOST_BIN_DIR=programs)

    # The reason of a crash precedes its backtrace, and a node that fails to join can be removed.
    output = fail_with_kvd('echo Fatal error; seq -f "frame %g" 50', "add")
    assert "node 4 exited: Fatal error" in output
    assert "removed node 4" in cluster("remove", 4)
    # An upgrade ends at the first node that fails, before it stops another.
    output = fail_with_kvd("[ $# = 1 ] || sleep 2; echo Fatal error", "upgrade")
    assert fnmatchcase(output, "error: node ? exited: Fatal error*")
    assert "node 1 exited: it logged no error" in fail_with_kvd("sleep 1", "restart", 1)


def test_chaos_repeats_faults_of_seed(cluster):
    def list_faults(seed):
        short_sleep = {"BASH_FUNC_sleep%%": "() { command sleep 0.05; }"}
        output = cluster("chaos", "--for", "5s", "--seed", seed, **short_sleep)
        return re.findall(r"(?m)^[0-9:]*  (.*ed node .*)", output)

    # `chaos` first starts the nodes that are down.
    cluster("kill", 1)
    cluster("kill", 2)
    first, second = list_faults("8"), list_faults("08")
    # The number of faults depends on the machine's speed.
    count = min(len(first), len(second))
    assert count > 0
    assert first[:count] == second[:count]


def test_restores_backup_of_imported_keys_into_new_cluster(cluster, shell):
    shell.kvctl("put", "greeting", "hello")
    # Import once crashed only in release builds, which `swift test` doesn't cover.
    rows = ({"key": f"imported/{number}", "value": "v"} for number in range(1, 5001))
    keys, backup, truncated = (shell.home / name for name in ("keys.jsonl", "backup", "truncated"))
    keys.write_text("".join(json.dumps(row) + "\n" for row in rows))
    assert "000 new, 0 changed" in shell.kvctl("import", keys)
    assert "000 unchanged" in shell.kvctl("import", keys)

    assert "Backup verified" in cluster("backup", backup)
    assert "restore requires a new cluster name" in cluster("restore", backup, status=1)
    copy = Script(
        shell, ROOT, "--name", "copy", "--port", shell.reserve_ports(), *cluster.tls_flags
    )
    truncated.write_bytes(backup.read_bytes()[:1000])
    assert "is corrupt at byte" in copy("restore", truncated, status=1)
    assert "nodes agree" in copy("restore", backup)
    shell.environment.pop("ROOST_TLS_CA", None)
    assert "hello" in shell.kvctl("get", "greeting", "-c", "copy")
    assert "deleted cluster" in copy("clean")


def test_finds_admin_token_with_auth(cluster, shell):
    if not cluster.tls_flags:
        # The client treats 0.0.0.0 as a remote host, to which it can't send a token without TLS.
        command = ["--endpoints", f"0.0.0.0:{cluster.port}", "auth", "enable", "--print-token"]
        assert "would lock you out" in shell.kvctl(*command, status=4)
    # kvctl and cluster.sh find the admin token, even if the shell selects another one.
    assert "Saved the admin token" in shell.kvctl("auth", "enable")
    shell.kvctl("user", "set", "billing", "write orders/")
    token = shell.home / "billing.token"
    shell.run("sh", "-c", 'kvctl token create billing >"$0"', token)
    assert "killed" in cluster("kill", "leader", ROOST_TOKEN_FILE=token)
    assert STARTED in cluster("start")
    cluster.wait_for_leader()
    assert "Node 4 has joined as a voter." in cluster("add")
    assert "removed node 4" in cluster("remove", 4)


def test_reports_denial_instead_of_outage_without_token(cluster, shell):
    shell.kvctl("auth", "enable")
    (shell.home / "tokens/e2e").unlink()
    for command in ("status", "kill leader", "start", "add"):
        assert "permission denied: cluster" in cluster(*command.split(), status=11)
    # The hint restores access.
    (hint,) = re.findall("create a token: (.*)", cluster("status", status=11))
    assert "Saved the admin token" in shell.run("bash", "-c", hint)
    cluster.wait_for_leader()


def test_clean_during_start_leaves_no_processes_or_files(cluster, shell):
    shell.kvctl("auth", "enable")
    assert (shell.home / "tokens/e2e").exists()
    cluster("stop")
    start = shell.spawn(*cluster.command("start"))
    wait_until(lambda: any(cluster.directory.glob("n*/pid")), "a node")
    assert "deleted cluster" in cluster("clean")
    start.wait()
    assert shell.processes() == {}
    assert "cluster 'e2e' not found" in cluster("status", status=1)
    assert not cluster.directory.exists()
    assert not (shell.home / "tokens/e2e").exists()
