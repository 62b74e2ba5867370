# Assertions that exit on the first failure. Sourced by the shell tests.
set -u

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
