#!/usr/bin/env bash
# Starts, watches, breaks and heals a Roost cluster on this machine: only processes that it started, only on loopback.
# Needs bash and, for the first start, Swift. All state is in one folder, .roost/NAME beside this script.
# Macs have bash 3.2, which takes an empty list for an unset variable, and no /proc. `demo` and `chaos` need bash 5 and Linux.
((BASH_VERSINFO[0] < 5)) || set -u

here=$(cd -- "${BASH_SOURCE[0]%/*}" 2>/dev/null && pwd) || here=$PWD
program=./cluster.sh

usage() {
  cat <<TXT
usage: $program COMMAND [ARGUMENT] [--name NAME] [--port FIRST] [--debug]

  start [N]            build if needed, start N nodes (default 3), say what to type
  status               how the cluster is; exit code 0 only if a leader serves
  stop [N]             stop all nodes, or node N, cleanly
  restart N            start a stopped or killed node again (a running one is stopped first)
  logs [N] [-f]        show the logs, of all nodes or of one; -f follows
  env                  print the lines that put kvctl on your PATH, set to this cluster
  clean                stop the cluster and delete its data
  build [PROGRAM...]   build kvd, kvctl, and optionally kvsim or kvbench, without starting nodes

see what it survives
  demo                 a one-minute tour of crashes, pauses, and partitions
  chaos [--for 60s] [--seed N]   one random fault after another, and a verdict
  kill N|leader        end a node with kill -9, as a crash would
  pause N|leader       freeze a node, as a long pause of its machine would; resume N
  partition N|leader   cut a node off from the others
  slow-disk N|leader [MS]   each of its writes takes MS milliseconds longer (200)
  heal                 end partitions and slow disks, and let frozen nodes go on

change it
  add                  one more node
  remove N             one node less
  backup FILE          everything in one file, while the cluster serves
  restore FILE         a new cluster that begins with that backup: choose its --name
  upgrade              build anew, and replace one node after another while the cluster serves

  --name NAME          another cluster beside the first (default: main)
  --port FIRST         port of node 1; node N has FIRST+N-1 (default: 7401, or the next free block)
  --tls                with the first start: encrypt all connections, with certificates that are made for it
  --debug              use the debug build
TXT
}

