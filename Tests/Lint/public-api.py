#!/usr/bin/env python3
"""Checks the public API in a directory of symbol graphs, which docc.sh extracts.

Every symbol must be documented, and the declarations must match public-api.txt, so that a breaking
change shows up in review as a removed line. Set ROOST_REWRITE=1 to update that file.
"""
import difflib
import json
import os
import pathlib
import sys

LISTING = pathlib.Path(__file__).with_suffix(".txt")


def load_symbols(directory):
    """Returns the declared symbols, without those that the compiler generates or inherits."""
    symbols = {}
    for path in pathlib.Path(directory).glob("*/*.symbols.json"):
        for symbol in json.loads(path.read_text())["symbols"]:
            identifier = symbol["identifier"]["precise"]
            if "location" in symbol and "::SYNTHESIZED::" not in identifier:
                symbols[identifier] = symbol
    return list(symbols.values())


def describe(symbol):
    declaration = "".join(part["spelling"] for part in symbol["declarationFragments"])
    return ".".join(symbol["pathComponents"][:-1] or ["-"]) + ": " + " ".join(declaration.split())


def main():
    symbols = load_symbols(sys.argv[1])
    lines = sorted(describe(symbol) for symbol in symbols)
    if os.environ.get("ROOST_REWRITE") == "1":
        LISTING.write_text("".join(line + "\n" for line in lines))
    problems = sorted(f"undocumented: {describe(s)}" for s in symbols if "docComment" not in s)
    changes = list(difflib.unified_diff(LISTING.read_text().splitlines(), lines, n=0, lineterm=""))
    if changes:
        problems += changes[2:]
        problems.append("the public API changed; note it in CHANGELOG.md and set ROOST_REWRITE=1")
    if problems:
        sys.exit("\n".join(problems))
    print(f"{len(symbols)} public symbols")


main()
