"""HAProxy, with the configuration that the operations guide prints."""

import csv
import re
import shutil
import socket
import subprocess
from pathlib import Path

from support.node_processes import ROOT, spawn, wait_until
from support.virtual_network import PORT, address

GUIDE = ROOT / "Docs/operations/OPERATING.md"


class Balancer:
    """The caller must have its own mount and process namespaces."""

    def __init__(self, wrapper, ca, log):
        for directory in "/etc/haproxy", "/var/lib/haproxy":
            subprocess.run(["mount", "-t", "tmpfs", "haproxy", directory], check=True)
        (text,) = re.findall(r"^```haproxy\n(.*?)^```", GUIDE.read_text(), re.M | re.S)
        settings = Path("/etc/haproxy/haproxy.cfg")
        settings.write_text(text)
        shutil.copy(ca, "/etc/haproxy/roost-ca.pem")
        with open(log, "w") as file:
            spawn([*wrapper, "haproxy", "-db", "-f", settings], stdout=file, stderr=file)

    def query(self, command):
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect("/var/lib/haproxy/stats")
            connection.sendall(f"{command}\n".encode())
            return connection.makefile().read()

    def servers(self):
        return [row for row in csv.DictReader(self.query("show stat").splitlines()) if row["addr"]]

    def wait_for_hosts(self, hosts):
        """Waits until new connections go to exactly these hosts."""
        expected = {f"{address(host)}:{PORT}" for host in hosts}

        def is_current():
            return expected == {row["addr"] for row in self.servers() if row["status"][:2] == "UP"}

        wait_until(is_current, f"HAProxy to use {expected}", ignoring=[OSError])

    def destinations(self):
        """Returns the member's address for each client's address, both with their ports."""
        addresses = {row["svname"]: row["addr"] for row in self.servers()}
        sessions = re.findall(r" src=(\S+) .* srv=(\S+)", self.query("show sess"))
        return {source: addresses.get(server) for source, server in sessions}
