#!/usr/bin/env bash
# Builds the package in Docs/Examples, which is written as a reader would write it, and runs its programs on a cluster whose
# leaders are killed: bash Tests/Lint/examples.sh [--debug | --build]; with --build it ends once they are built.
set -u
root=$(cd -- "${BASH_SOURCE[0]%/*}/../.." && pwd)
ROOST_HOME=$(mktemp -d)
export ROOST_HOME
cd "$root" || exit 1
build=${1:---release}
started=()

cluster() { [[ $build = --build ]] || "$root/cluster.sh" "$@" --name examples --port 18401 ${build#--release}; }
kvctl() { "$root/.build/${build#--}/kvctl" "$@"; }

finish() {
  local code=$? process
  for process in "${started[@]}"; do kill -9 "$process" 2>/dev/null; done
  cluster clean >/dev/null 2>&1
  rm -rf -- "$ROOST_HOME"
  exit "$code"
}
trap finish EXIT

fail() {
  printf 'FAILED: %s\n' "$1"
  tail -n 20 "$ROOST_HOME"/*.txt 2>/dev/null
  exit 1
}

# run NAME PROGRAM ARGUMENTS...: starts a program whose lines go to NAME.txt, and sets `process`.
run() {
  local name=$1
  shift
  stdbuf -oL "$programs/$1" "${@:2}" >"$ROOST_HOME/$name.txt" 2>&1 &
  process=$!
  started+=("$process")
}

# Ends a program as a crash would.
crash() {
  kill -9 "$1"
  wait "$1" 2>/dev/null
}

# until_line NAME WORDS SECONDS: waits until a program has said something.
until_line() {
  local tenths=$(($3 * 10))
  until grep -q -- "$2" "$ROOST_HOME/$1.txt"; do
    ((tenths-- > 0)) || fail "$1 never said '$2'"
    sleep 0.1
  done
}

# Kills one leader after the other until the programs that are named have ended.
kill_leaders_until_end_of() {
  local one is_alive=1 node kills=0
  while ((is_alive)); do
    node=$(cluster kill leader 2>/dev/null | grep -o '[0-9]*' | head -n 1)
    [[ -n $node ]] && kills=$((kills + 1))
    sleep 1
    [[ -n $node ]] && cluster restart "$node" >/dev/null
    sleep 1
    is_alive=0
    for one in "$@"; do kill -0 "$one" 2>/dev/null && is_alive=1; done
  done
  printf '%s leaders were killed\n' "$kills"
}

# In the folder of this package's own build, so that nothing is compiled twice.
swift build --package-path Docs/Examples --scratch-path .build >"$ROOST_HOME/build.txt" 2>&1 || fail "Docs/Examples does not build"
! grep -E 'Examples/.*warning:' "$ROOST_HOME/build.txt" || fail "Docs/Examples builds with warnings"
programs=$root/.build/debug
awk '/^<!-- Package.swift -->/ { wanted = 1 } /^```$/ { if (wanted == 2) exit } wanted == 2 { print }
  /^```swift$/ { if (wanted == 1) wanted = 2 }' Docs/guides/TUTORIAL.md >"$ROOST_HOME/Package.swift"
swift package --package-path "$ROOST_HOME" dump-package >/dev/null || fail "the tutorial's manifest is wrong"
(cd "$ROOST_HOME" && timeout 60 "$programs/embedded") || fail "the embedded example failed"
[[ $build != --build ]] || exit 0

cluster start 3 >/dev/null || fail "no cluster"
eval "$(cluster env)"

# One scheduler is active, and the other takes over.
run a scheduler a; a=$process
until_line a "a runs cleanup" 10
run b scheduler b; b=$process
until_line a "a runs report" 10
crash "$a"
until_line b "b leads" 20
until_line b "b runs" 10
kill "$b"
echo "the scheduler's successor took over"

# The cache hears of each change.
run cache cache; cache=$process
kvctl put prices/tea 3 >/dev/null
kvctl put prices/milk 2 >/dev/null
until_line cache "2 prices, 5 in all; tea costs 3" 10
kill "$cache"
echo "the cache is fresh"

# The tutorial's workers: one dies in the middle of a mail.
run one mailer work; one=$process
"$programs/mailer" add ann bob cem dan eve || fail "no mail could be added"
until_line one "sending to ann, attempt 1" 10
crash "$one"
run two mailer work; two=$process
cluster kill leader >/dev/null
until_line two "attempt 2" 30
until_line two "sending to eve" 30
kill "$two"
for node in 1 2 3; do cluster restart "$node" >/dev/null; done
echo "no mail was lost"

# Every recipe, while leaders are killed.
run tour tour; tour=$process
kill_leaders_until_end_of "$tour"
wait "$tour" || fail "the tour ended early"
cat "$ROOST_HOME/tour.txt"

# Fifty tasks in five processes want one lock; some processes are frozen for longer than the lock lives.
holders=()
for number in 1 2 3 4 5; do run "holder$number" holders 30; holders+=("$process"); done
(
  for frozen in "${holders[@]:0:3}"; do
    sleep 3
    kill -STOP "$frozen"
    sleep 4
    kill -CONT "$frozen"
  done
) &
kill_leaders_until_end_of "${holders[@]}"
for holder in "${holders[@]}"; do wait "$holder" || fail "a holder ended early"; done
cat "$ROOST_HOME"/holder*.txt | grep -v lost | sort -k 2 -n >"$ROOST_HOME/bodies"
awk '$2 < end { print "overlap:", last, "and", $0; bad = 1 } { end = $3; last = $0 } END { exit bad }' "$ROOST_HOME/bodies" ||
  fail "two bodies held the lock at the same time"
count=$(kvctl get count)
writes=$(kvctl get -r by/ --count)
bodies=$(wc -l <"$ROOST_HOME/bodies")
[[ $count == "$writes" ]] || fail "the count is $count after $writes writes: one was made under a lost grant"
((bodies > 50 && bodies <= count)) || fail "$bodies bodies made $count writes"
printf '%s bodies held the lock one after the other, %s were stopped in time\n' "$bodies" \
  "$(cat "$ROOST_HOME"/holder*.txt | grep -c lost)"

# A program's own state machine, whose members are killed one after the other while it is used.
cd "$ROOST_HOME" || exit 1
members=()
for id in 1 2 3; do run "member$id" ledger member "$id"; members[id]=$process; done
for id in 1 2 3; do until_line "member$id" runs 20; done
run pay ledger pay 2000; pay=$process
kills=0
while kill -0 "$pay" 2>/dev/null; do
  id=$((kills % 3 + 1))
  crash "${members[id]}"
  kills=$((kills + 1))
  sleep 0.7
  run "member$id" ledger member "$id"; members[id]=$process
  sleep 1.3
done
wait "$pay" || fail "a payment is missing"
cat pay.txt
printf '%s members were killed\n' "$kills"
((kills > 2)) || fail "it was over before each member had died"
