import http.client
import itertools
import threading
import time

import pytest

from support.browser import open_tab
from support.prerequisites import require

from .dashboard import DESKTOP, Dashboard


@pytest.fixture(autouse=True)
def browser_tools():
    require("chromium", modules=["playwright"])


@pytest.fixture
def dashboard(pytestconfig):
    """A browser that hasn't opened a page yet. A console error fails the test."""
    # operations/deploy checks that Chromium accepts a node's certificate once it has the CA.
    with open_tab(viewport=DESKTOP, ignore_https_errors=True) as tab:
        dashboard = Dashboard(tab, pytestconfig.getoption("pictures"))
        if pytestconfig.getoption("edited"):
            dashboard.serve_source_files()
        yield dashboard


@pytest.fixture
def admin_access(nodes):
    return nodes.privileged_access("admin")


@pytest.fixture
def traffic(nodes, cleanup):
    """Generates background reads and writes so that the dashboard has activity to display."""
    stopped, sequence = threading.Event(), itertools.count(1)

    def use(access):
        connection = access.http_connection()
        while not stopped.wait(0.05):
            for number in itertools.islice(sequence, 8):
                path = f"/v1/keys/orders/{number % 500:04}"
                for method, body in ("PUT", f"paid {number}"), ("GET", None):
                    connection.request(method, path, body, access.headers)
                    connection.getresponse().read()

    def run():
        # A load balancer would keep the requests from a node that has no leader.
        for index in itertools.cycle(range(len(nodes.endpoints))):
            try:
                return use(nodes.direct_access(index))
            except (OSError, http.client.HTTPException):
                time.sleep(0.02)
            if stopped.is_set():
                return

    cleanup.callback(stopped.set)
    threading.Thread(target=run, daemon=True).start()
