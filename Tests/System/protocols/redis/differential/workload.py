"""Runs rounds of random commands, pipelines, transactions, scripts, and subscriptions."""

import contextlib
import hashlib

from . import commands
from .commands import BLOCKING, DATA, FLUSH, INTROSPECTION, PUBLISH, SESSION, SUBSCRIBE, TOP_LEVEL
from .comparison import Call, EndOfRound, Pair, call

STEPS_PER_ROUND = 60
DATABASES = (0, 1)
# Runs the commands in ARGV, each of which is preceded by its length.
RUN_ALL = """
    local replies, index = {}, 1
    while index <= #ARGV do
      local count = tonumber(ARGV[index])
      replies[#replies + 1] = redis.pcall(unpack(ARGV, index + 1, index + count))
      index = index + count + 1
    end
    return replies"""
# Scripts that convert between Lua values and replies, with the syntax of their arguments.
SCRIPTS = {
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end "
    "return 0": "1 string value",
    "local n = redis.call('incr', KEYS[1]) "
    "return {n, n / 2, n > 1, tostring(n / 3), nil, 1}": "1 counter",
    "return redis.call('zadd', KEYS[1], ARGV[1] / 3, ARGV[2])": "1 zset index member",
    "return redis.call('set', KEYS[1], ARGV[1] / 10)": "1 string index",
    "return {type(redis.call('lpop', KEYS[1])), type(redis.call('type', KEYS[1]))}": "1 list",
    "return {#KEYS, #ARGV, KEYS, ARGV}": "index {key}",
    "return tonumber(ARGV[1])": "0 (value|score)",
    "return redis.status_reply(ARGV[1])": "0 (OK|DONE)",
    "return redis.error_reply(ARGV[1])": "0 (BUSY|-BUSY)",
    "return {err = ARGV[1]}": "0 (BUSY|ERR)",
    "return {redis.pcall(), redis.pcall('get', {})}": "0",
    "return redis.call(ARGV[1])": "0 (MULTI|NOSUCH|GET|ROLE)",
    "return ARGV[1] + nil": "0 integer",
}
READ_BY_TYPE = {
    b"string": ["GET"],
    b"hash": ["HGETALL"],
    b"list": ["LRANGE", 0, -1],
    b"set": ["SMEMBERS"],
    b"zset": ["ZRANGE", 0, -1, "WITHSCORES"],
}


