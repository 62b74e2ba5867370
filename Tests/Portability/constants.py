#!/usr/bin/env python3
"""Compares the constants that Roost copies from OpenSSL or the kernel with their headers.

usage: constants.py DEBIAN_ROOT

DEBIAN_ROOT has the unpacked packages libc6-dev, linux-libc-dev, and libssl-dev. A copied constant
keeps its C name, so this script checks every constant whose name starts with a capital letter.
"""

import platform
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
HEADERS = [
    "errno.h",
    "linux/filter.h",
    "linux/io_uring.h",
    "linux/prctl.h",
    "linux/seccomp.h",
    "openssl/err.h",
    "openssl/ssl.h",
    "openssl/x509v3.h",
    "sys/syscall.h",
]
DECLARATIONS = {
    ".swift": re.compile(r"\blet ([A-Z]\w+)(?:: \w+)? =\s+(.+)"),
    ".c": re.compile(r"#define ([A-Z]\w+) +([(\d].*)"),
}
# The commands and options in calls to OpenSSL.
SETTING = re.compile(r"\.\w+_(?:ctrl|set_options|set_flags|set_verify)\([^,]+,([^,)]+)")
ARCHITECTURE_CHOICE = re.compile(r"#if arch\(x86_64\)(.*?)(?:#else(.*?))?#endif", re.S)


def assertions(path):
    """Yields a C assertion for each constant that a file declares for this architecture."""
    branch = r"\1" if platform.machine() == "x86_64" else r"\2"
    text = ARCHITECTURE_CHOICE.sub(branch, path.read_text())
    for name, value in DECLARATIONS[path.suffix].findall(text):
        # C has no separators in numbers, and would shift them as 32-bit integers.
        value = re.sub(r"\b(\d\w*?)U?\b", lambda number: f"{int(number[1], 0)}ULL", value)
        yield f'_Static_assert({name} == ({value}), "wrong {name} in {path.relative_to(ROOT)}");'


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    for path in ROOT.glob("Sources/**/*.swift"):
        for setting in SETTING.findall(path.read_text()):
            if not all(re.fullmatch(r"[A-Z]\w+", part.strip()) for part in setting.split("|")):
                sys.exit(f"error: {path} passes {setting.strip()} to OpenSSL; use the C name")
    paths = [*ROOT.glob("Sources/**/*"), *ROOT.glob("Tests/**/*.swift")]
    lines = [line for path in paths if path.suffix in DECLARATIONS for line in assertions(path)]
    assert lines, "no constants found"
    program = "\n".join([*(f"#include <{header}>" for header in HEADERS), *lines])
    command = ["clang", f"--sysroot={sys.argv[1]}", "-fsyntax-only", "-x", "c", "-"]
    if subprocess.run(command, input=program, text=True).returncode:
        sys.exit("error: some constants don't match the headers")
    print(f"{len(lines)} constants match the headers")


if __name__ == "__main__":
    main()
