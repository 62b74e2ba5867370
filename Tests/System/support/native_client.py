"""A client of the native protocol, written using only the two pages that specify it."""

import os
import socket
import struct
import time

CRC_TABLE = []
for entry in range(256):
    for _ in range(8):
        entry = entry >> 1 ^ (0x82F63B78 if entry & 1 else 0)
    CRC_TABLE.append(entry)


def crc32c(data):
    value = 0xFFFFFFFF
    for byte in data:
        value = CRC_TABLE[(value ^ byte) & 0xFF] ^ value >> 8
    return value ^ 0xFFFFFFFF


def prefix16(data):
    return struct.pack("<H", len(data)) + data


def prefix32(data):
    return struct.pack("<I", len(data)) + data


class Connection:
    REQUEST, QUERY, REPLY, WATCH, EVENT, AUTHENTICATE = 1, 2, 3, 5, 7, 12

    def __init__(self, address, tls=None):
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), timeout=120)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname=host)
        self.last_request_id = 0
        # The bodies of the events that arrived during calls.
        self.events = []
        hello = bytes.fromhex("89524f4f53540d0a") + struct.pack("<HHB3xQQQ", 1, 1, 1, 0, 0, 0)
        self.socket.sendall(hello + struct.pack("<I", crc32c(hello)))
        reply = self.read_exactly(52)
        assert crc32c(reply[:48]) == struct.unpack("<I", reply[48:])[0], (
            "handshake checksum mismatch"
        )
        version, status = struct.unpack_from("<HB", reply, 8)
        assert (version, status) == (1, 0), "handshake was rejected"
        self.cluster_time = struct.unpack_from("<Q", reply, 40)[0]

    def read_exactly(self, count):
        data = b""
        while len(data) < count:
            chunk = self.socket.recv(count - len(data))
            if not chunk:
                raise EOFError
            data += chunk
        return data

    def send(self, kind, body, checksum_mask=0):
        self.last_request_id += 1
        payload = struct.pack("<IBBHQ", len(body), kind, 0, 0, self.last_request_id) + body
        self.socket.sendall(struct.pack("<I", crc32c(payload) ^ checksum_mask) + payload)
        return self.last_request_id

    def read_frame(self):
        header = self.read_exactly(20)
        checksum, length, kind, _, _, correlation = struct.unpack("<IIBBHQ", header)
        body = self.read_exactly(length)
        assert checksum == crc32c(header[4:] + body), "frame checksum mismatch"
        return kind, correlation, body

    def call(self, kind, body):
        """Sends a request and returns its reply, retrying transient errors with the same body."""
        deadline = time.monotonic() + 30
        while True:
            request_id = self.send(kind, body)
            reply_kind, correlation, reply = self.read_frame()
            while reply_kind == self.EVENT:
                self.events.append(reply)
                reply_kind, correlation, reply = self.read_frame()
            assert (reply_kind, correlation) == (self.REPLY, request_id), (
                "reply does not match request"
            )
            # Retryable errors: not leader, no quorum, shutting down, leadership lost, busy.
            if (
                struct.unpack_from("<H", reply)[0] not in (100, 101, 103, 104, 110)
                or time.monotonic() > deadline
            ):
                return reply
            time.sleep(0.1)


def put(key, value):
    return b"\1\0" + prefix16(key) + prefix32(value)


def get(key):
    return b"\5" + prefix16(key) + struct.pack("<Q", 0)


class Session:
    """A client session, which assigns sequence numbers to commands starting at 1."""

    def __init__(self, address, ttl_seconds=600, token=None, tls=None):
        self.connection = Connection(address, tls)
        if token:
            self.connection.call(Connection.AUTHENTICATE, token.encode())
        identity = struct.pack("<Q", 0) + os.urandom(16)
        identity += struct.pack("<Q", self.connection.cluster_time + 30 * 10**9)
        reply = self.connection.call(
            1, identity + b"\x10" + struct.pack("<Q", ttl_seconds * 1000) + prefix16(b"foreign")
        )
        assert reply[:3] == b"\0\0\6", "failed to open session"
        self.id = struct.unpack_from("<Q", reply, 3)[0]
        self.sequence = 0

    def request(self, command):
        self.sequence += 1
        return struct.pack("<QQQ", self.id, self.sequence, self.sequence) + command

    def run(self, command):
        return self.connection.call(1, self.request(command))

    def close(self):
        """Closes the session and returns whether it is gone. A retry may find it already closed."""
        return struct.unpack_from("<H", self.run(b"\x12"))[0] in (0, 4)


def acquire(name, wait):
    return b"\x30\0" + struct.pack("<QQQH", 0, wait, 0, 1) + b"\0" + bytes(8) + prefix16(name)


def release(name, token):
    return b"\x31" + struct.pack("<Q", token) + prefix16(name)


def fenced_put(key, value, name, token):
    return b"\1\x10" + prefix16(key) + prefix32(value) + prefix16(name) + struct.pack("<Q", token)
