"""A Roost client for Python 3.9 and later that needs only the standard library.

Copy this file into your project:

    import roost

    with roost.Client(["10.0.4.11:7401", "10.0.4.12:7401", "10.0.4.13:7401"]) as client:
        client.increment("visits")
        with client.lock("report", ttl=15, wait=60) as lock:
            client.put("reports/latest", build_report(), lock=lock)
        listing = client.list("config/")
        for change in client.watch("config/", start_revision=listing.revision + 1):
            print(change.key, change.value)

The client fails over between nodes and retries each write with the same Idempotency-Key, so a write
is applied at most once. Threads and forked processes may share a client. Times are in seconds.
"""

import base64
import collections
import contextlib
import http.client
import ipaddress
import json
import logging
import os
import random
import re
import socket
import ssl
import struct
import threading
import time
import urllib.parse
import uuid

Entry = collections.namedtuple("Entry", "value revision version")
Listing = collections.namedtuple("Listing", "entries revision")
Change = collections.namedtuple("Change", "key value revision")
_Response = collections.namedtuple("_Response", "body sent_at")


class Error(Exception):
    """A failed request.

    `code` is a name from Docs/reference/ERRORS.md, `unreachable`, or `lockLost`. If
    `may_have_happened` is true, the outcome of the write is unknown. `details` is the response.
    """

    _is_transient = False

    def __init__(self, code, message, may_have_happened=False, details=None):
        self.details = details or {}
        if "detail" in self.details:
            message += ": " + decode(self.details["detail"]).decode(errors="replace")
        super().__init__(f"{message} ({code})")
        self.code = code
        self.may_have_happened = may_have_happened


class LockLost(Error):
    """The lock expired or was revoked, so another client may hold it."""

    def __init__(self, name):
        super().__init__("lockLost", f"lock {name!r} was lost")


class _NotSent(Exception):
    """An attempt that failed before the node could receive the complete request."""


class _CertificateRejected(_NotSent):
    """A TLS handshake in which either side rejected the other's certificate."""


