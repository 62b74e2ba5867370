#!/usr/bin/env python3
"""Runs the benchmarks and updates Docs/reference/BENCHMARKS.md and Docs/images/benchmarks.svg.

Samples are saved to Tests/Benchmarks/results.json after each section. The exit status is 1 if any
measurement in the report has failed or is missing, even in a section that didn't run this time.

Requires the binaries from `./cluster.sh build kvbench` and the systems from install.sh.
ROOST_BIN_DIR overrides the directory of Roost's programs, and an etcd that precedes /usr/bin on the
PATH replaces the one from install.sh.
"""

import argparse
import contextlib
import datetime
import json
import os
import platform
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import report_render
from report_sections import ETCD, REDIS, ROOST, SECTIONS, ZOOKEEPER
from support.node_processes import BIN, ROOT

HERE = Path(__file__).resolve().parent
PAGE = ROOT / "Docs/reference/BENCHMARKS.md"
BEGIN = "<!-- Begin generated results. Update them with Tests/Benchmarks/report.py. -->"
END = "<!-- End generated results. -->"
SCRIPT_TIMEOUT = 1200
DEFAULT_BUILD = "./cluster.sh build"


def log(message):
    print(f"report: {message}", file=sys.stderr, flush=True)


def output_of(*command):
    return subprocess.check_output(command, text=True, stderr=subprocess.DEVNULL).strip()


def etcd_directory():
    return Path(output_of("bash", "-c", '. "$0"; echo "$ETCD_DIR"', HERE / "systems.sh"))


def export_search_paths():
    """Makes all scripts use this checkout's Python client, and the etcd that systems.sh selects."""
    os.environ["PYTHONPATH"] = str(ROOT / "Sources/Clients/Python")
    directory = etcd_directory()
    if shutil.which("etcd") != str(directory / "etcd"):
        os.environ["PATH"] = f"{directory}:{os.environ['PATH']}"


def versions(section):
    """Returns the versions of the systems in a section, and exits if one isn't installed."""
    commands = {
        ROOST: [BIN / "kvd", "--version"],
        ETCD: [etcd_directory() / "etcd", "--version"],
        ZOOKEEPER: ["java", "-cp", "/usr/share/java/zookeeper.jar", "org.apache.zookeeper.Version"],
        REDIS: ["redis-server", "--version"],
    }
    try:
        return {
            name: re.search(r"\d+\.\d+\.\d+(-rc\.\d+)?(\+debug)?", output_of(*command))[0]
            for name, command in commands.items()
            if any(name in row.systems for row in section.rows)
        }
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"report: {error}; run install.sh, and check ROOST_BIN_DIR and the PATH")


def check_build(build):
    """Exits if kvd is evidently not the build that the report would name."""
    libraries = output_of("ldd", BIN / "kvd")
    if build == DEFAULT_BUILD and "libswiftCore" in libraries:
        sys.exit(
            f"report: kvd links the Swift runtime dynamically, so it isn't from `{build}`; "
            "rebuild it, or name its build command with --build"
        )


def machine():
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    file_system = output_of("df", "--output=fstype", tempfile.gettempdir()).split()[-1]
    kernel = re.match(r"\d+\.\d+", platform.release())[0]
    return (
        f"{len(os.sched_getaffinity(0))} cores ({model[1] if model else platform.machine()}), "
        f"{memory:.0f} GiB of RAM, {file_system}, Linux {kernel}"
    )


def run_script(name, *arguments):
    """Runs a script, kills any processes that it leaves, and returns the JSON lines it printed."""
    with tempfile.TemporaryDirectory() as directory, tempfile.TemporaryFile("w+") as output:
        process = subprocess.Popen(
            [HERE / name, *map(str, arguments)],
            stdout=output,
            start_new_session=True,
            env={**os.environ, "TMPDIR": directory},
        )
        try:
            if process.wait(SCRIPT_TIMEOUT):
                log(f"{name} failed with status {process.returncode}")
        except subprocess.TimeoutExpired:
            log(f"{name} timed out after {SCRIPT_TIMEOUT} s")
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        output.seek(0)
        return [json.loads(line) for line in output if line.startswith("{")]


class Recorder:
    """Collects the samples of one section. A failed run is recorded as `None`."""

    def __init__(self, section):
        self.cells = {
            row.key(column): (system, row)
            for row in section.rows
            for column, system in row.systems.items()
        }
        self.systems = list(dict.fromkeys(system for system, _ in self.cells.values()))
        self.samples = {key: [] for key in self.cells}

    def record(self, lines, systems=None):
        """Adds one sample to every cell of `systems`, or to all cells by default."""
        # The lease workload prints an extra line, marked with `part`, for granting the leases.
        by_tag = {line["tag"]: line for line in lines if "part" not in line}
        for key, (system, row) in self.cells.items():
            if systems and system not in systems:
                continue
            line = by_tag.get(f"{system} {row.workload}", {})
            value = line.get(row.field)
            if value is None or line.get("errors") or (value == 0 and row.unit):
                log(f"FAILED: {key}: {line or 'no result'}")
                value = None
            self.samples[key].append(value and round(value, 3))

    def compare(self, rounds, *flags, systems=None):
        """Runs compare.sh for each system in turn, so that a slow period affects all of them."""
        for system in (systems or self.systems) * rounds:
            work = dict.fromkeys(row.workload for s, row in self.cells.values() if s == system)
            with tempfile.NamedTemporaryFile("r") as output:
                run_script(
                    "compare.sh",
                    "--systems",
                    system,
                    "--work",
                    " ".join(work),
                    "--rounds",
                    1,
                    "--out",
                    output.name,
                    *flags,
                )
                lines = [json.loads(line) for line in output]
            for line in lines:
                if sizes := [size for name, size in line.items() if name.startswith("rss_mb_")]:
                    line["max_rss_mb"] = max(sizes)
            self.record(lines, [system])


