"""Checks that this build works with the data directory, backup, and client of every release.

Each directory in Tests/Compatibility/Releases holds what that release produced:

  data.tar.gz   the data directory of a killed node, with a snapshot and later log entries
  backup.roost  a backup of the same state
  state.json    the keys, users, leases, locks, settings, and Redis collections in both
  session.txt   the frames that a client exchanged with a node after it restarted on that directory
  log.txt       log entries and their state hashes, which FrozenLogTests in `swift test` replays
  application.roost  a backup with a state machine and the recipes' keys, for FrozenApplicationTests
  application.tar.gz  the data directory of the same embedded node
  recipes.txt   the keys, values, and locks of every recipe, for FrozenRecipeTests
  messages.txt  a sample of everything that members exchange, for FrozenTrafficTests
  leader.txt    what a leader sent to a new follower, and the state that the follower reached

--record-release adds the directory for this build's version, and never replaces one.
"""

import contextlib
import json
import shutil
import socket
import struct
import tarfile

import pytest

from support.native_client import (
    Connection,
    Session,
    acquire,
    fenced_put,
    get,
    prefix16,
    put,
    release,
)
from support.node_processes import BIN, ROOT, RoostCluster
from support.programs import run, run_program

RELEASES = ROOT / "Tests/Compatibility/Releases"
FLAGS = ["--segment-size", "16MiB", "--snapshot-threshold", "1MiB", "--no-busy-poll"]
PASSWORD = "correct-horse"

# The fields of each kvctl listing that neither time nor a restore changes.
LISTINGS = {
    ("get", "--prefix", ""): ("key", "value", "revision", "createRevision", "version", "lease"),
    ("user", "list"): ("user", "rules"),
    ("token", "list"): ("user", "label"),
    ("lease", "list"): ("lease", "ttlSeconds", "keyCount"),
    ("holder", "list"): ("lock",),
    ("setting", "list"): ("name", "configured"),
}

# For each type of Redis value, the commands that write and read it.
REDIS_VALUES = {
    "SET string a": "GET string",
    "HSET hash a 1 b 2": "HGETALL hash",
    "RPUSH list a b": "LRANGE list 0 -1",
    "SADD set a b": "SMEMBERS set",
    "ZADD zset 1.5 a -2 b": "ZRANGE zset 0 -1 WITHSCORES",
}


class Node(RoostCluster):
    """A single node, which is administered through the socket in its data directory."""

    def __init__(self, **options):
        super().__init__(1, FLAGS, **options)
        self.id = 1

    def admin(self, *arguments, stdin=""):
        endpoint = f"unix:{self.data(0)}/admin.socket"
        return self.kvctl("--endpoints", endpoint, *arguments, stdin=stdin)

    def redis(self, commands):
        """Logs in with the password, and returns the encoded replies to the commands."""
        host, port = self.endpoints[0].split(":")
        with socket.create_connection((host, int(port)), timeout=60) as connection:
            for command in (f"AUTH cache {PASSWORD}", *commands, "QUIT"):
                words = command.split()
                connection.sendall(
                    f"*{len(words)}\r\n".encode()
                    + "".join(f"${len(word)}\r\n{word}\r\n" for word in words).encode()
                )
            replies = connection.makefile().read().splitlines()
        assert not any(line[0] == "-" and line[1].isalpha() for line in replies), replies
        return replies

    def start_from(self, archive):
        with tarfile.open(archive) as files:
            files.extractall(self.data(0))
        self.data(0).chmod(0o700)
        self.start(0, "--allow-moved-data")
        self.wait_until_ready()

    def state(self):
        state = {"redis": self.redis(REDIS_VALUES.values())}
        for command, names in LISTINGS.items():
            rows = map(json.loads, self.admin(*command, "-o", "jsonl").splitlines())
            state[command[0]] = [{name: row.get(name) for name in names} for row in rows]
        return state


def populate(node):
    """Creates one of each kind of state, and returns a token and a session that holds a lock."""
    node.admin("user", "set", "app", "write app/", "lock app/", "limit sessions 9")
    token = node.admin("token", "create", "app").strip()
    node.admin("user", "set", "cache", "write redis/")
    node.admin("user", "password", "cache", stdin=PASSWORD)
    node.admin("auth", "enable")
    node.redis(REDIS_VALUES)
    session = Session(node.endpoints[0], 300 * 86_400, token)
    fence = struct.unpack("<Q", session.run(acquire(b"app/lock", 0))[4:])[0]
    session.run(put(b"app/\xff\0binary", bytes(range(256))))
    lease = node.admin("lease", "grant", "300d").split()[0]
    node.admin("put", "app/leased", "1", "--lease", lease)
    node.admin("put", "app/expiring", "2", "--ttl", "300d")
    node.admin("setting", "set", "history-retention", "24h")
    while not any(node.data(0).glob("*.snapshot")):
        node.admin("put", "filler", "x" * 100_000)
    # The rest is only in the log.
    node.admin("rm", "filler")
    node.admin("incr", "app/counter")
    node.admin("user", "grant", "app", "monitor")
    return token, session, fence


