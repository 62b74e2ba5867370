#!/usr/bin/env python3
"""Runs unmodified Redis lock, semaphore, and rate limiter libraries against three nodes.

The clients connect to a follower as a user who may write only one database. Requires the PyPI
packages in libraries.txt, and PHP with phpredis, Predis, and Symfony's Lock and Semaphore.
"""

import argparse
import concurrent.futures
import contextlib
import dataclasses
import datetime
import functools
import json
import logging
import re
import subprocess
import sys
import threading
import time
import traceback
import uuid
from pathlib import Path
from typing import Callable

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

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

from node_processes import BIN, STABLE_LEADER, RoostCluster, wait_until

DATABASE = 3
CLIENTS = 4
# The TTL of a lock, or the window of a limiter, that must not end during a check.
LONG_SECONDS = 3600
LIMIT = 10


class Server:
    """The address of the server under test, and the cleanup for one check's clients."""

    def __init__(self, url):
        self.url = url
        self.cleanup = contextlib.ExitStack()

    def connect(self, kind=redis.Redis, **options):
        return self.cleanup.enter_context(kind.from_url(self.url, socket_timeout=120, **options))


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
    address = server.url.rsplit("/", 1)[0]
    url = f"{address}?db={DATABASE}&lock_timeout={ttl}&timeout=120"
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
    assert allowed == LIMIT, f"allowed {allowed} requests, expected {LIMIT}"

    attempt = make_limiter(server, f"{name}-short", 1)
    for _ in range(2 * LIMIT + 1):
        wait_until(attempt, "the limiter to refill")


def make_checks():
    def check(kind, make, **options):
        return functools.partial(kind, functools.partial(make, **options))

    checks = {
        "redis-py lock, RESP2": check(check_lock, redis_py_lock, protocol=2),
        "redis-py lock, RESP3": check(check_lock, redis_py_lock, protocol=3),
        "python-redis-lock": check(check_lock, python_redis_lock),
        "tooz lock": check(check_lock, tooz_lock),
        "tooz group": check_tooz_group,
        "Symfony Lock, phpredis": check(check_lock, symfony_lock, driver="phpredis"),
        "Symfony Lock, Predis": check(check_lock, symfony_lock, driver="predis"),
        "Symfony Lock, shared": check_symfony_shared_lock,
        "Symfony Semaphore, one permit": check(check_lock, symfony_semaphore),
        "Symfony Semaphore, two permits": check_symfony_permits,
        "Pottery Redlock": check(check_lock, pottery_lock),
        "Sherlock": check(check_lock, sherlock_lock),
        "Walrus lock": check(check_lock, walrus_lock),
        "PyrateLimiter": check(check_limiter, pyrate_limiter_bucket),
        "Dramatiq bucket": check(check_limiter, dramatiq_limiter),
        "redis-rate-limiters token bucket": check(check_limiter, limiters_token_bucket),
        "redis-rate-limiters semaphore": check_limiters_semaphore,
    }
    for strategy in ("fixed-window", "moving-window", "sliding-window-counter"):
        checks[f"limits {strategy}"] = check(check_limiter, limits_limiter, strategy=strategy)
    for strategy in ("fixed_window", "sliding_window", "token_bucket", "leaking_bucket", "gcra"):
        checks[f"throttled-py {strategy}"] = check(
            check_limiter, throttled_limiter, strategy=strategy
        )
    return checks


def run_checks(url, pattern):
    """Runs the checks whose titles match, and returns whether all of them passed."""
    checks = {title: check for title, check in make_checks().items() if re.search(pattern, title)}
    assert checks, f"no check matches '{pattern}'"
    failure_count = 0
    for title, check in checks.items():
        server = Server(url)
        try:
            with server.cleanup:
                check(server, uuid.uuid4().hex)
            print(f"ok: {title}", flush=True)
        except Exception:
            failure_count += 1
            print(f"FAILED: {title}\n{traceback.format_exc()}", flush=True)
    return failure_count == 0


def follower_url(nodes):
    """Enables auth, and returns a follower's URL for a user who may write only one database."""
    token = nodes.add_user("app", f"write redis/{DATABASE}/")
    nodes.enable_auth()
    urls = [f"redis://app:{token}@{endpoint}/{DATABASE}" for endpoint in nodes.endpoints]
    try:
        redis.Redis.from_url(urls[0].rsplit("/", 1)[0]).get("key")
    except redis.exceptions.NoPermissionError:
        return urls[nodes.leader() - 1]
    raise AssertionError("the user can read another database")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", default=BIN, help="directory with kvd, kvctl")
    parser.add_argument("--only", default="", help="run the checks that match this pattern")
    parser.add_argument(
        "--redis",
        metavar="USER:PASSWORD@HOST:PORT",
        help="validate the checks against this Redis server instead",
    )
    options = parser.parse_args()
    # Some libraries log every failed attempt to acquire a lock.
    logging.disable(logging.ERROR)
    if options.redis:
        return run_checks(f"redis://{options.redis}/{DATABASE}", options.only)
    with RoostCluster(3, STABLE_LEADER, options.bin) as nodes:
        return run_checks(follower_url(nodes), options.only)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
