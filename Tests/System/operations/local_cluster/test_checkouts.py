"""cluster.sh in several checkouts of one user, which share kvctl's saved clusters."""

import shutil
from fnmatch import fnmatchcase

import pytest

from support.node_processes import BIN, wait_until

from .workstation import Script, is_port_free


@pytest.fixture
def port(shell, binaries):
    """The first port of the clusters in both checkouts."""
    path = f"{BIN}:{shell.environment['PATH']}"
    shell.environment |= {"PATH": path, "ROOST_TIMEOUT": "120s"}
    return shell.reserve_ports()


@pytest.fixture
def first(shell, port):
    return Script(shell, shell.clone("first clone"), "--port", port)


@pytest.fixture
def second(shell, port):
    return Script(shell, shell.clone("second clone"), "--port", port)


@pytest.fixture
def saved_clusters(shell):
    (shell.home / "config/roost").mkdir(parents=True)
    return shell.home / "config/roost/clusters"


def start_with_key(script):
    """Starts a node with TLS, which must work in a path with a space."""
    assert "https://" in script("start", 1, "--tls")
    command = 'eval "$0" && kvctl put owner first'
    assert script.shell.run("bash", "-c", command, script("env")) == "revision 2"


def test_running_cluster_keeps_its_name(shell, port, first, second):
    start_with_key(first)
    assert fnmatchcase(second("start", status=2), f"*--name*running at 127.0.0.1:{port}")
    assert shell.kvctl("get", "owner") == "first"


def test_stopped_cluster_gives_up_its_name(shell, port, first, second, saved_clusters):
    start_with_key(first)
    assert "stopped" in first("stop")
    # The new cluster doesn't inherit the TLS settings.
    assert fnmatchcase(second("start", 1), "replacing *http://*")
    assert shell.kvctl("put", "owner", "second") == "revision 2"

    # The first checkout must not mistake the cluster on its ports for its own.
    commands = ["start", "status", "env", "add", "remove 1", "restart 1", "upgrade", "chaos"]
    for command in (*map(str.split, commands), ["backup", shell.home / "backup"]):
        assert fnmatchcase(first(*command, status=2), "error: *'main'*")
    assert "stopped" in first("stop")
    assert shell.kvctl("get", "owner") == "second"

    # It gets its name and its data back once its ports are free.
    assert "stopped" in second("stop")
    assert "already exists" in first("start", 5, status=1)
    assert saved_clusters.read_text().endswith(f" main 127.0.0.1:{port}\n")
    assert "https://" in first("start")
    assert shell.kvctl("get", "owner") == "first"


def test_refuses_ports_taken_by_cluster_with_other_name(shell, port, first, second):
    start_with_key(first)
    assert "stopped" in first("stop")
    second("start", 1, "--name", "other")
    commands = ["start", "status", "remove 1", "stop leader"]
    for command in (*map(str.split, commands), ["backup", shell.home / "backup"]):
        assert f"port {port} is already in use" in first(*command, status=1)
    assert "deleted" in second("clean", "--name", "other")
    first("start")


def test_other_checkout_never_deletes_token(shell, first, second):
    second("start", 1)
    second("stop")
    start_with_key(first)
    assert "Saved the admin token" in shell.kvctl("auth", "enable")
    assert "stopped" in first("stop")
    hint = f"delete its token, {shell.home}/config/roost/tokens/main"
    assert hint in second("start", status=2)
    assert "deleted" in second("clean")
    assert hint in second("clean", status=2)
    first("start")
    assert shell.kvctl("get", "owner") == "first"
    assert "deleted" in first("clean")


def test_keeps_token_that_node_cannot_confirm_yet(shell, first):
    first("start", 2)
    assert "Saved the admin token" in shell.kvctl("auth", "enable")
    for command in ("kill 1", "kill 2", "restart 1"):
        first(*command.split())
    assert "node 2 is not running" in first("status", status=None)
    first("start")


def test_owns_saved_cluster_after_interrupted_remove(shell, port, first):
    first("start", 2)
    shell.kvctl("auth", "enable")
    # The node's address remains in the list.
    first("stop", 2)
    shutil.rmtree(first.checkout / ".roost/main/n2")
    assert f"ROOST_ENDPOINTS=127.0.0.1:{port} " in first("env")
    assert "deleted" in first("clean")


@pytest.mark.parametrize("command", ["start 1", "clean"])
def test_recovers_after_git_clean_deletes_cluster(port, first, command):
    first("start", 1)
    shutil.rmtree(first.checkout / ".roost")
    wait_until(lambda: is_port_free(port), "the node to exit by itself")
    first(*command.split())


def test_keeps_real_cluster_that_took_name(shell, first, saved_clusters):
    first("start", 1)
    # The real cluster may be behind a tunnel.
    shell.kvctl("cluster", "add", "main", "127.0.0.1:1", "--token-file", "/dev/null")
    assert "didn't create" in first("start", status=2)
    assert "deleted" in first("clean")
    assert saved_clusters.read_text().endswith(" main 127.0.0.1:1\n")
    assert (shell.home / "config/roost/tokens/main").exists()


@pytest.mark.parametrize(
    "entry",
    [
        "kv.invalid:1",
        "127.0.0.1:1,kv.invalid:1",
        "127.0.0.1.invalid:1",
        "unix:/missing",
        "127.0.0.1:1 tls-ca=/a tls-certificate=/c tls-key=/k",
    ],
)
def test_keeps_unresponsive_entry_that_script_cannot_have_saved(first, saved_clusters, entry):
    saved_clusters.write_text(f"  main {entry}\n")
    for command in ("start", "clean"):
        assert "didn't create" in first(command, status=2)
    assert saved_clusters.read_text() == f"  main {entry}\n"


def test_does_not_create_cluster_that_cannot_be_saved(first, saved_clusters):
    saved_clusters.write_text("malformed\n")
    assert "can't save cluster 'main'" in first("start", 1, status=1)
    assert "cluster 'main' not found" in first("status", status=1)
