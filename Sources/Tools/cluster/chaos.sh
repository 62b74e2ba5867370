# The `chaos` command: random faults under a checked workload. Sourced by cluster.sh.

chaos() {
  need_bash
  local end=${duration%s} fault n pid code count=0 line=''
  case $end in *[!0-9]* | '') die "'$duration' is not a time" "$program chaos --for 60s" 2 ;; esac
  [ -n "$seed" ] || seed=$RANDOM
  open_show 1
  end=$((SECONDS + end))
  # The same seed brings the same faults in the same order.
  RANDOM=$seed
  while ((SECONDS < end)); do
    fault=$((RANDOM % 4))
    n=$(nodes | sed -n "$((RANDOM % $(nodes | wc -l) + 1))p")
    case $fault in
      0)
        signal_node KILL "$n" kill killed >/dev/null
        say "node $n is killed"
        ;;
      1)
        signal_node STOP "$n" pause paused >/dev/null
        say "node $n freezes"
        ;;
      2)
        partition "$n" >/dev/null
        say "node $n is cut off"
        ;;
      3)
        slow_disk "$n" 300 >/dev/null
        say "node $n's disk takes 300 ms longer for each write"
        ;;
    esac
    count=$((count + 1))
    sleep $((RANDOM % 3 + 2))
    heal >/dev/null
    pid_of "$n" >/dev/null || launch "$n"
    wait_until_fine
  done
  say "$count faults are over; checking $(with_commas $(($(count_of 0) + $(count_of 3)))) answers"
  verify
  code=$?
  close_show
  if ((code != 0)); then
    printf 'hint: %s chaos --for %s --seed %s%s\n' "$program" "$duration" "$seed" "$(named)"
    return $code
  fi
  rm -rf -- "$show"
}
