# Builds the programs and runs each kind of test. Sourced by .ci/run.

# MARK: Builds

# build_tests NAME [FLAG...]
build_tests() { logged "$1-build" swift build --build-tests "${@:2}"; }

build_extended_tests() { ROOST_EXTENDED_TESTS=1 build_tests extended; }

build_release_and_tests() {
  need_test_tools
  ./cluster.sh build
  build_extended_tests
}

# Builds the release programs, and links to them in a place that the readme stage doesn't hide.
build_release() {
  ./cluster.sh build kvsim kvbench
  ln -sfn "$(realpath "${ROOST_BIN_DIR:-.build/release}")" "$scratch/release"
}

# One build serves most nightly stages. @testable imports require -enable-testing.
nightly_flags=(
  -c release --traits InjectedBugs -Xswiftc -enable-testing -debug-info-format none
  --scratch-path .build/nightly
)
nightly_bin=$PWD/.build/nightly/release

build_nightly_programs() {
  [[ -e $scratch/nightly-built ]] || logged nightly-build swift build "${nightly_flags[@]}"
  touch "$scratch/nightly-built"
}

# Selects the nightly build, which has more assertions, unless ROOST_BIN_DIR is set.
use_nightly_programs() {
  [[ -n ${ROOST_BIN_DIR:-} ]] || build_nightly_programs
  export ROOST_BIN_DIR=${ROOST_BIN_DIR:-$nightly_bin}
}

# Selects the binaries of the Debian package, unless ROOST_BIN_DIR is set.
use_package_programs() {
  [[ -n ${ROOST_BIN_DIR:-} ]] || logged package-build .ci/package-deb.sh "$scratch"
  export ROOST_BIN_DIR=${ROOST_BIN_DIR:-$PWD/.build/package/release}
}

build_incident_programs() {
  ROOST_EXTENDED_TESTS=1 logged incidents-build swift build --product incidentapp
  logged shop-build swift build --package-path Docs/Examples --product shop -c release \
    --static-swift-stdlib
}

build_arm64_programs() {
  ROOST_ONLY=kvd,kvctl logged arm64-build swift build \
    --scratch-path .build/arm64 --disable-index-store -debug-info-format none \
    --triple aarch64-unknown-linux-gnu --sdk "$arm64_sdk" -Xswiftc -sdk -Xswiftc "$arm64_sdk" \
    -Xswiftc -resource-dir -Xswiftc "$arm64_sdk/usr/libexec/swift/lib/swift" -Xswiftc -use-ld=lld
}

# check_modules PATH REQUIRED FORBIDDEN...: checks which modules a debug binary links.
# The required module proves that the search works.
check_modules() {
  local module symbols=$scratch/symbols
  nm ".build/$1" >"$symbols"
  grep -qF "\$s${#2}$2" "$symbols" || die "$1 has no symbols from $2"
  for module in "${@:3}"; do
    if grep -m 3 -F "\$s${#module}$module" "$symbols"; then die "$1 must not link $module"; fi
  done
}

# MARK: System tests

# system_tests PYTEST_ARGUMENT...: runs pytest in Tests/System, where no test may be skipped.
system_tests() {
  need_pytest
  step "pytest $*"
  local -x ROOST_REQUIRE_ALL=1
  # The tests don't run in this directory.
  [[ -z ${ROOST_BIN_DIR:-} ]] || ROOST_BIN_DIR=$(realpath "$ROOST_BIN_DIR")
  env -C Tests/System "$tools/python-system/bin/pytest" --durations 10 "$@" 2>&1 |
    tee -a "$logs/system-tests.log"
}

# Starts a local cluster, reads a write back, and deletes the cluster.
check_local_cluster() {
  step "local cluster"
  trap './cluster.sh clean' EXIT
  ./cluster.sh start
  eval "$(./cluster.sh env)"
  kvctl put greeting hello
  [[ $(kvctl get greeting) == hello ]] || die "kvctl read another value"
}

need_root() { ((EUID == 0)) || die "this stage needs root"; }

# MARK: Swift tests

# run_tests NAME [FLAG...]
run_tests() { run_test_command "$1" swift test "${@:2}"; }

