#!/usr/bin/env bash
# Benchmarks Roost with a large data set and prints one line per measurement.
# Starts its own servers on loopback and stops only those.
#
# usage: large.sh [--keys 5000000] [--rate 10000] [--limit 600]
#                 [--data DIRECTORY] WORKLOAD...
#
#   restart   seconds until a write succeeds after all nodes are killed
#   join      seconds to add a fourth member under load, and the effect on writes
#
#   --rate    writes per second during the join (open loop)
#   --limit   join timeout in seconds
#
# Keys are 16 bytes and values are 256 bytes. ROOST_BIN_DIR overrides the
# directory of the programs.
set -eu
script_dir=$(cd -- "${BASH_SOURCE[0]%/*}" && pwd)
. "$script_dir/systems.sh"

keys=5000000 rate=10000 join_timeout=600 data=${TMPDIR:-/tmp} workloads=()
while [ $# -gt 0 ]; do
  case $1 in
    --keys) keys=$2 ;;
    --rate) rate=$2 ;;
    --limit) join_timeout=$2 ;;
    --data) data=$2 ;;
    restart | join)
      workloads+=("$1")
      shift
      continue
      ;;
    *) workloads=() && break ;;
  esac
  shift 2
done
if [ ${#workloads[@]} = 0 ]; then
  sed -n '2,/^set/{/^#/s/^# \{0,1\}//p;}' "${BASH_SOURCE[0]}"
  exit 2
fi
kvd=$ROOST_BIN_DIR/kvd kvctl=$ROOST_BIN_DIR/kvctl
for program in "$kvd" "$kvctl" "$KVBENCH"; do
  [ -x "$program" ] || { echo "$program not found; run ./cluster.sh build kvbench" >&2; exit 1; }
done
ulimit -n 65536 2>/dev/null || ulimit -n "$(ulimit -Hn)"
DATA_DIR=$(mktemp -d -p "$data")
bench_pid=''
pick_ports
cleanup() {
  [ -z "$bench_pid" ] || kill "$bench_pid" 2>/dev/null
  stop
  rm -rf "$DATA_DIR"
}
trap cleanup EXIT
trap 'exit 130' INT TERM

# seconds_since TIMESTAMP: prints the elapsed seconds to one decimal place.
seconds_since() { awk "BEGIN { printf \"%.1f\", ${EPOCHREALTIME/,/.} - ${1/,/.} }"; }

peers=1=$(endpoint 1),2=$(endpoint 2),3=$(endpoint 3)
endpoints=$(endpoint 1),$(endpoint 2),$(endpoint 3)

start_nodes() {
  for node in 1 2 3; do
    run $node "$kvd" --id $node --cluster-id be9c --peers "$peers" --data-dir "$DATA_DIR/n$node" --bootstrap
  done
}

# kvbench flags for workloads that use the existing keys.
workload_flags=(--no-fill --endpoints "$endpoints" --keys "$keys" --quiet)

restart() {
  stop
  local start=$EPOCHREALTIME
  start_nodes
  "$KVBENCH" probe --endpoints "$endpoints" --keys "$keys" >/dev/null
  elapsed=$(seconds_since "$start")
}

join() {
  "$KVBENCH" put "${workload_flags[@]}" --rate "$rate" --clients 2000 --pids "${PID[1]},${PID[2]},${PID[3]}" \
    --seconds "$((join_timeout + 30))" >"$DATA_DIR/load" 2>&1 &
  bench_pid=$!
  sleep 10
  run 4 "$kvd" --id 4 --cluster-id be9c --join --listen "$(endpoint 4)" --data-dir "$DATA_DIR/n4"
  wait_for_port $((BASE_PORT + 4))
  local start=$EPOCHREALTIME joined=false
  "$kvctl" --endpoints "$endpoints" --timeout "$join_timeout" member add "$(endpoint 4)" >&2 && joined=true
  elapsed=$(seconds_since "$start")
  grep -h 'snapshot' "$DATA_DIR"/n*.out | tail -n 20 >&2 || true
  printf '{"workload":"join","keys":%s,"rate":%s,"joined":%s,"seconds":%s}\n' "$keys" "$rate" "$joined" "$elapsed"
  # On SIGINT, kvbench prints the results it has collected so far.
  kill -INT "$bench_pid"
  wait "$bench_pid" || true
  bench_pid=''
  cat "$DATA_DIR/load"
}

start_nodes
"$KVBENCH" fill --endpoints "$endpoints" --keys "$keys" --quiet >&2
for workload in "${workloads[@]}"; do
  case $workload in
    restart)
      restart
      printf '{"workload":"restart","keys":%s,"seconds":%s}\n' "$keys" "$elapsed"
      ;;
    *) "$workload" ;;
  esac
done
