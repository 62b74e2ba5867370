"""The tolerated differences between Roost and etcd, and the rules for comparing responses.

The compatibility page must describe each name in NAMES. Anything else is a mismatch.
"""

import collections
import copy
import re

from support import etcd_client as api
from support.etcd_client import Error, pb

from .servers import PREFIX

MAX_KEY_SIZE = 8 << 10
MAX_VALUE_SIZE = 1536 << 10
MAX_REQUEST_SIZE = 1600 << 10
MAX_TXN_SIZE = 10_000
MAX_TXN_DEPTH = 32
MAX_COMPARED_BYTES = 8 << 20
MAX_UPDATED_BYTES = 2 << 20
MAX_TTL = 366 * 86_400

NAMES = [
    "request-size",
    "transaction-size",
    "transaction-data",
    "overlapping-writes",
    "sort-ties",
    "sort-without-order",
    "maximum-ttl",
    "watch-batching",
    "permission-checks",
    "compacted-watch",
    "invalid-fields",
    "keys-only",
    "lock-errors",
    "maintenance-fields",
]
# Two of these are never counted. A watch that may be behind is compared as a list of events
# (watch-batching), and the workload omits the fields that etcd's versions disagree on
# (invalid-fields).

# The number of times that each difference was observed.
observed = collections.Counter()


def tolerate(name):
    assert name in NAMES, name
    observed[name] += 1


# Requests that only Roost rejects


def contains(request, key):
    """Returns whether the keys that a request selects include `key`."""
    if not request.range_end:
        return key == request.key
    return request.key <= key and (request.range_end == b"\0" or key < request.range_end)


def is_too_large(request):
    requests = [part for part, _ in api.walk(request)]
    requests += [compare for txn in api.parts(request, pb.TxnRequest) for compare in txn.compare]
    # A native request has at most 16 more bytes per operation than etcd's, and a header.
    return request.ByteSize() + 16 * len(requests) + 128 > MAX_REQUEST_SIZE or any(
        len(getattr(part, field, b"")) > limit
        for part in requests
        for field, limit in [
            ("key", MAX_KEY_SIZE),
            ("range_end", MAX_KEY_SIZE),
            ("value", MAX_VALUE_SIZE),
        ]
    )


def has_too_many_steps(request):
    def count(ops):
        return sum(
            count(op.txn.success) + count(op.txn.failure) if op.HasField("txn") else 1 for op in ops
        )

    txns = [(part, depth) for part, depth in api.walk(request) if isinstance(part, pb.TxnRequest)]
    return bool(txns) and (
        max(depth for _, depth in txns) > MAX_TXN_DEPTH
        or MAX_TXN_SIZE
        < max(
            count(request.success), count(request.failure), sum(len(txn.compare) for txn, _ in txns)
        )
    )


def touches_too_much_data(request, read):
    """Returns whether the branches of a transaction together exceed a limit on stored data."""
    if not isinstance(request, pb.TxnRequest):
        return False
    compares = [compare for txn in api.parts(request, pb.TxnRequest) for compare in txn.compare]
    compared = [part for part in compares if api.COMPARE_FIELDS[part.target] == "value"]
    updated = [
        pb.RangeRequest(key=put.key)
        for put in api.parts(request, pb.PutRequest)
        if put.ignore_value
    ]

    def size(requests):
        return sum(len(kv.value) for part in requests for kv in read(part).kvs)

    return size(compared) > MAX_COMPARED_BYTES or size(updated) > MAX_UPDATED_BYTES


def has_overlap_that_etcd_misses(request):
    """Returns whether a put overlaps an unbounded deletion or one in a later nested transaction."""
    for txn in api.parts(request, pb.TxnRequest):
        for branch in txn.success, txn.failure:
            steps = [api.operation_of(op) for op in branch]
            deletes = [
                (index, delete)
                for index, step in enumerate(steps)
                for delete in api.parts(step, pb.DeleteRangeRequest)
            ]
            for index, step in enumerate(steps):
                for put in api.parts(step, pb.PutRequest):
                    for other, delete in deletes:
                        is_later = other > index and step is not put and steps[other] is not delete
                        if (
                            other != index
                            and contains(delete, put.key)
                            and (is_later or delete.range_end == b"\0")
                        ):
                            return True
    return False


def has_forbidden_nested_step(request):
    """Returns whether a nested transaction names a key outside the restricted user's prefix."""

    def is_allowed(step):
        end = getattr(step, "range_end", b"")
        return step.key.startswith(PREFIX) and end != b"\0" and end <= PREFIX[:-1] + b"0"

    for txn in api.parts(request, pb.TxnRequest)[1:]:
        steps = api.parts(txn, (pb.RangeRequest, pb.PutRequest, pb.DeleteRangeRequest))
        if not all(map(is_allowed, [*txn.compare, *steps])):
            return True
    return False


