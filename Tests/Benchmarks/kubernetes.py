#!/usr/bin/env python3
"""Runs kube-apiserver on a three-node Roost or etcd cluster, and reports what the store used.

Each run creates the objects, restarts the API server, and kills the store's leader three times
while clients write. It fails if an acknowledged object is missing afterward. All traffic stays on
loopback and uses mutual TLS with certificates from kubeadm.

kube-apiserver and kubeadm are in conda-forge's kubernetes-server package.
ROOST_BIN_DIR overrides the directory of Roost's programs, and etcd is found on the PATH.
"""

import argparse
import contextlib
import http.client
import itertools
import json
import os
import secrets
import ssl
import subprocess
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from support.node_processes import (
    REQUEST_ERRORS,
    EtcdCluster,
    RoostCluster,
    TLSFiles,
    free_port,
    spawn,
    wait_until,
)

TIMEOUT = 600
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
METADATA_ONLY = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"


def etcd_flags():
    """Returns the settings that kubeadm uses. etcd 3.6 renamed one of them."""
    usage = subprocess.run(["etcd", "--help"], capture_output=True, text=True).stdout
    prefix = "" if "--watch-progress-notify-interval" in usage else "experimental-"
    return ["--snapshot-count=10000", f"--{prefix}watch-progress-notify-interval=5s"]


def wait_for(description, condition):
    return wait_until(condition, description, TIMEOUT, ignoring=REQUEST_ERRORS)


def create_certificates(options, directory):
    kubeadm = options.kube_bin / "kubeadm"
    version = subprocess.check_output([kubeadm, "version", "-o", "short"], text=True)
    api = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
    documents = [
        # kubeadm rejects a loopback address here. This one only appears in the certificates.
        {
            **api,
            "kind": "InitConfiguration",
            "localAPIEndpoint": {"advertiseAddress": "192.0.2.1"},
            "nodeRegistration": {"name": "control-plane"},
        },
        {
            **api,
            "kind": "ClusterConfiguration",
            "kubernetesVersion": version.strip().split("-")[0],
            "certificatesDir": str(directory / "pki"),
            "apiServer": {"certSANs": ["127.0.0.1"]},
        },
    ]
    config = directory / "kubeadm.yaml"
    config.write_text("\n---\n".join(map(json.dumps, documents)))
    subprocess.run(
        [kubeadm, "init", "phase", "certs", "all", "--config", config],
        check=True,
        stdout=subprocess.DEVNULL,
    )
    return directory / "pki"


