"""Runs unmodified Redis lock, semaphore, and rate limiter libraries.

The clients connect to a follower or the load balancer, as a user who may write only one database.
Each check also runs against a real Redis, which shows that it expects the right behavior.
"""

import concurrent.futures
import contextlib
import dataclasses
import datetime
import functools
import json
import logging
import subprocess
import threading
import time
import uuid
from pathlib import Path
from typing import Callable

import pytest

from support import resp
from support.node_processes import RedisServer, wait_until
from support.prerequisites import require

with contextlib.suppress(ImportError):
    import dramatiq.rate_limits
    import dramatiq.rate_limits.backends
    import limiters
    import limits
    import pottery
    import pyrate_limiter
    import redis
    import redis_lock
    import sherlock
    import throttled
    import tooz.coordination
    import walrus

pytestmark = [pytest.mark.nightly, pytest.mark.python("redis-libraries")]

DATABASE = 3
CLIENTS = 4
# The TTL of a lock, or the window of a limiter, that must not end during a check.
LONG_SECONDS = 3600
LIMIT = 10


class Server:
    """The address of the server under test, and the cleanup for one check's clients."""

    def __init__(self, address, cleanup, uses_tls=False):
        """`address` has the form USER:PASSWORD@HOST:PORT."""
        self.address, self.cleanup, self.uses_tls = address, cleanup, uses_tls
        self.url = f"{'rediss' if uses_tls else 'redis'}://{address}/{DATABASE}"
        # Some libraries log every failed attempt to acquire a lock.
        logging.disable(logging.ERROR)
        cleanup.callback(logging.disable, logging.NOTSET)

    def connect(self, kind=None, **options):
        client = (kind or redis.Redis).from_url(self.url, socket_timeout=120, **options)
        return self.cleanup.enter_context(client)


def in_parallel(function, arguments):
    with concurrent.futures.ThreadPoolExecutor(len(arguments)) as pool:
        return list(pool.map(function, arguments))


# Each function below creates one client's handle on a lock, with its own connection.


@dataclasses.dataclass
class Lock:
    try_acquire: Callable
    acquire: Callable
    release: Callable
    extend: Callable | None = None


def redis_py_lock(server, name, ttl, protocol):
    lock = server.connect(protocol=protocol).lock(name, ttl, thread_local=False)
    return Lock(
        lambda: lock.acquire(blocking=False), lock.acquire, lock.release, lambda: lock.extend(ttl)
    )


def python_redis_lock(server, name, ttl):
    lock = redis_lock.Lock(server.connect(), name, expire=ttl)
    return Lock(lambda: lock.acquire(blocking=False), lock.acquire, lock.release, lock.extend)


def tooz_coordinator(server, ttl=LONG_SECONDS):
    options = f"db={DATABASE}&lock_timeout={ttl}&timeout=120&ssl={server.uses_tls}"
    url = f"redis://{server.address}?{options}"
    coordinator = tooz.coordination.get_coordinator(url, uuid.uuid4().hex.encode())
    coordinator.start()
    server.cleanup.callback(coordinator.stop)
    return coordinator


def tooz_lock(server, name, ttl):
    lock = tooz_coordinator(server, ttl).get_lock(name.encode())
    return Lock(lambda: lock.acquire(blocking=False), lock.acquire, lock.release, lock.heartbeat)


def pottery_lock(server, name, ttl):
    lock = pottery.Redlock(
        key=name, masters={server.connect()}, auto_release_time=ttl, raise_on_redis_errors=True
    )
    return Lock(lambda: lock.acquire(blocking=False), lock.acquire, lock.release, lock.extend)


def sherlock_lock(server, name, ttl):
    lock = sherlock.RedisLock(name, client=server.connect(), expire=ttl, timeout=120)
    return Lock(lambda: lock.acquire(blocking=False), lock.acquire, lock.release, lock.renew)


def walrus_lock(server, name, ttl):
    lock = server.connect(walrus.Database).lock(name, ttl=1000 * ttl, lock_id=uuid.uuid4().hex)
    return Lock(lambda: lock.acquire(block=False), lock.acquire, lock.release)


