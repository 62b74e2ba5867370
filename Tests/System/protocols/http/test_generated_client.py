"""Generates a client from the OpenAPI document that a node serves, and calls the API with it."""

import importlib
import importlib.util
import io
import sys

import pytest

from support.programs import run

pytestmark = [pytest.mark.nightly, pytest.mark.python("openapi")]


@pytest.fixture
def generated(access, tmp_path):
    """The generated package. The generator must not skip any part of the API."""
    status, document = access.request("GET", "/v1/openapi.json")
    assert status == 200
    (tmp_path / "openapi.json").write_bytes(document)
    (tmp_path / "generator.yml").write_text("post_hooks: []\n")
    options = "--path openapi.json --meta none --output-path generated --config generator.yml"
    generate = [sys.executable, "-m", "openapi_python_client", "generate", "--fail-on-warning"]
    run(*generate, *options.split(), cwd=tmp_path)
    spec = importlib.util.spec_from_file_location("generated", tmp_path / "generated/__init__.py")
    package = sys.modules["generated"] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(package)
    for name in "models", "types":
        importlib.import_module(f"generated.{name}")
    yield package
    for name in [name for name in sys.modules if name.split(".")[0] == "generated"]:
        del sys.modules[name]


@pytest.fixture
def call(access, generated):
    """A function that calls an operation by its name."""
    options = {"headers": access.headers, "verify_ssl": access.tls or True}
    with generated.Client(access.url, httpx_args={"trust_env": False}, **options) as client:

        def call(name, *arguments, **options):
            operation = importlib.import_module(f"generated.api.default.{name}")
            return operation.sync(*arguments, client=client, **options)

        yield call


def test_generated_client_reads_and_writes_keys(call, generated):
    models, types = generated.models, generated.types
    key = "config/a b?%é"
    revision = call("put_key", key, body=types.File(io.BytesIO(b"on"))).revision
    call("put_key", "config/blob", body=types.File(io.BytesIO(b"\xff")))
    assert call("get_key", key).payload.read() == b"on"
    entry = call("get_entry", key)
    assert (entry.key, entry.value, entry.revision) == (key, "on", revision)
    assert call("get_entry", "missing").code == "keyNotFound"
    page = call("list_keys", prefix="config/", values=True)
    assert [entry.value for entry in page.keys] == ["on", models.Base64Bytes("/w==")]
    assert [(group.prefix, group.key_count) for group in call("list_tree").prefixes] == [
        ("config/", 2)
    ]
    assert call("delete_key", key).deleted_count == 1


def test_generated_client_runs_transaction(call, generated):
    models = generated.models
    op = models.OperationOp
    transaction = models.Transaction(
        if_=[models.Condition(models.ConditionCheck.ABSENT, key="count")],
        then=[models.Operation(op.INCREMENT, key="count", amount=2)],
        else_=[models.Operation(op.GET, key="count")],
    )
    first, second = (call("transact", body=transaction) for _ in range(2))
    assert first.succeeded and first.results[0].number == 2
    assert not second.succeeded and second.results[0].entry.value == "2"


def test_generated_client_fences_writes_with_lock(call, generated):
    types = generated.types

    def write():
        return call("put_key", "a", body=types.File(io.BytesIO(b"1")), lock="a/b", fence=fence)

    fence = call("acquire_lock", "a/b", ttl="1h").fence
    assert call("acquire_lock", "a/b").code == "lockBusy"
    assert call("renew_lock", "a/b", fence=fence).renewed and write().version == 1
    assert call("release_lock", "a/b", fence=fence).released and write().code == "fenced"


def test_generated_client_reads_status_and_accepts_new_values(call, generated, nodes):
    leader, status = nodes.leader(), call("get_status").to_dict()
    assert status["nodes"][leader]["role"] == "leader"
    # A later release may add values.
    status["nodes"][0].update(role="newRole", fault="newCode")
    future = generated.models.Status.from_dict({**status, "state": "newState"})
    assert future.nodes[0].fault == "newCode"
