"""Follows the Kubernetes sections of Docs/operations/CONTAINERS.md on real kubelets."""

import json
import ssl
import time
from pathlib import Path

import pytest

from support.node_processes import BIN, ROOT

from .. import images
from ..deploy.guide import read_sections, run_blocks
from ..deploy.writer import Writer, request, tls_context
from ..machines import eventually, run, step
from .cluster import PROGRAMS, Cluster, configuration, own_host

pytestmark = [pytest.mark.nightly, pytest.mark.root, own_host]

PODS = ["roost-0", "roost-1", "roost-2"]
HOSTS = [f"{pod}.roost.roost.svc" for pod in PODS]
IMAGE, NEW_IMAGE = "localhost/roost:old", "localhost/roost:new"
STRICT_KUBECTL = 'kubectl() { command kubectl --warnings-as-errors "$@"; }\n'


class Walkthrough:
    """Has a method for each section, which stages its failure, runs it, and checks the result."""

    def __init__(self, cluster, home, sections):
        self.cluster, self.home, self.sections = cluster, home, sections
        home.mkdir()
        (home / "Docs").symlink_to(ROOT / "Docs")
        self.setup_dir = home / "roost-setup"
        self.environment = cluster.environment | {
            "PATH": f"{BIN}:{cluster.environment['PATH']}",
            "HOME": home,
            "IMAGE": IMAGE,
            "NEW_IMAGE": NEW_IMAGE,
        }
        self.writer = self.backup_started = None

    def deploy_on_kubernetes(self, blocks):
        self.follow(blocks[:1])
        self.check_pods_wait()
        self.follow(blocks[1:])
        context = tls_context(self.setup_dir, "billing")
        assert request(HOSTS[1], context, "PUT", "/v1/keys/invoices/1", "x")[0] == 403
        assert request(HOSTS[1], tls_context(self.setup_dir), "GET", "/metrics")[0] == 401
        self.writer = Writer(HOSTS, context, "orders/")

    def take_a_backup(self, blocks):
        self.writer.wait_for_progress()
        self.backup_started = time.time()
        self.follow(blocks)
        (self.home / "restore.roost").rename(self.home / "fetched.roost")

    def replace_a_member(self, blocks):
        eventually("a pod can be evicted", lambda: self.can_evict("roost-0"))
        self.lose_volumes("roost-2")
        eventually("evictions are blocked", lambda: not self.can_evict("roost-0"))
        self.writer.wait_for_progress()
        assert not self.container("roost-2")["ready"]
        self.follow(blocks)
        eventually("a pod can be evicted", lambda: self.can_evict("roost-0"))

    def add_members(self, blocks):
        self.follow(blocks)
        self.check_voters(5)

    def remove_members(self, blocks):
        self.follow(blocks)
        self.check_voters(3)
        assert self.kubectl("get", "pvc", "-o", "name").count("data-roost") == 3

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
        names = self.kubectl("get", "pods", *PODS, "-o", "jsonpath={..containers[0].image}")
        assert names.split() == [NEW_IMAGE] * 3, names

    def recover_from_one_volume(self, blocks):
        # Only the leader is certain to have every acknowledged write.
        self.kvctl("roost-0", "member", "lead", "1")
        self.lose_volumes("roost-1", "roost-2")
        restore = self.sections["Restore a backup"]
        # A failed save leaves an empty file, with which the restore must not delete the survivor.
        (self.home / "restore.roost").write_bytes(b"")
        self.follow(restore[:1])
        self.follow(blocks)
        self.follow(restore)

    def restore_a_backup(self, blocks):
        (self.home / "fetched.roost").rename(self.home / "restore.roost")
        self.follow(blocks[:1])
        self.writer.allow_loss(self.backup_started, time.time())
        self.follow(blocks[1:])
        assert self.check_writes(), "nothing was restored"
        # The next backup must succeed, and one from before the restore must remain.
        create, fetch = self.sections["Take a backup"]
        self.follow([create, fetch.replacing("/backups/", "/backups/old-*/")])

    def check_pods_wait(self):
        for pod, host in zip(PODS, HOSTS, strict=True):
            self.wait_until_started(pod)
            assert not self.container(pod)["ready"]
            eventually(
                f"{host} reports that it isn't ready",
                lambda: request(host, tls_context(self.setup_dir), "GET", "/readyz")[0] == 503,
            )

    def check_voters(self, count):
        members = self.kvctl("roost-0", "member", "list").splitlines()
        # Each line has the member's current role and its target role.
        assert [line.count("\tvoter") for line in members] == [2] * count, members
        eventually("a pod can be evicted", lambda: self.can_evict("roost-0"))

    def check_writes(self):
        for pod in PODS:
            missing = self.writer.check(
                lambda: self.kvctl(pod, "get", "-r", "orders/", "--timeout", "1m")
            )
        return missing

    def check_no_restarts(self):
        """A failing liveness probe shows only as a restart."""
        restarts = {pod: self.container(pod)["restartCount"] for pod in PODS}
        assert not any(restarts.values()), restarts

    def lose_volumes(self, *pods):
        """Replaces pods with ones that have empty volumes."""
        self.kubectl("delete", "pvc", "--wait=false", *(f"data-{pod}" for pod in pods))
        self.kubectl("delete", "pod", *pods)
        for pod in pods:
            self.wait_until_started(pod)

    def wait_until_started(self, pod):
        eventually(f"{pod} passes its startup probe", lambda: self.container(pod).get("started"))

    def container(self, pod):
        """Returns the status of a pod's container, which is empty if it doesn't exist yet."""
        output = self.kubectl("get", "pod", pod, "--ignore-not-found", "-o", "json")
        return json.loads(output or "{}").get("status", {}).get("containerStatuses", [{}])[0]

    def can_evict(self, pod):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        path = f"/api/v1/namespaces/roost/pods/{pod}/eviction?dryRun=All"
        output = self.kubectl(
            "create", "--raw", path, "-f", "-", input=json.dumps(eviction), check=False
        )
        assert "Success" in output or "disruption budget" in output, output
        return "Success" in output

    def shell(self, script):
        command = ["bash", "-euo", "pipefail", "-c", STRICT_KUBECTL + script]
        return run(*command, cwd=self.home, env=self.environment, timeout=900)

    def follow(self, blocks):
        run_blocks(blocks, self.shell)

    def kubectl(self, *arguments, **options):
        return self.cluster.kubectl("-n", "roost", *arguments, **options).stdout

    def kvctl(self, pod, *arguments):
        return self.kubectl("exec", pod, "--", "kvctl", *arguments, stderr=None)


