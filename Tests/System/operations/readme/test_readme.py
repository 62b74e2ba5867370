"""Runs the README, the introduction, and the installation from source, and checks their output.

The pages run as they do for a new user, who has no release build. These tests therefore build the
checkout and hide the link .build/release, which nothing else may use meanwhile.
"""

import os
import re
import shlex
import socket
import subprocess
import tempfile
import urllib.request
from pathlib import Path

import pytest

from support.node_processes import ROOT, wait_until
from support.prerequisites import skip_or_fail
from support.process_table import kill_processes_with, processes_with

from ..deploy.guide import read_sections

pytestmark = [pytest.mark.nightly, pytest.mark.requires("swift", "curl", "etcdctl", "redis-cli")]

RELEASE = ROOT / ".build/release"
DEBUG_NOTICE = "several times slower. For the release build: ./cluster.sh upgrade\n"


def commands(page):
    """Yields each command and its expected output, or None if the page shows no output."""
    blocks = re.findall(r"^```(\w+)\n(.*?)^```", (ROOT / page).read_text(), re.M | re.S)
    for language, block in blocks:
        if language == "sh":
            # CI runs the test suite as a separate step.
            yield from ((line, None) for line in block.splitlines() if line != "swift test")
        elif language == "text":
            for step in re.split(r"^\$ ", block, flags=re.M)[1:]:
                yield step.split("\n", 1)


class Shell:
    def __init__(self, home):
        self.home = home
        self.background_job = None
        environment = {**os.environ, "ROOST_HOME": home, "ROOST_BIN_DIR": ""}
        self.process = subprocess.Popen(
            ["bash"],
            cwd=ROOT,
            env=environment,
            text=True,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )

    def run(self, command, expected=None):
        print("$", command, flush=True)
        log = Path(self.home, "output")
        print(
            f"{{ {command}\n}} >{log} 2>&1 </dev/null; echo $? $!",
            file=self.process.stdin,
            flush=True,
        )
        status, *job = map(int, self.process.stdout.readline().split())
        if command.endswith("&"):
            self.background_job = job[0]
        output = log.read_text()
        should_fail = (expected or "").startswith("error:")
        assert (status != 0) == should_fail, f"exit status {status}:\n{output}"
        if expected is not None:
            # Any node can win the first election.
            actual = re.sub(r"node \d killed", "node 1 killed", output)
            # On a slow disk, kvctl also reports how long it waited for a lock.
            actual = re.sub(r"^locked after .*\n", "", actual, flags=re.M)
            assert actual.strip() == expected.strip()
        leaked = [
            name
            for pid, name in self.processes().items()
            if name != "kvd" and pid != self.background_job
        ]
        assert not leaked, f"processes left behind: {leaked}"
        return output

    def processes(self):
        """Returns the names of all running processes started from this shell, by process ID."""
        names = processes_with("ROOST_HOME", self.home)
        names.pop(self.process.pid, None)
        return names


@pytest.fixture
def shell(request, cleanup):
    """A new shell, because each page must work without anything that the other has set up."""
    if hasattr(request.config, "workerinput"):
        skip_or_fail("the test changes the checkout's builds, so it can't run with -n")
    # The pages use fixed ports. Fail instead of writing to another cluster that listens there.
    for port in range(7401, 7404):
        socket.create_server(("127.0.0.1", port)).close()
    home = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="roost-"))
    shell = Shell(home)
    cleanup.enter_context(shell.process)
    cleanup.callback(kill_processes_with, "ROOST_HOME", home)
    yield shell
    # pytest shows this only if the test has failed.
    for log in sorted(Path(home).glob("*/n[0-9]*/log")):
        print(f"== {log.relative_to(home)}\n{log.read_text(errors='replace')[-2000:]}")


@pytest.fixture
def without_release_build(shell):
    """Removes SwiftPM's link to the release build. The next release build creates it again."""
    target = RELEASE.readlink() if RELEASE.is_symlink() else None
    RELEASE.unlink(missing_ok=True)
    yield
    if target and not RELEASE.is_symlink():
        RELEASE.symlink_to(target)


def test_readme_commands_print_what_page_shows(shell, without_release_build):
    executed = []
    for command, expected in commands("README.md"):
        output = shell.run(command, expected)
        executed.append(command)
        if command in ("./cluster.sh start", "./cluster.sh demo"):
            assert output.count(DEBUG_NOTICE) == 1, output
        if command == "./cluster.sh start":
            dashboard = re.search(r"http://\S+", output)[0]
        elif command == "./cluster.sh kill leader":
            assert urllib.request.urlopen(dashboard, timeout=120).status == 200
    assert "./cluster.sh demo" in executed
    assert shell.processes() == {}
    assert not RELEASE.exists(), "a command made a release build"


def wait_for_lines(path, count):
    wait_until(
        lambda: len(path.read_text().splitlines()) >= count,
        f"{count} lines in {path}",
        ignoring=[FileNotFoundError],
    )


