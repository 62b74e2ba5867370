"""Runs each test with the marker `unshare` or `python` in a pytest process of its own.

That process gets the same command line, runs only that test, and writes its reports to a file.
This one then shows them as if it had run the test.
"""

import argparse
import json
import sys
import tempfile
from pathlib import Path

import pytest

from .prerequisites import require_python, require_root
from .programs import call_program


def pytest_addoption(parser):
    parser.addoption("--child-test", help=argparse.SUPPRESS)
    parser.addoption("--child-reports", help=argparse.SUPPRESS)


def pytest_configure(config):
    if path := config.getoption("child_reports"):
        config.pluginmanager.register(ReportWriter(config, path))


class ReportWriter:
    def __init__(self, config, path):
        self.config, self.path = config, path

    def pytest_collection_modifyitems(self, items):
        items[:] = [item for item in items if item.nodeid == self.config.getoption("child_test")]

    def pytest_runtest_logreport(self, report):
        data = self.config.hook.pytest_report_to_serializable(config=self.config, report=report)
        with open(self.path, "a") as file:
            print(json.dumps(data), file=file)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item, nextitem):
    is_marked = item.get_closest_marker("unshare") or item.get_closest_marker("python")
    if not is_marked or item.config.getoption("child_test"):
        return None
    location = {"nodeid": item.nodeid, "location": item.location}
    item.ihook.pytest_runtest_logstart(**location)
    call = pytest.CallInfo.from_call(lambda: run_child(item), "setup", reraise=KeyboardInterrupt)
    reports = [item.ihook.pytest_runtest_makereport(item=item, call=call)]
    # End the fixtures that earlier tests have shared and the next one doesn't.
    item.session._setupstate.teardown_exact(nextitem)
    for report in reports if call.excinfo else call.result:
        item.ihook.pytest_runtest_logreport(report=report)
    item.ihook.pytest_runtest_logfinish(**location)
    return True


def run_child(item):
    """Returns the reports of the test's setup, call, and teardown."""
    __tracebackhide__ = True
    command = [sys.executable]
    if marker := item.get_closest_marker("python"):
        command = [require_python(*marker.args)]
    if marker := item.get_closest_marker("unshare"):
        require_root()
        command = ["unshare", *marker.args, *command]
    config = item.config
    with tempfile.TemporaryDirectory() as directory:
        reports, output = Path(directory, "reports"), Path(directory, "output")
        reports.touch()
        command += ["-m", "pytest", *config.invocation_params.args, "-q", "--no-summary"]
        command += [f"--child-test={item.nodeid}", f"--child-reports={reports}"]
        with output.open("w") as file:
            streams = (
                {} if config.getoption("capture") == "no" else {"stdout": file, "stderr": file}
            )
            call_program(*command, cwd=config.invocation_params.dir, **streams)
        results = [
            config.hook.pytest_report_from_serializable(config=config, data=json.loads(line))
            for line in reports.read_text().splitlines()
        ]
        if not results or results[-1].when != "teardown":
            pytest.fail(f"the test's process ended early:\n{output.read_text()}", pytrace=False)
    for report in results:
        if report.skipped:
            # JSON has no tuples.
            report.longrepr = tuple(report.longrepr)
    return results
