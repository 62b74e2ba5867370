"""Tests how the client combines its arguments, the environment, and the saved clusters."""

from unittest import mock

import pytest
import roost

# The variables, the options, and the resulting addresses, CA, token file, and timeout.
SETTINGS = {
    "current_cluster": ({}, {}, ("a:1,b:1", "/ca", "HOME/tokens/live", 30)),
    "named_cluster": ({"CLUSTER": "dev", "TIMEOUT": "1.5m"}, {}, ("d:1", None, None, 90)),
    "escaped_path": ({"CLUSTER": "spaced"}, {}, ("s:1", "/my ca%20", None, 30)),
    "saved_url": ({"ENDPOINTS": "http://B:1/"}, {}, ("b:1", "/ca", "HOME/tokens/live", 30)),
    "unsaved_endpoint": ({"ENDPOINTS": "b:1,x"}, {}, ("b:1,x:7401", None, None, 30)),
    "cluster_argument": ({"ENDPOINTS": "x"}, {"cluster": "dev"}, ("d:1", None, None, 30)),
    "ipv6_and_unix": ({"ENDPOINTS": "[::1], unix:/s"}, {}, ("[::1]:7401,unix:/s", None, None, 30)),
    "credential_variables": (
        {"TLS_CA": "/c", "TOKEN_FILE": "/t"},
        {"endpoints": ["a:1"]},
        ("a:1", "/c", "/t", 30),
    ),
    "certificate_argument": ({}, {"certificate": "/c", "key": "/k"}, ("a:1,b:1", "/ca", None, 30)),
}
INVALID_VARIABLES = {
    "missing_cluster": {"CLUSTER": "missing"},
    "endpoints_of_other_cluster": {"CLUSTER": "dev", "ENDPOINTS": "a:1"},
    "empty_endpoints": {"ENDPOINTS": ""},
    "https_without_ca": {"ENDPOINTS": "https://x"},
    "malformed_timeout": {"TIMEOUT": "soon"},
    "empty_token_file": {"TOKEN_FILE": ""},
}


@pytest.fixture
def resolve(roost_home, monkeypatch):
    (roost_home / "clusters").write_text(
        "# Saved\n  dev d:1\n* live a:1,b:1 tls-ca=/ca\n  spaced s:1 tls-ca=/my%20ca%2520\n"
    )
    (roost_home / "tokens").mkdir()
    (roost_home / "tokens/live").touch()

    def resolve(variables, **options):
        for name, value in variables.items():
            monkeypatch.setenv(f"ROOST_{name}", value)
        with mock.patch("roost._client.Transport") as made:
            roost.Client(**options)
        (addresses, tls, token_file), _, timeout = made.call_args.args
        token_file = token_file and token_file.replace(str(roost_home), "HOME")
        return ",".join(map(str, addresses)), tls and tls.ca, token_file, timeout

    return resolve


@pytest.mark.parametrize("variables, options, expected", SETTINGS.values(), ids=SETTINGS)
def test_resolves_settings(resolve, variables, options, expected):
    assert resolve(variables, **options) == expected


@pytest.mark.parametrize("variables", INVALID_VARIABLES.values(), ids=INVALID_VARIABLES)
def test_rejects_invalid_variables(resolve, variables):
    with pytest.raises(ValueError):
        resolve(variables)


def test_refuses_to_send_token_without_tls():
    with pytest.raises(ValueError):
        roost.Client("remote", token="secret")


def test_rejects_empty_token():
    with pytest.raises(ValueError):
        roost.Client("localhost", token="")
