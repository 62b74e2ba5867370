"""Generates a client from the OpenAPI document that a node serves, and tests it against the node.

Run it with a Python that has openapi-python-client.

usage: python3 Tests/Interop/http/generated_client.py [--bin DIRECTORY]
"""

import argparse
import io
import subprocess
import sys
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

from node_processes import BIN, RoostCluster


def generate(url, directory):
    """Generates the package `generated`, and fails if the generator skips any part of the API."""
    (directory / "generator.yml").write_text("post_hooks: []\n")
    subprocess.run(
        [
            sys.executable,
            "-m",
            "openapi_python_client",
            "generate",
            "--url",
            f"{url}/v1/openapi.json",
            "--meta",
            "none",
            "--output-path",
            "generated",
            "--config",
            "generator.yml",
            "--fail-on-warning",
        ],
        cwd=directory,
        check=True,
    )
    sys.path.insert(0, str(directory))


def check_keys(call, api, models, types):
    key = "config/a b?%é"
    revision = call(api.put_key, key, body=types.File(io.BytesIO(b"on"))).revision
    call(api.put_key, "config/blob", body=types.File(io.BytesIO(b"\xff")))
    assert call(api.get_key, key).payload.read() == b"on"
    entry = call(api.get_entry, key)
    assert (entry.key, entry.value, entry.revision) == (key, "on", revision)
    assert call(api.get_entry, "missing").code == "keyNotFound"
    page = call(api.list_keys, prefix="config/", values=True)
    assert [entry.value for entry in page.keys] == ["on", models.Base64Bytes("/w==")]
    assert [(group.prefix, group.key_count) for group in call(api.list_tree).prefixes] == [
        ("config/", 2)
    ]
    assert call(api.delete_key, key).deleted_count == 1


def check_transaction(call, api, models):
    op = models.OperationOp
    transaction = models.Transaction(
        if_=[models.Condition(models.ConditionCheck.ABSENT, key="count")],
        then=[models.Operation(op.INCREMENT, key="count", amount=2)],
        else_=[models.Operation(op.GET, key="count")],
    )
    first, second = (call(api.transact, body=transaction) for _ in range(2))
    assert first.succeeded and first.results[0].number == 2
    assert not second.succeeded and second.results[0].entry.value == "2"


def check_lock(call, api, types):
    def write():
        return call(api.put_key, "a", body=types.File(io.BytesIO(b"1")), lock="a/b", fence=fence)

    fence = call(api.acquire_lock, "a/b", ttl="1h").fence
    assert call(api.acquire_lock, "a/b").code == "lockBusy"
    assert call(api.renew_lock, "a/b", fence=fence).renewed and write().version == 1
    assert call(api.release_lock, "a/b", fence=fence).released and write().code == "fenced"


def check_client(url):
    from generated import Client, models, types
    from generated.api import default as api
    from generated.api.default import (  # noqa: F401
        acquire_lock,
        delete_key,
        get_entry,
        get_key,
        get_status,
        list_keys,
        list_tree,
        put_key,
        release_lock,
        renew_lock,
        transact,
    )

    with Client(url, httpx_args={"trust_env": False}) as client:

        def call(operation, *arguments, **options):
            return operation.sync(*arguments, client=client, **options)

        check_keys(call, api, models, types)
        check_transaction(call, api, models)
        check_lock(call, api, types)
        status = call(api.get_status).to_dict()
        assert status["nodes"][0]["role"] == "leader"
        # A later release may add values.
        status["nodes"][0].update(role="newRole", fault="newCode")
        assert models.Status.from_dict({**status, "state": "newState"}).nodes[0].fault == "newCode"


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", default=BIN)
    with RoostCluster(1, bin_dir=parser.parse_args().bin) as nodes:
        url = f"http://{nodes.endpoints[0]}"
        generate(url, nodes.home)
        check_client(url)
    print("generated-client: passed")
