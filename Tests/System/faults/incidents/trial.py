"""Runs the clients through one incident, and measures their recovery."""

import contextlib
import itertools
import os
import re
import subprocess
import threading
import time
import traceback

from support.node_processes import REQUEST_ERRORS, spawn, wait_until
from support.virtual_network import PORT, address

from .deployment import AFFECTED, APPLICATIONS, BALANCER, HEALTHY, ROUTES, THIRD
from .progress import MAX_PAUSE_SECONDS, RECOVERY_SECONDS, STEADY_SECONDS, Progress

# The harness keeps writing the time to this key, so its value shows how current a view is.
CLOCK_KEY = "app/clock/now"
POLL_SECONDS = 1
# Longer than any client's TTL and a pause, because until then a stuck client can appear to work.
MIN_PHASE_SECONDS = 26
START_SECONDS = 180


def report(message, file=None):
    print(time.strftime("%H:%M:%S"), message, file=file, flush=True)


class Application:
    """Runs a client's function on a thread, and records the outcomes that it reports."""

    def __init__(self, trial, client, name, host):
        self.trial, self.nodes = trial, trial.nodes
        self.client, self.name, self.host = client, name, host
        self.route = trial.clients[client].route
        self.progress, self.is_running, self.process = Progress(time.monotonic()), True, None
        self.log = open(self.nodes.logs / f"{name}.log", "a")
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        try:
            self.trial.clients[self.client].run(self)
        except Exception:
            if self.is_running:
                self.trial.harness_errors.append(traceback.format_exc())
        self.record(f"fatal exited: {self.last_message()}")

    def read_log(self):
        with open(self.log.name, errors="replace") as log:
            return log.read()

    def last_message(self):
        """Returns the last line on standard error, which unlike the records has no timestamp."""
        return "".join(re.findall(r"(?m)^(?!\d\d:).+", self.read_log())[-1:])

    def start(self, *command, **options):
        """Starts a process on the application's host, with the user's settings for Roost."""
        assert self.is_running, "the host is off"
        endpoints = [f"{name}:{PORT}" for name in ROUTES[self.route or "list"]]
        settings = [
            f"ROOST_HOME={self.nodes.home}/no-profile",
            f"ROOST_ENDPOINTS={','.join(endpoints)}",
            f"ROOST_TLS_CA={self.nodes.tls.ca}",
            f"ROOST_TOKEN_FILE={self.nodes.token_file}",
        ]
        options = {"stdout": subprocess.PIPE, "stderr": self.log, "text": True} | options
        command = [*self.nodes.network.enter(self.host), "env", *settings, *command]
        self.process = spawn(command, stdin=subprocess.PIPE, **options)
        return self.process

    def follow(self, *command):
        """Runs a process, and records each line of its output."""
        for line in self.start(*command).stdout:
            self.record(line.strip())

    def record(self, line):
        """Handles `ok [CONTENDER]`, `error REASON`, `fatal REASON`, or a value of the clock key."""
        report(line, self.log)
        now, (word, _, rest) = time.monotonic(), line.partition(" ")
        if word == "ok":
            self.progress.succeed(now, contender=rest)
        elif word == "clock" and now - float(rest) <= MAX_PAUSE_SECONDS:
            self.progress.succeed(now)
        elif word == "clock":
            self.progress.fail(f"its view is {now - float(rest):.0f} s old")
        elif word in ("error", "fatal"):
            self.progress.fail(rest, is_fatal=word == "fatal")

    def poll(self, process):
        """Yields at intervals while a process runs."""
        while process.poll() is None:
            yield
            time.sleep(POLL_SECONDS)


