#!/usr/bin/env bash
# Builds the Debian package and prints its path.
# usage: .ci/package-deb.sh [OUTPUT_DIR]
# Requires swift and dpkg-dev. OUTPUT_DIR defaults to .build. To package existing binaries instead
# of building them, set ROOST_BIN_DIR to the directory that contains kvd and kvctl.
set -euo pipefail
umask 022

source_dir=$(realpath "$(dirname "${BASH_SOURCE[0]}")/..")
deploy_dir=$source_dir/Docs/deploy
debian_dir=$source_dir/.ci/debian
output_dir=$(realpath -m "${1:-$source_dir/.build}")
if ! command -v dpkg-shlibdeps >/dev/null; then
  echo "error: dpkg-shlibdeps not found; on Debian or Ubuntu, run apt-get install dpkg-dev" >&2
  exit 1
fi

bin_dir=${ROOST_BIN_DIR:-}
if [[ -z $bin_dir ]]; then
  # Link-time optimization inlines calls between modules, but adds minutes to the build.
  export ROOST_ONLY=kvd,kvctl
  build=(swift build --package-path "$source_dir" --scratch-path "$source_dir/.build/package"
    -c release --static-swift-stdlib --experimental-lto-mode full)
  "${build[@]}" >&2
  bin_dir=$("${build[@]}" --show-bin-path)
fi

work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
root=$work_dir/debian/roost
install -D -t "$root/usr/bin" "$bin_dir/kvd" "$bin_dir/kvctl"
strip "$root/usr/bin/kvctl"
# A crash report takes the names of functions from the symbol table.
strip --strip-debug "$root/usr/bin/kvd"
cd "$root"
PATH=$root/usr/bin:$PATH
version=$(kvctl version)
version=${version##* }
if [[ $(ldd usr/bin/*) == *libswiftCore* ]]; then
  echo "warning: the binaries were built without --static-swift-stdlib, so the package works only" \
    "on machines with the same Swift toolchain" >&2
fi

# write PATH: creates a file in the package from standard input.
write() { install -D -m 0644 /dev/stdin "$1"; }

# write_manual NAME SECTION SUMMARY: creates a manual page from help text on standard input.
write_manual() {
  {
    printf '.TH %s %s "" "Roost %s"\n.SH NAME\n%s \\- %s\n.SH DESCRIPTION\n' \
      "${1^^}" "$2" "$version" "$1" "$3"
    awk -f "$debian_dir/manual.awk"
    printf '.SH SEE ALSO\n/usr/share/doc/roost/Docs/README.md\n'
  } | gzip -9n | write "usr/share/man/man$2/$1.$2.gz"
}

print_kvctl_help() {
  local name
  kvctl help
  for name in $(kvctl help | sed -n '/^Options/,$d; s/^  \([a-z][a-z-]*\)  .*/\1/p'); do
    echo "## kvctl $name"
    kvctl help "$name"
  done
}

# Lists the pages and the files that they link to, but not keys or build products.
list_documentation() {
  cd "$source_dir"
  find README.md Docs -name '.*' -prune -o -type f -regextype posix-extended \
    -regex '.*\.(md|png|svg|swift|py)|Docs/deploy/(Dockerfile|[^/]*\.(conf|json|service|ya?ml))' \
    -print
}

kvd --help | write_manual kvd 8 "run a node of a Roost cluster"
print_kvctl_help | write_manual kvctl 1 "command-line client for Roost"
kvctl completion bash | write usr/share/bash-completion/completions/kvctl
# zsh runs this file as the completion function, so it must end by calling the real one.
printf '#compdef kvctl\n%s\n_kvctl "$@"\n' "$(kvctl completion zsh)" |
  write usr/share/zsh/vendor-completions/_kvctl
kvctl completion fish | write usr/share/fish/vendor_completions.d/kvctl.fish
write usr/lib/systemd/system/roost.service <"$deploy_dir/roost.service"
write usr/lib/tmpfiles.d/roost.conf <"$debian_dir/tmpfiles.conf"
install -D -m 0644 -t usr/share/roost "$deploy_dir"/{alerts.yml,grafana.json,roost.conf}
write usr/share/doc/roost/copyright <"$source_dir/LICENSE"
gzip -9n <"$source_dir/CHANGELOG.md" | write usr/share/doc/roost/changelog.gz
# Messages refer to these pages by their paths, so they stay uncompressed.
list_documentation | while read -r file; do
  write "usr/share/doc/roost/$file" <"$source_dir/$file"
done
install -d etc/roost
install -D -t DEBIAN "$debian_dir"/{postinst,prerm,postrm}
find usr -type f -print0 | sort -z | xargs -0 md5sum >DEBIAN/md5sums

# dpkg-shlibdeps needs a source tree. It can't see libssl, which the programs load with dlopen.
touch "$work_dir/debian/control"
libraries=$(cd "$work_dir" &&
  dpkg-shlibdeps -O --ignore-missing-info --warnings=0 "$root"/usr/bin/*)
architecture=$(dpkg --print-architecture)
# In a Debian version, a tilde sorts a prerelease before its release.
cat >DEBIAN/control <<TEXT
Package: roost
Version: ${version/-/\~}
Architecture: $architecture
Maintainer: Roost
Section: database
Priority: optional
Depends: ${libraries#shlibs:Depends=}, libssl3, openssl (>= 3), passwd
Installed-Size: $(du -sk usr | cut -f 1)
Description: key-value store and lock service replicated by Raft
 Roost replicates configuration, locks, and leases across three or five nodes.
 .
 The service is disabled by default. Copy a host's files from 'kvctl setup' to
 /etc/roost, and then run 'systemctl enable --now roost'.
TEXT
package=$output_dir/roost_${version}_$architecture.deb
mkdir -p "$output_dir"
dpkg-deb --root-owner-group --build "$root" "$package" >/dev/null
echo "$package"