class Client:
    """A client for one cluster.

    Endpoints are `HOST:PORT` or URLs. `ca` is the path of the cluster's CA certificate and enables
    TLS. `certificate` and `key` are the paths for a client certificate. A call gives up after
    `timeout`, which should be under the cluster's retry window of 45 s, and tries the next node if
    one is silent for `attempt_timeout`.
    """

    def __init__(self, endpoints, *, token=None, ca=None, certificate=None, key=None, timeout=30,
                 attempt_timeout=3):
        scheme = "https" if ca or certificate else "http"
        endpoints = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        self._nodes = [urllib.parse.urlsplit(endpoint if "://" in endpoint
                                             else f"{scheme}://{endpoint}")
                       for endpoint in endpoints]
        if not self._nodes:
            raise ValueError("at least one endpoint is required")
        for node in self._nodes:
            if node.scheme not in (scheme, "https") or not node.hostname:
                raise ValueError(f"invalid endpoint {node.geturl()}: expected {scheme}://HOST:PORT")
            if token and node.scheme == "http" and not _is_loopback(node.hostname):
                raise ValueError(f"refusing to send a token to {node.netloc} without TLS; pass ca")
        self._tls = None
        if any(node.scheme == "https" for node in self._nodes):
            self._tls = ssl.create_default_context(cafile=ca)
            if certificate:
                self._tls.load_cert_chain(certificate, key)
        self._headers = {"Authorization": f"Bearer {token.strip()}"} if token else {}
        self._idle = [collections.deque() for _ in self._nodes]
        self._pid = os.getpid()
        self._preferred = random.randrange(len(self._nodes))
        self.timeout = timeout
        self.attempt_timeout = attempt_timeout

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        self.close()

    def close(self):
        """Closes the idle connections."""
        idle, self._idle = self._idle, [collections.deque() for _ in self._nodes]
        for connections in idle:
            with contextlib.suppress(IndexError):
                while True:
                    connections.pop().close()

    def get(self, key):
        """Returns the key's `Entry`, whose value is bytes, or None if the key doesn't exist."""
        try:
            entry = self._request("GET", _path("entries", key)).body
        except Error as error:
            if error.code == "keyNotFound":
                return None
            raise
        return _entry(entry)

    def list(self, prefix=""):
        """Returns a `Listing` of the keys with a prefix, all read at the same revision.

        Its `entries` map each key, as bytes, to an `Entry`, in key order.
        """
        entries, cursor = {}, {}
        while True:
            path = "/v1/keys?" + _query(prefix=prefix, values="", limit=500, **cursor)
            page = self._request("GET", path).body
            entries.update((decode(entry["key"]), _entry(entry)) for entry in page["keys"])
            revision = cursor.get("revision", page["revision"])
            if "next" not in page:
                return Listing(entries, revision)
            cursor = {"after": decode(page["next"]), "revision": revision}

    def watch(self, prefix="", *, start_revision=None, idle_timeout=10):
        """Yields each `Change` to the keys with a prefix once, in order.

        A deletion's value is None. The watch starts at `start_revision`, or when iteration begins.
        It resumes on another node if its node fails or is silent for `idle_timeout`, and waits
        through an outage. It fails with `compacted` if the changes are no longer retained, or with
        `futureRevision` if the cluster has been replaced; list the keys again in those cases.
        """
        index, untrusted = self._preferred, set()
        while True:
            try:
                for changes, revision in self._stream(index, prefix, start_revision, idle_timeout):
                    start_revision = max(start_revision or 0, revision + 1)
                    untrusted.clear()
                    yield from changes
            except (OSError, ValueError, http.client.HTTPException) as cause:
                if _is_certificate_error(cause):
                    untrusted.add(index)
                if 2 * len(untrusted) > len(self._nodes):
                    raise Error("unreachable", f"{self._nodes[index].netloc}: {cause}") from cause
            index = (index + 1) % len(self._nodes)
            time.sleep(random.uniform(0, 0.25))

    def put(self, key, value, *, ttl=None, if_revision=None, lock=None):
        """Sets a key to a string or bytes, and returns the new revision.

        With `if_revision`, the write fails with `conditionFailed` unless the key has that revision,
        where 0 means that it doesn't exist. With `lock`, it fails with `fenced` once that is lost.
        """
        path = _path("keys", key, ttl=_duration(ttl), **_fence(lock))
        body = value.encode() if isinstance(value, str) else value
        return self._write("PUT", path, body, _condition(if_revision), lock)["revision"]

    def delete(self, key, *, if_revision=None, lock=None):
        """Deletes a key and returns whether it existed. The options are those of `put`."""
        path = _path("keys", key, **_fence(lock))
        return self._write("DELETE", path, None, _condition(if_revision), lock)["deletedCount"] > 0

    def increment(self, key, amount=1):
        """Adds to a counter and returns its new value."""
        operation = {"op": "increment", "key": key, "amount": amount}
        return self.transaction(then=[operation])["results"][0]["number"]

    def transaction(self, *, conditions=(), then=(), otherwise=()):
        """Runs operations such as `{"op": "get", "key": key}` atomically, and returns the response.

        Docs/reference/HTTP.md lists the conditions and operations. Keys and values may be bytes.
        """
        steps = {"if": conditions, "then": then, "else": otherwise}
        body = json.dumps(steps, default=lambda data: {"base64": base64.b64encode(data).decode()})
        return self._write("POST", "/v1/txn", body.encode(), {"Content-Type": "application/json"})

    def lock(self, name, *, ttl=15, wait=None, shared=False, permits=None, label=None):
        """Returns a `Lock` to use in a `with` statement.

        Entering it fails with `lockTimedOut` after `wait`, or with `lockBusy` if `wait` is 0. None
        waits indefinitely, even through an outage. Otherwise, an outage ends the wait after one
        last attempt on each node. `permits=(1, 5)` acquires one of the five permits of a semaphore.

        If the process dies while it waits, its request remains for up to `ttl` and can be granted.
        """
        options = {
            "shared": "" if shared else None,
            "permits": permits and "{}/{}".format(*permits),
            "label": label or f"{socket.gethostname()} pid {os.getpid()}",
        }
        return Lock(self, name, ttl, wait, options)

    def _write(self, method, path, body=None, headers=None, lock=None, timeout=None):
        # The cluster rejects an old UUIDv7, so even a suspended process can't repeat a write.
        headers = {**(headers or {}), "Idempotency-Key": _uuid7()}
        try:
            return self._request(method, path, body, headers, timeout).body
        except Error as error:
            if lock and error.code == "fenced":
                lock.lost.set()
            raise

    def _request(self, method, path, body=None, headers=None, timeout=None, attempt_timeout=None,
                 late_attempts=0):
        """Sends a request that is safe to repeat to each node in turn, until one completes it.

        If `late_attempts` is set, that many attempts may run to their end after the timeout.
        """
        deadline = _now() + (self.timeout if timeout is None else timeout)
        index, delay, may_have_happened = self._preferred, 0.02, False
        tried, untrusted = set(), set()
        while True:
            sent_at, limit = _now(), attempt_timeout or self.attempt_timeout
            if not late_attempts:
                limit = max(min(limit, deadline - sent_at), 0.05)
            tried.add(index)
            try:
                status, data = self._send(index, (method, path, body, headers or {}), limit)
            except (_NotSent, OSError, ValueError, http.client.HTTPException) as cause:
                error = Error("unreachable", f"{self._nodes[index].netloc}: {cause}")
                may_have_happened |= not isinstance(cause, _NotSent)
                is_transient = True
                if isinstance(cause, _CertificateRejected):
                    untrusted.add(index)
                    is_transient = len(tried) < len(self._nodes) or 2 * len(untrusted) <= len(tried)
            else:
                is_transient = _is_transient(status, data)
                if not is_transient:
                    self._preferred = index
                if status == 200:
                    return _Response(data, sent_at)
                error = Error(data.get("code"), data.get("error"), details=data)
                # Every attempt at a write gets these statuses if one does.
                if status in (404, 409, 412, 413):
                    may_have_happened = False
                may_have_happened |= data.get("outcome") != "notExecuted"
            is_late = _now() + delay >= deadline
            if not is_transient or is_late and late_attempts <= 1:
                error.may_have_happened = may_have_happened and method != "GET"
                error._is_transient = is_transient
                if is_transient:
                    self._preferred = (index + 1) % len(self._nodes)
                raise error
            if is_late:
                late_attempts -= 1
            index = (index + 1) % len(self._nodes)
            time.sleep(random.uniform(0, delay))
            delay = min(2 * delay, 0.25)

    def _send(self, index, request, timeout):
        """Makes one attempt, and returns the status and the decoded body."""
        method, path, body, headers = request
        connection, is_sent = self._connection(index, timeout), False
        try:
            if not connection.sock:
                connection.connect()
            # A reset ends a lock wait immediately, also if this process is killed.
            _set_reset_on_close(connection.sock, True)
            # A node can reject a request before it has read all of it, so look for the reason.
            with contextlib.suppress(ConnectionError, ssl.SSLEOFError, ssl.SSLSyscallError):
                connection.request(method, path, body, {**headers, **self._headers})
                is_sent = True
            response = connection.getresponse()
            data = json.loads(response.read())
        except BaseException as cause:
            connection.close()
            if _is_certificate_error(cause):
                raise _CertificateRejected(cause) from cause
            if not is_sent and isinstance(cause, (OSError, http.client.HTTPException)):
                raise _NotSent(cause) from cause
            raise
        if is_sent and connection.sock:
            _set_reset_on_close(connection.sock, False)
            self._idle[index].append(connection)
        else:
            connection.close()
        return response.status, data

    def _stream(self, index, prefix, start_revision, timeout):
        """Yields one node's changes in batches, each with the revision that it completes."""
        path = "/v1/watch?" + _query(prefix=prefix, startRevision=start_revision)
        with contextlib.closing(self._connection(index, timeout)) as connection:
            connection.request("GET", path, headers=self._headers)
            with connection.getresponse() as response:
                if response.status != 200:
                    data = json.loads(response.read())
                    if _is_transient(response.status, data):
                        return
                    raise Error(data.get("code"), data.get("error"), details=data)
                # A revision that is cut off is sent again in full, so hold it until its ID arrives.
                changes = []
                while (line := response.readline()).endswith(b"\n"):
                    if line.startswith(b"id: "):
                        yield changes, int(line[4:])
                        changes = []
                    elif line.startswith(b"data: "):
                        data = json.loads(line[6:])
                        if "error" in data:
                            raise Error(data["code"], data["error"], details=data)
                        value = decode(data["value"]) if data["type"] == "put" else None
                        changes.append(Change(decode(data["key"]), value, data["revision"]))

    def _connection(self, index, timeout):
        """Returns an idle connection, or a new one that isn't connected yet."""
        if self._pid != os.getpid():
            # A forked process shares its parent's sockets, and would read the parent's responses.
            self.close()
            self._pid = os.getpid()
        try:
            connection = self._idle[index].pop()
        except IndexError:
            node = self._nodes[index]
            address = (node.hostname, node.port or 7401)
            if node.scheme == "https":
                return http.client.HTTPSConnection(*address, timeout=timeout, context=self._tls)
            return http.client.HTTPConnection(*address, timeout=timeout)
        connection.sock.settimeout(timeout)
        return connection


