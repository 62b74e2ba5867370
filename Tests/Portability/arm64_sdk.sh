#!/usr/bin/env bash
# Turns unpacked Debian packages for arm64 into an SDK for the installed x86-64 Swift compiler.
# usage: arm64_sdk.sh DEBIAN_ROOT
# The SDK is only for tests, because Debian's Swift runtime is older than the compiler.
set -euo pipefail
root=$(realpath "$1")
target=aarch64-unknown-linux-gnu
host_target=x86_64-unknown-linux-gnu
resources=$root/usr/libexec/swift/lib/swift
host_resources=$(swiftc -print-target-info | sed -n 's/.*"runtimeResourcePath": "\(.*\)".*/\1/p')

# Filters out the declarations that use x86's Float80, with their attributes and bodies.
remove_float80() {
  sed -e '/_builtinFloatLiteral\|_MaxBuiltinFloatType/s/FPIEEE80/FPIEEE64/' \
    -e 's/Float16(Float80(value))/Float16(Double(value))/' \
    -e 's/Builtin.fptrunc_FPIEEE80_FPIEEE64(value)/value/' \
    -e 's/FPIEEE80_FPIEEE32(value)/FPIEEE64_FPIEEE32(value)/' |
    awk 'depth || /Swift\.Float80|struct Float80/ {
        depth += gsub(/\{/, "") - gsub(/\}/, "")
        attributes = ""
        next
      }
      /^ *(@[A-Za-z_]+(\([^)]*\))? *)+$/ { attributes = attributes $0 "\n"; next }
      { print attributes $0; attributes = "" }'
}

# compile_module NAME [FLAG...]: replaces a binary module, which only Debian's compiler can read.
compile_module() {
  local stem=$resources/linux/$1.swiftmodule/$target
  rm -f "$stem".{swiftmodule,private.swiftinterface}
  sed -i '/^\/\/ swift-module-flags:/s/ -O / -Onone /' "$stem.swiftinterface"
  swiftc -frontend -compile-module-from-interface "$stem.swiftinterface" -module-name "$1" \
    -o "$stem.swiftmodule" -target $target -sdk "$root" -resource-dir "$resources" \
    -module-cache-path "$root/cache" -suppress-warnings \
    -disable-implicit-concurrency-module-import -disable-implicit-string-processing-module-import \
    "${@:2}"
}

# Debian's compiler takes gigabytes, and can't run here.
rm -rf "$root/usr/libexec/swift/bin" "$root/usr/lib/swift" "$resources"/{shims,clang,apinotes,host}
ln -s usr/lib "$root/lib"
ln -s "$resources" "$root/usr/lib/swift"
ln -s "$host_resources"/{shims,clang,apinotes} "$resources"

# Roost needs the inlinable code of the compiler's own standard library.
sed "s/$host_target/$target/" "$host_resources/linux/Swift.swiftmodule/$host_target.swiftinterface" |
  remove_float80 >"$resources/linux/Swift.swiftmodule/$target.swiftinterface"
compile_module Swift -parse-stdlib
for module in SwiftOnoneSupport _Concurrency _Builtin_float _StringProcessing Glibc Synchronization; do
  compile_module $module
done
