"""The steps and results of transactions. Steps are the objects that `POST /v1/txn` accepts."""

from __future__ import annotations

import json
from dataclasses import dataclass

from ._grants import Fence, Lease, fence_fields, lifetime
from ._transport import Request, Transport
from ._values import JSON, Data, Duration, Entry, Listing, decode_entries, decode_entry, encode, url


class If:
    """The conditions of a transaction."""

    @staticmethod
    def present(key: Data) -> JSON:
        """Requires that the key exists."""
        return {"check": "present", "key": key}

    @staticmethod
    def absent(key: Data) -> JSON:
        """Requires that the key doesn't exist."""
        return {"check": "absent", "key": key}

    @staticmethod
    def value(key: Data, value: Data) -> JSON:
        """Requires that the key has this value."""
        return {"check": "value", "key": key, "value": value}

    @staticmethod
    def revision(key: Data, revision: int) -> JSON:
        """Requires that the key was last changed at this revision."""
        return {"check": "revision", "key": key, "number": revision}

    @staticmethod
    def held(lock: Fence) -> JSON:
        """Requires that the lock is still held."""
        return {"check": "lock", **fence_fields(lock)}


class Op:
    """The operations of a transaction."""

    @staticmethod
    def get(key: Data) -> JSON:
        """Reads a key into the result's `entry`."""
        return {"op": "get", "key": key}

    @staticmethod
    def list(prefix: Data) -> JSON:
        """Reads the keys with a prefix into the result's `entries`."""
        return {"op": "list", "prefix": prefix}

    @staticmethod
    def put(
        key: Data,
        value: Data,
        *,
        ttl: Duration | None = None,
        lease: Lease | None = None,
        keep_ttl: bool = False,
    ) -> JSON:
        """Sets a key, with the options of `Client.put`."""
        return {"op": "put", "key": key, "value": value, **lifetime(ttl, lease, keep_ttl)}

    @staticmethod
    def delete(key: Data) -> JSON:
        """Deletes a key. The result has `deleted_count`."""
        return {"op": "delete", "key": key}

    @staticmethod
    def delete_prefix(prefix: Data) -> JSON:
        """Deletes the keys with a prefix. The result has `deleted_count`."""
        return {"op": "deletePrefix", "prefix": prefix}

    @staticmethod
    def increment(key: Data, amount: int = 1) -> JSON:
        """Adds to a counter and keeps its TTL. The result's `number` is the sum."""
        return {"op": "increment", "key": key, "amount": amount}


@dataclass(frozen=True)
class OpResult:
    """The result of an operation. Fields that don't apply to it are None, empty, or 0."""

    entry: Entry | None
    entries: Listing
    number: int
    deleted_count: int


@dataclass(frozen=True)
class TransactionResult:
    """Whether all conditions held, which is also its truth value, and each operation's result."""

    succeeded: bool
    revision: int
    results: list[OpResult]

    def __bool__(self) -> bool:
        return self.succeeded


def is_read_only(operations: list[JSON]) -> bool:
    return all(operation.get("op") in ("get", "list") for operation in operations)


def run_transaction(transport: Transport, steps: JSON) -> TransactionResult:
    body = json.dumps(steps, default=encode, ensure_ascii=False).encode()
    request = Request("POST", url("txn"), body, {"Content-Type": "application/json"})
    if is_read_only(steps.get("then", []) + steps.get("else", [])):
        # With an idempotency key, it would go through the log and occupy a cached reply.
        return _decode_result(transport.request(request._replace(is_read_only=True)).body)
    return _decode_result(transport.write(request))


def _decode_result(body: JSON) -> TransactionResult:
    results = [
        OpResult(
            decode_entry(result["entry"]) if "entry" in result else None,
            Listing(decode_entries(result.get("keys", ())), body["revision"]),
            result.get("number", 0),
            result.get("deletedCount", 0),
        )
        for result in body["results"]
    ]
    return TransactionResult(body["succeeded"], body["revision"], results)
