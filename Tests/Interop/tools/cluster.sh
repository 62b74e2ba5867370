#!/usr/bin/env bash
# Tests the cluster.sh commands end to end on an isolated cluster. Exits on the first failure.
# usage: bash Tests/Interop/tools/cluster.sh [--tls]
tls=''
for argument in "$@"; do
  case $argument in
    --tls) tls=--tls ;;
    *) printf 'usage: bash Tests/Interop/tools/cluster.sh [--tls]\n' >&2 && exit 2 ;;
  esac
done
source "${BASH_SOURCE[0]%/*}/../support/assertions.sh"
root=$(cd -- "${BASH_SOURCE[0]%/*}/../../.." && pwd)
ROOST_HOME=$(mktemp -d)
export ROOST_HOME
cd / || exit 1

port=17401
# The cluster runs the release build, or the programs in ROOST_BIN_DIR.
cluster() { "$root/cluster.sh" "$@" --release $tls --name e2e --port "$port"; }

cleanup() {
  local code=$?
  if ((code != 0)); then cluster logs | tail -n 40; fi
  cluster clean >/dev/null 2>&1
  rm -rf -- "$ROOST_HOME"
  exit "$code"
}
trap cleanup EXIT

# expect CODE TEXT COMMAND...: asserts that COMMAND exits with CODE and its output contains TEXT.
expect() { expect_code "$1" "*$2*" "${@:3}"; }

# Runs kvctl during an election. After 3 s without a leader, it exits with 6 and changes nothing.
patient_kvctl() {
  local deadline=$((SECONDS + 120)) status
  while true; do
    kvctl "$@" --timeout 120s
    status=$?
    ((status == 6 && SECONDS < deadline)) || return "$status"
  done
}

expect 0 "" test -z "$(cluster help | awk 'length > 80')"

# A checkout with a fake toolchain shows what the script builds.
checkout=$ROOST_HOME/checkout
mkdir -p "$checkout"/{Sources/Tools,toolchain}
cp -R "$root/Sources/Tools/cluster" "$checkout/Sources/Tools"
cp "$root"/{cluster.sh,Package.swift} "$checkout"
cat >"$checkout/toolchain/swift" <<'SCRIPT'
#!/bin/sh
cd "${0%/*}/.."
[ "$1" != --version ] || exec echo "Swift version ${FAKE_VERSION:-6.3.1} (swift-RELEASE)"
case $* in *'-c release'*) output=.build/release ;; *) output=.build/debug ;; esac
output=${FAKE_OUTPUT:-$output}
case $* in *--show-bin-path*) exec echo "$PWD/$output" ;; esac
[ -e Sources/Edited.swift ] || { sleep 1 && touch Sources/Edited.swift; }
echo '[1/4] Compiling'
[ -z "${FAKE_WAIT:-}" ] || timeout 120 sh -c 'until grep -q % "$FAKE_WAIT"; do sleep 0.1; done'
mkdir -p $output
for name in kvd kvctl; do cp /bin/false $output/$name; done
SCRIPT
chmod +x "$checkout/toolchain/swift"
in_checkout() { ROOST_BIN_DIR='' PATH=$checkout/toolchain:$PATH "$checkout/cluster.sh" "$@" --name fake; }
# Regression test: a file that was saved during a build counted as built.
expect 0 "building Roost" in_checkout build
expect 0 "building Roost" in_checkout build
expect_code 0 "" in_checkout build
# Without a terminal, a long build prints lines of progress. This one lasts until the first line.
rm -r "$checkout/.build"
FAKE_WAIT=$checkout/output in_checkout build >"$checkout/output"
expect_code 0 $'building Roost\nbuilding Roost: 25% after *' cat "$checkout/output"
# With --tls, `start` stops right after the build, because the fake kvctl creates no certificates.
start_and_list_builds() { in_checkout start --tls "$@" >/dev/null 2>&1; cd "$checkout/.build" && echo *; }
expect_code 0 release start_and_list_builds
rm -r "$checkout/.build"
expect_code 0 debug start_and_list_builds
echo '3 17601 1' >"$ROOST_HOME/fake/cluster"
expect 0 ".build/debug" in_checkout env
expect 0 "stopped" in_checkout stop --release
# `swift test` may link a debug program after a change that it didn't compile.
rm "$ROOST_HOME/fake/cluster"
expect_code 1 "error: can't generate certificates" in_checkout start --tls
touch "$checkout/Sources/Edited.swift"
sleep 1
touch "$checkout"/.build/debug/{kvd,kvctl}
expect_code 1 "building Roost*" in_checkout start --tls
expect_code 0 "debug release" start_and_list_builds --release
echo '3 17601 1' >"$ROOST_HOME/fake/cluster"
expect 0 ".build/release" in_checkout env
# Debug builds can be stale with other toolchains, so these start with a release build.
for version in 6.4 6.30 7.0; do
  rm -r "$checkout/.build"
  FAKE_VERSION=$version expect_code 0 release start_and_list_builds
