"""Sends commands to both servers and compares their replies."""

import collections
import re
import time
from typing import NamedTuple

from support.resp import Connection, encode

from . import differences
from .differences import name_of


class Call(NamedTuple):
    """A command, and the calls that produce its reply if it is an EXEC or a script."""

    command: list
    # The call whose reply this command returns.
    returns: "Call" = None
    # The calls whose replies this command returns as an array.
    collects: list = None
    has_reply: bool = True


def call(*words, **options):
    return Call([encode(word) for word in words], **options)


class EndOfRound(Exception):
    """The two keyspaces may differ, so further replies can't be compared."""


class Comparison:
    """The statistics and the mismatches of a run."""

    def __init__(self):
        self.counts = collections.Counter()
        self.tolerated = collections.Counter()
        self.error_count = 0
        self.race_count = 0
        # The kinds of mismatch that have been reported.
        self.mismatches = set()
        self.begin_round(0)

    def begin_round(self, number):
        self.round, self.start_time = number, time.monotonic()
        self.history = collections.deque(maxlen=200)

    @property
    def elapsed(self):
        return time.monotonic() - self.start_time

    def compare(self, sent, redis, roost):
        if redis == roost:
            return
        if sent.returns:
            return self.compare(sent.returns, redis, roost)
        if (
            sent.collects
            and redis.kind == roost.kind == "*"
            and (len(sent.collects) == len(redis.value or []) == len(roost.value or []))
        ):
            for element in zip(sent.collects, redis.value, roost.value):
                self.compare(*element)
            return
        for name, rule in differences.RULES.items():
            if rule(sent.command, redis, roost, self):
                self.tolerated[name] += 1
                if name in differences.DIVERGENT:
                    raise EndOfRound
                return
        self.report(sent.command, redis, roost)
        if not (redis.is_error and roost.is_error):
            raise EndOfRound

    def report(self, command, redis, roost):
        def summary(reply):
            text = repr(reply)
            return re.sub(r"'[^' ]*'|\d", "", text[3:50]) if text[0] == "-" else text[0]

        related = [
            earlier
            for earlier in self.history
            if name_of(earlier) in ("WATCH", "SELECT") or set(earlier) & set(command[1:2])
        ]
        lines = [f"round {self.round}: {command}", f"Redis: {redis}", f"Roost: {roost}"]
        lines += [f"sent:  {earlier}" for earlier in related[-6:]]
        kind = name_of(command), summary(redis), summary(roost)
        if kind not in self.mismatches:
            self.mismatches.add(kind)
            print("MISMATCH in " + "\n  ".join(line[:300] for line in lines), flush=True)


class Pair:
    """A connection to Redis and one to Roost, which receive the same commands."""

    def __init__(self, comparison, servers, roost_port):
        self.comparison = comparison
        self.redis = Connection(servers.redis_port)
        self.roost = Connection(roost_port, tls=servers.tls)

    def close(self):
        self.redis.close()
        self.roost.close()

    def send(self, calls):
        commands = [sent.command for sent in calls]
        self.comparison.history += commands
        self.redis.send(commands)
        self.roost.send(commands)

    def run(self, *calls, is_counted=True):
        """Sends a pipeline, compares its replies, and returns those of Redis."""
        self.send(calls)
        replies = [(sent, self.redis.read(), self.roost.read()) for sent in calls if sent.has_reply]
        for sent, redis, roost in replies:
            self.comparison.compare(sent, redis, roost)
            if is_counted:
                self.comparison.counts[name_of(sent.command)] += 1
                self.comparison.error_count += redis.is_error
        return [redis for _, redis, _ in replies]

    def run_subscribed(self, *calls):
        """Sends subscription commands, and compares their replies and any pending messages."""
        marker = call("PING", "marker")
        self.send([*calls, marker])
        expected = []
        while b"marker" not in repr(reply := self.redis.read()).encode():
            expected.append(reply)
        # Roost may deliver a message after the reply to a later command.
        actual = [self.roost.read() for _ in range(len(expected) + 1)]
        expected.append(reply)
        command = calls[0].command if calls else marker.command
        if by_subscription(expected) != by_subscription(actual):
            self.comparison.report(command, expected, actual)
            raise EndOfRound
        self.comparison.counts.update(name_of(sent.command) for sent in calls)


def by_subscription(replies):
    """Groups pub/sub replies, because only the messages of one subscription have an order."""
    groups = collections.defaultdict(list)
    for reply in replies:
        if not isinstance(reply.value, list):
            groups[None].append(reply)
        elif reply.value[0].value.endswith(b"unsubscribe"):
            groups[reply.value[1]].append(reply.value[0])
            groups["remaining"].append((reply.kind, reply.value[2]))
        else:
            groups[reply.value[1]].append(reply)
    return groups
