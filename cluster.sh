#!/usr/bin/env bash
# Manages a local Roost cluster on loopback and injects faults into it. Only signals processes that
# it started.
# Requires bash, and Swift for the first build. State is stored in .roost/NAME next to this script.
# macOS has no /proc and ships bash 3.2, where `set -u` rejects empty arrays. The `demo` and `chaos`
# commands require Linux and bash 5.
((BASH_VERSINFO[0] < 5)) || set -u

root=$(cd -- "${BASH_SOURCE[0]%/*}" 2>/dev/null && pwd) || root=$PWD
program=./cluster.sh

usage() {
  cat <<TXT
usage: $program COMMAND [ARGUMENT] [--name NAME] [--port FIRST] [--release]

  start [N]            build if needed and start N nodes (default: 3)
  status               show cluster status; exit 0 only if there is a leader
  stop [N|leader]      gracefully stop all nodes, or one
  restart N|leader     restart a node, stopping it first if it is running
  logs [N] [-f]        show logs for all nodes, or node N; -f follows them
  env                  print shell commands that set up kvctl for this cluster
  clean                stop the cluster and delete its data
  build [PROGRAM...]   make a release build of kvd and kvctl, and optionally
                       of kvsim or kvbench

fault injection:
  demo                 a one-minute tour of crashes, pauses, and partitions
  chaos [--for 60s] [--seed N]
                       inject random faults and check consistency
  kill N|leader        crash a node with SIGKILL
  pause N|leader       suspend a node with SIGSTOP
  resume N             resume a paused node
  partition N|leader   isolate a node from its peers
  slow-disk N|leader [MS]
                       delay each disk write by MS milliseconds (default: 200)
  heal                 clear partitions and disk delays, and resume paused nodes

administration:
  add                  add a node
  remove N             remove node N and delete its data
  backup FILE          back up the running cluster to FILE
  restore FILE         create a new cluster from a backup; use with --name
  upgrade              make a release build, clear any faults, and restart the
                       nodes one at a time

options:
  --name NAME          cluster to manage (default: \$ROOST_CLUSTER, or main)
  --port FIRST         port of node 1; node N uses FIRST+N-1
                       (default: 7401, or the next free range)
  --tls                generate certificates and enable TLS (first start only)
  --release            run nodes from the release build, and make it if needed

Until a release build exists, the nodes run the debug build, which compiles
sooner but is several times slower. Set ROOST_BIN_DIR to a directory of
prebuilt programs to skip the build.
TXT
}