# run_test_command NAME COMMAND...: runs Swift tests with a time limit, and lists failed and hung
# tests.
run_test_command() {
  step "$1-tests"
  # Log to a file, because a process leaked by a crashed test would keep a pipe open.
  local log=$logs/$1-tests.log status=0
  timeout --kill-after=10 "${ROOST_TEST_TIMEOUT:-1500}" "${@:2}" \
    >"$log" 2>&1 </dev/null &
  # Unlike a foreground `timeout`, `wait` can be interrupted with Ctrl-C.
  wait $! || status=$?
  if ((status != 0)); then
    grep -aE -m 100 '✘|error: |Fatal|SUMMARY' "$log" || true
    echo "-- tests that started but did not finish:"
    awk '/ Test case / { next }
      / Test .* started\.$/ { running[$3] = 1 }
      / Test .* (passed|failed) after/ { delete running[$3] }
      END { for (name in running) print name }' "$log"
    echo "-- end of the log:"
    tail -n 60 "$log"
    die "the tests exited with status $status; see $log"
  fi
  grep -a 'Test run with [1-9]' "$log" || die "no tests ran; see $log"
}

# pattern_of_trait TRAIT: prints a regular expression for the tests that have a trait.
pattern_of_trait() {
  local names uses
  names=$(grep -rhzoP --include='*.swift' "(?s)@Test\(\s*\.$1\b.*?func \K\w+" Tests | tr '\0' '\n')
  uses=$(grep -rE --include='*.swift' "(@Test|@Suite|^ ).*[( ]\.$1[,)]" Tests | wc -l)
  (($(wc -l <<<"$names") == uses)) || die "the trait .$1 must be the first argument of @Test"
  echo "/($(paste -sd '|' <<<"$names"))\("
}

# run_tests_with_trait TRAIT [FLAG...]: runs the tests that have a trait, with the release programs.
run_tests_with_trait() {
  local pattern
  pattern=$(pattern_of_trait "$1")
  local -x ROOST_EXTENDED_TESTS=1 ROOST_BIN_DIR=${ROOST_BIN_DIR:-$PWD/.build/release}
  run_tests "$1" --skip-build --filter "$pattern" "${@:2}"
}

# These suites run in virtual time, so they can use the CPU time that other tests spend waiting.
virtual_time_suites='^((Etcd|ModelChecker|Redis|Replica|Simulation)Tests\.|TestingTests\.RecipeSuite/)'

run_slow_tests_in_virtual_time() {
  local pattern
  pattern=$(pattern_of_trait slow)
  # This job has the lowest priority, so its time includes that of the stages that run beside it.
  local ROOST_TEST_TIMEOUT=$((2 * ${ROOST_TEST_TIMEOUT:-1500}))
  # `swift test` would lock .build until the tests have finished.
  ROOST_EXTENDED_TESTS=1 run_test_command slow-virtual .build/debug/roostPackageTests.xctest \
    --testing-library swift-testing --filter "^(?=$virtual_time_suites).*$pattern"
}

# sanitize SANITIZER TARGETS [FLAG...]: builds and runs the comma-separated test targets.
sanitize() {
  need openssl
  local flags=(--sanitize "$1" --scratch-path ".build/$1" "${@:3}")
  local -x ROOST_ONLY=$2 ROOST_EXTENDED_TESTS=1
  local -x LSAN_OPTIONS=suppressions=$PWD/Tests/Fuzzing/leak-sanitizer.txt
  build_tests "$1" "${flags[@]}"
  # Instrumented nodes are too slow to meet their timeouts if several tests share the cores.
  run_tests "$1" --skip-build --no-parallel "${flags[@]}"
}

# MARK: Simulator and fuzzer

simulate_fixed_seeds() {
  step "simulator: fixed seeds"
  "$scratch/release/kvsim" swarm --from 1 --seeds 60 --seconds 12 --jobs "$(nproc)" --minutes 15
}

# The fuzzer's timeouts are in real time, so it must not run as a low-priority job.
fuzz_fixed_seeds() {
  step "node fuzzer: fixed seeds"
  need openssl
  # Other jobs may share the cores and their caches, which inflates CPU times.
  "$scratch/release/kvsim" fuzz --from 1 --seeds 20 --minutes 1 --turn-ms 250
}
