# The `demo` command, and the background workload it shares with `chaos`. Sourced by cluster.sh.

# Starts a background bank-transfer workload that checks each response and writes progress to files.
# $1 is the minimum number of nodes.
start_workload() {
  load_cluster || { (start) || exit; load_tls_flags; }
  require_cluster
  (($(nodes | wc -l) >= $1)) ||
    die "this command requires at least $1 nodes, but cluster '$name' has $(nodes | wc -l)" "$program add$(cluster_flags)"
  lock_cluster
  build
  restore_nodes
  wait_until_healthy
  honor_release_option
  # A workload orphaned by kill -9 exits when its directory disappears.
  rm -rf -- "$state"/show.*
  workload_dir=$state/show.$$
  mkdir -p "$workload_dir" || die "can't create $workload_dir"
  trap clean_up_workload EXIT
  trap 'exit 130' INT TERM HUP PIPE
  spawn_kvctl debug workload "$workload_dir" >"$workload_dir/verdict" 2>"$workload_dir/stderr"
  workload_pid=$!
  start_time=$EPOCHREALTIME
  until [ -s "$workload_dir/numbers" ]; do
    kill -0 "$workload_pid" 2>/dev/null || { cat "$workload_dir/stderr" >&2; die "the workload did not start"; }
    sleep 0.1
  done
}

# Runs kvctl in the background. Unlike `kvctl ... &`, this sets $! to kvctl itself, not a subshell.
spawn_kvctl() { "$bin/kvctl" --endpoints "$(endpoints)" "${tls_flags[@]}" "$@" 9>&- & }

# Restores the cluster and stops the background clients, however the run ended.
clean_up_workload() {
  trap - EXIT
  local pid
  restore_nodes
  # Unlike saved process IDs, the job list omits clients that have already exited.
  for pid in $(jobs -p); do
    signal_tree "$pid" CONT
    kill "$pid" 2>/dev/null
    wait_for_exit "$pid" 100 || kill -KILL "$pid" 2>/dev/null
  done
}

# Stops the workload and prints its result. Succeeds if every response was correct.
verify() {
  local code
  : >"$workload_dir/stop"
  wait "$workload_pid"
  code=$?
  cat "$workload_dir/verdict"
  ((code == 0 || code == 4)) || cat "$workload_dir/stderr" >&2
  return $code
}

# Prints workload counter $1: 0 transfers, 1 retries, 2 maximum latency (µs), 3 reads, 4 locks.
read_counter() { local -a counters; read -ra counters <"$workload_dir/numbers"; printf '%s' "${counters[$1]:-0}"; }

with_commas() { local text=$1 groups=''; while ((${#text} > 3)); do groups=,${text: -3}$groups text=${text:0:-3}; done; printf '%s' "$text$groups"; }

seconds_since() { awk -v from="$1" -v to="$EPOCHREALTIME" 'BEGIN { printf "%.2f", to - from }'; }

narrate() { printf '%s  %s\n' "$(format_elapsed "$(awk -v a="$start_time" -v b="$EPOCHREALTIME" 'BEGIN { print int(b - a) }')")" "$1"; }
narrate_detail() { printf '      %s\n' "$1"; }

# Waits until a node other than $1 becomes leader, and stores its ID in `leader`.
await_new_leader() {
  local attempts=300 text
  while ((attempts-- > 0)); do
    text=$(kvctl status -o json 2>/dev/null)
    if [[ $text =~ \"leader\":([0-9]+) ]] && [ "${BASH_REMATCH[1]}" != "$1" ]; then
      leader=${BASH_REMATCH[1]}
      return
    fi
    sleep 0.05
  done
  die "timed out after 15 s waiting for a new leader" "$program status$(cluster_flags)"
}

# Sends signal $2 to process $1 and its descendants, to simulate pausing or resuming a whole machine.
signal_tree() {
  local child
  kill "-$2" "$1" 2>/dev/null || return 0
  for child in $(cat "/proc/$1/task"/*/children 2>/dev/null); do signal_tree "$child" "$2"; done
}

# Starts a client named $1 that holds the "report" lock and writes its fencing token to a file.
spawn_lock_client() {
  spawn_kvctl lock report --ttl 5s -- sh -c 'echo "$ROOST_FENCE" >"$0"; while [ -e "$0" ]; do sleep 1; done' \
    "$workload_dir/$1" >"$workload_dir/$1.log" 2>&1
  lock_client_pids+=($!)
}

await_file() {
  local attempts=300
  until [ -s "$1" ]; do ((attempts-- > 0)) || die "timed out waiting for $1"; sleep 0.1; done
}

demo() {
  require_linux_and_bash5
  start_workload 3
  local old_leader initial_transfers initial_retries ana_token ben_token fault_time
  printf '%s nodes, 48 clients, about a minute of failures. Dashboard: %s\n\n' "$(nodes | wc -l)" "$(dashboard_url)"
  initial_transfers=$(read_counter 0)
  sleep 3
  narrate "Transferring money between 100 accounts, $(with_commas $((($(read_counter 0) - initial_transfers) / 3))) times per second. Total: 100,000."
  has_debug_nodes && narrate_detail "$(debug_notice)"
  sleep 4
  spawn_lock_client ana
  await_file "$workload_dir/ana"
  spawn_lock_client ben
  sleep 1
  narrate 'Ana holds the "report" lock. Ben is waiting for it.'
  sleep 5
  old_leader=$(resolve_node leader) || exit
  initial_retries=$(read_counter 1)
  signal_node KILL "$old_leader" kill killed >/dev/null
  narrate "Killed the leader, node $old_leader (kill -9)."
  fault_time=$EPOCHREALTIME
  await_new_leader "$old_leader"
  narrate_detail "Node $leader became leader after $(seconds_since "$fault_time") s. $(with_commas $(($(read_counter 1) - initial_retries))) requests were retried and applied exactly once."
  sleep 8
  launch "$old_leader"
  narrate "Ana's machine freezes."
  signal_tree "${lock_client_pids[0]}" STOP
  await_file "$workload_dir/ben"
  ana_token=$(<"$workload_dir/ana") ben_token=$(<"$workload_dir/ben")
  narrate "Her session expires, and Ben acquires the lock."
  if kvctl put report "from Ana" --lock report --fence "$ana_token" >"$workload_dir/fenced-write.log" 2>&1; then
    narrate_detail "error: Ana's write was accepted despite her stale fencing token."
    return 4
  fi
  narrate_detail "Ana's late write is rejected: her fencing token $ana_token is older than Ben's $ben_token."
  signal_tree "${lock_client_pids[0]}" CONT
  sleep 6
  old_leader=$(resolve_node leader) || exit
  partition "$old_leader" >/dev/null
  narrate "Node $old_leader is partitioned from its peers while still acting as leader."
  fault_time=$EPOCHREALTIME
  await_new_leader "$old_leader"
  narrate_detail "Node $leader became leader after $(seconds_since "$fault_time") s."
  sleep 10
  heal >/dev/null
  wait_until_healthy
  narrate "All nodes have recovered and are in sync."
  narrate "Checking $(with_commas $(($(read_counter 0) + $(read_counter 3)))) responses."
  printf '\n'
  local code
  verify
  code=$?
  clean_up_workload
  rm -rf -- "$workload_dir"
  printf '\nTry it yourself: %s kill leader%s    then: kvctl status\n' "$program" "$(cluster_flags)"
  return $code
}

require_linux_and_bash5() { [ -n "${EPOCHREALTIME:-}" ] && has_proc || die "this command requires Linux and bash 5" "bash --version"; }
