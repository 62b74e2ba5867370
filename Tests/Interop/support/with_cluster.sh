# Provides an isolated cluster and assertion helpers that exit on the first failure.
# The cluster runs the release build, or the programs in ROOST_BIN_DIR.
# usage: source with_cluster.sh NAME PORT [CLUSTER_OPTION...]
set -u
root=$(cd -- "${BASH_SOURCE[0]%/*}/../../.." && pwd)
ROOST_HOME=$(mktemp -d)
export ROOST_HOME
cd / || exit 1

cluster_name=$1 port=$2
cluster_options=(--release "${@:3}")
cluster() { "$root/cluster.sh" "$@" "${cluster_options[@]}" --name "$cluster_name" --port "$port"; }

cleanup() {
  local code=$?
  if ((code != 0)); then cluster logs | tail -n 40; fi
  cluster clean >/dev/null 2>&1
  rm -rf -- "$ROOST_HOME"
  exit "$code"
}
trap cleanup EXIT

fail() {
  printf 'FAILED: %s\n' "$1"
  exit 1
}

passed=0
# expect_code CODE PATTERN COMMAND...: asserts that COMMAND exits with CODE and that its output
# matches the glob PATTERN. Pass 'any' to accept any exit code.
expect_code() {
  local code=$1 pattern=$2 output status
  shift 2
  output=$("$@" 2>&1 </dev/null)
  status=$?
  # shellcheck disable=SC2053 # The pattern is a glob.
  [[ $code == any || $code == "$status" ]] && [[ $output == $pattern ]] ||
    fail "$*"$'\n'"  exit code $status, expected $code; expected $pattern, got:"$'\n'"$output"
  passed=$((passed + 1))
}

# expect PATTERN COMMAND...: asserts that the output matches PATTERN, ignoring the exit code.
expect() { expect_code any "$@"; }

# eventually COMMAND...: asserts that COMMAND succeeds within two minutes.
eventually() {
  local deadline=$((SECONDS + 120))
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < deadline)) || fail "timed out retrying: $*"
    sleep 0.1
  done
  passed=$((passed + 1))
}

# Sets `node` to the ID of a follower, or fails if there is no leader.
choose_follower() {
  node=$(cluster status | awk '$3 == "leader" { print $1 % 3 + 1; exit }')
  [ -n "$node" ]
}

# Kills the leader that choose_follower saw. It is reinstated first, because `node` may have won an
# election since then.
kill_leader() {
  local leader=$(((node + 1) % 3 + 1))
  (eval "$(cluster env)" && eventually kvctl member lead "$leader") || exit
  expect_code 0 '*killed*' cluster kill "$leader"
}
