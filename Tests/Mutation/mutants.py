"""Finds the one-line faults that can be applied to a Swift file, and compiles them into it.

The patterns rely on the layout that `swift format` produces. They don't know about types, so a few
of the mutants don't compile.
"""

import dataclasses
import hashlib
import re

COMMENT_OR_STRING = r'//.*|"""[\s\S]*?"""|"(?:\\\(.*?\)|\\.|[^"\n])*"'
# Code that only checks, describes, or deliberately breaks the rest.
EXEMPT_BLOCKS = [
    r"(?m)^( *)#if (INJECTED_BUGS|EXPENSIVE_CHECKS)[\s\S]*?^\1#endif",
    r"(?m)^( *).*(var|func) (\w*[dD]escription|\w*Violation|check\w*Invariants)\b"
    r".*\{\n[\s\S]*?^\1\}",
]
EXEMPT_CALL = (
    r"(?<!func )\b(precondition\w*|assert\w*|fatalError|endInput|check\w*Invariants|\w*Inject\w+)\("
)
CONCATENATION = r"\+ [\[_]|[\]_] \+ [a-z]|bigEndianBytes"
DECLARATION = r"\b(?:func |init\??[(<]|subscript\(|var \w+: [^=\n]*\{)[^{]*"
SUCCESSOR = r"(?<![\w.?)\]\\$])([\w.]*([iI]ndex|[tT]erm|last|match))\.next\b(?![(.]| =)"
KEYWORDS = (
    r"(break|case|catch|continue|default|defer|do|else|fallthrough|for|func|guard|if|import|init"
    r"|let|mutating|package|private|public|repeat|return|static|subscript|switch|throw|var|while)\b"
)

COMPARISON = "ComparisonPrecedence", "<T: Comparable>(a: T, b: T) -> Bool"
EQUALITY = "ComparisonPrecedence", "<T: Equatable>(a: T, b: T) -> Bool"
ADDITION = "AdditionPrecedence", "<T: AdditiveArithmetic>(a: T, b: T) -> T"
LOGICAL = "(a: Bool, b: @autoclosure () -> Bool) -> Bool"
# Each operator's replacement, precedence, and signature.
OPERATORS = {
    "<": ("<=", *COMPARISON),
    "<=": ("<", *COMPARISON),
    ">": (">=", *COMPARISON),
    ">=": (">", *COMPARISON),
    "==": ("!=", *EQUALITY),
    "!=": ("==", *EQUALITY),
    "+": ("-", *ADDITION),
    "-": ("+", *ADDITION),
    "&&": ("||", "LogicalConjunctionPrecedence", LOGICAL),
    "||": ("&&", "LogicalDisjunctionPrecedence", LOGICAL),
}

# Added to each mutated module. With no mutant selected, it reports the ones that the tests reach.
SWITCH = """\
import Glibc

private let selected = getenv("ROOST_MUTANT").map { Int(atoi($0)) }
nonisolated(unsafe) private let reached = calloc(1 << 16, 1).assumingMemoryBound(to: Bool.self)

@usableFromInline func isMutant(_ number: Int) -> Bool {
  if let selected { return number == selected }
  if !reached[number] {
    reached[number] = true
    let line = "reached mutant \\(number)\\n"
    _ = write(2, line, line.utf8.count)
  }
  return false
}

@usableFromInline func extremum<T: Comparable>(isMin: Bool, _ a: T, _ rest: T...) -> T {
  rest.reduce(a) { isMin ? min($0, $1) : max($0, $1) }
}
"""


@dataclasses.dataclass(eq=False)
class Mutant:
    """A fault that replaces `source[start:end]` with `replacement`."""

    path: str
    source: str
    start: int
    end: int
    replacement: str
    # The code that selects the fault at run time. `#` stands for the condition, and `@` for the
    # original code if that can contain other mutants. Operators have no template.
    template: str = ""

    @property
    def original(self):
        return self.source[self.start : self.end]

    @property
    def lines(self):
        first = self.source.count("\n", 0, self.start) + 1
        return range(first, first + self.original.count("\n") + 1)

    @property
    def id(self):
        key = f"{self.path}:{self.start}:{self.end}:{self.replacement}"
        return hashlib.sha256(key.encode()).hexdigest()[:7]

    @property
    def diff(self):
        before = self.source[self.source.rfind("\n", 0, self.start) + 1 : self.start]
        after = self.source[self.end : self.source.find("\n", self.end)]
        old, new = (
            " ".join((before + code + after).split()) for code in (self.original, self.replacement)
        )
        return f"  - {old}\n  + {new}".rstrip()


def find(path, source):
    """Returns every mutant of a file."""
    code = mask(source)
    faults = [*token_faults(code), *condition_faults(code, source), *statement_faults(code)]
    return [Mutant(path, source, *fault) for fault in faults]


def mask(source):
    """Blanks out the text that must not be mutated, without moving the rest."""

    def blank(text):
        return re.sub(r"[^\n]", " ", text)

    def blank_unless_string(match):
        return "_" * len(match[0]) if match[0][0] == '"' else blank(match[0])

    code = re.sub(COMMENT_OR_STRING, blank_unless_string, source)
    for pattern in EXEMPT_BLOCKS:
        code = re.sub(pattern, lambda match: blank(match[0]), code)
    while call := re.search(EXEMPT_CALL, code):
        end = scan(code, call.end(), r"\)") + 1
        code = code[: call.start()] + blank(code[call.start() : end]) + code[end:]
    return code


def scan(code, start, pattern):
    """Returns the offset of the next match of `pattern` or closing bracket at the same depth."""
    depth, stop = 0, re.compile(pattern)
    for offset in range(start, len(code)):
        if depth == 0 and (stop.match(code, offset) or code[offset] in ")]}"):
            return offset
        depth += (code[offset] in "([{") - (code[offset] in ")]}")
    return len(code)


