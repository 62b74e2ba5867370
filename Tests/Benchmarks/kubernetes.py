#!/usr/bin/env python3
"""Runs kube-apiserver on a three-node Roost or etcd cluster, and reports what the store used.

Each run creates the objects, restarts the API server, and kills the store's leader three times
while clients write. It fails if an acknowledged object is missing afterward. All traffic stays on
loopback and uses mutual TLS with certificates from kubeadm.

kube-apiserver and kubeadm are in conda-forge's kubernetes-server package.
"""
import argparse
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

ROOT = Path(__file__).resolve().parents[2]
BIN = Path(os.environ.get("ROOST_BIN", ROOT / ".build/release"))
MEMBERS = (1, 2, 3)
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
METADATA_ONLY = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"


def wait_for(description, condition, timeout=600):
    """Polls `condition`, ignoring connection errors, and returns its first true result."""
    deadline = time.monotonic() + timeout
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except (OSError, http.client.HTTPException):
            pass
        time.sleep(0.2)
    raise TimeoutError(f"timed out waiting for {description}")


def spawn(log, command):
    with open(log, "a") as output:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)


def create_certificates(options, directory):
    kubeadm = options.kube_bin / "kubeadm"
    version = subprocess.check_output([kubeadm, "version", "-o", "short"], text=True)
    api = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
    documents = [
        # kubeadm rejects a loopback address here. This one only appears in the certificates.
        {**api, "kind": "InitConfiguration", "localAPIEndpoint": {"advertiseAddress": "192.0.2.1"},
         "nodeRegistration": {"name": "control-plane"}},
        {**api, "kind": "ClusterConfiguration", "kubernetesVersion": version.strip().split("-")[0],
         "certificatesDir": str(directory / "pki"), "apiServer": {"certSANs": ["127.0.0.1"]}},
    ]
    config = directory / "kubeadm.yaml"
    config.write_text("\n---\n".join(map(json.dumps, documents)))
    subprocess.run([kubeadm, "init", "phase", "certs", "all", "--config", config], check=True,
                   stdout=subprocess.DEVNULL)
    return directory / "pki"


class Store:
    """Three members of Roost or etcd, with their total CPU time and largest resident size."""

    def __init__(self, system, options, directory, pki):
        self.system, self.options, self.directory, self.pki = system, options, directory, pki
        self.processes = {}
        self.cpu_seconds = self.peak_mebibytes = 0
        self.urls = [f"https://127.0.0.1:{options.port + member}" for member in MEMBERS]
        self.tls = ssl.create_default_context(cafile=pki / "etcd/ca.crt")
        self.tls.load_cert_chain(pki / "apiserver-etcd-client.crt", pki / "apiserver-etcd-client.key")

    def start(self, member):
        data = self.directory / f"member{member}"
        ca, certificate, key = (self.pki / "etcd" / name for name in ("ca.crt", "peer.crt", "peer.key"))
        port = self.options.port
        if self.system == "roost":
            command = [
                self.options.kvd, "--id", str(member), "--cluster-id", "8b", "--data-dir", data,
                "--peers", ",".join(f"{n}=127.0.0.1:{port + n}" for n in MEMBERS), "--tls-ca", ca,
                "--tls-certificate", certificate, "--tls-key", key, "--tls-clients", "require",
            ] + ([] if data.exists() else ["--bootstrap"])
        else:
            peers = {n: f"https://127.0.0.1:{port + 10 + n}" for n in MEMBERS}
            command = [
                self.options.etcd, f"--name=m{member}", f"--data-dir={data}",
                "--initial-cluster=" + ",".join(f"m{n}={url}" for n, url in peers.items()),
                f"--listen-peer-urls={peers[member]}", f"--initial-advertise-peer-urls={peers[member]}",
                f"--listen-client-urls={self.urls[member - 1]}",
                f"--advertise-client-urls={self.urls[member - 1]}",
                # These are the settings that kubeadm uses.
                "--snapshot-count=10000", "--experimental-watch-progress-notify-interval=5s",
            ]
            for prefix in ("--", "--peer-"):
                command += [f"{prefix}trusted-ca-file={ca}", f"{prefix}cert-file={certificate}",
                            f"{prefix}key-file={key}", f"{prefix}client-cert-auth"]
        self.processes[member] = spawn(self.directory / f"member{member}.log", command)

    def kill(self, member):
        process = self.processes.pop(member)
        assert process.poll() is None, f"member {member} exited with status {process.returncode}"
        process.kill()
        _, _, usage = os.wait4(process.pid, 0)
        self.cpu_seconds += usage.ru_utime + usage.ru_stime
        self.peak_mebibytes = max(self.peak_mebibytes, usage.ru_maxrss / 1024)

    def call(self, member, method, request):
        """Calls the JSON gateway, and returns the response or `None` if the call failed."""
        connection = http.client.HTTPSConnection(
            "127.0.0.1", self.options.port + member, context=self.tls, timeout=10)
        try:
            connection.request("POST", f"/v3/{method}", json.dumps(request))
            response = connection.getresponse()
            return json.load(response) if response.status == 200 else None
        finally:
            connection.close()

    def wait_until_ready(self):
        for member in MEMBERS:
            wait_for(f"member {member}", lambda: self.call(member, "kv/range", {"key": "AA=="}))

    def leader(self):
        for member in MEMBERS:
            status = self.call(member, "maintenance/status", {})
            if status and status.get("leader") == status["header"]["member_id"]:
                return member
        return None


