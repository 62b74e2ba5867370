"""Starts etcd and a three-node Roost cluster on loopback."""

import contextlib
import subprocess

from node_processes import ENVIRONMENT, STABLE_LEADER, EtcdCluster, RoostCluster

from .api import TIMEOUT, Client

# The only keys that the ordinary user may read and write.
PREFIX = b"app/"
NODE_COUNT = 3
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
    """`etcd` and `etcd_admin` are clients. `roost` and `roost_admin` have one client per node."""

    def __init__(self, options, etcd, roost):
        self.options = options
        self.etcd_version = etcd.call(0, "maintenance/status")["version"]
        self.is_etcd_current = [*map(int, self.etcd_version.split(".")[:2])] >= [3, 7]
        # As in etcd, only clients may compact the history.
        roost.kvctl("setting", "set", "history-retention", "24h")
        roost.kvctl("setting", "set", "history-size", "4GiB")
        if options.auth:
            self.enable_etcd_auth(etcd)
            self.enable_roost_auth(roost)
        else:
            self.etcd = self.etcd_admin = Client(etcd.ports[0])
            self.roost = self.roost_admin = [Client(port) for port in roost.ports]

    def enable_etcd_auth(self, etcd):
        def etcdctl(*arguments):
            command = [
                "etcdctl",
                "--endpoints",
                etcd.endpoints[0],
                f"--dial-timeout={TIMEOUT}s",
                f"--command-timeout={TIMEOUT}s",
                *arguments,
            ]
            subprocess.run(command, env=ENVIRONMENT, stdout=subprocess.DEVNULL, check=True)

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
        rules = {"root": "admin", "app": f"write {PREFIX.decode()}"}
        tokens = {user: roost.add_user(user, rule) for user, rule in rules.items()}
        roost.enable_auth()
        self.roost_admin, self.roost = (
            [Client(port, user, token) for port in roost.ports] for user, token in tokens.items()
        )


@contextlib.contextmanager
def start_servers(options):
    flags = [*STABLE_LEADER, *options.kvd_flags.split()]
    with (
        EtcdCluster(1, ETCD_FLAGS, options.etcd) as etcd,
        RoostCluster(NODE_COUNT, flags, options.bin) as roost,
    ):
        yield Servers(options, etcd, roost)
