"""A Redis client for bulk writes, which returns plain values."""

from support import resp


class Rejected(Exception):
    """An error reply. It omits the command, which can be a megabyte long."""


def plain_value(reply):
    if reply.is_error:
        raise Rejected(reply.value.decode())
    if isinstance(reply.value, list):
        return list(map(plain_value, reply.value))
    return int(reply.value) if reply.kind == ":" else reply.value


class Redis(resp.Connection):
    def __init__(self, port):
        super().__init__(port)
        self.socket.settimeout(120)

    def __call__(self, *words):
        self.send([words])
        return plain_value(self.read())
