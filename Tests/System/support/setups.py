"""The named setups in which the tests of protocols and clients run."""

import contextlib
import csv
import dataclasses
import http.client
import re
import socket
import ssl
from pathlib import Path
from typing import NamedTuple

from . import resp
from .node_processes import ENVIRONMENT, ROOT, RoostCluster, Servers

USER = "app"
# An ordinary user, who may use every key and lock and see the cluster's status.
USER_RULES = ("write", "lock", "monitor")


class Setup(NamedTuple):
    size: int
    # Whether clients use TLS and a token, and connect through a load balancer.
    is_production: bool = False


SETUPS = {"plain": Setup(3), "production": Setup(3, is_production=True), "single": Setup(1)}


@dataclasses.dataclass(frozen=True)
class Access:
    """What an application needs to reach a cluster, in the form that each client takes."""

    # Clients that take only one address use the first.
    endpoints: tuple[str, ...]
    bin_dir: Path
    # The application's directory. It has no saved cluster, so kvctl can't act as the admin.
    home: Path
    ca: Path | None = None
    user: str | None = None
    token_file: Path | None = None

    @property
    def endpoint(self):
        return self.endpoints[0]

    @property
    def address(self):
        host, port = self.endpoint.split(":")
        return host, int(port)

    @property
    def scheme(self):
        return "https" if self.ca else "http"

    @property
    def url(self):
        return f"{self.scheme}://{self.endpoint}"

    @property
    def token(self):
        return self.token_file and self.token_file.read_text().strip()

    @property
    def tls(self):
        """The context for a client's sockets, or None without TLS."""
        return self.ca and ssl.create_default_context(cafile=self.ca)

    @property
    def headers(self):
        return {"Authorization": f"Bearer {self.token}"} if self.token else {}

    @property
    def environment(self):
        """The variables that configure kvctl and the Python client."""
        variables = {
            "PATH": f"{self.bin_dir}:{ENVIRONMENT['PATH']}",
            "ROOST_HOME": self.home,
            "ROOST_ENDPOINTS": ",".join(self.endpoints),
            "ROOST_TLS_CA": self.ca,
            "ROOST_TOKEN_FILE": self.token_file,
        }
        return ENVIRONMENT | {name: str(value) for name, value in variables.items() if value}

    def http_connection(self, timeout=120):
        if self.ca:
            return http.client.HTTPSConnection(self.endpoint, timeout=timeout, context=self.tls)
        return http.client.HTTPConnection(self.endpoint, timeout=timeout)

    def request(self, method, path, body=None):
        """Sends an HTTP request on a new connection, and returns the status code and the body."""
        with contextlib.closing(self.http_connection()) as connection:
            body = body.encode() if isinstance(body, str) else body
            connection.request(method, path, body, self.headers)
            response = connection.getresponse()
            return response.status, response.read()

    def redis(self):
        """Returns a Redis connection, which has logged in if there is a user."""
        host, port = self.address
        connection = resp.Connection(port, host, self.tls)
        if self.token:
            connection.call("AUTH", self.user, self.token)
        return connection


class Balancer(Servers):
    """HAProxy, with the configuration in the operations guide but fixed addresses."""

    def __init__(self, backends, ca):
        super().__init__(1)
        guide = (ROOT / "Docs/operations/OPERATING.md").read_text()
        (text,) = re.findall(r"(?ms)^```haproxy\n(.*?)^```", guide)
        servers = (f"  server node{index} {backend}\n" for index, backend in enumerate(backends))
        for pattern, replacement in {
            r"  user .*\n  group .*\n": "",
            "/var/lib/haproxy": str(self.home),
            "/etc/haproxy/roost-ca.pem": str(ca),
            "bind :7401": f"bind {self.endpoints[0]}",
            "verifyhost nodes.example.com": "verifyhost roost.example",
            r"  server-template .*\n": "".join(servers),
        }.items():
            text, count = re.subn(pattern, replacement, text)
            assert count == 1, f"the guide's configuration must contain {pattern!r} once"
        (self.home / "haproxy.cfg").write_text(text)

    def command(self, index):
        return ["haproxy", "-db", "-f", self.home / "haproxy.cfg"]

    def is_ready(self, index):
        """Returns whether some node has passed its health check."""
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(str(self.home / "stats"))
            connection.sendall(b"show stat\n")
            return any(
                row["check_status"] == "L7OK" for row in csv.DictReader(connection.makefile())
            )


class SetupCluster(RoostCluster):
    """A cluster in a setup. Its own methods act as the admin, and `access` is for applications."""

    def __init__(self, setup, flags, **options):
        options = {"is_secure": setup.is_production, "can_partition": True} | options
        super().__init__(setup.size, flags, **options)
        self.client_flags, self.balancer = [], None
        self.is_production = setup.is_production
        self.base_access = Access(tuple(self.endpoints), self.bin_dir, self.home / "application")
        self.base_access.home.mkdir()

    def start_all(self):
        super().start_all()
        if self.is_production:
            self.base_access = dataclasses.replace(self.base_access, ca=self.tls.ca)
            self.base_access = self.user_access(USER, *USER_RULES)
            self.balancer = self.cleanup.enter_context(Balancer(self.endpoints, self.tls.ca))

    def access(self, index=0):
        """Returns the load balancer if there is one, or else all nodes, starting at an index."""
        endpoints = self.balancer.endpoints if self.balancer else self.endpoints
        index %= len(endpoints)
        rotated = (*endpoints[index:], *endpoints[:index])
        return dataclasses.replace(self.base_access, endpoints=rotated)

    def direct_access(self, *indexes):
        """Returns only these nodes, for a test that must know where its client is connected."""
        endpoints = tuple(self.endpoints[index] for index in indexes)
        return dataclasses.replace(self.base_access, endpoints=endpoints)

    def user_access(self, name, *rules, like=None):
        """Creates a user, and returns its access to the endpoints of `like` or of the setup.

        This enables authentication in a setup that lacks it.
        """
        token_file = self.base_access.home / f"{name}.token"
        token_file.touch(0o600)
        token_file.write_text(self.add_user(name, *rules))
        if not self.tls and not self.token:
            self.enable_auth()
        return dataclasses.replace(like or self.access(), user=name, token_file=token_file)

    def privileged_access(self, rule, like=None):
        """Returns an access with a rule that applications lack. Without auth, everyone has it."""
        access = like or self.access()
        return self.user_access("operator", rule, like=access) if access.token else access