die() {
  printf 'error: %s\n' "$1" >&2
  [ $# -gt 1 ] && printf 'hint: %s\n' "$2" >&2
  exit "${3:-1}"
}

source "$root/Sources/Tools/cluster/build.sh" || exit
source "$root/Sources/Tools/cluster/security.sh" || exit
source "$root/Sources/Tools/cluster/saved.sh" || exit
source "$root/Sources/Tools/cluster/faults.sh" || exit
source "$root/Sources/Tools/cluster/demo.sh" || exit
source "$root/Sources/Tools/cluster/chaos.sh" || exit

# --- Cluster state ---

load_cluster() {
  [ -f "$state/cluster" ] || return 1
  # The file contains the initial size, the base port, and the cluster ID.
  read -r size base_port cluster <"$state/cluster"
}

# Exits if --port or --tls, which apply to a new cluster, contradicts the loaded one.
require_matching_options() {
  [ -z "$port" ] || ((port == base_port)) ||
    die "cluster '$name' already exists on port $base_port" "omit --port, or select another cluster with --name"
  [ -z "$tls" ] || [ -d "$state/tls" ] ||
    die "cluster '$name' already exists without TLS" "$program start --tls --name other"
}

require_cluster_files() {
  load_cluster || die "cluster '$name' not found" "$program start$(cluster_flags)"
  require_matching_options
}

# Exits unless the cluster exists, and no other one has taken its name or its ports.
require_cluster() {
  require_cluster_files
  ! is_name_taken || die "kvctl now uses the name '$name' for another cluster" "$program start$(cluster_flags)" 2
  require_own_ports
}

# Prints the IDs of the current nodes, reflecting any additions and removals.
nodes() {
  local directory
  for directory in "$state"/n[1-9]*; do [ -d "$directory" ] && printf '%s\n' "${directory##*/n}"; done | sort -n
}

# Prints the highest ID that any node has had, including the removed ones.
highest_node() { cat "$state/highest" 2>/dev/null || printf '%s' "$size"; }

address() { printf '127.0.0.1:%s' $((base_port + $1 - 1)); }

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

kvctl() { "$bin/kvctl" --endpoints "$(endpoints)" "${tls_flags[@]}" "$@"; }

# Prints the HTTP URL of node $1.
node_url() { printf '%s://%s' "$([ -d "$state/tls" ] && echo https || echo http)" "$(address "$1")"; }

# Prints the dashboard URL of a follower, which keeps working when the leader is killed.
dashboard_url() {
  local n
  n=$(kvctl status 2>/dev/null | awk '$3 == "follower" { print $1; exit }')
  node_url "${n:-$(nodes | head -n 1)}"
}

# Serializes commands that modify the cluster. Otherwise, `clean` during `start` could orphan nodes.
lock_cluster() {
  # macOS has no flock command, so concurrent commands aren't protected there.
  has_proc || { mkdir -p "${state%/*}" || die "can't create ${state%/*}"; return; }
  command -v flock >/dev/null || die "flock is not on the PATH" "install util-linux"
  mkdir -p "${state%/*}" || die "can't create ${state%/*}"
  while :; do
    exec 9>>"$state.lock" || die "can't write $state.lock"
    if ! flock -n 9; then
      printf 'waiting for another %s command to finish with cluster %s\n' "$program" "'$name'" >&2
      flock 9
    fi
    # Retry if the previous holder deleted the file, since another process may have locked a new one.
    [ "/proc/$BASHPID/fd/9" -ef "$state.lock" ] && return
  done
}

# --- Processes ---

has_proc() { [ -d /proc/self ]; }

# Prints the start time of process $1, in clock ticks since boot or as a date, to detect PID reuse.
process_start_time() {
  local line
  has_proc || { LC_ALL=C ps -o lstart= -p "$1" | xargs; return; }
  { read -r line <"/proc/$1/stat"; } 2>/dev/null || return 1
  line=${line##*) }
  set -- $line
  printf '%s' "${20}"
}

# Prints the PID of node $1. Fails if the process that this script started has exited.
pid_of() {
  local pid start
  [ -f "$state/n$1/pid" ] || return 1
  read -r pid start <"$state/n$1/pid" || return 1
  [ "$(process_start_time "$pid")" = "$start" ] && ! has_exited "$pid" || return 1
  printf '%s' "$pid"
}

# Prints the state code of process $1, or nothing if it doesn't exist.
state_of() {
  local line
  has_proc || { ps -o state= -p "$1"; return; }
  { read -r line <"/proc/$1/stat"; } 2>/dev/null || return
  line=${line##*) }
  printf '%s' "${line:0:1}"
}

is_paused() { [[ $(state_of "$1") == T* ]]; }

# Succeeds if process $1 no longer exists or is a zombie.
has_exited() { case $(state_of "$1") in '' | Z*) ;; *) return 1 ;; esac; }

launch() {
  local n=$1 pid flags=(--peers "$(peers)")
  mkdir -p "$state/n$n" || die "can't create $state/n$n"
  if ((n > size)); then
    # Nodes added after bootstrap get their peer list from the cluster.
    flags=(--join --listen "$(address "$n")")
  elif [ -z "$backup" ]; then
    flags+=(--bootstrap)
  elif [ -d "$state/tls" ]; then
    # Otherwise, a node with TLS refuses a backup in which auth is off.
    flags+=(--tls-clients require)
  fi
  if [ -d "$state/tls" ]; then
    create_certificates
    flags+=(--tls-certificate "$state/tls/hosts/all/node.pem" --tls-key "$state/tls/hosts/all/node.key" --tls-ca "$state/tls/ca.pem")
  fi
  : >"$state/n$n/faults"
  "$bin/kvd" --version >"$state/n$n/version" 2>&1
  monitor_node "$n"
  (
    # The node outlives this script and its terminal, so ignore their signals and close inherited
    # file descriptors.
    trap '' HUP INT
    for descriptor in /dev/fd/*; do
      descriptor=${descriptor##*/}
      ((descriptor > 2)) && eval "exec $descriptor>&-"
    done
    # Options that are meant for another kvd would apply to every node.
    unset "${!KVD_@}"
    exec "$bin/kvd" --id "$n" --cluster-id "$cluster" --data-dir "$state/n$n/data" --fault-file "$state/n$n/faults" \
      "${flags[@]}" >>"$state/n$n/log" 2>&1 </dev/null
  ) &
  pid=$!
  printf '%s %s\n' "$pid" "$(process_start_time "$pid")" >"$state/n$n/pid"
  disown "$pid" 2>/dev/null
}

