"""Minimal clients for cost.py. Each sends a batch in one write, and checks every reply.

A client uses a `link` that has the methods `send(data)` and `read(byte_count)`.
"""

import re
import struct

VALUE = b"v" * 256


def crc_table_entry(value):
    for _ in range(8):
        value = value >> 1 ^ (0x82F63B78 if value & 1 else 0)
    return value


CRC_TABLE = [crc_table_entry(byte) for byte in range(256)]


def crc32c(data):
    value = 0xFFFFFFFF
    for byte in data:
        value = CRC_TABLE[(value ^ byte) & 0xFF] ^ value >> 8
    return struct.pack("<I", value ^ 0xFFFFFFFF)


def prefix16(data):
    return struct.pack("<H", len(data)) + data


class NativeClient:
    """A session. See PROTOCOL.md and ENCODINGS.md in Docs/reference for the encodings."""

    REQUEST, QUERY, STATUS = 1, 2, 4
    PUT, GET, OPEN_SESSION, ACQUIRE, RELEASE = 1, 5, 16, 48, 49
    CLAIM = struct.pack("<B25xHB8x", ACQUIRE, 1, 3) + prefix16(b"jobs/")

    def __init__(self, link):
        self.link, self.sequence = link, 1
        hello = b"\x89ROOST\r\n" + struct.pack("<HHB27x", 1, 1, 1)
        link.send(hello + crc32c(hello))
        [cluster_time] = struct.unpack_from("<Q", link.read(52), 40)
        identity = struct.pack("<8x16sQ", b"cost".ljust(16), cluster_time + 25 * 10**9)
        command = struct.pack("<BQ", self.OPEN_SESSION, 600_000) + prefix16(b"")
        [reply] = self.exchange(self.REQUEST, [identity + command])
        self.session = reply[:8]

    def exchange(self, kind, bodies):
        """Returns the fields of the replies, which must be successful."""
        frames = [struct.pack("<IB3xQ", len(body), kind, 1) + body for body in bodies]
        self.link.send(b"".join(crc32c(frame) + frame for frame in frames))
        replies = [self.link.read(*struct.unpack("<4xI12x", self.link.read(20))) for _ in frames]
        for reply in replies:
            assert reply[:2] == b"\0\0", f"a request failed: {reply}"
        return [reply[3:] for reply in replies]

    def execute(self, commands):
        first = self.sequence
        self.sequence += len(commands)
        return self.exchange(
            self.REQUEST,
            [
                self.session + struct.pack("<QQ", sequence, first) + command
                for sequence, command in enumerate(commands, first)
            ],
        )

    def put(self, keys):
        value = struct.pack("<I", len(VALUE)) + VALUE
        self.execute([bytes([self.PUT, 0]) + prefix16(key) + value for key in keys])

    def get(self, keys):
        queries = [bytes([0, self.GET]) + prefix16(key) + bytes(8) for key in keys]
        for reply in self.exchange(self.QUERY, queries):
            assert VALUE in reply, f"key not found: {reply}"

    def probe(self, keys):
        """Sends one liveness probe per key, as an idle client does."""
        frame = struct.pack("<IB3xQ", 0, self.STATUS, 0)
        for _ in keys:
            self.link.send(crc32c(frame) + frame)
            reply = self.link.read(*struct.unpack("<4xI12x", self.link.read(20)))
            assert 100 < len(reply) < 200, f"not a minimal status: {reply}"

    def lock(self, names):
        """Acquires each lock exclusively, and then releases it."""
        grants = self.execute(
            [
                struct.pack("<BxQ16xH9x", self.ACQUIRE, owner, 1) + prefix16(name)
                for owner, name in enumerate(names, 1)
            ]
        )
        assert all(grant[0] == 1 for grant in grants), f"a lock wasn't granted: {grants}"
        self.execute(
            [
                bytes([self.RELEASE]) + grant[1:9] + prefix16(name)
                for grant, name in zip(grants, names)
            ]
        )

    def start_jobs(self, count):
        """Adds jobs to a queue, and claims all but the last."""
        for start in range(0, count + 1, 100):
            self.put([b"jobs/%05d" % number for number in range(start, count + 1)[:100]])
        for _ in range(count // 100):
            self.execute([self.CLAIM] * 100)

    def claim(self, _):
        """Claims the first available job, and then releases it."""
        [grant] = self.execute([self.CLAIM])
        self.execute([bytes([self.RELEASE]) + grant[1:9] + prefix16(b"")])


class HTTPClient:
    """A connection to the HTTP API, which has stored a large value."""

    LARGE_VALUE = b"v" * 10_000

    def __init__(self, link):
        self.link = link
        self.call(b"PUT /v1/keys/large", self.LARGE_VALUE)

    def call(self, target, body=b""):
        head = b"%s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n"
        self.link.send(head % (target, len(body)) + body)
        response = b""
        while not response.endswith(b"\r\n\r\n"):
            response += self.link.read(1)
        assert response.startswith(b"HTTP/1.1 200"), response
        return self.link.read(int(re.search(rb"Content-Length: (\d+)", response)[1]))

    def get(self, _):
        assert self.LARGE_VALUE in self.call(b"GET /v1/entries/large")

    def list(self, _):
        assert self.call(b"GET /v1/keys?prefix=k&values&limit=100").count(VALUE) == 100


class RedisClient:
    def __init__(self, link):
        self.link = link

    def set(self, keys):
        command = b"*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$%d\r\n%s\r\n"
        self.link.send(b"".join(command % (len(key), key, len(VALUE), VALUE) for key in keys))
        for _ in keys:
            assert self.link.read(5) == b"+OK\r\n", "a command failed"


class EtcdClient:
    """A gRPC connection to the KV service."""

    DATA, HEADERS, RST_STREAM, SETTINGS, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 7, 8
    END_STREAM, END_HEADERS = 1, 4

    def __init__(self, link):
        self.link, self.stream, self.indexed_fields = link, -1, []
        link.send(
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
            + self.frame(self.SETTINGS, 0, 0, b"")
            + self.frame(self.WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30))
        )

    @staticmethod
    def frame(kind, flags, stream, payload):
        return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload

    def header_block(self, method):
        """Encodes each field as a literal once, and afterward as an index, like a gRPC client."""
        block = b"\x83\x86"  # :method POST, :scheme http
        for field in [
            (b":path", b"/etcdserverpb.KV/" + method),
            (b":authority", b"localhost"),
            (b"content-type", b"application/grpc"),
            (b"te", b"trailers"),
        ]:
            if field in self.indexed_fields:
                block += bytes([0x80 | 62 + self.indexed_fields.index(field)])
            else:
                self.indexed_fields.insert(0, field)
                block += b"\x40" + b"".join(bytes([len(part)]) + part for part in field)
        return block

    def call(self, method, messages):
        """Returns the encoded responses. A call that fails has none."""
        output = b""
        for message in messages:
            self.stream += 2
            body = struct.pack(">xI", len(message)) + message
            headers = self.header_block(method)
            output += self.frame(self.HEADERS, self.END_HEADERS, self.stream, headers)
            output += self.frame(self.DATA, self.END_STREAM, self.stream, body)
        self.link.send(output)
        responses, open_count = {}, len(messages)
        while open_count:
            word, flags, stream = struct.unpack(">IBI", self.link.read(9))
            kind, payload = word & 0xFF, self.link.read(word >> 8)
            assert kind not in (self.RST_STREAM, self.GOAWAY), f"a call was reset: {payload}"
            if kind == self.DATA:
                responses[stream] = responses.get(stream, b"") + payload
            elif kind == self.HEADERS and flags & self.END_STREAM:
                assert stream in responses, f"a call failed: {payload}"
                open_count -= 1
        return responses.values()

    @staticmethod
    def key_field(key):
        return bytes([0x0A, len(key)]) + key

    def put(self, keys):
        value = bytes([0x12, 0x80 | len(VALUE) & 0x7F, len(VALUE) >> 7]) + VALUE
        self.call(b"Put", [self.key_field(key) + value for key in keys])

    def get(self, keys):
        for response in self.call(b"Range", [self.key_field(key) for key in keys]):
            assert VALUE in response, f"key not found: {response}"
