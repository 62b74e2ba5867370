"""Tests a node against the OpenAPI document that it serves, using schemathesis.

Run it with a Python that has schemathesis. Without --examples, it runs a short, seeded test.

usage: python3 Tests/Interop/http/openapi.py [--bin DIRECTORY] [--examples COUNT]
"""

import argparse
import json
import subprocess
import sys
import urllib.request
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

import jsonschema_rs

from node_processes import BIN, RoostCluster

CONFIG = """
[checks]
negative_data_rejection.expected-statuses = [400, 401, 404, 405, 413, 422, 431]
positive_data_acceptance.expected-statuses = ["2xx", 304, 404, 409, 410, 412, 422]
# Auth is off, so the server accepts any token.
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
include-operation-id = ["listLeases", "listSessions", "renewLock", "releaseLock"]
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


def check_populated_responses(url):
    """Validates the responses that generated requests rarely reach, including a watch event."""
    document = json.load(urllib.request.urlopen(f"{url}/v1/openapi.json"))

    def validate(value, schema):
        jsonschema_rs.validate({**schema, "components": document["components"]}, value)

    def call(method, template, path, body=None):
        request = urllib.request.Request(url + path, body, method=method)
        value = json.load(urllib.request.urlopen(request))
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
    watch = f"{url}/v1/watch?prefix=a/&startRevision={revision}"
    with urllib.request.urlopen(watch, timeout=120) as stream:
        event = next(line for line in stream if line.startswith(b"data: "))
    validate(json.loads(event[6:]), {"$ref": "#/components/schemas/Change"})


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", default=BIN)
    parser.add_argument("--examples", type=int)
    arguments = parser.parse_args()
    options = ["--phases", "examples,fuzzing", "--max-examples", "5", "--seed", "1"]
    if arguments.examples:
        options = ["--max-examples", str(arguments.examples)]
    with RoostCluster(1, bin_dir=arguments.bin) as nodes:
        url = f"http://{nodes.endpoints[0]}"
        check_populated_responses(url)
        (nodes.home / "schemathesis.toml").write_text(CONFIG)
        subprocess.run(
            [
                sys.executable,
                "-m",
                "schemathesis.cli",
                "run",
                f"{url}/v1/openapi.json",
                *options,
                "--suppress-health-check",
                "all",
                "--request-timeout",
                "120",
            ],
            cwd=nodes.home,
            check=True,
        )
        nodes.check_running()
