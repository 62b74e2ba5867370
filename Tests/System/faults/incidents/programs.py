"""The applications that use Python libraries. Usage: programs.py FUNCTION [ARGUMENT...]

Each handles the errors that its library documents for an outage, and exits on any other. None
reconnects or replaces its client. `Application.record` describes their output.
"""

import contextlib
import os
import queue
import sys
import threading
import time
import traceback
from pathlib import Path

HOSTS = [endpoint.split(":") for endpoint in os.environ["ROOST_ENDPOINTS"].split(",")]
CA = os.environ["ROOST_TLS_CA"]
TOKEN = Path(os.environ["ROOST_TOKEN_FILE"]).read_text().strip()
WORK_SECONDS = 1.2


def emit(line):
    os.write(1, f"{line}\n".encode())


def repeat(request, errors, contender=0):
    while True:
        try:
            request()
            emit(f"ok {contender}")
        except errors as error:
            emit(f"error {type(error).__name__}: {error}")
            time.sleep(WORK_SECONDS)


def in_background(function, *arguments):
    def run():
        try:
            function(*arguments)
        finally:
            traceback.print_exc()
            os._exit(1)

    threading.Thread(target=run, daemon=True).start()


def python_lock(key):
    """Takes turns on two threads, so that one of them is always waiting."""
    import roost

    def request():
        with client.lock(key) as lock:
            time.sleep(WORK_SECONDS)
            client.put(key, "done", lock=lock)

    with roost.Client() as client:
        in_background(repeat, request, (roost.LockLost, roost.Unavailable), 1)
        repeat(request, (roost.LockLost, roost.Unavailable))


def python_registration(key):
    import roost

    with roost.Client() as client, client.register(key, "address", ttl=10):
        threading.Event().wait()


def python_mirror(key):
    import roost

    with roost.Client() as client, client.mirror(key) as mirror:
        for listing in mirror.updates():
            for entry in listing.entries.values():
                emit(entry.value.decode())


def etcd3gw_client():
    """Returns a client of the first member, because the library takes only one address."""
    import etcd3gw

    client = etcd3gw.client(HOSTS[0][0], int(HOSTS[0][1]), protocol="https", ca_cert=CA, timeout=9)
    client.session.headers["Authorization"] = TOKEN
    # A CA bundle in the environment would override `ca_cert`.
    client.session.trust_env = False
    return client


def etcd3gw_calls():
    from etcd3gw.exceptions import Etcd3Exception

    def request():
        client.put("app/etcd3gw", "done")
        client.get("app/etcd3gw")
        time.sleep(WORK_SECONDS)

    client = etcd3gw_client()
    repeat(request, Etcd3Exception)


def etcd3gw_watch(key):
    from etcd3gw.exceptions import ConnectionTimeoutError

    # Starting all the clients can delay a handshake. A watch that has begun is never reopened.
    events = None
    while events is None:
        with contextlib.suppress(ConnectionTimeoutError):
            events, _ = etcd3gw_client().watch(key)
    for event in events:
        emit(event["kv"]["value"].decode())


def etcd3_renewals(user, password):
    """Uses the first member, because python-etcd3 takes only one address."""
    import etcd3
    import grpc

    def request():
        [response] = lease.refresh()
        assert response.TTL > 0, "the lease has expired"
        time.sleep(WORK_SECONDS)

    # By default, gRPC waits for up to two minutes before it reconnects.
    options = [("grpc.max_reconnect_backoff_ms", 10_000)]
    login = {"ca_cert": CA, "user": user, "password": password}
    client = etcd3.client(*HOSTS[0], timeout=60, grpc_options=options, **login)
    lease = client.lease(600)
    client.timeout = 5
    # The library translates only some of gRPC's status codes.
    repeat(request, (etcd3.Etcd3Exception, grpc.RpcError))


def redis_client():
    """Follows Docs/reference/REDIS.md."""
    from redis import Sentinel

    login = {"username": "app", "password": TOKEN, "socket_timeout": 15}
    login |= {"ssl": True, "ssl_ca_certs": CA}
    sentinel = Sentinel([(host, int(port)) for host, port in HOSTS], sentinel_kwargs=login, **login)
    return sentinel.master_for("roost")


def redis_lock():
    from redis import RedisError

    def request():
        with client.lock("app:lock", timeout=10, sleep=WORK_SECONDS):
            time.sleep(WORK_SECONDS)

    client = redis_client()
    repeat(request, RedisError)


def redis_worker(*keys):
    """Has two lists with a worker each, and one job at a time, so a worker is always waiting."""
    from redis import RedisError

    def work(key):
        # If two threads share a `Sentinel`, a race in `discover_master` can drop one of its hosts.
        client = redis_client()
        while True:
            try:
                finished.put(client.blpop(key, 0)[1].decode())
            except RedisError as error:
                # A worker that gets no job for `socket_timeout` ends up here too.
                emit(f"worker: {type(error).__name__}: {error}")
                time.sleep(WORK_SECONDS)

    def request():
        for key in keys:
            job = str(time.monotonic())
            producer.rpush(key, job)
            while finished.get(timeout=3) != job:
                pass
            time.sleep(WORK_SECONDS)

    producer, finished = redis_client(), queue.Queue()
    for key in keys:
        in_background(work, key)
    repeat(request, (RedisError, queue.Empty))


def count_lost_jobs(*keys):
    """Pushes to lists that have no workers, and prints how many elements disappear."""
    client = redis_client()
    length = sum(client.rpush(key, "job") for key in keys)
    time.sleep(3)
    emit(length - sum(map(client.llen, keys)))


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