class APIServer:
    def __init__(self, store):
        self.store, self.process = store, None
        self.port = store.options.port + 20
        self.token = secrets.token_hex(16)
        self.tls = ssl.create_default_context(cafile=store.pki / "ca.crt")
        self.local = threading.local()

    def start(self):
        """Starts the server and waits until it is ready."""
        store, pki = self.store, self.store.pki
        tokens = store.directory / "tokens.csv"
        tokens.write_text(f"{self.token},admin,1,system:masters\n")
        self.process = spawn(store.directory / "apiserver.log", [
            store.options.kube_bin / "kube-apiserver", "--etcd-servers=" + ",".join(store.urls),
            f"--etcd-cafile={pki}/etcd/ca.crt", f"--etcd-certfile={pki}/apiserver-etcd-client.crt",
            f"--etcd-keyfile={pki}/apiserver-etcd-client.key", f"--secure-port={self.port}",
            "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.96.0.0/16",
            f"--tls-cert-file={pki}/apiserver.crt", f"--tls-private-key-file={pki}/apiserver.key",
            f"--token-auth-file={tokens}", "--authorization-mode=RBAC",
            "--service-account-issuer=https://localhost", f"--service-account-key-file={pki}/sa.pub",
            f"--service-account-signing-key-file={pki}/sa.key",
        ])

        def is_ready():
            assert self.process.poll() is None, "kube-apiserver exited"
            return self.request("GET", "/readyz")[0] == 200

        wait_for("kube-apiserver", is_ready)
        # The server reports that it is ready before it has filled the cache of every resource.
        wait_for("the cache", lambda: self.request("GET", f"{CONFIG_MAPS}?watch=1&timeoutSeconds=1"
                                                   "&fieldSelector=metadata.name=none")[0] == 200)

    def stop(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def request(self, method, path, body=None, accept="application/json"):
        """Sends a request on this thread's connection, and returns the status and body."""
        if not hasattr(self.local, "connection"):
            self.local.connection = http.client.HTTPSConnection(
                "127.0.0.1", self.port, context=self.tls, timeout=120)
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json",
                   "Accept": accept}
        try:
            self.local.connection.request(method, path, body, headers)
            response = self.local.connection.getresponse()
            return response.status, response.read()
        except (OSError, http.client.HTTPException):
            self.local.connection.close()
            raise

    def create(self, name, size):
        body = json.dumps({"metadata": {"name": name}, "data": {"x": secrets.token_hex(size // 2)}})
        return self.request("POST", CONFIG_MAPS, body.encode(), "application/vnd.kubernetes.protobuf")

    def list_names(self):
        names, token = set(), ""
        while True:
            status, body = self.request(
                "GET", f"{CONFIG_MAPS}?limit=5000&continue={token}", accept=METADATA_ONLY)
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

    wait_for("the default namespace", lambda: server.request("GET", "/api/v1/namespaces/default")[0] == 200)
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
                leader = wait_for("a leader", store.leader)
                store.kill(leader)
                target = len(acknowledged) + 100
                wait_for("writes to resume", lambda: len(acknowledged) >= target)
                store.start(leader)
                store.wait_until_ready()
        finally:
            done.set()
    for writer in writers:
        writer.result()
    return set(acknowledged)


def run(system, options, directory, pki):
    """Runs the workload on one system and returns its measurements."""
    directory.mkdir()
    store = Store(system, options, directory, pki)
    server = APIServer(store)
    try:
        for member in MEMBERS:
            store.start(member)
        store.wait_until_ready()
        server.start()
        start = time.monotonic()
        expected = fill(server, options)
        filled = time.monotonic()
        server.stop()
        server.start()
        restarted = time.monotonic()
        expected |= kill_leaders_during_writes(server, store, options)
        missing = expected - server.list_names()
        assert not missing, f"{len(missing)} acknowledged objects are missing, such as {min(missing)}"
        for member in MEMBERS:
            store.kill(member)
    except BaseException:
        for log in sorted(directory.glob("*.log")):
            print(f"== {log.name}", *log.read_text(errors="replace").splitlines()[-10:], sep="\n")
        raise
    finally:
        server.stop()
        for process in store.processes.values():
            process.kill()
            process.wait()
    return filled - start, restarted - filled, store.cpu_seconds, store.peak_mebibytes


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kube-bin", type=Path, required=True, help="the Kubernetes binaries")
    parser.add_argument("--systems", nargs="+", choices=["roost", "etcd"], default=["roost", "etcd"])
    parser.add_argument("--objects", type=int, default=100_000)
    parser.add_argument("--size", type=int, default=5000, help="bytes of data in each object")
    parser.add_argument("--kvd", default=BIN / "kvd")
    parser.add_argument("--etcd", default="etcd")
    parser.add_argument("--port", type=int, default=19600, help="the first of 21 free ports")
    options = parser.parse_args()
    rows = []
    with tempfile.TemporaryDirectory() as directory:
        pki = create_certificates(options, Path(directory))
        for system in options.systems:
            print(system, flush=True)
            rows.append((system, *run(system, options, Path(directory, system), pki)))
    print("| Store | Create (s) | API server restart (s) | Store CPU time (s) | Peak per node (MiB) |")
    print("| --- | --- | --- | --- | --- |")
    for system, *values in rows:
        print(f"| {system} |", " | ".join(f"{value:.0f}" for value in values), "|")


if __name__ == "__main__":
    main()