done
# They also put the programs in another directory.
rm -r "$checkout/.build"
for products in .build/native/release .build/out/Products/Release-linux; do
  touch "$checkout/Package.swift"
  FAKE_OUTPUT=$products expect 0 "building Roost" in_checkout build
  expect 0 "" test "$checkout/.build/release/kvd" -ef "$checkout/$products/kvd"
done
# A build that fails after linking doesn't count either.
rm "$checkout/Sources/Edited.swift"
echo 'exit 1' >>"$checkout/toolchain/swift"
touch "$checkout/Package.swift"
expect 1 "build failed" in_checkout build
expect 1 "build failed" in_checkout build
expect 0 "deleted cluster" in_checkout clean
rm -r "$checkout"

expect 0 "" cluster build
expect 1 "cluster 'e2e' not found" cluster status
expect 2 "unknown command" cluster bogus
expect 2 "invalid node count 99" cluster start 99
expect_code 0 "Dashboard: http${tls:+s}://127.0.0.1:1740[123]"$'\n'"*puts kvctl on your PATH*" cluster start 3
# A command with an extra argument must do nothing, so all nodes are still running afterward.
for command in {start,stop,restart,kill,pause,resume,partition,remove,backup,restore,logs}' 1 2' \
  {status,env,clean,heal,add,upgrade,demo,chaos}' 2' 'slow-disk 1 100 2' 'logs 1 -f 2'; do
  expect 2 "unexpected argument '2'" cluster $command
done
for command in 'stop -f' 'demo --seed 1' 'pause 1 --for 5s'; do
  expect 2 "applies only to" cluster $command
done
for command in start 'kill 1' clean; do
  expect 1 "already exists on port $port" "$root/cluster.sh" $command --name e2e --port 17701
done
expect 0 "already running" cluster start
expect 1 "exists with 3 nodes" cluster start 5
eval "$(cluster env)"
expect 0 "e2e" kvctl cluster list
shows_leader() { local output && output=$("$@") && [[ $output == *leader* ]]; }
eventually shows_leader cluster status
# The script manages the cluster that `env` selected, and its hints name any other one.
eventually shows_leader "$root/cluster.sh" status
expect 1 "start --name main" "$root/cluster.sh" status --name main
kvctl cluster add remote kv.invalid:1 >/dev/null
for command in start clean; do
  ROOST_CLUSTER=remote expect 2 "that this script didn't create" "$root/cluster.sh" $command
