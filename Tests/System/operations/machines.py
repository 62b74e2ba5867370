"""Runs Debian containers on a private network, using systemd-nspawn.

Each container has its own network, mount, UTS, and PID namespaces, and an in-memory overlay of a
shared root file system. Nothing is installed on the real machine or reachable from its network.
"""

import contextlib
import os
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
import time
from pathlib import Path

import pytest

from support.node_processes import BIN
from support.prerequisites import require, require_installed

CGROUPS = Path("/sys/fs/cgroup")
TEST_ADDRESS = "10.0.4.1"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"


def run(*command, check=True, timeout=600, **options):
    """Runs a command and returns its result, with stderr merged into stdout by default."""
    options.setdefault("stderr", subprocess.STDOUT)
    if "input" not in options:
        options["stdin"] = subprocess.DEVNULL
    result = subprocess.run(command, text=True, stdout=subprocess.PIPE, timeout=timeout, **options)
    if check and result.returncode:
        words = " ".join(map(str, command))
        raise AssertionError(f"{words}\nexited with {result.returncode}:\n{result.stdout}")
    return result


def eventually(description, condition, timeout=300):
    """Polls a condition that is costly to check, and returns its first true result."""
    deadline = time.monotonic() + timeout
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting until {description}"
        time.sleep(0.25)
    return result


def step(title):
    print(f"{time.strftime('%T')} {title}", flush=True)


def isolated(keeps_network=False):
    """Returns a marker that runs a test in new namespaces, so its mounts and processes end too."""
    flags = ["--mount", "--cgroup", "--pid", "--fork", "--kill-child", "--mount-proc"]
    network = [] if keeps_network else ["--net"]
    # The shell is PID 1, and reaps the processes of stopped containers.
    return pytest.mark.unshare(*flags, *network, "bash", "-c", '"$@"; exit', "init")


class Network:
    """A context manager for a bridge that connects this process to the named hosts.

    `system` names the root file system that `.ci/run` has installed. The test must be `isolated`.
    """

    def __init__(self, system, names):
        require("systemd-nspawn", "ip", "pgrep")
        self.base = require_installed(system).resolve()
        self.addresses = {name: f"10.0.4.{index}" for index, name in enumerate(names, 10)}
        self.containers = []
        # Development builds load the Swift runtime from the toolchain.
        libraries = run("ldd", BIN / "kvd").stdout
        self.swift_runtime = re.findall(r"=> (\S+)/libswiftCore\.so", libraries)

    def __enter__(self):
        self.directory = Path(tempfile.mkdtemp())
        run("mount", "-t", "tmpfs", "-o", "size=8g", "tmpfs", self.directory)
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        run("mount", "-t", "sysfs", "sysfs", "/sys")
        run("mount", "-t", "cgroup2", "cgroup2", CGROUPS)
        self.cgroup = CGROUPS / f"roost-{self.directory.name}"
        self.hosts_file = self.directory / "hosts"
        self.hosts_file.touch()
        self.publish(self.addresses)
        run("mount", "--bind", self.hosts_file, "/etc/hosts")
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "name", "lan", "up", "type", "bridge")
        run("ip", "address", "add", f"{TEST_ADDRESS}/24", "dev", "lan")
        for name, address in self.addresses.items():
            self.connect(name, address)
        return self

    def __exit__(self, exc_type, exc_value, traceback):
        for container in self.containers:
            if exc_type and container.is_running:
                print(f"-- log of {container.name}:\n{container.log()[-5000:]}", flush=True)
            container.kill()
        for path, _, _ in os.walk(self.cgroup, topdown=False):
            os.rmdir(path)
        run("umount", "--lazy", self.directory)
        self.directory.rmdir()

    def connect(self, name, address):
        """Creates a host's network namespace."""
        port = f"port{address.split('.')[-1]}"
        run("ip", "netns", "add", name)
        run(
            "ip",
            "link",
            "add",
            "name",
            port,
            "up",
            "master",
            "lan",
            "type",
            "veth",
            "peer",
            "name",
            "eth0",
            "netns",
            name,
        )
        run("ip", "-n", name, "address", "add", f"{address}/24", "dev", "eth0")
        for device in ("lo", "eth0"):
            run("ip", "-n", name, "link", "set", device, "up")

    def publish(self, addresses):
        """Sets the names that resolve on every host."""
        lines = [f"{address} {name}\n" for name, address in addresses.items()]
        # The file is bind-mounted, so it can't be replaced. Truncating it would fail lookups.
        with open(self.hosts_file, "r+") as file:
            file.write(("127.0.0.1 localhost\n" + "".join(lines)).ljust(1024, "\n"))


