#!/usr/bin/env python3
"""Checks the build settings that Package.swift computes, with and without ROOST_STRICT."""

import json
import os
import pathlib
import subprocess
import sys
import tempfile

ROOT = pathlib.Path(__file__).resolve().parents[2]


def load_targets(**variables):
    environment = {k: v for k, v in os.environ.items() if not k.startswith("ROOST_")} | variables
    with tempfile.TemporaryDirectory() as scratch:
        command = ["swift", "package", "--scratch-path", scratch, "dump-package"]
        output = subprocess.run(
            command, cwd=ROOT, env=environment, check=True, stdout=subprocess.PIPE
        )
    return json.loads(output.stdout)["targets"]


def undeclared_dependencies(targets):
    """SwiftPM doesn't rebuild a target when a dependency that it doesn't declare changes."""
    declared = {t["name"]: {d["target"][0] for d in t["dependencies"]} for t in targets}
    for name, dependencies in declared.items():
        missing = set().union(*(declared[d] for d in dependencies)) - dependencies
        if missing:
            yield f"{name} doesn't declare its indirect dependencies {sorted(missing)}"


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


default, strict = load_targets(), load_targets(ROOST_STRICT="1", ROOST_FUZZER="1")
problems = [*undeclared_dependencies(default), *undeclared_dependencies(strict)]
problems += [*wrong_settings(default, False), *wrong_settings(strict, True)]
sys.exit("\n".join(problems) or None)
