#!/usr/bin/env bash
# Tests a cluster with redis-cli and redis-benchmark, including leader failover. Requires Debian's
# redis-tools package.
source "${BASH_SOURCE[0]%/*}/../support/with_cluster.sh"

# Connect to a single node, whose clients must not be affected when other nodes fail.
redis() { timeout 120 redis-cli -p "$(port_of "$node")" "$@"; }
# replies PATTERN ARGUMENT...: succeeds if the reply to a command matches the regular expression.
replies() { [[ $(redis "${@:2}") =~ ^($1)$ ]]; }

release='if redis.call("get",KEYS[1]) == ARGV[1] then return redis.call("del",KEYS[1]) else return 0 end'

node=1
expect OK redis set greeting hello
node=2
expect hello redis get greeting
expect hello redis -3 get greeting
expect OK redis set deploy me nx px 3600000
expect '' redis set deploy you nx px 3600000
node=3
expect 0 redis eval "$release" 1 deploy you
expect 1 redis eval "$release" 1 deploy me
expect OK redis set short x px 150
eventually replies 0 exists short
expect '' redis get short
expect 1 redis wait 1 0
expect 'ERR unknown command*' redis xadd stream x
printf 'multi\nincr visits\nexpire visits 600\nttl visits\nexec\n' | redis >"$ROOST_HOME/replies"
expect $'OK\nQUEUED\nQUEUED\nQUEUED\n1\n1\n600' cat "$ROOST_HOME/replies"
expect '[456][0-9][0-9]' redis ttl visits
timeout 600 redis-cli -p "$(port_of "$node")" subscribe news >"$ROOST_HOME/messages" 2>&1 &
subscriber_pid=$!
eventually grep -q subscribe "$ROOST_HOME/messages"
node=1
# The count covers only the publisher's node.
expect 0 redis publish news hello
eventually grep -q hello "$ROOST_HOME/messages"
kill "$subscriber_pid" 2>/dev/null
expect '*message*news*hello*' cat "$ROOST_HOME/messages"
benchmark=$(redis-benchmark -p "$(port_of 1)" -t ping,set,get,incr,mset -n 2000 -c 10 -P 4 -q 2>&1 </dev/null)
[ "$(grep -c 'requests per second' <<<"${benchmark//$'\r'/$'\n'}")" -ge 5 ] || fail "redis-benchmark: $benchmark"

# Kill the leader while workers increment a counter under a lock. No worker may lose a lock that it
# holds, and no command may fail.
eventually choose_follower
run_worker() {
  local token=$1 increments=0 count deadline=$((SECONDS + 300))
  while ((increments < 10 && SECONDS < deadline)); do
    if [ "$(redis set ledger "$token" nx px 3600000)" = OK ]; then
      # This read-modify-write loses updates unless the lock is exclusive.
      count=$(redis get count)
      redis set count "$((count + 1))" | grep -qx OK || echo "set" >>"$ROOST_HOME/failures"
      [ "$(redis eval "$release" 1 ledger "$token")" = 1 ] || echo "release" >>"$ROOST_HOME/failures"
      increments=$((increments + 1))
    else
      sleep 0.01
    fi
  done
}
expect OK redis set count 0
workers=()
for name in a b c; do
  run_worker "$name" &
  workers+=($!)
done
eventually replies '[1-9][0-9]*' get count
kill_leader
wait "${workers[@]}"
expect 30 redis get count
# With authentication enabled, clients send a user token as the Redis password.
expect '*' kvctl user set worker 'write redis/0/jobs/'
token=$(kvctl token create worker --label test) || fail "could not create a token"
expect '*' kvctl auth enable
expect '*NOAUTH*' redis get jobs/1
expect '*WRONGPASS*' redis -a wrong --no-auth-warning get jobs/1
expect OK redis -a "$token" --no-auth-warning set jobs/1 sent
expect '*NOPERM*' redis -a "$token" --no-auth-warning set other/1 sent

[ ! -e "$ROOST_HOME/failures" ] || fail "commands failed: $(sort "$ROOST_HOME/failures" | uniq -c)"
printf 'redis/redis_cli.sh: %s passed, 0 failed\n' "$passed"
