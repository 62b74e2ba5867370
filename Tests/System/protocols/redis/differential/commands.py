"""Generates random Redis commands from their syntax.

In a syntax, `[a|b]` is optional, `(a|b)` is a choice, and `{a}` repeats one to three times.
Lowercase words name a kind of argument, and everything else is literal.
"""

import functools
import re
import time

from support.resp import encode

PAST_TIMESTAMP = 1000
EXPIRATION = "EX seconds|PX milliseconds|EXAT timestamp|PXAT mstimestamp"
CONDITION = "[NX|XX|GT|LT] [XX|GT||||]"
SCAN_OPTIONS = "[MATCH pattern] [COUNT 1000]"
LIMIT = "[LIMIT index index]"


def table(text):
    """Parses a semicolon-separated list of syntaxes, each of which starts with its command."""
    return [syntax.strip() for syntax in text.split(";")]


# The commands that can also run in transactions and scripts.
DATA = table(f"""
    GET string; SET string value; SET string value [NX|XX] [GET] [{EXPIRATION}|KEEPTTL];
    SETNX string value; SETEX string seconds value; PSETEX string milliseconds value;
    GETSET string value; GETDEL string; GETEX string [{EXPIRATION}|PERSIST]; MGET {{key}};
    MSET {{string value}}; MSETNX {{string value}}; APPEND string value; STRLEN string;
    GETRANGE string index index; SUBSTR string index index; SETRANGE string index value;
    INCR counter; DECR counter; INCRBY counter integer; DECRBY counter integer;
    INCRBYFLOAT counter float;
    EXPIRE key seconds {CONDITION}; PEXPIRE key milliseconds {CONDITION};
    EXPIREAT key timestamp {CONDITION}; PEXPIREAT key mstimestamp {CONDITION};
    TTL key; PTTL key; EXPIRETIME key; PEXPIRETIME key; PERSIST key;
    DEL {{key}}; UNLINK key; EXISTS {{key}}; TOUCH {{key}}; TYPE key; RENAME key twin;
    RENAMENX key twin; COPY key twin [DB database] [REPLACE];
    HSET hash {{member value}}; HMSET hash {{member value}}; HSETNX hash member value;
    HGET hash member; HMGET hash {{member}}; HGETALL hash; HKEYS hash; HVALS hash; HLEN hash;
    HEXISTS hash member; HSTRLEN hash member; HDEL hash {{member}}; HINCRBY hash member integer;
    HINCRBYFLOAT hash member float; HRANDFIELD hash [index [WITHVALUES]];
    HSCAN hash 0 {SCAN_OPTIONS};
    LPUSH list {{member}}; RPUSH list {{member}}; RPUSH list {{value}}; LPOP list [index];
    RPOP list [index]; LLEN list; LINDEX list index; LRANGE list index index;
    LREM list index member; LTRIM list index index;
    SADD set {{member}}; SREM set {{member}}; SCARD set; SISMEMBER set member; SMEMBERS set;
    SMISMEMBER set {{member}};
    ZADD zset {{score member}}; ZADD zset [NX|XX] [GT|LT] [CH] [INCR|] {{score member}};
    ZINCRBY zset score member; ZREM zset {{member}}; ZCARD zset; ZSCORE zset member;
    ZCOUNT zset bound bound; ZRANK zset member; ZRANGE zset index index [REV] [WITHSCORES];
    ZRANGE zset bound bound BYSCORE [REV] {LIMIT} [WITHSCORES];
    ZREVRANGE zset index index [WITHSCORES]; ZRANGEBYSCORE zset bound bound [WITHSCORES] {LIMIT};
    ZREMRANGEBYSCORE zset bound bound;
    ZREMRANGEBYRANK zset index index; ZSCAN zset 0 {SCAN_OPTIONS};
    ZINTERSTORE zset 2 zset (zset|set) [WEIGHTS score score] [AGGREGATE (SUM|MIN|MAX)];
    PUBLISH channel value; PING [value]; ECHO value""")
BLOCKING = table("BLPOP {list} 0.01; BRPOP {list} 0.01")
# The commands that can run in transactions, but not in scripts.
SESSION = table("SELECT database; CLIENT SETNAME member; CLIENT GETNAME; UNWATCH")
# The commands that run only on their own or in pipelines.
TOP_LEVEL = table("""
    KEYS pattern; DBSIZE; SCAN 0 [MATCH pattern] COUNT 1000 [TYPE type]; EXEC; DISCARD""")
INTROSPECTION = table("""
    WAIT 0 (0|10); TIME; ROLE; INFO; COMMAND (COUNT|LIST); CONFIG GET maxmemory; CLUSTER INFO;
    MODULE LIST; CLIENT (ID|INFO); SENTINEL GET-MASTER-ADDR-BY-NAME roost""")
FLUSH = table("FLUSHDB [SYNC|ASYNC]; FLUSHALL [SYNC|ASYNC]")
SUBSCRIBE = table("""
    SUBSCRIBE {channel}; SUBSCRIBE {channel}; PSUBSCRIBE {channels}; UNSUBSCRIBE [{channel}];
    PUNSUBSCRIBE [{channels}]""")
PUBLISH = table("""
    PUBLISH channel value; PUBLISH channel value; PUBSUB NUMSUB [{channel}]; PUBSUB NUMPAT;
    PUBSUB CHANNELS [channels]""")