class Container:
    """A freshly installed Debian system on one of the network's hosts."""

    def __init__(self, network, name):
        self.network, self.name, self.process = network, name, None
        self.directory = Path(tempfile.mkdtemp(prefix=f"{name}-", dir=network.directory))
        self.cgroup = network.cgroup / self.directory.name
        self.root, upper, work = (self.directory / part for part in ("root", "upper", "work"))
        for path in (self.root, upper, work, self.cgroup):
            path.mkdir(parents=True)
        run(
            "mount",
            "-t",
            "overlay",
            "overlay",
            self.root,
            "-o",
            f"lowerdir={network.base},upperdir={upper},workdir={work}",
        )
        self.path("/etc/hostname").write_text(name + "\n")
        for file in ("hosts", "resolv.conf"):
            self.path(f"/etc/{file}").write_text("")
        for directory in network.swift_runtime:
            self.path(directory).mkdir(parents=True)
        network.containers.append(self)

    def path(self, path):
        """Returns the location of one of the container's files."""
        return self.root / str(path).lstrip("/")

    def start(self, *arguments):
        """Starts the container with additional arguments for systemd-nspawn."""
        network = self.network
        command = [
            "systemd-nspawn",
            "--quiet",
            "--register=no",
            "--keep-unit",
            "--console=pipe",
            "--link-journal=no",
            "--resolv-conf=off",
            "--timezone=off",
            f"--directory={self.root}",
            f"--machine={self.directory.name.replace('_', 'x')}",
            f"--hostname={self.name}",
            f"--network-namespace-path=/run/netns/{self.name}",
            f"--bind-ro={network.hosts_file}:/etc/hosts",
            *(f"--bind-ro={directory}" for directory in network.swift_runtime),
            *arguments,
        ]
        with open(self.directory / "console", "a") as console:
            self.process = subprocess.Popen(
                ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', self.cgroup, *command],
                env={"PATH": PATH, "SYSTEMD_NSPAWN_UNIFIED_HIERARCHY": "1"},
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
            )

    @property
    def is_running(self):
        return self.process is not None and self.process.poll() is None

    def init_pid(self):
        """Returns the ID of the container's first process, or None if it isn't running."""
        for pid in run("pgrep", "--parent", str(self.process.pid), check=False).stdout.split():
            with contextlib.suppress(OSError):
                if re.search(r"^NSpid:\t\d+\t1$", Path(f"/proc/{pid}/status").read_text(), re.M):
                    return int(pid)
        return None

    def execute(self, *command, **options):
        """Runs a command in the container's namespaces."""
        assert self.is_running, f"{self.name} has exited:\n{Container.log(self)}"
        return run("nsenter", "--all", "--root", f"--target={self.init_pid()}", *command, **options)

    def boot(self):
        self.start("--boot")

        def has_booted():
            state = self.shell("systemctl is-system-running", check=False).stdout.strip()
            return state in ("running", "degraded")

        eventually(f"{self.name} has booted", has_booted)

    def shell(self, script, **options):
        """Runs a script as root in its home directory, stopping at the first failure."""
        return self.execute(
            "env",
            "--chdir=/root",
            "bash",
            "-euo",
            "pipefail",
            "-c",
            script,
            env={"PATH": PATH, "HOME": "/root"},
            **options,
        )

    def terminal(self, script):
        """Runs a script in a terminal, because the guides show kvctl's output for terminals."""
        command = shlex.quote(shlex.join(["bash", "-euo", "pipefail", "-c", script]))
        return self.shell(f"TERM=dumb NO_COLOR=1 script -qec {command} /dev/null")

    def kill(self):
        """Kills all of the container's processes, like a power failure that spares the disk."""
        if self.is_running:
            if pid := self.init_pid():
                os.kill(pid, signal.SIGKILL)
            else:
                self.process.terminate()
            self.process.wait()

    def log(self):
        return (self.directory / "console").read_text(errors="replace")


class Machine(Container):
    """A container that boots systemd, and accepts SSH connections from the other machines."""

    def __init__(self, network, name, disabled_services=()):
        super().__init__(network, name)
        key = network.directory / "id_ed25519"
        if not key.exists():
            run("ssh-keygen", "-t", "ed25519", "-N", "", "-f", key)
        ssh = self.path("/root/.ssh")
        ssh.mkdir(mode=0o700, exist_ok=True)
        shutil.copy(key, ssh)
        shutil.copy(key.with_suffix(".pub"), ssh / "authorized_keys")
        (ssh / "config").write_text("StrictHostKeyChecking accept-new\nLogLevel ERROR\n")
        for service in disabled_services:
            self.path(f"/etc/systemd/system/{service}.service").symlink_to("/dev/null")
        self.boot()

    def log(self):
        return self.shell("journalctl -u roost -u shop -u cron --lines 40", check=False).stdout
