"""Locks, leases, and registrations, which background threads keep alive."""

from __future__ import annotations

import contextlib
import math
import os
import threading
import uuid
from typing import Union

from ._errors import ConditionFailed, Error, LeaseLost, LockBusy, LockLost, Unavailable
from ._renewals import renew
from ._transport import STREAM_REPLY_TIME, Canceled, Request, Response, Transport, logger, now
from ._values import JSON, Data, Duration, duration, to_seconds, url

# The part of a TTL after which a grant counts as lost. The rest lets its holder stop, and covers
# clock drift.
_USABLE_FRACTION = 0.9
# The longest wait that the cluster accepts in one request.
_MAX_WAIT = 3600
# The time that the cluster has to answer once a wait has ended, which allows for a failover.
_ANSWER_TIMEOUT = 5


class Grant:
    """Something that expires unless it is renewed.

    One thread renews it, and another watches its deadline. A renewal can block for longer than any
    socket timeout, for example in the resolver, and that must not delay the signal.
    """

    def __init__(self, transport: Transport, ttl: float) -> None:
        self._lost = threading.Event()
        self._transport, self._ttl = transport, ttl
        self._path = ""
        self._deadline = 0.0
        # The process that holds the grant, or None before it starts and after it ends.
        self._pid: int | None = None
        self._stop = threading.Event()

    @property
    def lost(self) -> threading.Event:
        """An event that is set once it is lost. It is always set in a forked child."""
        if self._pid in (None, os.getpid()):
            return self._lost
        # No thread in this process would ever set the parent's event.
        event = threading.Event()
        event.set()
        return event

    @property
    def remaining(self) -> float:
        """The time until `lost` is set if no renewal succeeds. It is 0 in a forked child."""
        if self._pid != os.getpid() or self._lost.is_set():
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
        return renew(self._transport, self._path, self._ttl, timeout).sent_at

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
            self._lost.set()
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
                self._lost.set()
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
        self, transport: Transport, name: Data, ttl: float, wait: Duration | None, options: JSON
    ) -> None:
        super().__init__(transport, ttl)
        self.name = name
        self._wait = math.inf if wait is None else to_seconds(wait)
        self._options = options
        self._fence: int | None = None
        # This stays locked after a grant, so that two threads can't share one acquisition.
        self._in_use = threading.Lock()
        self._released = threading.Event()
        self._was_requested = False
        # The thread that called `release` before any call of `acquire`.
        self._early_releaser: int | None = None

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

    def acquire(self, blocking: bool = True, timeout: Duration | None = None) -> bool:
        """Waits for the lock and returns True, or raises `LockBusy` after the lock's `wait`.

        `blocking=False` or a `timeout` replaces `wait`. The result is then False if the lock stays
        busy, and the call may be repeated. An outage still raises `Unavailable`.

        Raises `LockLost` if another thread calls `release` first.
        """
        # In `threading`, -1 stands for no timeout.
        wait = None if timeout is None or timeout == -1 else to_seconds(timeout)
        if not blocking:
            if wait is not None:
                raise ValueError("can't specify a timeout for a non-blocking call")
            wait = 0
        if not self._in_use.acquire(blocking=False):
            raise RuntimeError("a Lock can be used only once; call Client.lock again")
        self._was_requested = True
        # A caller that hands this call to a thread can give up before the thread gets here.
        if self._early_releaser not in (None, threading.get_ident()):
            self._released.set()
        try:
            self._acquire(now() + (self._wait if wait is None else wait))
        except Canceled:
            message = f"lock {self.name!r} was released before it was acquired"
            raise LockLost("lockLost", message) from None
        except Error as error:
            self._in_use.release()
            if wait is None or not isinstance(error, LockBusy):
                raise
            return False
        return True

    def release(self) -> None:
        """Releases the lock, or lets it expire if the cluster is unavailable.

        This also ends another thread's `acquire`, which leaves the queue.
        """
        try:
            if not self._was_requested:
                self._early_releaser = threading.get_ident()
            if self._in_use.locked():
                self._released.set()
        finally:
            self._end()

    def __enter__(self) -> Lock:
        self.acquire()
        return self

    def __exit__(self, exception_type: object, *_: object) -> None:
        self.release()
        if exception_type is None and self._lost.is_set():
            raise LockLost("lockLost", f"lock {self.name!r} was lost")

    def _acquire(self, deadline: float) -> None:
        while True:
            try:
                return self._request(min(max(deadline - now(), 0), _MAX_WAIT))
            except (LockBusy, LockLost, Unavailable) as error:
                # A request can expire during a failover, which deserves another try.
                grace = self._transport.timeout if isinstance(error, LockLost) else 0
                if now() >= deadline + grace:
                    raise

    def _request(self, wait: float) -> None:
        options = {"ttl": duration(self._ttl), "wait": duration(wait), **self._options}
        request = Request("POST", url("locks", self.name, poll=True, **options))
        # A dead connection must be noticed before the request's session expires.
        reply_time = min(wait + request.reply_time, max(0.6 * self._ttl, 1), STREAM_REPLY_TIME)
        request = request._replace(reply_time=reply_time, canceled=self._released)
        # All attempts share a key, and with it the place in the queue. A UUIDv7 would expire during
        # a long outage, which its session survives, and leave a request that can't be withdrawn.
        request = request.with_key(str(uuid.uuid4()))
        deadline = now() + wait + _ANSWER_TIMEOUT
        request.check_canceled()
        response = None
        while not response:
            try:
                response = self._transport.request(request, deadline - now())
            except Canceled:
                self._withdraw(request)
                raise
            except Error as error:
                if error.code != "stillWaiting":
                    raise
        fence = int(response.body["fence"])
        self._start(url("locks", self.name, fence=fence), response.sent_at)
        try:
            # `release` sets the event and then looks for a grant. With the opposite order here, at
            # least one of the two threads ends the grant.
            request.check_canceled()
        except BaseException:
            self._end()
            raise
        self._fence = fence

    def _withdraw(self, request: Request) -> None:
        """Leaves the queue, where the request would hold up the caller's next one for a TTL."""
        try:
            self._transport.request(request._replace(path=f"{request.path}&cancel", canceled=None))
        except LockLost:
            pass
        except Error as error:
            logger.warning("the request for lock %r is left to expire: %s", self.name, error)


