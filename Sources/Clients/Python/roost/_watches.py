"""Listings, watches, and mirrors of a prefix."""

from __future__ import annotations

import http.client
import json
import os
import threading
import time
from collections.abc import Generator, ItemsView, Iterator, Mapping, ValuesView
from typing import Optional

from ._errors import Error, Unavailable, response_error
from ._transactions import Op, run_transaction
from ._transport import (
    NETWORK_ERRORS,
    SEARCH_INTERVAL,
    STREAM_REPLY_TIME,
    Request,
    Transport,
    jitter,
    logger,
    now,
)
from ._values import JSON, Change, Data, Entry, Listing, decode, decode_entries, to_bytes, url

# Some changes, the revision through which all changes have been delivered, and the reason why
# that revision may be an old one.
Batch = tuple[list[Change], int, Optional[Error]]


def list_keys(transport: Transport, prefix: bytes) -> Listing:
    entries: dict[bytes, Entry] = {}
    cursor: JSON = {}
    while True:
        path = url("keys", prefix=prefix, values=True, limit=500, **cursor)
        try:
            page = transport.request(Request("GET", path)).body
        except Error as error:
            if error.code != "headersTooLarge":
                raise
            # A long key doesn't fit in a URL once it is percent-encoded.
            return run_transaction(transport, {"then": [Op.list(prefix)]}).results[0].entries
        entries.update(decode_entries(page["keys"]))
        revision = int(cursor.get("revision") or page["revision"])
        if "next" not in page:
            return Listing(entries, revision)
        cursor = {"after": decode(page["next"]), "revision": revision}


def revision_request(prefix: bytes) -> Request:
    """Returns a linearizable read of the revision that any watcher of the prefix may make."""
    return Request("GET", url("keys", prefix=prefix, limit=1))


def _stream(transport: Transport, prefix: bytes, index: int, start: int) -> Iterator[Batch]:
    """Yields a node's changes, and raises `Error` once the stream fails or another is better."""
    path = url("watch", prefix=prefix, startRevision=start)
    request = Request("GET", path, reply_time=STREAM_REPLY_TIME)
    try:
        with transport.connect(index, request) as sock:
            sock.sendall(transport.encode(index, request))
            with transport.response(index, sock, request) as response:
                response.begin()
                if response.status != 200:
                    raise response_error(response.status, json.loads(response.read()))
                next_search = now()
                for changes, revision, problem in _parse(response):
                    yield changes, revision, problem
                    if problem and now() >= next_search:
                        if transport.find_better_node(index, sock):
                            raise problem
                        next_search = now() + SEARCH_INTERVAL
        raise ConnectionError("the watch ended")
    except NETWORK_ERRORS as cause:
        raise transport.network_error(index, cause) from cause
    except Error as error:
        error.may_have_happened = False
        raise


def _parse(response: http.client.HTTPResponse) -> Iterator[Batch]:
    # A revision that is cut off is sent again in full, so hold it until its ID arrives.
    changes: list[Change] = []
    problem = None
    while (line := response.readline()).endswith(b"\n"):
        if line.startswith(b"id: "):
            yield changes, int(line[4:]), problem
            changes = []
        elif line == b": stale\n":
            problem = Unavailable("replicaTooStale", "node is cut off or too far behind the leader")
            logger.warning("a watch is stale: %s", problem)
        elif line == b": current\n":
            problem = None
        elif line.startswith(b"data: "):
            data = json.loads(line[6:])
            if "error" in data:
                raise response_error(response.status, data)
            value = decode(data["value"]) if "value" in data else None
            version = data.get("version", 0)
            changes.append(Change(decode(data["key"]), value, data["revision"], version))


def watch(transport: Transport, prefix: bytes, start: int) -> Generator[Change, None, None]:
    index, untrusted = transport.preferred, set[int]()
    while True:
        headers = transport.credentials.headers()
        try:
            for changes, revision, _ in _stream(transport, prefix, index, start):
                start = max(start, revision + 1)
                untrusted.clear()
                yield from changes
        except Unavailable as error:
            logger.info("resuming the watch of %r: %s", prefix, error)
        except Error as error:
            if error.code == "certificateRejected":
                untrusted.add(index)
                if 2 * len(untrusted) > len(transport.addresses):
                    raise
            # Revoking a token ends its watches, which can continue if it has been replaced.
            elif headers == transport.credentials.headers():
                raise
        index = transport.leave(index)
        time.sleep(jitter.uniform(0, 0.25))


