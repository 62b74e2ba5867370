"""Tests that kvctl and its command share a terminal with shells, scripts, and pagers.

The arguments select checks by name, such as `pager`.
"""

import contextlib
import fcntl
import itertools
import os
import re
import select
import signal
import struct
import subprocess
import sys
import tempfile
import termios
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

from node_processes import ENVIRONMENT, RoostCluster, wait_until

SHELLS = ("bash --norc --noediting", "sh")
SUPERVISORS = ("$LOCK", "$PUT", "$WATCH", "$LOCK $PUT")
PYTHON = f"#!{sys.executable} -Su\nimport os, signal\n"
PROGRAMS = {
    "ask": "#!/bin/sh\necho asking >&2; read line </dev/tty; echo got:$line >&2",
    "twice": "#!/bin/sh\nask; ask",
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


class Shell(contextlib.AbstractContextManager):
    """An interactive shell on its own terminal."""

    def __init__(self, nodes, program):
        self.nodes, self.output, self.position = nodes, "", 0
        self.home = Path(tempfile.mkdtemp(dir=nodes.home))
        for name, text in PROGRAMS.items():
            (self.home / name).write_text(text)
            (self.home / name).chmod(0o755)
        self.terminal, inner = os.openpty()
        self.resize(80)
        environment = {
            "PATH": f"{self.home}:{nodes.bin_dir}:{ENVIRONMENT['PATH']}",
            "HOME": self.home,
            "TERM": "xterm",
            "PS1": "prompt:$?:",
            "ROOST_HOME": nodes.home / "profile",
            "ROOST_TIMEOUT": "2m",
            "LOCK": f"kvctl lock {self.home.name} --ttl 1h --",
            "PUT": "kvctl put service up --",
            "WATCH": "kvctl watch config --limit 1 --",
        }
        self.process = subprocess.Popen(
            ["env", "--default-signal", "setsid", "--ctty", *program.split(), "-i"],
            cwd=self.home,
            env=environment,
            stdin=inner,
            stdout=inner,
            stderr=inner,
        )
        os.close(inner)
        self.expect("prompt:0:")

    def __exit__(self, error_type, *_):
        if error_type:
            print(self.process.args, repr(self.output[-1000:]), file=sys.stderr)
            subprocess.run(["ps", "-o", "pid,pgid,tpgid,stat,args", "-s", str(self.process.pid)])
        subprocess.run(["pkill", "-KILL", "--session", str(self.process.pid)])
        self.process.wait()
        os.close(self.terminal)

    def resize(self, columns):
        fcntl.ioctl(self.terminal, termios.TIOCSWINSZ, struct.pack("HHHH", 24, columns, 0, 0))

    def expect(self, text):
        def has_arrived():
            if select.select([self.terminal], [], [], 0)[0]:
                self.output += os.read(self.terminal, 1 << 16).decode(errors="replace")
            return text in self.output[self.position :]

        wait_until(has_arrived, repr(text))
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


def check_pager(shell):
    for run in SUPERVISORS:
        shell.type(f"{run} sh -c 'seq 100; await go >&2' | less\n", "awaiting")
        shell.type("50g", "72")
        # The pager leaves the alternate screen. dash may still report it as stopped.
        shell.type("q", "\x1b[?1049l")
        shell.resume("prompt:")


def check_prompts(shell):
    # In the last one, a parent that catches the signal hides its child's stop.
    commands = ("ask", "password", "sh -c 'trap : TTIN; ask; true'")
    for run, command in itertools.product(SUPERVISORS, commands):
        shell.answer(f"echo | {run} {command}", "prompt:0:")
    shell.answer("output=$(echo | $LOCK ask)", "prompt:0:")


def check_terminal_returns(shell):
    """Checks that a pipeline and a script can read after the command has."""
    shell.answer("sh -c 'echo | $LOCK ask; ask'", "asking")
    shell.type("again\n", "got:again", "prompt:0:")
    shell.answer("$LOCK sh -c 'ask; await go' | sh -c 'read line; ask; cat'", "asking")
    shell.type("again\n", "got:again")
    shell.resume()


def check_ignored_stops(shell):
    for command in (
        "$LOCK ignore",
        "$PUT ignore",
        "$LOCK ignore | cat",
        "sh -c '$LOCK ignore; true'",
    ):
        shell.answer(command, "prompt:0:")


def check_interrupted_scripts(shell):
    for script, run, pipe in itertools.product(("sh", "bash"), SUPERVISORS, ("", "echo |")):
        shell.type(f"{script} -c '{pipe} {run} idle; touch continued'\n", "idling")
        shell.type("\x03", "prompt:130:")
    for run in ("$LOCK", "kvctl watch config --"):
        shell.answer(f"""bash -c 'echo | {run} sh -c "ask; idle"; touch continued'""", "idling")
        shell.type("\x03", "prompt:130:")
    assert not (shell.home / "continued").exists()


def check_stranded_command(shell):
    """Checks that a lock ends if its command needs the terminal after Ctrl-C ended its caller."""
    for source in ("", "</dev/null"):
        shell.type(f"call $LOCK sh -c 'trap : INT; idle; await go; ask' {source}\n", "idling")
        shell.type("\x03", "prompt:130:")
        shell.resume()
        shell.nodes.kvctl("lock", shell.home.name, "--wait", "2m", "--", "true")


def check_signals_arrive_once(shell):
    for columns, (run, pipe) in enumerate(itertools.product(SUPERVISORS, ("", "echo |")), 81):
        shell.type(f"{pipe} {run} record\n", "[]")
        shell.type("\x03", "[SIGINT]")
        shell.resize(columns)
        shell.expect("[SIGINT SIGWINCH]")
        shell.type("\x1c", "[SIGINT SIGWINCH SIGQUIT]", "prompt:")


def check_quit_reaches_everyone(shell):
    for pipe in ("", "echo |"):
        command = """$LOCK sh -c "trap : QUIT; record; true" """
        shell.type(f"""sh -c 'trap "exit 7" QUIT; {pipe} {command}; true'\n""", "[]")
        shell.type("\x1c", "[SIGQUIT]", "prompt:7:")


def check_suspension(shell):
    for command in ("$LOCK twice", "echo | $LOCK twice", "sh -c '$LOCK twice; true'"):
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
    shell.nodes.kvctl("lock", shell.home.name, "--wait", "2m", "--", "true")


def check_background_job(shell):
    shell.type("$LOCK ask &\n", "tried to use the terminal")
    shell.type("echo $((6 * 7))\n", "42", "prompt:0:")
    shell.type("fg\n", "ask")
    shell.type("secret\n", "got:secret", "prompt:0:")


def check_interactive_shell(shell):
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


def check_descendants_stop(shell):
    for number in (signal.SIGKILL, signal.SIGSTOP):
        shell.answer("echo | kvctl lock short -- stubborn")
        os.kill(int((shell.home / "kvctl.pid").read_text()), number)
        shell.expect("prompt:")
        # This needs the shell to have kept the terminal. Other tests measure the deadline.
        shell.answer("flock held true; kvctl lock short -- ask", "prompt:0:")


def check_no_terminal(shell):
    shell.type("setsid --wait $LOCK sh -c 'exit 7'\n", "prompt:7:")


def main():
    names = sys.argv[1:] or re.findall(r"\bcheck_(\w+)", " ".join(globals()))
    with RoostCluster(1, ["--no-busy-poll"]) as nodes:
        for name, program in itertools.product(names, SHELLS):
            with Shell(nodes, program) as shell:
                globals()[f"check_{name}"](shell)
    print("job control: passed")


if __name__ == "__main__":
    main()
