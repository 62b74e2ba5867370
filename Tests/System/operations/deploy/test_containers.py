"""Follows Docs/operations/CONTAINERS.md with a real Kubernetes control plane, but no kubelet."""

import contextlib
import json
import os
import shlex
import shutil
import ssl
import subprocess
import time

import pytest

from support.node_processes import BIN, ROOT

from ..machines import TEST_ADDRESS, Network, eventually, isolated, run, step
from .guide import read_sections, run_blocks
from .kubelet import Image, Kubelet, Workload, is_ready
from .writer import Writer, request, tls_context

with contextlib.suppress(ImportError):
    import yaml

pytestmark = [pytest.mark.nightly, pytest.mark.root, isolated()]

PODS = ["roost-0", "roost-1", "roost-2"]
HOSTS = [f"{pod}.roost.roost.svc" for pod in PODS]

ADMISSION = """
apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
  - name: PodSecurity
    configuration:
      apiVersion: pod-security.admission.config.k8s.io/v1
      kind: PodSecurityConfiguration
      defaults: { enforce: restricted, warn: restricted }
"""

# `kubectl exec` needs a kubelet, so it runs a script that the stand-in writes for each pod.
KUBECTL = """
kubectl() {
  if [ "${3:-}" = exec ]; then
    [ "$4" != -i ] || shift
    sh "$EXEC_DIR/exec-$4" "${@:6}"
  else
    command kubectl --warnings-as-errors "$@"
  fi
}
"""


class Walkthrough:
    """Has a method for each section, which stages its failure, runs it, and checks the result."""

    def __init__(self, network, image):
        self.home = network.directory / "home"
        self.home.mkdir()
        (self.home / "Docs").symlink_to(ROOT / "Docs")
        self.setup_dir = self.home / "roost-setup"
        self.environment = {
            "PATH": f"{BIN}:{os.environ['PATH']}",
            "HOME": self.home,
            "EXEC_DIR": network.directory,
            "IMAGE": "roost:old",
            "NEW_IMAGE": "roost:new",
        }
        self.start_control_plane()
        self.kubelet = Kubelet(network, image, self.kubectl)
        self.writer = self.backup_started = self.backup_blocks = None

    def deploy_on_kubernetes(self, blocks):
        self.follow(blocks[:1])
        self.check_pods_wait()
        self.follow(blocks[1:])
        context = tls_context(self.setup_dir, "billing")
        assert request(HOSTS[1], context, "PUT", "/v1/keys/invoices/1", "x")[0] == 403
        assert request(HOSTS[1], tls_context(self.setup_dir), "GET", "/metrics")[0] == 401
        self.writer = Writer(HOSTS, context, "orders/")

    def take_a_backup(self, blocks):
        self.backup_started, self.backup_blocks = time.time(), blocks
        self.follow(blocks)
        [backup] = self.kubelet.claim_dir("roost-backups").glob("*.roost")
        shutil.copy(backup, self.home / "restore.roost")

    def replace_a_member(self, blocks):
        eventually("a pod can be evicted", lambda: self.can_evict("roost-0"))
        with self.kubelet.lock:
            self.kubelet.delete_pod(json.loads(self.kubectl("get", "pod", "roost-2", "-o", "json")))
            shutil.rmtree(self.kubelet.claim_dir("data-roost-2"))
        eventually("roost-2 is live", lambda: self.kubelet.is_live.get("roost-2"))
        eventually("evictions are blocked", lambda: not self.can_evict("roost-0"))
        self.writer.wait_for_progress()
        assert not is_ready(json.loads(self.kubectl("get", "pod", "roost-2", "-o", "json")))
        self.follow(blocks)
        eventually("a pod can be evicted", lambda: self.can_evict("roost-0"))

    def rotate_certificates(self, blocks):
        path = self.setup_dir / "hosts/all/node.pem"
        old = path.read_text()
        self.follow(blocks)
        assert path.read_text() != old
        for host in HOSTS:
            eventually(
                f"{host} serves the new certificate",
                lambda: ssl.get_server_certificate((host, 7401)) == path.read_text(),
            )

    def upgrade(self, blocks):
        self.follow(blocks)
        images = self.kubectl("get", "pods", *PODS, "-o", "jsonpath={..containers[0].image}")
        assert images.split() == ["roost:new"] * 3, images

    def restore_a_backup(self, blocks):
        self.follow(blocks[:1])
        self.writer.allow_loss(self.backup_started, time.time())
        self.follow(blocks[1:])
        assert self.check_writes(), "nothing was restored"
        self.kubectl("delete", "job", "first-backup")
        self.follow(self.backup_blocks)
        assert len(list(self.kubelet.claim_dir("roost-backups").rglob("*.roost"))) == 2

    def check_pods_wait(self):
        eventually("all pods are live", lambda: all(map(self.kubelet.is_live.get, PODS)))
        for host in HOSTS:
            assert request(host, tls_context(self.setup_dir), "GET", "/readyz")[0] == 503

    def start_control_plane(self):
        self.shell("""openssl genrsa -out accounts.key; echo secret,admin,1,system:masters >tokens
            kubectl config set-cluster test --server=https://127.0.0.1:6443
            kubectl config set-cluster test --insecure-skip-tls-verify
            kubectl config set-credentials admin --token=secret
            kubectl config set-context test --cluster=test --user=admin
            kubectl config use-context test""")
        (self.home / "admission.yaml").write_text(ADMISSION)
        self.start_daemon("etcd")
        self.start_daemon(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            "--cert-dir=certificates",
            f"--advertise-address={TEST_ADDRESS}",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--token-auth-file=tokens",
            "--admission-control-config-file=admission.yaml",
            "--service-account-issuer=https://test",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
        )
        eventually(
            "the API server is ready",
            lambda: self.kubectl("get", "--raw", "/readyz", check=False) == "ok",
        )
        self.start_daemon(
            "kube-controller-manager",
            "--kubeconfig=.kube/config",
            "--leader-elect=false",
            "--secure-port=0",
            "--controllers=statefulset,disruption,job,serviceaccount,pvc-protection",
        )

    def start_daemon(self, *command):
        with open(self.home / f"{command[0]}.log", "w") as log:
            subprocess.Popen(command, cwd=self.home, env=self.environment, stdout=log, stderr=log)

    def shell(self, script):
        return run(
            "bash", "-euo", "pipefail", "-c", KUBECTL + script, cwd=self.home, env=self.environment
        )

    def follow(self, blocks):
        run_blocks(blocks, self.shell)

    def kubectl(self, *arguments, **options):
        return run("kubectl", "-n", "roost", *arguments, env=self.environment, **options).stdout

    def can_evict(self, pod):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        path = f"/api/v1/namespaces/roost/pods/{pod}/eviction?dryRun=All"
        output = self.kubectl(
            "create", "--raw", path, "-f", "-", input=json.dumps(eviction), check=False
        )
        assert "Success" in output or "disruption budget" in output, output
        return "Success" in output

    def check_writes(self):
        for pod in PODS:
            command = f"kubectl -n roost exec {pod} -- kvctl get -r orders/ --timeout 1m"
            missing = self.writer.check(lambda: self.shell(command).stdout)
        return missing


