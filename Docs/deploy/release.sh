#!/usr/bin/env bash
# Builds release artifacts from HEAD: source and binary archives, a Debian package, and checksums.
# usage: Docs/deploy/release.sh [OUTPUT_DIR]
# Requires git, swift, and dpkg-deb. OUTPUT_DIR (default: .build/release-VERSION) must not exist.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

if [ -n "$(git status --porcelain)" ]; then
  echo "error: the working tree has uncommitted changes; commit or stash them first" >&2
  exit 1
fi
commit=$(git rev-parse HEAD)
staging_dir=$(mktemp -d)
trap 'rm -rf "$staging_dir"' EXIT
git archive --prefix=roost/ "$commit" | tar -x -C "$staging_dir"

deb=$("$staging_dir/roost/Docs/deploy/package-deb.sh" "$staging_dir" | tail -n 1)
bin_dir=$(swift build --package-path "$staging_dir/roost" -c release --static-swift-stdlib --show-bin-path)
version=$("$bin_dir/kvctl" version)
version=${version##* }
output_dir=${1:-.build/release-$version}
mkdir -p "$(dirname "$output_dir")"
mkdir "$output_dir"

name=roost-$version
git archive --prefix="$name/" --output "$output_dir/$name.tar.gz" "$commit"
binary_name=$name-linux-$(uname -m)
install -D -s -m 0755 -t "$staging_dir/$binary_name" "$bin_dir/kvd" "$bin_dir/kvctl"
install -m 0644 -t "$staging_dir/$binary_name" README.md LICENSE CHANGELOG.md Docs/deploy/roost.service Docs/deploy/roost.conf
tar -C "$staging_dir" --owner=0 --group=0 --sort=name --mtime="@$(git log -1 --format=%ct)" -czf "$output_dir/$binary_name.tar.gz" "$binary_name"
mv "$deb" "$output_dir/"
(cd "$output_dir" && sha256sum -- * >SHA256SUMS)
printf '%s\n' "$output_dir"/*
