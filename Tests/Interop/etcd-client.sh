#!/usr/bin/env bash
# Drives a cluster with etcd's own command, as its users do, and kills the leader meanwhile. Needs Debian's etcd-client.
# usage: etcd-client.sh [--debug]
export ETCDCTL_API=3
source "${BASH_SOURCE[0]%/*}/with-cluster.sh" etcd 17451 "$@"

# One node alone: what the others do must not matter to its clients.
ctl() { timeout 20 etcdctl --endpoints "127.0.0.1:$((port + node - 1))" "$@"; }
# expect PATTERN COMMAND...: the command succeeds, and prints what the pattern says.
expect() { expect_code 0 "$@"; }

transaction() { printf 'version("%s") = "0"\n\nput %s 1\n\nget %s\n\n' "$1" "$1" "$1" | ctl txn; }
keys() { for ((n = 0; n < $1; n++)); do printf 'put many/%s x\n' "$n"; done; }
# As many keys as a transaction may have, again and again.
fill() {
  local n
  for ((n = 0; n < $1; n += 100)); do
    { printf '\n'; keys 100 | sed "s|many/|many/$n-|"; printf '\n\n'; } | ctl txn || return
  done
}

cluster start 3 >/dev/null || fail "the cluster does not start"
node=1
expect OK ctl put greeting hello
node=2
expect $'greeting\nhello' ctl get greeting
expect '*"mod_revision":2*' ctl get greeting -w json
expect $'OK\ngreeting\nhello' ctl put greeting again --prev-kv
expect $'SUCCESS\n\nOK' transaction 'done'
expect $'FAILURE\n\ndone\n1' transaction 'done'
lease=$(ctl lease grant 60 | awk '{print $2}')
expect OK ctl put mortal x --lease="$lease"
expect '*remaining(*mortal*' ctl lease timetolive "$lease" --keys
expect '*revoked' ctl lease revoke "$lease"
expect '' ctl get mortal
expect inside ctl lock deploy echo inside
expect '*is healthy*' ctl endpoint health
expect '*started*started*started*' ctl member list
expect '*SUCCESS*' fill 1200
expect 1200 ctl del many/ --prefix
expect '*saved*' ctl snapshot save "$ROOST_HOME/snapshot.db"
expect '*|*|*' ctl snapshot status "$ROOST_HOME/snapshot.db" -w table

# A watch sees every write once and in order, and no write fails, while the leader dies. The node that is asked lives on.
leader=$(cluster status | awk '$3 == "leader" { print $1; exit }')
node=$((leader % 3 + 1))
ctl watch counter >"$ROOST_HOME/seen" 2>&1 &
watcher=$!
sleep 0.3
for ((n = 1; n <= 60; n++)); do
  ((n == 20)) && cluster kill leader >/dev/null
  expect OK ctl put counter "$n"
done
for ((tenths = 0; tenths < 50; tenths++)); do
  [ "$(grep -c PUT "$ROOST_HOME/seen")" = 60 ] && break
  sleep 0.1
done
kill "$watcher" 2>/dev/null
expect "$(seq 60)" awk 'previous == "counter" { print } { previous = $0 }' "$ROOST_HOME/seen"
printf 'etcd-client.sh: %s passed, 0 failed\n' "$passed"