die() {
  printf 'error: %s\n' "$1" >&2
  [ $# -gt 1 ] && printf 'hint: %s\n' "$2" >&2
  exit "${3:-1}"
}

source "$here/Sources/Tools/cluster/tls.sh" || exit
source "$here/Sources/Tools/cluster/faults.sh" || exit
source "$here/Sources/Tools/cluster/demo.sh" || exit
source "$here/Sources/Tools/cluster/chaos.sh" || exit

# --- what is remembered between calls ------------------------------------------------------------------------

load() {
  [ -f "$state/cluster" ] || return 1
  # Three words that this script wrote: size, first port, cluster id.
  read -r size first cluster <"$state/cluster"
}

need_cluster() {
  load || die "there is no cluster '$name'" "$program start"
}

# The numbers of all nodes; those that were added or removed since the first start are counted.
nodes() {
  local folder
  for folder in "$state"/n[1-9]*; do [ -d "$folder" ] && printf '%s\n' "${folder##*/n}"; done | sort -n
}

address() { printf '127.0.0.1:%s' $((first + $1 - 1)); }

peers() {
  local list='' n
  for ((n = 1; n <= size; n++)); do list+="${list:+,}$n=$(address "$n")"; done
  printf '%s' "$list"
}

endpoints() {
  local list='' n
  for n in $(nodes); do list+="${list:+,}$(address "$n")"; done
  printf '%s' "$list"
}

kvctl() { "$bin/kvctl" --endpoints "$(endpoints)" "${trust[@]}" "$@"; }

# Where a browser finds node $1.
page() { printf '%s://%s' "$([ -d "$state/tls" ] && echo https || echo http)" "$(address "$1")"; }

# Prints the dashboard URL of a follower, which keeps working when the leader is killed.
dashboard() {
  local n
  n=$(kvctl status 2>/dev/null | awk '$3 == "follower" { print $1; exit }')
  page "${n:-$(nodes | head -n 1)}"
}

# Lets one command at a time change the cluster: a clean during a start would leave nodes behind.
claim() {
  # Macs have no such locks: there the user gives one command at a time.
  has_proc || { mkdir -p "${state%/*}" || die "can't create ${state%/*}"; return; }
  command -v flock >/dev/null || die "flock is not on the PATH" "it is part of util-linux"
  mkdir -p "${state%/*}" || die "can't create ${state%/*}"
  while :; do
    exec 9>>"$state.lock" || die "can't write $state.lock"
    if ! flock -n 9; then
      printf 'waiting for another %s that works on cluster %s\n' "$program" "'$name'" >&2
      flock 9
    fi
    # Whoever had it may have removed the file, and somebody else locked a new one.
    [ "/proc/$BASHPID/fd/9" -ef "$state.lock" ] && return
  done
}

# --- processes -----------------------------------------------------------------------------------------------

has_proc() { [ -d /proc/self ]; }

# The start time of process $1, in clock ticks since boot or as a date: with the number it names one process for ever.
started_at() {
  local line
  has_proc || { LC_ALL=C ps -o lstart= -p "$1" | xargs; return; }
  { read -r line <"/proc/$1/stat"; } 2>/dev/null || return 1
  line=${line##*) }
  set -- $line
  printf '%s' "${20}"
}

# Answers the process of node $1, if it is the one that this script started and it is alive.
pid_of() {
  local pid start
  [ -f "$state/n$1/pid" ] || return 1
  read -r pid start <"$state/n$1/pid" || return 1
  [ "$(started_at "$pid")" = "$start" ] || return 1
  printf '%s' "$pid"
}

# The letter of the state that process $1 is in; nothing if there is no such process.
state_of() {
  local line
  has_proc || { ps -o state= -p "$1"; return; }
  { read -r line <"/proc/$1/stat"; } 2>/dev/null || return
  line=${line##*) }
  printf '%s' "${line:0:1}"
}

is_paused() { [[ $(state_of "$1") == T* ]]; }

# Whether process $1 is gone, or waits for nothing but its parent.
has_ended() { case $(state_of "$1") in '' | Z*) ;; *) return 1 ;; esac; }

launch() {
  local n=$1 pid found=(--peers "$(peers)")
  mkdir -p "$state/n$n" || die "can't create $state/n$n"
  if ((n > size)); then
    # It was added later, and learns from the cluster who the others are.
    found=(--join --listen "$(address "$n")")
  elif [ ! -e "$state/n$n/founded" ]; then
    # Only the very first start makes a log: a node that lost its own must not start over under its number.
    found+=(--bootstrap)
    [ -n "$backup" ] && found+=(--restore "$backup")
  fi
  if [ -d "$state/tls" ]; then
    certify "$n"
    found+=(--tls-certificate "$state/tls/node-$n.pem" --tls-key "$state/tls/node-$n.key" --tls-ca "$state/tls/ca.pem")
  fi
  : >"$state/n$n/founded"
  : >"$state/n$n/faults"
  (
    # The node outlives this script and its terminal, and must not keep open what its caller has open.
    trap '' HUP INT
    for descriptor in /dev/fd/*; do
      descriptor=${descriptor##*/}
      ((descriptor > 2)) && eval "exec $descriptor>&-"
    done
    exec "$bin/kvd" --id "$n" --cluster-id "$cluster" --data-dir "$state/n$n/data" --fault-file "$state/n$n/faults" \
      "${found[@]}" >>"$state/n$n/log" 2>&1 </dev/null
  ) &
  pid=$!
  printf '%s %s\n' "$pid" "$(started_at "$pid")" >"$state/n$n/pid"
  disown "$pid" 2>/dev/null
}

# Waits up to $2 tenths of a second for process $1 to end.
wait_end() {
  local tenths=$2
  until has_ended "$1"; do
    ((tenths-- > 0)) || return 1
    sleep 0.1
  done
}

stop_node() {
  local n=$1 pid
  pid=$(pid_of "$n") || return 0
  kill -CONT "$pid" 2>/dev/null
  kill -TERM "$pid" 2>/dev/null
  if ! wait_end "$pid" 100; then
    printf 'node %s did not stop in 10 s and is killed\n' "$n"
    kill -KILL "$pid" 2>/dev/null
    wait_end "$pid" 50
  fi
  rm -f "$state/n$n/pid"
}

