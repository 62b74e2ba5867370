"""Prepares and inspects the cluster's data through the HTTP API."""

import json
from urllib.parse import quote

# Key names that attempt script injection, text spoofing, or path traversal.
MALICIOUS_KEYS = [
    "<img src=x onerror=\"document.title='owned'\">",
    "</script><script>document.title='owned'</script>",
    "a\"'><svg onload=document.title='owned'>",
    "javascript:document.title='owned'",
    "bidi \u202e txet\u0007\n",
    "%2e%2e/../?list#x",
]


def call(access, method, path, body=None):
    """Sends a request that must succeed, and returns its JSON response."""
    status, response = access.request(method, path, body)
    assert status == 200, f"{method} {path}: {response}"
    return json.loads(response)


def put(access, key, value):
    """Stores a value under a key, which may contain arbitrary bytes."""
    return call(access, "PUT", "/v1/keys/" + quote(key), value)


def read(access, key):
    """Returns a key's value, or None if it doesn't exist."""
    status, body = access.request("GET", "/v1/keys/" + quote(key))
    assert status in (200, 404), body
    return body if status == 200 else None


def describe(access, key):
    return call(access, "GET", f"/v1/entries/{quote(key)}")


def put_sample_keys(access):
    for name in ("ada", "grace", "linus", "margaret"):
        put(access, f"users/{name}", json.dumps({"name": name, "plan": "team", "seats": len(name)}))
    for key in ("features/search", "limits/rate", "limits/upload", "database", "region"):
        put(access, "config/" + key, "on")


def take_native_locks(access):
    for lock, label in (
        ("deploy", "ci-runner-4"),
        ("billing/close", "billing-7c9f"),
        MALICIOUS_KEYS[:2],
    ):
        call(access, "POST", f"/v1/locks/{quote(lock)}?ttl=1h&label={quote(label)}")
