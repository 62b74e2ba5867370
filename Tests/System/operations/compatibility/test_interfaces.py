"""Checks the commands, options, HTTP schema, and metrics against Tests/Compatibility/Interfaces.

Tests/Lint/docc.sh checks the Swift API.
"""

import contextlib
import json
import re
import subprocess

import pytest

from support import frozen
from support.node_processes import BIN, ROOT, STABLE_LEADER, RoostCluster, wait_until


def output(program, *arguments):
    result = subprocess.run([BIN / program, *arguments], text=True, check=True, capture_output=True)
    return result.stdout + result.stderr


def options(name, text):
    """Yields the options, their choices, and the exit codes in a help text."""
    pattern = r"^  (?:(-\w), )?(--[a-z-]+)(?: ([a-z|]+))?"
    for short, long, choices in re.findall(pattern, text, re.MULTILINE):
        yield from (f"{name} {option}" for option in (short, long) if option)
        yield from (f"{name} {long} {choice}" for choice in choices.split("|") if choice)
    for code, meaning in re.findall(r"  (\d+)  +([a-zA-Z].*?)(?=  |$)", text, re.MULTILINE):
        yield f"{name} exits with {code}: {meaning}"
    for sentence in re.findall(r"\bexits? with [^.]*", " ".join(text.split()), re.IGNORECASE):
        for code in re.findall(r"(?:with|or) (\d+)\b", sentence):
            yield f"{name} exits with {code}"


def operands(name, text):
    """Yields the position of each operand in a command's first usage line."""
    words = re.findall(r"(\[?)(?:-- )?([A-Z]+)", text.partition("\n")[0])
    for position, (bracket, operand) in enumerate(words, 1):
        yield f"{name} operand {position} is {operand}, {'optional' if bracket else 'required'}"


def kvctl_commands(words=()):
    """Yields each command as the help describes it, except for the load generator."""
    name = " ".join(("kvctl", *words))
    text = output("kvctl", "help", *words)
    yield name
    if not words:
        verbs = re.findall(r"^  ([a-z]+)  +[A-Z]", text.partition("\nOptions")[0], re.MULTILINE)
    else:
        verbs = re.findall(rf"^usage: {name} ([a-z][a-z-]*)(?= |$)", text, re.MULTILINE)
    # The page of a noun repeats the options of its verbs.
    if not (words and verbs):
        yield from options(name, text)
    if not verbs:
        yield from operands(name, text)
    for verb in sorted(set(verbs) - {"workload"}):
        yield from kvctl_commands((*words, verb))


def schema_lines(path, schema, is_input, document, parents=()):
    """Yields the type and the values of every field. An input also lists its required fields."""
    if "$ref" in schema:
        if schema["$ref"] not in parents:
            parents += (schema["$ref"],)
            yield from schema_lines(path, resolve(schema, document), is_input, document, parents)
        return
    if "type" in schema:
        yield f"{path}: {json.dumps(schema['type'])}".replace('"', "")
    for keyword in ("enum", "x-extensible-enum"):
        yield from (f"{path} = {value}" for value in schema.get(keyword, []))
    children = [(f"{path}.{name}", child) for name, child in schema.get("properties", {}).items()]
    children += [
        (path, child) for key in ("allOf", "anyOf", "oneOf") for child in schema.get(key, [])
    ]
    children += [(path + "[]", schema["items"])] if "items" in schema else []
    for child_path, child in children:
        yield from schema_lines(child_path, child, is_input, document, parents)
    required = sorted(schema.get("required", []))
    if is_input and "properties" in schema:
        yield f"{path} requires {' '.join(required) or 'nothing'}"
    elif not is_input:
        yield from (f"{path}.{name} is always present" for name in required)


def resolve(value, document):
    for part in value["$ref"].split("/")[1:] if "$ref" in value else ():
        document = document[part]
    return document if "$ref" in value else value


