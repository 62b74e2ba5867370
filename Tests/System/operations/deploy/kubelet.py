"""A stand-in for the scheduler, the kubelet, and the container runtime."""

import base64
import contextlib
import json
import os
import re
import shlex
import shutil
import signal
import ssl
import threading
import time
import traceback
from pathlib import Path

import pytest

from support.node_processes import BIN, ROOT

from ..machines import Container, eventually
from .writer import request


class Image:
    """The settings of the Dockerfile's last stage, with prebuilt binaries."""

    def __init__(self):
        stage = (ROOT / "Docs/deploy/Dockerfile").read_text().split("\nFROM ")[-1]
        self.entrypoint = json.loads(re.search(r"^ENTRYPOINT (.*)", stage, re.M)[1])
        self.environment = dict(re.findall(r"^ENV (\w+)=(.*)", stage, re.M))
        self.user = re.search(r"^USER (\d+):(\d+)", stage, re.M).groups()


class Workload(Container):
    """A container that runs one command from the image, unprivileged and with a read-only root."""

    def __init__(self, network, name, image, environment=None, user=None):
        super().__init__(network, name)
        uid, gid = user or image.user
        variables = {"PATH": "/usr/local/bin:/usr/bin", **image.environment, **(environment or {})}
        self.launcher = [
            "setpriv",
            f"--reuid={uid}",
            f"--regid={gid}",
            "--clear-groups",
            "--no-new-privs",
            "--bounding-set=-all",
            "env",
            "-i",
            *map("=".join, variables.items()),
        ]
        for program in ("kvd", "kvctl"):
            shutil.copy(BIN / program, self.path("/usr/local/bin"))

    def launch(self, command, mounts):
        """Starts the command. `mounts` maps each path to a source and whether it's writable."""
        binds = []
        for path, (source, is_writable) in mounts.items():
            self.path(path).mkdir(parents=True, exist_ok=True)
            binds.append(f"--bind{'' if is_writable else '-ro'}={source}:{path}")
        self.start("--read-only", "--tmpfs=/tmp:mode=0555", *binds, "--", *self.launcher, *command)


