"""A packaged kvd that crashes says where, and exits. The image's test is in test_image.py."""

import contextlib
import os
import resource
import shutil
import signal
import subprocess

import pytest

from support.node_processes import BIN, ROOT, free_port

from ..crashes import EXIT_TIMEOUT, TRAP_SIGNAL, build_trap_library, check_report, check_trap_report
from ..machines import Machine, Network, eventually, isolated, run

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.root,
    pytest.mark.requires("clang", "dpkg-shlibdeps"),
]

SERVICE = """
    apt-get install -y ./roost_*.deb
    mkdir /etc/systemd/system/roost.service.d
    printf '[Service]\\nEnvironment=LD_PRELOAD=/opt/trap.so TRAP_FILE=/var/lib/roost/trap\\n' \
      >/etc/systemd/system/roost.service.d/trap.conf
    systemctl daemon-reload
    kvctl setup node1
    cp roost-setup/hosts/node1/* /etc/roost/
    systemctl start roost
    kvctl init --timeout 120s
    kvctl put greeting hello --timeout 120s
"""


@pytest.fixture(scope="module")
def package(tmp_path_factory):
    environment = os.environ | {"ROOST_BIN_DIR": str(BIN), "DPKG_DEB_COMPRESSOR_TYPE": "none"}
    directory = tmp_path_factory.mktemp("package")
    run(ROOT / ".ci/package-deb.sh", directory, env=environment)
    # The archive has the same files.
    [path] = directory.iterdir()
    run("dpkg-deb", "--extract", path, directory)
    build_trap_library(directory / "trap.so")
    return path


@pytest.fixture
def node(package, tmp_path, cleanup):
    """The unpacked kvd, which is run from the PATH and without the unit's settings."""
    address = f"127.0.0.1:{free_port()}"
    environment = {"PATH": f"{package.parent}/usr/bin", "HOME": tmp_path}
    process = subprocess.Popen(
        ["kvd", "--dev", "--listen", address],
        cwd=tmp_path,
        env=environment | {"LD_PRELOAD": package.with_name("trap.so"), "TRAP_FILE": "trap"},
        stderr=subprocess.PIPE,
    )
    cleanup.enter_context(process)
    cleanup.callback(process.kill)
    resource.prlimit(process.pid, resource.RLIMIT_CORE, (0, 0))
    run("kvctl", "put", "a", "b", "--endpoints", address, "--timeout", "120s", env=environment)
    return process


def test_unpacked_node_reports_trap(node, tmp_path):
    (tmp_path / "trap").touch()
    _, log = node.communicate(timeout=EXIT_TIMEOUT)
    assert node.returncode == -TRAP_SIGNAL
    check_trap_report(log.decode())


@pytest.mark.parametrize("name", ["SIGABRT", "SIGILL", "SIGQUIT", "SIGSEGV"])
def test_fatal_signal_from_other_process_ends_node(node, name):
    number = signal.Signals[name]
    node.send_signal(number)
    _, log = node.communicate(timeout=EXIT_TIMEOUT)
    assert node.returncode == -number
    check_report(log.decode(), number)


def test_crashed_node_exits_when_log_is_full(node, tmp_path):
    # Opening the pipe again keeps the node's end blocking.
    pipe = os.open(f"/proc/{node.pid}/fd/2", os.O_WRONLY | os.O_NONBLOCK)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(pipe, b"x")
    os.close(pipe)
    (tmp_path / "trap").touch()
    assert node.wait(EXIT_TIMEOUT) == -TRAP_SIGNAL


@isolated()
@pytest.mark.requires("ssh-keygen")
def test_sandboxed_service_reports_trap_and_restarts(package):
    with Network("debian", ["node1"]) as network:
        server = Machine(network, "node1", disabled_services=["prometheus"])
        shutil.copy(package, server.path("/root"))
        shutil.copy(package.with_name("trap.so"), server.path("/opt"))
        server.shell(SERVICE)
        pid = server.shell("pidof kvd").stdout.strip()
        server.path("/var/lib/roost/trap").touch()

        def has_exited():
            return f"status={TRAP_SIGNAL.value}/" in server.shell("journalctl -u roost").stdout

        eventually("the node has exited", has_exited, timeout=EXIT_TIMEOUT)
        assert server.shell("kvctl get greeting --timeout 120s").stdout.strip() == "hello"
        check_trap_report(server.shell(f"journalctl --output cat _PID={pid}").stdout)