# Makes `wait_for` fail if node $1 exits from now on.
monitor_node() {
  : >>"$state/n$1/log"
  log_offsets[$1]=$(wc -c <"$state/n$1/log")
}

# Prints what node $1 has logged since `monitor_node`.
new_log_lines() { tail -c "+$((log_offsets[$1] + 1))" "$state/n$1/log"; }

# Succeeds once node $1 has opened its data and its port. Another program could be using the port.
has_started() { new_log_lines "$1" | grep -q ' listening on '; }

# Exits with the reason if a monitored node has exited by itself.
exit_if_node_failed() {
  local n reason
  for n in "${!log_offsets[@]}"; do
    # Stopping or killing a node deletes this file.
    [ -f "$state/n$n/pid" ] && ! pid_of "$n" >/dev/null || continue
    # A node may repeat its error with another timestamp, and a backtrace may follow.
    reason=$(new_log_lines "$n" | grep -aEv '^$|^[^ ]+Z (info|warning) ' | uniq -f 1 | head -n 5)
    die "node $n exited: ${reason:-it logged no error, so it may have been killed}" "$program logs $n$(cluster_flags)"
  done
}

# wait_for DESCRIPTION COMMAND...: waits until the command succeeds, unless a node fails.
wait_for() {
  local deadline=$((SECONDS + 120))
  until "${@:2}"; do
    exit_if_node_failed
    ((SECONDS < deadline)) ||
      die "timed out after 2 minutes waiting for $1" "$program status$(cluster_flags); $program logs$(cluster_flags)"
    sleep 0.1
  done
  exit_if_node_failed
}

# Waits up to $2 tenths of a second for process $1 to exit.
wait_for_exit() {
  local attempts=$2
  until has_exited "$1"; do
    ((attempts-- > 0)) || return 1
    sleep 0.1
  done
}

stop_node() {
  local n=$1 pid
  pid=$(pid_of "$n") || return 0
  kill -CONT "$pid" 2>/dev/null
  kill -TERM "$pid" 2>/dev/null
  if ! wait_for_exit "$pid" 100; then
    printf 'node %s did not stop within 10 s; sending SIGKILL\n' "$n"
    kill -KILL "$pid" 2>/dev/null
    wait_for_exit "$pid" 50
  fi
  rm -f "$state/n$n/pid"
}

check_node() {
  case $1 in
    '' | *[!0-9]*) die "invalid node '$1'" "valid nodes: $(nodes | xargs)" 2 ;;
  esac
  [ -d "$state/n$1" ] || die "node $1 not found" "valid nodes: $(nodes | xargs)" 2
}

# Prints the node ID for $1, which is either an ID or "leader". Waits up to 10 s for an election.
resolve_node() {
  local id role output deadline=$((SECONDS + 10))
  if [ "$1" != leader ]; then
    check_node "$1"
    printf '%s' "$1"
    return
  fi
  require_own_ports
  while ((SECONDS < deadline)); do
    output=$(kvctl status 2>/dev/null)
    exit_if_denied $?
    while read -r id _ role _; do
      if [ "$role" = leader ]; then
        printf '%s' "$id"
        return
      fi
    done <<<"$output"
    # A stopped cluster won't elect anyone.
    [ -n "$(for id in $(nodes); do pid_of "$id"; done)" ] || break
    sleep 0.1
  done
  die "the cluster has no leader" "$program status$(cluster_flags)"
}

