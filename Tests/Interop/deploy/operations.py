#!/usr/bin/env python3
"""Follows Docs/operations/OPERATING.md in order, on four containers that run systemd.

usage: operations.py DEBIAN_ROOT BIN_DIR

DEBIAN_ROOT is the root file system that `.ci/run deploy` creates. Needs root and systemd-nspawn.
"""

import json
import math
import os
import re
import shlex
import shutil
import ssl
import sys
import time

from guide import Block, read_sections, run_blocks
from machines import PATH, ROOT, Machine, Network, isolate, run, step, wait_until
from writer import Writer, request, tls_context

HOSTS = ["node1", "node2", "node3"]
SETUP_SECTIONS = ["Install the package", "Start a secure cluster"]
MAX_SETUP_COMMANDS = 10


class Walkthrough:
    """Has a method for each section, which stages its failure, runs it, and checks the result."""

    def __init__(self, network, bin_dir):
        self.network, self.bin_dir = network, bin_dir
        self.admin = Machine(network, "admin")
        self.servers = {}
        self.provision(HOSTS)
        self.setup_dir = self.admin.path("/root/roost-setup")
        self.writer = None

    def install_the_package(self, blocks):
        # Only the real machine has the checkout and the packaging tools.
        environment = {"PATH": PATH, "HOME": self.admin.path("/root"),
                       "ROOST_BIN_DIR": self.bin_dir, "DPKG_DEB_COMPRESSOR_TYPE": "none"}
        run_blocks(blocks[:1], lambda script: run("bash", "-ec", script, cwd=ROOT, env=environment))
        self.follow(blocks[1:])
        depends = self.output("dpkg-query --show --showformat='${Depends}' roost")
        assert re.search(r"libc6 \(>= 2\.\d+\).*libssl3", depends), depends
        for page, text in (("kvd", "--data-dir"), ("kvctl", "KVCTL BACKUP")):
            manual = self.output(f"man --warnings {page}")
            assert text in manual and "warning:" not in manual, manual
        self.output(". /usr/share/bash-completion/completions/kvctl; complete -p kvctl")
        assert self.output("systemd-analyze verify roost.service") == ""
        self.output("kvd --config /usr/share/roost/roost.conf --check-config")

    def start_a_secure_cluster(self, blocks):
        self.follow(blocks)
        for server in self.servers.values():
            assert server.shell("ps -o user= -C kvd").stdout == "roost\n"
            assert server.shell("runuser -u nobody cat /etc/roost/node.key", check=False).returncode
        assert request("node1", tls_context(self.setup_dir), "GET", "/v1/keys/a")[0] == 403
        self.output("kvctl setup --client stranger")
        self.check_authentication()

    def add_users(self, blocks):
        self.follow(blocks)
        context = tls_context(self.setup_dir, "billing")
        assert request("node2", context, "PUT", "/v1/keys/invoices/1", "x")[0] == 403
        self.writer = Writer(HOSTS, context, "orders/")

    def monitor_the_cluster(self, blocks):
        self.follow(blocks)
        self.wait_for_scrapes()
        assert self.query('ALERTS{alertstate="firing"}') == []

    def take_a_backup(self, blocks):
        self.follow(blocks)
        self.output(r"sed -i 's/^0 \* /* * /' /etc/cron.d/roost-backup")
        wait_until("cron has taken a backup", self.last_backup_time)

    def replace_a_member(self, blocks):
        self.output("kvctl member lead 2")
        server = self.servers["node2"]
        server.kill()
        shutil.rmtree(server.path("/var/lib/roost"))
        server.boot()
        self.wait_for_alert('alertname="RoostMemberAwaitingReplacement",member="2"')
        self.writer.wait_for_progress()
        self.follow(blocks)
        wait_until("the alert has cleared", lambda: self.query('ALERTS{alertstate="firing"}') == [])
        self.check_fault_tolerance("node1")

    def rotate_certificates(self, blocks):
        pids = self.pids()
        old_certificates = {host: ssl.get_server_certificate((host, 7401)) for host in HOSTS}
        self.follow(blocks)
        self.writer.context = tls_context(self.setup_dir, "billing")
        for host in HOSTS:
            new = (self.setup_dir / f"hosts/{host}/node.pem").read_text()
            assert new != old_certificates[host]
            wait_until(f"{host} serves its new certificate",
                       lambda: ssl.get_server_certificate((host, 7401)) == new)
        assert self.pids() == pids, "a node restarted"
        self.output("""cmp roost-setup/clients/prometheus.pem /etc/prometheus/roost/prometheus.pem
            cmp roost-setup/clients/backup.pem /etc/roost-backup/backup.pem""")

    def upgrade(self, blocks):
        self.output("""cp roost.deb old.deb
            dpkg-deb --raw-extract old.deb new
            sed -i '/^Version:/s/$/+new/' new/DEBIAN/control
            dpkg-deb -Znone --build new new.deb""")
        hold, restart, finish = blocks
        # Upgrade, roll back, and upgrade again.
        for package, steps in (("new", [hold, restart]), ("old", [restart]),
                               ("new", [restart, finish])):
            self.output(f"cp {package}.deb roost.deb")
            self.follow(steps)
            for server in self.servers.values():
                version = server.shell("dpkg-query --show roost").stdout
                assert ("+new" in version) == (package == "new"), version
                # The link ends in "(deleted)" while the previous binary is running.
                assert server.shell("readlink /proc/$(pidof kvd)/exe").stdout == "/usr/bin/kvd\n"

    def recover_from_quorum_loss(self, blocks):
        self.output("kvctl member lead 1")
        # A linearizable read shows that all earlier writes have reached the survivor.
        replicated = time.time()
        wait_until("node3 has caught up", lambda: self.is_ready("node3"))
        self.provision(["node1", "node2"])
        self.wait_for_alert('alertname="RoostNoLeader"')
        self.writer.allow_loss(replicated, time.time())
        assert request("node3", self.writer.context, "PUT", "/v1/keys/orders/x", "x")[0] != 200
        self.follow(blocks)
        self.output("kvctl backup check before-recovery.roost")
        self.check_authentication()
        self.check_fault_tolerance("node3")

    def restore_a_backup(self, blocks):
        for servers_are_lost in (True, False):
            started = self.wait_for_next_backup()
            finished = time.time()
            self.writer.wait_for_progress()
            if servers_are_lost:
                self.provision(HOSTS)
            # The old cluster acknowledges writes until the second block has stopped it.
            marked = [*blocks[:2], Block("date +%s.%N\n", ""), *blocks[2:]]
            stopped = float(self.follow(marked)[2])
            self.writer.allow_loss(started, stopped)
            missing = self.check_writes()
            assert any(write.acknowledged > finished for write in missing), "nothing was restored"
            self.check_authentication()
            self.check_fault_tolerance("node2")

    def remove_package(self):
        server = self.servers["node1"]
        server.shell("""apt-get purge -y roost
            test -z "$(pidof kvd)" -a -f /var/lib/roost/identity -a -f /etc/roost/node.key""")

    def provision(self, hosts):
        """Destroys the hosts' machines, if any, and boots new ones."""
        for host in set(hosts) & set(self.servers):
            self.servers[host].kill()
        for host in hosts:
            self.servers[host] = Machine(self.network, host, disabled_services=["prometheus"])

    def follow(self, blocks):
        """Runs blocks in a terminal, because the guide shows kvctl's output for terminals."""
        def run_in_terminal(script):
            command = shlex.quote(shlex.join(["bash", "-euo", "pipefail", "-c", script]))
            return self.admin.shell(f"TERM=dumb NO_COLOR=1 script -qec {command} /dev/null")

        return run_blocks(blocks, run_in_terminal)

    def output(self, script):
        return self.admin.shell(script).stdout

    def pids(self):
        return [server.shell("pidof kvd").stdout for server in self.servers.values()]

    def is_ready(self, host):
        return request(host, tls_context(self.setup_dir), "GET", "/readyz")[0] == 200

    def query(self, expression):
        """Returns the result of a PromQL query, or None if Prometheus is unavailable."""
        result = self.admin.execute("curl", "-sf", "--data-urlencode", f"query={expression}",
                                    "http://localhost:9090/api/v1/query", check=False)
        return None if result.returncode else json.loads(result.stdout)["data"]["result"]

    def wait_for_alert(self, labels):
        wait_until(f"{labels} fires", lambda: self.query(f'ALERTS{{alertstate="firing",{labels}}}'))

    def wait_for_scrapes(self):
        expression = f"timestamp(roost_has_leader) > {time.time()} and roost_has_leader == 1"
        wait_until("all nodes are scraped", lambda: len(self.query(expression) or []) == 3)

    def last_backup_time(self):
        backups = self.admin.path("/var/backups/roost").glob("*.roost")
        return max((path.stat().st_mtime for path in backups), default=0)

    def wait_for_next_backup(self):
        """Lets cron take one more backup, and returns a time before that backup started."""
        def is_idle():
            return self.admin.shell("pgrep --euid backup", check=False).returncode != 0

        self.output("systemctl start cron")
        wait_until("no backup is running", is_idle)
        next_minute = math.ceil(time.time() / 60) * 60
        wait_until("cron has taken a backup", lambda: self.last_backup_time() > next_minute)
        self.output("systemctl stop cron")
        return next_minute

    def check_authentication(self):
        context = tls_context(self.setup_dir, "stranger")
        status, body = request("node1", context, "GET", "/v1/keys/a")
        assert status in (401, 403), f"a certificate without a user got {status} {body}"

    def check_no_crashes(self):
        """Checks that systemd hasn't hidden a crash by restarting a node."""
        for server in self.servers.values():
            log = server.shell("journalctl --unit roost").stdout
            assert "Failed with result" not in log, log

    def check_writes(self):
        for host in HOSTS:
            wait_until(f"{host} is ready", lambda: self.is_ready(host))
            command = f"kvctl get -r orders/ --endpoints {host} --timeout 1m"
            missing = self.writer.check(lambda: self.output(command))
        return missing

    def check_fault_tolerance(self, host):
        """Checks that the other members are a quorum, and that the node returns after a reboot."""
        self.servers[host].kill()
        self.writer.wait_for_progress()
        self.servers[host].boot()
        wait_until(f"{host} is ready", lambda: self.is_ready(host))


def main():
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    isolate()
    base, bin_dir = map(os.path.abspath, sys.argv[1:])
    sections = read_sections("OPERATING.md")
    assert list(sections)[:2] == SETUP_SECTIONS and list(sections)[-1] == "Restore a backup"
    count = sum(block.count_commands() for title in SETUP_SECTIONS for block in sections[title])
    assert count <= MAX_SETUP_COMMANDS, f"secure setup takes {count} commands"

    with Network(base, ["admin", *HOSTS], bin_dir) as network:
        walkthrough = Walkthrough(network, bin_dir)
        for title, blocks in sections.items():
            step(title)
            getattr(walkthrough, title.lower().replace(" ", "_"))(blocks)
            walkthrough.check_no_crashes()
            missing = walkthrough.check_writes() if walkthrough.writer else []
        walkthrough.wait_for_scrapes()
        walkthrough.remove_package()
        step(f"passed: setup took {count} commands; of {len(walkthrough.writer.writes)} "
             f"acknowledged writes, the {len(missing)} missing ones were not promised")


if __name__ == "__main__":
    main()
