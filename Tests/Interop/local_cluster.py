"""A cluster that cluster.sh starts for tests in Python, with ports and a folder of its own."""

import http.client
import os
import shutil
import subprocess
import tempfile
import urllib.parse
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


class Cluster:
    """Three nodes from `with` to the end of its block, whatever happens in it."""

    def __init__(self, name, port, build):
        self.words = ["--name", name, "--port", str(port)] + (["--debug"] if build == "debug" else [])
        self.programs = ROOT / ".build" / build
        self.port = port

    def __enter__(self):
        self.home = tempfile.mkdtemp()
        self.said = self.do("start", "3")
        return self

    def __exit__(self, kind, error, trace):
        if kind:
            print(self.do("logs")[-4000:])
        self.do("clean")
        shutil.rmtree(self.home, ignore_errors=True)

    def do(self, *words):
        """Runs cluster.sh and answers what it said."""
        environment = {**os.environ, "ROOST_HOME": self.home}
        run = subprocess.run(
            [ROOT / "cluster.sh", *words, *self.words], env=environment, text=True,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        if run.returncode:
            raise RuntimeError(f"cluster.sh {' '.join(words)}: {run.stdout}")
        return run.stdout

    def process(self, node):
        """The process of a node, as cluster.sh remembers it."""
        name = self.words[1]
        return int((Path(self.home) / name / f"n{node}" / "pid").read_text().split()[0])

    def connect(self, node=1, patience=10):
        return http.client.HTTPConnection("127.0.0.1", self.port + node - 1, timeout=patience)

    def ask(self, method, path, body=None, node=1, patience=10):
        """One request on a connection of its own; answers the status code and the body."""
        connection = self.connect(node, patience)
        try:
            connection.request(method, path, body.encode() if isinstance(body, str) else body)
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    def put(self, key, value):
        """Gives a key of any bytes a value."""
        status, said = self.ask("PUT", "/v1/keys/" + urllib.parse.quote(key), value)
        if status != 200:
            raise RuntimeError(f"PUT {key}: {status} {said}")
