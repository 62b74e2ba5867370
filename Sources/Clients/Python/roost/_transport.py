"""Connections, credentials, failover, and retries."""

from __future__ import annotations

import collections
import contextlib
import http.client
import io
import json
import logging
import math
import os
import random
import re
import select
import socket
import ssl
import sys
import threading
import time
from collections.abc import Callable
from typing import Any, NamedTuple, cast

from ._errors import Error, PermissionDenied, Unavailable, response_error
from ._resolver import Resolver
from ._settings import Address, Target
from ._values import JSON

logger = logging.getLogger("roost")
# The shared generator belongs to the application, which may have seeded it.
jitter = random.SystemRandom()

# A truncated or foreign response raises ValueError.
NETWORK_ERRORS = (OSError, ValueError, http.client.HTTPException)
# A node writes to a watch, or answers a lock request, at least this often.
STREAM_REPLY_TIME = 8
# The bounds of the time that a node has for one round trip.
_MIN_PATIENCE, MAX_PATIENCE = 0.25, 3
# The time between the probes of a node whose reply is late.
_PROBE_INTERVAL = 0.7
# The time between two attempts to get away from a node that reports that it is stale.
SEARCH_INTERVAL = 3
# A node answers every request within this time, if only with an error.
MAX_REPLY_TIME = 12
# The size above which a request may take a while to arrive.
_CHUNK_SIZE = 64 << 10
# The difference between two clocks that the cluster tolerates.
_CLOCK_TOLERANCE = 5
# Lets an intermediate CA be trusted without its root. Python 3.9 has no name for this flag.
_VERIFY_PARTIAL_CHAIN = 0x80000
_KEY_REJECTIONS = ("idempotencyKeyExpired", "idempotencyKeyInFuture")