# A lock, or the name and fencing token of one that another process holds.
Fence = Union[Lock, tuple[Data, Union[int, str]]]


class Lease(Grant):
    """A TTL that keys can share, from `Client.lease`. Leaving a `with` block revokes it.

    `lost` is set as for a `Lock`, but not by a failed write. Leaving then raises `LeaseLost`.
    """

    def __init__(self, transport: Transport, ttl: float) -> None:
        super().__init__(transport, ttl)
        response = _grant_lease(transport, ttl)
        self.id = int(response.body["lease"])
        self._start(url("leases", str(self.id)), response.sent_at)

    def revoke(self) -> None:
        """Deletes the lease and its keys, or lets them expire if the cluster is unavailable."""
        self._end()

    def __enter__(self) -> Lease:
        return self

    def __exit__(self, exception_type: object, *_: object) -> None:
        self.revoke()
        if exception_type is None and self._lost.is_set():
            raise LeaseLost("leaseLost", f"lease {self.id} was lost")


class Registration:
    """A key that lives as long as this process, from `Client.register`."""

    def __init__(self, transport: Transport, key: Data, value: bytes, ttl: float) -> None:
        self._transport, self._key, self._value, self._ttl = transport, key, value, ttl
        self._pid = os.getpid()
        self._closed = threading.Event()
        self._lease = ""
        try:
            self._lease = _grant_lease(transport, ttl).body["lease"]
            self._put({})
            threading.Thread(target=self._maintain, name="roost registration", daemon=True).start()
        except BaseException:
            # The caller never receives the registration, so nothing else would close it.
            self.close()
            raise

    def close(self) -> None:
        """Deletes the key, unless another client has replaced it. So does leaving `with`."""
        if self._pid != os.getpid():
            return
        self._closed.set()
        if not self._lease:
            return
        try:
            with contextlib.suppress(LeaseLost):
                request = Request("DELETE", url("leases", self._lease))
                self._transport.request(request, min(self._ttl, self._transport.timeout))
        except Error as error:
            logger.warning("%r will expire instead of being deleted: %s", self._key, error)

    def __enter__(self) -> Registration:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _put(self, headers: dict[str, str]) -> None:
        path = url("keys", self._key, lease=self._lease)
        self._transport.write(Request("PUT", path, self._value, headers))

    def _maintain(self) -> None:
        while not self._closed.wait(min(self._ttl / 4, 5)):
            try:
                self._refresh()
            except Error as error:
                if not self._closed.is_set():
                    logger.warning("cannot keep %r registered: %s", self._key, error)

    def _refresh(self) -> None:
        try:
            renew(self._transport, url("leases", self._lease), self._ttl, self._ttl)
        except LeaseLost:
            self._lease = _grant_lease(self._transport, self._ttl).body["lease"]
        # `close` sets the event and then reads the lease. With the opposite order here, the key is
        # never attached to a lease that `close` has missed.
        if self._closed.is_set():
            return
        try:
            self._transport.request(Request("GET", url("entries", self._key)), self._ttl / 4)
        except Error as error:
            if error.code != "keyNotFound":
                raise
            with contextlib.suppress(ConditionFailed):
                self._put({"If-None-Match": "*"})
                logger.warning("%r was missing and has been written again", self._key)


def _grant_lease(transport: Transport, ttl: float) -> Response:
    # Without an idempotency key, each attempt gets a new lease with its full TTL. The others have
    # no keys, and expire.
    return transport.request(Request("POST", url("leases", ttl=duration(ttl))))


def fence_fields(lock: Fence) -> JSON:
    """Returns the fields that make a write depend on a lock."""
    if isinstance(lock, Lock):
        return {"lock": lock.name, "fence": lock.fence}
    if not isinstance(lock, tuple):
        raise TypeError(f"expected a Lock or a (name, token) tuple, got {type(lock).__name__}")
    name, token = lock
    return {"lock": name, "fence": int(token)}


def lifetime(ttl: Duration | None, lease: Lease | None, keep_ttl: bool) -> JSON:
    """Returns the fields of a put that say when its key expires."""
    text = None if ttl is None else duration(ttl)
    fields = {"ttl": text, "lease": lease and str(lease.id), "keepTtl": keep_ttl}
    return {name: value for name, value in fields.items() if value}
