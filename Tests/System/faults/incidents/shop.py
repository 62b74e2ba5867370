"""The shop of Docs/Examples as the cluster, and the checks of its singleton job and its workers."""

import contextlib
import itertools
import json
import re
import subprocess
import time

from support.node_processes import BIN, ENVIRONMENT, REQUEST_ERRORS, wait_until

from .deployment import AFFECTED, HEALTHY, OPTIONS, USER, VOTERS, Deployment, Store, run
from .progress import MAX_PAUSE_SECONDS

SHOP = BIN / "shop"


class HTTPStore(Store):
    """Uses the HTTP API, because the shop doesn't serve etcd's."""

    def put(self, key, value):
        self.send("PUT", f"/v1/keys/{key}", value)

    def keys(self):
        reply = json.loads(self.send("GET", "/v1/keys?prefix=app/"))
        return [entry["key"] for entry in reply["keys"]]


class ShopDeployment(Deployment):
    """Three instances, of which the affected one runs the job when the incident begins."""

    def __init__(self, logs):
        super().__init__(logs, flags=[])
        self.order_ids = itertools.count(1)
        # The orders that must be shipped.
        self.paid_ids = set()

    def command(self, index):
        lines = [f"{name} = {value}" if value else name for name, value in OPTIONS.items()]
        if self.disk_fault_file and index == AFFECTED:
            lines.append(f"fault-file = {self.disk_fault_file}")
        settings = self.host_files(index) / "shop.conf"
        settings.write_text(settings.with_name("roost.conf").read_text() + "\n".join(lines))
        command = [SHOP, "serve", "v1", settings, self.data(index)]
        return [*self.network.enter(self.hosts[index]), *command]

    def store(self, timeout=30):
        return HTTPStore(self, timeout)

    def get(self, index, path, timeout=30):
        return HTTPStore(self, timeout, index).send("GET", path)

    def run_client(self, *arguments):
        """Calls a healthy instance, because other rows test how network clients fail over."""
        settings = {
            "ROOST_ENDPOINTS": self.endpoint(HEALTHY),
            "ROOST_TLS_CA": self.tls.ca,
            "ROOST_TOKEN_FILE": self.token_file,
        }
        command = [SHOP, *map(str, arguments)]
        return subprocess.run(command, env=ENVIRONMENT | settings, capture_output=True, text=True)

    def metric(self, index, name):
        return int(re.search(f"(?m)^roost_{name} (.*)", self.get(index, "/metrics"))[1])

    def applied_index(self, index):
        return self.metric(index, "log_applied_index")

    def serves(self, index, timeout=3):
        with contextlib.suppress(*REQUEST_ERRORS):
            return bool(self.get(index, "/v1/keys?prefix=app/", timeout))
        return False

    def is_ready(self, index):
        """Also requires the application to know that its node is ready."""
        return self.serves(index) and self.readiness(index) == "ready"

    def readiness(self, index):
        return "".join(re.findall(r"readiness: (\w+)", self.log(index).read_text())[-1:])

    def reporter(self):
        """Waits for the next report, and returns the instance that wrote it."""
        self.store().put("report", "none")

        def find():
            return re.search(r"says member (\d)", self.get(AFFECTED, "/v1/keys/report"))

        return int(wait_until(find, "a report", ignoring=REQUEST_ERRORS)[1]) - 1

    def create(self):
        for index in VOTERS:
            self.start(index)
        self.wait_until_ready()
        self.token_file.write_text(self.add_user(USER, "machine", "write"))
        while (index := self.reporter()) != AFFECTED:
            self.stop(index)
            self.start(index)
            self.wait_until_ready()

    def check_start(self, leader):
        assert self.metric(leader, "is_leader"), "the leader changed before the incident"
        assert self.reporter() == AFFECTED, "the job moved before the incident"

    def check_unavailable(self, index):
        super().check_unavailable(index)
        if index in self.processes and not is_frozen(self.processes[index]):
            assert self.readiness(index) != "ready", "the instance believes that it is ready"

    def check_end(self, trial):
        """Checks that each paid order was shipped once, and that no job became a dead letter."""
        super().check_end(trial)
        for app in trial.applications.values():
            app.is_running = False
            app.thread.join()
        audit = self.run_client("audit")
        assert audit.returncode == 0, f"the audit failed: {audit.stdout[-200:]}{audit.stderr}"
        missing = self.paid_ids - set(map(int, re.findall(r"shipped (\d+)", audit.stdout)))
        assert not missing, f"paid orders weren't shipped: {missing}"

    def replace(self, old, new):
        super().replace(old, new)
        assert self.processes[old].wait(60) == 0, "the removed instance didn't stop cleanly"
        assert "stopping: this node was removed" in self.log(old).read_text()

    def back_up(self):
        self.ids_in_backup = set(self.paid_ids)
        super().back_up()

    def restore(self):
        self.paid_ids = self.ids_in_backup
        super().restore()

    def force_new_cluster(self, index):
        # The survivor may lack the last payments.
        self.paid_ids = set(sorted(self.paid_ids)[:-4])
        run(SHOP, "recover", "v1", self.data(index))


def is_frozen(process):
    with open(f"/proc/{process.pid}/status") as status:
        return "State:\tT" in status.read()


def follow_reports(app):
    store, previous = app.nodes.store(timeout=3), None
    while app.is_running:
        with contextlib.suppress(*REQUEST_ERRORS):
            if (report := store.send("GET", "/v1/keys/report")) != previous:
                app.record("ok")
            previous = report
        time.sleep(0.5)


def place_orders(app):
    """Requires each order to be shipped promptly, whichever instance's worker gets it."""

    def is_shipped():
        logs = app.nodes.logs.glob("node*.log")
        return any(f"shipped order {number} " in log.read_text() for log in logs)

    while app.is_running:
        number = next(app.nodes.order_ids)
        order, payment = (app.nodes.run_client(command, number) for command in ("order", "pay"))
        if payment.returncode:
            app.record(f"error {(order.stderr or payment.stderr).strip()}")
        else:
            app.nodes.paid_ids.add(number)
            try:
                wait_until(is_shipped, f"order {number} to be shipped", MAX_PAUSE_SECONDS)
                app.record("ok")
            except TimeoutError as error:
                app.record(f"error {error}")
        time.sleep(0.3)
