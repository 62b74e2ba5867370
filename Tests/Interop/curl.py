"""Types what Docs/reference/HTTP.md tells its reader to type, with the real curl on a real cluster, and has Prometheus' own tool judge
metrics, alerts and their tests: python3 Tests/Interop/curl.py [debug|release]"""

import json
import re
import shutil
import subprocess
import sys

from local_cluster import ROOT, Cluster


def examples():
    """Each fence marked `sh`, with the one marked `text` that follows at once."""
    parts = (ROOT / "Docs/reference/HTTP.md").read_text().split("```")
    for place in range(1, len(parts), 2):
        if parts[place].startswith("sh\n"):
            answer = parts[place + 2] if parts[place + 1] == "\n" and place + 2 < len(parts) else ""
            yield parts[place][3:].splitlines(), answer[5:] if answer.startswith("text\n") else None


def shape(text):
    """A text without what differs from run to run: numbers and units of time. HTTPPageTests compares every digit."""
    return re.sub(r"[\d.]+( (ms|s|min|h|d)\b)?", "0", text.strip())


def check_examples(cluster):
    # The page shows what a follower says.
    leader = json.loads(cluster.ask("GET", "/v1/status")[1])["leader"]
    port = cluster.port + leader % 3
    count = 0
    for commands, expected in examples():
        for command in commands:
            is_stream = " -N " in command
            line = command.replace("localhost:7401", f"localhost:{port}")
            line = line.replace("curl ", "curl -sS " + ("--max-time 1 " if is_stream else ""), 1)
            run = subprocess.run(["bash", "-c", line], text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
            said = run.stdout.split("\ncurl: (28)")[0].removesuffix("curl: (28)")
            assert run.returncode == (28 if is_stream else 0), f"{command}: {run.returncode}, {run.stdout}"
            assert said, f"{command} says nothing"
            if expected is not None:
                same = shape(said).startswith(shape(expected)) if is_stream else shape(said) == shape(expected)
                assert same, f"{command}\nsays:\n{said}\nand should say:\n{expected}"
            count += 1
    assert count > 20, f"the page has only {count} commands"
    return count


def check_metrics(cluster):
    """Prometheus accepts what every node tells, and the alerts do what their tests say."""
    if not shutil.which("promtool"):
        sys.exit("there is no promtool: apt-get install prometheus")
    for node in (1, 2, 3):
        status, metrics = cluster.ask("GET", "/metrics", node=node)
        assert status == 200
        check = subprocess.run(["promtool", "check", "metrics"], input=metrics, capture_output=True)
        said = (check.stdout + check.stderr).decode()
        assert check.returncode == 0 and not said, f"/metrics of node {node}: {said}"
    # Some stand there on a leader alone, or where there is a backup or a certificate.
    names = set(re.findall(r'"(roost_\w+)"', (ROOT / "Sources/Frontends/HTTP/Monitoring/MetricsPage.swift").read_text()))
    for file in ("alerts.yml", "grafana.json"):
        used = set(re.findall(r"\broost_\w+", (ROOT / "Docs/deploy" / file).read_text()))
        unknown = {name for name in used if not {name, re.sub("_(bucket|sum|count)$", "", name)} & names}
        assert not unknown, f"{file} asks for metrics that no node tells: {unknown}"
    for words in (["check", "rules", "alerts.yml"], ["test", "rules", "alerts-test.yml"]):
        check = subprocess.run(["promtool", *words], cwd=ROOT / "Docs/deploy", text=True, capture_output=True)
        assert check.returncode == 0, check.stdout + check.stderr
    return len(names)


if __name__ == "__main__":
    build = sys.argv[1] if len(sys.argv) > 1 else "release"
    with Cluster("curl", 19401, build) as cluster:
        first = cluster.said.splitlines()
        assert any(re.fullmatch(r"In a browser: http://127.0.0.1:1940[123]", line) for line in first[:3]), cluster.said
        commands = check_examples(cluster)
        families = check_metrics(cluster)
    print(f"curl: {commands} commands of Docs/reference/HTTP.md and {families} families of metrics passed")
