#!/usr/bin/env bash
# Checks that CI continues after a failure, and reports it wherever it happened.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
source .ci/support.sh
scratch=$(mktemp -d)
logs=$scratch
trap 'rm -rf "$scratch"' EXIT

fail_midway() {
  false
  true
}

two_parts() {
  attempt first fail_midway
  attempt second true
}

attempt before true
if has_failures; then die "a success counted as a failure"; fi
attempt stage two_parts
start_job job fail_midway
await_job job >/dev/null
attempt after true
has_failures || die "the failures were lost"
diff - <(sed -E 's/ +[0-9]+ s //' "$scratch/summary") <<'TEXT'
passed before
FAILED stage: first
passed stage: second
FAILED stage
FAILED job
passed after
TEXT
echo "passed"
