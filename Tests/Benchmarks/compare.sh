#!/usr/bin/env bash
# Runs the same workloads against Roost and other installed systems, one at a
# time, and prints medians and ratios as a Markdown table. Starts its own servers
# on loopback and stops only those.
#
# usage: compare.sh [--systems "roost skeleton etcd ..."]
#                   [--work "put:1 put:64 ..."] [--rounds 5] [--seconds 3]
#                   [--warmup 1] [--keys N] [--data DIRECTORY] [--out FILE]
#
# A workload is a kvbench command with an optional client count: put:1, put:64,
# put:1000, get:64, get-stale:64, mix:64, lock:1, lock-contended:50, lease, watch,
# failover, or load. The first system is the baseline. Each run appends one JSON
# line to FILE.
# There are also special workloads:
#   connections:N  puts from N connections
#   large-puts     100 concurrent 1 MB puts on one connection
#   overwrites     ten puts of every key; reports the last pass
#   renew          sequential renewals of one lease
#   freeze         failover after the leader is stopped with SIGSTOP
#   peak           the most memory that any node has used so far
#   restart        the time to the first write after all nodes are killed
# Use --warmup 15 to measure the steady state, when log segments are recycled.
set -eu
script_dir=$(cd -- "${BASH_SOURCE[0]%/*}" && pwd)
. "$script_dir/systems.sh"

systems='' rounds=5 seconds=3 warmup=1 data=${TMPDIR:-/tmp} out='' key_flags=()
workloads='put:1 put:64 put:1000 get:64 get:1000 get-stale:64'
workloads+=' lock:1 lock:64 lock-contended:50 lease watch'
while [ $# -gt 0 ]; do
  case $1 in
    --systems) systems=$2 ;;
    --work) workloads=$2 ;;
    --rounds) rounds=$2 ;;
    --seconds) seconds=$2 ;;
    --warmup) warmup=$2 ;;
    --keys) key_flags=(--keys "$2") ;;
    --data) data=$2 ;;
    --out) out=$2 ;;
    *)
      sed -n '2,/^set/{/^#/s/^# \{0,1\}//p;}' "${BASH_SOURCE[0]}"
      exit 2
      ;;
  esac
  shift 2
done
[ -x "$KVBENCH" ] || { echo "$KVBENCH not found; run ./cluster.sh build kvbench" >&2; exit 1; }
if [ -z "$systems" ]; then
  for system in $SYSTEMS; do is_installed "$system" && systems+="$system "; done
fi
for system in $systems; do
  is_installed "$system" || { echo "$system is not installed; see install.sh" >&2; exit 1; }
done
out=${out:-$data/compare-$(date +%Y%m%d-%H%M%S).jsonl}
ulimit -n 65536 2>/dev/null || ulimit -n "$(ulimit -Hn)"
DATA_DIR=$(mktemp -d -p "$data")
trap 'stop; rm -rf "$DATA_DIR"' EXIT
trap 'exit 130' INT TERM

# supports SYSTEM WORKLOAD: succeeds if SYSTEM has the features that WORKLOAD needs.
supports() {
  case $1:${2%%:*} in
    *:put | *:get | *:get-stale | *:mix | *:load | *:connections) return 0 ;;
    roost*:* | etcd*:*) return 0 ;;
    redis*:lock | redis*:lease | redis*:watch) return 0 ;;
    zookeeper:lock | zookeeper:lock-contended | zookeeper:watch | zookeeper:failover) return 0 ;;
  esac
  return 1
}

run_workload() {
  local system=$1 workload=$2 verb=${2%%:*} clients=() flags=("${key_flags[@]}")
  shift 2
  case $verb in
    connections) verb=put flags+=(--no-fill --connections "${workload#*:}") ;;
    large-puts) verb=put flags=(--no-fill --outstanding 100 --value-bytes 1000000 --keys 50) ;;
    overwrites) verb=fill ;;
    renew) verb=lease flags+=(--leases 1) ;;
    freeze) verb=failover flags+=(--freeze) ;;
  esac
  case $workload in
    *:*)
      clients=(--clients "${workload#*:}")
      # WAIT blocks its connection, so each client needs its own.
      [ "$system" != redis3 ] || clients+=(--connections "${workload#*:}")
      ;;
  esac
  "$KVBENCH" "$verb" --system "$KIND" --endpoints "$ENDPOINTS" --pids "$PIDS" --seconds "$seconds" \
    --tag "$system $workload" --quiet "${clients[@]}" "${flags[@]}" "${BENCH_FLAGS[@]}" "$@" ||
    echo "{\"tag\":\"$system $workload\",\"failed\":1}"
}

fill() {
  "$KVBENCH" fill --system "$KIND" --endpoints "$ENDPOINTS" --quiet "${BENCH_FLAGS[@]}" "$@" >/dev/null
}

measure_peak() {
  local pid files=()
  for pid in "${PID[@]}"; do files+=("/proc/$pid/status"); done
  awk -v tag="$1 peak" '/^VmHWM/ && $2 > peak { peak = $2 }
    END { printf "{\"tag\":\"%s\",\"max_rss_mb\":%d}\n", tag, peak / 1024 }' "${files[@]}"
}

measure_restart() {
  local node start_us
  stop
  start_us=${EPOCHREALTIME/[.,]/}
  for ((node = NODE_COUNT; node >= 1; node--)); do start_node "$1" "$node"; done
  probe "$ENDPOINTS"
  echo "{\"tag\":\"$1 restart\",\"milliseconds\":$(((${EPOCHREALTIME/[.,]/} - start_us) / 1000))}"
  wait_until_ready "$1"
}

measure() {
  local system=$1 workload is_filled='' needs_cluster=1 next_warmup=$warmup
  for workload in $workloads; do
    supports "$system" "$workload" || continue
    echo "$system $workload" >&2
    # These two measure what the previous workload has left behind.
    if [[ $workload = peak || $workload = restart ]]; then
      [ ${#PID[@]} -gt 0 ] || { echo "$workload must follow another workload" >&2; exit 2; }
      "measure_$workload" "$system"
      continue
    fi
    if [ -n "$needs_cluster" ]; then
      stop
      rm -rf "$DATA_DIR"
      mkdir -p "$DATA_DIR"
      start "$system"
      is_filled='' needs_cluster=''
    fi
    case ${workload%%:*} in
      put | get | get-stale | mix | lock | lock-contended)
        if [ -z "$is_filled" ]; then
          fill_flags=("${key_flags[@]}")
          [ "$system" != redis3 ] || fill_flags+=(--connections 500)
          fill "${fill_flags[@]}"
          is_filled=1
          # Give the JVM's JIT compiler time to warm up before measuring.
          [ "$system" != zookeeper ] || next_warmup=5
        fi
        run_workload "$system" "$workload" --no-fill --warmup $next_warmup
        next_warmup=$warmup
        ;;
      overwrites)
        for _ in {1..9}; do fill "${key_flags[@]}"; done
        run_workload "$system" "$workload"
        ;;
      failover | freeze)
        # ZooKeeper can only write to keys that exist, and the probe uses fewer than 1,000.
        fill --keys 1000
        run_workload "$system" "$workload"
        ;;
      *) run_workload "$system" "$workload" --warmup "$warmup" ;;
    esac
    # A killed leader or a million extra keys would skew any later workload.
    case ${workload%%:*} in failover | freeze | load) needs_cluster=1 ;; esac
  done >>"$out"
  stop
}

for ((round = 1; round <= rounds; round++)); do
  for system in $systems; do measure "$system"; done
done
echo "$out" >&2
python3 -B "$script_dir/report_render.py" "$out"
