"""Tests that kvctl and its command share a terminal with shells, scripts, and pagers."""

import itertools
import os
import select
import signal
import sys

import pytest

from support.node_processes import wait_until
from support.programs import run

from .terminals import Terminal

pytestmark = pytest.mark.requires("ps")
SHELLS = {"bash": "bash --norc --noediting", "sh": "sh"}
SUPERVISORS = ("$LOCK", "$PUT", "$WATCH", "$LOCK $PUT")
PYTHON = f"#!{sys.executable} -Su\nimport os, signal\n"
PROGRAMS = {
    "ask": "#!/bin/sh\necho asking >&2; read line </dev/tty; echo got:$line >&2",
    "twice": "#!/bin/sh\nask; ask",
    # Like a pager, it catches Ctrl-Z and later stops only itself.
    "defer": "#!/bin/sh\ntrap 'trap - TSTP; kill -TSTP $$' TSTP; ask; ask",
    "await": "#!/bin/sh\necho awaiting; until rm $1 2>/dev/null; do sleep 0.1; done; echo resumed",
    "idle": PYTHON + "signal.signal(2, signal.SIG_DFL); print('idling'); signal.pause()",
    "call": PYTHON
    + "import sys; signal.signal(2, signal.SIG_DFL); os.spawnvp(os.P_WAIT, 'kvctl', sys.argv[1:])",
    "ignore": PYTHON
    + """
for number in signal.SIGTTIN, signal.SIGTTOU:
    signal.signal(number, signal.SIG_IGN)
while os.tcgetpgrp(0) != os.getpgrp():
    os.sched_yield()
print("got:" + input("asking"))
""",
    # Like ssh, it catches the signal and then stops only itself.
    "password": PYTHON
    + """
import termios
signal.signal(signal.SIGTTOU, lambda *_: None)
terminal = open("/dev/tty")
try:
    termios.tcdrain(terminal)
except termios.error:
    signal.signal(signal.SIGTTOU, signal.SIG_DFL)
    signal.raise_signal(signal.SIGTTOU)
print("asking")
print("got:" + terminal.readline())
""",
    # Prints the signals that it has received so far.
    "record": PYTHON
    + """
numbers, names = {signal.SIGINT, signal.SIGQUIT, signal.SIGWINCH}, []
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
while "SIGQUIT" not in names:
    print(f"[{' '.join(names)}]")
    names.append(signal.sigwait(numbers).name)
print(f"[{' '.join(names)}]")
""",
    # Its descendants hold a file lock, and only SIGKILL stops them.
    "stubborn": """#!/bin/sh
trap '' TERM HUP; exec 9>held; flock 9; setsid sleep 600 &
ps -o ppid= -p $PPID >kvctl.pid; ask; sleep 600
""",
}


class Shell(Terminal):
    """An interactive shell on its own terminal."""

    def __init__(self, access, home, program):
        self.output, self.position = "", 0
        for name, text in PROGRAMS.items():
            (home / name).write_text(text)
            (home / name).chmod(0o755)
        self.environment = {
            **{name: value for name, value in access.environment.items() if "ROOST_" in name},
            "PATH": f"{home}:{access.environment['PATH']}",
            "HOME": home,
            "TERM": "xterm",
            "PS1": "prompt:$?:",
            "ROOST_TIMEOUT": "2m",
            "LOCK": f"kvctl lock {home.name} --ttl 1h --",
            "PUT": "kvctl put service up --",
            "WATCH": "kvctl watch config --limit 1 --",
        }
        super().__init__([*program.split(), "-i"], home, self.environment)

    def await_free_lock(self):
        run("kvctl", "lock", self.home.name, "--wait", "2m", "--", "true", env=self.environment)

    def expect(self, text):
        def has_arrived():
            if select.select([self.terminal], [], [], 0)[0]:
                self.output += self.read()
            return text in self.output[self.position :]

        try:
            wait_until(has_arrived, repr(text))
        except OSError:
            print(repr(self.output[-1000:]))
            print(run("ps", "-o", "pid,pgid,tpgid,stat,args", "-s", self.process.pid, status=None))
            raise
        self.position = self.output.index(text, self.position) + len(text)

    def type(self, keys, *expected):
        os.write(self.terminal, keys.encode())
        for text in expected:
            self.expect(text)

    def answer(self, command, *expected):
        self.type(f"{command}\n", "asking")
        self.type("secret\n", "got:secret", *expected)

    def resume(self, *expected):
        (self.home / "go").touch()
        self.type("", "resumed", *expected)


@pytest.fixture(params=SHELLS)
def shell(request, shared_nodes, tmp_path):
    with Shell(shared_nodes.access(), tmp_path, SHELLS[request.param]) as shell:
        shell.expect("prompt:0:")
        yield shell


@pytest.mark.requires("less")
def test_pager_keeps_terminal(shell):
    for supervisor in SUPERVISORS:
        shell.type(f"{supervisor} sh -c 'seq 100; await go >&2' | less\n", "awaiting")
        shell.type("50g", "72")
        # The pager leaves the alternate screen. dash may still report it as stopped.
        shell.type("q", "\x1b[?1049l")
        shell.resume("prompt:")


def test_command_prompts_despite_piped_input(shell):
    # Nothing writes to the pipe, because bash takes the terminal back if a builtin gets SIGPIPE.
    # In the last one, a parent that catches the signal hides its child's stop.
    commands = ("ask", "password", "sh -c 'trap : TTIN; ask; true'")
    for supervisor, command in itertools.product(SUPERVISORS, commands):
        shell.answer(f"true | {supervisor} {command}", "prompt:0:")
    shell.answer("output=$(true | $LOCK ask)", "prompt:0:")


