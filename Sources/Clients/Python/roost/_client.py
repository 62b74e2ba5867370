"""The entry point of the package."""

from __future__ import annotations

import os
import socket
from collections.abc import Generator, Iterable, Sequence

from ._errors import Error, LockLost
from ._grants import Fence, Lease, Lock, Registration, fence_fields, lifetime
from ._settings import File, default_timeout, resolve
from ._transactions import If, Op, TransactionResult, is_read_only, run_transaction
from ._transport import Request, Transport
from ._values import (
    JSON,
    Change,
    Data,
    Duration,
    Entry,
    Listing,
    decode_entry,
    to_bytes,
    to_seconds,
    url,
)
from ._watches import Mirror, list_keys, revision_request, watch


class Client:
    """A client for one cluster, which threads and forked processes may share.

    It fails over between nodes and retries requests, but applies each write at most once. Omitted
    settings come from kvctl's environment variables and saved clusters.

    Args:
        endpoints: `HOST`, `HOST:PORT`, `unix:PATH`, or URLs, in a list or separated by commas.
        cluster: The name of a saved cluster, instead of `endpoints`.
        token: The user's token.
        token_file: A file that contains the token. It may be replaced at any time.
        ca: The path of the cluster's CA certificate, which enables TLS.
        certificate: The path of a client certificate. New connections use the latest TLS files.
        key: The path of that certificate's private key.
        timeout: The time for which a call retries. The default is `ROOST_TIMEOUT`, or 30.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        cluster: str | None = None,
        token: str | None = None,
        token_file: File | None = None,
        ca: File | None = None,
        certificate: File | None = None,
        key: File | None = None,
        timeout: Duration | None = None,
    ) -> None:
        target = resolve(endpoints, cluster, token_file, ca, certificate, key, token is not None)
        timeout = default_timeout() if timeout is None else to_seconds(timeout)
        self._transport = Transport(target, token, timeout)

    def close(self) -> None:
        """Closes the idle connections. Locks, leases, registrations, and mirrors continue."""
        self._transport.close()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def get(self, key: Data) -> Entry | None:
        """Returns the key's latest entry, or None if the key doesn't exist."""
        try:
            return decode_entry(self._transport.request(Request("GET", url("entries", key))).body)
        except Error as error:
            if error.code == "keyNotFound":
                return None
            raise

    def list(self, prefix: Data = "") -> Listing:
        """Returns the keys with a prefix, all read at the same revision."""
        return list_keys(self._transport, to_bytes(prefix))

    def put(
        self,
        key: Data,
        value: Data,
        *,
        ttl: Duration | None = None,
        lease: Lease | None = None,
        keep_ttl: bool = False,
        if_revision: int | None = None,
        lock: Fence | None = None,
    ) -> int:
        """Sets a key and returns the new revision.

        The key expires after `ttl`, with `lease`, as before if `keep_ttl` is true, or else never.
        `lock` is a `Lock`, or a tuple of the name and fencing token of a lock held elsewhere.

        Raises:
            ConditionFailed: The key's revision isn't `if_revision`, where 0 stands for no key.
            LockLost: `lock` is no longer held.
            LeaseLost: `lease` no longer exists.
        """
        options = lifetime(ttl, lease, keep_ttl)
        return int(self._write(key, to_bytes(value), if_revision, lock, options)["revision"])

    def delete(
        self, key: Data, *, if_revision: int | None = None, lock: Fence | None = None
    ) -> bool:
        """Deletes a key and returns whether it existed. The options are those of `put`."""
        return bool(self._write(key, None, if_revision, lock, {})["deletedCount"])

    def increment(self, key: Data, amount: int = 1, *, lock: Fence | None = None) -> int:
        """Adds to a counter, which starts at 0 and keeps its TTL, and returns the sum."""
        return self.transaction(then=[Op.increment(key, amount)], lock=lock).results[0].number

    def transaction(
        self,
        *,
        conditions: Iterable[JSON] = (),
        then: Iterable[JSON] = (),
        otherwise: Iterable[JSON] = (),
        lock: Fence | None = None,
    ) -> TransactionResult:
        """Atomically runs `then` if all conditions hold, and `otherwise` if they don't.

        `If` creates conditions, and `Op` creates operations. With `lock`, it raises `LockLost`
        if that is no longer held, and `otherwise` may only read.
        """
        steps = {"if": [*conditions], "then": [*then], "else": [*otherwise]}
        if lock:
            # The fence is a condition, so it can't protect the branch that runs if one fails.
            if not is_read_only(steps["else"]):
                raise ValueError("with a lock, 'otherwise' may only read")
            steps["if"].append(If.held(lock))
        result = run_transaction(self._transport, steps)
        if lock and not result and (len(steps["if"]) == 1 or not self._is_held(lock)):
            if isinstance(lock, Lock):
                lock._lose()
            raise LockLost("fenced", f"lock {fence_fields(lock)['lock']!r} is no longer held")
        return result

    def lock(
        self,
        name: Data,
        *,
        ttl: Duration = 15,
        wait: Duration | None = None,
        shared: bool = False,
        permits: tuple[int, int] | None = None,
        label: str | None = None,
    ) -> Lock:
        """Returns a lock to acquire in a `with` statement. It renews itself, and isn't reentrant.

        If a wait is interrupted, its request remains for up to `ttl` and can delay other clients.

        Args:
            name: The lock's name, which is independent of any key.
            ttl: The time until the lock passes on if this process fails.
            wait: The time until `LockBusy` is raised. None waits indefinitely, even through an
                outage. Otherwise, an outage raises `Unavailable` five seconds after the wait ends.
            shared: Whether to allow other shared holders.
            permits: `(1, 5)` acquires one of the five permits of a semaphore.
            label: The holder's name in listings. The default is the host and process ID.
        """
        options = {
            "shared": shared,
            "permits": permits and "{}/{}".format(*permits),
            "label": label or f"{socket.gethostname()} pid {os.getpid()}",
        }
        return Lock(self._transport, name, to_seconds(ttl), wait, options)

    def lease(self, ttl: Duration = 15) -> Lease:
        """Grants a lease that renews itself until it is revoked."""
        return Lease(self._transport, to_seconds(ttl))

    def register(self, key: Data, value: Data, *, ttl: Duration = 15) -> Registration:
        """Sets a key that lasts until the result is closed, or for `ttl` after this process fails.

        The key is written again whenever it is missing. A value that another client writes later is
        neither replaced nor deleted.
        """
        return Registration(self._transport, key, to_bytes(value), to_seconds(ttl))

    def watch(
        self, prefix: Data = "", *, start_revision: int | None = None
    ) -> Generator[Change, None, None]:
        """Yields each change to the keys with a prefix once, in order.

        The watch starts at `start_revision`, or at this call. It resumes elsewhere if its node
        fails or is cut off, and waits through an outage. It raises `Compacted` if the changes are
        unavailable, as after a restore. Use `mirror` if only the latest values matter.
        """
        prefix = to_bytes(prefix)
        if start_revision is None:
            start_revision = self._transport.request(revision_request(prefix)).body["revision"] + 1
        return watch(self._transport, prefix, start_revision)

    def mirror(self, prefix: Data = "") -> Mirror:
        """Reads the keys with a prefix, and keeps that copy current until it is closed."""
        return Mirror(self._transport, to_bytes(prefix))

    def _write(
        self,
        key: Data,
        value: bytes | None,
        revision: int | None,
        lock: Fence | None,
        options: JSON,
    ) -> JSON:
        if lock:
            options = {**options, **fence_fields(lock)}
        headers = {}
        if revision is not None:
            headers = {"If-Match": f'"{revision:d}"'} if revision else {"If-None-Match": "*"}
        method, path = "DELETE" if value is None else "PUT", url("keys", key, **options)
        try:
            return self._transport.write(Request(method, path, value, headers))
        except LockLost:
            if isinstance(lock, Lock):
                lock._lose()
            raise

    def _is_held(self, lock: Fence) -> bool:
        return run_transaction(self._transport, {"if": [If.held(lock)]}).succeeded