def requests(token, session, fence, retry):
    """Returns the frames to record, none of which has a reply that depends on time."""
    keys = prefix16(b"app/") + prefix16(b"app0")
    exists = b"\6\0" + prefix16(b"app/counter") + struct.pack("<Q", 1)
    transaction = b"\7\1\0" + exists + b"\2\0" + put(b"app/a", b"4") + get(b"app/a") + b"\0\0"
    commands = [
        put(b"app/a", b"3"),
        transaction,
        put(b"forbidden", b""),
        b"\4\0" + prefix16(b"app/counter") + b"\0" + struct.pack("<q", 5),
        fenced_put(b"app/b", b"5", b"app/lock", fence),
        release(b"app/lock", fence),
        fenced_put(b"app/b", b"6", b"app/lock", fence),
        b"\2\1" + prefix16(b"app/a"),
        b"\x12",
    ]
    return [
        (Connection.QUERY, b"\0" + get(b"app/counter")),
        (Connection.AUTHENTICATE, token.encode()),
        (Connection.REQUEST, retry),
        (Connection.QUERY, b"\0" + get(b"app/counter")),
        (Connection.QUERY, b"\0\6\0" + keys + bytes(16)),
        (
            Connection.WATCH,
            struct.pack("<QB", 7, 0) + prefix16(b"app/b") + prefix16(b"app/c") + bytes(8),
        ),
        *((Connection.REQUEST, session.request(command)) for command in commands),
    ]


def converse(node, frames):
    """Sends frames and returns the lines of session.txt: the exchanges, and then the events."""
    connection = Connection(node.endpoints[0])
    lines = []
    for kind, body in frames:
        reply = connection.call(kind, body)
        # A node may reword the errors that it generates, so only the code is compared.
        reply = reply if reply.startswith(b"\0\0") else reply[:2]
        lines += [f"> {kind} {body.hex()}", f"< {reply.hex()}"]
    if not connection.events:
        connection.events.append(connection.read_frame()[2])
    return lines + [f"! {connection.events[0].hex()}"]


def record_with_swift(directory):
    """Runs the Swift tests that generate their own fixtures."""
    paths = {
        "ROOST_RECORD_LOG": directory / "log.txt",
        "ROOST_RECORD_APPLICATION": directory / "application.roost",
        "ROOST_RECORD_APPLICATION_DATA": directory / "application.tar.gz",
        "ROOST_RECORD_RECIPES": directory / "recipes.txt",
        "ROOST_RECORD_MESSAGES": directory / "messages.txt",
        "ROOST_RECORD_LEADER": directory / "leader.txt",
    }
    tests = "FrozenLogTests/generatedLog|Frozen(Application|Recipe|Traffic)Tests"
    run_program("swift", "test", "--filter", tests, env=paths | {"ROOST_EXTENDED_TESTS": "1"})
    for path in paths.values():
        assert path.is_file(), f"no test wrote {path}"


def record(directory):
    record_with_swift(directory)
    with Node() as node:
        token, session, fence = populate(node)
        retry = session.request(b"\4\0" + prefix16(b"app/counter") + b"\0" + struct.pack("<q", 1))
        assert session.connection.call(Connection.REQUEST, retry)[:2] == b"\0\0"
        (directory / "state.json").write_text(json.dumps(node.state(), indent=1) + "\n")
        node.admin("backup", "create", directory / "backup.roost")
        node.kill(0)
        with tarfile.open(directory / "data.tar.gz", "w:gz") as archive:
            for path in sorted(node.data(0).iterdir()):
                if path.is_file() and not path.name.startswith("audit"):
                    archive.add(path, path.name)
    with Node(autostart=False) as node:
        node.start_from(directory / "data.tar.gz")
        lines = converse(node, requests(token, session, fence, retry))
    (directory / "session.txt").write_text("\n".join(lines) + "\n")


def read_state(directory):
    return json.loads((directory / "state.json").read_text())


def read_session(directory):
    """Returns the lines of session.txt, and the frames that the client sent."""
    lines = (directory / "session.txt").read_text().splitlines()
    sent = [line.split() for line in lines if line[0] == ">"]
    return lines, [(int(kind), bytes.fromhex(body)) for _, kind, body in sent]


each_release = pytest.mark.parametrize(
    "directory", sorted(RELEASES.iterdir()), ids=lambda path: path.name
)


@each_release
def test_serves_data_directory_and_client_of_release(directory):
    recorded, frames = read_session(directory)
    with Node(autostart=False) as node:
        node.start_from(directory / "data.tar.gz")
        assert node.state() == read_state(directory)
        assert converse(node, frames) == recorded


@each_release
def test_restores_backup_of_release(directory):
    _, (anonymous_read, login, *_) = read_session(directory)
    with Node(init_flags=["--restore", directory / "backup.roost"]) as node:
        assert node.state() == read_state(directory)
        connection = Connection(node.endpoints[0])
        codes = [connection.call(*frame)[:2] for frame in (anonymous_read, login, anonymous_read)]
        assert codes == [b"\x25\0", b"\0\0", b"\0\0"], "the backup has other users"


def test_current_release_has_fixtures(pytestconfig):
    directory = RELEASES / run(BIN / "kvctl", "version").split()[-1].removesuffix("+debug")
    if pytestconfig.getoption("record_release"):
        directory.mkdir()
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(shutil.rmtree, directory)
            record(directory)
            # The directory didn't exist when these tests were collected.
            test_serves_data_directory_and_client_of_release(directory)
            test_restores_backup_of_release(directory)
            on_failure.pop_all()
    assert directory.is_dir(), "add this version's fixtures with --record-release"
