"""Runs the programs and commands that tests check."""

import os
import signal
import subprocess

from .node_processes import ENVIRONMENT, ROOT

# Lets a subprocess import the tests' modules and the Python client.
PYTHON_ENVIRONMENT = {
    "PYTHONPATH": f"{ROOT}/Tests/System:{ROOT}/Sources/Clients/Python",
    "PYTHONDONTWRITEBYTECODE": "1",
    "PYTHONUNBUFFERED": "1",
}
CLEANUP_TIMEOUT = 60


def run(*command, status=0, input="", env=ENVIRONMENT, timeout=120, **options):
    """Returns a command's output and errors, after checking its exit status unless that is None."""
    __tracebackhide__ = True
    command = list(map(str, command))
    options |= {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    result = subprocess.run(command, input=input, env=env, timeout=timeout, **options)
    assert status in (None, result.returncode), f"{command} printed:\n{result.stdout}"
    return result.stdout


def call_program(*command, env=None, **options):
    """Runs a long program that cleans up after itself, and returns its exit status.

    It inherits the output and the environment, to which `env` adds. If the caller is interrupted,
    the program's process group gets one SIGINT and time to clean up.
    """
    environment = os.environ | PYTHON_ENVIRONMENT | (env or {})
    options = {"cwd": ROOT, "stdin": subprocess.DEVNULL, "start_new_session": True} | options
    # A background job of a shell script inherits SIGINT as ignored.
    command = ["env", "--default-signal=INT", *map(str, command)]
    process = subprocess.Popen(command, env=environment, **options)
    try:
        return process.wait()
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGINT)
            try:
                process.wait(CLEANUP_TIMEOUT)
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGKILL)


def run_program(*command, **options):
    """Runs a program as `call_program` does, and fails unless it succeeds."""
    __tracebackhide__ = True
    status = call_program(*command, **options)
    assert status == 0, f"{' '.join(map(str, command))} failed; see its output"
