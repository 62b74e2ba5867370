#!/usr/bin/env bash
# Builds a Debian package containing kvd, kvctl, the systemd unit, and a sample configuration.
# usage: Docs/deploy/package-deb.sh [OUTPUT_DIR]
# Requires swift and dpkg-deb. OUTPUT_DIR defaults to .build.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

output_dir=${1:-.build}
command -v dpkg-deb >/dev/null || { echo "error: dpkg-deb is missing; this script needs Debian or Ubuntu" >&2; exit 1; }
for product in kvd kvctl; do swift build -c release --static-swift-stdlib --product "$product"; done
bin_dir=$(swift build -c release --show-bin-path)
version=$("$bin_dir/kvctl" version)
version=${version##* }
architecture=$(dpkg --print-architecture)

root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
chmod 0755 "$root"
install -D -s -m 0755 -t "$root/usr/bin" "$bin_dir/kvd" "$bin_dir/kvctl"
install -D -m 0644 -t "$root/lib/systemd/system" Docs/deploy/roost.service
install -D -m 0644 -t "$root/etc/roost" Docs/deploy/roost.conf
install -D -m 0644 LICENSE "$root/usr/share/doc/roost/copyright"
install -d -m 0755 "$root/DEBIAN"
echo /etc/roost/roost.conf >"$root/DEBIAN/conffiles"
cat >"$root/DEBIAN/control" <<TXT
Package: roost
Version: $version
Architecture: $architecture
Maintainer: Roost
Section: database
Priority: optional
Depends: libc6, libstdc++6
Installed-Size: $(du -sk "$root/usr" | cut -f 1)
Description: key-value store and lock service replicated by Raft
 Roost replicates configuration, locks, and leases across three or five nodes.
 Writes are safe to retry, and locks provide fencing tokens.
 .
 The service is disabled by default. Edit /etc/roost/roost.conf, then run
 systemctl enable --now roost.
TXT
package=$output_dir/roost_${version}_$architecture.deb
dpkg-deb --root-owner-group --build "$root" "$package" >/dev/null
echo "$package"