check_node() {
  case $1 in
    '' | *[!0-9]*) die "'$1' is not a node" "the nodes are $(nodes | xargs), or 'leader'" 2 ;;
  esac
  [ -d "$state/n$1" ] || die "there is no node $1" "the nodes are $(nodes | xargs)" 2
}

# Answers the number that $1 names: itself, or the present leader's.
resolve() {
  local id role
  if [ "$1" != leader ]; then
    check_node "$1"
    printf '%s' "$1"
    return
  fi
  while read -r id _ role _; do
    if [ "$role" = leader ]; then
      printf '%s' "$id"
      return
    fi
  done < <(kvctl status 2>/dev/null)
  die "no node leads at the moment" "$program status"
}

# --- commands ------------------------------------------------------------------------------------------------

# Succeeds if each named program exists and is newer than the sources.
is_built() {
  local target
  for target in "$@"; do
    [ -x "$bin/$target" ] || return 1
    [ -z "$(find "$here/Sources" "$here/Package.swift" -type d -name cluster -prune -o \
      -newer "$bin/$target" -print -quit)" ] || return 1
  done
}

# Builds kvd, kvctl, and any other named programs, unless they are up to date.
build() {
  set -- kvd kvctl "$@"
  local flags=(--package-path "$here") builder line started=$SECONDS percent=0 now target log
  for target in "$@"; do
    case $target in
      kvd | kvctl | kvsim | kvbench) ;;
      *) die "unknown program '$target'" "$program build kvsim kvbench" 2 ;;
    esac
  done
  is_built "$@" && return
  command -v swift >/dev/null || die "swift is not on the PATH" "install Swift 6.3 or newer from swift.org"
  # Debug builds use the default flags so that they share object files with `swift test`.
  if [ "$mode" = release ]; then
    flags+=(-c release -debug-info-format none)
    # macOS ships the Swift runtime.
    has_proc && flags+=(--static-swift-stdlib)
  fi
  log=$(mktemp) || die "can't create a temporary file"
  [ -t 1 ] || printf 'compiling, only once\n'
  # --product accepts only one name. ROOST_ONLY lets the programs compile in parallel.
  ROOST_ONLY=$(IFS=,; echo "$*") swift build "${flags[@]}" >"$log" 2>&1 &
  builder=$!
  while kill -0 "$builder" 2>/dev/null; do
    if [ -t 1 ]; then
      line=$(<"$log")
      line=${line##*$'\n['}
      # The compiler finds more to do as it goes; the bar never goes back.
      if [[ $line =~ ^([0-9]+)/([1-9][0-9]*)\] ]]; then
        now=$((BASH_REMATCH[1] * 100 / BASH_REMATCH[2]))
        # Build planning has its own counter, which reaches 100% before compilation starts.
        ((now > percent && now < 100)) && percent=$now
      fi
      bar "$percent" "compiling, only once" "$(clock $((SECONDS - started)))"
    fi
    sleep 0.5
  done
  [ -t 1 ] && printf '\r\033[K'
  if ! wait "$builder"; then
    cat "$log" >&2
    rm -f "$log"
    die "the build failed; what the compiler said stands above"
  fi
  rm -f "$log"
  for target in "$@"; do touch -c "$bin/$target"; done
}

# bar PERCENT BEFORE BEHIND: one line that is written anew.
bar() {
  local done=$(($1 / 5)) full='━━━━━━━━━━━━━━━━━━━━' empty='────────────────────'
  case ${LC_ALL:-${LC_CTYPE:-${LANG:-}}} in
    *[uU][tT][fF]*) ;;
    *) full='====================' empty='--------------------' ;;
  esac
  printf '\r\033[K%s  %s%s  %s %%  %s' "$2" "${full:0:done}" "${empty:done}" "$1" "$3"
}

clock() { printf '%d:%02d' $(($1 / 60)) $(($1 % 60)); }

