#!/usr/bin/env python3
"""Checks the public API in a directory of symbol graphs, which docc.sh extracts.

Every symbol must be documented, and no declaration, conformance, or default implementation in the
frozen list may be missing. Tests/System must be on the PYTHONPATH.
"""

import collections
import json
import pathlib
import subprocess
import sys

from support import frozen

# The compiler adds these conformances, and its versions differ in when it reports them.
IMPLICIT_PROTOCOLS = {"Copyable", "Escapable", "SendableMetatype", "BitwiseCopyable"}


def load_graphs(directory):
    """Returns the declared symbols by identifier, and the pairs in each kind of relationship."""
    symbols, relationships = {}, collections.defaultdict(set)
    for path in pathlib.Path(directory).glob("*/*.symbols.json"):
        graph = json.loads(path.read_text())
        for symbol in graph["symbols"]:
            identifier = symbol["identifier"]["precise"]
            # Skip the symbols that the compiler generates or inherits.
            if "location" in symbol and "::SYNTHESIZED::" not in identifier:
                symbols[identifier] = symbol
        for relationship in graph["relationships"]:
            if "::SYNTHESIZED::" not in relationship["source"]:
                relationships[relationship["kind"]].add(
                    (relationship["source"], relationship["target"])
                )
    return symbols, relationships


def describe(symbol):
    declaration = "".join(part["spelling"] for part in symbol["declarationFragments"])
    return ".".join(symbol["pathComponents"][:-1] or ["-"]) + ": " + " ".join(declaration.split())


def conformances(pairs):
    """Yields the conformances, which include those of standard types to Roost's protocols."""
    identifiers = sorted({identifier for pair in pairs for identifier in pair})
    names = subprocess.check_output(
        ["swift", "demangle", "--simplified", "--compact"],
        text=True,
        input="".join(f"$s{identifier[2:]}\n" for identifier in identifiers),
    )
    names = dict(zip(identifiers, names.splitlines(), strict=True))
    for source, target in pairs:
        if names[target] not in IMPLICIT_PROTOCOLS:
            yield f"{names[source]}: conforms to {names[target]}"


def protocol_contracts(symbols, relationships):
    """Yields each default implementation, and one line per protocol for what has none.

    A new requirement without a default changes that line, because it breaks conforming types.
    """
    provided = set()
    for default, requirement in relationships["defaultImplementationOf"]:
        provided.add(requirement)
        constraints = symbols[default].get("swiftExtension", {}).get("constraints", [])
        conditions = "".join(sorted(f", if {c['lhs']} is {c['rhs']}" for c in constraints))
        yield f"{describe(symbols[default])} is a default{conditions}"
    mandatory = collections.defaultdict(list)
    for requirement, protocol in relationships["requirementOf"]:
        # An associated type has its default in its declaration.
        if requirement not in provided and " = " not in describe(symbols[requirement]):
            mandatory[protocol].append(symbols[requirement]["pathComponents"][-1])
    for identifier, symbol in symbols.items():
        if symbol["kind"]["identifier"] == "swift.protocol":
            names = " ".join(sorted(mandatory[identifier])) or "nothing"
            yield f"{symbol['pathComponents'][-1]}: requires {names}"


def main():
    symbols, relationships = load_graphs(sys.argv[1])
    problems = sorted(
        f"undocumented: {describe(s)}" for s in symbols.values() if "docComment" not in s
    )
    problems += frozen.compare(
        "swift",
        [
            *map(describe, symbols.values()),
            *conformances(relationships["conformsTo"]),
            *protocol_contracts(symbols, relationships),
        ],
    )
    if problems:
        sys.exit("\n".join(problems))
    print(f"{len(symbols)} public symbols")


main()
