"""Locks, leases, and registrations, which background threads keep alive."""

from __future__ import annotations

import math
import os
import threading
import uuid

from ._errors import Error, LeaseLost, LockBusy, LockLost, Unavailable
from ._transport import Request, Transport, jitter, logger, now
from ._values import JSON, Data, duration, url

# The part of a TTL after which a grant counts as lost. The rest lets its holder stop, and covers
# clock drift.
_USABLE_FRACTION = 0.9
# The longest wait that the cluster accepts in one request.
_MAX_WAIT = 3600


class Grant:
    """Something that expires unless it is renewed.

    One thread renews it, and another watches its deadline. A renewal can block for longer than any
    socket timeout, for example in the resolver, and that must not delay the signal.
    """

    def __init__(self, transport: Transport, ttl: float) -> None:
        self.lost = threading.Event()
        self._transport, self._ttl = transport, ttl
        self._path = ""
        self._deadline = 0.0
        # The process that holds the grant, or None before it starts and after it ends.
        self._pid: int | None = None
        self._stop = threading.Event()

    @property
    def remaining(self) -> float:
        """The time until `lost` is set if no renewal succeeds. It is 0 in a forked child."""
        if self._pid != os.getpid() or self.lost.is_set():
            return 0
        if (remaining := self._deadline - now()) <= 0:
            # Once anyone has seen the deadline pass, a late renewal must not count.
            self._lose()
        return max(remaining, 0)

    @property
    def held(self) -> bool:
        """Whether it has been granted to this process, and neither lost nor given up."""
        return self.remaining > 0

    def _start(self, path: str, sent_at: float) -> None:
        self._path = path
        # After a wait, only a renewal shows how much of the TTL remains.
        if now() - sent_at > self._ttl / 3:
            sent_at = self._renew(self._transport.timeout)
        self._extend(sent_at)
        try:
            self._pid = os.getpid()
            for task in (self._watch_deadline, self._keep_renewing):
                threading.Thread(target=task, name=f"roost {path}", daemon=True).start()
        except BaseException:
            # The caller never receives the grant, so nothing else would stop its renewal.
            self._end()
            raise

    def _renew(self, timeout: float) -> float:
        request = Request("PUT", self._path)
        return self._transport.request(request, timeout, attempt_timeout=self._ttl / 6).sent_at

    def _extend(self, sent_at: float) -> None:
        # The cluster restarted the TTL after the request was sent.
        self._deadline = sent_at + _USABLE_FRACTION * self._ttl

    def _keep_renewing(self) -> None:
        # Renew after a third of the TTL, and pause briefly after a rejection.
        lead = self._ttl * (_USABLE_FRACTION - 1 / 3)
        while not self._stop.wait(max(self.remaining - lead, self._ttl / 20)):
            try:
                sent_at = self._renew(self.remaining)
            except (LockLost, LeaseLost):
                self._lose()
            except Error as error:
                logger.warning("cannot renew %s: %s", self._path, error)
            else:
                if self.held:
                    self._extend(sent_at)

    def _watch_deadline(self) -> None:
        # Reading `remaining` signals the loss. Waits are short, since a suspended host pauses them.
        while not self._stop.wait(min(self.remaining, 1)):
            pass

    def _lose(self) -> None:
        if self._pid == os.getpid():
            self.lost.set()
            self._stop.set()

    def _end(self) -> None:
        if self._pid != os.getpid():
            return
        # This comes first, so that the grant expires if anything below is interrupted.
        self._stop.set()
        timeout = min(max(self.remaining, 1), self._transport.timeout)
        self._pid = None
        try:
            self._transport.write(Request("DELETE", self._path), timeout)
        except (LockLost, LeaseLost):
            if now() < self._deadline:
                # It can't have expired yet, so it was revoked.
                self.lost.set()
        except Error as error:
            logger.warning("%s will expire instead of being released: %s", self._path, error)


