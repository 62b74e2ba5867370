#!/usr/bin/env python3
"""Checks the public API in a directory of symbol graphs, which docc.sh extracts.

Every symbol must be documented, and no declaration in the frozen list may be missing.
"""
import json
import pathlib
import sys

sys.dont_write_bytecode = True
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "Compatibility"))

import frozen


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
    problems = sorted(f"undocumented: {describe(s)}" for s in symbols if "docComment" not in s)
    problems += frozen.compare("swift", map(describe, symbols))
    if problems:
        sys.exit("\n".join(problems))
    print(f"{len(symbols)} public symbols")


main()