done
ROOST_CLUSTER=remote expect 2 "ROOST_ENDPOINTS doesn't match" kvctl get greeting
expect 0 "Removed" kvctl cluster remove remote
ROOST_BIN_DIR=$ROOST_HOME expect 1 "kvd not found in" cluster build
# A command that names the leader waits until there is one.
for node in 1 2 3; do expect 0 "paused" cluster pause "$node"; done
(sleep 3 && cut -d ' ' -f 1 "$ROOST_HOME"/e2e/n[123]/pid | xargs kill -CONT) &
expect 0 "started" cluster restart leader
eventually cluster status
expect 0 "stopped" cluster stop leader
expect 0 "puts kvctl on your PATH" cluster start
[[ $(cluster status) =~ unreachable|unknown ]] && { echo "FAILED: a node is down after start"; exit 1; }
expect 0 "revision 2" kvctl put greeting hello
expect 0 "hello" kvctl get greeting
expect 4 "else" kvctl txn 'if absent greeting' 'then put greeting x'
expect 0 "token 1" kvctl lock mine -- sh -c 'echo token $ROOST_FENCE'
expect 0 "greeting" kvctl watch greeting --from 1 --limit 1
expect 0 "killed" cluster kill leader
expect 0 "hello" patient_kvctl get greeting
expect 0 "revision 3" kvctl put greeting again
for node in 1 2 3; do expect 0 "node $node started" cluster restart "$node"; done
eventually cluster status
expect 0 "again" kvctl get greeting
# The hint must name the paused node by ID, because the leader changes while it is paused.
paused=$(cluster pause leader | sed -n 's/^hint: .*resume \([0-9]*\).*/\1/p')
expect 0 "again" patient_kvctl get greeting
expect 0 "node $paused resumed" cluster resume "$paused"
eventually cluster status
# Nodes must close inherited file descriptors, so the lock is released when this shell closes it.
exec 7>"$ROOST_HOME/lock"
flock 7
cluster restart 1 >/dev/null
exec 7>&-
expect 0 "" flock -n "$ROOST_HOME/lock" true
eventually cluster status
# A partitioned leader is replaced, then rejoins when the partition heals.
expect 0 "is partitioned" cluster partition leader
expect 0 "revision 4" patient_kvctl put greeting again
expect 0 "delayed by 100 ms" cluster slow-disk 1 100
expect 0 "revision 5" patient_kvctl put greeting again
expect 0 "cleared all" cluster heal
eventually cluster status
expect 0 "Node 4 has joined as a voter." cluster add
expect 0 "removed node 4" cluster remove 4
expect 0 "Node 5 has joined as a voter." cluster add
expect 0 "removed node 5" cluster remove 5
# The cluster keeps serving reads during a rolling upgrade.
(while [ ! -e "$ROOST_HOME/upgraded" ]; do kvctl get greeting >/dev/null || echo failed; done) >"$ROOST_HOME/reads" 2>&1 &
expect 0 "upgraded" cluster upgrade
: >"$ROOST_HOME/upgraded"
wait "$!"
expect 1 "" test -s "$ROOST_HOME/reads"
if [ -n "$tls" ]; then
  echo "skipping the Python client: it does not support TLS"
elif command -v python3 >/dev/null; then
  for node in 1 2 3; do expect 0 "revision" python3 "$root/Tests/Interop/native/foreign_client.py" "127.0.0.1:$((port + node - 1))"; done
else
  echo "skipping the Python client: python3 not found"
fi
expect 0 "node 2 stopped" cluster stop 2
expect 0 "again" patient_kvctl get greeting
expect 1 "is not running" cluster kill 2
expect 2 "node 7 not found" cluster kill 7
expect 0 "node 2 started" cluster restart 2
expect 0 "became leader in term" cluster logs
expect 0 "data preserved" cluster stop
expect 5 "no server responded" kvctl get greeting
expect 0 "puts kvctl on your PATH" cluster start
expect 0 "again" kvctl get greeting
# A node that exits is reported once, with its reason, whether or not the others have a quorum.
count_reports() {
  local output status
  output=$("$@" 2>&1)
  status=$?
  echo "$(grep -c 'is a copy' <<<"$output") reason, $(grep '^error:' <<<"$output")"
  return $status
}
expect 0 "data preserved" cluster stop
for node in 1 2 3; do
  data=$ROOST_HOME/e2e/n$node/data
  mv "$data" "$data.original" && cp -R "$data.original" "$data"
  for command in start "restart $node" upgrade chaos; do
    expect_code 1 "1 reason, error: node [1-$node] exited: * is a copy *" count_reports cluster $command
    expect 0 "data preserved" cluster stop
  done