def now() -> float:
    """Returns a monotonic time that, on Linux, includes the time spent suspended."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()


# Receives the length of a silence and the timeout for probes, and raises an error to stop waiting.
OnSilence = Callable[[float, float], None]


class Canceled(Exception):
    """The end of a request whose `canceled` event was set. It may still be applied."""


class Request(NamedTuple):
    method: str
    path: str
    body: bytes | None = None
    headers: dict[str, str] = {}
    # The time at which the caller stops waiting, however quick each step has been.
    deadline: float = math.inf
    # The time in which a ready node should reply. Behind a load balancer, probes can reach another
    # node than the request, so this is the only way to notice that its connection is dead.
    reply_time: float = 3
    # The time that a node has for one round trip, which doubles when an attempt takes longer.
    patience: float = MAX_PATIENCE
    # Whether the request changes nothing, although its method isn't GET.
    is_read_only: bool = False
    # Ends the request before its next attempt or probe.
    canceled: threading.Event | None = None

    def check_canceled(self) -> None:
        if self.canceled and self.canceled.is_set():
            raise Canceled

    def with_key(self, key: str) -> Request:
        return self._replace(headers={**self.headers, "Idempotency-Key": key})


class Response(NamedTuple):
    body: JSON
    # The start of the attempt that succeeded.
    sent_at: float


class Credentials:
    """A token and TLS files, which are reloaded when they change.

    A file can be missing or incomplete while it is replaced, so the last valid one stays in use.
    """

    def __init__(self, target: Target, token: str | None) -> None:
        self._token_file = None if token else target.token_file
        self._token = None if token is None else _parse_token(token)
        self._files = target.tls
        self._tls: tuple[object, ssl.SSLContext | None] = (None, None)

    def headers(self) -> dict[str, str]:
        if self._token_file:
            try:
                with open(self._token_file, "rb", buffering=0) as file:
                    self._token = _parse_token(file.read(4096).decode())
            except (OSError, ValueError) as error:
                if not self._token:
                    raise
                logger.warning("keeping the previous token: %s", error)
        return {"Authorization": f"Bearer {self._token}"} if self._token else {}

    def context(self) -> ssl.SSLContext | None:
        if not self._files:
            return None
        try:
            files = [os.stat(path) for path in self._files if path]
            version = [(file.st_ino, file.st_ctime_ns, file.st_size) for file in files]
            if version != self._tls[0]:
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                context.verify_flags |= _VERIFY_PARTIAL_CHAIN
                context.load_verify_locations(self._files.ca)
                if self._files.certificate:
                    context.load_cert_chain(self._files.certificate, self._files.key)
                self._tls = (version, context)
        except OSError as error:
            if not self._tls[1]:
                raise
            logger.warning("keeping the previous TLS files: %s", error)
        return self._tls[1]


class _Reader(io.RawIOBase):
    """Reads from a socket for `http.client`, and asks the transport what to do about a silence."""

    def __init__(
        self, sock: socket.socket, patience: float, deadline: float, on_silence: OnSilence | None
    ) -> None:
        self._sock = sock
        self._patience = patience
        self._deadline = deadline
        self._on_silence = on_silence

    def makefile(self, _: str) -> io.BufferedReader[_Reader]:
        return io.BufferedReader(self)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        start, timeout = now(), self._patience
        while True:
            self._sock.settimeout(_capped(timeout, self._deadline))
            try:
                count = self._sock.recv_into(buffer)
            except socket.timeout:
                if not self._on_silence or now() >= self._deadline:
                    raise
                self._on_silence(now() - start, self._patience)
                timeout = max(self._patience, _PROBE_INTERVAL)
            else:
                # A response that has begun is costly to repeat.
                self._patience = MAX_PATIENCE
                return count


class Transport:
    """Sends requests to a cluster. It has no mutex that a fork or a signal could leave locked."""

    def __init__(self, target: Target, token: str | None, timeout: float) -> None:
        self.credentials = Credentials(target, token)
        has_token, has_tls = bool(self.credentials.headers()), bool(self.credentials.context())
        self.addresses = target.addresses
        for address in self.addresses:
            if has_token and not has_tls and not address.is_local:
                raise ValueError(f"refusing to send a token to {address} without TLS; pass ca")
        self.timeout = timeout
        # The patience with which requests start, which follows the last reply.
        self._patience: float = _MIN_PATIENCE
        # The time at which each node last passed a probe, which all waiting threads share.
        self._ready_at = [-math.inf for _ in self.addresses]
        # The index of the node that requests try first.
        self.preferred = jitter.randrange(len(self.addresses))
        self._idle = [collections.deque[socket.socket]() for _ in self.addresses]
        self._resolvers = {host: Resolver(host) for host, port in self.addresses if port}
        self._pid = os.getpid()
        # The seconds to add to this host's clock for the timestamp of an idempotency key.
        self._clock_offset = 0
        self._left_stale_node_at = -math.inf

    def close(self) -> None:
        for index in range(len(self.addresses)):
            self._close_idle(index)

    def write(self, request: Request, timeout: float | None = None) -> JSON:
        """Sends a write whose attempts share an idempotency key, so it is applied at most once."""
        deadline = now() + (self.timeout if timeout is None else timeout)
        is_last_key = False
        while True:
            # The cluster rejects an old UUIDv7, so even a paused process can't repeat a write.
            key = _uuid7(self._clock_offset)
            try:
                return self.request(request.with_key(key), deadline - now()).body
            except Error as error:
                if error.code not in _KEY_REJECTIONS or is_last_key:
                    raise
            # Nodes whose clocks disagree could reject every key.
            time.sleep(0.1)
            is_last_key = now() >= deadline

    def request(self, request: Request, timeout: float | None = None) -> Response:
        """Sends a request that is safe to repeat to each node in turn, until one completes it."""
        timeout = self.timeout if timeout is None else timeout
        patience = MAX_PATIENCE if len(request.body or b"") > _CHUNK_SIZE else self._patience
        request = request._replace(deadline=now() + timeout, patience=patience)
        failures = _Failures(request, len(self.addresses))
        index, delay = self.preferred, 0.02
        while True:
            request.check_canceled()
            sent_at = now()
            try:
                return Response(self.attempt(index, request), sent_at)
            except Error as error:
                if "unixTimeSeconds" in error.details:
                    self._adopt_node_time(error.details["unixTimeSeconds"])
                reason = failures.record(index, error)
            # The network or the cluster may just be slow.
            if now() - sent_at >= request.patience:
                request = request._replace(patience=min(2 * request.patience, MAX_PATIENCE))
            if now() - sent_at >= request.reply_time:
                request = request._replace(reply_time=min(2 * request.reply_time, MAX_REPLY_TIME))
            # A lock can wait indefinitely, which would hide a wrong address.
            if timeout > self.timeout and failures.count == 10:
                logger.warning("waiting for the cluster: %s", reason.args[1])
            index = self.leave(index)
            time.sleep(jitter.uniform(0, delay))
            delay = min(2 * delay, 0.25)
            if now() >= request.deadline:
                raise reason

    def leave(self, index: int) -> int:
        """Returns the node to try after one has failed, which is the next unless one is ready."""
        self._ready_at[index] = -math.inf
        ready = (other for other in self._others(index) if self._was_just_ready(other))
        self.preferred = successor = next(ready, (index + 1) % len(self.addresses))
        return successor

    def find_better_node(self, index: int, sock: socket.socket) -> bool:
        """Prefers a node that is ready to the stale one on a socket, if there is one."""
        self._avoid(index, sock)
        timeout = max(self._patience, _PROBE_INTERVAL)
        # Probe this address twice. Behind a round-robin balancer, other periodic probes can make
        # every single attempt land on the same node.
        for node in [*self._others(index), index, index]:
            if self._probe(node, "/readyz", math.inf, timeout)[0] < 500:
                self.preferred, self._ready_at[node] = node, now()
                return True
        return False

    def attempt(self, index: int, request: Request) -> JSON:
        """Sends a request to one node. An error's outcome describes only this attempt."""
        start = now()
        status, data = self._exchange(index, request)
        try:
            body: JSON = json.loads(data.decode())
        except ValueError as cause:
            raise self.network_error(index, cause, True) from cause
        if status < 500:
            self.preferred = index
            if len(request.body or b"") <= _CHUNK_SIZE:
                self._did_respond(request, now() - start)
        if status != 200 or not isinstance(body, dict):
            raise response_error(status, body)
        return body

    def response(
        self, index: int, sock: socket.socket, request: Request, is_probe: bool = False
    ) -> http.client.HTTPResponse:
        """Returns a response whose reads wait for as long as the node is worth waiting for."""

        def on_silence(silence: float, patience: float) -> None:
            request.check_canceled()
            # The reply may have arrived during the probes.
            problem = self._find_problem(index, request, silence, patience)
            if problem and not _is_readable(sock):
                raise problem

        reader = _Reader(sock, request.patience, request.deadline, None if is_probe else on_silence)
        return http.client.HTTPResponse(cast(socket.socket, reader))

    def network_error(self, index: int, cause: Exception, is_sent: bool = False) -> Error:
        # If the node's host has failed, each idle connection would cost another timeout.
        self._close_idle(index)
        message = f"{self.addresses[index]}: {cause}"
        # In TLS 1.3, the node's verdict arrives as an alert after the client has sent its request.
        pattern = "CERTIFICATE|ALERT_(UNKNOWN_CA|DECRYPT_ERROR)"
        if isinstance(cause, ssl.SSLError) and re.search(pattern, str(cause)):
            return PermissionDenied("certificateRejected", message)
        return Unavailable("unreachable", message, is_sent)

    def connect(self, index: int, request: Request) -> socket.socket:
        """Returns the connection that was used last, whose node is known to work, or a new one."""
        if idle := self._take_idle(index):
            return idle
        address, timeout, deadline = self.addresses[index], request.patience, request.deadline
        sock = self._dial(address, timeout, deadline)
        if address.port and (context := self.credentials.context()):
            sock.settimeout(_capped(timeout, deadline))
            return context.wrap_socket(sock, server_hostname=address.host)
        return sock

    def encode(self, index: int, request: Request) -> bytes:
        """Returns a request in one piece. `http.client` would send its body in another packet."""
        address, body = self.addresses[index], request.body or b""
        headers = {"Host": address if address.port else "localhost", "Content-Length": len(body)}
        headers.update(request.headers, **self.credentials.headers())
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        return f"{request.method} {request.path} HTTP/1.1\r\n{lines}\r\n".encode() + body

    def _adopt_node_time(self, unix_time: int) -> None:
        self._clock_offset = offset = unix_time - time.time_ns() // 10**9
        if abs(offset) >= _CLOCK_TOLERANCE:
            logger.warning("this host's clock differs from the cluster's by %d s", abs(offset))

    def _exchange(self, index: int, request: Request, is_probe: bool = False) -> tuple[int, bytes]:
        """Returns the status and body of a node's response."""
        sock, is_sent = None, False
        try:
            sock = self.connect(index, request)
            # A node can reject a request before it has read all of it, so look for the reason.
            with contextlib.suppress(ConnectionError, ssl.SSLEOFError, ssl.SSLSyscallError):
                _send(sock, self.encode(index, request), request.deadline)
                is_sent = True
            with self.response(index, sock, request, is_probe) as response:
                response.begin()
                body = response.read()
        except BaseException as cause:
            # This includes KeyboardInterrupt, or the next request would receive this response.
            if sock:
                sock.close()
            if not isinstance(cause, NETWORK_ERRORS):
                raise
            raise self.network_error(index, cause, is_sent) from cause
        must_leave = response.status >= 500
        # With a list of nodes, the probes of a call that has to wait make it leave.
        is_stale = len(self.addresses) == 1 and response.getheader("Roost-Stale")
        if is_stale and now() > self._left_stale_node_at + SEARCH_INTERVAL:
            must_leave, self._left_stale_node_at = True, now()
        if must_leave:
            self._avoid(index, sock)
        if is_sent and not response.will_close and not must_leave:
            self._idle[index].append(sock)
        else:
            sock.close()
        return response.status, body

    def _avoid(self, index: int, sock: socket.socket) -> None:
        """Makes the next request use a new connection, which may reach another node."""
        self._close_idle(index)
        if resolver := self._resolvers.get(self.addresses[index].host):
            # A connection that was reset no longer has a peer.
            with contextlib.suppress(OSError):
                resolver.did_fail(sock.getpeername()[0])

    def _probe(self, index: int, path: str, deadline: float, timeout: float) -> tuple[int, bytes]:
        with contextlib.suppress(Error):
            if now() < deadline:
                probe = Request("GET", path, deadline=deadline, patience=timeout)
                return self._exchange(index, probe, True)
        return 503, b""

    def _find_problem(
        self, index: int, request: Request, silence: float, timeout: float
    ) -> OSError | None:
        """Returns the reason to leave a node whose reply is late, if there is one."""

        def passes(node: int, path: str) -> bool:
            status, body = self._probe(node, path, request.deadline, timeout)
            # A probe that a proxy or a connection limit rejects is no reason to leave.
            return status < 500 or node == index and b"tooManyConnections" in body

        def is_ready(node: int) -> bool:
            if self._was_just_ready(node):
                return True
            start = now()
            if not passes(node, "/readyz"):
                return False
            self._ready_at[node] = now()
            self._did_respond(request, now() - start)
            return True

        if is_ready(index):
            is_overdue = silence >= request.reply_time
        elif any(map(is_ready, self._others(index))):
            return ConnectionError("the node isn't ready")
        else:
            # A node without a leader will give the reason, and say whether a write had no effect.
            is_overdue = silence >= MAX_REPLY_TIME or not passes(index, "/livez")
        return socket.timeout("timed out") if is_overdue else None

    def _others(self, index: int) -> list[int]:
        return [*range(index + 1, len(self.addresses)), *range(index)]

    def _was_just_ready(self, index: int) -> bool:
        return now() - self._ready_at[index] < _MIN_PATIENCE

    def _did_respond(self, request: Request, seconds: float) -> None:
        # A reply that takes over a second has been waiting for something other than the network.
        if 3 * seconds < MAX_PATIENCE:
            self._patience = min(request.patience, max(3 * seconds, _MIN_PATIENCE))

    def _dial(self, address: Address, timeout: float, deadline: float) -> socket.socket:
        if address.port is None:
            with socket.socket(socket.AF_UNIX) as sock:
                sock.settimeout(timeout)
                sock.connect(address.host)
                return sock.dup()
        # The name server may be down by the time that the other nodes are needed.
        for resolver in self._resolvers.values():
            resolver.prefetch()
        resolver = self._resolvers[address.host]
        hosts = resolver.addresses(timeout)
        while True:
            host = hosts.pop(0)
            try:
                sock = socket.create_connection((host, address.port), _capped(timeout, deadline))
                _set_tcp_options(sock)
                return sock
            except OSError as error:
                resolver.did_fail(host)
                if not hosts or isinstance(error, socket.timeout):
                    raise

    def _take_idle(self, index: int) -> socket.socket | None:
        if self._pid != os.getpid():
            # A forked process shares its parent's sockets, and would read the parent's responses.
            self.close()
            self._pid = os.getpid()
        while True:
            try:
                connection = self._idle[index].pop()
            except IndexError:
                return None
            # Writing to a connection that the node has closed would leave the outcome unknown.
            if not _is_readable(connection):
                return connection
            connection.close()

    def _close_idle(self, index: int) -> None:
        with contextlib.suppress(IndexError):
            while True:
                self._idle[index].pop().close()