# --- Commands ---

format_elapsed() { printf '%d:%02d' $(($1 / 60)) $(($1 % 60)); }

port_in_use() { (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }

choose_ports() {
  local base=$1 n
  while :; do
    for ((n = 0; n < size; n++)); do port_in_use $((base + n)) && break; done
    if ((n == size)); then
      base_port=$base
      return
    fi
    [ -n "$port" ] && die "port $((base + n)) is already in use" "use --port to choose a different range"
    base=$((base + 10))
    ((base < 7600)) || die "no free ports between 7401 and 7600" "use --port to choose a different range"
  done
}

# Exits if the cluster is stopped and one of its ports is in use. Otherwise, a command could act on
# another cluster that listens there.
require_own_ports() {
  local n
  for n in $(nodes); do pid_of "$n" >/dev/null && return 0; done
  for n in $(nodes); do
    ! port_in_use $((base_port + n - 1)) ||
      die "port $((base_port + n - 1)) is already in use" "stop the process that is using it"
  done
}

start() {
  local requested_size=${1:-} n pid running=0 count
  lock_cluster
  if ! load_cluster; then
    size=${requested_size:-3}
    case $size in *[!0-9]* | '') die "invalid node count '$size'" "$program start 3" 2 ;; esac
    ((size >= 1 && size <= 9)) || die "invalid node count $size" "use 1 to 9 nodes, typically 3 or 5" 2
  fi
  refuse_foreign_cluster
  mkdir -p "$state" || die "can't create $state"
  build
  # Another checkout may have taken the name during the build.
  refuse_foreign_cluster
  if load_cluster; then
    count=$(($(nodes | wc -l))) # macOS pads the count with spaces.
    if [ -n "$requested_size" ] && [ "$requested_size" != "$count" ]; then
      die "cluster '$name' already exists with $count nodes" "$program add$(cluster_flags), or $program clean$(cluster_flags), which deletes its data"
    fi
    for n in $(nodes); do pid_of "$n" >/dev/null && running=$((running + 1)); done
    require_matching_options
    ((running == count)) && printf 'cluster %s is already running\n' "'$name'"
    require_own_ports
    take_over_name
    save_cluster
  else
    choose_ports "${port:-7401}"
    if [ -n "$tls" ]; then create_certificates; else rm -rf -- "$state/tls"; tls_flags=(); fi
    take_over_name
    cluster=$(printf '%04x%04x%04x%04x' $((RANDOM * 2 + 1)) $RANDOM $RANDOM $(($(date +%s) % 65536)))
    printf '%s %s %s\n' "$size" "$base_port" "$cluster" >"$state/cluster"
    for ((n = 1; n <= size; n++)); do mkdir -p "$state/n$n"; done
    # If the empty nodes remained, `restore` couldn't be repeated.
    (save_cluster) || { rm -rf -- "$state"; exit 1; }
    [ -z "$backup" ] || load_backup
  fi
  for n in $(nodes); do
    if pid=$(pid_of "$n"); then
      is_paused "$pid" && printf 'node %s is paused: %s resume %s%s\n' "$n" "$program" "$n" "$(cluster_flags)"
    else
      launch "$n"
    fi
  done
  wait_for "the cluster to start" is_ready
  honor_release_option
  printf 'Dashboard: %s\n' "$(dashboard_url)"
  print_summary
  has_debug_nodes && debug_notice
  print_hints
}

# Prints the health summary from the first line of `kvctl status`.
print_summary() { kvctl status -o table | { read -r line && printf '%s\n' "$line"; }; }

# Succeeds if any node was started from a debug build, which may not be the current one.
has_debug_nodes() { grep -qs '+debug$' "$state"/n*/version; }

