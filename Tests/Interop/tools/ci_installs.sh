#!/usr/bin/env bash
# Checks that CI's tool cache never uses an installation that failed or hasn't finished.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
source .ci/support.sh
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
export tool=$scratch/tool

# run_installer CODE: runs shell code as the tool's installer, in a new shell without `set -e`.
run_installer() {
  bash -uc 'source .ci/support.sh; install_once "$tool" eval "$0"' "$1"
} &>/dev/null

for failure in false 'kill -KILL $$'; do
  rm -rf "$tool"
  if run_installer 'touch "$tool/partial"; '"$failure"; then die "'$failure' was ignored"; fi
  [[ -e $tool/partial ]] || die "the installer didn't run"
  run_installer 'touch "$tool/complete"' || die "the installation failed after '$failure'"
  [[ $(ls "$tool") == complete ]] || die "a partial installation was kept after '$failure'"
  run_installer false || die "a complete installation was repeated"
done

rm -rf "$tool"
run_installer 'touch "$tool/partial"; sleep 0.2' &
until [[ -e $tool/partial ]]; do sleep 0.01; done
run_installer false || die "a second run didn't wait for the installation"
wait $!
echo "passed"
