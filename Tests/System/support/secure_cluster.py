"""Three members with TLS and authentication on a virtual network, and what can happen to them."""

import shutil
import socket
import ssl

from .node_processes import RoostCluster, wait_until
from .virtual_network import DistantMembers


class SecureCluster(DistantMembers, RoostCluster):
    def __init__(self, flags, round_trip=0, **options):
        super().__init__(3, lambda *_: round_trip, flags=flags, is_secure=True, **options)

    def admin(self, *arguments, stdin=""):
        return self.kvctl(*arguments, "--timeout", "120s", stdin=stdin)

    def lead(self, index):
        self.admin("member", "lead", str(index + 1))

    def stop(self, index):
        process = self.processes.pop(index)
        process.terminate()
        assert process.wait(60) == 0, "the graceful shutdown failed"

    def wipe(self, index):
        self.kill(index)
        shutil.rmtree(self.data(index))

    def served_certificate(self, index):
        host, port = self.endpoints[index].split(":")
        context = ssl.create_default_context(cafile=self.tls.ca)
        context.load_cert_chain(self.tls.certificate, self.tls.key)
        connection = socket.create_connection((host, int(port)), timeout=60)
        with context.wrap_socket(connection, server_hostname=host) as secured:
            return secured.getpeercert(binary_form=True)

    def rotate_certificates(self):
        old = set(map(self.served_certificate, self.processes))
        self.kvctl("setup", "--renew")
        for index in self.processes:
            wait_until(lambda: self.served_certificate(index) not in old, "a new certificate")
