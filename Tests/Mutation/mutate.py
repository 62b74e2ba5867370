#!/usr/bin/env python3
"""Applies random one-line faults to Swift sources, and reports the ones that the tests miss.

The whole sample is compiled once, into a copy of the package in .build/mutation, and an environment
variable selects one mutant at a time. Each mutant runs against the suites that reach it, fastest
first, until a test fails, crashes, or exceeds its CPU time limit.
"""

import argparse
import collections
import os
import pathlib
import random
import re
import resource
import subprocess
import sys

sys.dont_write_bytecode = True
import mutants

ROOT = pathlib.Path(__file__).resolve().parents[2]
COPY = ROOT / ".build/mutation"
COPIED = ["Package.swift", "Docs", "Sources", "Tests"]
TEST_BINARY = COPY / ".build/debug/roostPackageTests.xctest"
TEST_COMMAND = [TEST_BINARY, "--testing-library", "swift-testing"]
# ROOST_REWRITE would make every scenario pass, and ROOST_STRICT would reject the generated code.
ENVIRONMENT = {k: v for k, v in os.environ.items() if not k.startswith("ROOST_")}
ENVIRONMENT["ROOST_EXTENDED_TESTS"] = "1"
MEMORY_LIMIT = 4 << 30
# Without an entry point, SwiftPM needs an index of the sources to look for XCTest cases.
ENTRY_POINT = b"""\
import Testing
@main enum Main { static func main() async { await __swiftPMEntryPoint() as Never } }
"""

Suite = collections.namedtuple("Suite", "seconds name reached")


def files_in(path):
    """Returns the files at or below `path`, other than build products."""
    return [
        file
        for file in ([path] if path.is_file() else sorted(path.rglob("*")))
        if file.is_file() and ".build" not in file.relative_to(path).parts
    ]


def find_mutants(paths):
    return [
        mutant
        for path in paths
        for file in files_in(path.resolve())
        if file.suffix == ".swift" and "BugInjection" not in file.parts
        for mutant in mutants.find(str(file.relative_to(ROOT)), file.read_text())
    ]


def update_copy(numbers):
    """Copies the package with the given mutants compiled in, writing only the files that differ."""
    contents = {
        str(file.relative_to(ROOT)): file.read_bytes()
        for name in COPIED
        for file in files_in(ROOT / name)
    }
    contents["Tests/XCTMain.swift"] = ENTRY_POINT
    for path in sorted({mutant.path for mutant in numbers}):
        in_file = {mutant: number for mutant, number in numbers.items() if mutant.path == path}
        source, declarations = mutants.instrument(next(iter(in_file)).source, in_file)
        contents[path] = source.encode()
        switch = "/".join(path.split("/")[:3] + ["MutantSwitch.swift"])
        contents[switch] = contents.get(switch, mutants.SWITCH.encode()) + declarations.encode()
    for name in COPIED:
        for file in files_in(COPY / name):
            if str(file.relative_to(COPY)) not in contents:
                file.unlink()
    for path, content in contents.items():
        file = COPY / path
        if not file.exists() or file.read_bytes() != content:
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(content)


def build(sample, targets):
    """Builds the tests, and returns the number of each mutant that compiles."""
    numbers = {mutant: number for number, mutant in enumerate(sample)}
    command = ["swift", "build", "--build-tests", "--disable-index-store"]
    command += ["-debug-info-format", "none", "-Xswiftc", "-continue-building-after-errors"]
    while True:
        update_copy(numbers)
        result = subprocess.run(
            command,
            cwd=COPY,
            env=ENVIRONMENT | {"ROOST_ONLY": targets},
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        if result.returncode == 0:
            return numbers
        errors = set(re.findall(r"(Sources/\S+\.swift):(\d+):\d+: .*error: ", result.stdout))
        culprits = {m for path, line in errors for m in nearest(numbers, path, int(line))}
        if not culprits:
            sys.exit(f"{result.stdout}\nthe build failed in code that has no mutants")
        numbers = {mutant: number for mutant, number in numbers.items() if mutant not in culprits}


def nearest(candidates, path, line):
    """Returns the mutants that are closest to a line."""
    distances = {m: min(abs(line - n) for n in m.lines) for m in candidates if m.path == path}
    return [m for m, distance in distances.items() if distance == min(distances.values())]


def run_suites(names, number=None, cpu_limit=600):
    """Runs suites until a test fails. Returns whether they passed, the output, and CPU time."""

    def set_limits():
        resource.setrlimit(resource.RLIMIT_CPU, (cpu_limit, cpu_limit))
        resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_LIMIT, MEMORY_LIMIT))
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))

    environment = ENVIRONMENT | {"SWIFT_BACKTRACE": "enable=no"}
    if number is not None:
        environment["ROOST_MUTANT"] = str(number)
    start, output = cpu_seconds(), ""
    with subprocess.Popen(
        [*TEST_COMMAND, "--no-parallel", "--filter", f"^({'|'.join(names)})/"],
        cwd=COPY,
        env=environment,
        preexec_fn=set_limits,
        text=True,
        errors="replace",
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    ) as process:
        for line in process.stdout:
            output += line
            if "recorded an issue" in line:
                process.kill()
                break
    return process.returncode == 0, output, cpu_seconds() - start


