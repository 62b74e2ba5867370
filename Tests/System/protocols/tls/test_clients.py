"""Tests TLS with curl, openssl, etcdctl, and redis-cli, and the TLS version that members need."""

import json
import socket
import ssl
import struct

import pytest

from support.native_client import crc32c
from support.node_processes import STABLE_LEADER, RoostCluster, TLSFiles

from ..helpers import ETCDCTL, assert_matches, output_of

# The results of a native handshake.
ACCEPTED, WRONG_CERTIFICATE = 0, 7
# The options of `openssl s_client`, beginning with the ALPN protocols, and its output.
HANDSHAKES = {
    "tls1.3": ("http/1.1", "*TLSv1.3*Verify return code: 0 (ok)*"),
    "prefers-http1": ("h2,http/1.1", "*ALPN protocol: http/1.1*"),
    "http2": ("h2", "*ALPN protocol: h2*"),
    "tls1.2-gcm": ("h2 -tls1_2", "*Cipher is ECDHE-*-GCM-*Verify return code: 0 (ok)*"),
    "tls1.2-chacha20": ("h2 -tls1_2 -cipher CHACHA20", "*Cipher is ECDHE-*-CHACHA20-POLY1305*"),
    "rejects-other-ciphers": (
        "h2 -tls1_2 -cipher ALL:!AESGCM:!CHACHA20",
        "*alert handshake failure*",
    ),
    "rejects-tls1.1": ("h2 -tls1_1 -cipher ALL:@SECLEVEL=0", "*alert protocol version*"),
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Three nodes that share one certificate, and let clients connect without one."""
    nodes, directory = RoostCluster(3, STABLE_LEADER), tmp_path_factory.mktemp("tls") / "setup"
    nodes.kvctl("setup", "--dir", directory, "--shared", "--no-save", "127.0.0.1")
    names = "ca.pem", "hosts/all/node.pem", "hosts/all/node.key"
    nodes.tls = TLSFiles(*(directory / name for name in names))
    nodes.client_flags = []
    with nodes:
        yield nodes


def curl(cluster, *arguments):
    return output_of("curl", "-sS", "--cacert", cluster.tls.ca, *arguments)


@pytest.mark.requires("curl")
def test_curl_uses_tls(cluster):
    url = f"https://{cluster.endpoints[0]}"
    assert '"revision":' in curl(cluster, "-X", "PUT", "--data", "hello", f"{url}/v1/keys/curl")
    assert curl(cluster, f"https://localhost:{cluster.ports[0]}/v1/keys/curl") == "hello"
    assert_matches(curl(cluster, "-i", "-H", "Accept: text/html", f"{url}/"), "*200*<title>*")


@pytest.mark.requires("curl")
def test_curl_explains_failure_without_ca_or_tls(cluster):
    endpoint = cluster.endpoints[0]
    assert "certificate" in output_of("curl", "-sS", f"https://{endpoint}/", status=None)
    output = output_of("curl", "-sS", f"http://{endpoint}/livez", status=None)
    assert_matches(output, "*this node requires TLS: use https://*tlsRequired*")


@pytest.mark.requires("openssl")
@pytest.mark.parametrize(("options", "expected"), HANDSHAKES.values(), ids=HANDSHAKES)
def test_openssl_negotiates_tls(cluster, options, expected):
    command = ["openssl", "s_client", "-connect", cluster.endpoints[0], "-CAfile", cluster.tls.ca]
    command += ["-verify_return_error", "-alpn", *options.split()]
    assert_matches(output_of(*command, status=None, errors="replace"), expected)


@pytest.mark.requires("etcdctl")
def test_etcdctl_uses_tls(cluster):
    url = f"https://{cluster.endpoints[0]}"

    def ctl(*arguments):
        return output_of(*ETCDCTL, "--cacert", cluster.tls.ca, "--endpoints", url, *arguments)

    assert ctl("put", "greeting", "again") == "OK"
    assert ctl("get", "greeting") == "greeting\nagain"
    assert url in ctl("member", "list")
    assert ctl("endpoint", "health", "--cluster").count("is healthy") == 3


@pytest.mark.requires("redis-cli")
def test_redis_cli_uses_tls(cluster):
    plain = ["redis-cli", "-p", cluster.ports[0]]
    secure = [*plain, "--tls", "--cacert", cluster.tls.ca]
    assert output_of(*secure, "SET", "greeting", "hello") == "OK"
    assert output_of(*secure, "GET", "greeting") == "hello"
    assert "use rediss://" in output_of(*plain, "GET", "greeting", status=None)


@pytest.mark.requires("curl")
@pytest.mark.parametrize(
    ("version", "result"),
    [("TLSv1_3", ACCEPTED), ("TLSv1_2", WRONG_CERTIFICATE)],
    ids=["accepts-tls1.3", "rejects-tls1.2"],
)
def test_member_needs_newest_tls_version(cluster, version, result):
    """Greets a node as member 2."""
    status = json.loads(curl(cluster, f"https://{cluster.endpoints[0]}/v1/status"))
    context = ssl.create_default_context(cafile=cluster.tls.ca)
    context.load_cert_chain(cluster.tls.certificate, cluster.tls.key)
    context.maximum_version = ssl.TLSVersion[version]
    # Like an empty node, send the cluster ID instead of an identity.
    cluster_id = int(status["clusterId"], 16)
    hello = b"\x89ROOST\r\n" + struct.pack("<HHB3xQQQ", 1, 1, 2, cluster_id, 2, 0)
    plain = socket.create_connection(("127.0.0.1", cluster.ports[0]), timeout=120)
    with context.wrap_socket(plain, server_hostname="127.0.0.1") as connection:
        connection.sendall(hello + struct.pack("<I", crc32c(hello)))
        assert connection.makefile("rb").read(11)[10] == result