def symfony(server, name, ttl, driver="phpredis", permits=0):
    """Returns a function that calls a method of a Symfony lock, or semaphore if it has permits."""
    require("php")
    script = Path(__file__).with_name("symfony.php")
    process = server.cleanup.enter_context(
        subprocess.Popen(
            ["php", script, driver, server.url, name, str(ttl), str(permits)],
            text=True,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
    )
    server.cleanup.callback(process.kill)

    def call(*arguments):
        print(json.dumps(arguments), file=process.stdin, flush=True)
        return json.loads(process.stdout.readline())

    return call


def symfony_lock(server, name, ttl, driver):
    call = symfony(server, name, ttl, driver)
    return Lock(
        lambda: call("acquire"),
        lambda: call("acquire", True),
        lambda: call("release"),
        lambda: call("refresh"),
    )


def symfony_semaphore(server, name, ttl, permits=1):
    call = symfony(server, name, ttl, permits=permits)
    return Lock(
        lambda: call("acquire"),
        lambda: wait_until(lambda: call("acquire"), "a permit"),
        lambda: call("release"),
        lambda: call("refresh"),
    )


def check_lock(make_lock, server, name):
    locks = [make_lock(server, name, LONG_SECONDS) for _ in range(CLIENTS)]
    first, second = locks[:2]
    assert first.try_acquire() and not second.try_acquire()
    if first.extend:
        client = server.connect()
        keys = list(client.scan_iter(f"*{name}*"))
        assert keys and all(client.expire(key, LONG_SECONDS // 4) for key in keys)
        first.extend()
        assert all(client.ttl(key) > LONG_SECONDS // 2 for key in keys), "not extended"
    first.release()
    assert second.try_acquire() and not first.try_acquire()
    second.release()
    check_contention(locks, permits=1)

    # Two seconds, because Symfony's semaphore counts whole seconds.
    abandoned = make_lock(server, f"{name}-expiring", 2)
    successor = make_lock(server, f"{name}-expiring", LONG_SECONDS)
    wait_until(abandoned.try_acquire, "the short lock")
    wait_until(successor.try_acquire, "the short lock to expire")
    assert not make_lock(server, f"{name}-expiring", LONG_SECONDS).try_acquire()
    successor.release()


def check_contention(locks, permits):
    holders = threading.Semaphore(permits)

    def contend(lock):
        for _ in range(5):
            lock.acquire()
            is_admitted = holders.acquire(blocking=False)
            time.sleep(0.01)  # Give the other clients a chance to acquire it wrongly.
            holders.release()
            lock.release()
            assert is_admitted, "too many holders"

    in_parallel(contend, locks)


def check_symfony_shared_lock(server, name):
    first, second, writer = (symfony(server, name, LONG_SECONDS) for _ in range(3))
    assert first("acquireRead") and second("acquireRead") and not writer("acquire")
    first("release")
    assert not writer("acquire")
    assert second("acquire"), "the only reader can upgrade"
    assert not first("acquireRead")
    second("release")
    assert writer("acquire")


def check_symfony_permits(server, name):
    locks = [symfony_semaphore(server, name, LONG_SECONDS, permits=2) for _ in range(CLIENTS)]
    assert [lock.try_acquire() for lock in locks[:3]] == [True, True, False]
    for lock in locks[:2]:
        lock.release()
    check_contention(locks, permits=2)


def check_limiters_semaphore(server, name):
    def make_lock():
        semaphore = limiters.SyncSemaphore(server.connect(), name, capacity=2, expiry=LONG_SECONDS)
        return Lock(None, semaphore.__enter__, lambda: semaphore.__exit__(None, None, None))

    locks = [make_lock() for _ in range(CLIENTS)]
    for method in ("acquire", "release"):
        for lock in locks[:2]:
            getattr(lock, method)()
    check_contention(locks, permits=2)


def check_tooz_group(server, name):
    first, second, group = tooz_coordinator(server), tooz_coordinator(server), name.encode()
    first.create_group(group).get()
    first.join_group(group, {"role": "first"}).get()
    [member] = second.get_members(group).get()
    assert second.get_member_capabilities(group, member).get() == {"role": "first"}
    second.join_group(group).get()
    assert len(first.get_members(group).get()) == 2 and group in second.get_groups().get()
    second.leave_group(group).get()
    assert first.get_members(group).get() == {member}
    first.leave_group(group).get()
    first.delete_group(group).get()
    assert group not in second.get_groups().get()


# Each function below returns a function that attempts one request, allowing LIMIT per window.


def limits_limiter(server, name, seconds, strategy):
    storage = limits.storage.storage_from_string(server.url)
    limiter = limits.strategies.STRATEGIES[strategy](storage)
    return lambda: limiter.hit(limits.RateLimitItemPerSecond(LIMIT, seconds), name)


def pyrate_limiter_bucket(server, name, seconds):
    rates = [pyrate_limiter.Rate(LIMIT, 1000 * seconds)]
    bucket = pyrate_limiter.RedisBucket.init(rates, server.connect(), name)

    def attempt():
        # The library doesn't count requests with a later timestamp, so a request that is overtaken
        # can exceed the limit on any server. Use one timestamp per window.
        milliseconds = int(time.time()) // seconds * seconds * 1000
        return bucket.put(pyrate_limiter.RateItem(uuid.uuid4().hex, milliseconds))

    return attempt


def throttled_limiter(server, name, seconds, strategy):
    limiter = throttled.Throttled(
        name,
        using=strategy,
        store=throttled.RedisStore(server.url),
        quota=throttled.per_duration(datetime.timedelta(seconds=seconds), LIMIT),
    )
    return lambda: not limiter.limit().limited


def limiters_token_bucket(server, name, seconds):
    bucket = limiters.SyncTokenBucket(server.connect(), name, LIMIT, seconds, LIMIT, max_sleep=60)

    def attempt():
        with contextlib.suppress(limiters.MaxSleepExceededError), bucket:
            return True
        return False

    return attempt


def dramatiq_limiter(server, name, seconds):
    backend = dramatiq.rate_limits.backends.RedisBackend(client=server.connect())
    limiter = dramatiq.rate_limits.BucketRateLimiter(
        backend, name, limit=LIMIT, bucket=1000 * seconds
    )

    def attempt():
        with limiter.acquire(raise_on_failure=False) as is_acquired:
            return is_acquired

    return attempt


def check_limiter(make_limiter, server, name):
    # Some windows are aligned to the clock, so repeat the check if it crossed a boundary.
    window = None
    while window != time.time() // LONG_SECONDS:
        window = time.time() // LONG_SECONDS
        clients = [make_limiter(server, f"{name}-{window}", LONG_SECONDS) for _ in range(CLIENTS)]
        allowed = sum(in_parallel(lambda attempt: sum(attempt() for _ in range(LIMIT)), clients))
    assert allowed == LIMIT

    attempt = make_limiter(server, f"{name}-short", 1)
    for _ in range(2 * LIMIT + 1):
        wait_until(attempt, "the limiter to refill")


def make_checks():
    def check(kind, make, **options):
        return functools.partial(kind, functools.partial(make, **options))

    checks = {
        "redis-py-lock-resp2": check(check_lock, redis_py_lock, protocol=2),
        "redis-py-lock-resp3": check(check_lock, redis_py_lock, protocol=3),
        "python-redis-lock": check(check_lock, python_redis_lock),
        "tooz-lock": check(check_lock, tooz_lock),
        "tooz-group": check_tooz_group,
        "symfony-lock-phpredis": check(check_lock, symfony_lock, driver="phpredis"),
        "symfony-lock-predis": check(check_lock, symfony_lock, driver="predis"),
        "symfony-lock-shared": check_symfony_shared_lock,
        "symfony-semaphore-one-permit": check(check_lock, symfony_semaphore),
        "symfony-semaphore-two-permits": check_symfony_permits,
        "pottery-redlock": check(check_lock, pottery_lock),
        "sherlock": check(check_lock, sherlock_lock),
        "walrus-lock": check(check_lock, walrus_lock),
        "pyratelimiter": check(check_limiter, pyrate_limiter_bucket),
        "dramatiq-bucket": check(check_limiter, dramatiq_limiter),
        "redis-rate-limiters-token-bucket": check(check_limiter, limiters_token_bucket),
        "redis-rate-limiters-semaphore": check_limiters_semaphore,
    }
    for strategy in ("fixed-window", "moving-window", "sliding-window-counter"):
        checks[f"limits-{strategy}"] = check(check_limiter, limits_limiter, strategy=strategy)
    for strategy in ("fixed_window", "sliding_window", "token_bucket", "leaking_bucket", "gcra"):
        checks[f"throttled-py-{strategy}"] = check(
            check_limiter, throttled_limiter, strategy=strategy
        )
    return checks


CHECKS = make_checks()
each_check = pytest.mark.parametrize("check", CHECKS.values(), ids=CHECKS)


@pytest.fixture
def user(nodes):
    """The access of a user who may write only one database."""
    access = nodes.access(nodes.follower())
    return nodes.user_access("limited", f"write redis/{DATABASE}/", like=access)


@each_check
def test_library_works(user, check, cleanup, monkeypatch):
    if user.ca:
        # OpenSSL reads this variable, so it applies to all of the libraries.
        monkeypatch.setenv("SSL_CERT_FILE", str(user.ca))
    server = Server(f"{user.user}:{user.token}@{user.endpoint}", cleanup, bool(user.ca))
    with pytest.raises(redis.exceptions.NoPermissionError):
        redis.Redis.from_url(server.url.rsplit("/", 1)[0]).get("key")
    check(server, uuid.uuid4().hex)


@pytest.mark.requires("redis-server")
@each_check
def test_library_works_on_real_redis(check, cleanup):
    real = cleanup.enter_context(RedisServer())
    with contextlib.closing(resp.Connection(real.port)) as client:
        client.call("ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all")
    check(Server(f"app:secret@{real.endpoints[0]}", cleanup), uuid.uuid4().hex)
