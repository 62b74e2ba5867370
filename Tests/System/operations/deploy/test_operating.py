"""Follows Docs/operations/OPERATING.md in order, on containers that run systemd."""

import json
import math
import re
import shutil
import ssl
import time

import pytest

from support.browser import expect, open_tab
from support.node_processes import BIN, ROOT

from ..machines import PATH, Machine, Network, eventually, isolated, run, step
from .guide import read_sections, run_blocks
from .writer import Writer, request, tls_context

pytestmark = [pytest.mark.nightly, pytest.mark.root]

INITIAL_HOSTS = ["node1", "node2", "node3"]
ADDED_HOSTS = ["node4", "node5"]
# The maximum number of commands in each procedure, and the sections that it consists of.
COMMAND_LIMITS = {
    "setup": (10, ["Install the package", "Start a secure cluster"]),
    "quorum recovery": (5, ["Recover from quorum loss"]),
    "restore": (5, ["Restore a backup"]),
}


def read_guide():
    """Returns the guide's sections. The first one links to INSTALL.md for building the package."""
    sections = read_sections("OPERATING.md")
    build, _ = read_sections("INSTALL.md")["Debian package"]
    sections["Install the package"].insert(0, build)
    return sections


class Walkthrough:
    """Has a method for each section, which stages its failure, runs it, and checks the result."""

    def __init__(self, network, sections):
        self.network, self.sections = network, sections
        self.hosts = list(INITIAL_HOSTS)
        self.admin = Machine(network, "admin")
        self.servers = {}
        self.provision(self.hosts)
        self.setup_dir = self.admin.path("/root/roost-setup")
        self.writer = None

    def install_the_package(self, blocks):
        # Only the real machine has the checkout and the packaging tools.
        environment = {
            "PATH": PATH,
            "HOME": self.admin.path("/root"),
            "ROOST_BIN_DIR": BIN,
            "DPKG_DEB_COMPRESSOR_TYPE": "none",
        }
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
        self.follow(blocks[:1])
        assert not any(map(self.is_ready, self.hosts)), "the nodes didn't wait"
        assert request("node1", tls_context(self.setup_dir), "GET", "/v1/status")[0] == 503
        self.follow(blocks[1:])
        assert self.admin.shell("kvctl init", check=False).returncode == 4
        for server in self.servers.values():
            assert server.shell("ps -o user= -C kvd").stdout == "roost\n"
            assert server.shell("runuser -u nobody cat /etc/roost/node.key", check=False).returncode
        assert request("node1", tls_context(self.setup_dir), "GET", "/v1/keys/a")[0] == 401
        self.output("kvctl setup --client stranger")
        self.check_authentication()

    def add_users(self, blocks):
        self.follow(blocks)
        context = tls_context(self.setup_dir, "billing")
        assert request("node2", context, "PUT", "/v1/keys/invoices/1", "x")[0] == 403
        self.writer = Writer(self.hosts, context, "orders/")

    def open_the_dashboard(self, blocks):
        eventually("the writer is past orders/17", lambda: len(self.writer.writes) > 17)
        value = self.output("kvctl get orders/17").strip()
        self.follow(blocks[:1])
        # The real machine is the workstation, because only it has Chromium.
        home = self.network.directory / "workstation"
        home.mkdir()
        for path in ("alice.token", "roost-setup/ca.pem"):
            shutil.copy(self.admin.path("/root") / path, home)
        environment = {"PATH": f"{BIN}:{PATH}", "HOME": str(home)}
        outputs = run_blocks(
            blocks[1:], lambda script: run("bash", "-ec", script, cwd=home, env=environment)
        )
        assert outputs[-1].splitlines()[-1] == value, outputs
        with open_tab(home) as tab:
            tab.page.goto("https://node1:7401/")
            tab.find(".sign-in input").fill((home / "alice.token").read_text().strip())
            tab.find(".sign-in button").click()
            expect(tab.find("#account", "alice")).to_be_visible()
            expect(tab.find(".tag.leader")).to_be_visible()
            tab.page.goto("https://node1:7401/#key/orders/17")
            expect(tab.find(".key pre", value)).to_be_visible()

    def monitor_the_cluster(self, blocks):
        self.follow(blocks)
        self.wait_for_scrapes()
        assert self.query('ALERTS{alertstate="firing"}') == []

    def take_a_backup(self, blocks):
        vault = Machine(self.network, "vault", ["prometheus"])
        self.follow(blocks)
        self.output(r"sed -i 's/^0 \* /* * /' /etc/cron.d/roost-backup")
        # cron misses an edit if it has read the file earlier in the same second.
        self.output("systemctl restart cron")
        eventually("cron has taken a backup", self.last_backup_time)
        self.output(r"sed -i 's/^30 /* /' /etc/cron.d/roost-copy")
        check = 'scp "vault:roost/$(ssh vault ls roost | head -1)" copy && kvctl backup check copy'
        eventually(
            "cron has copied it", lambda: self.admin.shell(check, check=False).returncode == 0
        )
        self.output("rm /etc/cron.d/roost-copy")
        vault.kill()

    def prepare_a_server(self, blocks):
        self.output("kvctl member lead 2")
        self.provision(["node2"])
        self.follow(blocks)
        # The next section needs a server that has only lost its disk.
        self.output("kvctl member replace 2 --yes")

    def replace_a_member(self, blocks):
        self.output("kvctl member lead 2")
        server = self.servers["node2"]
        server.kill()
        shutil.rmtree(server.path("/var/lib/roost"))
        server.boot()
        self.wait_for_alert('alertname="RoostMemberAwaitingReplacement",member="2"')
        assert self.query('ALERTS{alertname="RoostNodeWaiting",instance="node2:7401"}')
        self.writer.wait_for_progress()
        self.follow(blocks)
        eventually("the alert has cleared", lambda: self.query('ALERTS{alertstate="firing"}') == [])
        self.check_fault_tolerance("node1")

    def rotate_certificates(self, blocks):
        pids = self.pids()
        old_certificates = {host: ssl.get_server_certificate((host, 7401)) for host in self.hosts}
        self.follow(blocks)
        self.writer.context = tls_context(self.setup_dir, "billing")
        for host in self.hosts:
            new = (self.setup_dir / f"hosts/{host}/node.pem").read_text()
            assert new != old_certificates[host]
            eventually(
                f"{host} serves its new certificate",
                lambda: ssl.get_server_certificate((host, 7401)) == new,
            )
        assert self.pids() == pids, "a node restarted"
        self.output("""cmp roost-setup/clients/prometheus.pem /etc/prometheus/roost/prometheus.pem
            cmp roost-setup/clients/backup.pem /etc/roost-backup/backup.pem""")

    def replace_the_ca(self, blocks):
        distribute = self.sections["Rotate certificates"][0]
        self.output("cp roost-setup/clients/billing.pem roost-setup/clients/billing.key .")
        for block in blocks:
            self.follow([distribute, block])
            self.writer.context = tls_context(self.setup_dir, "billing")
            self.writer.wait_for_progress()
        stolen = tls_context(self.setup_dir)
        stolen.load_cert_chain(*(self.admin.path(f"/root/billing.{end}") for end in ("pem", "key")))
        for host in self.hosts:
            status, body = request(host, stolen, "GET", "/v1/keys/orders/17")
            assert status == 0, f"a certificate from the old CA got {status} {body}"
        self.wait_for_scrapes()

    def upgrade(self, blocks):
        self.output("""cp roost.deb old.deb
            dpkg-deb --raw-extract old.deb new
            sed -i '/^Version:/s/$/+new/' new/DEBIAN/control
            dpkg-deb -Znone --build new new.deb""")
        hold, restart, finish = blocks
        # Upgrade, roll back, and upgrade again.
        for package, steps in (
            ("new", [hold, restart]),
            ("old", [restart]),
            ("new", [restart, finish]),
        ):
            self.output(f"cp {package}.deb roost.deb")
            self.follow(steps)
            for server in self.servers.values():
                version = server.shell("dpkg-query --show roost").stdout
                assert ("+new" in version) == (package == "new"), version
                # The link ends in "(deleted)" while the previous binary is running.
                assert server.shell("readlink /proc/$(pidof kvd)/exe").stdout == "/usr/bin/kvd\n"

    def undo_a_mistake(self, blocks):
        self.output("kvctl put config/mailer right")
        revision = json.loads(self.output("kvctl get config/mailer -o json"))["revision"]
        self.output("kvctl put config/mailer wrong")
        self.follow([block.replacing("--at 41", f"--at {revision}") for block in blocks])
        assert self.output("kvctl get config/mailer").strip() == "right"

    def recover_from_quorum_loss(self, blocks):
        survivor, others = self.hosts[-1], self.hosts[:-1]
        lost = self.hosts[: len(self.hosts) // 2 + 1]
        recover, add = blocks
        self.output("kvctl member lead 1")
        # A linearizable read shows that all earlier writes have reached the survivor.
        replicated = time.time()
        eventually(f"{survivor} has caught up", lambda: self.is_ready(survivor))
        self.provision(lost)
        self.writer.allow_loss(replicated, time.time())
        # The new servers start together and early, and must not form a cluster of their own.
        self.prepare(lost)
        self.wait_for_alert('alertname="RoostNoLeader"')
        for host in self.hosts:
            assert request(host, self.writer.context, "PUT", "/v1/keys/orders/x", "x")[0] != 200
        empty = self.sections["Restore a backup"][0]
        self.follow([empty.replacing("node1 node2 node3", " ".join(others[len(lost) :]))])
        self.follow([recover.replacing("node3", survivor)])
        self.writer.wait_for_progress()
        self.check_backups_are_kept()
        self.follow([add.replacing("node1 node2", " ".join(others))])
        self.check_authentication()
        self.check_fault_tolerance(survivor)

    def restore_a_backup(self, blocks):
        empty, restore = blocks
        started = self.wait_for_next_backup()
        finished = time.time()
        backup = self.output("ls -t /var/backups/roost/*.roost").split()[0]
        self.writer.wait_for_progress()
        # Restore the small cluster onto new servers, and the large one in place.
        if self.hosts == INITIAL_HOSTS:
            self.provision(self.hosts)
            self.prepare(self.hosts)
        else:
            self.follow([empty.replacing("node1 node2 node3", " ".join(self.hosts))])
        self.writer.allow_loss(started, time.time())
        self.follow([restore.replacing("/var/backups/roost/14.roost", backup)])
        missing = self.check_writes()
        assert any(write.acknowledged > finished for write in missing), "nothing was restored"
        self.check_authentication()
        self.check_fault_tolerance("node2")

    def grow_to_five_nodes(self, blocks):
        self.provision(ADDED_HOSTS)
        self.follow(blocks)
        # The writer shares this list.
        self.hosts += ADDED_HOSTS
        self.wait_for_scrapes()
        assert f"={','.join(self.hosts)}\n" in self.output("cat /etc/cron.d/roost-backup")
        self.check_fault_tolerance("node1")
        self.wait_for_next_backup()

    def boot_before_host_is_ready(self):
        """Checks that a node outlasts a late clock, address, and name server, in both orders."""
        server = self.servers["node1"]
        addresses = self.network.addresses
        config = server.path("/etc/roost/roost.conf")
        certificate = server.path("/etc/roost/node.pem")
        # Without an ID or a matching host name, the node needs DNS to find itself among its peers.
        config.write_text(re.sub(r"(?m)^id = .*", "", config.read_text()))
        server.path("/etc/hostname").write_text("unnamed\n")
        # Containers share the real clock, so a certificate from the future stands for a late one.
        command = "faketime -f +1d openssl req -config /dev/null -x509 -subj /CN=node1"
        command += f" -CA ca.pem -CAkey ca.key -key {certificate.with_suffix('.key')}"
        future = run(*command.split(), cwd=self.setup_dir).stdout
        current = certificate.read_text()

        def set_clock(is_ready):
            certificate.write_text(current if is_ready else future)

        def set_address(is_ready):
            verb = "add" if is_ready else "delete"
            run("ip", "-n", "node1", "address", verb, f"{addresses['node1']}/24", "dev", "eth0")

        def set_name(is_ready):
            self.network.publish({k: v for k, v in addresses.items() if is_ready or k != "node1"})

        def restart_count():
            return int(server.shell("systemctl show --value --property NRestarts roost").stdout)

        for order in (set_name, set_address, set_clock), (set_clock, set_address, set_name):
            server.kill()
            for set_ready in order:
                set_ready(False)
            server.boot()
            for set_ready in order:
                # By default, systemd gives up after five starts.
                count = restart_count() + 6
                eventually("systemd has retried", lambda: restart_count() >= count, timeout=60)
                set_ready(True)
            eventually("node1 is ready", lambda: self.is_ready("node1"))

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

    def prepare(self, hosts):
        [block] = self.sections["Prepare a server"]
        self.follow([block.replacing("node2", " ".join(hosts))])

    def follow(self, blocks):
        return run_blocks(blocks, self.admin.terminal)

    def output(self, script):
        return self.admin.shell(script).stdout

    def pids(self):
        return [server.shell("pidof kvd").stdout for server in self.servers.values()]

    def is_ready(self, host):
        return request(host, tls_context(self.setup_dir), "GET", "/readyz")[0] == 200

    def query(self, expression):
        """Returns the result of a PromQL query, or None if Prometheus is unavailable."""
        result = self.admin.execute(
            "curl",
            "-sf",
            "--data-urlencode",
            f"query={expression}",
            "http://localhost:9090/api/v1/query",
            check=False,
        )
        return None if result.returncode else json.loads(result.stdout)["data"]["result"]

    def wait_for_alert(self, labels):
        eventually(f"{labels} fires", lambda: self.query(f'ALERTS{{alertstate="firing",{labels}}}'))

    def wait_for_scrapes(self):
        expression = f"timestamp(roost_has_leader) > {time.time()} and roost_has_leader == 1"
        eventually(
            "all nodes are scraped", lambda: len(self.query(expression) or []) == len(self.hosts)
        )

    def last_backup_time(self):
        backups = self.admin.path("/var/backups/roost").glob("*.roost")
        return max((path.stat().st_mtime for path in backups), default=0)

    def wait_for_next_backup(self):
        """Lets cron take one more backup, and returns a time before that backup started."""

        def is_idle():
            return self.admin.shell("pgrep --euid backup", check=False).returncode != 0

        self.output("systemctl start cron")
        eventually("no backup is running", is_idle)
        next_minute = math.ceil(time.time() / 60) * 60
        eventually("cron has taken a backup", lambda: self.last_backup_time() > next_minute)
        self.output("systemctl stop cron")
        return next_minute

    def check_backups_are_kept(self):
        backup = self.output("ls -t /var/backups/roost/*.roost").split()[0]
        result = self.admin.shell(f"kvctl backup create --timeout 1m {backup}", check=False)
        assert result.returncode == 4, result.stdout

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
        for host in self.hosts:
            eventually(f"{host} is ready", lambda: self.is_ready(host))
            command = f"kvctl get -r orders/ --endpoints {host} --timeout 1m"
            missing = self.writer.check(lambda: self.output(command))
        return missing

    def check_fault_tolerance(self, host):
        """Checks that the cluster survives the loss of a minority that includes `host`."""
        minority = [host, *(other for other in self.hosts if other != host)][: len(self.hosts) // 2]
        for name in minority:
            self.servers[name].kill()
        self.writer.wait_for_progress()
        for name in minority:
            self.servers[name].boot()
            eventually(f"{name} is ready", lambda: self.is_ready(name))


@pytest.mark.parametrize("procedure", COMMAND_LIMITS)
def test_procedure_takes_few_commands(procedure):
    limit, titles = COMMAND_LIMITS[procedure]
    sections = read_guide()
    assert sum(block.count_commands() for title in titles for block in sections[title]) <= limit


@isolated()
@pytest.mark.requires(
    "certutil", "chromium", "dpkg-shlibdeps", "faketime", "ssh-keygen", modules=["playwright"]
)
def test_operating_guide():
    sections = read_guide()
    assert list(sections)[-1] == "Grow to five nodes"
    with Network("debian", ["admin", *INITIAL_HOSTS, *ADDED_HOSTS, "vault"]) as network:
        walkthrough = Walkthrough(network, sections)
        for title in [*sections, "Recover from quorum loss", "Restore a backup"]:
            step(title)
            getattr(walkthrough, title.lower().replace(" ", "_"))(sections[title])
            walkthrough.check_no_crashes()
            missing = walkthrough.check_writes() if walkthrough.writer else []
        walkthrough.wait_for_next_backup()
        walkthrough.wait_for_scrapes()
        step("Boot before the host is ready")
        walkthrough.boot_before_host_is_ready()
        walkthrough.remove_package()
        step(
            f"of {len(walkthrough.writer.writes)} acknowledged writes, "
            f"the {len(missing)} missing ones were not promised"
        )
