#!/usr/bin/env bash
# Runs the Swift tests with another Debian release's OpenSSL, which needn't be installed.
# usage: with_openssl.sh DEBIAN_ROOT [TEST_OPTION...]
# DEBIAN_ROOT has the unpacked package openssl and its dependencies. Requires x86-64, patchelf, a
# debug build of the tests, and the release programs or ROOST_BIN_DIR.
set -euo pipefail
root=$(realpath "$1")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

libraries=$root/usr/lib/x86_64-linux-gnu
bin=$(mktemp -d)
trap 'rm -rf "$bin"' EXIT
# The library needs its own release's glibc and loader. LD_LIBRARY_PATH would break the host's
# programs, and a launcher would break those that execute themselves, so patch copies instead.
cp .build/debug/roostPackageTests.xctest "${ROOST_BIN_DIR:-.build/release}"/{kvd,kvctl} \
  "$root/usr/bin/openssl" "$bin"
for program in "$bin"/*; do
  patchelf --set-interpreter "$libraries/ld-linux-x86-64.so.2" \
    --force-rpath --set-rpath "$libraries:$(patchelf --print-rpath "$program")" "$program"
done
export ROOST_BIN_DIR=$bin PATH=$bin:$PATH

run_tests() { "$bin/roostPackageTests.xctest" --testing-library swift-testing "$@"; }

openssl version
if [[ $(LD_DEBUG=libs run_tests --filter TLSLibraryTests 2>&1) != *"init: $libraries/libssl.so"* ]]; then
  echo "error: the tests don't load the library in $libraries" >&2
  exit 1
fi
run_tests "${@:2}"