def test_introduction_commands_print_what_page_shows(shell, without_release_build):
    changes = ROOT / "changes.log"
    assert not changes.exists(), f"the introduction would overwrite {changes}"
    executed = []
    try:
        for command, expected in commands("Docs/guides/INTRODUCTION.md"):
            if command == "cat changes.log":
                # Unlike a reader, this test can get ahead of the watch in the background.
                wait_for_lines(changes, len(expected.splitlines()))
            shell.run(command, expected)
            executed.append(command)
        assert not changes.exists(), f"file left behind: {changes}"
    finally:
        changes.unlink(missing_ok=True)
    assert "./cluster.sh kill leader" in executed
    assert shell.processes() == {}
    assert not RELEASE.exists(), "a command made a release build"


def expect_build(shell, build):
    """Checks which build the three nodes run, and that everything that shows a version says so."""
    programs = [Path(f"/proc/{pid}/exe").resolve() for pid in shell.processes()]
    assert [program.parent.name for program in programs] == [build] * 3, programs
    version = shell.run(f".build/{build}/kvd --version").split()[-1]
    assert version.endswith("+debug") == (build == "debug"), version
    assert shell.run("kvctl status").count(f"\t{version}\t") == 3
    assert f'version="{version}"' in shell.run("curl -s http://127.0.0.1:7401/metrics")
    assert (DEBUG_NOTICE in shell.run("./cluster.sh start")) == (build == "debug")


def test_upgrade_moves_cluster_to_release_build(shell, without_release_build):
    shell.run("./cluster.sh start")
    shell.run('eval "$(./cluster.sh env)"')
    shell.run("""seq -f '{"key":"kept/%g","value":"v"}' 1000 >$ROOST_HOME/keys.jsonl""")
    shell.run("kvctl import $ROOST_HOME/keys.jsonl")
    contents = shell.run("kvctl get -r kept/ -o json")
    assert contents.count("kept/") == 1000, contents
    expect_build(shell, "debug")
    assert not RELEASE.exists(), "a command made a release build"
    # The README's reader may not have restarted the killed leader.
    shell.run("./cluster.sh kill leader")
    assert "PATH still has the debug build" in shell.run("./cluster.sh upgrade")
    shell.run('eval "$(./cluster.sh env)"')
    shell.run("command -v kvctl", str(RELEASE / "kvctl"))
    expect_build(shell, "release")
    shell.run("kvctl get -r kept/ -o json", contents)

    # `start` reports what the nodes run, and replaces them only if --release asks for it.
    shell.run("ROOST_BIN_DIR=.build/debug ./cluster.sh upgrade")
    expect_build(shell, "debug")
    shell.run("./cluster.sh pause 3 && ./cluster.sh restart 1 && ./cluster.sh restart 2")
    shell.run("./cluster.sh start --release")
    expect_build(shell, "release")
    shell.run("kvctl get -r kept/ -o json", contents)
    shell.run("./cluster.sh clean")


def test_installed_release_build_runs_documented_nodes(shell):
    sections = read_sections("INSTALL.md")
    [installation] = sections["From source"]
    for command in installation.replacing("~", shell.home).script.splitlines():
        shell.run(command)
    shell.run("command -v kvd kvctl", "{0}/kvd\n{0}/kvctl".format(f"{shell.home}/.local/bin"))
    shell.run(f"cd {shell.home}")

    [node] = sections["Start a development node"]
    shell.run(f"{node.script.strip()} >kvd.log 2>&1 &")
    shell.run("curl -fs --retry 120 --retry-delay 1 --retry-all-errors 127.0.0.1:7401/readyz")
    examples = [step for step in commands("Docs/operations/INSTALL.md") if step[1] is not None]
    assert examples
    for command, expected in examples:
        shell.run(command, expected)
    shell.run("test -d roost-dev && kill $! && wait $!")

    [trial] = read_sections("TLS.md")["Try it on one machine"]
    shell.run(f"bash -ec {shlex.quote(trial.script)}")
    assert shell.run("kvctl status").count("127.0.0.1:741") == 3


def test_interrupted_demo_restores_degraded_cluster(shell):
    shell.run("./cluster.sh start")
    shell.run('eval "$(./cluster.sh env)"')
    shell.run("kvctl put demo/mine kept && ./cluster.sh kill leader")
    log = f"{shell.home}/demo"
    shell.run(
        f"./cluster.sh demo >{log} & "
        f"until grep -qs 'became leader after' {log} || ! kill -0 $!; do sleep 0.1; done; "
        "kill $!; wait $!; test $? = 130"
    )
    shell.run("./cluster.sh chaos --for 1s")
    shell.run("kvctl get demo/mine | grep -x kept")
    shell.run("./cluster.sh clean")
    assert shell.processes() == {}