def build_archives():
    """Returns the files of the image under both of its names, and of the pods' sandbox image."""
    images.create_base_images()
    images.build_from_package("roost")
    sandbox = images.buildah("from", "--pull-never", images.debian_image())
    images.buildah("config", "--entrypoint", '["sleep", "infinity"]', sandbox)
    images.buildah("commit", "--quiet", sandbox, "pause")
    archives = []
    for image, name in ("roost", IMAGE), ("roost", NEW_IMAGE), ("pause", "localhost/pause:1"):
        archives.append(Path(f"image{len(archives)}.tar").resolve())
        images.buildah("push", "--quiet", image, f"docker-archive:{archives[-1]}:{name}")
    return archives


@pytest.mark.requires(*PROGRAMS)
def test_kubernetes_guide():
    images.use_private_storage(configuration("containers.conf"))
    step("build the image")
    archives = build_archives()
    images.use_private_network()
    sections = read_sections("CONTAINERS.md")
    del sections["Docker Compose"]
    step("start the cluster")
    with Cluster(Path("cluster").resolve()) as cluster:
        cluster.start(worker_count=5, archives=archives)
        walkthrough = Walkthrough(cluster, Path("home").resolve(), sections)
        for title, blocks in sections.items():
            step(title)
            getattr(walkthrough, title.lower().replace(" ", "_"))(blocks)
            walkthrough.check_writes()
            walkthrough.check_no_restarts()