port_is_taken() { (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }

choose_ports() {
  local base=$1 n
  while :; do
    for ((n = 0; n < size; n++)); do port_is_taken $((base + n)) && break; done
    if ((n == size)); then
      first=$base
      return
    fi
    [ -n "$port" ] && die "port $((base + n)) is taken" "choose others with --port"
    base=$((base + 10))
    ((base < 7600)) || die "found no free ports from 7401 to 7600" "choose some with --port"
  done
}

start() {
  local asked=${1:-} n pid running=0 count
  claim
  if ! load; then
    size=${asked:-3}
    case $size in *[!0-9]* | '') die "'$size' is not a number of nodes" "$program start 3" 2 ;; esac
    ((size >= 1 && size <= 9)) || die "$size nodes are not possible" "choose 1 to 9; 3 or 5 are usual" 2
  fi
  mkdir -p "$state" || die "can't create $state"
  build
  if load; then
    count=$(nodes | wc -l)
    if [ -n "$asked" ] && [ "$asked" != "$count" ]; then
      die "cluster '$name' exists with $count nodes" "$program add$(named), or $program clean$(named), which deletes its data"
    fi
    for n in $(nodes); do pid_of "$n" >/dev/null && running=$((running + 1)); done
    [ -n "$tls" ] && [ ! -d "$state/tls" ] && die "cluster '$name' exists, and has no certificates" "$program start --tls --name other"
    ((running == count)) && printf 'cluster %s is already running\n' "'$name'"
  else
    choose_ports "${port:-7401}"
    cluster=$(printf '%04x%04x%04x%04x' $((RANDOM * 2 + 1)) $RANDOM $RANDOM $(($(date +%s) % 65536)))
    printf '%s %s %s\n' "$size" "$first" "$cluster" >"$state/cluster"
    for ((n = 1; n <= size; n++)); do mkdir -p "$state/n$n"; done
    [ -n "$tls" ] && found_authority
  fi
  for n in $(nodes); do
    if pid=$(pid_of "$n"); then
      is_paused "$pid" && printf 'node %s is paused: %s resume %s%s\n' "$n" "$program" "$n" "$(named)"
    else
      launch "$n"
    fi
  done
  wait_until_ready
  "$bin/kvctl" cluster add "$name" "$(endpoints)" "${trust[@]}"
  printf 'In a browser: %s\n' "$(dashboard)"
  verdict
  hints
}

# How the cluster is, in two sentences.
verdict() { kvctl status -o table | { read -r line && printf '%s\n' "$line"; }; }

# What must stand behind a command of this script to mean this cluster.
named() {
  [ "$name" = main ] || printf ' --name %s' "$name"
  [ "$mode" = release ] || printf ' --debug'
}

hints() {
  local env kill demo
  env="eval \"\$($program env$(named))\"" kill="$program kill leader$(named)" demo="$program demo$(named)"
  cat <<TXT

  $env    puts kvctl on your PATH, set to this cluster
  kvctl put greeting hello
  $kill      then: kvctl get greeting
  $demo             a one-minute tour of failures
TXT
}

# Waits until a leader serves and every node that runs answers.
wait_until_ready() {
  local tenths=300 n
  while ! is_ready; do
    for n in $(nodes); do
      if ! pid_of "$n" >/dev/null; then
        printf 'node %s ended; the last lines of its log:\n' "$n" >&2
        show_tail "$n" 5 >&2
        ((tenths -= 40))
        break
      fi
    done
    ((tenths -= 2, tenths > 0)) || die "the cluster is not ready after 30 s" "$program status$(named); $program logs$(named)"
    sleep 0.1
  done
}

is_ready() {
  local output id role pid
  output=$(kvctl status 2>/dev/null) || return 1
  while IFS=$'\t' read -r id _ role _; do
    if [ "$role" = down ] && pid=$(pid_of "$id") && ! is_paused "$pid"; then return 1; fi
  done <<<"$output"
}

show_tail() {
  [ -f "$state/n$1/log" ] || return 0
  tail -n "$2" "$state/n$1/log" | sed 's/^/  /'
}

status() {
  need_cluster
  local n pid code
  kvctl status
  code=$?
  for n in $(nodes); do
    if ! pid=$(pid_of "$n"); then
      printf 'node %s is not running: %s restart %s%s\n' "$n" "$program" "$n" "$(named)" >&2
    elif is_paused "$pid"; then
      printf 'node %s is paused: %s resume %s%s\n' "$n" "$program" "$n" "$(named)" >&2
    fi
  done
  return $code
}

