# The choice between the debug and release builds, and the `build` command. Sourced by cluster.sh.

has_release_build() { [ -x "$root/.build/release/kvd" ] && [ -x "$root/.build/release/kvctl" ]; }

# Sets `bin` to the directory of the programs for command $1.
select_build() {
  case $1 in
    build | upgrade) wants_release=1 ;;
    start | restart | add | restore | demo | chaos) ;;
    # The other commands start no node, so --release must not make them wait for a build.
    *) wants_release='' ;;
  esac
  if [ -n "${ROOST_BIN_DIR:-}" ]; then
    bin=$(cd -- "$ROOST_BIN_DIR" 2>/dev/null && pwd) || die "ROOST_BIN_DIR is not a directory: $ROOST_BIN_DIR"
    wants_release=''
  elif [ -n "$wants_release" ] || has_release_build; then
    bin=$root/.build/release
  else
    bin=$root/.build/debug
  fi
}

# Succeeds if Package.swift can't compile whole modules in debug builds with the installed toolchain.
# An incremental debug build can then link two layouts of a struct, which corrupts the nodes' memory.
has_unsafe_debug_builds() {
  command -v swift >/dev/null || return 1
  ! has_proc || [[ $(swift --version 2>&1) != *'Swift version 6.3'[!0-9]* ]]
}

# Prints the file whose modification time says which sources program $1 includes. `swift test` also
# links the debug programs, possibly minutes after it has read a source, so their times don't count.
stamp_of() { if [ "$bin" = "$root/.build/debug" ]; then echo "$bin/$1.stamp"; else echo "$bin/$1"; fi; }

# Succeeds if each named program exists and is newer than the sources.
is_built() {
  local target
  for target in "$@"; do
    [ -x "$bin/$target" ] && [ -e "$(stamp_of "$target")" ] || return 1
    [ -z "$(find "$root/Sources" "$root/Package.swift" -type d -name cluster -prune -o \
      -newer "$(stamp_of "$target")" -print -quit)" ] || return 1
  done
}

# Builds kvd, kvctl, and any other named programs, unless they are up to date or prebuilt.
build() {
  set -- kvd kvctl "$@"
  local flags=(--package-path "$root") build_pid target log
  for target in "$@"; do
    case $target in
      kvd | kvctl | kvsim | kvbench) ;;
      *) die "unknown program '$target'" "$program build kvsim kvbench" 2 ;;
    esac
  done
  if [ -n "${ROOST_BIN_DIR:-}" ]; then
    for target in "$@"; do
      [ -x "$bin/$target" ] || die "$target not found in $bin" "unset ROOST_BIN_DIR to build it"
    done
    return
  fi
  [ "$bin" = "$root/.build/debug" ] && has_unsafe_debug_builds && bin=$root/.build/release
  is_built "$@" && return
  command -v swift >/dev/null || die "swift is not on the PATH" "install Swift 6.3 or newer from swift.org"
  # Debug builds use the default flags so that they share object files with `swift test`.
  if [ "$bin" = "$root/.build/release" ]; then
    flags+=(-c release -debug-info-format none)
    # macOS ships the Swift runtime.
    has_proc && flags+=(--static-swift-stdlib)
  fi
  local start_marker
  log=$(mktemp) && start_marker=$(mktemp) || die "can't create a temporary file"
  [ -t 1 ] || printf 'building Roost\n'
  # --product accepts only one name. ROOST_ONLY lets the programs compile in parallel.
  ROOST_ONLY=$(IFS=,; echo "$*") swift build "${flags[@]}" >"$log" 2>&1 &
  build_pid=$!
  show_build_progress "$build_pid" "$log"
  if ! wait "$build_pid"; then
    cat "$log" >&2
    # Some programs may have been linked, so mark them all as out of date.
    for target in "$@"; do touch -c -t 200001010000 "$(stamp_of "$target")"; done
    rm -f "$log" "$start_marker"
    die "build failed; see the compiler output above"
  fi
  # Swift Build doesn't link .build/release to its products, as the earlier build system does.
  local products
  products=$(swift build "${flags[@]}" --show-bin-path)
  if [ -d "$products" ] && [ ! "$products" -ef "$bin" ]; then
    ln -sfn -- "${products##*/.build/}" "$bin" && [ "$products" -ef "$bin" ] ||
      die "can't link $bin to $products" "delete $bin"
  fi
  # The programs may lack any change that was saved after the build started.
  for target in "$@"; do touch -r "$start_marker" "$(stamp_of "$target")"; done
  rm -f "$log" "$start_marker"
}

# show_build_progress PID LOG: reports progress until the build exits, as a bar on a terminal, and
# otherwise as a line every 15 s.
show_build_progress() {
  local started=$SECONDS next_report=15 percent=0 elapsed line now
  while kill -0 "$1" 2>/dev/null; do
    elapsed=$((SECONDS - started))
    line=$(grep '^\[[0-9]' "$2" | tail -n 1)
    # The total grows during the build, so keep the percentage from moving backward.
    if [[ $line =~ ^\[([0-9]+)/([1-9][0-9]*)\] ]]; then
      now=$((BASH_REMATCH[1] * 100 / BASH_REMATCH[2]))
      # Build planning has its own counter, which reaches 100% before compilation starts.
      ((now > percent && now < 100)) && percent=$now
    fi
    if [ -t 1 ]; then
      progress_bar "$percent" "building Roost" "$(format_elapsed "$elapsed")"
    elif ((elapsed >= next_report)); then
      printf 'building Roost: %s%% after %s\n' "$percent" "$(format_elapsed "$elapsed")"
      next_report=$((elapsed + 15))
    fi
    sleep 0.5
  done
  [ ! -t 1 ] || printf '\r\033[K'
}

# progress_bar PERCENT PREFIX SUFFIX: redraws the progress bar on the current line.
progress_bar() {
  local done=$(($1 / 5)) full='━━━━━━━━━━━━━━━━━━━━' empty='────────────────────'
  case ${LC_ALL:-${LC_CTYPE:-${LANG:-}}} in
    *[uU][tT][fF]*) ;;
    *) full='====================' empty='--------------------' ;;
  esac
  printf '\r\033[K%s  %s%s  %s %%  %s' "$2" "${full:0:done}" "${empty:done}" "$1" "$3"
}