# Replaces the nodes that run a debug build, if --release was given.
honor_release_option() { if [ -n "$wants_release" ] && has_debug_nodes; then restart_in_turn; fi; }

debug_notice() {
  printf 'This debug build is several times slower. For the release build: %s\n' \
    "${ROOST_BIN_DIR:+ROOST_BIN_DIR= }$program upgrade$(cluster_flags)"
}

# Prints the flags that select this cluster, for use in hints.
cluster_flags() { [ "$name" = "$default_name" ] || printf ' --name %s' "$name"; }

print_hints() {
  local env kill demo
  env="eval \"\$($program env$(cluster_flags))\"" kill="$program kill leader$(cluster_flags)" demo="$program demo$(cluster_flags)"
  cat <<TXT

  $env    puts kvctl on your PATH and selects this cluster
  kvctl put greeting hello
  $kill      then: kvctl get greeting
  $demo             a one-minute tour of failures
TXT
}

# Succeeds if the cluster has a leader and every running node responds.
is_ready() {
  local output id role pid
  output=$(kvctl status 2>/dev/null) || { exit_if_denied $?; return 1; }
  while IFS=$'\t' read -r id _ role _; do
    if [[ $role == unreachable || $role == unknown ]] && pid=$(pid_of "$id") && ! is_paused "$pid"; then return 1; fi
  done <<<"$output"
}

status() {
  require_cluster
  local n pid code
  kvctl status
  code=$?
  exit_if_denied "$code"
  for n in $(nodes); do
    if ! pid=$(pid_of "$n"); then
      printf 'node %s is not running: %s restart %s%s\n' "$n" "$program" "$n" "$(cluster_flags)" >&2
    elif is_paused "$pid"; then
      printf 'node %s is paused: %s resume %s%s\n' "$n" "$program" "$n" "$(cluster_flags)" >&2
    fi
  done
  return $code
}

stop() {
  require_cluster_files
  lock_cluster
  local n
  if [ -n "${1:-}" ]; then
    n=$(resolve_node "$1") || exit
    stop_node "$n"
    printf 'node %s stopped\n' "$n"
    return
  fi
  for n in $(nodes); do stop_node "$n"; done
  printf 'cluster %s stopped; data preserved\n' "'$name'"
}

restart() {
  require_cluster
  [ -n "${1:-}" ] || die "restart requires a node ID" "$program restart N$(cluster_flags)" 2
  lock_cluster
  local n
  [ -z "$wants_release" ] || build
  n=$(resolve_node "$1") || exit
  stop_node "$n"
  launch "$n"
  wait_for "node $n to start" has_started "$n"
  printf 'node %s started\n' "$n"
}

logs() {
  require_cluster_files
  local n selected_node=$1 line
  [ -z "$selected_node" ] || check_node "$selected_node"
  local files=()
  for n in $(nodes); do
    [ -n "$selected_node" ] && [ "$n" != "$selected_node" ] && continue
    [ -f "$state/n$n/log" ] && files+=("$n")
  done
  if [ -z "$follow" ]; then
    for n in "${files[@]}"; do
      while IFS= read -r line || [ -n "$line" ]; do printf 'n%s %s\n' "$n" "$line"; done <"$state/n$n/log"
    done
    return
  fi
  # Follow each log in a background job that polls for new lines.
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
  lock_cluster
  if load_cluster; then
    require_matching_options
    local n
    for n in $(nodes); do stop_node "$n"; done
    is_name_taken || forget_cluster
  else
    refuse_foreign_cluster
  fi
  # Delete only files that this script created.
  [ -d "$state" ] && rm -rf -- "$state"
  rm -f -- "$state.lock"
  printf 'deleted cluster %s and its data\n' "'$name'"
}

# --- Membership ---

