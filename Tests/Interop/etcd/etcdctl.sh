#!/usr/bin/env bash
# Tests a cluster with etcdctl, including leader failover. Requires Debian's etcd-client package.
export ETCDCTL_API=3 ETCDCTL_DIAL_TIMEOUT=60s ETCDCTL_COMMAND_TIMEOUT=60s
source "${BASH_SOURCE[0]%/*}/../support/with_cluster.sh"

# Connect to a single node, whose clients must not be affected when other nodes fail.
ctl() { timeout 120 etcdctl --endpoints "127.0.0.1:$(port_of "$node")" "$@"; }
# expect PATTERN COMMAND...: asserts that COMMAND succeeds and its output matches PATTERN.
expect() { expect_code 0 "$@"; }

put_if_absent() { printf 'version("%s") = "0"\n\nput %s 1\n\nget %s\n\n' "$1" "$1" "$1" | ctl txn; }
print_puts() { for ((n = 0; n < $1; n++)); do printf 'put many/%s x\n' "$n"; done; }
# Writes $1 keys in transactions of 100 puts each.
fill() {
  local n
  for ((n = 0; n < $1; n += 100)); do
    { printf '\n'; print_puts 100 | sed "s|many/|many/$n-|"; printf '\n\n'; } | ctl txn || return
  done
}

node=1
expect OK ctl put greeting hello
node=2
expect $'greeting\nhello' ctl get greeting
expect '*"mod_revision":2*' ctl get greeting -w json
expect $'OK\ngreeting\nhello' ctl put greeting again --prev-kv
expect $'SUCCESS\n\nOK' put_if_absent 'done'
expect $'FAILURE\n\ndone\n1' put_if_absent 'done'
lease=$(ctl lease grant 3600 | awk '{print $2}')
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

# Kill the leader while connected to a follower. Every write must succeed, and the watch must
# deliver each one exactly once, in order.
eventually choose_follower
has_events() { (($(grep -c PUT "$ROOST_HOME/events") >= $1)); }
# With a start revision, the watch misses nothing if it connects after the first write.
revision=$(ctl get counter -w fields | awk '$1 == "\"Revision\"" { print $3 }')
timeout 600 etcdctl --endpoints "127.0.0.1:$(port_of "$node")" watch counter \
  --rev $((revision + 1)) >"$ROOST_HOME/events" 2>&1 &
watcher_pid=$!
for ((n = 1; n <= 60; n++)); do
  if ((n == 20)); then
    eventually has_events 19
    kill_leader
  fi
  expect OK ctl put counter "$n"
done
eventually has_events 60
kill "$watcher_pid" 2>/dev/null
expect "$(seq 60)" awk 'previous == "counter" { print } { previous = $0 }' "$ROOST_HOME/events"
printf 'etcd/etcdctl.sh: %s passed, 0 failed\n' "$passed"
