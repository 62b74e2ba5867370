# Package installation, logging, and job control. Sourced by .ci/run.

logs=$PWD/.build/ci
tools=$PWD/.build/ci-tools
declare -A job_pids

step() { printf '\n== %s (at %s s)\n' "$1" "$SECONDS"; }

has() { command -v "$1" >/dev/null; }

die() {
  echo "error: $1" >&2
  exit "${2:-1}"
}

set_up() {
  mkdir -p "$logs" "$tools/bin"
  : >"$logs/system-tests.log"
  scratch=$(mktemp -d)
  trap tear_down EXIT
}

tear_down() {
  local pid
  for pid in $(jobs -pr); do kill_tree "$pid"; done
  if [[ -s $scratch/summary ]]; then
    step "summary"
    cat "$scratch/summary"
  fi
  rm -rf "$scratch"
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

# need_packages PACKAGE...: installs Debian packages that have no program to look for.
need_packages() { dpkg -s "$@" >/dev/null 2>&1 || install_packages "$@"; }

install_packages() {
  echo "installing $*"
  update_package_lists
  apt_get install --no-install-recommends "$@"
}

# install_once DIRECTORY COMMAND...: runs a command that fills the directory, unless it has
# already succeeded with the same arguments. What an earlier command left behind is deleted first.
install_once() {
  # Another run in this checkout may need the same tool.
  flock 9
  [[ $(cat "$1/.installed" 2>/dev/null) != "${*:2}" ]] || return 0
  echo "installing ${1##*/}"
  rm -rf --one-file-system "$1"
  mkdir "$1"
  "${@:2}" 9>&- || die "cannot install ${1##*/}"
  echo "${*:2}" >"$1/.installed"
} 9>"$1.lock"

# need_python NAME [REQUIREMENTS]: creates the virtual environment $tools/python-NAME.
need_python() {
  local requirements=${2:-Tests/System/requirements/$1.txt} checksum
  need python3
  python3 -c 'import ensurepip' 2>/dev/null || install_packages python3-venv
  # The checksum is an argument so that a change of versions replaces the environment.
  checksum=$(cat "$requirements" Tests/System/requirements/pytest.txt | cksum)
  install_once "$tools/python-$1" create_environment "$tools/python-$1" "$requirements" "$checksum"
}

create_environment() {
  python3 -m venv "$1" && "$1/bin/pip" install --quiet --disable-pip-version-check -r "$2"
}

# need_from_conda DIRECTORY PACKAGE...
need_from_conda() { install_once "$1" micromamba create -qy -c conda-forge -p "$@"; }

# need_unpacked PACKAGE PROGRAM: extracts a Debian package without running its scripts, which would
# start a system service, and links one of its programs into $tools/bin.
need_unpacked() {
  install_once "$tools/$1" unpack_package "$1"
  ln -sf "$tools/$1/$2" "$tools/bin"
}

unpack_package() {
  update_package_lists &&
    (cd "$scratch" && apt-get -qq -o APT::Sandbox::User=root download "$1") &&
    dpkg-deb --extract "$scratch/$1"_*.deb "$tools/$1"
}

# unpack_from_suite DIRECTORY SUITE ARCHITECTURE PACKAGE...: extracts packages of any Debian release
# from this machine's mirror, without their dependencies.
unpack_from_suite() (
  local keyring=/usr/share/keyrings/debian-archive-keyring.gpg mirror package
  update_package_lists || exit
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian')
  [[ -n $mirror ]] || die "no Debian mirror found in apt's sources"
  cd "$(mktemp -d -p "$scratch")" && mkdir -p lists/partial || exit
  echo "deb [signed-by=$keyring] ${mirror%%$'\n'*} $2 main" >sources.list
  local apt=(
    apt-get -qq -o APT::Sandbox::User=root -o APT::Architecture="$3" -o APT::Architectures="$3"
    -o Dir::Etc::SourceList="$PWD/sources.list" -o Dir::Etc::SourceParts=- -o Dir::Cache="$PWD"
    -o Dir::State::Lists="$PWD/lists" -o Dir::State::Status=/dev/null
  )
  "${apt[@]}" update && "${apt[@]}" download "${@:4}" || exit
  for package in *.deb; do dpkg-deb --extract "$package" "$1" && rm "$package" || exit; done
)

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

# attempt NAME COMMAND...: runs a command, and adds its result and time to the summary instead of
# exiting on failure. The command may make attempts of its own, and fails if any of them does.
attempt() {
  local started=$SECONDS status=0 result=passed
  local attempt_path=${attempt_path:+$attempt_path: }$1
  # `COMMAND || ...` would disable `set -e` inside the command.
  "${@:2}" &
  wait $! || status=$?
  if ((status != 0)) || has_failures "$attempt_path: "; then result=FAILED; fi
  # The summary is a file, because attempts run in subshells.
  printf '%s %5d s  %s\n' "$result" $((SECONDS - started)) "$attempt_path" >>"$scratch/summary"
}

# has_failures [PREFIX]: succeeds if an attempt whose name has the prefix has failed.
has_failures() { grep -qs "^FAILED *[0-9]* s  ${1:-}" "$scratch/summary"; }

# start_job NAME COMMAND...: makes an attempt in the background at the lowest priority.
start_job() {
  (
    renice -n 19 -p "$BASHPID" >/dev/null
    attempt "$@"
  ) >"$logs/$1-job.log" 2>&1 &
  job_pids[$1]=$!
}

# await_job NAME: waits for a job and prints its output.
await_job() {
  step "waiting for $1"
  wait "${job_pids[$1]}"
  tail -n 100 "$logs/$1-job.log"
}
