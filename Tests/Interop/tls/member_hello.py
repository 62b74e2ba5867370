#!/usr/bin/env python3
"""Greets a node as member 2 over one TLS version, and prints the handshake result.

usage: member_hello.py PORT CLUSTER_ID CA CERTIFICATE KEY TLSv1_2|TLSv1_3
"""

import socket
import ssl
import struct
import sys


def crc32c(data):
    value = 0xFFFFFFFF
    for byte in data:
        value ^= byte
        for _ in range(8):
            value = value >> 1 ^ (0x82F63B78 if value & 1 else 0)
    return value ^ 0xFFFFFFFF


port, cluster, authority, certificate, key, version = sys.argv[1:]
context = ssl.create_default_context(cafile=authority)
context.load_cert_chain(certificate, key)
context.maximum_version = ssl.TLSVersion[version]
# Like an empty node, send the cluster ID instead of an identity.
hello = b"\x89ROOST\r\n" + struct.pack("<HHB3xQQQ", 1, 1, 2, int(cluster, 16), 2, 0)
plain = socket.create_connection(("127.0.0.1", int(port)), timeout=120)
with context.wrap_socket(plain, server_hostname="127.0.0.1") as connection:
    connection.sendall(hello + struct.pack("<I", crc32c(hello)))
    result = connection.makefile("rb").read(11)[10]
print({0: "accepted", 7: "wrong certificate"}.get(result, result))
