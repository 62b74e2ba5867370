"""A gRPC client that is cheap enough to load a node from Python."""

import socket
import struct


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number, value):
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


class GRPC:
    """A minimal gRPC client for small requests, which counts response bytes without decoding."""

    def __init__(self, port, tls=None, token=None):
        self.socket = socket.create_connection(("127.0.0.1", port), 120)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname="127.0.0.1")
        self.headers = {"content-type": "application/grpc"} | ({"token": token} if token else {})
        self.input, self.stream, self.unacknowledged = self.socket.makefile("rb"), -1, 0
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self.send(4, 0, 0, struct.pack(">HI", 4, 2**31 - 1))
        self.send(8, 0, 0, struct.pack(">I", 2**30))

    def send(self, kind, flags, stream, body):
        self.socket.sendall(struct.pack(">IBI", len(body) << 8 | kind, flags, stream) + body)

    def start(self, method, message, is_last=True):
        self.stream += 2
        headers = {":path": "/etcdserverpb." + method, **self.headers}
        block = b"\x83\x86" + b"".join(
            b"\0%c%s%c%s" % (len(name), name.encode(), len(value), value.encode())
            for name, value in headers.items()
        )
        self.send(1, 4, self.stream, block)
        self.send(0, int(is_last), self.stream, struct.pack(">BI", 0, len(message)) + message)

    def read(self, calls=1, byte_count=None):
        """Reads until `calls` calls end or `byte_count` bytes arrive, and returns their count."""
        total = 0
        while calls and (byte_count is None or total < byte_count):
            header = self.input.read(9)
            assert len(header) == 9 and header[3] not in (3, 7), "disconnected"
            size = len(self.input.read(int.from_bytes(header[:3], "big")))
            if header[3] == 0:
                total += size
                self.unacknowledged += size
            elif header[3] == 4 and not header[4]:
                self.send(4, 1, 0, b"")
            elif header[3] == 6 and not header[4]:
                self.send(6, 1, 0, bytes(8))
            calls -= header[3] == 1 and header[4] & 1
            if self.unacknowledged > 2**28:
                self.send(8, 0, 0, struct.pack(">I", self.unacknowledged))
                self.unacknowledged = 0
        return total
