#!/usr/bin/env python3
"""Runs the commands of "Replace etcd in an existing setup" in the migration guide.

Only their addresses, port, and data directory are changed. Requires etcdctl, curl, and openssl.
"""

import re
import socket
import subprocess
import sys
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

from node_processes import BIN, ENVIRONMENT, ROOT, Servers, free_port, wait_until

PAGE = (ROOT / "Docs/guides/MIGRATION.md").read_text()
SECTION = PAGE.split("\n## Replace etcd in an existing setup\n")[1].split("\n## ")[0]
START, *SETUP, START_SINGLE, LIST_MEMBERS = re.findall(r"(?ms)^```sh\n(.*?)^```", SECTION)
HOSTS, PORT = [f"127.0.4.{number}" for number in (11, 12, 13)], free_port()
SETTINGS = [
    f"PATH={BIN.resolve()}:{ENVIRONMENT['PATH']}",
    "ETCDCTL_DIAL_TIMEOUT=60s",
    "ETCDCTL_COMMAND_TIMEOUT=60s",
    "KVD_ELECTION_TIMEOUT=2s",
    "ROOST_TIMEOUT=60s",
]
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
        self.start_script = start_script

    def shell(self, script, index):
        script = script.replace("10.0.4.", "127.0.4.").replace(":2379", f":{PORT}")
        script = script.replace("/var/lib/roost", str(self.data(index)))
        settings = [*SETTINGS, f"HOST={HOSTS[index]}", f"ROOST_HOME={self.home}"]
        return ["env", "-C", self.home, *settings, "bash", "-euc", script]

    def command(self, index):
        return self.shell(f"exec {self.start_script}", index)

    def start(self, index):
        super().start(index)
        address = HOSTS[index], PORT
        wait_until(lambda: socket.create_connection(address), "a node", ignoring=[OSError]).close()

    def run(self, script):
        options = {"env": ENVIRONMENT, "capture_output": True, "text": True, "timeout": 300}
        result = subprocess.run(self.shell(script, 0), stdin=subprocess.DEVNULL, **options)
        assert result.returncode == 0, script + result.stdout + result.stderr
        return result.stdout


with Hosts(START) as hosts:
    known = set(re.findall(r"--[\w-]+", hosts.run("kvd --help")))
    listed = set(re.findall(r"--\w[\w-]+", "".join(re.findall(r"(?m)^\|.*\|(.*)\|$", SECTION))))
    assert listed and listed <= known, listed - known
    hosts.run(CREATE_FILES)
    for index in range(len(HOSTS)):
        hosts.start(index)
    output = hosts.run("".join(SETUP))
    assert "\nOK\n" in output and "\netcd_server_has_leader" in output, output
    anonymous = "curl -si --cacert ca.pem https://$HOST:2379/metrics"
    assert hosts.run(anonymous).startswith("HTTP/1.1 401")
with Hosts(START_SINGLE) as hosts:
    hosts.start(0)
    assert f"http://{HOSTS[0]}:{PORT}" in hosts.run(LIST_MEMBERS)
print("etcd/replacement.py: passed")
