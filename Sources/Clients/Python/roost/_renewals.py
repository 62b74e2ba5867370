"""Renewals of locks and leases, which must succeed before a deadline."""

from __future__ import annotations

import contextlib
import queue
import threading
from collections.abc import Callable

from ._errors import Error, LeaseLost, LockLost
from ._transport import MAX_REPLY_TIME, Canceled, Request, Response, Transport, now

# The bounds of the time between two hedged attempts, which is otherwise an eighth of the TTL.
_MIN_INTERVAL, _MAX_INTERVAL = 0.25, 3


def renew(transport: Transport, path: str, ttl: float, timeout: float) -> Response:
    """Renews a lock or lease, with hedged attempts on new connections while the reply is late.

    Behind a load balancer, a frozen node looks like a slow commit. One calls for many attempts and
    the other for a long one, and a TTL has room for both only if they overlap.
    """
    outcomes: queue.SimpleQueue[Response | Exception] = queue.SimpleQueue()
    finished = threading.Event()
    request = Request("PUT", path, reply_time=MAX_REPLY_TIME, canceled=finished)

    def send() -> None:
        try:
            outcomes.put(transport.request(request, timeout))
        except Exception as error:
            outcomes.put(error)

    def hedge() -> None:
        # The idle connections may lead to the same node.
        transport.close()
        sent_at = now()
        # Only `send` retries and reports failures, so an outage doesn't multiply the load.
        with contextlib.suppress(Error, Canceled):
            try:
                attempt = request._replace(deadline=sent_at + ttl)
                outcomes.put(Response(transport.attempt(transport.preferred, attempt), sent_at))
            except (LockLost, LeaseLost) as error:
                outcomes.put(error)

    outcome = None
    try:
        _start(send)
        while outcome is None:
            try:
                outcome = outcomes.get(timeout=min(max(ttl / 8, _MIN_INTERVAL), _MAX_INTERVAL))
            except queue.Empty:
                _start(hedge)
    finally:
        finished.set()
    if isinstance(outcome, Exception):
        raise outcome
    return outcome


def _start(task: Callable[[], None]) -> None:
    try:
        threading.Thread(target=task, name="roost renewal", daemon=True).start()
    except RuntimeError:
        # A process that is at its thread limit, or runs its exit handlers, must keep its locks.
        task()