def is_documented_rejection(request, response, read):
    """Returns whether Roost rejected a request for a documented reason that applies to it.

    etcd doesn't receive such a request, so later calls detect it if Roost changed anything.
    `read` returns the RangeResponse from etcd for a request's keys.
    """
    message = response.message if isinstance(response, Error) else ""
    if re.search("request is too large|larger than max", message) and is_too_large(request):
        tolerate("request-size")
    elif "too many operations" in message and has_too_many_steps(request):
        tolerate("transaction-size")
    elif "too many operations" in message and touches_too_much_data(request, read):
        tolerate("transaction-data")
    elif "duplicate key" in message and has_overlap_that_etcd_misses(request):
        tolerate("overlapping-writes")
    elif "permission denied" in message and has_forbidden_nested_step(request):
        tolerate("permission-checks")
    else:
        return False
    return True


# Requests that mean something else to etcd


def for_etcd(request, is_stream=False):
    """Returns the request that asks etcd for what Roost does with `request`."""

    def lacks_order(part):
        return part.sort_target and part.sort_order == api.NONE and (part.limit > 0 or is_stream)

    if isinstance(request, pb.LeaseGrantRequest) and MAX_TTL < request.ttl <= 9_000_000_000:
        tolerate("maximum-ttl")
        return pb.LeaseGrantRequest(id=request.id, ttl=MAX_TTL)
    if any(map(lacks_order, api.parts(request, pb.RangeRequest))):
        tolerate("sort-without-order")
        request = copy.deepcopy(request)
        for part in filter(lacks_order, api.parts(request, pb.RangeRequest)):
            part.sort_order = api.ASCEND
    if isinstance(request, pb.WatchRequest) and request.create.fragment:
        # etcd recomputes a fragment's size after each event, which can take minutes for a large
        # revision. Only the reassembled events are compared, and they are the same either way.
        request = copy.deepcopy(request)
        request.create.fragment = False
    return request


# Responses


def is_same_lock_error(request, actual, expected):
    """Returns whether etcd's lock or election service has Roost's error, but without its code."""
    if (
        api.SERVICES.get(api.method_of(request), "").startswith("v3")
        and actual != expected
        and isinstance(actual, Error)
        and actual._replace(code="UNKNOWN") == expected
    ):
        tolerate("lock-errors")
        return True
    return False


def reconcile(request, actual, expected):
    """Changes Roost's and etcd's responses so that they are equal if all differences are known."""
    if isinstance(actual, Error) or type(actual) is not type(expected):
        return
    for response in actual, expected:
        # The other fields identify the cluster, the member, and its term.
        response.header.CopyFrom(pb.Header(revision=response.header.revision))
    if isinstance(request, pb.TxnRequest):
        ops = request.success if actual.succeeded else request.failure
        for op, *results in zip(ops, actual.responses, expected.responses):
            reconcile(api.operation_of(op), *map(api.operation_of, results))
    elif isinstance(request, pb.RangeRequest):
        if (
            request.keys_only
            and any(kv.lease for kv in actual.kvs)
            and not any(kv.lease for kv in expected.kvs)
        ):
            tolerate("keys-only")
            for kv in actual.kvs:
                kv.lease = 0
        if request.sort_target and actual.kvs != expected.kvs:
            reconcile_ties(request, actual, expected)
    else:
        reconcile_leases(actual, expected)


def reconcile_ties(request, actual, expected):
    """Accepts Roost's entries if they differ from etcd's only in how ties are broken."""

    def ranks(response):
        return [getattr(kv, api.SORT_FIELDS[request.sort_target]) for kv in response.kvs]

    def complete_groups(response):
        # A limit can end the result within a group of ties.
        cut = order[-1] if response.more else None
        entries = (kv for kv, rank in zip(response.kvs, order) if rank != cut)
        return sorted(kv.SerializeToString() for kv in entries)

    order = ranks(expected)
    keys = [kv.key for kv in actual.kvs]
    if (
        ranks(actual) == order
        and complete_groups(actual) == complete_groups(expected)
        and all(order[i - 1] != order[i] or keys[i - 1] < keys[i] for i in range(1, len(keys)))
    ):
        tolerate("sort-ties")
        del expected.kvs[:]
        expected.kvs.extend(actual.kvs)


def reconcile_leases(actual, expected):
    """Removes what etcd leaves unspecified: the order of lists, and the exact remaining time."""
    for response in actual, expected:
        if isinstance(response, pb.LeaseLeasesResponse):
            response.leases.sort(key=lambda lease: lease.id)
        elif isinstance(response, pb.LeaseTimeToLiveResponse):
            response.keys[:] = sorted(response.keys)
            if 0 < response.ttl <= response.granted_ttl:
                response.ttl = response.granted_ttl