class Store:
    """A Roost or etcd cluster, with its members' total CPU time and largest resident size."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.cpu_seconds = self.peak_mebibytes = 0

    def kill(self, index):
        self.nodes.check_running()
        process = self.nodes.processes.pop(index)
        process.kill()
        _, _, usage = os.wait4(process.pid, 0)
        self.cpu_seconds += usage.ru_utime + usage.ru_stime
        self.peak_mebibytes = max(self.peak_mebibytes, usage.ru_maxrss / 1024)


class APIServer:
    def __init__(self, nodes, options, pki):
        self.nodes, self.options, self.pki = nodes, options, pki
        self.process, self.port = None, free_port()
        self.token = secrets.token_hex(16)
        self.tls = ssl.create_default_context(cafile=pki / "ca.crt")
        self.local = threading.local()

    def start(self):
        """Starts the server and waits until it is ready."""
        pki, urls = self.pki, [f"https://{endpoint}" for endpoint in self.nodes.endpoints]
        tokens = self.nodes.home / "tokens.csv"
        tokens.write_text(f"{self.token},admin,1,system:masters\n")
        command = [
            self.options.kube_bin / "kube-apiserver",
            "--etcd-servers=" + ",".join(urls),
            f"--etcd-cafile={pki}/etcd/ca.crt",
            f"--etcd-certfile={pki}/apiserver-etcd-client.crt",
            f"--etcd-keyfile={pki}/apiserver-etcd-client.key",
            f"--secure-port={self.port}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.96.0.0/16",
            f"--tls-cert-file={pki}/apiserver.crt",
            f"--tls-private-key-file={pki}/apiserver.key",
            f"--token-auth-file={tokens}",
            "--authorization-mode=RBAC",
            "--service-account-issuer=https://localhost",
            f"--service-account-key-file={pki}/sa.pub",
            f"--service-account-signing-key-file={pki}/sa.key",
        ]
        with open(self.nodes.home / "apiserver.log", "a") as log:
            self.process = spawn(command, stdout=log, stderr=log)

        def is_ready():
            assert self.process.poll() is None, "kube-apiserver exited"
            return self.request("GET", "/readyz")[0] == 200

        wait_for("kube-apiserver", is_ready)
        # The server reports that it is ready before it has filled the cache of every resource.
        wait_for(
            "the cache",
            lambda: (
                self.request(
                    "GET",
                    f"{CONFIG_MAPS}?watch=1&timeoutSeconds=1&fieldSelector=metadata.name=none",
                )[0]
                == 200
            ),
        )

    def close(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def request(self, method, path, body=None, accept="application/json"):
        """Sends a request on this thread's connection, and returns the status and body."""
        if not hasattr(self.local, "connection"):
            self.local.connection = http.client.HTTPSConnection(
                "127.0.0.1", self.port, context=self.tls, timeout=120
            )
        headers = {
            "Authorization": f"Bearer {self.token}",
            "Content-Type": "application/json",
            "Accept": accept,
        }
        try:
            self.local.connection.request(method, path, body, headers)
            response = self.local.connection.getresponse()
            return response.status, response.read()
        except REQUEST_ERRORS:
            self.local.connection.close()
            raise

    def create(self, name, size):
        body = json.dumps({"metadata": {"name": name}, "data": {"x": secrets.token_hex(size // 2)}})
        return self.request(
            "POST", CONFIG_MAPS, body.encode(), "application/vnd.kubernetes.protobuf"
        )

    def list_names(self):
        names, token = set(), ""
        while True:
            status, body = self.request(
                "GET", f"{CONFIG_MAPS}?limit=5000&continue={token}", accept=METADATA_ONLY
            )
            assert status == 200, body
            page = json.loads(body)
            names.update(item["metadata"]["name"] for item in page["items"])
            if not (token := page["metadata"].get("continue")):
                return names


def fill(server, options):
    def create(number):
        status, body = server.create(f"object-{number}", options.size)
        assert status == 201, body
        if number % 10_000 == 9_999:
            print(f"  created {number + 1} objects", flush=True)
        return f"object-{number}"

    wait_for(
        "the default namespace",
        lambda: server.request("GET", "/api/v1/namespaces/default")[0] == 200,
    )
    with ThreadPoolExecutor(32) as pool:
        return set(pool.map(create, range(options.objects)))


def kill_leaders_during_writes(server, store, options):
    """Returns the names of the objects whose creation was acknowledged."""
    numbers, acknowledged, done = itertools.count(), [], threading.Event()

    def write():
        while not done.wait(0.05):
            name = f"during-failover-{next(numbers)}"
            if server.create(name, options.size)[0] == 201:
                acknowledged.append(name)

    with ThreadPoolExecutor(4) as pool:
        writers = [pool.submit(write) for _ in range(4)]
        try:
            for _ in range(3):
                leader = store.nodes.leader()
                store.kill(leader)
                target = len(acknowledged) + 100
                wait_for("writes to resume", lambda: len(acknowledged) >= target)
                store.nodes.start(leader)
                store.nodes.wait_until_ready(TIMEOUT)
        finally:
            done.set()
    for writer in writers:
        writer.result()
    return set(acknowledged)


def run(system, options, pki):
    """Runs the workload on one system and returns its measurements."""
    tls = TLSFiles(*(pki / "etcd" / name for name in ("ca.crt", "peer.crt", "peer.key")))
    nodes = RoostCluster(tls=tls) if system == "roost" else EtcdCluster(3, etcd_flags(), tls=tls)
    store, server = Store(nodes), APIServer(nodes, options, pki)
    with nodes, contextlib.closing(server):
        server.start()
        start = time.monotonic()
        expected = fill(server, options)
        filled = time.monotonic()
        server.close()
        server.start()
        restarted = time.monotonic()
        expected |= kill_leaders_during_writes(server, store, options)
        missing = expected - server.list_names()
        assert not missing, (
            f"{len(missing)} acknowledged objects are missing, such as {min(missing)}"
        )
        for index in list(nodes.processes):
            store.kill(index)
    return filled - start, restarted - filled, store.cpu_seconds, store.peak_mebibytes


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kube-bin", type=Path, required=True, help="the Kubernetes binaries")
    parser.add_argument(
        "--systems", nargs="+", choices=["roost", "etcd"], default=["roost", "etcd"]
    )
    parser.add_argument("--objects", type=int, default=100_000)
    parser.add_argument("--size", type=int, default=5000, help="bytes of data in each object")
    options = parser.parse_args()
    rows = []
    with tempfile.TemporaryDirectory() as directory:
        pki = create_certificates(options, Path(directory))
        for system in options.systems:
            print(system, flush=True)
            rows.append((system, *run(system, options, pki)))
    print(
        "| Store | Create (s) | API server restart (s) | Store CPU time (s) | Peak per node (MiB) |"
    )
    print("| --- | --- | --- | --- | --- |")
    for system, *values in rows:
        print(f"| {system} |", " | ".join(f"{value:.0f}" for value in values), "|")


if __name__ == "__main__":
    main()