class Round:
    """A sequence of steps that starts with an empty keyspace and new connections."""

    def __init__(self, comparison, servers, random):
        self.comparison, self.servers, self.random = comparison, servers, random
        self.generator = commands.Generator(random)
        self.version = random.choice([2, 3])
        self.pairs = []

    def run(self):
        steps = {
            self.single: 20,
            self.pipeline: 30,
            self.transaction: 15,
            self.watch: 10,
            self.script: 10,
            self.script_cache: 2,
            self.publish: 2,
            self.suppress_replies: 1,
            self.reconnect: 1,
            self.flush: 0.3,
        }
        try:
            with contextlib.suppress(EndOfRound):
                self.inspector = self.connect(self.servers.other_port)
                self.clear()
                self.client = self.connect(self.servers.follower_port)
                self.rival = self.connect(self.servers.other_port)
                chosen = self.random.choices(list(steps), list(steps.values()), k=STEPS_PER_ROUND)
                for count, step in enumerate(chosen, 1):
                    step()
                    if count % (STEPS_PER_ROUND // 2) == 0:
                        self.compare_keyspaces()
        finally:
            for pair in self.pairs:
                pair.close()

    def connect(self, roost_port):
        pair = Pair(self.comparison, self.servers, roost_port)
        self.pairs.append(pair)
        self.log_in(pair)
        return pair

    def log_in(self, pair):
        login = self.servers.login or ["default", "anything"]
        if self.random.random() < 0.5:
            pair.run(call("AUTH", *login), call("HELLO", self.version))
        else:
            pair.run(call("HELLO", self.version, "AUTH", *login))

    def clear(self):
        for database in DATABASES:
            self.inspector.run(call("SELECT", database), call("FLUSHDB"), is_counted=False)

    def compare_keyspaces(self):
        def run(calls):
            return self.inspector.run(*calls, is_counted=False)

        for database in DATABASES:
            _, listing = run([call("SELECT", database), call("KEYS", "*")])
            keys = sorted(key.value for key in listing.value)
            reads = [READ_BY_TYPE[kind.value] for kind in run([call("TYPE", key) for key in keys])]
            run(
                [call(read[0], key, *read[1:]) for key, read in zip(keys, reads)]
                + [call("PTTL", key) for key in keys]
            )

    # Calls

    def generate(self, syntaxes, **options):
        return Call(self.generator.command(syntaxes, **options))

    def queueable(self):
        """Returns a call that can be part of a transaction."""
        draw = self.random.random()
        if draw < 0.08:
            return self.script_call()
        return self.generate(SESSION if draw < 0.11 else BLOCKING if draw < 0.13 else DATA)

    def any_call(self):
        draw = self.random.random()
        if draw < 0.002:
            return call("NOSUCH", "a", "b")
        if draw < 0.03:
            return self.generate(INTROSPECTION, may_be_invalid=False)
        return self.generate(TOP_LEVEL) if draw < 0.06 else self.queueable()

    def script_call(self):
        draw = self.random.random()
        if draw < 0.3:
            source, syntax = self.random.choice(list(SCRIPTS.items()))
            return call("EVAL", source, *self.generator.command([syntax], may_be_invalid=False))
        name = "EVAL_RO" if self.random.random() < 0.15 else "EVAL"
        count = 1 if draw < 0.6 else self.random.randint(1, 5)
        inner = [self.generate(DATA + BLOCKING) for _ in range(count)]
        # Scripts may also access keys that they don't declare.
        keys = [word for sent in inner for word in sent.command[1:2] if self.random.random() < 0.8]
        if draw < 0.6:
            source = "return redis.call(unpack(ARGV))"
            return call(name, source, len(keys), *keys, *inner[0].command, returns=inner[0])
        arguments = [word for sent in inner for word in [len(sent.command), *sent.command]]
        return call(name, RUN_ALL, len(keys), *keys, *arguments, collects=inner)

    def transaction_calls(self):
        queued = [self.queueable() for _ in range(self.random.randint(0, 6))]
        rejected = self.random.choices([[], [call("MULTI")], [call("WATCH", "a")]], [30, 1, 1])[0]
        end = call("DISCARD") if self.random.random() < 0.07 else call("EXEC", collects=queued)
        return [call("MULTI"), *queued, *rejected, end]

    # Steps

    def single(self):
        self.client.run(self.any_call())

    def pipeline(self):
        calls = []
        for _ in range(self.random.randint(2, 40)):
            calls += self.transaction_calls() if self.random.random() < 0.03 else [self.any_call()]
        self.client.run(*calls)

    def transaction(self):
        calls = self.transaction_calls()
        split = self.random.randrange(len(calls))
        self.client.run(*calls[:split])
        self.client.run(*calls[split:])

    def watch(self):
        between = [self.generate(DATA) for _ in range(self.random.randint(1, 2))]
        keys = self.generator.command(["{key}"], may_be_invalid=False) + between[0].command[1:2]
        if self.random.random() < 0.2:
            between.append(call("DEL", keys[-1]))
        watch = call("WATCH", *keys)
        if self.random.random() < 0.3:
            self.client.run(watch, *between, *self.transaction_calls())
        else:
            self.client.run(watch)
            self.rival.run(*between)
            self.transaction()

    def script(self):
        self.client.run(self.script_call())

    def script_cache(self):
        # Another node may still have a flushed script, so this step uses only one.
        source = f"return {{ARGV[1], {self.random.randrange(1 << 40)}}}"
        digest = hashlib.sha1(source.encode()).hexdigest()
        choices = [
            call("SCRIPT", "LOAD", source),
            call("EVAL", source, 0),
            call("SCRIPT", "FLUSH"),
            call("SCRIPT", "EXISTS", digest, "junk"),
            call("EVALSHA", digest, 0, "a"),
            call("EVALSHA_RO", digest.upper(), 0, "b"),
            call("SCRIPT", "LOAD", "return ("),
        ]
        self.client.run(*self.random.choices(choices, k=6))

    def publish(self):
        subscriber = self.connect(self.servers.follower_port)
        for _ in range(2):
            for _ in range(3):
                subscriber.run_subscribed(self.generate(SUBSCRIBE, may_be_invalid=False))
            self.client.run(*[self.generate(PUBLISH) for _ in range(5)])
            subscriber.run_subscribed()
        subscriber.run(call("GET", "string:0"), call("RESET"))

    def suppress_replies(self):
        # A difference in these replies would go unnoticed, so the commands avoid floats.
        silent = self.generate(["SET string value", "RPUSH list value", "GET key"])
        mode = self.random.choice(["OFF", "SKIP"])
        self.client.run(
            call("CLIENT", "REPLY", mode, has_reply=False),
            silent._replace(has_reply=False),
            call("CLIENT", "REPLY", "ON"),
        )

    def reconnect(self):
        if self.random.random() < 0.5:
            self.client.run(call("QUIT"))
            self.client = self.connect(self.servers.follower_port)
        else:
            self.client.run(call("MULTI"), call("RESET"), call("GET", "string:0"))
            self.log_in(self.client)

    def flush(self):
        # Redis denies FLUSHALL by name, but Roost by its keys, and thus after checking the syntax.
        self.client.run(self.generate(FLUSH, may_be_invalid=not self.servers.login))