def cpu_seconds():
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure_suites():
    """Checks that every suite passes without a mutant, and returns the suites, fastest first."""
    tests = subprocess.check_output([*TEST_COMMAND, "--list-tests"], env=ENVIRONMENT, text=True)
    suites = []
    for name in sorted({test.split("/")[0] for test in tests.splitlines()}):
        passed, output, seconds = run_suites([name])
        if not passed:
            sys.exit(f"{output}\n{name} fails without a mutant")
        reached = {int(number) for number in re.findall(r"reached mutant (\d+)", output)}
        suites.append(Suite(seconds, name, reached))
    return sorted(suites)


def test(number, suites):
    """Returns the mutant's outcome and the reason for it."""
    reaching = [suite for suite in suites if number in suite.reached]
    # Starting a process costs more than most suites do, so the fast ones share one.
    fast = [suite for suite in reaching if suite.seconds < 0.5]
    for batch in filter(None, [fast] + [[suite] for suite in reaching[len(fast) :]]):
        cpu_limit = int(3 * sum(suite.seconds for suite in batch)) + 2
        passed, output, _ = run_suites([suite.name for suite in batch], number, cpu_limit)
        if not passed:
            return "killed", "".join(re.findall(r"Test (\w+)\(.* started", output)[-1:])
    return "survived", "no test fails" if reaching else "no test reaches it"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tests", help="test targets of either tier, such as RaftTests,ReplicaTests")
    parser.add_argument("paths", nargs="+", type=pathlib.Path, help="the sources to mutate")
    parser.add_argument("--count", type=int, default=30, help="the sample size (default: 30)")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="default: random")
    parser.add_argument("--only", metavar="ID,...", help="rerun these mutants instead of a sample")
    options = parser.parse_args()

    candidates = find_mutants(options.paths)
    if options.only:
        ids = set(options.only.split(","))
        sample = [mutant for mutant in candidates if mutant.id in ids]
        if unknown := ids - {mutant.id for mutant in sample}:
            parser.error(f"unknown mutants {sorted(unknown)}; editing a file changes its IDs")
    else:
        sample = random.Random(options.seed).sample(candidates, min(options.count, len(candidates)))
        print(f"seed {options.seed}: {len(sample)} of {len(candidates)} mutants", flush=True)

    numbers = build(sample, options.tests)
    suites = measure_suites()
    counts = collections.Counter()
    for mutant in sorted(sample, key=lambda mutant: (mutant.path, mutant.start)):
        outcome, reason = (
            test(numbers[mutant], suites) if mutant in numbers else ("uncompilable", "skipped")
        )
        counts[outcome] += 1
        print(f"{mutant.id} {mutant.path}:{mutant.lines[0]}: {outcome} ({reason})", flush=True)
        if outcome == "survived":
            print(mutant.diff, flush=True)
    if not numbers:
        sys.exit("no mutant compiled")
    totals = ", ".join(f"{counts[name]} {name}" for name in ("killed", "survived", "uncompilable"))
    print(f"{totals}: score {counts['killed'] / len(numbers):.0%}, {cpu_seconds():.0f} CPU-seconds")


if __name__ == "__main__":
    main()