add() {
  require_cluster
  lock_cluster
  local n
  [ -z "$wants_release" ] || build
  kvctl status >/dev/null 2>&1 || exit_if_denied $?
  # Never reuse a node ID, because the removed node's votes could still be counted.
  n=$(($(highest_node) + 1))
  port_in_use $((base_port + n - 1)) && die "port $((base_port + n - 1)) is already in use" "stop the process that is using it"
  printf '%s\n' "$n" >"$state/highest"
  launch "$n"
  wait_for "node $n to start" has_started "$n"
  "$bin/kvctl" member add "$(address "$n")" --endpoints "$(existing_endpoints)" "${tls_flags[@]}" -o table || exit
  save_cluster
  print_summary
}

# Prints the endpoints of all nodes except the one being added.
existing_endpoints() { local list; list=$(endpoints); printf '%s' "${list%,*}"; }

remove() {
  require_cluster
  [ -n "${1:-}" ] || die "remove requires a node ID" "$program remove N$(cluster_flags)" 2
  lock_cluster
  check_node "$1"
  local errors code not_found=3
  errors=$(kvctl member remove "$1" --yes 2>&1 >/dev/null)
  code=$?
  # After a failed `add`, the node isn't a member.
  if ((code != not_found)); then
    [ -z "$errors" ] || printf '%s\n' "$errors" >&2
    ((code == 0)) || exit "$code"
  fi
  stop_node "$1"
  rm -rf -- "$state/n$1"
  save_cluster
  printf 'removed node %s and deleted its data\n' "$1"
  print_summary
}

restore() {
  backup=${1:-}
  [ -f "$backup" ] || die "backup file '$backup' not found" "$program restore FILE --name copy" 2
  load_cluster && die "cluster '$name' already exists; restore requires a new cluster name" "$program restore $backup --name copy"
  start
}

# Restores the backup onto the empty nodes, or deletes them if that fails.
load_backup() {
  local n admin=()
  [ -d "$state/tls" ] && admin=(--tls-certificate "$state/tls/clients/admin.pem" --tls-key "$state/tls/clients/admin.key")
  for n in $(nodes); do launch "$n"; done
  if ! (for n in $(nodes); do wait_for "node $n to start" has_started "$n"; done) ||
    ! kvctl init --restore "$backup" --timeout 30s "${admin[@]}"; then
    clean >/dev/null
    die "can't restore $backup; see the output above"
  fi
  backup=''
  # The nodes restart without requiring client certificates.
  if [ -d "$state/tls" ]; then for n in $(nodes); do stop_node "$n"; done; fi
}

upgrade() {
  require_cluster
  lock_cluster
  build
  restart_in_turn
  print_summary
}

# Restarts the nodes one at a time, so that they run the current build.
restart_in_turn() {
  local n leader
  # The cluster stays available only if the other nodes are healthy.
  restore_nodes
  wait_until_healthy
  leader=$(resolve_node leader) || exit
  # Restart the leader last, after a leadership transfer, so clients see only one brief pause.
  for n in $(nodes | grep -vx "$leader") "$leader"; do
    [ "$n" = "$leader" ] && kvctl member lead >/dev/null 2>&1
    stop_node "$n"
    launch "$n"
    wait_for "node $n to start" has_started "$n"
    wait_until_healthy
    printf 'node %s upgraded\n' "$n"
  done
  if [ "$(type -P kvctl)" = "$root/.build/debug/kvctl" ] && [ "$bin" != "$root/.build/debug" ]; then
    printf 'hint: your PATH still has the debug build of kvctl: eval "$(%s env%s)"\n' "$program" "$(cluster_flags)"
  fi
}

wait_until_healthy() { wait_for "the cluster to become healthy" is_healthy; }

# Succeeds if every node is reachable and caught up.
is_healthy() {
  local output
  output=$(kvctl status -o json 2>/dev/null) || exit_if_denied $?
  [[ $output == *'"available":true'* && $output != *'"code":"member'* ]]
}

# --- Argument parsing ---

