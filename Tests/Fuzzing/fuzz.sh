#!/usr/bin/env bash
# Fuzzes HTTP for so many seconds: bash Tests/Fuzzing/fuzz.sh [SECONDS]. It begins with the requests of Docs/HTTP.md, and goes on where an
# earlier run has ended. An input that traps or hangs stays in .build/fuzz/found; give it to kvfuzz alone to see where.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
export ROOST_FUZZER=1 ROOST_FUZZ=http
[ -n "${ROOST_BUILT:-}" ] || swift build -c release --sanitize fuzzer --product kvfuzz --scratch-path .build/fuzz
mkdir -p .build/fuzz/{corpus,found}
python3 - <<'PYTHON'
import re, shlex
from pathlib import Path

# The first byte chooses the decoder, for a whole node the second one how the request is cut.
for place, line in enumerate(re.findall(r"^curl (.*)$", Path("Docs/HTTP.md").read_text(), re.M)):
    words, method, fields, body, path = iter(shlex.split(line)), "GET", "", "", "/"
    for word in words:
        if word == "-X": method = next(words)
        elif word == "-H": fields += next(words) + "\r\n"
        elif word in ("-d", "--data-binary"): method, body = ("POST" if word == "-d" else method), next(words)
        elif word != "-N": path = word[word.index("/"):]
    request = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n{fields}Content-Length: {len(body)}\r\n\r\n{body}".encode()
    Path(f".build/fuzz/corpus/page-{place}-parser").write_bytes(b"\0" + request)
    Path(f".build/fuzz/corpus/page-{place}-node").write_bytes(b"\1\2" + request * 2)
PYTHON
exec .build/fuzz/release/kvfuzz -dict=Tests/Fuzzing/http.dict -max_len=4096 -timeout=20 -rss_limit_mb=2048 \
  -max_total_time="${1:-600}" -print_final_stats=1 -artifact_prefix=.build/fuzz/found/ .build/fuzz/corpus