class Kubelet(threading.Thread):
    """Runs every pod in the namespace `roost`, and reports its status to the API server."""

    def __init__(self, network, image, kubectl):
        super().__init__(daemon=True)
        self.network, self.image, self.kubectl = network, image, kubectl
        self.workloads = {}
        self.claim_ids = {}
        self.is_live = {}
        self.is_stopping = False
        # Held while the pods are being synchronized.
        self.lock = threading.Lock()
        self.error = None
        # Unlike the error itself, a failure isn't caught by the main thread's retry loops.
        signal.signal(signal.SIGUSR1, lambda *_: pytest.fail(self.error))
        self.start()

    def run(self):
        try:
            while not self.is_stopping:
                with self.lock:
                    self.synchronize()
                time.sleep(0.5)
        except Exception:
            # Interrupt the main thread, which may be waiting for a pod.
            self.error = traceback.format_exc()
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    def stop(self):
        self.is_stopping = True
        self.join()

    def synchronize(self):
        items = json.loads(self.kubectl("get", "pods,secrets,services,pvc", "-o", "json"))["items"]
        pods, secrets, services, claims = (
            [item for item in items if item["kind"] == kind]
            for kind in ("Pod", "Secret", "Service", "PersistentVolumeClaim")
        )
        self.claim_ids = {claim["metadata"]["name"]: claim["metadata"]["uid"] for claim in claims}
        self.publish_names(pods, services)
        for pod in pods:
            if "deletionTimestamp" in pod["metadata"]:
                self.delete_pod(pod)
            elif "nodeName" not in pod["spec"]:
                self.schedule_pod(pod)
            else:
                mounts = self.mount_volumes(pod, secrets)
                if pod["metadata"]["uid"] not in self.workloads:
                    self.start_pod(pod, mounts)
                self.report_status(pod)

    def schedule_pod(self, pod):
        """Assigns a node, so that deleting the pod or its volume waits for the pod to stop."""
        name = pod["metadata"]["name"]
        binding = {"metadata": {"name": name}, "target": {"name": "node"}}
        path = f"/api/v1/namespaces/roost/pods/{name}/binding"
        # This fails if the pod was just deleted, which the next round handles.
        self.kubectl("create", "--raw", path, "-f", "-", input=json.dumps(binding), check=False)

    def delete_pod(self, pod):
        """Stops the pod's container, and then removes the pod from the API server."""
        if workload := self.workloads.pop(pod["metadata"]["uid"], None):
            self.is_live.pop(workload.name, None)
            if workload.is_running:
                os.kill(workload.init_pid(), signal.SIGTERM)
            assert workload.process.wait(timeout=120) == 0, workload.log()
        self.kubectl("delete", "pod", pod["metadata"]["name"], "--force", "--wait=false")

    def host(self, pod):
        """Returns the network host that a pod runs on."""
        return pod["spec"].get("hostname", "job")

    def publish_names(self, pods, services):
        """Resolves the names that cluster DNS would, which omits unready pods by default."""
        names = {}
        for service in services:
            spec, metadata = service["spec"], service["metadata"]
            for pod in pods:
                if (
                    spec["clusterIP"] == "None"
                    and pod["spec"].get("subdomain") == metadata["name"]
                    and spec["selector"].items() <= pod["metadata"]["labels"].items()
                    and (spec.get("publishNotReadyAddresses") or is_ready(pod))
                ):
                    name = f"{self.host(pod)}.{metadata['name']}.{metadata['namespace']}.svc"
                    names[name] = self.network.addresses[self.host(pod)]
        self.network.publish(names)

    def claim_dir(self, name):
        return self.network.directory / f"claim-{self.claim_ids[name]}"

    def mount_volumes(self, pod, secrets):
        spec = pod["spec"]
        volumes = {volume["name"]: volume for volume in spec["volumes"]}
        group = spec["securityContext"]["fsGroup"]
        mounts = {}
        for mount in spec["containers"][0]["volumeMounts"]:
            if source := volumes[mount["name"]].get("secret"):
                [secret] = [s for s in secrets if s["metadata"]["name"] == source["secretName"]]
                directory = self.network.directory / f"secret-{source['secretName']}"
                project_secret(secret, directory, source["defaultMode"], group)
            else:
                claim = volumes[mount["name"]]["persistentVolumeClaim"]["claimName"]
                directory = self.claim_dir(claim)
                if not directory.exists():
                    # A new ext4 volume belongs to root and isn't empty.
                    (directory / "lost+found").mkdir(parents=True)
                    os.chown(directory, 0, group)
                    directory.chmod(0o2775)
            mounts[mount["mountPath"]] = (directory, not mount.get("readOnly"))
        return mounts

    def start_pod(self, pod, mounts):
        [container], context = pod["spec"]["containers"], pod["spec"]["securityContext"]
        environment = {variable["name"]: variable["value"] for variable in container.get("env", [])}
        user = context["runAsUser"], context["runAsGroup"]
        workload = Workload(self.network, self.host(pod), self.image, environment, user)
        command = container.get("command", self.image.entrypoint) + container.get("args", [])
        workload.launch(command, mounts)
        self.workloads[pod["metadata"]["uid"]] = workload
        if pod["spec"]["restartPolicy"] == "Always":

            def has_started():
                assert workload.is_running, workload.log()
                pid = workload.init_pid()
                return pid and Path(f"/proc/{pid}").stat().st_uid == user[0] and pid

            pid = eventually(f"{workload.name} has started", has_started)
            enter = ["nsenter", "--all", "--root", f"--target={pid}", *workload.launcher]
            script = self.network.directory / f"exec-{workload.name}"
            script.write_text(f'exec {shlex.join(enter)} "$@"\n')

    def probe(self, pod, kind):
        """Sends a probe as the kubelet does: to the pod's address, with no certificate or CA."""
        [container] = pod["spec"]["containers"]
        get = container[kind]["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        assert (get["scheme"], ports[get["port"]]) == ("HTTPS", 7401)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.set_alpn_protocols(["http/1.1"])
        address = self.network.addresses[self.host(pod)]
        return request(address, context, "GET", get["path"])[0] == 200

    def report_status(self, pod):
        name, workload = pod["metadata"]["name"], self.workloads[pod["metadata"]["uid"]]
        phase, ready = "Running", False
        if pod["spec"]["restartPolicy"] == "Always":
            assert workload.is_running, f"{name} exited:\n{workload.log()}"
            self.is_live[name] = all(self.probe(pod, f"{k}Probe") for k in ("startup", "liveness"))
            ready = self.probe(pod, "readinessProbe")
        elif not workload.is_running:
            assert workload.process.returncode == 0, f"{name} failed:\n{workload.log()}"
            phase = "Succeeded"
        if (phase, ready) != (pod["status"]["phase"], is_ready(pod)):
            now = time.strftime("%FT%TZ", time.gmtime())
            condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": now}
            patch = {
                "metadata": {"uid": pod["metadata"]["uid"]},
                "status": {"phase": phase, "conditions": [condition]},
            }
            # This fails if the pod was just deleted, which the next round handles.
            self.kubectl(
                "patch", "pod", name, "--subresource=status", "-p", json.dumps(patch), check=False
            )


def is_ready(pod):
    conditions = pod["status"].get("conditions", [])
    return any((item["type"], item["status"]) == ("Ready", "True") for item in conditions)


def project_secret(secret, directory, mode, group):
    """Writes a secret as the kubelet does, behind a link that is replaced atomically."""
    version = directory / f"..{secret['metadata']['resourceVersion']}"
    if version.exists():
        return
    version.mkdir(parents=True)
    for name, data in secret["data"].items():
        (version / name).write_bytes(base64.b64decode(data))
        (version / name).chmod(mode)
        os.chown(version / name, 0, group)
        with contextlib.suppress(FileExistsError):
            (directory / name).symlink_to(f"..data/{name}")
    (directory / "..new").symlink_to(version.name)
    (directory / "..new").replace(directory / "..data")