class _Failures:
    """The failed attempts of one request."""

    def __init__(self, request: Request, node_count: int) -> None:
        self.count = 0
        self._is_write = request.method != "GET" and not request.is_read_only
        self._node_count = node_count
        self._untrusted = set[int]()
        self._reason: Error | None = None

    def record(self, index: int, error: Error) -> Error:
        """Returns the error to report if no retry succeeds, or raises it if none can."""
        self.count += 1
        earlier = self._reason
        was_unknown = bool(earlier and earlier.may_have_happened)
        error.may_have_happened = self._is_write and _may_have_happened(error, was_unknown)
        if earlier and was_unknown and error.code in _KEY_REJECTIONS:
            raise earlier
        if error.code == "certificateRejected":
            # A minority of misconfigured nodes is no worse than their failure.
            self._untrusted.add(index)
            if self.count >= self._node_count and 2 * len(self._untrusted) > self._node_count:
                raise error
        elif not isinstance(error, Unavailable):
            raise error
        # A node's answer says more than a socket error.
        self._reason = earlier if earlier and earlier.details and not error.details else error
        self._reason.may_have_happened = error.may_have_happened
        return self._reason


def _capped(timeout: float, deadline: float) -> float:
    # Cutting off the last attempt would make a definite outcome unknown.
    return max(min(timeout, deadline - now()), _MIN_PATIENCE)


