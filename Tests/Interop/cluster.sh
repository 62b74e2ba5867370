#!/usr/bin/env bash
# Drives cluster.sh as a person would, on its own name, ports and folder, and stops at the first surprise:
# bash Tests/Interop/cluster.sh [--debug] [--tls]
build='' tls=''
for word in "$@"; do
  case $word in
    --debug) build=--debug ;;
    --tls) tls=--tls ;;
    *) printf 'usage: bash Tests/Interop/cluster.sh [--debug] [--tls]\n' >&2 && exit 2 ;;
  esac
done
source "${BASH_SOURCE[0]%/*}/with-cluster.sh" e2e 17401 $build $tls
# expect CODE WORDS COMMAND...: the command ends with CODE, and its output holds WORDS.
expect() { expect_code "$1" "*$2*" "${@:3}"; }

# Retries a command for up to 10 s: a new leader takes a moment.
soon() {
  local tenths=100
  until "$@" >/dev/null 2>&1; do
    ((tenths-- > 0)) || { printf 'FAILED: never succeeded: %s\n' "$*"; exit 1; }
    sleep 0.1
  done
  passed=$((passed + 1))
}

expect 1 "there is no cluster" cluster status
expect 2 "unknown command" cluster bogus
expect 2 "not possible" cluster start 99
expect 0 "puts kvctl on your PATH" cluster start 3
expect 0 "already running" cluster start
expect 1 "exists with 3 nodes" cluster start 5
eval "$(cluster env)"
expect 0 "e2e" kvctl clusters
expect 0 "leader" cluster status
[[ $(cluster status) == *down* ]] && { echo "FAILED: a node is down after start"; exit 1; }
expect 0 "revision 1" kvctl put greeting hello
expect 0 "hello" kvctl get greeting
expect 4 "else" kvctl txn 'if absent greeting' 'then put greeting x'
expect 0 "token 1" kvctl lock mine -- sh -c 'echo token $ROOST_TOKEN'
expect 0 "greeting" kvctl watch greeting --from 1 --limit 1
expect 0 "is killed" cluster kill leader
expect 0 "hello" kvctl get greeting
expect 0 "revision 2" kvctl put greeting again
for node in 1 2 3; do expect 0 "node $node is started" cluster restart "$node"; done
soon cluster status
expect 0 "again" kvctl get greeting
# The hint resumes the node that was paused, whoever leads by then.
paused=$(cluster pause leader | sed -n 's/^hint: .*resume \([0-9]*\).*/\1/p')
expect 0 "again" kvctl get greeting
expect 0 "node $paused is running again" cluster resume "$paused"
soon cluster status
# Nodes keep nothing open that their starter had open: the lock is free once this shell lets go.
exec 7>"$ROOST_HOME/lock"
flock 7
cluster restart 1 >/dev/null
exec 7>&-
expect 0 "" flock -n "$ROOST_HOME/lock" true
soon cluster status
# A leader that is cut off is replaced, and comes back.
expect 0 "is cut off" cluster partition leader
expect 0 "revision 3" kvctl put greeting again
expect 0 "takes 100 ms longer" cluster slow-disk 1 100
expect 0 "revision 4" kvctl put greeting again
expect 0 "is left" cluster heal
soon cluster status
expect 0 "Node 4 has everything and votes." cluster add
expect 0 "node 4 has left" cluster remove 4
expect 0 "Node 5 has everything and votes." cluster add
expect 0 "node 5 has left" cluster remove 5
# One node after another is replaced, and the cluster serves all the while.
(while [ ! -e "$ROOST_HOME/upgraded" ]; do kvctl get greeting >/dev/null || echo failed; done) >"$ROOST_HOME/reads" 2>&1 &
expect 0 "runs the new build" cluster upgrade
: >"$ROOST_HOME/upgraded"
wait "$!"
expect 1 "" test -s "$ROOST_HOME/reads"
if [ -n "$tls" ]; then
  echo "the client in another language speaks no TLS and is left out"
elif command -v python3 >/dev/null; then
  for node in 1 2 3; do expect 0 "revision" python3 "$root/Tests/Interop/foreign-client.py" "127.0.0.1:$((port + node - 1))"; done
else
  echo "no python3: the client in another language is left out"
fi
expect 0 "is stopped" cluster stop 2
expect 0 "again" kvctl get greeting
expect 1 "is not running" cluster kill 2
expect 2 "there is no node 7" cluster kill 7
expect 0 "is started" cluster restart 2
expect 0 "leads in term" cluster logs
expect 0 "its data stays" cluster stop
expect 5 "no server answered" kvctl get greeting
expect 0 "puts kvctl on your PATH" cluster start
expect 0 "again" kvctl get greeting
# A backup begins another cluster.
expect 0 "Read back and sound" cluster backup "$ROOST_HOME/backup"
expect 1 "a backup begins a new one" cluster restore "$ROOST_HOME/backup"
copy() { "$root/cluster.sh" "$@" --name copy --port 17501 $build; }
expect 0 "nodes agree" copy restore "$ROOST_HOME/backup"
expect 0 "again" kvctl get greeting -c copy
expect 0 "are gone" copy clean
# What is cleaned while it starts leaves nothing behind.
cluster stop >/dev/null
cluster start >/dev/null 2>&1 &
sleep 0.3
expect 0 "are gone" cluster clean
wait
[[ -z $(ps -eo args | grep -F "$ROOST_HOME" | grep -v grep) ]] || { echo "FAILED: a node outlived clean"; exit 1; }
expect 1 "there is no cluster" cluster status
[ -e "$ROOST_HOME/e2e" ] && { echo "FAILED: clean left files behind"; exit 1; }
printf 'cluster.sh: %s passed, 0 failed\n' "$passed"
