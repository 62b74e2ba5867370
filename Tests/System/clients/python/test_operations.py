"""Tests keys, watches, leases, and locks against a healthy cluster."""

import socket
from datetime import timedelta
from unittest import mock

import pytest
import roost
from roost import If, Op
from roost._transport import Request

from support.node_processes import wait_until

from .helpers import KVD_FLAGS, background, direct, encode_request, open_socket, raises_code

pytestmark = pytest.mark.kvd_flags(*KVD_FLAGS)


def waiter_count(client, name):
    return client._transport.request(Request("GET", f"/v1/locks/{name}")).body["waiterCount"]


def test_binary_keys_and_conditions(client):
    key, value = b"app/\xff?&# %+//../", bytes(range(256))
    revision = client.put(key, value, if_revision=0)
    assert client.get(key) == roost.Entry(value, revision, 1)
    with raises_code("conditionFailed") as raised:
        client.put(key, "other", if_revision=0)
    assert not raised.value.may_have_happened
    conditions = [If.present(key), If.value(key, value), If.revision(key, revision)]
    result = client.transaction(conditions=conditions, then=[Op.get(key), Op.list(key)])
    assert result and result.results[0].entry == result.results[1].entries[key] == client.get(key)
    assert list(client.list(key).entries) == [key]
    assert not client.transaction(conditions=[If.absent(key)], then=[Op.delete(key)])
    assert client.delete(key, if_revision=revision) and client.get(key) is None


def test_watch_continues_from_paged_list(client):
    keys = [b"app/list/%04d\xff" % index for index in range(1001)]
    client.transaction(then=[Op.put(key, key) for key in keys])
    listing = client.list("app/list/")
    assert [(key, entry.value) for key, entry in listing.entries.items()] == list(zip(keys, keys))
    new_changes = client.watch("app/list/")
    client.delete(keys[0])
    changes = client.watch("app/list/", start_revision=listing.revision + 1)
    assert next(changes) == next(new_changes) == roost.Change(keys[0], None, mock.ANY, 0)
    assert client.transaction(then=[Op.delete_prefix("app/list/")]).results[0].deleted_count == 1000


def test_list_continues_after_long_cursor(client):
    keys = [b"app/cursor/%04d" % index for index in range(501)]
    keys[499] += b"\xff" * 8000
    client.transaction(then=[Op.put(key, "") for key in keys])
    assert list(client.list("app/cursor/")) == keys
    client.transaction(then=[Op.delete_prefix("app/cursor/")])


def test_locks_and_listings_follow_python_idioms(client):
    minutes = timedelta(minutes=10)
    holder, rival = (client.lock("app/idiom", ttl=minutes, wait=timedelta()) for _ in range(2))
    assert holder.acquire() is True
    assert rival.acquire(blocking=False) is False
    assert rival.acquire(timeout=timedelta(seconds=0.1)) is False
    with pytest.raises(roost.LockBusy):
        rival.acquire()
    assert not client.list("app/idiom")
    fence = (holder.name, str(holder.fence))
    client.put("app/idiom", "1", ttl=minutes, lock=fence)
    step = client.transaction(then=[Op.list("app/idiom")], lock=fence).results[0]
    for keys in (listing := client.list("app/idiom"), listing.entries, step.entries):
        assert list(keys) == [b"app/idiom"] and keys.get("app/idiom").value == b"1"
    holder.release()
    with pytest.raises(RuntimeError):
        holder.acquire()
    with raises_code("fenced"):
        client.delete("app/idiom", lock=fence)
    with raises_code("fenced"):
        client.increment("app/idiom", lock=fence)
    assert rival.acquire(blocking=False)
    rival.release()


def test_keys_end_with_ttl_or_lease(client):
    client.put("app/lease/ttl", "", ttl=0.1)
    client.transaction(then=[Op.put("app/lease/step", "", ttl=0.1)])
    with client.lease(600) as lease:
        client.put("app/lease/a", "1", lease=lease)
        client.put("app/lease/a", "2", keep_ttl=True)
        client.transaction(then=[Op.put("app/lease/b", "1", lease=lease)])
        assert client.increment("app/lease/b") == 2
    wait_until(lambda: not client.list("app/lease/").entries, "the keys to expire")
    with pytest.raises(roost.LeaseLost):
        client.put("app/lease/a", "1", lease=lease)


def test_registration_replaces_revoked_lease(client, nodes):
    with client.register("app/instance", "up", ttl=12) as registration:
        nodes.kvctl("lease", "revoke", registration._lease)
        wait_until(lambda: client.get("app/instance"), "a new registration")
    wait_until(lambda: not client.get("app/instance"), "the registration to end")


def test_shared_locks_and_semaphores_limit_holders(client):
    def try_lock(**options):
        return client.lock("app/modes", **{"ttl": 600, "wait": 0, **options})

    for mode in ({"shared": True}, {"permits": (1, 2)}):
        with try_lock(**mode) as first, try_lock(**mode) as second:
            assert first.fence < second.fence
            third = mode if "permits" in mode else {}
            with raises_code("lockBusy"):
                try_lock(**third).acquire()
            with raises_code("lockTimedOut"):
                try_lock(**third, wait=0.2).acquire()


def test_renewal_detects_revoked_lock(client, nodes):
    with raises_code("lockLost"), client.lock("app/revoked", ttl=12, wait=0) as lock:
        nodes.kvctl("holder", "release", "app/revoked", "--yes")
        assert lock.lost.wait(120) and not lock.held


def test_fenced_write_detects_revoked_lock(client, nodes):
    with raises_code("lockLost"), client.lock("app/revoked", ttl=3600, wait=0) as lock:
        unmet = [If.present("app/late")]
        assert not client.transaction(conditions=unmet, lock=lock)
        nodes.kvctl("holder", "release", "app/revoked", "--yes")
        with raises_code("fenced"):
            client.put("app/late", "1", lock=lock)
        assert lock.lost.is_set() and not lock.held
        with raises_code("fenced"):
            client.increment("app/late", lock=lock)
        with raises_code("fenced"):
            client.transaction(conditions=unmet, lock=lock)
        assert client.get("app/late") is None


def test_canceled_waiter_leaves_lock_queue(client):
    """A wait that another thread ends leaves nothing in the queue."""
    with client.lock("app/canceled", ttl=600):
        waiter = client.lock("app/canceled", ttl=600)
        result = background(waiter.acquire)
        wait_until(lambda: waiter_count(client, "app/canceled"), "the waiter")
        waiter.release()
        with pytest.raises(roost.LockLost):
            result.result(120)
        assert waiter_count(client, "app/canceled") == 0


def test_closed_waiter_leaves_lock_queue(client, nodes, limited_access, cleanup):
    """A waiter leaves the queue when it closes its socket or only its sending side."""

    def await_waiters(count):
        wait_until(lambda: waiter_count(client, "app/eof") == count, f"{count} waiters")

    # A load balancer would hide the difference, and would soon end a half-closed connection itself.
    access = direct(limited_access, nodes, 0)
    with client.lock("app/eof", ttl=600):
        waiters = [cleanup.enter_context(open_socket(access)) for _ in range(2)]
        for waiter in waiters:
            waiter.sendall(encode_request(access, "POST /v1/locks/app/eof?ttl=1h&wait=1h"))
        await_waiters(2)
        waiters[0].close()
        await_waiters(1)
        waiters[1].shutdown(socket.SHUT_WR)
        await_waiters(0)