class Lock:
    """A lock that a background thread renews for the duration of a `with` block.

    `fence` is the fencing token, an int that increases with every grant. Pass the lock to writes,
    and the fence to external systems, because a process can pause after any check of `held`.
    `lost` is an event that is set if renewal fails or a write is fenced. Leaving the block raises
    `LockLost` if the lock was lost inside it.
    """

    def __init__(self, client, name, ttl, wait, options):
        self.name = name
        self.fence = None
        self.lost = threading.Event()
        self._client, self._ttl, self._wait, self._options = client, ttl, wait, options
        self._deadline = 0
        self._stop = threading.Event()

    @property
    def remaining(self):
        """The time for which the lock is held without another renewal, unless it is revoked."""
        return 0 if self.lost.is_set() else max(self._deadline - _now(), 0)

    @property
    def held(self):
        return self.remaining > 0

    def check(self):
        """Raises `LockLost` unless the lock is held."""
        if not self.held:
            raise LockLost(self.name)

    def __enter__(self):
        if self.fence is not None:
            raise RuntimeError("a Lock can be entered only once; call Client.lock again")
        deadline = _now() + (float("inf") if self._wait is None else self._wait)
        while True:
            try:
                self._acquire(min(max(deadline - _now(), 0), 3600))
                break
            except Error as error:
                # A request or its grant can expire during a failover, which deserves another try.
                grace = self._client.timeout if error.code == "lockNotHeld" else 0
                is_contended = error.code in ("lockBusy", "lockTimedOut", "lockNotHeld")
                if not (is_contended or error._is_transient) or _now() >= deadline + grace:
                    raise
        self._renewer = threading.Thread(target=self._keep_renewing, daemon=True)
        self._renewer.start()
        return self

    def __exit__(self, exception_type, *exception):
        was_held = self.held
        self._stop.set()
        try:
            timeout = min(max(self.remaining, 1), self._client.timeout)
            deadline, self._deadline = self._deadline, 0
            self._client._write("DELETE", self._grant_path, timeout=timeout)
        except Error as error:
            if error.code != "lockNotHeld":
                logging.getLogger(__name__).warning(
                    "lock %r will expire instead of being released: %s", self.name, error)
            elif _now() < deadline:
                was_held = False  # An operator revoked it.
        self._renewer.join()
        self._deadline = 0
        if not was_held:
            self.lost.set()
            if exception_type is None:
                raise LockLost(self.name)

    def _acquire(self, wait):
        client = self._client
        path = _path("locks", self.name, ttl=_duration(self._ttl), wait=_duration(wait),
                     **self._options)
        # A silent node looks the same as a held lock, so attempts stay short. They share a key, and
        # with it the place in the queue. The extra second lets the cluster's timeout come first.
        response = client._request(
            "POST", path, headers={"Idempotency-Key": str(uuid.uuid4())},
            timeout=wait + 1, late_attempts=len(client._nodes))
        fence = int(response.body["fence"])
        self._grant_path = _path("locks", self.name, fence=fence)
        # After a wait, only a renewal shows how much of the TTL remains.
        if _now() - response.sent_at > self._ttl / 3:
            response = self._renew(client.timeout)
        self.fence = fence
        self._extend(response)

    def _renew(self, timeout):
        attempt_timeout = min(self._client.attempt_timeout, self._ttl / 4)
        return self._client._request("PUT", self._grant_path, timeout=timeout,
                                     attempt_timeout=attempt_timeout)

    def _extend(self, response):
        # The TTL restarted after the request was sent. The margin allows for clock drift.
        self._deadline = response.sent_at + 0.98 * self._ttl

    def _keep_renewing(self):
        while not self._stop.wait(max(self.remaining - self._ttl * 2 / 3, 0)):
            try:
                response = self._renew(self.remaining)
                # Callers may have seen the lock expire, so a late renewal doesn't count.
                self.check()
            except Error:
                if not self._stop.is_set():
                    self.lost.set()
                return
            if not self._stop.is_set():
                self._extend(response)


