# Injects and clears faults: signals, partitions, and slow disks. Sourced by cluster.sh.

signal_node() {
  need_cluster
  [ -n "${2:-}" ] || die "$3 needs a node" "$program $3 N, or $program $3 leader" 2
  local n pid
  n=$(resolve "$2") || exit
  pid=$(pid_of "$n") || die "node $n is not running" "$program restart $n"
  kill "-$1" "$pid" || die "can't signal process $pid"
  if [ "$1" = KILL ]; then
    wait_end "$pid" 50
    rm -f "$state/n$n/pid"
  fi
  printf 'node %s is %s\n' "$n" "$4"
  [ "$1" = STOP ] && printf 'hint: %s resume %s%s\n' "$program" "$n" "$(named)"
  return 0
}

# The nodes bring these about themselves: each looks at the file that its start was told of.

partition() {
  need_cluster
  [ -n "${1:-}" ] || die "partition needs a node" "$program partition leader$(named)" 2
  local n other others=''
  n=$(resolve "$1") || exit
  for other in $(nodes); do
    [ "$other" = "$n" ] && continue
    others+=" $(address "$other")"
    printf 'cut %s\n' "$(address "$n")" >>"$state/n$other/faults"
  done
  printf 'cut%s\n' "$others" >>"$state/n$n/faults"
  printf 'node %s is cut off from the others; clients still reach it\n' "$n"
  printf 'hint: %s heal%s\n' "$program" "$(named)"
}

slow_disk() {
  need_cluster
  [ -n "${1:-}" ] || die "slow-disk needs a node" "$program slow-disk leader 200$(named)" 2
  local n time=${2:-200}
  case $time in *[!0-9]* | '') die "'$time' is not a number of milliseconds" "$program slow-disk $1 200$(named)" 2 ;; esac
  n=$(resolve "$1") || exit
  printf 'disk %s\n' "$time" >>"$state/n$n/faults"
  printf "each write to node %s's disk takes %s ms longer\n" "$n" "$time"
  printf 'hint: %s heal%s\n' "$program" "$(named)"
}

heal() {
  need_cluster
  local n pid
  for n in $(nodes); do
    : >"$state/n$n/faults"
    if pid=$(pid_of "$n") && is_paused "$pid"; then kill -CONT "$pid"; fi
  done
  printf 'no partition, slow disk or frozen node is left\n'
}
