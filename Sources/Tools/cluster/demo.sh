# The `demo` command, and the background workload it shares with `chaos`. Sourced by cluster.sh.

# Moves money between accounts in the background, checks every answer, and tells in files how far it is.
# $1 is the minimum number of nodes.
open_show() {
  load || { (start) || exit; load; }
  (($(nodes | wc -l) >= $1)) ||
    die "this needs at least $1 nodes, but cluster '$name' has $(nodes | wc -l)" "$program add$(named)"
  claim
  build
  restore_nodes
  wait_until_fine
  # A workload orphaned by kill -9 exits when its directory disappears.
  rm -rf -- "$state"/show.*
  show=$state/show.$$
  mkdir -p "$show" || die "can't create $show"
  trap close_show EXIT
  trap 'exit 130' INT TERM HUP PIPE
  spawn_kvctl workload "$show" >"$show/verdict" 2>"$show/trouble"
  workload=$!
  began=$EPOCHREALTIME
  until [ -s "$show/numbers" ]; do
    kill -0 "$workload" 2>/dev/null || { cat "$show/trouble" >&2; die "the workload did not start"; }
    sleep 0.1
  done
}

# Runs kvctl in the background. Unlike `kvctl ... &`, this sets $! to kvctl itself, not a subshell.
spawn_kvctl() { "$bin/kvctl" --endpoints "$(endpoints)" "${trust[@]}" "$@" 9>&- & }

# Clears all injected faults and starts the nodes that aren't running.
restore_nodes() {
  local n
  heal >/dev/null
  for n in $(nodes); do pid_of "$n" >/dev/null || launch "$n"; done
}

# Restores the cluster and stops the background clients, however the run ended.
close_show() {
  trap - EXIT
  local pid
  restore_nodes
  # Unlike saved process IDs, the job list omits clients that have already exited.
  for pid in $(jobs -p); do
    freeze "$pid" CONT
    kill "$pid" 2>/dev/null
    wait_end "$pid" 100 || kill -KILL "$pid" 2>/dev/null
  done
}

# Waits for the verdict of the workload; exit code 0 if every answer was right.
verify() {
  local code
  : >"$show/stop"
  wait "$workload"
  code=$?
  cat "$show/verdict"
  ((code == 0 || code == 4)) || cat "$show/trouble" >&2
  return $code
}

# What the workload counts: transfers, those that were sent again, the longest in microseconds, reads, locks.
count_of() { local -a numbers; read -ra numbers <"$show/numbers"; printf '%s' "${numbers[$1]:-0}"; }

with_commas() { local text=$1 done=''; while ((${#text} > 3)); do done=,${text: -3}$done text=${text:0:-3}; done; printf '%s' "$text$done"; }

seconds_since() { awk -v from="$1" -v to="$EPOCHREALTIME" 'BEGIN { printf "%.2f", to - from }'; }

say() { printf '%s  %s\n' "$(clock "$(awk -v a="$began" -v b="$EPOCHREALTIME" 'BEGIN { print int(b - a) }')")" "$1"; }
go_on() { printf '      %s\n' "$1"; }

# Waits until another node than $1 leads, and sets `leader` to it.
await_other_leader() {
  local tenths=300 text
  while ((tenths-- > 0)); do
    text=$(kvctl status -o json 2>/dev/null)
    if [[ $text =~ \"leader\":([0-9]+) ]] && [ "${BASH_REMATCH[1]}" != "$1" ]; then
      leader=${BASH_REMATCH[1]}
      return
    fi
    sleep 0.05
  done
  die "no other node leads after 15 s" "$program status$(named)"
}

# Sends signal $2 to process $1 and everything that it has started: to a machine that stands still, all of it does.
freeze() {
  local child
  kill "-$2" "$1" 2>/dev/null || return 0
  for child in $(cat "/proc/$1/task"/*/children 2>/dev/null); do freeze "$child" "$2"; done
}

# Somebody who works under the lock "report", and writes the token to a file.
work_as() {
  spawn_kvctl lock report --ttl 5s -- sh -c 'echo "$ROOST_TOKEN" >"$0"; while [ -e "$0" ]; do sleep 1; done' \
    "$show/$1" >"$show/$1.log" 2>&1
  actors+=($!)
}

await_file() {
  local tenths=300
  until [ -s "$1" ]; do ((tenths-- > 0)) || die "nothing came of it: $1"; sleep 0.1; done
}

demo() {
  need_bash
  open_show 3
  local old before again ana ben told
  printf '%s nodes, 48 clients, about a minute of failures. Dashboard: %s\n\n' "$(nodes | wc -l)" "$(dashboard)"
  before=$(count_of 0)
  sleep 3
  say "Money moves between 100 accounts, $(with_commas $((($(count_of 0) - before) / 3))) times a second. Sum: 100,000."
  sleep 4
  work_as ana
  await_file "$show/ana"
  work_as ben
  sleep 1
  say 'Ana works under the lock "report". Ben waits in line.'
  sleep 5
  old=$(resolve leader) || exit
  again=$(count_of 1)
  signal_node KILL "$old" kill killed >/dev/null
  say "Node $old, the leader, is killed (kill -9)."
  told=$EPOCHREALTIME
  await_other_leader "$old"
  go_on "Node $leader leads after $(seconds_since "$told") s. $(with_commas $(($(count_of 1) - again))) requests were sent again; each runs once."
  sleep 8
  launch "$old"
  say "Ana's machine freezes."
  freeze "${actors[0]}" STOP
  await_file "$show/ben"
  ana=$(<"$show/ana") ben=$(<"$show/ben")
  say "Her lock has ended, and Ben has it."
  if kvctl put report "from Ana" --lock report --token "$ana" >"$show/refusal" 2>&1; then
    go_on "Ana's late write was taken: that must not be."
    return 4
  fi
  go_on "Ana wakes up and writes: refused, her token $ana is older than Ben's $ben."
  freeze "${actors[0]}" CONT
  sleep 6
  old=$(resolve leader) || exit
  partition "$old" >/dev/null
  say "Node $old is cut off and still thinks that it leads."
  told=$EPOCHREALTIME
  await_other_leader "$old"
  go_on "Node $leader leads after $(seconds_since "$told") s."
  sleep 10
  heal >/dev/null
  wait_until_fine
  say "All are back, and hold the same."
  say "checking $(with_commas $(($(count_of 0) + $(count_of 3)))) answers"
  printf '\n'
  local code
  verify
  code=$?
  close_show
  rm -rf -- "$show"
  printf '\nNow you: %s kill leader%s    and watch: kvctl status\n' "$program" "$(named)"
  return $code
}

need_bash() { [ -n "${EPOCHREALTIME:-}" ] && has_proc || die "this needs Linux and bash 5" "bash --version"; }
