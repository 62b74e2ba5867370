"""Runs a real Kubernetes cluster inside a test that has the marker `own_host`.

The control plane and CoreDNS share the test's network, where a bridge connects them to the
workers. Each worker has a kubelet and containerd in namespaces and cgroups of its own. Pod
addresses are routed and their names resolve, so the test can reach the pods as an application
would. Everything is stored in memory, and ends with the test's process.
"""

import json
import os
import subprocess
import threading
import time
from pathlib import Path
from string import Template

import pytest

from ..machines import eventually, run

HERE = Path(__file__).parent
ADDRESS = "10.77.0.1"
PROGRAMS = (
    *("buildah", "containerd", "coredns", "etcd", "mkfs.ext4", "openssl", "runc"),
    *("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl", "kubelet"),
)

own_host = pytest.mark.unshare(str(HERE / "host.sh"), "test")


def configuration(file, **values):
    return Template((HERE / "config" / file).read_text()).substitute(values, address=ADDRESS)


def write_configuration(files, destination, **values):
    for file in files:
        (destination / file).write_text(configuration(file, **values))


def ip(command):
    run("ip", *command.split())


class Cluster:
    """A context manager for a cluster, which prints its state and its logs after a failure."""

    def __init__(self, directory):
        self.directory = directory
        self.volumes = directory / "volumes"
        self.volumes.mkdir(parents=True)
        self.environment = {
            "PATH": os.environ["PATH"],
            "HOME": directory,
            "KUBECONFIG": directory / "kubeconfig",
        }

    def __enter__(self):
        return self

    def __exit__(self, exc_type, exc_value, traceback):
        if isinstance(exc_value, Exception):
            self.print_diagnostics()

    def start(self, worker_count, archives):
        """Starts the cluster, and loads the images in `archives` on each worker."""
        self.create_network()
        self.start_control_plane()
        # A volume that is mounted later must also appear on the workers.
        run("mount", "--bind", "--make-shared", self.volumes, self.volumes)
        threading.Thread(target=self.provision_volumes, daemon=True).start()
        for number in range(1, worker_count + 1):
            self.start_worker(number, archives)
        for number in range(1, worker_count + 1):
            self.wait_until("wait", "--for=condition=ready", f"node/node{number}")

    def kubectl(self, *arguments, **options):
        return run("kubectl", *arguments, env=self.environment, **options)

    def print_diagnostics(self):
        for arguments in ("get", "pods,pvc", "-o", "wide"), ("events",):
            print(self.kubectl(*arguments, "--all-namespaces", check=False).stdout[-6000:])
        for pattern in "*.log", "node*/*.log", "node*/root/var/log/pods/*/*/*.log":
            for log in sorted(self.directory.glob(pattern)):
                print(f"-- {log.relative_to(self.directory)}:")
                print(log.read_text(errors="replace")[-2000:])

    def create_network(self):
        ip("link add lan up type bridge")
        ip(f"address add {ADDRESS}/24 dev lan")
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        write_configuration(["resolv.conf"], self.directory)
        run("mount", "--bind", self.directory / "resolv.conf", "/etc/resolv.conf")

    def start_control_plane(self):
        files = ["admission.yaml", "Corefile", "kubeconfig", "tokens.csv"]
        write_configuration(files, self.directory)
        run("openssl", "genrsa", "-out", self.directory / "accounts.key")
        self.spawn("etcd")
        self.spawn(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            "--cert-dir=certificates",
            f"--advertise-address={ADDRESS}",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--token-auth-file=tokens.csv",
            "--admission-control-config-file=admission.yaml",
            "--kubelet-preferred-address-types=InternalIP",
            "--service-account-issuer=https://test",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
        )
        self.wait_until("get", "--raw", "/readyz")
        for program in "kube-controller-manager", "kube-scheduler":
            self.spawn(
                program, "--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0"
            )
        self.spawn("coredns")
        self.kubectl("create", "-f", "-", input=configuration("storage-class.yaml"))

    def start_worker(self, number, archives):
        name, address, subnet = f"node{number}", f"{ADDRESS}{number}", f"10.244.{number}.0/24"
        ip(f"netns add {name}")
        ip(f"link add port{number} up master lan type veth peer name eth0 netns {name}")
        ip(f"route add {subnet} via {address}")
        ip(f"-netns {name} address add {address}/24 dev eth0")
        ip(f"-netns {name} link set eth0 up")
        ip(f"-netns {name} route add default via {ADDRESS}")
        directory = self.directory / name
        directory.mkdir()
        files = ["containerd.toml", "kubelet.yaml", "pods.conflist"]
        write_configuration(files, directory, directory=directory, subnet=subnet)
        worker = [HERE / "host.sh", name, HERE / "worker.sh", address, *archives]
        self.spawn("nsenter", f"--net=/run/netns/{name}", *worker, directory=directory)

    def spawn(self, *command, directory=None):
        directory = directory or self.directory
        with open(directory / f"{command[0]}.log", "w") as log:
            subprocess.Popen(command, cwd=directory, env=self.environment, stdout=log, stderr=log)

    def wait_until(self, *arguments):
        eventually(
            f"`kubectl {' '.join(arguments)}` succeeds",
            lambda: not self.kubectl(*arguments, check=False).returncode,
        )

    def provision_volumes(self):
        """Gives each claim a new ext4 file system, as a cloud's storage driver would."""
        while True:
            listing = self.kubectl("get", "pvc", "-A", "-o", "json", check=False, stderr=None)
            for claim in [] if listing.returncode else json.loads(listing.stdout)["items"]:
                path = self.volumes / claim["metadata"]["uid"]
                if not path.exists():
                    self.create_volume(path, claim)
            time.sleep(2)

    def create_volume(self, path, claim):
        size = claim["spec"]["resources"]["requests"]["storage"]
        image = path.with_suffix(".img")
        run("truncate", "--size", size.removesuffix("i"), image)
        # Initializing the journal and the inode tables would fill the sparse file.
        run("mkfs.ext4", "-q", "-E", "lazy_journal_init", image)
        run("mount", "--mkdir", "-o", "loop,noinit_itable", image, path)
        volume = configuration("volume.yaml", **claim["metadata"], size=size, path=path)
        self.kubectl("create", "-f", "-", input=volume)
