"""The Locks, Leases, and Sessions views."""

import base64
import contextlib
import json

import pytest

from support.browser import expect

from .store import call, take_native_locks

pytestmark = pytest.mark.nightly


@pytest.fixture
def redis(access, cleanup):
    return cleanup.enter_context(contextlib.closing(access.redis()))


@pytest.fixture
def etcd_leases(access, redis, cleanup):
    """Takes a lock named deploy with each protocol, and returns the leases of etcd's contenders."""

    def start_waiting(path, body=None):
        connection = cleanup.enter_context(contextlib.closing(access.http_connection()))
        connection.request("POST", path, body, access.headers)

    take_native_locks(access)
    start_waiting("/v1/locks/deploy?ttl=1h&wait=9m&label=ci-runner-7")
    holder, waiter = (call(access, "POST", "/v1/leases?ttl=1h")["lease"] for _ in range(2))
    name = base64.b64encode(b"deploy").decode()
    call(access, "POST", "/v3/lock/lock", json.dumps({"name": name, "lease": holder}))
    start_waiting("/v3/lock/lock", json.dumps({"name": name, "lease": waiter}))
    assert redis.call("SET", "deploy", "worker-2", "NX", "PX", 3600000) == b"OK"
    assert redis.call("SET", "lock:report", "worker-5", "NX") == b"OK"
    assert redis.call("SET", "plain", "value") == b"OK"
    return holder, waiter


def find_deploy_locks(dashboard, access, waiter):
    """Checks the list of locks, and then searches for the three that are named deploy."""
    dashboard.open(access, "locks")
    expect(dashboard.find(".native .line", "ci-runner-7")).to_be_visible()
    expect(dashboard.find(".etcd .line", "lease " + waiter)).to_be_visible()
    expect(dashboard.find(".redis .line:not(.head)")).to_have_count(2)
    dashboard.check_no_injection()
    dashboard.check_layout("locks")
    dashboard.find(".search").fill("deploy")
    expect(dashboard.find(".line:not(.head)")).to_have_count(3)


def force_release(dashboard, protocol):
    dashboard.find(f".{protocol} button", "Force release").click()
    dashboard.find("dialog button", "Force release").click()
    expect(dashboard.find("dialog")).to_have_count(0)


def native_holders(access):
    return [entry["label"] for entry in call(access, "GET", "/v1/locks/deploy")["holders"]]


def test_admin_force_releases_native_lock(access, admin_access, redis, etcd_leases, dashboard):
    holder, waiter = etcd_leases
    find_deploy_locks(dashboard, admin_access, waiter)
    dashboard.find(".native button", "Force release").click()
    dashboard.check_layout("release")
    dashboard.find("dialog button", "Cancel").click()
    assert native_holders(access) == ["ci-runner-4"]
    # The confirmation applies to the holder that it names, not to a successor.
    dashboard.find(".native button", "Force release").click()
    call(admin_access, "DELETE", "/v1/holders/deploy")
    dashboard.find("dialog button", "Force release").click()
    expect(dashboard.find("dialog .notice", "holder has changed")).to_be_visible()
    assert native_holders(access) == ["ci-runner-7"]
    dashboard.find("dialog button", "Cancel").click()
    expect(dashboard.find(".native .holds", "ci-runner-7")).to_be_visible()
    expect(dashboard.find(".etcd .holds", holder)).to_be_visible()
    force_release(dashboard, "native")
    assert native_holders(access) == []
    assert redis.call("EXISTS", "deploy") == b"1"


def test_force_releases_etcd_and_redis_locks(access, redis, etcd_leases, dashboard):
    holder, waiter = etcd_leases
    find_deploy_locks(dashboard, access, waiter)
    expect(dashboard.find(".etcd .holds", holder)).to_be_visible()
    dashboard.find(".redis button", "Force release").click()
    assert redis.call("SET", "deploy", "worker-3", "XX", "PX", 3600000) == b"OK"
    dashboard.find("dialog button", "Force release").click()
    expect(dashboard.find("dialog .notice", "holder has changed")).to_be_visible()
    dashboard.find("dialog button", "Cancel").click()
    expect(dashboard.find(".redis .holds", "worker-3")).to_be_visible()
    force_release(dashboard, "etcd")
    force_release(dashboard, "redis")
    assert redis.call("EXISTS", "deploy") == b"0"
    expect(dashboard.find(".etcd .holds", waiter)).to_be_visible()


def test_lists_etcd_lock_with_negative_lease_id(access, dashboard):
    dashboard.open(access, "locks")
    call(access, "POST", "/v3/lease/grant", json.dumps({"ID": -5, "TTL": 600}))
    call(access, "PUT", f"/v1/keys/deploy-2/-5?lease={2**64 - 5}", "")
    expect(dashboard.find(".etcd .line", "deploy-2")).to_be_visible()


def test_revokes_lease(access, dashboard):
    lease = call(access, "POST", "/v1/leases?ttl=10m")["lease"]
    call(access, "PUT", f"/v1/keys/services/api-1?lease={lease}", "10.0.4.17:8080")
    dashboard.open(access, "leases")
    expect(dashboard.find(".line a", lease)).to_be_visible()
    dashboard.check_layout("leases")
    dashboard.find(".line a", lease).click()
    expect(dashboard.find(".entry", "services/api-1")).to_be_visible()
    dashboard.check_layout("lease")
    dashboard.find("main button", "Revoke").click()
    dashboard.find("dialog button", "Revoke").click()
    expect(dashboard.find("h1", "Leases")).to_be_visible()
    assert access.request("GET", "/v1/keys/services/api-1")[0] == 404


def test_lists_sessions(access, dashboard):
    take_native_locks(access)
    dashboard.open(access, "sessions")
    expect(dashboard.find(".line", "billing-7c9f")).to_be_visible()
    dashboard.check_no_injection()
    dashboard.check_layout("sessions")
