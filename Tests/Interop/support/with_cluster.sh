# Restarts the calling script under with_cluster.py, which provides a cluster with a stable leader.
# usage: source with_cluster.sh [--tls]
[ -n "${NODE_PORTS:-}" ] || exec python3 -B "${BASH_SOURCE[0]%/*}/with_cluster.py" "$@" "$0"
source "${BASH_SOURCE[0]%/*}/../support/assertions.sh"

port_of() { cut -d ' ' -f "$1" <<<"$NODE_PORTS"; }

# Sets `node` to the ID of a follower, or fails if there is no leader.
choose_follower() {
  node=$(kvctl status | awk '$3 == "leader" { print $1 % 3 + 1; exit }')
  [ -n "$node" ]
}

# Kills the leader that choose_follower saw. It is reinstated first, because `node` may have won an
# election since then.
kill_leader() {
  local leader=$(((node + 1) % 3 + 1))
  eventually kvctl member lead "$leader"
  expect_code 0 '' kill -KILL "$(cut -d ' ' -f "$leader" <<<"$NODE_PIDS")"
}
