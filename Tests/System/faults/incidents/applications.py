"""The table of clients. Each function runs one for as long as it lives, and records outcomes."""

import contextlib
import json
import re
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from support.node_processes import BIN

from .deployment import AFFECTED, PASSWORD, ROUTES, USER, VOTERS
from .shop import follow_reports, place_orders
from .trial import CLOCK_KEY, POLL_SECONDS

# The test copies incidentapp to the directory of the other programs.
SWIFT = ["stdbuf", "--output=L", BIN / "incidentapp"]
PYTHON = [sys.executable, "-B", Path(__file__).with_name("programs.py")]
KVCTL = [BIN / "kvctl", "--timeout", "30s"]


def swift(role):
    return lambda app: app.follow(*SWIFT, role, app.name)


def python(*arguments):
    return lambda app: app.follow(*PYTHON, *arguments)


def check_registration(app, command):
    """Requires this instance to be listed, and no instance on a host that has vanished."""
    prefix = f"app/{app.name}/"
    key = f"{prefix}{app.host}"
    for _ in app.poll(app.start(*command(key))):
        listed = [other for other in app.trial.keys if other.startswith(prefix)]
        app.record("ok" if listed == [key] else f"error the registrations are {listed}")


def kvctl_put(app):
    check_registration(app, lambda key: [*KVCTL, "put", key, "address", "--", "sleep", "infinity"])


def python_lock(app):
    app.follow(*PYTHON, "python_lock", f"app/{app.name}")


def python_registration(app):
    check_registration(app, lambda key: [*PYTHON, "python_registration", key])


def hand_over_lock(app, command, is_held, has_expired):
    """Runs a holder and a standby, and stops the holder whenever the harness starts to judge.

    The command prints a line once it has the lock. A standby that was waiting before the incident
    may exit only because its session has expired. Later ones may also have failed to connect.
    """
    standby, was_waiting = app.start(*command), False
    while True:
        if line := standby.stdout.readline().strip():
            holder, phase_count = standby, app.trial.judged_phase_count
            standby, was_waiting = app.start(*command), not app.trial.has_begun
            for _ in app.poll(holder):
                if app.trial.judged_phase_count != phase_count:
                    holder.send_signal(signal.SIGINT)
                    break
                if standby.poll() is not None and not app.trial.has_begun:
                    app.record("error the standby failed to start")
                    standby = app.start(*command)
                app.record("ok" if is_held(line) else "error the holder doesn't have the lock")
            app.record("error the standby hasn't taken over")
        elif was_waiting and not has_expired(standby.wait()):
            return
        else:
            assert standby.wait() >= 0 or not app.is_running, "the standby has crashed"
            time.sleep(2)
            standby, was_waiting = app.start(*command), False


def kvctl_lock(app):
    """Relies on kvctl to stop the job if the lock is lost."""
    job = "echo held; exec sleep infinity"
    command = [*KVCTL, "lock", f"app/{app.name}", "--", "sh", "-c", job]
    hand_over_lock(app, command, is_held=lambda _: True, has_expired=lambda status: status == 120)


def kvctl_watch(app):
    app.follow(*KVCTL, "watch", CLOCK_KEY, "--", "sh", "-c", "cat; echo")


def etcdctl(app, *arguments):
    is_pinned = app.trial.incident.pins_copy and app.name == f"{app.client}-2"
    members = [AFFECTED] if is_pinned else VOTERS
    endpoints = ",".join(f"https://{app.nodes.endpoint(index)}" for index in members)
    login = f"--cacert={app.nodes.tls.ca}", f"--user={USER}:{PASSWORD}"
    return ["etcdctl", f"--endpoints={endpoints}", *login, "--dial-timeout=5s", *arguments]


def etcdctl_get(app):
    while True:
        process = app.start(*etcdctl(app, "get", CLOCK_KEY, "--print-value-only"))
        value = process.communicate()[0].strip()
        app.record(f"error {app.last_message()}" if process.returncode else value)
        time.sleep(POLL_SECONDS)


def watch_with_etcdctl(app, *arguments):
    app.follow(*etcdctl(app, *arguments))
    while app.trial.may_restart_watches:
        app.record("error the watch has ended")
        time.sleep(3)
        app.follow(*etcdctl(app, *arguments))


def etcdctl_watch(app):
    watch_with_etcdctl(app, "watch", CLOCK_KEY)


def etcdctl_observer(app):
    """Unlike `etcdctl watch`, uses a watch that doesn't require a leader."""
    watch_with_etcdctl(app, "elect", "--listen", CLOCK_KEY.rpartition("/")[0])


def etcdctl_lock(app):
    def has_expired(_):
        is_lost = re.search("session is expired|lock lost on init", app.read_log())
        return is_lost or app.trial.may_restart_watches

    command = etcdctl(app, "lock", "--ttl=15", f"app/{app.name}")
    hand_over_lock(app, command, lambda key: key in app.trial.keys, has_expired)


