"""Runs an isolated cluster for the tests that use the HTTP API."""

import http.client
import json
import urllib.parse

from node_processes import STABLE_LEADER, RoostCluster, wait_until


class Cluster:
    """A context manager that runs three nodes, which it identifies by their member IDs."""

    def __init__(self, flags=STABLE_LEADER):
        self.nodes = RoostCluster(3, flags)
        self.bin_dir = self.nodes.bin_dir
        self.home = self.nodes.home

    def __enter__(self):
        self.nodes.__enter__()
        return self

    def __exit__(self, *exception):
        self.nodes.__exit__(*exception)

    def port(self, node):
        return self.nodes.ports[node - 1]

    def pid(self, node):
        return self.nodes.processes[node - 1].pid

    def restart(self, node):
        """Restarts a node, and waits until it accepts connections."""
        self.nodes.kill(node - 1)
        self.nodes.start(node - 1)
        wait_until(
            lambda: self.request("GET", "/livez", node=node), f"node {node}", ignoring=[OSError]
        )

    def connect(self, node=1, timeout=120):
        return http.client.HTTPConnection("127.0.0.1", self.port(node), timeout=timeout)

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