KEYS = {
    kind: [f"{kind}:{number}" for number in range(3)]
    for kind in ("string", "counter", "hash", "list", "set", "zset")
}
ALL_KEYS = [key for keys in KEYS.values() for key in keys] + ["", b"\x00\xff/ \r\n"]
INTEGERS = [0, 1, 1, 2, -1, 7, -30, 1000]
ARGUMENTS = {
    "key": ALL_KEYS,
    "member": ["a", "b", "c", "d", "ab", "10", "9", "", b"\xff\x00"],
    "value": INTEGERS + ["", "a", "token", "1.5", "1 ", "+1", b"\x00\xff\r\n", "x" * 300],
    "integer": INTEGERS * 4 + [2**63 - 1, -(2**63)],
    "index": [0, 0, 0, 1, 1, 2, 3, 5, 100, -1, -1, -1, -2, -3, -100],
    "float": (INTEGERS + ["0.5", "-2.25", "1e3", ".125", "+3.", "-0"]) * 3
    + ["0.1", "0.024390243902439025", "inf", "nan"],
    "score": INTEGERS * 2 + ["0.1", "-2.5", "1e3", "1700000000.123456", "1e100", "inf", "-inf"],
    "bound": INTEGERS + ["-inf", "-inf", "+inf", "+inf", "(0", "(1", "(2", "0.1", "(inf"],
    "pattern": ["*", "*", "a*", "?", "s*:[01]", "*:[^1]", "[a-h]*", "\\a", "list:?", ""],
    "type": ["string", "hash", "list", "set", "zset", "stream"],
    "database": [0, 0, 0, 1],
    "channel": ["news", "news:1", "news:2", "other", ""],
    "channels": ["news*", "news:?", "*r", "[no]*"],
}
# None of these is a positive integer, which could become a short TTL.
INVALID = [
    "",
    "junk",
    "-1",
    "0",
    "1.5",
    "+1",
    " 1",
    "1 ",
    "9" * 20,
    -(2**63),
    "NX",
    "XX",
    "nan",
    "(",
]
DAY = 86_400


@functools.cache
def parse(syntax):
    """Returns a list of words and (bracket, alternatives) pairs."""
    stack = [("", [[]])]
    for token in re.findall(r"[][(){}|]|[^][(){}|\s]+", syntax):
        if token in "[({":
            stack.append((token, [[]]))
        elif token in "])}":
            group = stack.pop()
            stack[-1][1][-1].append(group)
        elif token == "|":
            stack[-1][1].append([])
        else:
            stack[-1][1][-1].append(token)
    return stack[0][1][0]


class Generator:
    """Generates the commands of one round, which starts with an empty keyspace."""

    def __init__(self, random):
        self.random = random
        self.start_time = int(time.time())
        # Any two TTLs are at least a day apart, so timing can't affect GT and LT.
        self.days = random.sample(range(1, 3000), 2999)
        self.last_key = ""

    def command(self, syntaxes, may_be_invalid=True):
        syntax = self.random.choice(syntaxes)
        command = [encode(word) for word in self.expand(parse(syntax))]
        if may_be_invalid and self.random.random() < 0.1:
            self.damage(command)
        if syntax in BLOCKING and re.fullmatch(rb"\+?[0-9.]+", command[-1]):
            command[-1] = b"0.01"
        # Roost's counters accept leading zeros, which these commands could otherwise produce.
        if command[0] in (b"APPEND", b"SETRANGE") and re.fullmatch(rb"-?[0-9]+", command[-1]):
            command[-1] += b"."
        if self.random.random() < 0.2:
            command = [word.lower() if word.isupper() else word for word in command]
        return command

    def damage(self, command):
        """Removes, replaces, adds, or repeats arguments."""
        invalid = encode(self.random.choice(INVALID))
        action = self.random.randrange(5) if len(command) > 1 else 0
        index = self.random.randrange(1, max(len(command), 2))
        if action == 0:
            command.append(invalid)
        elif action == 1:
            del command[index]
        elif action == 2 and command[index].isupper():
            command += command[index:]
        else:
            command[index] = invalid

    def expand(self, items):
        for item in items:
            if isinstance(item, str):
                yield self.argument(item)
                continue
            bracket, alternatives = item
            low, high = {"[": (0, 1), "(": (1, 1), "{": (1, 3)}[bracket]
            for _ in range(self.random.randint(low, high)):
                yield from self.expand(self.random.choice(alternatives))

    def argument(self, word):
        choice = self.random.choice
        if word == "twin":
            # Mostly keep a value among the keys of its type, so that most commands succeed.
            word = next((kind for kind in KEYS if self.last_key in KEYS[kind]), "key")
        if word in KEYS:
            return choice(KEYS[word] if self.random.random() < 0.93 else ALL_KEYS)
        if word == "key":
            self.last_key = choice(ALL_KEYS)
            return self.last_key
        if word in ("seconds", "milliseconds", "timestamp", "mstimestamp"):
            if self.random.random() < 0.08:
                return choice([0, -5, PAST_TIMESTAMP] if word.endswith("timestamp") else [0, -5])
            seconds = self.days.pop() * DAY + (self.start_time if "timestamp" in word else 0)
            return seconds * 1000 if word.startswith("m") else seconds
        return choice(ARGUMENTS[word]) if word.islower() and word in ARGUMENTS else word
