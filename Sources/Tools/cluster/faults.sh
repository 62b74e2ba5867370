# Injects and clears faults: signals, partitions, and slow disks. Sourced by cluster.sh.

signal_node() {
  require_cluster
  [ -n "${2:-}" ] || die "$3 requires a node ID" "$program $3 leader$(cluster_flags)" 2
  local n pid
  n=$(resolve_node "$2") || exit
  pid=$(pid_of "$n") || die "node $n is not running" "$program restart $n$(cluster_flags)"
  kill "-$1" "$pid" || die "can't signal process $pid"
  if [ "$1" = KILL ]; then
    wait_for_exit "$pid" 50
    rm -f "$state/n$n/pid"
  fi
  printf 'node %s %s\n' "$n" "$4"
  [ "$1" = STOP ] && printf 'hint: %s resume %s%s\n' "$program" "$n" "$(cluster_flags)"
  return 0
}

# Nodes simulate the following faults themselves by polling the file passed to --fault-file.

partition() {
  require_cluster
  [ -n "${1:-}" ] || die "partition requires a node ID" "$program partition leader$(cluster_flags)" 2
  local n other others=''
  n=$(resolve_node "$1") || exit
  for other in $(nodes); do
    [ "$other" = "$n" ] && continue
    others+=" $(address "$other")"
    printf 'cut %s\n' "$(address "$n")" >>"$state/n$other/faults"
  done
  printf 'cut%s\n' "$others" >>"$state/n$n/faults"
  printf 'node %s is partitioned from its peers; clients can still reach it\n' "$n"
  printf 'hint: %s heal%s\n' "$program" "$(cluster_flags)"
}

slow_disk() {
  require_cluster
  [ -n "${1:-}" ] || die "slow-disk requires a node ID" "$program slow-disk leader 200$(cluster_flags)" 2
  local n delay_ms=${2:-200}
  case $delay_ms in *[!0-9]* | '') die "invalid delay '$delay_ms': expected milliseconds" "$program slow-disk $1 200$(cluster_flags)" 2 ;; esac
  n=$(resolve_node "$1") || exit
  printf 'disk %s\n' "$delay_ms" >>"$state/n$n/faults"
  printf "node %s's disk writes are delayed by %s ms\n" "$n" "$delay_ms"
  printf 'hint: %s heal%s\n' "$program" "$(cluster_flags)"
}

heal() {
  require_cluster
  local n pid
  for n in $(nodes); do
    : >"$state/n$n/faults"
    if pid=$(pid_of "$n") && is_paused "$pid"; then kill -CONT "$pid"; fi
  done
  printf 'cleared all partitions, disk delays, and pauses\n'
}

# Clears all injected faults and starts the nodes that aren't running.
restore_nodes() {
  local n
  heal >/dev/null
  for n in $(nodes); do
    if pid_of "$n" >/dev/null; then monitor_node "$n"; else launch "$n"; fi
  done
}