def _send(sock: socket.socket, data: bytes, deadline: float) -> None:
    # The timeout covers a whole call, which a slow link may need for each chunk.
    for start in range(0, len(data), _CHUNK_SIZE):
        if start and now() >= deadline:
            raise socket.timeout("timed out")
        sock.settimeout(_capped(MAX_PATIENCE, deadline))
        sock.sendall(data[start : start + _CHUNK_SIZE])


def _may_have_happened(error: Error, earlier: bool) -> bool:
    """Combines an attempt's outcome with whether an earlier attempt may have been applied."""
    if error.code in _KEY_REJECTIONS:
        return earlier
    # These come from applying the write, so the cluster gives every attempt the same answer.
    if error.code in ("conditionFailed", "fenced", "leaseNotFound", "lockBusy", "lockTimedOut"):
        return error.may_have_happened
    return earlier or error.may_have_happened


def _set_tcp_options(sock: socket.socket) -> None:
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    # These detect a vanished node within a minute. On macOS, the idle time is TCP_KEEPALIVE.
    timing = {"TCP_KEEPIDLE": 30, "TCP_KEEPALIVE": 30, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 3}
    for name, value in timing.items():
        if hasattr(socket, name):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def _is_readable(sock: socket.socket) -> bool:
    # `select` fails for high descriptors, but Windows and gevent may offer nothing else.
    if not hasattr(select, "poll"):
        return bool(select.select([sock], [], [], 0)[0])
    poller = select.poll()
    poller.register(sock, select.POLLIN)
    return bool(poller.poll(0))


def _parse_token(text: str) -> str:
    token = text.strip()
    if not (token and token.isascii() and token.isprintable()):
        raise ValueError("invalid token: expected one line of ASCII text")
    return token


def _uuid7(clock_offset: int) -> str:
    digits = os.urandom(9).hex()
    # An offset that corrected a clock far in the future outlives the correction of that clock.
    milliseconds = max(0, time.time_ns() // 1_000_000 + clock_offset * 1000)
    return f"{milliseconds:012x}7{digits[:3]}8{digits[3:]}"
