"""Tests tokens, permissions, and client certificates."""

import contextlib
import http.client
import socket
import ssl

import pytest
import roost

from support.node_processes import RoostCluster, wait_until
from support.programs import run

from .helpers import KVD_FLAGS, connect, raises_code

pytestmark = pytest.mark.kvd_flags(*KVD_FLAGS)


def test_watch_and_writes_survive_token_rotation(nodes):
    access = nodes.user_access("rotating", "write app/")
    path = access.token_file
    path.write_text(nodes.kvctl("token", "create", "rotating", "--label", "old"))
    with connect(access) as client:
        changes = client.watch("app/rotated")
        path.write_text("")
        assert client.put("app/rotated", "1") == next(changes).revision
        path.write_text(nodes.kvctl("token", "create", "rotating", "--label", "new"))
        nodes.kvctl("token", "revoke", "rotating", "old", "--yes")
        assert client.put("app/rotated", "2") == next(changes).revision


def test_permission_denial_keeps_reason(nodes):
    with connect(nodes.user_access("limited", "write app/", "lock app/")) as client:
        for action in (lambda: client.put("other", "1"), lambda: next(client.watch("other"))):
            with raises_code("permissionDenied") as raised:
                action()
            assert "user 'limited' lacks" in str(raised.value)


@pytest.fixture(scope="module")
def strict_nodes():
    """A cluster that requires client certificates."""
    with RoostCluster(flags=KVD_FLAGS, is_secure=True) as nodes:
        yield nodes


@pytest.fixture(scope="module")
def options(strict_nodes):
    """The token of an ordinary user, and a certificate that belongs to no user."""
    strict_nodes.kvctl("setup", "--client", "nobody")
    token_file = strict_nodes.home / "token"
    token_file.touch(0o600)
    token_file.write_text(strict_nodes.add_user("app", "write app/", "lock app/"))
    return {
        "token_file": token_file,
        "ca": strict_nodes.setup / "ca.pem",
        "certificate": strict_nodes.setup / "clients/nobody.pem",
        "key": strict_nodes.setup / "clients/nobody.key",
    }


def test_admin_socket_needs_no_credentials(strict_nodes):
    with roost.Client(f"unix:{strict_nodes.data(0)}/admin.socket") as client:
        assert client.put("other", "1") == client.get("other").revision


def test_token_overrides_client_certificate(strict_nodes, options):
    with roost.Client(strict_nodes.endpoints, **options) as client:
        changes = client.watch("app/signed")
        with client.lock("app/signed", ttl=600) as lock:
            assert client.put("app/signed", "1", lock=lock) == next(changes).revision
        with raises_code("permissionDenied") as raised:
            client.put("other", "1")
        assert "user 'app' lacks" in str(raised.value)


def test_certificate_of_unknown_user_keeps_reason(strict_nodes, options):
    with roost.Client(strict_nodes.endpoints, **{**options, "token_file": None}) as stranger:
        with raises_code("notAuthenticated") as raised:
            stranger.get("a")
    assert "user 'nobody'" in str(raised.value)


@pytest.mark.requires("openssl")
@pytest.mark.parametrize("size", [1, 1 << 20])
def test_rejected_certificate_is_final_and_has_no_effect(strict_nodes, options, size, tmp_path):
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=app"
    run(*command.split(), "-keyout", "bad.key", "-out", "bad.pem", cwd=tmp_path)
    untrusted = {"certificate": tmp_path / "bad.pem", "key": tmp_path / "bad.key"}
    with roost.Client(strict_nodes.endpoints, **{**options, **untrusted}) as client:
        with raises_code("certificateRejected") as raised:
            client.put("app/rejected", b"x" * size)
    assert not raised.value.may_have_happened


def test_rejected_body_is_final_and_has_no_effect(limited_access):
    with connect(limited_access) as client, raises_code("tooLarge") as raised:
        client.put("app/rejected", b"x" * (8 << 20))
    assert not raised.value.may_have_happened


def test_client_without_certificate_reaches_only_probes(strict_nodes, options):
    """A token doesn't replace the certificate."""
    context = ssl.create_default_context(cafile=options["ca"])
    host, port = strict_nodes.endpoints[0].split(":")
    token = options["token_file"].read_text().strip()

    def status(path, name):
        connection = http.client.HTTPSConnection(host, port, context=context, timeout=60)
        with contextlib.closing(connection):
            headers = {"Host": name, "Authorization": f"Bearer {token}"}
            connection.request("GET", path, headers=headers)
            return connection.getresponse().status

    assert status("/livez", "any.example") == 200
    wait_until(lambda: status("/readyz", "any.example") == 200, "readiness")
    for path in ("/", "/health", "/metrics", "/v1/keys/app/count", "/v3/kv/range"):
        assert status(path, host) == 403, path
    with context.wrap_socket(socket.create_connection((host, port)), server_hostname=host) as redis:
        redis.sendall(b"PING\r\n")
        assert redis.recv(100) == b"-ERR client certificate required\r\n"
    context.load_cert_chain(options["certificate"], options["key"])
    for name, expected in (("roost.example", 404), (socket.gethostname(), 404), ("evil.test", 403)):
        assert status("/v1/keys/app/missing", name) == expected, name
