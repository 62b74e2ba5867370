#!/usr/bin/env bash
# What takes long, or is slow, where there are many keys. Starts and ends its own servers alone, all on loopback, fills them, and
# prints a line for each measurement:
#
#   restart   all nodes are killed: seconds until a write succeeds
#   join      a fourth member joins while others write: its seconds, and then what the writers felt of it
#   gets      all nodes are started again with little memory each: gets of 64 clients a second, before and after
#
#   large.sh [--keys 5000000] [--rate 10000] [--limit 600] [--memory-mb 300] [--bin DIRECTORY] [--data DIRECTORY] WORK...
#
# Keys have 16 bytes, values 256. RATE writes a second begin whatever is unanswered. LIMIT is how many seconds a member may take.
# DIRECTORY of --bin has the kvd to measure; default: the release build. For gets it needs root, to make memory cgroups.
set -eu
here=$(cd -- "${BASH_SOURCE[0]%/*}" && pwd)
. "$here/systems.sh"

keys=5000000 rate=10000 limit=600 memory=300 bin=$ROOT/.build/release data=${TMPDIR:-/tmp} work=()
while [ $# -gt 0 ]; do
  case $1 in
    --keys) keys=$2 ;;
    --rate) rate=$2 ;;
    --limit) limit=$2 ;;
    --memory-mb) memory=$2 ;;
    --bin) bin=$2 ;;
    --data) data=$2 ;;
    restart | join | gets)
      work+=("$1")
      shift
      continue
      ;;
    *) work=() && break ;;
  esac
  shift 2
done
if [ ${#work[@]} = 0 ]; then
  sed -n '2,/^set/{/^#/s/^# \{0,1\}//p;}' "${BASH_SOURCE[0]}"
  exit 2
fi
kvctl=$ROOT/.build/release/kvctl
for program in "$bin/kvd" "$kvctl" "$KVBENCH"; do
  [ -x "$program" ] || { echo "there is no $program; build it: swift build -c release" >&2; exit 1; }
done
ulimit -n 65536 2>/dev/null || ulimit -n "$(ulimit -Hn)"
FOLDER=$(mktemp -d -p "$data")
load=''
pick_ports
finish() {
  [ -z "$load" ] || kill "$load" 2>/dev/null
  stop
  rmdir /sys/fs/cgroup{,/memory}/roost-"$BASE"-* 2>/dev/null || true
  rm -rf "$FOLDER"
}
trap finish EXIT
trap 'exit 130' INT TERM

# since MOMENT: the seconds that have passed, with one decimal.
since() { awk "BEGIN { printf \"%.1f\", ${EPOCHREALTIME/,/.} - ${1/,/.} }"; }

peers=1=$(endpoint 1),2=$(endpoint 2),3=$(endpoint 3)
endpoints=$(endpoint 1),$(endpoint 2),$(endpoint 3)

# begin [COMMAND]: starts the three nodes, with that command if there is one.
begin() {
  for node in 1 2 3; do
    run $node "$@" "$bin/kvd" --id $node --cluster-id be9c --peers "$peers" --data-dir "$FOLDER/n$node" $found
  done
}

# For a load on keys that are there already.
there=(--no-fill --endpoints "$endpoints" --keys "$keys" --quiet)

restart() {
  stop
  local start=$EPOCHREALTIME
  begin "$@"
  "$KVBENCH" probe --endpoints "$endpoints" --keys "$keys" >/dev/null
  took=$(since "$start")
}

join() {
  "$KVBENCH" put "${there[@]}" --rate "$rate" --clients 2000 --pids "${PID[1]},${PID[2]},${PID[3]}" \
    --seconds "$((limit + 30))" >"$FOLDER/load" 2>&1 &
  load=$!
  sleep 10
  run 4 "$bin/kvd" --id 4 --cluster-id be9c --join --listen "$(endpoint 4)" --data-dir "$FOLDER/n4"
  wait_open $((BASE + 4))
  local start=$EPOCHREALTIME joined=false
  "$kvctl" --endpoints "$endpoints" --timeout "$limit" member add "$(endpoint 4)" >&2 && joined=true
  took=$(since "$start")
  grep -h 'snapshot' "$FOLDER"/n*.out | tail -n 20 >&2 || true
  printf '{"verb":"join","keys":%s,"rate":%s,"joined":%s,"seconds":%s}\n' "$keys" "$rate" "$joined" "$took"
  # It prints what it has measured so far.
  kill -INT "$load"
  wait "$load" || true
  load=''
  cat "$FOLDER/load"
}

# little COMMAND...: runs it in a memory cgroup of its own.
little() {
  local parent=/sys/fs/cgroup file=memory.max group
  [ ! -d $parent/memory ] || parent=$parent/memory file=memory.limit_in_bytes
  group=$parent/roost-$BASE-$BASHPID
  mkdir "$group"
  echo $((memory << 20)) >"$group/$file"
  echo $BASHPID >"$group/cgroup.procs"
  # What the page cache has already is charged to nobody.
  sync
  echo 1 >/proc/sys/vm/drop_caches
  exec "$@"
}

gets() {
  local before after
  # Ends here, and says why, where no cgroup can be made.
  (little true)
  before=$("$KVBENCH" get "${there[@]}" --clients 64 --warmup 5 --seconds 10)
  restart little
  after=$("$KVBENCH" get "${there[@]}" --clients 64 --warmup 20 --seconds 10)
  restart
  rates=$(sed -n 's/.*"per_second":\([0-9.]*\).*/\1/p' <<<"$before"$'\n'"$after" | paste -sd ' ')
  printf '{"verb":"gets","keys":%s,"memory_mb":%s,"usual":%s,"per_second":%s}\n' "$keys" "$memory" $rates
}

found=--bootstrap
begin
found=''
"$KVBENCH" fill --endpoints "$endpoints" --keys "$keys" --quiet >&2
for item in "${work[@]}"; do
  case $item in
    restart)
      restart
      printf '{"verb":"restart","keys":%s,"seconds":%s}\n' "$keys" "$took"
      ;;
    *) "$item" ;;
  esac
done
