"""A client for each protocol, with `put`, `get`, and `close`, over TLS as an ordinary user.

A call raises `Rejected` if it definitely had no effect, or one of `FAILURES` if that is unknown.
"""

import ssl
import struct
from typing import NamedTuple

import grpc
import roost

from support import native_client, resp
from support.etcd_client import pb
from support.node_processes import TLSFiles

# The prefix of Redis database 0, which the other protocols can use too.
PREFIX = "redis/0/"
TIMEOUT = 15
FAILURES = (OSError, EOFError, RuntimeError, grpc.RpcError, roost.Unavailable)


class Rejected(RuntimeError):
    pass


class Account(NamedTuple):
    """The endpoints, in order of preference, and the user's certificate."""

    endpoints: list
    tls: TLSFiles

    def context(self):
        context = ssl.create_default_context(cafile=self.tls.ca)
        context.load_cert_chain(self.tls.certificate, self.tls.key)
        return context

    def python_client(self, timeout=TIMEOUT):
        return roost.Client(self.endpoints, **self.tls._asdict(), timeout=timeout)


class Native:
    """Leaves its session to expire."""

    def __init__(self, account):
        try:
            self.session = native_client.Session(account.endpoints[0], 30, tls=account.context())
        except AssertionError as error:
            raise Rejected(error) from error
        self.close = self.session.connection.socket.close

    @staticmethod
    def check(reply):
        if not reply.startswith(b"\0\0"):
            raise RuntimeError(reply)
        return reply

    def put(self, key, value):
        self.check(self.session.run(native_client.put(key.encode(), value)))

    def get(self, key):
        query = b"\0" + native_client.get(key.encode())
        reply = self.check(self.session.connection.call(native_client.Connection.QUERY, query))
        if not reply[11]:
            return None
        value = reply[14 + len(key) :]
        return value[4 : 4 + struct.unpack_from("<I", value)[0]]


class HTTP:
    """Retries on other nodes, with the same idempotency key."""

    def __init__(self, account):
        self.client = account.python_client()
        self.close = self.client.close

    def put(self, key, value):
        try:
            self.client.put(key, value)
        except roost.Unavailable as error:
            if error.may_have_happened:
                raise
            raise Rejected(error) from error

    def get(self, key):
        entry = self.client.get(key)
        return entry and entry.value


class Etcd:
    """Also leaves a watch open when it disconnects, and a lease to expire."""

    def __init__(self, account):
        ca, certificate, key = (path.read_bytes() for path in account.tls)
        self.channel = grpc.secure_channel(
            account.endpoints[0],
            grpc.ssl_channel_credentials(ca, key, certificate),
            [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)],
        )
        self.close = self.channel.close
        self.call("Lease/LeaseGrant", pb.LeaseGrantRequest(ttl=10))
        request = pb.WatchRequest(create=pb.WatchCreateRequest(key=f"{PREFIX}0".encode()))
        watch = self.channel.stream_stream("/etcdserverpb.Watch/Watch")
        self.watch = watch(iter([request.SerializeToString()]))

    def call(self, method, request):
        call = self.channel.unary_unary(f"/etcdserverpb.{method}")
        return call(request.SerializeToString(), timeout=TIMEOUT)

    def put(self, key, value):
        self.call("KV/Put", pb.PutRequest(key=key.encode(), value=value))

    def get(self, key):
        reply = self.call("KV/Range", pb.RangeRequest(key=key.encode()))
        return next((entry.value for entry in pb.RangeResponse.FromString(reply).kvs), None)


class Redis:
    """Writes with a script."""

    def __init__(self, account):
        host, port = account.endpoints[0].split(":")
        self.connection = resp.Connection(int(port), host, account.context())
        self.close = self.connection.close

    def put(self, key, value):
        script = "return redis.call('set', KEYS[1], ARGV[1])"
        self.connection.call("EVAL", script, 1, key.removeprefix(PREFIX), value)

    def get(self, key):
        return self.connection.call("GET", key.removeprefix(PREFIX))


PROTOCOLS = (Native, HTTP, Etcd, Redis)
