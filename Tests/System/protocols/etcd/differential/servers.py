"""Gives etcd and a Roost cluster the same settings and users, and connects to them."""

from support.etcd_client import TIMEOUT, Client
from support.programs import run

# The only keys that the ordinary user may read and write.
PREFIX = b"app/"
# The limits are above Roost's, so that etcd accepts every request that Roost does.
ETCD_FLAGS = [
    "--max-txn-ops",
    100_000,
    "--max-request-bytes",
    3 << 20,
    "--quota-backend-bytes",
    8 << 30,
    "--auth-token-ttl",
    86_400,
    "--bcrypt-cost",
    4,
    "--logger",
    "zap",
    "--log-level",
    "error",
    "--unsafe-no-fsync",
]


class Servers:
    """`etcd` and `etcd_admin` are clients. `roost` and `roost_admin` have one client per node.

    A serializable read or a new watch depends on what its node has applied, so the clients avoid
    the load balancer.
    """

    def __init__(self, etcd, roost, uses_auth):
        self.uses_auth = uses_auth
        self.etcd_version = etcd.call(0, "maintenance/status")["version"]
        self.is_etcd_current = [*map(int, self.etcd_version.split(".")[:2])] >= [3, 7]
        # As in etcd, only clients may compact the history.
        roost.kvctl("setting", "set", "history-retention", "24h")
        roost.kvctl("setting", "set", "history-size", "4GiB")
        if uses_auth:
            self.enable_etcd_auth(etcd)
            self.enable_roost_auth(roost)
        else:
            self.etcd = self.etcd_admin = Client(etcd.ports[0])
            self.roost = self.roost_admin = self.connect(roost, roost.access())

    @staticmethod
    def connect(roost, access):
        return [Client(port, access.user, access.token, access.ca) for port in roost.ports]

    def close(self):
        for client in self.etcd, self.etcd_admin, *self.roost, *self.roost_admin:
            client.channel.close()

    def enable_etcd_auth(self, etcd):
        def etcdctl(*arguments):
            timeouts = f"--dial-timeout={TIMEOUT}s", f"--command-timeout={TIMEOUT}s"
            run("etcdctl", "--endpoints", etcd.endpoints[0], *timeouts, *arguments, timeout=None)

        for user in "root", "app":
            etcdctl("user", "add", f"{user}:secret")
            etcdctl("role", "add", user)
            etcdctl("user", "grant-role", user, user)
        etcdctl("role", "grant-permission", "app", "--prefix", "readwrite", PREFIX.decode())
        etcdctl("auth", "enable")
        self.etcd_admin, self.etcd = (
            Client(etcd.ports[0], user, "secret") for user in ("root", "app")
        )

    def enable_roost_auth(self, roost):
        self.roost_admin = self.connect(roost, roost.user_access("root", "admin"))
        self.roost = self.connect(roost, roost.user_access("limited", f"write {PREFIX.decode()}"))
