#!/usr/bin/env python3
"""Checks that Swift code has one assignment per statement, except for swaps and destructuring.

The formatter's rule `NoAssignmentInExpressions` rejects `return x = y`.
"""

import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
COMMENT_OR_STRING = re.compile(r'//.*|(#*)"""(?s:.*?)"""\1|#".*?"#|"(?:\\.|[^"\\\n])*"')
# What follows a list of targets: their types, if any, and the start of the value.
ASSIGNMENT = re.compile(r"(?:: \([^=\n]*\))? =\s+(?:(?:try|await|unsafe) )*(?=\()")


def find_tuples(code):
    """Returns the end and the elements of each parenthesized list, by its start."""
    tuples, stack = {}, []
    for match in re.finditer(r"[][(){},]", code):
        if match[0] in "([{":
            stack.append([match.start()])
        elif stack and match[0] == ",":
            stack[-1].append(match.start())
        elif stack:
            bounds = [*stack.pop(), match.start()]
            elements = [code[bounds[i] + 1 : bounds[i + 1]].strip() for i in range(len(bounds) - 1)]
            if match[0] == ")" and len(elements) > 1:
                tuples[bounds[0]] = match.end(), elements
    return tuples


def find_violations(source):
    """Returns the numbers of the lines that assign a list of values to a list of targets."""
    code = COMMENT_OR_STRING.sub(lambda match: "\n" * match[0].count("\n"), source)
    tuples, lines = find_tuples(code), []
    for start, (end, targets) in tuples.items():
        assignment = ASSIGNMENT.match(code, end)
        if not assignment or assignment.end() not in tuples:
            continue
        values = tuples[assignment.end()][1]
        prefix = code[code.rfind("\n", 0, start) + 1 : start]
        is_type = prefix.endswith(": ") and not re.match(r" *(case |default|@unknown|\.)", prefix)
        is_pattern = re.search(r"\bcase (let )?$", prefix)
        is_swap = targets != values and sorted(targets) == sorted(values)
        if not (is_type or is_pattern or is_swap):
            lines.append(code.count("\n", 0, start) + 1)
    return sorted(lines)


def test_rule():
    rejected = [
        "(a, b) = (1, 2)",
        "var (a, b) = (a, b)",
        "let (a, b): ([Int], Int) = ([], 0)",
        'if x { (a[0], b) = try (\n  f(1, 2), ")"\n) }',
        "case .x: (a, b) = (b, 2)",
    ]
    accepted = [
        "(a, b) = (b, a)",
        "let (a, b) = (try f(1, 2)).pair",
        "var pair: (Int, Int) = (1, 2)",
        "if case (1, let b) = (x, y) {}",
        "// (a, b) = (1, 2)",
    ]
    for source in rejected + accepted:
        assert find_violations(source) == ([1] if source in rejected else []), source


def main():
    test_rule()
    paths = [ROOT / "Package.swift"]
    for directory in "Sources", "Tests", "Docs/Examples/Sources":
        paths += sorted((ROOT / directory).rglob("*.swift"))
    errors = [
        f"{path.relative_to(ROOT)}:{line}: write one assignment per statement"
        for path in paths
        for line in find_violations(path.read_text())
    ]
    if errors:
        sys.exit("\n".join(errors))


if __name__ == "__main__":
    main()