class Mirror(Mapping[bytes, Entry]):
    """A read-only mapping that follows the keys with a prefix, from `Client.mirror`.

    Reads are local, and never see part of a transaction. While the mirror can't follow the cluster,
    it keeps its contents and retries, and `error` has the reason. Otherwise, `error` is None.
    """

    def __init__(self, transport: Transport, prefix: bytes) -> None:
        self.error: Error | None = None
        self._transport, self._prefix = transport, prefix
        self._pid = os.getpid()
        self._closed = threading.Event()
        self._changed = threading.Condition()
        self._change_count = 0
        listing = list_keys(transport, prefix)
        self._entries, self._revision = dict(listing), listing.revision
        try:
            threading.Thread(target=self._follow, name="roost mirror", daemon=True).start()
        except BaseException:
            # The caller never receives the mirror, so nothing else would close it.
            self.close()
            raise

    def __getitem__(self, key: Data) -> Entry:
        with self._guard():
            return self._entries[to_bytes(key)]

    def __len__(self) -> int:
        with self._guard():
            return len(self._entries)

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.snapshot())

    def items(self) -> ItemsView[bytes, Entry]:
        """Returns the keys and entries of a snapshot."""
        return self.snapshot().items()

    def values(self) -> ValuesView[Entry]:
        """Returns the entries of a snapshot."""
        return self.snapshot().values()

    def snapshot(self) -> Listing:
        """Returns a copy of the contents, for reading several keys at the same revision."""
        with self._guard():
            return Listing(dict(sorted(self._entries.items())), self._revision)

    def updates(self) -> Iterator[Listing]:
        """Yields a snapshot now, and whenever keys have changed since the last, until `close`."""
        seen = None
        while True:
            with self._guard():
                while seen == self._change_count and not self._closed.is_set():
                    self._changed.wait()
                if self._closed.is_set():
                    return
                seen, snapshot = self._change_count, self.snapshot()
            yield snapshot

    def close(self) -> None:
        """Stops following the cluster. So does leaving a `with` block."""
        if self._pid == os.getpid():
            with self._changed:
                self._closed.set()
                self._changed.notify_all()

    def __enter__(self) -> Mirror:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _guard(self) -> threading.Condition:
        if self._pid != os.getpid():
            raise RuntimeError("a mirror isn't updated after a fork; create one in this process")
        return self._changed

    def _follow(self) -> None:
        delay = 0.0
        while not self._closed.wait(jitter.uniform(0, delay)):
            try:
                # Resuming would be cheaper, but only a listing is also right after a compaction, a
                # restore, or the cluster's replacement by one that reuses its revisions.
                if self.error:
                    self._replace(list_keys(self._transport, self._prefix))
                index, start = self._transport.preferred, self._revision + 1
                for changes, revision, problem in _stream(
                    self._transport, self._prefix, index, start
                ):
                    if self._closed.is_set():
                        return
                    self._apply(changes, revision)
                    self.error, delay = problem, 0
            except Error as error:
                if self._closed.is_set():
                    return
                if not self.error or self.error.code != error.code:
                    logger.warning("the mirror of %r is reconnecting: %s", self._prefix, error)
                self.error, delay = error, min(2 * delay + 0.25, 5)

    def _replace(self, listing: Listing) -> None:
        with self._changed:
            self._change_count += listing != self._entries
            self._entries, self._revision = dict(listing), listing.revision
            self._changed.notify_all()

    def _apply(self, changes: list[Change], revision: int) -> None:
        with self._changed:
            for change in changes:
                if change.value is None:
                    self._entries.pop(change.key, None)
                else:
                    self._entries[change.key] = Entry(change.value, change.revision, change.version)
            self._revision = max(self._revision, revision)
            self._change_count += len(changes)
            self._changed.notify_all()
