"""Connections, credentials, failover, and retries."""

from __future__ import annotations

import collections
import contextlib
import http.client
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
import time
import uuid
from typing import NamedTuple

from ._errors import Error, PermissionDenied, Unavailable, response_error
from ._resolver import Resolver
from ._settings import Address, Target
from ._values import JSON

logger = logging.getLogger("roost")
# The shared generator belongs to the application, which may have seeded it.
jitter = random.SystemRandom()

# A truncated or foreign response raises ValueError.
NETWORK_ERRORS = (OSError, ValueError, http.client.HTTPException)
# These can be specific to one node.
CERTIFICATE_ERRORS = ("certificateRejected", "clientCertificateRequired")
# The time for which the cluster recognizes a retry.
_RETRY_WINDOW = 45
# Lets an intermediate CA be trusted without its root. Python 3.9 has no name for this flag.
_VERIFY_PARTIAL_CHAIN = 0x80000
_KEY_REJECTIONS = ("idempotencyKeyExpired", "idempotencyKeyInFuture")


def now() -> float:
    """Returns a monotonic time that, on Linux, includes the time spent suspended."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()


class Request(NamedTuple):
    method: str
    path: str
    body: bytes | None = None
    headers: dict[str, str] = {}
    # The time at which the caller stops waiting, however quick each step has been.
    deadline: float = math.inf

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


class Transport:
    """Sends requests to a cluster. It has no mutex that a fork or a signal could leave locked."""

    def __init__(
        self, target: Target, token: str | None, timeout: float, attempt_timeout: float
    ) -> None:
        self.credentials = Credentials(target, token)
        has_token, has_tls = bool(self.credentials.headers()), bool(self.credentials.context())
        self.addresses = target.addresses
        for address in self.addresses:
            if has_token and not has_tls and not address.is_local:
                raise ValueError(f"refusing to send a token to {address} without TLS; pass ca")
        self.timeout, self.attempt_timeout = timeout, attempt_timeout
        # The index of the node that requests try first.
        self.preferred = jitter.randrange(len(self.addresses))
        self._idle = [collections.deque[socket.socket]() for _ in self.addresses]
        self._resolvers = {host: Resolver(host) for host, port in self.addresses if port}
        self._pid = os.getpid()
        self._trusts_clock = True

    def close(self) -> None:
        for index in range(len(self.addresses)):
            self._close_idle(index)

    def write(self, request: Request, timeout: float | None = None) -> JSON:
        """Sends a write whose attempts share an idempotency key, so it is applied at most once."""
        start = now()
        timeout = self.timeout if timeout is None else timeout
        if self._trusts_clock:
            # The cluster rejects an old UUIDv7, so even a suspended process can't repeat a write.
            try:
                return self.request(request.with_key(_uuid7()), timeout).body
            except Error as error:
                if error.code not in _KEY_REJECTIONS:
                    raise
                if now() - start < _RETRY_WINDOW / 2:
                    logger.warning("this host's clock differs from the cluster's: %s", error)
                    self._trusts_clock = False
                if error.may_have_happened:
                    raise
        request = request.with_key(str(uuid.uuid4()))
        return self.request(request, start + timeout - now(), retry_window=_RETRY_WINDOW).body

    def request(
        self,
        request: Request,
        timeout: float | None = None,
        *,
        attempt_timeout: float = math.inf,
        late_attempts: int = 0,
        retry_window: float = math.inf,
    ) -> Response:
        """Sends a request that is safe to repeat to each node in turn, until one completes it.

        `late_attempts` attempts may run to their end after the timeout. Retries end `retry_window`
        after the first attempt that may have been applied.
        """
        deadline = now() + (self.timeout if timeout is None else timeout)
        index, delay, may_have_happened = self.preferred, 0.02, False
        attempt_count, untrusted = 0, set()
        while True:
            sent_at, limit = now(), min(attempt_timeout, self.attempt_timeout)
            if not late_attempts:
                limit = _capped(limit, deadline)
                request = request._replace(deadline=deadline)
            attempt_count += 1
            try:
                body = self.attempt(index, request, limit)
            except Error as error:
                if request.method != "GET":
                    may_have_happened = _may_have_happened(error, may_have_happened)
                error.may_have_happened = may_have_happened
                if may_have_happened:
                    deadline = min(deadline, sent_at + retry_window)
                if error.code in CERTIFICATE_ERRORS:
                    # A minority of misconfigured nodes is no worse than their failure.
                    untrusted.add(index)
                    if attempt_count >= len(self.addresses) and self.is_majority(untrusted):
                        raise
                elif not isinstance(error, Unavailable):
                    raise
                # A lock can wait indefinitely, which would hide a wrong address.
                if late_attempts and not may_have_happened and attempt_count == 10:
                    logger.warning("waiting for the cluster to accept a lock request: %s", error)
                index = (index + 1) % len(self.addresses)
                if not late_attempts:  # A node is also silent while a lock is taken.
                    self.preferred = index
                time.sleep(jitter.uniform(0, delay))
                delay = min(2 * delay, 0.25)
                if now() >= deadline:
                    if late_attempts <= 1:
                        raise
                    late_attempts -= 1
            else:
                self.preferred = index
                return Response(body, sent_at)

    def is_majority(self, indexes: set[int]) -> bool:
        return 2 * len(indexes) > len(self.addresses)

    def attempt(self, index: int, request: Request, timeout: float) -> JSON:
        """Sends a request to one node. An error's outcome describes only this attempt."""
        connection, is_sent = None, False
        try:
            connection = self._take_idle(index) or self.connect(index, timeout, request.deadline)
            connection.settimeout(_capped(timeout, request.deadline))
            # A node can reject a request before it has read all of it, so look for the reason.
            with contextlib.suppress(ConnectionError, ssl.SSLEOFError, ssl.SSLSyscallError):
                connection.sendall(self.encode(index, request))
                is_sent = True
            with http.client.HTTPResponse(connection) as response:
                response.begin()
                body: JSON = json.loads(response.read().decode())
        except BaseException as cause:
            # This includes KeyboardInterrupt, or the next request would receive this response.
            if connection:
                connection.close()
            if not isinstance(cause, NETWORK_ERRORS):
                raise
            # If the node's host has failed, each idle connection would cost another timeout.
            self._close_idle(index)
            raise self.network_error(index, cause, is_sent) from cause
        if is_sent and not response.will_close:
            self._idle[index].append(connection)
        else:
            connection.close()
        if response.status != 200 or not isinstance(body, dict):
            raise response_error(response.status, body)
        return body

    def network_error(self, index: int, cause: Exception, is_sent: bool = False) -> Error:
        message = f"{self.addresses[index]}: {cause}"
        # In TLS 1.3, the node's verdict arrives as an alert after the client has sent its request.
        pattern = "CERTIFICATE|ALERT_(UNKNOWN_CA|DECRYPT_ERROR)"
        if isinstance(cause, ssl.SSLError) and re.search(pattern, str(cause)):
            return PermissionDenied("certificateRejected", message)
        return Unavailable("unreachable", message, is_sent)

    def connect(self, index: int, timeout: float, deadline: float = math.inf) -> socket.socket:
        address = self.addresses[index]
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


def _capped(timeout: float, deadline: float) -> float:
    return max(min(timeout, deadline - now()), 0.05)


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


def _uuid7() -> str:
    digits = os.urandom(9).hex()
    return f"{time.time_ns() // 1_000_000:012x}7{digits[:3]}8{digits[3:]}"