def check_compose(network):
    image = Image()
    services = yaml.safe_load((ROOT / "Docs/deploy/compose.yaml").read_text())["services"]
    assert sum("build" in service for service in services.values()) == 1
    network.publish({name: network.addresses[name] for name in services})
    workloads = []
    for service in services.values():
        volume, path = service["volumes"][0].split(":")
        directory = network.directory / volume
        directory.mkdir(mode=0o700)
        os.chown(directory, *map(int, image.user))
        workload = Workload(network, service["hostname"], image)
        command = image.entrypoint + shlex.split(service["command"])
        workload.launch(command, {path: (directory, True)})
        workloads.append((workload, service["healthcheck"]["test"][1:]))
    first = workloads[0][0]
    eventually(f"{first.name} is listening", (network.directory / "data-1/admin.socket").exists)
    first.execute(*first.launcher, "kvctl", "init", "--timeout", "1m")
    for workload, health_check in workloads:
        eventually(
            f"{workload.name} is healthy",
            lambda: not workload.execute(*workload.launcher, *health_check, check=False).returncode,
        )
    # Published ports reach the container's address, not its loopback interface.
    endpoints = ",".join(network.addresses[name] for name in services)
    run(
        BIN / "kvctl",
        "put",
        "a",
        "1",
        "--endpoints",
        endpoints,
        "--timeout",
        "1m",
        env={"HOME": network.directory},
    )


@pytest.mark.requires(modules=["yaml"])
def test_compose_file():
    with Network("debian", [*PODS[1:], "roost-3"]) as network:
        check_compose(network)


@pytest.mark.requires("etcd", "kube-apiserver", "kube-controller-manager", "kubectl", "openssl")
def test_kubernetes_guide():
    with Network("debian", [*PODS, "job"]) as network:
        walkthrough = Walkthrough(network, Image())
        try:
            for title, blocks in read_sections("CONTAINERS.md").items():
                step(title)
                getattr(walkthrough, title.lower().replace(" ", "_"))(blocks)
                walkthrough.check_writes()
        finally:
            walkthrough.kubelet.stop()