def etcd3_with_debian_grpcio(app):
    """Follows Docs/reference/ETCD.md, without which reconnecting takes a random number of tries."""
    polling = "GRPC_CLIENT_CHANNEL_BACKUP_POLL_INTERVAL_MS=1000"
    app.follow(polling, "/usr/bin/python3", "-IB", PYTHON[-1], "etcd3_renewals", USER, PASSWORD)


def etcd3_with_current_grpcio(app):
    app.follow(*PYTHON, "etcd3_renewals", USER, PASSWORD)


def patroni_settings(app, directory):
    account = {"username": "postgres"}
    return {
        "scope": "incidents",
        "name": f"host{app.host}",
        "restapi": {"listen": "127.0.0.1:8008"},
        "etcd3": {
            "hosts": list(map(app.nodes.endpoint, VOTERS)),
            "protocol": "https",
            "cacert": app.nodes.tls.ca,
            "username": USER,
            "password": PASSWORD,
        },
        "bootstrap": {
            "dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 9},
            "initdb": [{"locale": "C"}, {"auth": "trust"}],
        },
        "watchdog": {"mode": "off"},
        "postgresql": {
            "listen": "127.0.0.1:5432",
            "data_dir": directory / "data",
            "bin_dir": max(Path("/usr/lib/postgresql").glob("*/bin")),
            "pgpass": directory / "pgpass",
            "authentication": {"superuser": account, "replication": {"username": "replicator"}},
            "parameters": {"unix_socket_directories": directory, "shared_buffers": "16MB"},
        },
    }


def patroni(app):
    """Requires a writable primary. An instance on a new host takes over the data directory."""
    import psycopg2

    directory = app.nodes.home / "patroni"
    directory.mkdir(exist_ok=True)
    settings = directory / "patroni.yml"
    settings.write_text(json.dumps(patroni_settings(app, directory), default=str))
    # PostgreSQL refuses to run as root, but another user might be unable to read the checkout.
    command = ["unshare", "--map-user=nobody", sys.executable, "-m", "patroni", settings]
    for _ in app.poll(app.start(*command, stdout=app.log)):
        try:
            login = {"host": directory, "port": 5432, "user": "postgres", "connect_timeout": 5}
            with contextlib.closing(psycopg2.connect(**login)) as connection:
                connection.cursor().execute("SELECT pg_current_xact_id()")
                connection.commit()
            app.record("ok")
        except psycopg2.Error as error:
            app.record(f"error {str(error).splitlines()[0]}")
        time.sleep(1)


def job_lists(host):
    return f"app:mails:{host}", f"app:reports:{host}"


def redis_worker(app):
    app.follow(*PYTHON, "redis_worker", *job_lists(app.host))


def count_lost_jobs(app, host):
    """Returns how many new jobs the workers of another host take."""
    process = app.start(*PYTHON, "count_lost_jobs", *job_lists(host))
    return int(process.communicate()[0])


class Client(NamedTuple):
    run: Callable
    # The server against which `--incident-control` runs the client.
    control: str | None = None
    # A client that reconnects to a random member needs several copies for a failure to be likely.
    copies: int = 1
    phases: tuple[str, ...] = ("during", "after")
    # The program that runs the members.
    server: str = "kvd"
    # The key in ROUTES, if this is one of Roost's own network clients. Other clients get the list.
    route: str | None = None


def on_every_route(name, run):
    return {f"{name}@{route}": Client(run, route=route) for route in ROUTES}


CLIENTS = {
    **on_every_route("swift-lock", swift("lock")),
    **on_every_route("swift-election", swift("election")),
    **on_every_route("swift-queue", swift("queue")),
    **on_every_route("swift-mirror", swift("mirror")),
    **on_every_route("swift-writer", swift("writer")),
    "embedded-job": Client(follow_reports, server="shop"),
    "embedded-workers": Client(place_orders, server="shop", copies=2),
    **on_every_route("kvctl-lock", kvctl_lock),
    **on_every_route("kvctl-put", kvctl_put),
    **on_every_route("kvctl-watch", kvctl_watch),
    **on_every_route("python-lock", python_lock),
    **on_every_route("python-registration", python_registration),
    **on_every_route("python-mirror", python("python_mirror", CLOCK_KEY)),
    "etcdctl-get": Client(etcdctl_get, "etcd"),
    "etcdctl-watch": Client(etcdctl_watch, "etcd", copies=6),
    "etcdctl-observer": Client(etcdctl_observer, "etcd", copies=6),
    "etcdctl-lock": Client(etcdctl_lock, "etcd", copies=3),
    "etcd3gw-calls": Client(python("etcd3gw_calls"), "etcd"),
    "etcd3gw-watch": Client(python("etcd3gw_watch", CLOCK_KEY), "etcd"),
    # These know only the affected member, so they have to work only once it is back. Unlike Roost,
    # etcd also renews their leases while that member's disk hangs, as ETCD.md says.
    "etcd3-debian": Client(etcd3_with_debian_grpcio, "etcd", copies=3, phases=("after",)),
    "etcd3-current": Client(etcd3_with_current_grpcio, "etcd", copies=2, phases=("after",)),
    "patroni": Client(patroni, "etcd"),
    "redis-lock": Client(python("redis_lock")),
    "redis-worker": Client(redis_worker),
}
