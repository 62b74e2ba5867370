#!/usr/bin/env bash
# usage: bash Tests/Fuzzing/fuzz.sh [SECONDS [all|http|redis]...]
#
# Fuzzes the named decoder groups (default: all three) in parallel. Corpora persist between runs,
# and the HTTP corpus is seeded from Docs/reference/HTTP.md. Failing inputs are saved in
# .build/fuzz/found.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
seconds=${1:-600}
groups=("${@:2}")
((${#groups[@]} > 0)) || groups=(all http redis)
for group in "${groups[@]}"; do
  [[ $group =~ ^(all|http|redis)$ ]] || { echo "error: unknown group '$group'" >&2; exit 2; }
done

ROOST_FUZZER=1 swift build -c release --sanitize fuzzer --product kvfuzz --scratch-path .build/fuzz
mkdir -p .build/fuzz/{corpus/{all,http,redis},found}
python3 - <<'PYTHON'
import re, shlex
from pathlib import Path

# The first byte selects the decoder. For the full-server target, the second byte controls how the
# request is split into chunks.
for index, line in enumerate(re.findall(r"^curl (.*)$", Path("Docs/reference/HTTP.md").read_text(), re.M)):
    args, method, headers, body, path = iter(shlex.split(line)), "GET", "", "", "/"
    for arg in args:
        if arg == "-X": method = next(args)
        elif arg == "-H": headers += next(args) + "\r\n"
        elif arg in ("-d", "--data-binary"): method, body = ("POST" if arg == "-d" else method), next(args)
        elif arg != "-N": path = arg[arg.index("/"):]
    request = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {len(body)}\r\n\r\n{body}".encode()
    Path(f".build/fuzz/corpus/http/page-{index}-parser").write_bytes(b"\0" + request)
    Path(f".build/fuzz/corpus/http/page-{index}-node").write_bytes(b"\1\2" + request * 2)
PYTHON

fuzz() {
  local options=(-max_len=9000)
  if [[ $1 == all ]]; then unset ROOST_FUZZ; else export ROOST_FUZZ=$1; fi
  [[ $1 != http ]] || options=(-max_len=4096 -dict=Tests/Fuzzing/http.dict)
  # Swift's backtracer is so slow that libFuzzer would report a crash as a timeout.
  export SWIFT_BACKTRACE=enable=no
  exec .build/fuzz/release/kvfuzz "${options[@]}" -timeout=20 -rss_limit_mb=2048 \
    -max_total_time="$seconds" -artifact_prefix=".build/fuzz/found/$1-" ".build/fuzz/corpus/$1"
}

trap 'jobs -pr | xargs -r kill' EXIT
declare -A pids
for group in "${groups[@]}"; do
  fuzz "$group" >".build/fuzz/$group.log" 2>&1 &
  pids[$group]=$!
done
status=0
for group in "${groups[@]}"; do
  lines=1
  wait "${pids[$group]}" || status=1 lines=80
  tail -n "$lines" ".build/fuzz/$group.log" | sed "s/^/$group: /"
done
exit "$status"