def decode(value):
    """Returns the bytes of a key or value in a JSON response."""
    return value.encode() if isinstance(value, str) else base64.b64decode(value["base64"])


def _entry(entry):
    return Entry(decode(entry["value"]), entry["revision"], entry["version"])


def _is_transient(status, data):
    return status in (408, 502, 503, 504) or data.get("code") == "rateLimited"


def _set_reset_on_close(sock, is_enabled):
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_enabled, 0))


def _is_certificate_error(error):
    # In TLS 1.3, the node's verdict arrives as an alert after the client has sent its request.
    pattern = "CERTIFICATE|ALERT_(UNKNOWN_CA|DECRYPT_ERROR)"
    return isinstance(error, ssl.SSLError) and bool(re.search(pattern, str(error)))


def _now():
    """Returns a monotonic time that, on Linux, includes the time spent suspended."""
    if hasattr(time, "CLOCK_BOOTTIME"):
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()


def _uuid7():
    milliseconds, bits = time.time_ns() // 1_000_000, int.from_bytes(os.urandom(10), "big")
    number = milliseconds << 80 | 7 << 76 | (bits >> 68) << 64 | 2 << 62 | bits & (2**62 - 1)
    return str(uuid.UUID(int=number))


def _query(**parameters):
    return urllib.parse.urlencode({k: v for k, v in parameters.items() if v is not None})


def _path(collection, name, **parameters):
    return f"/v1/{collection}/{urllib.parse.quote(name)}?{_query(**parameters)}"


def _duration(seconds):
    return None if seconds is None else f"{round(seconds * 1000)}ms"


def _fence(lock):
    if lock is None:
        return {}
    if lock.fence is None:
        raise ValueError(f"lock {lock.name!r} hasn't been acquired; use it in a with statement")
    return {"lock": lock.name, "fence": lock.fence}


def _condition(revision):
    if revision is None:
        return {}
    return {"If-Match": f'"{revision}"'} if revision else {"If-None-Match": "*"}


def _is_loopback(host):
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
