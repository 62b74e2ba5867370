# Package installation, logging, and job control. Sourced by .ci/run.

logs=$PWD/.build/ci
tools=$PWD/.build/ci-tools
summary=()
failures=0
declare -A job_pids

step() { printf '\n== %s (at %s s)\n' "$1" "$SECONDS"; }

has() { command -v "$1" >/dev/null; }

die() {
  echo "error: $1" >&2
  exit "${2:-1}"
}

set_up() {
  mkdir -p "$logs" "$tools"
  scratch=$(mktemp -d)
  trap tear_down EXIT
}

tear_down() {
  local pid
  for pid in $(jobs -pr); do kill_tree "$pid"; done
  rm -rf "$scratch"
  if ((${#summary[@]} > 0)); then
    step "summary"
    printf '%s\n' "${summary[@]}"
  fi
}

kill_tree() {
  local children child
  children=$(grep -lsx "PPid:.$1" /proc/[0-9]*/status | cut -d/ -f3) || true
  kill "$1" 2>/dev/null || true
  for child in $children; do kill_tree "$child"; done
}

# need PROGRAM[:PACKAGE]...: installs the Debian package of each missing program.
need() {
  local tool packages=()
  for tool in "$@"; do has "${tool%:*}" || packages+=("${tool#*:}"); done
  ((${#packages[@]} == 0)) || install_packages "${packages[@]}"
}

install_packages() {
  echo "installing $*"
  update_package_lists
  apt_get install --no-install-recommends "$@"
}

# install_once DIRECTORY COMMAND...: runs a command that fills the directory, unless it has
# already succeeded. What an interrupted or failed attempt left behind is deleted first.
install_once() {
  # Another run in this checkout may need the same tool.
  flock 9
  [[ ! -e $1/.installed ]] || return 0
  echo "installing ${1##*/}"
  rm -rf --one-file-system "$1"
  mkdir "$1"
  "${@:2}" 9>&- || die "cannot install ${1##*/}"
  touch "$1/.installed"
} 9>"$1.lock"

# need_from_pypi DIRECTORY PIP_ARGUMENT...
need_from_pypi() {
  need python3 pip3:python3-pip
  install_once "$1" pip3 install --quiet --target "$@"
}

# need_from_conda DIRECTORY PACKAGE...
need_from_conda() { install_once "$1" micromamba create -qy -c conda-forge -p "$@"; }

# need_unpacked PACKAGE: extracts a Debian package into $tools/PACKAGE without running its scripts.
need_unpacked() { install_once "$tools/$1" unpack_package "$1"; }

unpack_package() {
  update_package_lists &&
    (cd "$scratch" && apt-get -qq -o APT::Sandbox::User=root download "$1") &&
    dpkg-deb --extract "$scratch/$1"_*.deb "$tools/$1"
}

update_package_lists() {
  [[ -e $scratch/apt-updated ]] || apt_get update || return
  touch "$scratch/apt-updated"
}

apt_get() {
  local apt=(env DEBIAN_FRONTEND=noninteractive apt-get -qy)
  ((EUID == 0)) || apt=(sudo "${apt[@]}")
  # A background job may be installing packages too.
  flock --close "$scratch/apt.lock" "${apt[@]}" "$@" >/dev/null
}

# logged NAME COMMAND...: runs a build, and prints its last line or its errors.
logged() {
  step "$1"
  local log=$logs/$1.log
  if ! "${@:2}" >"$log" 2>&1; then
    tail -n 30 "$log"
    grep 'error:' "$log" | sort -u | head -n 30 || true
    die "$1 failed; see $log"
  fi
  tail -n 1 "$log"
}

# build_tests NAME [FLAG...]
build_tests() { logged "$1-build" swift build --build-tests "${@:2}"; }

# run_tests NAME [FLAG...]: runs `swift test` with a time limit, and lists failed and hung tests.
run_tests() {
  step "$1-tests"
  # Log to a file, because a process leaked by a crashed test would keep a pipe open.
  local log=$logs/$1-tests.log status=0
  timeout --kill-after=10 "${ROOST_TEST_TIMEOUT:-1500}" swift test "${@:2}" \
    >"$log" 2>&1 </dev/null &
  # Unlike a foreground `timeout`, `wait` can be interrupted with Ctrl-C.
  wait $! || status=$?
  if ((status != 0)); then
    grep -aE -m 100 '✘|error:|Fatal|SUMMARY' "$log" || true
    echo "-- tests that started but did not finish:"
    awk '/ Test case / { next }
      / Test .* started\.$/ { running[$3] = 1 }
      / Test .* (passed|failed) after/ { delete running[$3] }
      END { for (name in running) print name }' "$log"
    echo "-- end of the log:"
    tail -n 60 "$log"
    die "swift test exited with status $status; see $log"
  fi
  grep -a 'Test run with [1-9]' "$log" || die "no tests ran; see $log"
}

# start_job NAME COMMAND...: runs a command in the background at the lowest priority.
start_job() {
  (
    renice -n 19 -p "$BASHPID" >/dev/null
    "${@:2}"
  ) >"$logs/$1.log" 2>&1 &
  job_pids[$1]=$!
}

# await_job NAME: waits for a job, prints its output, and returns its status.
await_job() {
  step "waiting for $1"
  local status=0
  wait "${job_pids[$1]}" || status=$?
  tail -n 100 "$logs/$1.log"
  return "$status"
}

# record NAME STATUS DETAIL: adds a result to the summary.
record() {
  local result=passed
  (($2 == 0)) || result=FAILED failures=$((failures + 1))
  summary+=("$(printf '%-12s %s  %s' "$1" "$result" "$3")")
}

# attempt NAME COMMAND...: runs a command and records the result instead of exiting on failure.
attempt() {
  local started=$SECONDS status=0
  # `COMMAND || ...` would disable `set -e` inside the command.
  "${@:2}" &
  wait $! || status=$?
  record "$1" "$status" "$((SECONDS - started)) s"
}
