#!/usr/bin/env python3
"""Checks the targets and build settings that Package.swift computes from its variables."""

import json
import os
import pathlib
import subprocess
import sys
import tempfile

ROOT = pathlib.Path(__file__).resolve().parents[2]


def dump_package(directory=ROOT, **variables):
    environment = {k: v for k, v in os.environ.items() if not k.startswith("ROOST_")} | variables
    with tempfile.TemporaryDirectory() as scratch:
        command = ["swift", "package", "--scratch-path", scratch, "dump-package"]
        return subprocess.run(
            command, cwd=directory, env=environment, text=True, capture_output=True
        )


def load_targets(directory=ROOT, **variables):
    result = dump_package(directory, **variables)
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)["targets"]


def undeclared_dependencies(targets):
    """SwiftPM doesn't rebuild a target when a dependency that it doesn't declare changes."""
    declared = {t["name"]: {d["target"][0] for d in t["dependencies"]} for t in targets}
    for name, dependencies in declared.items():
        missing = set().union(*(declared[d] for d in dependencies)) - dependencies
        if missing:
            yield f"{name} doesn't declare its indirect dependencies {sorted(missing)}"


def dependencies_on_tests(targets):
    tests = {target["name"] for target in targets if target["type"] == "test"}
    for target in targets:
        for name in tests & {d["target"][0] for d in target["dependencies"]}:
            yield f"{target['name']} depends on the test target {name}, which Swift Build rejects"


def wrong_settings(targets, is_strict):
    for target in targets:
        settings = json.dumps(target["settings"])
        if "swiftLanguageMode" not in settings:
            continue
        if ("treatAllWarnings" in settings) != is_strict:
            yield f"{target['name']} must use treatAllWarnings if and only if ROOST_STRICT is set"
        # After a toolchain update, check whether incremental builds still need this.
        if '"-wmo"' not in settings:
            yield f"{target['name']} must use -wmo, or its debug build can be stale"


def wrong_tiers(default, extended):
    if default != [t for t in extended if not t["path"].startswith("Tests/Extended/")]:
        yield "ROOST_EXTENDED_TESTS must add the targets in Tests/Extended, and change no other"
    paths = {ROOT / target["path"] for target in extended}
    for directory in [*ROOT.glob("Tests/Unit/*"), *ROOT.glob("Tests/Extended/*")]:
        if any(directory.rglob("*.swift")) and directory not in paths:
            yield f"{directory} belongs to no target"


def wrong_selection():
    names = [target["name"] for target in load_targets(ROOST_ONLY="RaftTests,NodeTests")]
    if {name for name in names if name.endswith("Tests")} != {"RaftTests", "NodeTests"}:
        yield f"ROOST_ONLY must select from both tiers, but selected {names}"
    result = dump_package(ROOST_ONLY="RaftTests,RaftTest")
    if result.returncode == 0 or "unknown target 'RaftTest'" not in result.stderr:
        yield f"ROOST_ONLY must reject unknown names: {result.stderr}"


def wrong_macos_targets():
    manifest = (ROOT / "Package.swift").read_text()
    with tempfile.TemporaryDirectory() as directory:
        text = manifest.replace("os(macOS)", "true").replace("os(Linux)", "false")
        pathlib.Path(directory, "Package.swift").write_text(text)
        targets = load_targets(directory, ROOST_EXTENDED_TESTS="1")
    tests = {target["name"] for target in targets if target["type"] == "test"}
    expected = {path.name for path in ROOT.glob("Tests/Unit/*")} - {"DiskTests", "PlatformTests"}
    if tests != expected:
        yield f"macOS has missing or extra test targets: {sorted(tests ^ expected)}"
    yield from undeclared_dependencies(targets)


default = load_targets()
extended = load_targets(ROOST_EXTENDED_TESTS="1")
strict = load_targets(ROOST_EXTENDED_TESTS="1", ROOST_STRICT="1", ROOST_FUZZER="1")
problems = [*undeclared_dependencies(extended), *undeclared_dependencies(strict)]
problems += [*wrong_settings(extended, False), *wrong_settings(strict, True)]
problems += [*wrong_tiers(default, extended), *wrong_selection(), *dependencies_on_tests(extended)]
problems += wrong_macos_targets()
sys.exit("\n".join(problems) or None)
