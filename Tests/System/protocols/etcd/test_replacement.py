"""Runs the commands of "Replace etcd in an existing setup" in the migration guide.

Only their addresses, port, and data directory are changed.
"""

import re
import socket
import subprocess

import pytest

from support.node_processes import BIN, ENVIRONMENT, ROOT, Servers, free_port, wait_until
from support.programs import run

from ..helpers import ETCDCTL

PAGE = (ROOT / "Docs/guides/MIGRATION.md").read_text()
SECTION = PAGE.split("\n## Replace etcd in an existing setup\n")[1].split("\n## ")[0]
START, *SETUP, START_SINGLE, LIST_MEMBERS = re.findall(r"(?ms)^```sh\n(.*?)^```", SECTION)
HOSTS = [f"127.0.4.{number}" for number in (11, 12, 13)]
SETTINGS = [
    f"PATH={BIN.resolve()}:{ENVIRONMENT['PATH']}",
    "KVD_ELECTION_TIMEOUT=2s",
    "ROOST_TIMEOUT=60s",
]
# etcdctl starts a command's timer before it reads ETCDCTL_COMMAND_TIMEOUT, so it needs the flag.
PATIENT_ETCDCTL = f'etcdctl() {{ command {" ".join(ETCDCTL)} "$@"; }}\n'
CREATE_FILES = f"""
new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
$new -subj /CN=ca -keyout ca.key -out ca.pem
$new -subj /CN=node -keyout node.key -out node.pem -CA ca.pem -CAkey ca.key \\
  -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{",IP:".join(HOSTS)}
echo correct-horse > password.txt
"""


class Hosts(Servers):
    def __init__(self, start_script):
        super().__init__(len(HOSTS), autostart=False)
        self.start_script, self.port = start_script, free_port()

    def shell(self, script, index):
        script = script.replace("10.0.4.", "127.0.4.").replace(":2379", f":{self.port}")
        script = script.replace("/var/lib/roost", str(self.data(index)))
        settings = [*SETTINGS, f"HOST={HOSTS[index]}", f"ROOST_HOME={self.home}"]
        return ["env", "-C", self.home, *settings, "bash", "-euc", PATIENT_ETCDCTL + script]

    def command(self, index):
        return self.shell(f"exec {self.start_script}", index)

    def start(self, index):
        super().start(index)
        address = HOSTS[index], self.port
        wait_until(lambda: socket.create_connection(address), "a node", ignoring=[OSError]).close()

    def run(self, script):
        options = {"env": ENVIRONMENT, "capture_output": True, "text": True, "timeout": 300}
        result = subprocess.run(self.shell(script, 0), stdin=subprocess.DEVNULL, **options)
        assert result.returncode == 0, script + result.stdout + result.stderr
        return result.stdout


def test_etcd_flag_table_names_only_existing_kvd_flags():
    known = set(re.findall(r"--[\w-]+", run(BIN / "kvd", "--help")))
    listed = set(re.findall(r"--\w[\w-]+", "".join(re.findall(r"(?m)^\|.*\|(.*)\|$", SECTION))))
    assert listed and listed <= known


@pytest.mark.requires("etcdctl", "curl", "openssl")
def test_replaces_secure_etcd_cluster(cleanup):
    hosts = cleanup.enter_context(Hosts(START))
    hosts.run(CREATE_FILES)
    for index in range(len(HOSTS)):
        hosts.start(index)
    output = hosts.run("".join(SETUP))
    assert "\nOK\n" in output and "\netcd_server_has_leader" in output
    anonymous = "curl -si --cacert ca.pem https://$HOST:2379/metrics"
    assert hosts.run(anonymous).startswith("HTTP/1.1 401")


@pytest.mark.requires("etcdctl")
def test_replaces_single_etcd_node(cleanup):
    hosts = cleanup.enter_context(Hosts(START_SINGLE))
    hosts.start(0)
    assert f"http://{HOSTS[0]}:{hosts.port}" in hosts.run(LIST_MEMBERS)