default_name=${ROOST_CLUSTER:-main}
name=$default_name cluster='' port='' wants_release='' duration='' seed='' backup='' tls='' follow=''
# The size of each monitored node's log at the time of `monitor_node`, by node ID.
log_offsets=()
lock_client_pids=()
tls_flags=()
args=()
while (($# > 0)); do
  case $1 in
    --name | --port | --for | --seed)
      [ $# -gt 1 ] || die "missing value for $1" "$program help" 2
      set -- "$1=$2" "${@:3}"
      continue
      ;;
    --name=*) name=${1#*=} ;;
    --port=*) port=${1#*=} ;;
    --for=*) duration=${1#*=} ;;
    --seed=*) seed=${1#*=} ;;
    --release) wants_release=1 ;;
    --tls) tls=1 ;;
    -h | --help) usage && exit ;;
    -f) follow=1 ;;
    -*) die "unknown option $1" "$program help" 2 ;;
    *) args+=("$1") ;;
  esac
  shift
done
case ${args[0]:-} in
  status | env | clean | heal | add | upgrade | demo | chaos) max_words=1 ;;
  start | stop | restart | logs | kill | pause | resume | partition | remove | backup | restore) max_words=2 ;;
  slow-disk) max_words=3 ;;
  *) max_words=${#args[@]} ;;
esac
((${#args[@]} <= max_words)) || die "unexpected argument '${args[max_words]}' for ${args[0]}" "$program help" 2
[ -z "$follow" ] || [ "${args[0]:-}" = logs ] || die "-f applies only to logs" "$program help" 2
[ -z "$duration" ] || [ "${args[0]:-}" = chaos ] || die "--for applies only to chaos" "$program help" 2
[ -z "$seed" ] || [ "${args[0]:-}" = chaos ] || die "--seed applies only to chaos" "$program help" 2
case $name in '' | *[!a-zA-Z0-9_-]*) die "invalid cluster name '$name'" "use only letters, digits, -, and _" 2 ;; esac
# kvctl uses these file names in the same directory.
case $name in clusters | tokens) die "cluster name '$name' is reserved" "choose a different name" 2 ;; esac
case $seed in *[!0-9]*) die "invalid seed '$seed': expected a number" "$program chaos --seed 7741" 2 ;; esac
case $port in *[!0-9]*) die "invalid port '$port'" "use a number, such as --port 8001" 2 ;; esac
[ -z "$port" ] || port=$((10#$port))
[ -z "$port" ] || ((port >= 1024 && port <= 65500)) || die "port $port is out of range" "use a port from 1024 to 65500" 2

state=${ROOST_HOME:-$root/.roost}/$name
select_build "${args[0]:-}"
load_credentials

case ${args[0]:-help} in
  start) start "${args[1]:-}" ;;
  build) build "${args[@]:1}" ;;
  status) status ;;
  stop) stop "${args[1]:-}" ;;
  kill) signal_node KILL "${args[1]:-}" kill killed ;;
  pause) signal_node STOP "${args[1]:-}" pause paused ;;
  resume) signal_node CONT "${args[1]:-}" resume resumed ;;
  restart) restart "${args[1]:-}" ;;
  logs) logs "${args[1]:-}" ;;
  env)
    require_cluster
    printf 'export PATH=%q:"$PATH"\nexport ROOST_ENDPOINTS=%s ROOST_CLUSTER=%s\n' "$bin" "$(endpoints)" "$name"
    if [ -d "$state/tls" ]; then printf 'export ROOST_TLS_CA=%q\n' "$state/tls/ca.pem"; else echo 'unset ROOST_TLS_CA'; fi
    ;;
  partition) partition "${args[1]:-}" ;;
  slow-disk) slow_disk "${args[1]:-}" "${args[2]:-}" ;;
  heal) heal ;;
  add) add ;;
  remove) remove "${args[1]:-}" ;;
  upgrade) upgrade ;;
  backup)
    require_cluster
    [ -n "${args[1]:-}" ] || die "backup requires a file name" "$program backup roost.backup$(cluster_flags)" 2
    kvctl backup create "${args[1]}"
    ;;
  restore) restore "${args[1]:-}" ;;
  demo) demo ;;
  chaos) chaos ;;
  clean) clean ;;
  help) usage ;;
  *)
    printf 'error: unknown command %s\n\n' "'${args[0]}'" >&2
    usage >&2
    exit 2
    ;;
esac
