"""Three members with TLS and authentication on a virtual network."""

from .node_processes import RoostCluster
from .virtual_network import DistantMembers


class SecureCluster(DistantMembers, RoostCluster):
    def __init__(self, flags, round_trip=0, **options):
        super().__init__(3, lambda *_: round_trip, flags=flags, is_secure=True, **options)

    def admin(self, *arguments, stdin=""):
        return self.kvctl(*arguments, "--timeout", "120s", stdin=stdin)

    def lead(self, index):
        self.admin("member", "lead", str(index + 1))
