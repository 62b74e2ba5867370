"""Tests an independent client, written using only PROTOCOL.md and ENCODINGS.md in Docs/reference.

This verifies that those documents are sufficient to implement a client.
"""

import os
import struct

import pytest

from support.native_client import (
    Connection,
    Session,
    acquire,
    fenced_put,
    get,
    prefix16,
    prefix32,
    put,
    release,
)


@pytest.fixture
def targets(nodes):
    """The access to each node, and to the load balancer if there is one."""
    direct = [nodes.direct_access(index) for index in range(len(nodes.endpoints))]
    return list({access.endpoint: access for access in [*direct, nodes.access()]}.values())


def connect(access):
    connection = Connection(access.endpoint, access.tls)
    if access.token:
        reply = connection.call(Connection.AUTHENTICATE, access.token.encode())
        assert reply[:2] == b"\0\0", "failed to log in"
    return connection


def open_session(access):
    return Session(access.endpoint, token=access.token, tls=access.tls)


def new_key():
    return b"foreign/" + os.urandom(6).hex().encode()


def check_locks(access):
    name, first, second = new_key(), open_session(access), open_session(access)
    state, token = struct.unpack("<BQ", first.run(acquire(name, 0))[3:])
    assert state == 1 and token > 0, "lock was not granted"
    state, queue_position = struct.unpack("<BQ", second.run(acquire(name, 600_000))[3:])
    assert (state, queue_position) == (0, 0), "expected to be first in the queue"
    acquire_sequence = second.sequence
    assert first.run(fenced_put(name, b"mine", name, token))[:3] == b"\0\0\1", (
        "valid fencing token was rejected"
    )
    assert first.run(release(name, token))[:3] == b"\0\0\x0a", "failed to release lock"
    kind, session, event = second.connection.read_frame()
    assert (kind, session, event[0]) == (7, second.id, 1), "expected a lock event"
    sequence, state, next_token = struct.unpack("<Q3xBQ", event[1:])
    assert (sequence, state) == (acquire_sequence, 1) and next_token > token, (
        "expected a grant with a higher token"
    )
    code = struct.unpack_from("<H", first.run(fenced_put(name, b"late", name, token)))[0]
    assert code == 14, "expected a stale fencing token error"
    assert first.close() and second.close(), "failed to close sessions"


def create_key(connection, key):
    """Writes the value "one" twice with one identity, and returns the revision."""
    # Requests with the same identity are deduplicated: the write is applied once and both get the
    # same reply.
    identity = (
        struct.pack("<Q", 0)
        + os.urandom(16)
        + struct.pack("<Q", connection.cluster_time + 30 * 10**9)
    )
    request = identity + put(key, b"one")
    first = connection.call(Connection.REQUEST, request)
    code, kind, flags, revision, version = struct.unpack("<HBBQQ", first)
    assert (code, kind, flags, version) == (0, 1, 0, 1), "expected the put to create a new key"
    assert connection.call(Connection.REQUEST, request) == first, "duplicate got a different reply"
    return revision


def check_reads(access):
    connection, key = connect(access), new_key()
    revision = create_key(connection, key)

    # Perform a linearizable read, then a local read that requires at least the write's revision.
    value = connection.call(Connection.QUERY, b"\0" + get(key))
    code, kind, _, present = struct.unpack_from("<HBQB", value)
    assert (code, kind, present) == (0, 3, 1), "key not found"
    assert value[12:].startswith(prefix16(key) + prefix32(b"one")), "read returned the wrong value"
    staleness_bound = struct.pack("<QQ", revision, 10 * 10**9)
    local_reply = connection.call(Connection.QUERY, b"\3" + staleness_bound + get(key))
    code, kind, age = struct.unpack_from("<HBQ", local_reply)
    assert (
        code == 106
        or (code, kind) == (0, 13)
        and age < 10 * 10**9
        and local_reply[11 + 12 :] == value[12:]
    )


def check_watches(access):
    connection, key = connect(access), new_key()
    revision = create_key(connection, key)

    # A watch that starts at a past revision replays history before it streams new events.
    end = key[:-1] + bytes([key[-1] + 1])
    watch = struct.pack("<QB", 7, 0) + prefix16(key) + prefix16(end) + struct.pack("<Q", revision)
    assert connection.call(Connection.WATCH, watch)[:3] == b"\0\0\x0c", "failed to create watch"
    event = connection.read_frame()
    assert event[0] == Connection.EVENT and event[2][0] == 16, "expected a watch event"
    assert struct.unpack_from("<IQ", event[2], 1) == (1, 7), "event has the wrong watch ID"
    assert (
        struct.unpack_from("<QBQI", event[2], 13)[3] > 0
        and prefix16(key) + prefix32(b"one") in event[2]
    )

    # Watches on the same range may share an event frame. Either way, each must receive the event
    # exactly once.
    watch = struct.pack("<QB", 8, 0) + prefix16(key) + prefix16(end) + struct.pack("<Q", 0)
    assert connection.call(Connection.WATCH, watch)[:3] == b"\0\0\x0c", "failed to create watch"
    writer = open_session(access)
    assert writer.run(put(key, b"two"))[:3] == b"\0\0\1" and writer.close()
    notified_ids = []
    while len(notified_ids) < 2:
        kind, _, body = connection.read_frame()
        count = struct.unpack_from("<I", body, 1)[0]
        assert (
            kind == Connection.EVENT and body[0] == 16 and prefix16(key) + prefix32(b"two") in body
        )
        notified_ids += struct.unpack_from("<%dQ" % count, body, 5)
    assert sorted(notified_ids) == [7, 8], "expected exactly one event per watch"


def check_errors(access):
    connection, key = connect(access), new_key()
    # An invalid command gets an error reply, but a checksum mismatch closes the connection.
    code = struct.unpack_from("<H", connection.call(Connection.QUERY, b"\0\xff"))[0]
    assert code in (1, 2), "expected a malformed or unsupported error"
    connection.send(Connection.QUERY, b"\0" + get(key), checksum_mask=1)
    with pytest.raises((EOFError, ConnectionResetError)):
        connection.read_frame()


def test_native_client_deduplicates_writes_and_reads_them(targets):
    for access in targets:
        check_reads(access)


def test_native_watches_replay_history_and_deliver_each_event_once(targets):
    for access in targets:
        check_watches(access)


def test_native_lock_release_notifies_next_waiter_and_fences_previous_holder(targets):
    for access in targets:
        check_locks(access)


def test_native_connection_survives_invalid_command_but_not_corrupt_frame(targets):
    for access in targets:
        check_errors(access)
