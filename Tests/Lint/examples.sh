#!/usr/bin/env bash
# Builds the package in Docs/Examples with the dependency line from the README, and runs its
# programs while killing members. With --build, runs only the examples that embed their own nodes.
#
# usage: bash Tests/Lint/examples.sh [--build]
set -u
root=$(cd -- "${BASH_SOURCE[0]%/*}/../.." && pwd)
ROOST_HOME=$(mktemp -d)
export ROOST_HOME
cd "$root" || exit 1
build=${1:-}
pids=()

cluster() { [[ $build = --build ]] || "$root/cluster.sh" "$@" --name examples --port 18401 --release; }

cleanup() {
  local code=$? pid
  for pid in "${pids[@]}"; do kill -9 "$pid" 2>/dev/null; done
  [[ -z ${local_shop:-} ]] || kill "$local_shop"
  cluster clean >/dev/null 2>&1
  rm -rf -- "$ROOST_HOME"
  exit "$code"
}
trap cleanup EXIT

fail() {
  printf 'FAILED: %s\n' "$1"
  tail -n 20 "$ROOST_HOME"/*.txt 2>/dev/null
  exit 1
}

# run NAME PROGRAM ARGUMENTS...: starts a background job that logs to NAME.txt, and sets `pid`.
run() {
  local name=$1
  shift
  stdbuf -oL "$programs/$1" "${@:2}" >"$ROOST_HOME/$name.txt" 2>&1 &
  pid=$!
  pids+=("$pid")
}

# Simulates a crash with SIGKILL.
crash() {
  kill -9 "$1"
  wait "$1" 2>/dev/null
}

# wait_for_line NAME PATTERN SECONDS: waits until a program prints a matching line.
wait_for_line() {
  local tenths=$(($3 * 10))
  until grep -q -- "$2" "$ROOST_HOME/$1.txt"; do
    ((tenths-- > 0)) || fail "timed out waiting for $1 to print '$2'"
    sleep 0.1
  done
}

# Repeatedly kills and restarts the leader until the given processes have exited.
kill_leaders_until_exit() {
  local pid is_alive=1 node kills=0
  while ((is_alive)); do
    node=$(cluster kill leader 2>/dev/null | grep -o '[0-9]*' | head -n 1)
    [[ -n $node ]] && kills=$((kills + 1))
    sleep 1
    [[ -n $node ]] && cluster restart "$node" >/dev/null
    sleep 1
    is_alive=0
    for pid in "$@"; do kill -0 "$pid" 2>/dev/null && is_alive=1; done
  done
  printf '%s leaders were killed\n' "$kills"
}

# use_dependency LINE: makes the examples depend on Roost through a line from the README. If the
# line has a URL, it is redirected to the copy of this checkout.
use_dependency() {
  [[ -n $1 ]] || fail "the README lacks a dependency line"
  local manifest line=${1/url: \"*\",/url: \"file://$ROOST_HOME/roost\",}
  manifest=$(<Docs/Examples/Package.swift)
  [[ $manifest == *"$local_dependency"* ]] || fail "Docs/Examples has no dependency to replace"
  printf '%s\n' "${manifest/"$local_dependency"/$line}" >"$ROOST_HOME/Examples/Package.swift"
}

# Runs SwiftPM on the examples with the settings that an app would have.
swiftpm() {
  env -u ROOST_STRICT swift "$1" --package-path "$ROOST_HOME/Examples" \
    --scratch-path "$root/.build/examples" --cache-path "$ROOST_HOME/cache" \
    --security-path "$ROOST_HOME/security" "${@:2}" >"$ROOST_HOME/build.txt" 2>&1
}

# The copy includes uncommitted changes. It has a main branch and the tag of the upcoming release, so
# the README may depend on either a branch or a version.
mkdir "$ROOST_HOME/roost" "$ROOST_HOME/Examples"
cp -R Package.swift Sources Tests "$ROOST_HOME/roost"
cp -R Docs/Examples/Sources "$ROOST_HOME/Examples"
copy() { git -C "$ROOST_HOME/roost" -c user.name=CI -c user.email=ci@example.com "$@"; }
{ copy init -qb main && copy add -A && copy commit -qm copy; } || fail "could not commit a copy"
version=$(sed -n 's/.* let release = "\([0-9.]*\).*/\1/p' Sources/Support/Base/Program.swift)
copy tag "v$version" || fail "could not tag the copy"
rm -rf .build/examples
local_dependency='.package(name: "roost", path: "../..")'
use_dependency "$(grep -om 1 '\.package(path: [^)]*)' README.md)"
swiftpm package show-dependencies || fail "the README's path dependency does not resolve"
url_dependency=$(grep -om 1 '\.package(url: [^)]*)' README.md)
grep -qF "$url_dependency" Docs/guides/EMBEDDING.md || fail "the embedding guide has another dependency line"
use_dependency "$url_dependency"
swiftpm build -debug-info-format none --disable-index-store || fail "Docs/Examples does not build"
! grep -E 'Examples/.*warning:' "$ROOST_HOME/build.txt" || fail "Docs/Examples builds with warnings"
swiftpm build -debug-info-format none --disable-index-store --product kvctl || fail "kvctl does not build"
programs=$root/.build/examples/debug
awk '/^<!-- Package.swift -->/ { state = 1 } /^```$/ { if (state == 2) exit } state == 2 { print }
  /^```swift$/ { if (state == 1) state = 2 }' Docs/guides/TUTORIAL.md >"$ROOST_HOME/Package.swift"
swift package --package-path "$ROOST_HOME" dump-package >/dev/null || fail "the tutorial's manifest is invalid"
(cd "$ROOST_HOME" && timeout 60 "$programs/embedded") || fail "the embedded example failed"

SHOP_BIN_DIR=$programs Docs/Examples/run-shop.sh 18411 >"$ROOST_HOME/local.txt" 2>&1 &
local_shop=$!
wait_for_line local "kvctl watch" 120
grep -E '^  (\.|shop) ' "$ROOST_HOME/local.txt" | timeout 120 bash -e || fail "the commands of run-shop.sh failed"
kill "$local_shop"
wait "$local_shop" || fail "run-shop.sh did not stop cleanly"
local_shop=''

# serve ID RELEASE [OPTION...]: starts an instance of the shop, with more lines in its config file.
serve() {
  : >"$ROOST_HOME/shop$1.txt"
  printf '%s\n' "id = $1" "cluster = shop" "peers = $1=unix:shop$1.sock" "${@:3}" >"shop$1.conf"
  run "shop$1" shop serve "$2" "shop$1.conf" "shop$1"
  shops[$1]=$pid
  wait_for_line "shop$1" "readiness: " 60
}

shop() { timeout 120 "$programs/shop" "$@" >"$ROOST_HOME/client.txt" 2>&1; }

admin() { "$programs/kvctl" "$@" --timeout 60s >"$ROOST_HOME/client.txt" 2>&1; }

# Places orders and pays for two in three, until the file `stop` exists. Faults may fail some calls.
place_orders() {
  local id=1
  until [[ -e stop ]]; do
    "$programs/shop" order $((++id)) && ((id % 3)) && "$programs/shop" pay "$id" && echo "shipped $id" >>paid
    sleep 0.05
  done >orders.txt 2>&1
}

# Waits for three more payments, so that the next fault finds jobs in progress.
wait_for_payments() {
  local target=$(($(wc -l <paid) + 3)) tenths=600
  until (($(wc -l <paid) >= target)); do
    ((tenths-- > 0)) || fail "the shop takes no payments"
    sleep 0.1
  done
}

# restart ID RELEASE: stops a member gracefully and starts a release in its place.
restart() {
  kill "${shops[$1]}"
  wait "${shops[$1]}" || fail "member $1 did not stop cleanly"
  grep -q "saved a snapshot" "shop$1.txt" || fail "member $1 saved no snapshot"
  serve "$1" "$2"
  wait_for_payments
}

# audit FILE: checks that every order has expired or has one shipment, as those in FILE must.
audit() {
  shop audit || fail "the orders, keys, and shipments don't match"
  ! grep -vxFf client.txt "$1" || fail "these paid orders were not shipped"
  grep -q '^[1-9][0-9]* orders expired' client.txt || fail "no order expired"
  echo "$(grep -c shipped client.txt) orders were shipped once, and $(grep expired client.txt)"
}

expect_error() {
  if shop "${@:2}" || ! grep -q "$1" "$ROOST_HOME/client.txt"; then fail "expected '$1' from: ${*:2}"; fi
}

cd "$ROOST_HOME" || exit 1
shops=()
export ROOST_ENDPOINTS=unix:shop1.sock,unix:shop2.sock,unix:shop3.sock
serve 1 v1 bootstrap
shop order 1 || fail "could not order"
expect_error duplicate order 1
for id in 2 3; do
  serve "$id" v1
  admin member add "unix:shop$id.sock" || fail "could not add member $id"
done
echo "the shop grew from one member to three"

: >paid
place_orders &
customer=$!
pids+=("$customer")
for _ in 1 2 3; do
  wait_for_payments
  leader=$(grep -o 'became leader in term [0-9]*' shop[123].txt | sort -nk 5 | tail -n 1 | cut -c 5)
  crash "${shops[leader]}"
  wait_for_payments
  serve "$leader" v1
done
echo "the shop survived kill -9 of its leaders and their workers"

admin upgrade hold || fail "could not hold the version"
for id in 1 2 3; do restart "$id" v2; done
restart 1 v1
admin upgrade finish --yes || fail "could not release the hold"
expect_error upgrade close
restart 1 v2
cp paid paid-before-backup
admin backup create shop.backup || fail "could not take a backup"
wait_for_payments
touch stop
wait "$customer"
# The leader enables the new command once it has heard from every upgraded member.
for _ in {1..100}; do shop close && break; sleep 0.1; done
echo "the shop changed its schema in a rolling upgrade, with a rollback"

for id in 1 2 3; do crash "${shops[id]}"; done
for id in 1 2 3; do serve "$id" v2; done
expect_error soldOut order 0
audit paid
echo "the shop survived kill -9 of every member"

admin member remove 3 --yes || fail "could not remove a member"
wait_for_line shop3 "stopping: this node was removed from the cluster" 60
wait "${shops[3]}" || fail "the removed member did not stop cleanly"
for id in 1 2; do crash "${shops[id]}"; done
rm -rf shop1 shop2 shop3
serve 1 v2 bootstrap "restore = shop.backup"
audit paid-before-backup
crash "${shops[1]}"
echo "the shop was restored from a backup"
unset ROOST_ENDPOINTS
cd "$root" || exit 1
[[ $build != --build ]] || exit 0

cluster start 3 >/dev/null || fail "could not start the cluster"
eval "$(cluster env)"

# The standby scheduler takes over when the active one crashes.
run a scheduler a; a=$pid
wait_for_line a "a is running cleanup" 10
run b scheduler b; b=$pid
wait_for_line a "a is running report" 10
crash "$a"
wait_for_line b "b is the leader" 20
wait_for_line b "b is running" 10
kill "$b"
echo "the standby scheduler took over"

# The cache observes every change.
run cache cache; cache=$pid
kvctl put prices/tea 3 >/dev/null
kvctl put prices/milk 2 >/dev/null
wait_for_line cache "2 prices, total 5; tea costs 3" 10
kill "$cache"
echo "the cache is up to date"

# One of the tutorial's workers crashes during a job, and another retries it.
run worker1 mailer work; worker1=$pid
"$programs/mailer" add ann bob cem dan eve || fail "could not enqueue mail"
wait_for_line worker1 "sending to ann, attempt 1" 10
crash "$worker1"
run worker2 mailer work; worker2=$pid
cluster kill leader >/dev/null
wait_for_line worker2 "attempt 2" 30
wait_for_line worker2 "sending to eve" 30
kill "$worker2"
for node in 1 2 3; do cluster restart "$node" >/dev/null; done
echo "no mail was lost"

# Run every recipe while killing leaders.
run tour tour; tour=$pid
kill_leaders_until_exit "$tour"
wait "$tour" || fail "the tour exited with an error"
cat "$ROOST_HOME/tour.txt"

# Fifty tasks in five processes contend for one lock. Some processes are paused past its TTL.
holders=()
for number in 1 2 3 4 5; do run "holder$number" holders 30; holders+=("$pid"); done
(
  for frozen in "${holders[@]:0:3}"; do
    sleep 3
    kill -STOP "$frozen"
    sleep 4
    kill -CONT "$frozen"
  done
) &
kill_leaders_until_exit "${holders[@]}"
for holder in "${holders[@]}"; do wait "$holder" || fail "a holder exited with an error"; done
cat "$ROOST_HOME"/holder*.txt | grep -v lost | sort -k 2 -n >"$ROOST_HOME/sections"
awk '$2 < end { print "overlap:", last, "and", $0; bad = 1 } { end = $3; last = $0 } END { exit bad }' "$ROOST_HOME/sections" ||
  fail "two tasks held the lock at the same time"
count=$(kvctl get count)
writes=$(kvctl get -r by/ --count)
sections=$(wc -l <"$ROOST_HOME/sections")
[[ $count == "$writes" ]] || fail "the count is $count after $writes writes: a write with a stale fencing token succeeded"
((sections > 50 && sections <= count)) || fail "expected 51 to $count critical sections, got $sections"
printf '%s critical sections ran without overlap; %s were canceled after losing the lock\n' "$sections" \
  "$(cat "$ROOST_HOME"/holder*.txt | grep -c lost)"

# Run a custom state machine under load while killing each member in turn.
cd "$ROOST_HOME" || exit 1
members=()
for id in 1 2 3; do run "member$id" ledger member "$id"; members[id]=$pid; done
for id in 1 2 3; do wait_for_line "member$id" started 20; done
run pay ledger pay 2000; pay=$pid
kills=0
while kill -0 "$pay" 2>/dev/null; do
  id=$((kills % 3 + 1))
  crash "${members[id]}"
  kills=$((kills + 1))
  sleep 0.7
  run "member$id" ledger member "$id"; members[id]=$pid
  sleep 1.3
done
wait "$pay" || fail "a payment is missing"
cat pay.txt
printf '%s members were killed\n' "$kills"
((kills > 2)) || fail "the workload completed before every member was killed"
