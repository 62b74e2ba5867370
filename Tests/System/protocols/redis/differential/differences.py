"""The differences between Redis and Roost that the comparison tolerates.

Docs/reference/REDIS.md must list each one by name. A rule receives a command, its two unequal
replies, and the comparison, and returns whether it explains them.
"""

import math

from .commands import PAST_TIMESTAMP

RULES = {}
# The differences that leave the two keyspaces unequal, which ends the round.
DIVERGENT = {"float-precision", "expired-watches"}


def difference(name):
    return lambda rule: RULES.setdefault(name, rule)


def name_of(command):
    return command[0].upper().decode(errors="replace")


def groups(items, size):
    return [items[index : index + size] for index in range(0, len(items), size)]


def unordered(reply, size=1):
    if not isinstance(reply.value, list):
        return reply
    return reply.kind, sorted(groups(reply.value, size), key=repr)


def succeeded(*replies):
    return not any(reply.is_error for reply in replies)


@difference("element-order")
def element_order(command, redis, roost, _):
    name = name_of(command)
    size = 2 if name in ("HGETALL", "HSCAN", "ZSCAN") else 1
    if name in ("SCAN", "HSCAN", "ZSCAN") and succeeded(redis, roost):
        return redis.value[0] == roost.value[0] and (
            unordered(redis.value[1], size) == unordered(roost.value[1], size)
        )
    is_unordered = name in ("KEYS", "HKEYS", "HVALS", "HGETALL", "SMEMBERS") or (
        name == "PUBSUB" and command[1].upper() == b"CHANNELS"
    )
    return is_unordered and unordered(redis, size) == unordered(roost, size)


@difference("random-fields")
def random_fields(command, redis, roost, _):
    def shape(reply):
        if isinstance(reply.value, list):
            return reply.kind, [shape(element) for element in reply.value]
        return reply.kind, reply.value is None

    is_random = name_of(command) == "HRANDFIELD" and succeeded(redis, roost)
    return is_random and shape(redis) == shape(roost)


@difference("scan-cursors")
def scan_cursors(command, redis, roost, _):
    name = name_of(command)
    if name not in ("SCAN", "HSCAN", "ZSCAN") or redis.is_error:
        return False
    is_partial = redis.value[0].value != b"0" and succeeded(roost)
    return is_partial or command[1 if name == "SCAN" else 2] != b"0"


@difference("ttl-clock")
def ttl_clock(command, redis, roost, comparison):
    name = name_of(command)
    if not name.endswith(("TTL", "EXPIRETIME")) or {redis.kind, roost.kind} != {":"}:
        return False
    # Both servers set and read the TTL at some time during this round.
    low, high = sorted([int(redis.value), int(roost.value)])
    unit = 1000 if name[0] == "P" else 1
    return low > 0 and high - low <= (2 * comparison.elapsed + 1) * unit


def expires_in_past(command):
    return any(
        option.upper() in (b"EXAT", b"PXAT") and value == b"%d" % PAST_TIMESTAMP
        for option, value in zip(command, command[1:])
    )


@difference("expired-keys")
def expired_keys(command, redis, roost, comparison):
    if name_of(command) != "DBSIZE" or {redis.kind, roost.kind} != {":"}:
        return False
    return 0 < int(redis.value) - int(roost.value) <= sum(map(expires_in_past, comparison.history))


@difference("expired-watches")
def expired_watches(command, redis, roost, comparison):
    if name_of(command) != "EXEC" or redis.value is not None or roost.kind != "*":
        return False
    watched, was_set = [], False
    for earlier in list(comparison.history)[:-1]:
        if name_of(earlier) in ("EXEC", "DISCARD"):
            watched, was_set = [], False
        elif name_of(earlier) == "WATCH":
            watched += earlier[1:]
        elif name_of(earlier) == "SET" and expires_in_past(earlier):
            was_set |= earlier[1] in watched
    return was_set


@difference("float-precision")
def float_precision(command, redis, roost, _):
    return (
        name_of(command) in ("INCRBYFLOAT", "HINCRBYFLOAT")
        and redis.kind == roost.kind == "$"
        and math.isclose(float(redis.value), float(roost.value), rel_tol=1e-15, abs_tol=1e-15)
    )


@difference("server-details")
def server_details(command, redis, roost, _):
    name = name_of(command)
    if name == "SENTINEL":
        return redis.is_error
    if name == "CLIENT" and command[1:2] and command[1].upper() in (b"ID", b"INFO"):
        name = "INFO"
    return name in ("INFO", "HELLO", "ROLE", "TIME", "COMMAND", "CONFIG", "WAIT") and (
        succeeded(redis, roost) and redis.kind.replace("=", "$") == roost.kind
    )


@difference("error-text")
def error_text(command, redis, roost, _):
    if not (redis.is_error and roost.is_error):
        return False
    if redis.value.startswith(b"ERR unknown command"):
        return roost.value.startswith(redis.value)
    if not roost.value.isascii():
        return redis.value.split(b"'")[0] == roost.value.split(b"'")[0]
    code = redis.value.split()[0]
    has_own_text = (
        code in (b"NOAUTH", b"NOPERM") or b"user_script:" in redis.value.split(b" script: ")[0]
    )
    return has_own_text and code == roost.value.split()[0]