def test_terminal_returns_after_command(shell):
    """Checks that a pipeline and a script can read after the command has."""
    shell.answer("sh -c 'true | $LOCK ask; ask'", "asking")
    shell.type("again\n", "got:again", "prompt:0:")
    shell.answer("$LOCK sh -c 'ask; await go' | sh -c 'read line; ask; cat'", "asking")
    shell.type("again\n", "got:again")
    shell.resume()


def test_command_that_ignores_stops_gets_terminal(shell):
    for command in (
        "$LOCK ignore",
        "$PUT ignore",
        "$LOCK ignore | cat",
        "sh -c '$LOCK ignore; true'",
    ):
        shell.answer(command, "prompt:0:")


def test_interrupt_ends_calling_script(shell):
    for script, supervisor, pipe in itertools.product(("sh", "bash"), SUPERVISORS, ("", "true |")):
        shell.type(f"{script} -c '{pipe} {supervisor} idle; touch continued'\n", "idling")
        shell.type("\x03", "prompt:130:")
    for supervisor in ("$LOCK", "kvctl watch config --"):
        shell.answer(
            f"""bash -c 'true | {supervisor} sh -c "ask; idle"; touch continued'""", "idling"
        )
        shell.type("\x03", "prompt:130:")
    assert not (shell.home / "continued").exists()


def test_stranded_command_releases_lock(shell):
    """Checks that a lock ends if its command needs the terminal after Ctrl-C ended its caller."""
    for source in ("", "</dev/null"):
        shell.type(f"call $LOCK sh -c 'trap : INT; idle; await go; ask' {source}\n", "idling")
        shell.type("\x03", "prompt:130:")
        shell.resume()
        shell.await_free_lock()


def test_terminal_signals_arrive_once(shell):
    for columns, (supervisor, pipe) in enumerate(
        itertools.product(SUPERVISORS, ("", "true |")), 81
    ):
        shell.type(f"{pipe} {supervisor} record\n", "[]")
        shell.type("\x03", "[SIGINT]")
        shell.resize(24, columns)
        shell.expect("[SIGINT SIGWINCH]")
        shell.type("\x1c", "[SIGINT SIGWINCH SIGQUIT]", "prompt:")


def test_quit_reaches_command_and_script(shell):
    for pipe in ("", "true |"):
        command = """$LOCK sh -c "trap : QUIT; record; true" """
        shell.type(f"""sh -c 'trap "exit 7" QUIT; {pipe} {command}; true'\n""", "[]")
        shell.type("\x1c", "[SIGQUIT]", "prompt:7:")


def test_suspension_with_ctrl_z(shell):
    for command in ("$LOCK twice", "true | $LOCK twice", "sh -c '$LOCK twice; true'"):
        shell.answer(command, "asking")
        shell.type("\x1a", "^Z")
        shell.type("secret\n", "got:secret", "prompt:0:")
    shell.type("$LOCK await go </dev/null\n", "awaiting")
    shell.type("\x1a", "Stopped", "prompt:")
    shell.type("bg\n", "prompt:0:")
    shell.type("fg\n", "await go")
    shell.resume("prompt:0:")
    shell.type("$LOCK await go | cat\n", "awaiting")
    shell.type("\x1a", "^Z")
    shell.resume()
    # dash may report the job as stopped, but its lock must be free.
    shell.await_free_lock()


def test_ctrl_z_leaves_no_descendant_stopped(shell):
    """Checks the stops that the command hides, as a shell also does while it waits in `vfork`."""
    for supervisor, command in itertools.product(SUPERVISORS, ("twice", "defer")):
        shell.answer(f"{supervisor} sh -c 'trap : TSTP; {command}; true'", "asking")
        shell.type("\x1a", "^Z")
        shell.type("secret\n", "got:secret", "prompt:0:")


def test_orphans_share_terminal(shell):
    for source in ("", "</dev/null"):
        command = "sh -c '(trap : TSTP; await go; twice; true) &'"
        shell.type(f"$LOCK {command} {source}\n", "holding the lock until its child processes exit")
        shell.resume("asking")
        shell.type("secret\n", "got:secret", "asking")
        shell.type("\x1a", "^Z")
        shell.type("again\n", "got:again", "prompt:0:")


def test_background_job_waits_for_terminal(shell):
    shell.type("$LOCK ask &\n", "tried to use the terminal")
    shell.type("echo $((6 * 7))\n", "42", "prompt:0:")
    shell.type("fg\n", "ask")
    shell.type("secret\n", "got:secret", "prompt:0:")


def test_interactive_shell_has_job_control(shell):
    for pipe in ("", "| cat"):
        shell.type(f"$LOCK env 'PS1=inner:$?:' bash --norc -i {pipe}\n", "inner:0:")
        for _ in range(3):
            shell.type("idle\n", "idling")
            shell.type("\x03", "inner:130:")
        shell.type("ask\n", "asking")
        shell.type("\x1a", "Stopped", "inner:")
        shell.type("fg\n", "ask")
        shell.type("secret\n", "got:secret", "inner:0:")
        shell.type("exit\n", "prompt:0:")


def test_descendants_stop_when_kvctl_is_killed_or_stopped(shell):
    for number in (signal.SIGKILL, signal.SIGSTOP):
        shell.answer("true | kvctl lock short -- stubborn")
        os.kill(int((shell.home / "kvctl.pid").read_text()), number)
        shell.expect("prompt:")
        # This needs the shell to have kept the terminal. Other tests measure the deadline.
        shell.answer("flock held true; kvctl lock short -- ask", "prompt:0:")


def test_command_runs_without_terminal(shell):
    shell.type("setsid --wait $LOCK sh -c 'exit 7'\n", "prompt:7:")
