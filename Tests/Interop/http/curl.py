"""Runs the curl examples in Docs/reference/HTTP.md against a local cluster.

Also validates the metrics and alerting rules with promtool.
"""

import contextlib
import re
import shutil
import subprocess
import sys
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

from local_cluster import Cluster
from node_processes import ROOT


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


def check_response(command, expected):
    result = subprocess.run(
        ["bash", "-c", command], text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    )
    assert result.returncode == 0, f"{command}: {result.returncode}, {result.stdout}"
    assert result.stdout, f"{command} produced no output"
    matches = expected is None or normalize(result.stdout) == normalize(expected)
    assert matches, f"{command}\nexpected:\n{expected}\ngot:\n{result.stdout}"


def check_stream(command, expected):
    """Checks that a stream begins with the expected lines, and then stays open."""
    with subprocess.Popen(
        ["bash", "-c", f"exec {command}"], text=True, stdout=subprocess.PIPE
    ) as curl:
        try:
            output = "".join(curl.stdout.readline() for _ in (expected or "\n").splitlines())
            assert output, f"{command} produced no output"
            matches = expected is None or normalize(output) == normalize(expected)
            assert matches, f"{command}\nexpected:\n{expected}\ngot:\n{output}"
            with contextlib.suppress(subprocess.TimeoutExpired):
                raise AssertionError(f"{command} exited with status {curl.wait(1)}")
        finally:
            curl.kill()


def check_examples(cluster):
    count = 0
    for commands, expected in examples():
        for command in commands:
            # The documented output comes from a follower.
            port = cluster.port(cluster.leader() % 3 + 1)
            line = command.replace("localhost:7401", f"localhost:{port}")
            line = line.replace("curl ", "curl -sS --max-time 120 ", 1)
            check = check_stream if " -N " in command else check_response
            check(line, expected)
            count += 1
    assert count > 20, f"expected more than 20 examples in HTTP.md, found {count}"
    return count


def check_metrics(cluster):
    """Validates each node's metrics and runs the alerting rule tests."""
    if not shutil.which("promtool"):
        sys.exit("promtool not found; run apt-get install prometheus")
    for node in (1, 2, 3):
        status, metrics = cluster.request("GET", "/metrics", node=node)
        assert status == 200
        result = subprocess.run(
            ["promtool", "check", "metrics"], input=metrics, capture_output=True
        )
        output = (result.stdout + result.stderr).decode()
        assert result.returncode == 0 and not output, f"/metrics of node {node}: {output}"
    # Read the names from the source, because some metrics are exported only by the leader or only
    # when a backup or certificate exists.
    names = set(
        re.findall(r'"(roost_\w+)"', (ROOT / "Sources/API/Reports/MetricsPage.swift").read_text())
    )
    for file in ("alerts.yml", "grafana.json"):
        used = set(re.findall(r"\broost_\w+", (ROOT / "Docs/deploy" / file).read_text()))
        unknown = {
            name for name in used if not {name, re.sub("_(bucket|sum|count)$", "", name)} & names
        }
        assert not unknown, f"{file} references unknown metrics: {unknown}"
    for args in (
        ["check", "rules", "Docs/deploy/alerts.yml"],
        ["test", "rules", "Tests/Interop/deploy/alerts_test.yml"],
    ):
        result = subprocess.run(["promtool", *args], cwd=ROOT, text=True, capture_output=True)
        assert result.returncode == 0, result.stdout + result.stderr
    return len(names)


if __name__ == "__main__":
    with Cluster() as cluster:
        command_count = check_examples(cluster)
        family_count = check_metrics(cluster)
    print(f"curl: {command_count} examples and {family_count} metric families passed")
