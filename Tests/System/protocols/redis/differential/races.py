"""Races clients on Roost, and searches for a serial order that has the same outcome on Redis."""

import itertools

from support.resp import Connection

from .workload import RUN_ALL

CLIENT_COUNT = 4
RACES_PER_ROUND = 20
KEYS = ("a:1", "a:2", "a:3", "b:1")
DAY = 86_400
# In these templates, K is a key and V is a value that no other command uses.
LISTINGS = (
    "KEYS *",
    "KEYS a:*",
    "KEYS *:1",
    "DBSIZE",
    "SCAN 0 COUNT 1000",
    "SCAN 0 MATCH a:* COUNT 1000",
    "SCAN 0 TYPE string COUNT 1000",
)
READS = ("GET K", "MGET K K", "EXISTS K K", "TYPE K", "TTL K", "LRANGE K 0 -1", "HGET K f")
WRITES = (
    "SET K V",
    "SET K V NX",
    f"SET K V EX {DAY}",
    "SET K V KEEPTTL GET",
    "MSETNX K V K V",
    "DEL K",
    "DEL K K",
    "GETDEL K",
    "INCR K",
    "RENAME K K",
    "COPY K K",
    "PERSIST K",
    f"EXPIRE K {2 * DAY}",
    f"EXPIRE K {3 * DAY} NX",
    "RPUSH K V",
    "LPOP K",
    "HSET K f V",
)
# Scripts whose later commands depend on a listing.
SCRIPTS = (
    "if #redis.call('keys', 'a:*') < 2 then return redis.call('set', KEYS[1], 1) end",
    "return redis.call('set', KEYS[1], redis.call('dbsize'))",
    "local n = 0 for _, k in ipairs(redis.call('keys', 'a:*')) do"
    " n = n + 10 + redis.call('del', k) end return n",
    "local n = 0 for _, k in ipairs(redis.call('keys', '*')) do"
    " n = n + 10 + redis.call('exists', k) end return n",
)
DUMP = [
    [name, key, *rest]
    for key in KEYS
    for name, *rest in (["GET"], ["TTL"], ["LRANGE", 0, -1], ["HGETALL"])
]


def normalize(command, reply):
    """Removes the order of names, the passage of time, and the text of errors from a reply."""
    if reply.is_error:
        return reply.value.split()[0]
    if command[0] == "KEYS":
        return sorted(reply.value)
    if command[0] == "SCAN":
        return reply.value[0], sorted(reply.value[1].value)
    if command[0] == "TTL" and int(reply.value) > 0:
        return round(int(reply.value) / DAY)
    return reply


class Action:
    """A random command, transaction, or script, which must take effect atomically."""

    def __init__(self, random, draw):
        kind = random.choice(("command", "script", "multi", "watch", "eval", "eval"))
        self.watch = ["WATCH", random.choice(KEYS)] if kind == "watch" else ["UNWATCH"]
        # The commands whose replies the last request returns as an array.
        self.body = None
        if kind == "command":
            self.requests = draw((*LISTINGS, *WRITES, "FLUSHDB"), 1, 1)
        elif kind == "script":
            self.requests = [["EVAL", random.choice(SCRIPTS), 1, random.choice(KEYS)]]
        else:
            # Roost rejects a listing after a write, and a flush after a key command.
            self.body = draw(LISTINGS + READS, 1, 3) + draw(WRITES + READS, 0, 3)
            if kind != "watch" and random.random() < 0.05:
                self.body = draw(LISTINGS, 1, 1) + [["FLUSHDB"]]
            self.requests = [["MULTI"], *self.body, ["EXEC"]]
        if kind == "eval":
            declared = random.sample(KEYS, random.randrange(3))
            words = [word for command in self.body for word in (len(command), *command)]
            self.requests = [["EVAL", RUN_ALL, len(declared), *declared, *words]]

    def __repr__(self):
        return f"{self.watch} {self.requests[0][0]} {self.body or self.requests[0][1:]}"

    def read(self, connection):
        reply = [connection.read() for _ in self.requests][-1]
        if self.body and isinstance(reply.value, list):
            return [normalize(*pair) for pair in zip(self.body, reply.value, strict=True)]
        return normalize(self.requests[-1], reply)


def run_pipeline(connection, commands):
    connection.send(commands)
    return [normalize(command, connection.read()) for command in commands]


def outcome(connections, setup, actions, groups):
    """Runs each group of clients concurrently, and returns their replies and the final keys."""
    run_pipeline(connections[0], setup)
    for connection, action in zip(connections, actions):
        connection.call(*action.watch)
    replies = {}
    for group in groups:
        for client in group:
            connections[client].send(actions[client].requests)
        replies |= {client: actions[client].read(connections[client]) for client in group}
    return replies, run_pipeline(connections[0], DUMP)


def run_races(comparison, servers, random):
    values = itertools.count(100, 100)

    def connect(port, tls=None):
        connection = Connection(port, tls=tls)
        if servers.login:
            connection.call("AUTH", *servers.login)
        return connection

    def draw(templates, least, most):
        return [
            [
                random.choice(KEYS) if word == "K" else next(values) if word == "V" else word
                for word in template.split()
            ]
            for template in random.choices(templates, k=random.randint(least, most))
        ]

    clients = range(CLIENT_COUNT)
    redis = [connect(servers.redis_port) for _ in clients]
    ports = servers.follower_port, servers.other_port
    roost = [connect(random.choice(ports), servers.tls) for _ in clients]
    for _ in range(RACES_PER_ROUND):
        setup = [["FLUSHDB"], *draw(WRITES, 0, 6)]
        actions = [Action(random, draw) for _ in clients]
        actual = outcome(roost, setup, actions, [clients])
        comparison.race_count += 1
        if all(
            outcome(redis, setup, actions, [[client] for client in order]) != actual
            for order in itertools.permutations(clients)
        ):
            comparison.mismatches.add("race")
            print(
                f"MISMATCH in round {comparison.round}: no serial order after {setup} gives",
                *(f"{actions[client]} -> {actual[0][client]}" for client in clients),
                f"keys: {actual[1]}",
                sep="\n  ",
                flush=True,
            )
            break
    for connection in redis + roost:
        connection.close()