class Trial:
    def __init__(self, nodes, incident, clients, excused):
        """`excused` has the pairs of a phase and a client that aren't worth waiting for."""
        self.incident, self.excused = incident, excused
        self.nodes, self.clients, self.applications = nodes, clients, {}
        # For each client and phase, the recovery time in seconds, or the reason for the failure.
        self.results = {name: {} for name in clients}
        # The keys are those that a healthy member lists, or none during an outage.
        self.keys, self.harness_errors = [], []
        self.has_begun, self.judged_phase_count = False, 0
        # A watch may fail to log in while the clients start, and must restart after a restore.
        self.may_restart_watches = True

    def observe(self):
        store = self.nodes.store(timeout=3)
        while True:
            try:
                store.put(CLOCK_KEY, f"clock {time.monotonic():.1f}")
                self.keys = store.keys()
            except REQUEST_ERRORS:
                self.keys = []
            time.sleep(1.5)

    def start(self, clients, host=APPLICATIONS):
        for client in clients:
            row = self.clients[client]
            for name in [client, *(f"{client}-{copy}" for copy in range(2, row.copies + 1))]:
                self.applications[name] = Application(self, client, name, host)
            # Starting all at once would starve the members on a small machine.
            time.sleep(0.1 if row.route else 0.3)

    def abandon(self, host):
        """Stops following the applications on a host, and returns their clients' names."""
        abandoned = [app for app in self.applications.values() if app.host == host]
        for app in abandoned:
            self.applications.pop(app.name).is_running = False
        return list(dict.fromkeys(app.client for app in abandoned))

    @contextlib.contextmanager
    def reaching_only_affected_member(self):
        links = list(itertools.product([APPLICATIONS, BALANCER], [HEALTHY, THIRD]))
        for host, member in links:
            self.nodes.network.run(host, f"ip route add unreachable {address(member)}")
        self.nodes.wait_for_balancer([self.nodes.hosts[AFFECTED]])
        yield
        for host, member in links:
            self.nodes.network.run(host, f"ip route delete unreachable {address(member)}")
        self.nodes.wait_for_balancer()

    def prepare(self):
        """Connects every client to the affected member, even one that picks a member at random."""
        if self.incident.needs_fault_file:
            self.nodes.disk_fault_file = self.nodes.home / "faults"
        self.nodes.create()
        if any(client.route == "haproxy" for client in self.clients.values()):
            self.nodes.start_balancer()
        # gRPC uses the connection that is ready first, which would otherwise be left to chance.
        self.nodes.network.set_distance([APPLICATIONS], [HEALTHY, THIRD], round_trip=0.04)
        # Sentinel clients connect only to the leader.
        self.nodes.lead(AFFECTED)
        threading.Thread(target=self.observe, daemon=True).start()
        with self.reaching_only_affected_member():
            self.start(self.clients)
            self.require_progress()
            self.nodes.lead(self.incident.leader)
        self.require_progress()
        # A client may have left because the machine is busy.
        while strays := self.strays():
            report(f"returning {strays} to the affected member")
            with self.reaching_only_affected_member():
                wait_until(lambda: not self.strays(), "the clients to return")
            self.require_progress()
        self.nodes.check_start(self.incident.leader)
        self.has_begun, self.may_restart_watches = True, False
        for app in self.applications.values():
            app.progress.longest_gap = 0
        report(f"the incident begins, at a load average of {os.getloadavg()[0]:.1f}")

    def strays(self):
        """Returns the names of Roost's own clients that aren't connected to the affected member."""
        connected, apps = self.nodes.connected_processes(AFFECTED), self.applications.values()
        return [app.name for app in apps if app.route and app.process.pid not in connected]

    def require_progress(self):
        results = self.measure(set(self.applications), 0, START_SECONDS, steady_seconds=4)
        failures = {name: result for name, result in results.items() if isinstance(result, str)}
        assert not failures, f"clients failed before the incident: {failures}"

    def judge(self, phase, min_seconds=0):
        """Requires every client to recover, counting from now."""
        report(f"judging the phase '{phase}'")
        self.judged_phase_count += 1
        clients = [name for name, client in self.clients.items() if phase in client.phases]
        apps = [app for app in self.applications.values() if app.client in clients]
        awaited = {app.name for app in apps if (phase, app.client) not in self.excused}
        min_seconds = max(min_seconds, MIN_PHASE_SECONDS)
        results = self.measure(awaited, min_seconds, RECOVERY_SECONDS, STEADY_SECONDS)
        report(results)
        for client in clients:
            copies = [results[app.name] for app in apps if app.client == client]
            failures = [result for result in copies if isinstance(result, str)]
            self.results[client][phase] = failures[0] if failures else max(copies)

    def interruptions(self):
        """Returns the longest time for which a copy of each client went without a success."""
        apps = self.applications.values()
        return {
            client: max(app.progress.longest_gap for app in apps if app.client == client)
            for client in self.clients
        }

    def measure(self, awaited, min_seconds, recovery_seconds, steady_seconds):
        start, recovered = time.monotonic(), set()
        deadline = start + recovery_seconds + steady_seconds
        clients = {name: app.progress for name, app in self.applications.items()}
        time.sleep(min_seconds)
        while True:
            now = time.monotonic()
            times = {
                name: clients[name].recovery_time(start, now, steady_seconds) for name in clients
            }
            if now <= deadline:
                recovered |= {name for name in clients if times[name] is not None}
            # A client that had recovered in time may get over one late pause of a busy machine.
            pending = awaited if now <= deadline else awaited & recovered
            if now > deadline + MAX_PAUSE_SECONDS + steady_seconds or all(
                times[name] is not None or clients[name].has_ended for name in pending
            ):
                break
            time.sleep(POLL_SECONDS)
        assert not self.harness_errors, self.harness_errors[0]
        for name, app in self.applications.items():
            if times[name] is None or name not in recovered:
                times[name] = app.progress.last_error or "no progress, and no error"
        return times