done
for data in "$ROOST_HOME"/e2e/n[123]/data; do rm -r "$data" && mv "$data.original" "$data"; done
expect 0 "puts kvctl on your PATH" cluster start
# The reason of a crash precedes its backtrace, and a node that fails to join can be removed.
mkdir "$ROOST_HOME/bin"
ln -s "$(command -v kvctl)" "$ROOST_HOME/bin"
with_fake_kvd() {
  install /dev/stdin "$ROOST_HOME/bin/kvd" <<<$'#!/bin/sh\n'"$1"
  ROOST_BIN_DIR=$ROOST_HOME/bin cluster "${@:2}"
}
expect 1 "node 6 exited: Fatal error" with_fake_kvd 'echo Fatal error; seq -f "frame %g" 50' add
expect 0 "removed node 6" cluster remove 6
# An upgrade ends at the first node that fails, before it stops another.
expect_code 1 "error: node ? exited: Fatal error*" with_fake_kvd '[ $# = 1 ] || sleep 2; echo Fatal error' upgrade
expect 1 "node 1 exited: it logged no error" with_fake_kvd 'sleep 1' restart 1
# A seed repeats the faults and their nodes, but their number depends on the machine's speed.
list_faults() (
  set -o pipefail
  sleep() { command sleep 0.05; }
  export -f sleep
  cluster chaos --for 5s --seed "$1" | sed -n 's/^[0-9:]*  \(.*ed node .*\)/\1/p'
)
first=$(list_faults 8) && second=$(list_faults 08) || fail "chaos failed"
[[ -n $first && -n $second && ($first == "$second"* || $second == "$first"*) ]] ||
  fail "one seed injected different faults:"$'\n'"$first"$'\n\n'"$second"
# Regression test: import crashed, but only in release builds, which `swift test` doesn't cover.
seq -f '{"key":"imported/%g","value":"v"}' 5000 >"$ROOST_HOME/import.jsonl"
expect 0 "000 new, 0 changed" kvctl import "$ROOST_HOME/import.jsonl"
expect 0 "000 unchanged" kvctl import "$ROOST_HOME/import.jsonl"

# Restore a backup into a new cluster.
expect 0 "Backup verified" cluster backup "$ROOST_HOME/backup"
expect 1 "restore requires a new cluster name" cluster restore "$ROOST_HOME/backup"
restored_cluster() { "$root/cluster.sh" "$@" --name copy --port 17501 $tls; }
head -c 1000 "$ROOST_HOME/backup" >"$ROOST_HOME/truncated"
expect 1 "is corrupt at byte" restored_cluster restore "$ROOST_HOME/truncated"
expect 0 "nodes agree" restored_cluster restore "$ROOST_HOME/backup"
expect 0 "again" env -u ROOST_TLS_CA kvctl get greeting -c copy
expect 0 "deleted cluster" restored_cluster clean
# The client treats 0.0.0.0 as a remote host, to which it can't send a token without TLS.
[ -n "$tls" ] || expect 4 "would lock you out" kvctl --endpoints "0.0.0.0:$port" auth enable --print-token
# With auth on, kvctl and cluster.sh find the admin token, even if the shell selects another one.
expect 0 "Saved the admin token" kvctl auth enable
expect 0 "" kvctl user set billing 'write orders/'
kvctl token create billing >"$ROOST_HOME/billing.token"
ROOST_TOKEN_FILE=$ROOST_HOME/billing.token expect 0 "killed" cluster kill leader
expect 0 "puts kvctl on your PATH" cluster start
eventually cluster status
expect 0 "Node 7 has joined as a voter." cluster add
expect 0 "removed node 7" cluster remove 7
# Without the token, cluster.sh reports a denial instead of an outage, and its hint restores access.
rm "$ROOST_HOME/tokens/e2e"
for command in status 'kill leader' start add; do expect 11 "permission denied: cluster" cluster $command; done
expect 0 "Saved the admin token" eval "$(cluster status 2>&1 | sed -n 's/.*create a token: //p')"
eventually cluster status
# Running `clean` during `start` must not leave processes or files behind.
has_node_process() { pgrep -f -- "--data-dir $ROOST_HOME/e2e/"; }
cluster stop >/dev/null
cluster start >/dev/null 2>&1 &
eventually has_node_process
expect 0 "deleted cluster" cluster clean
wait
[[ -z $(ps -eo args | grep -F "$ROOST_HOME" | grep -v grep) ]] || { echo "FAILED: a node is still running after clean"; exit 1; }
expect 1 "cluster 'e2e' not found" cluster status
[ -e "$ROOST_HOME/e2e" ] || [ -e "$ROOST_HOME/tokens/e2e" ] && { echo "FAILED: clean left files behind"; exit 1; }
printf 'cluster.sh: %s passed, 0 failed\n' "$passed"
