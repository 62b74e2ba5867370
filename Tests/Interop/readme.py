#!/usr/bin/env python3
"""Runs the commands of the README and the introduction, and checks their output and cleanup.

Needs release builds of kvd and kvctl, plus curl, etcdctl, redis-cli, and ports 7401 to 7403.
"""
import contextlib
import os
import re
import signal
import socket
import subprocess
import tempfile
import time
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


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
        self.process = subprocess.Popen(
            ["bash"], cwd=ROOT, env={**os.environ, "ROOST_HOME": home}, text=True,
            stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def run(self, command, expected=None):
        print("$", command, flush=True)
        log = Path(self.home, "output")
        print(f"{{ {command}\n}} >{log} 2>&1 </dev/null; echo $? $!", file=self.process.stdin, flush=True)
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
            assert actual.strip() == expected.strip(), f"expected:\n{expected}got:\n{output}"
        leaked = [name for pid, name in self.processes().items()
                  if name != "kvd" and pid != self.background_job]
        assert not leaked, f"processes left behind: {leaked}"
        return output

    def processes(self):
        """Returns the names of all running processes started from this shell, by process ID."""
        names = {}
        for path in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if f"ROOST_HOME={self.home}".encode() in (path / "environ").read_bytes():
                    names[int(path.name)] = (path / "comm").read_text().strip()
        names.pop(self.process.pid, None)
        return names


def follow_readme(shell):
    executed = []
    for command, expected in commands("README.md"):
        output = shell.run(command, expected)
        executed.append(command)
        if command == "./cluster.sh start":
            dashboard = re.search(r"http://\S+", output)[0]
        elif command == "./cluster.sh kill leader":
            assert urllib.request.urlopen(dashboard, timeout=120).status == 200
    assert "./cluster.sh demo" in executed, executed
    assert not shell.processes(), shell.processes()


def wait_for_lines(path, count):
    deadline = time.monotonic() + 120
    while not path.exists() or len(path.read_text().splitlines()) < count:
        assert time.monotonic() < deadline, f"timed out waiting for {count} lines in {path}"
        time.sleep(0.1)


def follow_introduction(shell):
    changes = ROOT / "changes.log"
    assert not changes.exists(), f"the introduction would overwrite {changes}"
    executed = []
    try:
        for command, expected in commands("Docs/guides/INTRODUCTION.md"):
            if command == "cat changes.log":
                # Unlike a reader, this script can get ahead of the watch in the background.
                wait_for_lines(changes, len(expected.splitlines()))
            shell.run(command, expected)
            executed.append(command)
        assert not changes.exists(), f"file left behind: {changes}"
    finally:
        changes.unlink(missing_ok=True)
    assert "./cluster.sh kill leader" in executed, executed
    assert not shell.processes(), shell.processes()


def interrupt_demo_on_degraded_cluster(shell):
    shell.run("./cluster.sh start && kvctl put demo/mine kept && ./cluster.sh kill leader")
    log = f"{shell.home}/demo"
    shell.run(f"./cluster.sh demo >{log} & "
              f"until grep -qs 'became leader after' {log} || ! kill -0 $!; do sleep 0.1; done; "
              "kill $!; wait $!; test $? = 130")
    shell.run("./cluster.sh chaos --for 1s")
    shell.run("kvctl get demo/mine | grep -x kept")
    shell.run("./cluster.sh clean")
    assert not shell.processes(), shell.processes()


def run_in_new_shell(*checks):
    with tempfile.TemporaryDirectory() as home:
        shell = Shell(home)
        try:
            for check in checks:
                check(shell)
        finally:
            for pid in [shell.process.pid, *shell.processes()]:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)


def main():
    # The pages use fixed ports. Fail instead of writing to another cluster that listens there.
    for port in range(7401, 7404):
        socket.create_server(("127.0.0.1", port)).close()
    # Each page must work in a new shell, without anything that the other has set up.
    run_in_new_shell(follow_introduction)
    run_in_new_shell(follow_readme, interrupt_demo_on_degraded_cluster)
    print("README and introduction: passed")


if __name__ == "__main__":
    main()
