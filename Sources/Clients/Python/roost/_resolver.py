"""Resolves host names without letting a slow or failed name server stop a running client."""

from __future__ import annotations

import ipaddress
import os
import random
import socket
import threading
import time

# The time for which a connection attempt waits for a result that it can do without.
_REFRESH_TIMEOUT = 0.05
# The time for which an address whose node has failed is tried last.
_FAILURE_MEMORY = 10


class _Lookup:
    def __init__(self) -> None:
        self.pid = os.getpid()
        self.started_at = time.monotonic()
        self.finished = threading.Event()
        self.error: Exception = socket.timeout("DNS lookup timed out")


class Resolver:
    """Looks up one name for each new connection, and falls back to the last result."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._lookup: _Lookup | None = None
        self._is_literal = _is_ip_address(name)
        self._addresses = [name] if self._is_literal else []
        self._avoided_until: dict[str, float] = {}

    def prefetch(self) -> None:
        """Starts a lookup unless the name has been resolved before."""
        if not self._addresses:
            self._start_or_join()

    def addresses(self, timeout: float) -> list[str]:
        """Returns the addresses in the order in which to try them."""
        if not self._is_literal:
            lookup = self._start_or_join()
            if self._addresses:
                timeout = lookup.started_at + _REFRESH_TIMEOUT - time.monotonic()
            lookup.finished.wait(max(timeout, 0))
            if not self._addresses:
                raise lookup.error
        # A name can stand for several nodes, of which the first may be frozen.
        addresses = list(self._addresses)
        random.SystemRandom().shuffle(addresses)
        now = time.monotonic()
        return sorted(addresses, key=lambda address: max(self._avoided_until.get(address, 0), now))

    def did_fail(self, address: str) -> None:
        times = {known: self._avoided_until.get(known, 0) for known in self._addresses}
        self._avoided_until = {**times, address: time.monotonic() + _FAILURE_MEMORY}

    def _start_or_join(self) -> _Lookup:
        lookup = self._lookup
        # A forked process doesn't inherit the thread.
        if not lookup or lookup.pid != os.getpid() or lookup.finished.is_set():
            lookup = _Lookup()
            thread = threading.Thread(target=self._run, args=(lookup,), name="roost lookup")
            thread.daemon = True
            try:
                thread.start()
            except RuntimeError:
                # An exit handler can't start threads, but may still have a lock to release.
                self._run(lookup)
            self._lookup = lookup
        return lookup

    def _run(self, lookup: _Lookup) -> None:
        try:
            records = socket.getaddrinfo(self._name, None, type=socket.SOCK_STREAM)
            self._addresses = [str(record[4][0]) for record in records]
        except (OSError, ValueError) as error:
            lookup.error = error
        finally:
            lookup.finished.set()


def _is_ip_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True
