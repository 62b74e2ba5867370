#!/usr/bin/env bash
# Checks on Linux that the sources compile for macOS, without running them. Requires Apple's C
# headers, which ship with Zig: python3 -m pip install ziglang
#
# Zig compiles and links the C files. swiftc compiles the Swift files against those headers and the
# standard library's module interfaces, which include macOS availability annotations. The first run
# takes several minutes.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

version=$(sed -n 's/.*platforms: \[\.macOS(\.v\([0-9]*\))\].*/\1.0/p' Package.swift)
out=$PWD/.build/macos
zig=$(python3 -c 'import os, ziglang; print(os.path.dirname(ziglang.__file__))' 2>/dev/null) || {
  echo "zig not found; install it with: python3 -m pip install ziglang" >&2
  exit 1
}
swift=$(swiftc -print-target-info | sed -n 's/.*"runtimeResourcePath": "\(.*\)".*/\1/p')
linux=$(uname -m)-unknown-linux-gnu
case $linux in aarch64*) processor=arm64 ;; *) processor=x86_64 ;; esac
mkdir -p "$out"/{toolchain/macosx,sdk/usr,modules}

# --- C --------------------------------------------------------------------------------------------

for target in aarch64-macos x86_64-macos; do
  "$zig/zig" cc -target "$target" -std=gnu17 -Wall -Wextra -Werror -shared -o "$out/C.dylib" \
    -ISources/{Support/CChecksum,Support/CSystem,Frontends/CAssets}/include \
    Sources/{Support,Frontends}/C*/*.c
  # The job hook links against the Swift runtime, which isn't available here.
  "$zig/zig" cc -target "$target" -std=gnu17 -Wall -Wextra -Werror -c -o "$out/JobHook.o" \
    -ISources/Verification/CJobHook/include Sources/Verification/CJobHook/JobHook.c
done
echo "C: compiled and linked"

# --- Toolchain modules ----------------------------------------------------------------------------

# Derives a module's macOS interface from its Linux interface by replacing Linux-specific code.
interface() {
  local directory=$out/toolchain/macosx/$1.swiftmodule
  mkdir -p "$directory"
  sed -e "s/-target $linux/-target $processor-apple-macos$version/" -e 's/^import Glibc/import Darwin/' \
    -e 's/-target-min-inlining-version min/-target-min-inlining-version target/' -e 's/@backDeployed([^)]*)//' \
    -e 's/let selfId = _swift_stdlib_gettid()/let selfId: UInt32 = 1/' -e 's/_swift_stdlib_gettid()/1/' \
    "$swift/linux/$1.swiftmodule/$linux.swiftinterface" >"$out/interface"
  # Preserve the modification time of an unchanged file so that the module cache stays valid.
  cmp -s "$out/interface" "$directory/$processor-apple-macos.swiftinterface" ||
    mv "$out/interface" "$directory/$processor-apple-macos.swiftinterface"
}

for module in Swift SwiftOnoneSupport Synchronization _Builtin_float _Concurrency _RegexParser _StringProcessing; do
  interface "$module"
done
for directory in shims clang apinotes; do ln -sfn "$swift/$directory" "$out/toolchain/$directory"; done
ln -sfn "$zig/lib/libc/include/any-darwin-any" "$out/sdk/usr/include"

compile() {
  swiftc -frontend "$@" -target "$processor-apple-macosx$version" -swift-version 6 -disable-objc-interop \
    -resource-dir "$out/toolchain" -plugin-path "$swift/host/plugins" -sdk "$out/sdk" \
    -module-cache-path "$out/cache" -I "$out/modules" -I Tests/Lint/MacOS
}

compile -emit-module -o "$out/modules/Darwin.swiftmodule" -module-name Darwin -import-underlying-module \
  -parse-as-library Tests/Lint/MacOS/Darwin.swift
echo "Toolchain modules: compiled"

# --- Roost modules --------------------------------------------------------------------------------

for module in CAssets CChecksum CJobHook CSystem; do
  printf 'module Roost%s { header "%s" export * }\n' "$module" "$(ls "$PWD/Sources"/*/"$module/include/"*.h)"
done >"$out/modules/module.modulemap"

# List the modules and their paths in dependency order. Skip kvbench, which needs Linux, and the
# tests and RoostFoundation, which need the SDK.
swift package describe --type json | python3 -c '
import json, sys
targets = {target["name"]: target for target in json.load(sys.stdin)["targets"]}
visited = set()
def visit(name):
    target = targets[name]
    if name in visited or target["path"].startswith("Tests/") or name in ("kvbench", "RoostFoundation"): return
    visited.add(name)
    for dependency in target.get("target_dependencies", []): visit(dependency)
    if target["module_type"] == "SwiftTarget": print(name, target["path"])
for name in sorted(targets): visit(name)' >"$out/order"

failed=''
while read -r name path; do
  case $name in
    Roost*) mode=(-emit-module -o "$out/modules/$name.swiftmodule" -parse-as-library) ;;
    *) mode=(-typecheck) ;;
  esac
  mapfile -t files < <(find "$path" -name '*.swift')
  compile "${mode[@]}" -module-name "$name" -package-name roost -strict-memory-safety -warnings-as-errors \
    -enable-upcoming-feature ExistentialAny -enable-upcoming-feature InternalImportsByDefault \
    -enable-upcoming-feature MemberImportVisibility -enable-upcoming-feature NonisolatedNonsendingByDefault \
    "${files[@]}" </dev/null || failed+=" $name"
done <"$out/order"
[ -z "$failed" ] || { echo "failed to compile for macOS:$failed" >&2; exit 1; }
echo "$(wc -l <"$out/order") Roost modules: compiled"
