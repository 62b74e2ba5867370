# Gives a test script a cluster of its own, and stops at the first surprise. The script reads this file with `source`:
# source with-cluster.sh NAME PORT [OPTIONS OF cluster.sh]
set -u
root=$(cd -- "${BASH_SOURCE[0]%/*}/../.." && pwd)
ROOST_HOME=$(mktemp -d)
export ROOST_HOME
cd / || exit 1

cluster_name=$1 port=$2
cluster_options=("${@:3}")
cluster() { "$root/cluster.sh" "$@" "${cluster_options[@]}" --name "$cluster_name" --port "$port"; }

finish() {
  local code=$?
  if ((code != 0)); then cluster logs | tail -n 40; fi
  cluster clean >/dev/null 2>&1
  rm -rf -- "$ROOST_HOME"
  exit "$code"
}
trap finish EXIT

fail() {
  printf 'FAILED: %s\n' "$1"
  exit 1
}

passed=0
# expect_code CODE PATTERN COMMAND...: the command ends with CODE, or with any if that is 'any', and prints what the pattern says.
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

# expect PATTERN COMMAND...: the command prints what the pattern says, whatever its exit code.
expect() { expect_code any "$@"; }