def line_at(code, offset):
    return code[code.rfind("\n", 0, offset) + 1 : code.find("\n", offset)]


def token_faults(code):
    for match in re.finditer(r"(?<!func )(?<= )([<>]=?|[=!]=|&&|\|\||[-+](?! 1\b))(?= )", code):
        if code.startswith(" nil", match.end()):
            # The operand may not be Equatable, so negate the result instead.
            start = re.search(r"[\w$.?\[\]]* $", code[max(0, match.start() - 100) : match.start()])
            operand, end = start[0], match.end() + len(" nil")
            if re.match(r"[\w$]", operand):
                yield (
                    match.start() - len(operand),
                    end,
                    f"{operand}{OPERATORS[match[0]][0]} nil",
                    "(# != (@))",
                )
        elif not (match[0] == "+" and re.search(CONCATENATION, line_at(code, match.start()))):
            yield *match.span(), OPERATORS[match[0]][0]
    for match in re.finditer(r"(?<![\w.])(Swift\.)?(min|max)\(", code):
        is_min = match[2] == "min"
        template = "extremum(isMin: !#, " if is_min else "extremum(isMin: #, "
        yield *match.span(), "max(" if is_min else "min(", template
    values = {
        r"(?<!case )(?<!while )\btrue\b": lambda match: "false",
        r"(?<!case )\bfalse\b": lambda match: "true",
        r"(?<= [-+] )1\b": lambda match: "0",
        SUCCESSOR: lambda match: match[1],
    }
    for pattern, replace in values.items():
        for match in re.finditer(pattern, code):
            yield *match.span(), replace(match), f"(# ? {replace(match)} : {match[0]})"


def condition_faults(code, source):
    """Negates or drops each Boolean clause of a condition list."""
    for match in re.finditer(r"(?<![#\w])(if|guard|while|for .* where)\s+", code):
        start, is_only_clause = match.end(), True
        while True:
            end = scan(code, start, r",|\s+(else\b|\{)")
            is_only_clause &= code[end] != ","
            if not re.match(r"(let|var|case|true)\b|#", code[start:end]):
                value = "false" if is_only_clause and match[1] == "if" else "true"
                yield start, end, value, f"(# ? {value} : (@))"
                yield start, end, f"!({source[start:end]})", "(# != (@))"
            if code[end] != ",":
                break
            start = re.compile(r",\s*").match(code, end).end()


def statement_faults(code):
    """Deletes assignments and calls."""
    starts = r"(?m)^ +(?=\w)|^ +(?:if|for|defer|guard)\b.*? \{ (?=\w.* \}$)|^ +case .*: (?=\w)"
    for match in re.finditer(starts, code):
        start = match.end()
        end = scan(code, start, r"(?<![= ]) *\n(?! *[-+.?&|:])| \}")
        if is_deletable(code[:start].rstrip(), code[start:end], code[end:].lstrip()):
            yield start, end, "", "if !# { @ }"


def is_deletable(before, statement, after):
    """Returns whether `statement` is an assignment or a call that the compiler doesn't need."""
    declarations = re.findall(DECLARATION, before)
    previous_line = before[before.rfind("\n") + 1 :].strip()
    is_continuation = re.search(r"([,=(\[]|\b(if|guard|while|return))$", previous_line)
    if not declarations or is_continuation or re.match(KEYWORDS, statement) or statement[-1] == ",":
        return False
    if target := re.match(r"([\w.?\[\]]+) [-+|&]?=\s", statement):
        is_constant = re.search(rf"\blet {re.escape(target[1])}: [^=\n]*\n", before[-1000:])
        return not declarations[-1].startswith("init") and not is_constant
    if not re.match(r"(try\?? |_ = )*(?!self\.init)[a-z][\w.?\[\]]*(\(| \{)", statement):
        return False
    # The only call in a block may be an implicit result.
    if not re.search(r"(\{|:| in)$", previous_line) or not re.match(r"\}|case |default:", after):
        return True
    if re.match(r"(\} else|defer|for|if|while)\b", previous_line):
        return True
    is_void = declarations[-1].startswith("func") and not re.search(r"->[^)]*$", declarations[-1])
    return is_void and bool(re.match(r"(case|default)\b|\)|.*\bfunc ", previous_line))


def instrument(source, numbers):
    """Compiles mutants into `source` without moving its lines, given each mutant's number.

    Returns the new source, and the declarations that it needs in addition to `SWITCH`.
    """
    edits, declarations = [], ""
    for mutant, number in numbers.items():
        prefix, keeps_original, suffix = mutant.template.replace(
            "#", f"isMutant({number})"
        ).partition("@")
        if keeps_original:
            # At the same offset, longer ranges open first and close last.
            length = mutant.end - mutant.start
            edits += [
                (mutant.start, mutant.start, -length, prefix),
                (mutant.end, mutant.end, length, suffix),
            ]
        elif mutant.template:
            edits.append((mutant.start, mutant.end, 0, prefix))
        else:
            # A custom operator leaves it to the compiler to find the operands.
            name = "".join(chr(0x2200 + digit) for digit in divmod(number, 256))
            new, precedence, signature = OPERATORS[mutant.original]
            right = "b()" if signature == LOGICAL else "b"
            declarations += (
                f"infix operator {name}: {precedence}\n@usableFromInline func {name} {signature} "
                f"{{ isMutant({number}) ? a {new} {right} : a {mutant.original} {right} }}\n"
            )
            edits.append((mutant.start, mutant.end, 0, name))
    for start, end, _, text in sorted(edits, reverse=True):
        source = source[:start] + text + source[end:]
    return source, declarations
