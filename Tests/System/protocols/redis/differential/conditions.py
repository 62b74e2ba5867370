"""Compares the conditional commands, which Redis 7.0 lacks, with the servers that have them."""

import itertools

from .commands import DAY
from .comparison import Pair, call
from .workload import RUN_ALL

STATES = ["DEL k", "SET k a", f"SET k b EX {DAY}", "RPUSH k a"]
SET_OPTIONS = ["", "IFEQ a", "ifne a", "IFEQ b", "NX", "XX", "GET", "KEEPTTL", f"EX {2 * DAY}"]
SET_OPTIONS += ["EX 0", "EXAT 1", "IFEQ"]
REDIS = [f"SET k new {a} {b}" for a, b in itertools.product(SET_OPTIONS, repeat=2)]
REDIS += ["DELEX", "GETEX k IFEQ a"]
REDIS += [f"DELEX k {rest}" for rest in ("", "IFEQ a", "ifne a", "IFEQ", "NX a", "IFEQ a b")]
VALKEY = ["DELIFEQ k", "DELIFEQ k a", "DELIFEQ k a b", "SET k new IFEQ a", "SET k new IFEQ a GET"]


def run_conditions(comparison, servers, commands):
    """Runs each command on each kind of key, alone and in a script."""
    comparison.begin_round("conditions")
    pair = Pair(comparison, servers, servers.follower_port)
    if servers.login:
        pair.run(call("AUTH", *servers.login))
    pair.roost.call("DEL", "k")
    for state, command in itertools.product(STATES, commands):
        words = command.split()
        for sent in (call(*words), call("EVAL", RUN_ALL, 0, len(words), *words)):
            setup = call("DEL", "k"), call(*state.split())
            replies = pair.run(*setup, sent, call("GET", "k"), call("TTL", "k"))
            # The servers word a script's errors differently.
            if repr(replies[len(setup)]).startswith("-"):
                break
    pair.close()
