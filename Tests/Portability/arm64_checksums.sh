#!/usr/bin/env bash
# Compiles all C sources for arm64 Linux, and tests the checksums under QEMU.
# Requires Swift, qemu-user, gcc-aarch64-linux-gnu, and libc6-dev-arm64-cross.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
# Use the toolchain's clang, as SwiftPM does. The one in PATH may be too old for #embed.
resources=$(swift -print-target-info | sed -n 's/.*"runtimeResourcePath": "\(.*\)".*/\1/p')
clang=$resources/../../bin/clang
# The CRC32 extension is optional in ARMv8.0, so the code must compile without it.
compile=("$clang" --target=aarch64-linux-gnu -march=armv8-a -std=gnu17 -Wall -Wextra -Werror)

for file in Sources/*/C*/*.c; do
  "${compile[@]}" -I "${file%/*}/include" -c "$file" -o "$work_dir/object.o"
done
module=Sources/Support/CChecksum
for level in -O0 -O2; do
  "${compile[@]}" "$level" -static -fuse-ld=bfd -Wl,--wrap=getauxval -I "$module/include" \
    "$module"/*.c Tests/Portability/checksum.c -o "$work_dir/checksum"
  qemu-aarch64 -cpu cortex-a53 "$work_dir/checksum"
done