def measure(name, options):
    """Runs one section and returns its samples."""
    recorder, is_quick = Recorder(SECTIONS[name]), options.quick
    rounds = 1 if is_quick else options.rounds

    def compare(rounds, seconds, warmup, keys):
        if is_quick:
            seconds, warmup, keys = seconds / 5, warmup / 2, 1000
        recorder.compare(rounds, "--seconds", seconds, "--warmup", warmup, "--keys", keys)

    if name == "headline":
        compare(rounds, seconds=10, warmup=1, keys=100_000)
    elif name == "clients":
        for _ in range(rounds):
            recorder.record(run_script("clients.py", 0.3 if is_quick else 3))
    elif name == "standard":
        compare(rounds, seconds=1.5, warmup=0.5, keys=100_000)
    elif name == "distance":
        for system in recorder.systems * rounds:
            recorder.record(run_script("distance.py", system), [system])
    elif name == "connections":
        compare(rounds, seconds=3, warmup=2, keys=100_000)
    elif name == "tls":
        compare(rounds, seconds=1.5, warmup=0.5, keys=10_000)
    elif name == "memory":
        compare(1, seconds=1, warmup=0, keys=1_000_000)
    elif name == "overwrites":
        compare(1, seconds=1, warmup=0, keys=100_000)
    elif name == "failover":
        recorder.compare(rounds)
        if not is_quick:
            recorder.compare(max(0, 7 - rounds), systems=["roost", "etcd"])
    elif name == "lists":
        for _ in range(rounds):
            recorder.record(run_script("lists.py", "--json", *["--quick"] * is_quick))
    elif name == "idle":
        for system in recorder.systems * rounds:
            recorder.record(run_script("idle.py", system, 300 if is_quick else 3000, 7), [system])
    elif name == "redis":
        requests = 2000 if is_quick else 50_000
        for _ in range(rounds):
            recorder.record(run_script("redis_hot_key.py", "--json", "--requests", requests))
    elif name == "overload":
        lines = run_script("overload.py", *["--processes", 1, "--seconds", 2] * is_quick)
        recorder.record(
            [
                {"tag": f"{system} overload", **counts}
                for line in lines
                for system, counts in line.items()
                if counts["puts"]
            ]
        )
    return recorder.samples


def save(results, path):
    """Writes the results with each cell's samples on one line."""
    text = json.dumps(results, indent=1)
    text = re.sub(r"\[\n[^]]*\]", lambda match: json.dumps(json.loads(match[0])), text)
    path.write_text(text + "\n")


def split_page():
    """Returns the handwritten text before and after the generated region."""
    match = re.fullmatch(f"(.*){re.escape(BEGIN)}.*{re.escape(END)}(.*)", PAGE.read_text(), re.S)
    return match.groups() if match else sys.exit(f"report: generated region not found in {PAGE}")


def parse_options():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    group = parser.add_mutually_exclusive_group()
    group.add_argument(
        "--only",
        nargs="+",
        choices=SECTIONS,
        metavar="SECTION",
        help=f"measure only these sections: {', '.join(SECTIONS)}",
    )
    group.add_argument("--render", action="store_true", help="render the saved results only")
    parser.add_argument("--rounds", type=int, default=3, help="default: %(default)s")
    parser.add_argument(
        "--build",
        default=DEFAULT_BUILD,
        metavar="COMMAND",
        help="the command that built kvd, for the report (default: %(default)s)",
    )
    parser.add_argument(
        "--output",
        type=Path,
        metavar="DIR",
        help="keep the results, page, and chart in DIR instead of the repository",
    )
    parser.add_argument(
        "--quick", action="store_true", help="smoke test with tiny workloads; requires --output"
    )
    options = parser.parse_args()
    if options.quick and not options.output:
        parser.error("--quick requires --output, so that it can't overwrite real results")
    if options.rounds < 1:
        parser.error(f"--rounds must be at least 1, got {options.rounds}")
    return options


def main():
    options = parse_options()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    paths = [HERE / "results.json", PAGE, ROOT / "Docs/images/benchmarks.svg"]
    if options.output:
        paths = [options.output / path.relative_to(ROOT) for path in paths]
    for path in paths:
        path.parent.mkdir(parents=True, exist_ok=True)
    results_path, page_path, chart_path = paths
    results = json.loads(results_path.read_text()) if results_path.exists() else {}
    export_search_paths()
    names = [] if options.render else options.only or SECTIONS
    # Look up all versions first, so that a missing system is reported before anything runs.
    for name, used in {name: versions(SECTIONS[name]) for name in names}.items():
        check_build(options.build)
        log(f"{name}: starting with {used}")
        start = time.monotonic()
        results[name] = {
            "date": datetime.date.today().isoformat(),
            "machine": machine(),
            "versions": used,
            "build": options.build,
            "is_quick": options.quick,
            "samples": measure(name, options),
        }
        save(results, results_path)
        log(f"{name}: finished in {time.monotonic() - start:.0f} s")
    before, after = split_page()
    page_path.write_text(f"{before}{BEGIN}\n\n{report_render.markdown(results)}\n\n{END}{after}")
    chart_path.write_text(report_render.svg(results))
    log(f"wrote {page_path} and {chart_path}")
    problems = report_render.problems(results)
    for problem in problems:
        log(f"INCOMPLETE: {problem}")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
