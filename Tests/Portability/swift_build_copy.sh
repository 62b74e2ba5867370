#!/usr/bin/env bash
# Copies the checkout, and makes Swift 6.3 build the copy as Swift 6.4 would: with the Swift Build
# engine, and without the manifest's whole-module flags.
# usage: swift_build_copy.sh DIRECTORY
# Put DIRECTORY/toolchain first on the PATH. Its `swift` also reports version 6.4 to cluster.sh.
set -euo pipefail
mkdir -p "$1/toolchain"
copy=$(realpath "$1")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

tar -c --exclude=.build --exclude=.git . | tar -x -C "$copy"
sed -i 's/compiler(<6\.4)/false/' "$copy/Package.swift"
if cmp -s Package.swift "$copy/Package.swift"; then
  echo "error: Package.swift has no condition for Swift 6.4" >&2
  exit 1
fi

cat >"$copy/toolchain/swift" <<WRAPPER
#!/usr/bin/env bash
# Swift Build finds the toolchain through the PATH.
PATH=$(printf %q "$PATH")
case \$1 in
  --version) echo 'Swift version 6.4' ;;
  build | run | test) exec swift "\$1" --build-system swiftbuild "\${@:2}" ;;
  *) exec swift "\$@" ;;
esac
WRAPPER
chmod +x "$copy/toolchain/swift"
