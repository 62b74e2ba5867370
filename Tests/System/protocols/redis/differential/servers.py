"""Gives a Redis server and a Roost cluster the same user."""

import contextlib
import ssl
from typing import NamedTuple

from support.resp import Connection

from .workload import DATABASES

USER = "limited"


class Servers(NamedTuple):
    redis_port: int
    # Some replies depend on the node, so the connections avoid the load balancer.
    follower_port: int
    other_port: int
    # The context for connections to Roost, or `None` without TLS.
    tls: ssl.SSLContext
    # The ordinary user's name and password on both servers, or `None` if auth is disabled.
    login: list


def enable_auth(nodes, redis):
    rules = [f"write redis/{name}/" for name in (*DATABASES, "channels")]
    token = nodes.user_access(USER, *rules).token
    with contextlib.closing(Connection(redis.port)) as client:
        client.call("ACL", "SETUSER", USER, "on", f">{token}", "~*", "&*", "+@all", "-flushall")
        client.call("ACL", "SETUSER", "default", "off")
    return [USER, token]


def prepare_servers(nodes, redis, uses_auth):
    leader = nodes.leader()
    login = enable_auth(nodes, redis) if uses_auth else None
    ports = redis.port, nodes.ports[leader - 1], nodes.ports[leader]
    return Servers(*ports, nodes.access().tls, login)