class Lock(Grant):
    """One acquisition of a lock, from `Client.lock`. A `with` block acquires and releases it.

    `lost` is set when a tenth of the TTL remains without a renewal, so before another client can
    acquire the lock, or when a request finds that it was revoked. Leaving the block then raises
    `LockLost`. A process can pause after any check, so also pass the lock to writes, and its
    `fence` to external systems.
    """

    def __init__(
        self, transport: Transport, name: Data, ttl: float, wait: float | None, options: JSON
    ) -> None:
        super().__init__(transport, ttl)
        self.name = name
        self._wait, self._options = math.inf if wait is None else wait, options
        self._fence: int | None = None
        # This is never released, so that two threads can't share one acquisition.
        self._in_use = threading.Lock()

    @property
    def fence(self) -> int:
        """The fencing token, which increases with every grant."""
        if self._fence is None:
            raise RuntimeError(f"lock {self.name!r} hasn't been acquired; use a with statement")
        return self._fence

    def check(self) -> None:
        """Raises `LockLost` unless the lock is held."""
        if not self.held:
            raise LockLost("lockLost", f"lock {self.name!r} is not held")

    def acquire(self) -> None:
        """Waits for the lock, or raises `LockBusy`."""
        if not self._in_use.acquire(blocking=False):
            raise RuntimeError("a Lock can be used only once; call Client.lock again")
        deadline = now() + self._wait
        while True:
            try:
                return self._request(min(max(deadline - now(), 0), _MAX_WAIT))
            except (LockBusy, LockLost, Unavailable) as error:
                # A request can expire during a failover, which deserves another try.
                grace = self._transport.timeout if isinstance(error, LockLost) else 0
                if now() >= deadline + grace:
                    raise

    def release(self) -> None:
        """Releases the lock, or lets it expire if the cluster is unavailable."""
        self._end()

    def __enter__(self) -> Lock:
        self.acquire()
        return self

    def __exit__(self, exception_type: object, *_: object) -> None:
        self.release()
        if exception_type is None and self.lost.is_set():
            raise LockLost("lockLost", f"lock {self.name!r} was lost")

    def _request(self, wait: float) -> None:
        path = url(
            "locks", self.name, ttl=duration(self._ttl), wait=duration(wait), **self._options
        )
        # A silent node looks the same as a held lock, so attempts stay short. They share a key, and
        # with it the place in the queue. The extra second lets the cluster's timeout come first.
        request = Request("POST", path).with_key(str(uuid.uuid4()))
        node_count = len(self._transport.addresses)
        response = self._transport.request(request, wait + 1, late_attempts=node_count)
        fence = int(response.body["fence"])
        self._start(url("locks", self.name, fence=fence), response.sent_at)
        self._fence = fence


class Lease(Grant):
    """A TTL that keys can share, from `Client.lease`. Leaving a `with` block revokes it.

    `lost` is set as for a `Lock`, but not by a failed write. Leaving then raises `LeaseLost`.
    """

    def __init__(self, transport: Transport, ttl: float) -> None:
        super().__init__(transport, ttl)
        # Without an idempotency key, each attempt gets a new lease with its full TTL. The others
        # have no keys, and expire.
        response = transport.request(Request("POST", url("leases", ttl=duration(ttl))))
        self.id = int(response.body["lease"])
        self._start(url("leases", str(self.id)), response.sent_at)

    def revoke(self) -> None:
        """Deletes the lease and its keys, or lets them expire if the cluster is unavailable."""
        self._end()

    def __enter__(self) -> Lease:
        return self

    def __exit__(self, exception_type: object, *_: object) -> None:
        self.revoke()
        if exception_type is None and self.lost.is_set():
            raise LeaseLost("leaseLost", f"lease {self.id} was lost")


class Registration:
    """A key that lives as long as this process, from `Client.register`."""

    def __init__(self, transport: Transport, key: Data, value: bytes, ttl: float) -> None:
        self._transport, self._key, self._value, self._ttl = transport, key, value, ttl
        self._pid = os.getpid()
        self._closed = threading.Event()
        self._lease: Lease | None = None
        try:
            self._register()
            threading.Thread(target=self._recover, name="roost registration", daemon=True).start()
        except BaseException:
            # The caller never receives the registration, so nothing else would close it.
            self.close()
            raise

    def close(self) -> None:
        """Deletes the key, unless another client has replaced it. So does leaving `with`."""
        if self._pid != os.getpid():
            return
        try:
            self._closed.set()
        finally:
            if self._lease:
                self._lease.revoke()

    def __enter__(self) -> Registration:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _register(self) -> None:
        # `close` sets the event and then reads the lease. The opposite order here ensures that one
        # of the two revokes it.
        lease = self._lease = Lease(self._transport, self._ttl)
        if self._closed.is_set():
            return lease.revoke()
        try:
            path = url("keys", self._key, lease=lease.id)
            self._transport.write(Request("PUT", path, self._value))
        except Error:
            lease.revoke()
            raise

    def _recover(self) -> None:
        while self._lease and self._lease._stop.wait() and not self._closed.is_set():
            logger.warning("registering %r again, because its lease was lost", self._key)
            try:
                self._register()
            except Error as error:
                logger.warning("cannot register %r: %s", self._key, error)
                self._closed.wait(jitter.uniform(0.5, 1.5))


def lifetime(ttl: float | None, lease: Lease | None, keep_ttl: bool) -> JSON:
    """Returns the fields of a put that say when its key expires."""
    text = None if ttl is None else duration(ttl)
    fields = {"ttl": text, "lease": lease and str(lease.id), "keepTtl": keep_ttl}
    return {name: value for name, value in fields.items() if value}
