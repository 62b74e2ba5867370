#!/usr/bin/env python3
"""An independent Python client, written using only PROTOCOL.md and COMMANDS.md in Docs/reference.

Verifies that those documents are sufficient to implement a client. Covers the handshake, request
deduplication, reads, watches, sessions, lock handoff, fenced writes, and checksum failures. Exits
with status 0 if the server behaves as documented.

usage: foreign-client.py HOST:PORT
"""

import os
import socket
import struct
import sys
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
    REQUEST, QUERY, REPLY, WATCH, EVENT = 1, 2, 3, 5, 7

    def __init__(self, address):
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), timeout=120)
        self.last_request_id = 0
        hello = bytes.fromhex("89524f4f53540d0a") + struct.pack("<HHB3xQQQ", 1, 1, 1, 0, 0, 0)
        self.socket.sendall(hello + struct.pack("<I", crc32c(hello)))
        reply = self.read_exactly(52)
        assert crc32c(reply[:48]) == struct.unpack("<I", reply[48:])[0], "handshake checksum mismatch"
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
                reply_kind, correlation, reply = self.read_frame()
            assert (reply_kind, correlation) == (self.REPLY, request_id), "reply does not match request"
            # Retryable errors: not leader, no quorum, shutting down, leadership lost, busy.
            if struct.unpack_from("<H", reply)[0] not in (100, 101, 103, 104, 110) or time.monotonic() > deadline:
                return reply
            time.sleep(0.1)


def put(key, value):
    return b"\1\0" + prefix16(key) + prefix32(value)


def get(key):
    return b"\5" + prefix16(key) + struct.pack("<Q", 0)


class Session:
    """A client session, which assigns sequence numbers to commands starting at 1."""

    def __init__(self, address):
        self.connection = Connection(address)
        identity = struct.pack("<Q", 0) + os.urandom(16)
        identity += struct.pack("<Q", self.connection.cluster_time + 30 * 10**9)
        reply = self.connection.call(1, identity + b"\x10" + struct.pack("<Q", 600_000) + prefix16(b"foreign"))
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


def check_locks(address, name):
    """Checks that releasing a lock notifies the next waiter and fences the previous holder."""
    first, second = Session(address), Session(address)
    state, token = struct.unpack("<BQ", first.run(acquire(name, 0))[3:])
    assert state == 1 and token > 0, "lock was not granted"
    state, queue_position = struct.unpack("<BQ", second.run(acquire(name, 600_000))[3:])
    assert (state, queue_position) == (0, 0), "expected to be first in the queue"
    acquire_sequence = second.sequence
    assert first.run(fenced_put(name, b"mine", name, token))[:3] == b"\0\0\1", "valid fencing token was rejected"
    assert first.run(release(name, token))[:3] == b"\0\0\x0a", "failed to release lock"
    kind, session, event = second.connection.read_frame()
    assert (kind, session, event[0]) == (7, second.id, 1), "expected a lock event"
    sequence, state, next_token = struct.unpack("<Q3xBQ", event[1:])
    assert (sequence, state) == (acquire_sequence, 1) and next_token > token, "expected a grant with a higher token"
    code = struct.unpack_from("<H", first.run(fenced_put(name, b"late", name, token)))[0]
    assert code == 14, "expected a stale fencing token error"
    assert first.close() and second.close(), "failed to close sessions"


def main(address):
    connection = Connection(address)
    key = b"foreign/" + os.urandom(6).hex().encode()

    # Requests with the same identity are deduplicated: the write is applied once and both get the
    # same reply.
    identity = struct.pack("<Q", 0) + os.urandom(16) + struct.pack("<Q", connection.cluster_time + 30 * 10**9)
    request = identity + put(key, b"one")
    first = connection.call(Connection.REQUEST, request)
    code, kind, flags, revision, version = struct.unpack("<HBBQQ", first)
    assert (code, kind, flags, version) == (0, 1, 0, 1), "expected the put to create a new key"
    assert connection.call(Connection.REQUEST, request) == first, "duplicate got a different reply"

    # Perform a linearizable read, then a local read that requires at least the write's revision.
    value = connection.call(Connection.QUERY, b"\0" + get(key))
    code, kind, _, present = struct.unpack_from("<HBQB", value)
    assert (code, kind, present) == (0, 3, 1), "key not found"
    assert value[12:].startswith(prefix16(key) + prefix32(b"one")), "read returned the wrong value"
    staleness_bound = struct.pack("<QQ", revision, 10 * 10**9)
    local_reply = connection.call(Connection.QUERY, b"\3" + staleness_bound + get(key))
    code, kind, age = struct.unpack_from("<HBQ", local_reply)
    assert code == 106 or (code, kind) == (0, 13) and age < 10 * 10**9 and local_reply[11 + 12:] == value[12:]

    # A watch that starts at a past revision replays history before it streams new events.
    end = key[:-1] + bytes([key[-1] + 1])
    watch = struct.pack("<QB", 7, 0) + prefix16(key) + prefix16(end) + struct.pack("<Q", revision)
    assert connection.call(Connection.WATCH, watch)[:3] == b"\0\0\x0c", "failed to create watch"
    event = connection.read_frame()
    assert event[0] == Connection.EVENT and event[2][0] == 16, "expected a watch event"
    assert struct.unpack_from("<IQ", event[2], 1) == (1, 7), "event has the wrong watch ID"
    assert struct.unpack_from("<QBQI", event[2], 13)[3] > 0 and prefix16(key) + prefix32(b"one") in event[2]

    # Watches on the same range may share an event frame. Either way, each must receive the event
    # exactly once.
    watch = struct.pack("<QB", 8, 0) + prefix16(key) + prefix16(end) + struct.pack("<Q", 0)
    assert connection.call(Connection.WATCH, watch)[:3] == b"\0\0\x0c", "failed to create watch"
    writer = Session(address)
    assert writer.run(put(key, b"two"))[:3] == b"\0\0\1" and writer.close()
    notified_ids = []
    while len(notified_ids) < 2:
        kind, _, body = connection.read_frame()
        count = struct.unpack_from("<I", body, 1)[0]
        assert kind == Connection.EVENT and body[0] == 16 and prefix16(key) + prefix32(b"two") in body
        notified_ids += struct.unpack_from("<%dQ" % count, body, 5)
    assert sorted(notified_ids) == [7, 8], "expected exactly one event per watch"

    check_locks(address, key)

    # An invalid command gets an error reply, but a checksum mismatch closes the connection.
    code = struct.unpack_from("<H", connection.call(Connection.QUERY, b"\0\xff"))[0]
    assert code in (1, 2), "expected a malformed or unsupported error"
    connection.send(Connection.QUERY, b"\0" + get(key), checksum_mask=1)
    try:
        connection.read_frame()
    except (EOFError, ConnectionResetError):
        print("revision %d" % revision)
        return
    raise AssertionError("server responded to a corrupt frame")


main(sys.argv[1])
