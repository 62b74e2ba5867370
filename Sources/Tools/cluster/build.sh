# The `build` command. Sourced by cluster.sh.

# Succeeds if each named program exists and is newer than the sources.
is_built() {
  local target
  for target in "$@"; do
    [ -x "$bin/$target" ] || return 1
    [ -z "$(find "$root/Sources" "$root/Package.swift" -type d -name cluster -prune -o \
      -newer "$bin/$target" -print -quit)" ] || return 1
  done
}

# Prints a line for each Swift module in Package.swift: its name, followed by the source directories
# of all of its direct and indirect dependencies.
module_dependencies() {
  awk -F '"' '
    function collect(module,    count, names, i, list) {
      count = split(uses[module], names, " ")
      for (i = 1; i <= count; i++) {
        if (names[i] in seen) continue
        seen[names[i]] = 1
        list = list " Sources/" path[names[i]] collect(names[i])
      }
      return list
    }
    /^ +(library|cLibrary|program)\(/ {
      while ($0 !~ /\),$/ && (getline line) > 0) $0 = $0 line
      module = substr($2, index($2, "/") + 1)
      path[module] = $2
      if ($1 ~ /cLibrary/) next
      target[module] = ($1 ~ /program/ ? "" : "Roost") module
      for (i = 4; i <= NF; i += 2) uses[module] = uses[module] " " $i
    }
    END { for (module in target) { split("", seen); print target[module] collect(module) } }
  ' "$root/Package.swift"
}

# Deletes the objects of each module that was compiled before one of its dependencies changed.
#
# SwiftPM may skip a module that depends on the change only indirectly. If the change affects the
# layout of a struct, the module then links successfully but corrupts memory at run time.
discard_stale_objects() {
  local module dependencies oldest
  while read -r module dependencies; do
    oldest=$(ls -t "$bin/$module.build"/*.o 2>/dev/null | tail -n 1)
    [ -n "$oldest" ] && [ -n "$dependencies" ] || continue
    [ -n "$(cd "$root" && find $dependencies \( -name '*.swift' -o -name '*.h' \) -newer "$oldest" -print -quit)" ] &&
      rm -f -- "$bin/$module.build"/*.o "$bin/$module.build"/*.priors
  done < <(module_dependencies)
}

# Builds kvd, kvctl, and any other named programs, unless they are up to date.
build() {
  set -- kvd kvctl "$@"
  local flags=(--package-path "$root") build_pid line started=$SECONDS percent=0 now target log
  for target in "$@"; do
    case $target in
      kvd | kvctl | kvsim | kvbench) ;;
      *) die "unknown program '$target'" "$program build kvsim kvbench" 2 ;;
    esac
  done
  is_built "$@" && return
  command -v swift >/dev/null || die "swift is not on the PATH" "install Swift 6.3 or newer from swift.org"
  # Debug builds use the default flags so that they share object files with `swift test`.
  if [ "$mode" = release ]; then
    flags+=(-c release -debug-info-format none)
    # macOS ships the Swift runtime.
    has_proc && flags+=(--static-swift-stdlib)
  fi
  discard_stale_objects
  log=$(mktemp) || die "can't create a temporary file"
  [ -t 1 ] || printf 'building Roost\n'
  # --product accepts only one name. ROOST_ONLY lets the programs compile in parallel.
  ROOST_ONLY=$(IFS=,; echo "$*") swift build "${flags[@]}" >"$log" 2>&1 &
  build_pid=$!
  while kill -0 "$build_pid" 2>/dev/null; do
    if [ -t 1 ]; then
      line=$(<"$log")
      line=${line##*$'\n['}
      # The total grows during the build, so keep the progress bar from moving backward.
      if [[ $line =~ ^([0-9]+)/([1-9][0-9]*)\] ]]; then
        now=$((BASH_REMATCH[1] * 100 / BASH_REMATCH[2]))
        # Build planning has its own counter, which reaches 100% before compilation starts.
        ((now > percent && now < 100)) && percent=$now
      fi
      progress_bar "$percent" "building Roost" "$(format_elapsed $((SECONDS - started)))"
    fi
    sleep 0.5
  done
  [ -t 1 ] && printf '\r\033[K'
  if ! wait "$build_pid"; then
    cat "$log" >&2
    rm -f "$log"
    die "build failed; see the compiler output above"
  fi
  rm -f "$log"
  for target in "$@"; do touch -c "$bin/$target"; done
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
