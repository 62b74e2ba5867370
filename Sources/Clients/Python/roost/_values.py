"""Keys and values, and their encodings in the HTTP API."""

from __future__ import annotations

import base64
import urllib.parse
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Union

Data = Union[str, bytes]
Duration = Union[float, timedelta]
JSON = dict[str, Any]


@dataclass(frozen=True)
class Entry:
    """A key's value, the revision of its last change, and the number of writes since creation."""

    value: bytes
    revision: int
    version: int


class Listing(Mapping[bytes, Entry]):
    """A read-only mapping of the keys with a prefix at one revision, in order.

    Lookups accept strings as well as bytes.
    """

    def __init__(self, entries: dict[bytes, Entry], revision: int) -> None:
        self._entries = entries
        self.revision = revision

    @property
    def entries(self) -> Listing:
        """The listing itself."""
        return self

    def __getitem__(self, key: Data) -> Entry:
        return self._entries[to_bytes(key)]

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._entries)

    def __repr__(self) -> str:
        return f"Listing({self._entries!r}, revision={self.revision})"


@dataclass(frozen=True)
class Change:
    """A write to a key. For a deletion, `value` is None and `version` is 0."""

    key: bytes
    value: bytes | None
    revision: int
    version: int


def to_bytes(data: Data) -> bytes:
    if isinstance(data, str):
        return data.encode()
    if isinstance(data, (bytes, bytearray, memoryview)):
        return bytes(data)
    raise TypeError(f"expected str or bytes, got {type(data).__name__}")


def encode(data: bytes) -> JSON:
    return {"base64": base64.b64encode(data).decode()}


def decode(data: str | JSON) -> bytes:
    return data.encode() if isinstance(data, str) else base64.b64decode(data["base64"])


def decode_entry(entry: JSON) -> Entry:
    return Entry(decode(entry["value"]), entry["revision"], entry["version"])


def decode_entries(entries: Iterable[JSON]) -> dict[bytes, Entry]:
    return {decode(entry["key"]): decode_entry(entry) for entry in entries}


def to_seconds(time: Duration) -> float:
    if isinstance(time, timedelta):
        return time.total_seconds()
    if not hasattr(time, "__float__"):
        raise TypeError(f"expected seconds or a timedelta, got {type(time).__name__}")
    return time


def duration(time: Duration) -> str:
    return f"{round(to_seconds(time) * 1000)}ms"


def url(collection: str, *names: Data, **parameters: object) -> str:
    """Returns a request target. Parameters that are None or False are omitted."""
    path = "/".join(["/v1", collection, *(urllib.parse.quote(to_bytes(name)) for name in names)])
    query = {
        name: "true" if value is True else value
        for name, value in parameters.items()
        if value is not None and value is not False
    }
    return f"{path}?{urllib.parse.urlencode(query)}" if query else path