stop() {
  need_cluster
  claim
  local n
  if [ -n "${1:-}" ]; then
    check_node "$1"
    stop_node "$1"
    printf 'node %s is stopped\n' "$1"
    return
  fi
  for n in $(nodes); do stop_node "$n"; done
  printf 'cluster %s is stopped; its data stays\n' "'$name'"
}

restart() {
  need_cluster
  [ -n "${1:-}" ] || die "restart needs a node" "$program restart N" 2
  claim
  check_node "$1"
  stop_node "$1"
  launch "$1"
  sleep 0.2
  if ! pid_of "$1" >/dev/null; then
    show_tail "$1" 5 >&2
    die "node $1 ended at once; the last lines of its log stand above"
  fi
  printf 'node %s is started\n' "$1"
}

logs() {
  need_cluster
  local n only='' follow='' argument line
  for argument in "$@"; do
    if [ "$argument" = -f ]; then follow=1; else check_node "$argument"; only=$argument; fi
  done
  local files=()
  for n in $(nodes); do
    [ -n "$only" ] && [ "$n" != "$only" ] && continue
    [ -f "$state/n$n/log" ] && files+=("$n")
  done
  if [ -z "$follow" ]; then
    for n in "${files[@]}"; do
      while IFS= read -r line || [ -n "$line" ]; do printf 'n%s %s\n' "$n" "$line"; done <"$state/n$n/log"
    done
    return
  fi
  # One reader a log: it goes on reading where the end was.
  trap 'kill $(jobs -p) 2>/dev/null; exit 0' INT TERM
  for n in "${files[@]}"; do
    (
      exec <"$state/n$n/log"
      while :; do
        while IFS= read -r line; do printf 'n%s %s\n' "$n" "$line"; done
        sleep 0.2
      done
    ) &
  done
  wait
}

clean() {
  claim
  if load; then
    local n
    for n in $(nodes); do stop_node "$n"; done
    [ -x "$bin/kvctl" ] && "$bin/kvctl" cluster remove "$name" 2>/dev/null
  fi
  # Only what this script made.
  [ -d "$state" ] && rm -rf -- "$state"
  rm -f -- "$state.lock"
  printf 'cluster %s and its data are gone\n' "'$name'"
}

# --- members --------------------------------------------------------------------------------------------------

add() {
  need_cluster
  claim
  local n=0 tenths=100
  # A number is never used twice: the old node's votes may still be around.
  [ -f "$state/highest" ] && read -r n <"$state/highest"
  ((n >= size)) || n=$size
  n=$((n + 1))
  port_is_taken $((first + n - 1)) && die "port $((first + n - 1)) is taken" "end the program that has it"
  printf '%s\n' "$n" >"$state/highest"
  launch "$n"
  until port_is_taken $((first + n - 1)); do
    ((tenths-- > 0)) || die "node $n does not start" "$program logs $n$(named)"
    sleep 0.1
  done
  "$bin/kvctl" member add "$(address "$n")" --endpoints "$(members)" "${trust[@]}" -o table || exit
  "$bin/kvctl" cluster add "$name" "$(endpoints)"
  verdict
}

# Where the nodes are that belong to the cluster already.
members() { local list; list=$(endpoints); printf '%s' "${list%,*}"; }

remove() {
  need_cluster
  [ -n "${1:-}" ] || die "remove needs a node" "$program remove N$(named)" 2
  claim
  check_node "$1"
  kvctl member remove "$1" || exit
  stop_node "$1"
  rm -rf -- "$state/n$1"
  "$bin/kvctl" cluster add "$name" "$(endpoints)"
  printf 'node %s has left, and its data is deleted\n' "$1"
  verdict
}

restore() {
  backup=${1:-}
  [ -f "$backup" ] || die "there is no file '$backup'" "$program restore FILE --name copy" 2
  load && die "cluster '$name' exists, and a backup begins a new one" "$program restore $backup --name copy"
  [ "${backup:0:1}" = / ] || backup=$PWD/$backup
  start
}

