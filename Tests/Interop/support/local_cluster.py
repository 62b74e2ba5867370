"""Runs an isolated local cluster for the Python tests, using cluster.sh."""

import http.client
import json
import os
import shutil
import subprocess
import tempfile
import urllib.parse
from pathlib import Path

from node_processes import ROOT, wait_until


class Cluster:
    """A context manager that starts a three-node cluster and deletes it on exit.

    The cluster runs the release build, or the programs in ROOST_BIN_DIR.
    """

    def __init__(self, name, port):
        self.flags = ["--name", name, "--port", str(port), "--release"]
        self.bin_dir = Path(os.environ.get("ROOST_BIN_DIR") or ROOT / ".build/release").resolve()
        self.port = port

    def __enter__(self):
        self.home = tempfile.mkdtemp()
        self.start_output = self.run("start", "3")
        return self

    def __exit__(self, exc_type, exc_value, traceback):
        if exc_type:
            print(self.run("logs")[-4000:])
        self.run("clean")
        shutil.rmtree(self.home, ignore_errors=True)

    def run(self, *args):
        """Runs cluster.sh and returns its combined stdout and stderr."""
        environment = {**os.environ, "ROOST_HOME": self.home}
        result = subprocess.run(
            [ROOT / "cluster.sh", *args, *self.flags],
            env=environment,
            text=True,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        if result.returncode:
            raise RuntimeError(f"cluster.sh {' '.join(args)}: {result.stdout}")
        return result.stdout

    def pid(self, node):
        """Returns the process ID that cluster.sh recorded for a node."""
        name = self.flags[1]
        return int((Path(self.home) / name / f"n{node}" / "pid").read_text().split()[0])

    def connect(self, node=1, timeout=120):
        return http.client.HTTPConnection("127.0.0.1", self.port + node - 1, timeout=timeout)

    def request(self, method, path, body=None, node=1, timeout=120):
        """Sends a request on a new connection and returns the status code and body."""
        connection = self.connect(node, timeout)
        try:
            connection.request(method, path, body.encode() if isinstance(body, str) else body)
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    def leader(self):
        """Returns the leader's ID, which a node that just restarted may not know yet."""

        def find():
            status, body = self.request("GET", "/v1/status")
            assert status == 200, body
            return json.loads(body)["leader"]

        return wait_until(find, "a leader")

    def put(self, key, value):
        """Stores a value under a key, which may contain arbitrary bytes."""
        status, body = self.request("PUT", "/v1/keys/" + urllib.parse.quote(key), value)
        if status != 200:
            raise RuntimeError(f"PUT {key}: {status} {body}")
