"""Tests a cluster against the OpenAPI document that it serves, using schemathesis."""

import contextlib
import json
import sys

import pytest

from support.programs import run_program

with contextlib.suppress(ImportError):
    import jsonschema_rs

pytestmark = [pytest.mark.nightly, pytest.mark.python("openapi")]

CONFIG = """
[checks]
negative_data_rejection.expected-statuses = [400, 401, 404, 405, 413, 422, 431]
positive_data_acceptance.expected-statuses = ["2xx", 304, 404, 409, 410, 412, 422]
# If auth is off, the server accepts any token.
ignored_auth.enabled = false
# A released lock can still be inspected and acquired, and deleting a missing key succeeds.
use_after_free.enabled = false
# A short lease may expire before the next request.
ensure_resource_availability.enabled = false

# Event streams don't end.
[[operations]]
include-path-regex = "^/v1/(watch|live)$"
enabled = false

# A schema can't express parameters or fields that require or exclude each other.
[[operations]]
include-operation-id = ["putKey", "deleteKey", "transact", "acquireLock"]
checks.positive_data_acceptance.enabled = false

# The pattern of an ID also matches 20-digit numbers that exceed 64 bits.
[[operations]]
include-operation-id = ["listLeases", "listSessions", "renewLock", "releaseLock", "releaseHolders"]
checks.positive_data_acceptance.enabled = false

# A schema limits characters, and the server limits bytes.
[[operations]]
include-operation-id = "listTree"
parameters = { "query.delimiter" = "/" }

# Like etcd's probes, these ignore unknown parameters.
[[operations]]
include-path-regex = "^/(livez|readyz|health)"
checks.negative_data_rejection.enabled = false

# A request for a lock that is held would wait.
[[operations]]
include-operation-id = "acquireLock"
parameters = { "query.wait" = "0", "query.ttl" = "30s" }

[[operations]]
include-operation-id = "grantLease"
parameters = { "query.ttl" = "30s" }
"""


def check_populated_responses(access):
    """Validates the responses that generated requests rarely reach, including a watch event."""

    def fetch(method, path, body=None):
        status, response = access.request(method, path, body)
        assert status == 200, response
        return json.loads(response)

    document = fetch("GET", "/v1/openapi.json")

    def validate(value, schema):
        jsonschema_rs.validate({**schema, "components": document["components"]}, value)

    def call(method, template, path, body=None):
        value = fetch(method, path, body)
        content = document["paths"][template][method.lower()]["responses"]["200"]["content"]
        validate(value, content["application/json"]["schema"])
        return value

    lease = call("POST", "/v1/leases", "/v1/leases?ttl=1h")["lease"]
    revision = call("PUT", "/v1/keys/{key}", f"/v1/keys/a/%FF?lease={lease}", b"\xff")["revision"]
    call("GET", "/v1/entries/{key}", "/v1/entries/a/%FF")
    call("GET", "/v1/keys", "/v1/keys?prefix=a/&values")
    call("GET", "/v1/tree", "/v1/tree?prefix=a")
    for method in ("GET", "PUT"):
        call(method, "/v1/leases/{id}", f"/v1/leases/{lease}")
    fence = call("POST", "/v1/locks/{name}", "/v1/locks/a?permits=1/2&ttl=1h")["fence"]
    call("GET", "/v1/locks", "/v1/locks")
    for method in ("PUT", "DELETE"):
        call(method, "/v1/locks/{name}", f"/v1/locks/a?fence={fence}")
    with contextlib.closing(access.http_connection()) as connection:
        watch = f"/v1/watch?prefix=a/&startRevision={revision}"
        connection.request("GET", watch, headers=access.headers)
        event = next(line for line in connection.getresponse() if line.startswith(b"data: "))
    validate(json.loads(event[6:]), {"$ref": "#/components/schemas/Change"})


def test_populated_responses_match_openapi_document(access):
    check_populated_responses(access)


def test_schemathesis_finds_no_deviation_from_openapi_document(nodes, choose_seed, tmp_path):
    # Some operations are only for admins.
    access = nodes.privileged_access("admin")
    # Give the listings something to return.
    check_populated_responses(access)
    (tmp_path / "schemathesis.toml").write_text(CONFIG)
    command = [sys.executable, "-m", "schemathesis.cli", "run", f"{access.url}/v1/openapi.json"]
    command += ["--max-examples", 100, "--seed", choose_seed()]
    command += ["--suppress-health-check", "all", "--request-timeout", 120]
    if access.ca:
        command += ["--tls-verify", access.ca]
    for name, value in access.headers.items():
        command += ["--header", f"{name}: {value}"]
    run_program(*command, cwd=tmp_path)
    nodes.check_running()
