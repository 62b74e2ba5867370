"""Runs the curl examples in Docs/reference/HTTP.md, and validates the metrics that it describes."""

import re
import shlex
import subprocess

import pytest

from support.node_processes import ENVIRONMENT, ROOT
from support.programs import run


def examples():
    """Yields the commands in each `sh` block and the `text` block right after it, if any."""
    parts = (ROOT / "Docs/reference/HTTP.md").read_text().split("```")
    for index in range(1, len(parts), 2):
        if parts[index].startswith("sh\n"):
            next_block = (
                parts[index + 2] if parts[index + 1] == "\n" and index + 2 < len(parts) else ""
            )
            yield (
                parts[index][3:].splitlines(),
                next_block[5:] if next_block.startswith("text\n") else None,
            )


def normalize(text):
    """Masks numbers and time units, which vary between runs. HTTPPageTests checks exact values."""
    return re.sub(r"[\d.]+( (ms|s|min|h|d)\b)?", "0", text.strip())


def check_output(command, output, expected):
    assert output, f"{command} produced no output"
    if expected is not None:
        assert normalize(output) == normalize(expected), command


def check_response(command, expected):
    check_output(command, run("bash", "-c", command, timeout=None), expected)


def check_stream(command, expected):
    """Checks that a stream begins with the expected lines, and then stays open."""
    with subprocess.Popen(
        ["bash", "-c", f"exec {command}"], env=ENVIRONMENT, text=True, stdout=subprocess.PIPE
    ) as curl:
        try:
            output = "".join(curl.stdout.readline() for _ in (expected or "\n").splitlines())
            check_output(command, output, expected)
            with pytest.raises(subprocess.TimeoutExpired):
                curl.wait(1)
        finally:
            curl.kill()


def curl_command(access):
    command = ["curl", "-sS", "--max-time", "120"]
    if access.ca:
        command += ["--cacert", str(access.ca)]
    for name, value in access.headers.items():
        command += ["-H", f"{name}: {value}"]
    return shlex.join(command)


@pytest.mark.requires("curl", "promtool")
def test_curl_examples_match_reference_and_leave_valid_metrics(nodes):
    count = 0
    for commands, expected in examples():
        for command in commands:
            # The documented output comes from a follower.
            access = nodes.direct_access(nodes.follower())
            line = command.replace("localhost:7401", access.url)
            line = line.replace("curl ", f"{curl_command(access)} ", 1)
            check = check_stream if " -N " in command else check_response
            # A single node has no follower, and a leader's readiness has other details.
            is_comparable = len(nodes.endpoints) > 1 or not command.endswith("/readyz")
            check(line, expected if is_comparable else None)
            count += 1
    assert count > 20, f"expected more than 20 examples in HTTP.md, found {count}"

    # A node omits the metrics for which it has no data, so they are checked after the examples.
    for index in range(len(nodes.endpoints)):
        status, metrics = nodes.direct_access(index).request("GET", "/metrics")
        assert status == 200
        assert run("promtool", "check", "metrics", input=metrics.decode()) == ""


@pytest.mark.parametrize("file", ["alerts.yml", "grafana.json"])
def test_monitoring_file_uses_only_known_metrics(file):
    # Read the names from the source, because some metrics are exported only by the leader or only
    # when a backup or certificate exists.
    names = set(
        re.findall(r'"(roost_\w+)"', (ROOT / "Sources/API/Reports/MetricsPage.swift").read_text())
    )
    used = set(re.findall(r"\broost_\w+", (ROOT / "Docs/deploy" / file).read_text()))
    unknown = {
        name for name in used if not {name, re.sub("_(bucket|sum|count)$", "", name)} & names
    }
    assert not unknown


@pytest.mark.requires("promtool")
def test_alerting_rules_are_valid_and_pass_their_tests():
    run("promtool", "check", "rules", ROOT / "Docs/deploy/alerts.yml")
    run("promtool", "test", "rules", ROOT / "Tests/System/operations/deploy/alerts_test.yml")