def http_schema(document):
    """Yields every operation, and every field of the schemas that it refers to."""
    # OpenAPI can't refer to the payload of an event stream.
    schemas = {("Change", False): {"$ref": "#/components/schemas/Change"}}

    def body(name, content, is_input):
        for media_type, media in content.items():
            schema = media.get("schema", {})
            yield f"{name} {media_type} {schema.get('$ref', '').split('/')[-1]}".rstrip()
            label = schema["$ref"].split("/")[-1] if "$ref" in schema else name
            schemas[label, is_input] = schema

    for path, item in document["paths"].items():
        for method in set(item) & {"get", "put", "post", "delete"}:
            name, operation = f"{method.upper()} {path}", item[method]
            parameters = [
                resolve(parameter, document)
                for parameter in item.get("parameters", []) + operation.get("parameters", [])
            ]
            required = sorted(
                parameter["name"] for parameter in parameters if parameter.get("required")
            )
            requirements = " ".join(required) or "nothing"
            yield f"{name} is {operation['operationId']}, and requires {requirements}"
            for parameter in parameters:
                label = f"{name} {parameter['in']} {parameter['name']}"
                yield from schema_lines(label, parameter["schema"], True, document)
            request = resolve(operation.get("requestBody", {}), document)
            if request and not request.get("required"):
                yield f"{name} request is optional"
            yield from body(f"{name} request", request.get("content", {}), True)
            for status, response in operation["responses"].items():
                label = "error" if status == "default" else f"{name} {status}"
                response = resolve(response, document)
                yield label
                yield from (f"{label} header {header}" for header in response.get("headers", {}))
                yield from body(label, response.get("content", {}), False)
    for (name, is_input), schema in schemas.items():
        yield from schema_lines(name, schema, is_input, document)


def metrics(text):
    """Yields each metric's type and labels, with the values of those that have a fixed set."""
    yield from re.findall(r"^# TYPE (.*)", text, re.MULTILINE)
    for name, labels in re.findall(r"^(\w+)\{(.*)\}", text, re.MULTILINE):
        for label, value in re.findall(r'(\w+)="(.*?)"', labels):
            varies = label in ("le", "member", "grpc_code") or name in (
                "roost_info",
                "etcd_server_version",
            )
            yield f"{name} {label}" + ("" if varies else f"={value}")


def fetch(cluster, path):
    with contextlib.closing(cluster.http_connection(cluster.leader())) as connection:
        connection.request("GET", path)
        return connection.getresponse().read().decode()


def check_frozen(name, lines):
    __tracebackhide__ = True
    if problems := frozen.compare(name, lines):
        pytest.fail("\n".join(problems))


@pytest.fixture(scope="module")
def cluster():
    # Only a leader with TLS, peers, and a snapshot has every metric.
    flags = [*STABLE_LEADER, "--snapshot-threshold", "1MiB"]
    with RoostCluster(2, flags, is_secure=True) as cluster:
        yield cluster


def test_kvctl_commands_are_frozen():
    reference = re.sub("<!--.*?-->", "", (ROOT / "Docs/reference/KVCTL.md").read_text(), flags=re.S)
    variables = re.findall(r"\bROOST_[A-Z_]*[A-Z]", reference)
    check_frozen("kvctl", {*kvctl_commands(), *variables} - {"kvctl init --salvage"})


def test_kvd_options_are_frozen():
    lines = set(options("kvd", output("kvd", "--help")))
    check_frozen("kvd", lines - {"kvd --fault-file", "kvd --salvage"})


def test_metrics_are_frozen(cluster):
    def page_with_snapshot():
        cluster.kvctl("put", "filler", "x" * 100_000)
        page = fetch(cluster, "/metrics")
        return "roost_last_snapshot" in page and "roost_certificate" in page and page

    check_frozen("metrics", metrics(wait_until(page_with_snapshot, "a snapshot")))


def test_http_schema_is_frozen(cluster):
    check_frozen("http", http_schema(json.loads(fetch(cluster, "/v1/openapi.json"))))
