"""A minimal Redis client that preserves the RESP type of every reply."""

import socket
from typing import NamedTuple

TIMEOUT = 60


class Reply(NamedTuple):
    """A RESP type marker and its bytes, its list of replies, or `None` for a null."""

    kind: str
    value: object

    @property
    def is_error(self):
        return self.kind == "-"

    def __repr__(self):
        return f"{self.kind}{self.value!r}"


def encode(argument):
    return argument if isinstance(argument, bytes) else str(argument).encode()


class Connection:
    def __init__(self, port, host="127.0.0.1", tls=None):
        self.socket = socket.create_connection((host, port), timeout=TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname=host)
        self.input = self.socket.makefile("rb")

    def close(self):
        self.input.close()
        self.socket.close()

    def send(self, commands):
        parts = []
        for command in commands:
            parts.append(b"*%d\r\n" % len(command))
            parts += [b"$%d\r\n%s\r\n" % (len(item), item) for item in map(encode, command)]
        self.socket.sendall(b"".join(parts))

    def read(self):
        line = self.input.readline()
        if not line:
            raise ConnectionError("the server closed the connection")
        kind, text = chr(line[0]), line[1:-2]
        if kind == "_" or kind in "$*" and text == b"-1":
            return Reply(kind, None)
        if kind in "$=":
            return Reply(kind, self.input.read(int(text) + 2)[:-2])
        if kind in "*~>%":
            return Reply(kind, [self.read() for _ in range(int(text) * (2 if kind == "%" else 1))])
        return Reply(kind, text)

    def call(self, *command):
        """Returns the value of a command that must succeed."""
        self.send([command])
        reply = self.read()
        if reply.is_error:
            raise RuntimeError(f"{command} failed: {reply}")
        return reply.value
