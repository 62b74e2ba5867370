"""Follows Docs/operations/EMBEDDED.md in order, on containers that run systemd."""

import itertools
import re
import shutil
import time

import pytest

from support.node_processes import BIN, ROOT

from ..machines import Machine, Network, eventually, isolated, run, step
from .guide import read_sections, run_blocks
from .writer import Writer, request, tls_context

pytestmark = [pytest.mark.nightly, pytest.mark.root]

HOSTS = ["node1", "node2", "node3"]


class Walkthrough:
    """Has a method for each section, which stages its failure, runs it, and checks the result."""

    def __init__(self, network):
        self.network, self.servers = network, {}
        self.admin = Machine(network, "admin", disabled_services=["prometheus"])
        shutil.copy(BIN / "kvctl", self.admin.path("/usr/bin"))
        self.provision(HOSTS)
        self.setup_dir = self.admin.path("/root/roost-setup")
        # The shell functions that the page has defined so far.
        self.functions = ""
        self.order_ids, self.paid_ids = itertools.count(2), []

    def set_up_three_hosts(self, blocks):
        # Only the real machine has the checkout. The compiler keeps its usual home directory.
        build = blocks[0].replacing(" ~", f" {self.admin.path('/root')}")
        run_blocks([build], lambda script: run("bash", "-ec", script, cwd=ROOT, timeout=3600))
        self.follow(*blocks[1:])
        for server in self.servers.values():
            assert server.shell("ps -o user= -C shop").stdout == "shop\n"
        assert request("node1", tls_context(self.setup_dir), "GET", "/v1/keys/report")[0] == 401
        self.writer = Writer(HOSTS, tls_context(self.setup_dir, "admin"), "load/")

    def call_the_service(self, blocks):
        self.follow(*blocks)
        self.paid_ids.append(1)

    def deploy_a_new_command(self, blocks):
        function, deployment, rollback, finish = blocks
        for release, block in ("v2", deployment), ("v1", rollback):
            self.follow(function, block)
            for server in self.servers.values():
                assert f" {release} " in server.shell("ps -o args= -C shop").stdout
            assert "upgrade" in self.error("shop close")
            eventually("an order is paid", self.buy)
        self.follow(finish)
        assert "soldOut" in self.error("shop order 0")
        old = "runuser -u shop shop serve v1 /etc/roost/roost.conf /var/lib/shop"
        assert "version" in self.error(f"ssh node1 'systemctl stop shop && {old}'")
        self.output("ssh node1 systemctl start shop")

    def replace_a_host(self, blocks):
        self.provision(["node2"])
        self.wait_for_report()
        self.follow(*blocks)
        self.servers["node1"].kill()
        self.wait_for_report()
        self.servers["node1"].boot()

    def take_a_backup(self, blocks):
        self.backup_time = time.time()
        self.follow(*blocks)

    def restore_a_backup(self, blocks):
        self.output("kvctl put after-backup lost")
        self.follow(*blocks)
        self.writer.allow_loss(self.backup_time, time.time())
        assert "not found" in self.error("kvctl get after-backup")
        assert "soldOut" in self.error("shop order 0")

    def recover_from_quorum_loss(self, blocks):
        start = time.time()
        self.output("kvctl get report --endpoints node3")
        self.provision(["node1", "node2"])
        self.writer.allow_loss(start, time.time())
        self.follow(*blocks)
        assert "soldOut" in self.error("shop order 0")

    def provision(self, hosts):
        """Destroys the hosts' machines, if any, and boots new ones."""
        for host in set(hosts) & set(self.servers):
            self.servers[host].kill()
        for host in hosts:
            self.servers[host] = Machine(self.network, host, disabled_services=["prometheus"])

    def follow(self, *blocks):
        run_blocks(blocks, lambda script: self.admin.terminal(self.functions + script))
        self.functions += "".join(b.script for b in blocks if re.match(r"\w+\(\) {", b.script))

    def output(self, script):
        return self.admin.shell(self.functions + script).stdout

    def error(self, command):
        return self.output(f"! {command}")

    def buy(self):
        """Returns false if the order expired before its payment."""
        number = next(self.order_ids)
        if not self.output(f"shop order {number}; shop pay {number} || true"):
            self.paid_ids.append(number)
        return number in self.paid_ids

    def wait_for_report(self):
        """Waits for the singleton job to run again."""
        self.output("kvctl put report none --timeout 1m")
        eventually("a report is written", lambda: "says" in self.output("kvctl get report"))

    def check_service(self):
        for host, server in self.servers.items():
            context = tls_context(self.setup_dir)
            eventually(
                f"{host} is ready", lambda: request(host, context, "GET", "/readyz")[0] == 200
            )
            self.writer.check(lambda: self.output(f"kvctl get -r load/ --endpoints {host}"))
            # systemd must not have hidden a crash or a shutdown that timed out.
            log = server.shell("journalctl --unit shop").stdout
            assert "Failed with result" not in log, log
        self.wait_for_report()
        if self.paid_ids:
            shipped = re.findall(r"shipped (\d+)", self.output("shop audit"))
            assert sorted(map(int, shipped)) == self.paid_ids, shipped


@isolated()
@pytest.mark.requires("ssh-keygen", "swift")
def test_embedded_guide():
    with Network("debian", ["admin", *HOSTS]) as network:
        walkthrough = Walkthrough(network)
        for title, blocks in read_sections("EMBEDDED.md").items():
            step(title)
            getattr(walkthrough, title.lower().replace(" ", "_"))(blocks)
            walkthrough.check_service()