upgrade() {
  need_cluster
  claim
  local n leader
  build
  leader=$(resolve leader) || exit
  # The leader comes last, and hands over first: clients wait once, and for a moment.
  for n in $(nodes | grep -vx "$leader") "$leader"; do
    [ "$n" = "$leader" ] && kvctl member lead 2>/dev/null
    stop_node "$n"
    launch "$n"
    wait_until_fine
    printf 'node %s runs the new build\n' "$n"
  done
  verdict
}

# Waits until every node answers and has what the others have.
wait_until_fine() {
  local tenths=600
  until [[ $(kvctl status -o json 2>/dev/null) == '{"state":"ok"'* ]]; do
    ((tenths-- > 0)) || die "the cluster is not well after a minute" "$program status$(named)"
    sleep 0.1
  done
}

# --- arguments -----------------------------------------------------------------------------------------------

name=main port='' mode=release duration=60s seed='' backup='' tls=''
actors=()
trust=()
words=()
while (($# > 0)); do
  case $1 in
    --name | --port | --for | --seed)
      [ $# -gt 1 ] || die "$1 needs a value" "$program help" 2
      set -- "$1=$2" "${@:3}"
      continue
      ;;
    --name=*) name=${1#*=} ;;
    --port=*) port=${1#*=} ;;
    --for=*) duration=${1#*=} ;;
    --seed=*) seed=${1#*=} ;;
    --debug) mode=debug ;;
    --tls) tls=1 ;;
    -h | --help) words=(help) ;;
    -f) words+=(-f) ;;
    -*) die "unknown option $1" "$program help" 2 ;;
    *) words+=("$1") ;;
  esac
  shift
done
case $name in '' | *[!a-zA-Z0-9_-]*) die "'$name' is not a name" "letters, digits, - and _" 2 ;; esac
# What else lies in that folder.
case $name in clusters | history) die "'$name' can't be a cluster's name" "choose another" 2 ;; esac
case $seed in *[!0-9]*) die "'$seed' is not a number" "$program chaos --seed 7741" 2 ;; esac
case $port in *[!0-9]*) die "'$port' is not a port" "a number, such as --port 8001" 2 ;; esac
[ -z "$port" ] || ((10#$port >= 1024 && 10#$port <= 65500)) || die "port $port is not possible" "1024 to 65500" 2

state=${ROOST_HOME:-$here/.roost}/$name
bin=$here/.build/$mode
# What `env` has set for another cluster plays no part.
unset KVCTL_TLS_AUTHORITY KVCTL_TLS_CA KVCTL_TLS_CERTIFICATE KVCTL_TLS_KEY
learn_trust

case ${words[0]:-help} in
  start) start "${words[1]:-}" ;;
  build) build "${words[@]:1}" ;;
  status) status ;;
  stop) stop "${words[1]:-}" ;;
  kill) signal_node KILL "${words[1]:-}" kill killed ;;
  pause) signal_node STOP "${words[1]:-}" pause paused ;;
  resume) signal_node CONT "${words[1]:-}" resume "running again" ;;
  restart) restart "${words[1]:-}" ;;
  logs) logs "${words[@]:1}" ;;
  env)
    need_cluster
    printf 'export PATH=%q:"$PATH"\nexport KVCTL_ENDPOINTS=%s\n' "$bin" "$(endpoints)"
    if [ -d "$state/tls" ]; then printf 'export KVCTL_TLS_CA=%q\n' "$state/tls/ca.pem"; fi
    ;;
  partition) partition "${words[1]:-}" ;;
  slow-disk) slow_disk "${words[1]:-}" "${words[2]:-}" ;;
  heal) heal ;;
  add) add ;;
  remove) remove "${words[1]:-}" ;;
  upgrade) upgrade ;;
  backup)
    need_cluster
    [ -n "${words[1]:-}" ] || die "backup needs a file" "$program backup roost.backup$(named)" 2
    kvctl backup "${words[1]}"
    ;;
  restore) restore "${words[1]:-}" ;;
  demo) demo ;;
  chaos) chaos ;;
  clean) clean ;;
  help) usage ;;
  *)
    printf 'error: unknown command %s\n\n' "'${words[0]}'" >&2
    usage >&2
    exit 2
    ;;
esac
