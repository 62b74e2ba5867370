# The `chaos` command: random faults under a checked workload. Sourced by cluster.sh.

chaos() {
  require_linux_and_bash5
  local duration=${duration:-60s}
  local end=${duration%s} fault n code count=0 ids
  case $end in *[!0-9]* | '') die "invalid duration '$duration'" "$program chaos --for 60s" 2 ;; esac
  [ -n "$seed" ] || seed=$RANDOM
  start_workload 1
  narrate "choosing faults with seed $seed"
  end=$((SECONDS + 10#$end))
  mapfile -t ids < <(nodes)
  # The seed reproduces the faults only if no subshell draws a number, because bash reseeds those.
  RANDOM=$((10#$seed))
  while ((SECONDS < end)); do
    fault=$((RANDOM % 4))
    n=${ids[RANDOM % ${#ids[@]}]}
    case $fault in
      0)
        signal_node KILL "$n" kill killed >/dev/null
        narrate "killed node $n"
        ;;
      1)
        signal_node STOP "$n" pause paused >/dev/null
        narrate "paused node $n"
        ;;
      2)
        partition "$n" >/dev/null
        narrate "partitioned node $n"
        ;;
      3)
        slow_disk "$n" 300 >/dev/null
        narrate "delayed node $n's disk writes by 300 ms"
        ;;
    esac
    count=$((count + 1))
    sleep $((RANDOM % 3 + 2))
    exit_if_node_failed
    heal >/dev/null
    pid_of "$n" >/dev/null || launch "$n"
    wait_until_healthy
  done
  narrate "injected $count faults; checking $(with_commas $(($(read_counter 0) + $(read_counter 3)))) responses"
  verify
  code=$?
  clean_up_workload
  if ((code != 0)); then
    printf 'hint: %s chaos --for %s --seed %s%s\n' "$program" "$duration" "$seed" "$(cluster_flags)"
    return $code
  fi
  rm -rf -- "$workload_dir"
}
