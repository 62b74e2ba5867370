#!/usr/bin/env bash
# Builds a release from a tag: source and binary archives, the Debian package, an unstripped kvd,
# and checksums.
# usage: .ci/release.sh TAG [OUTPUT_DIR]
# TAG must be v followed by the version, such as v1.2.3. Only the tag's files are used, regardless
# of the working tree. OUTPUT_DIR (default: .build/release-TAG) must not exist. Requires git and
# the tools of package-deb.sh, and accepts its ROOST_BIN_DIR.
set -euo pipefail
umask 022

die() {
  echo "error: $1" >&2
  exit "${2:-1}"
}

(($# == 1 || $# == 2)) || die "usage: .ci/release.sh TAG [OUTPUT_DIR]" 2
tag=$1
source_dir=$(realpath "$(dirname "${BASH_SOURCE[0]}")/..")
output_dir=$(realpath -m "${2:-$source_dir/.build/release-$tag}")
git=(git -C "$source_dir")
[[ ! -e $output_dir ]] || die "$output_dir already exists"
commit=$("${git[@]}" rev-parse --quiet --verify "refs/tags/$tag^{commit}") ||
  die "tag '$tag' not found"
version=$("${git[@]}" show "$commit:Sources/Support/Base/Program.swift" |
  sed -n 's/.* let release = "\(.*\)"/\1/p')
[[ $tag == "v$version" ]] || die "tag '$tag' contains version $version; expected tag 'v$version'"
SOURCE_DATE_EPOCH=$("${git[@]}" log -1 --format=%ct "$commit")
export SOURCE_DATE_EPOCH

work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
artifacts=$work_dir/artifacts
mkdir "$artifacts"
name=roost-$version
"${git[@]}" archive --prefix="$name/" --output "$artifacts/$name.tar.gz" "$commit"
tar -C "$work_dir" -xf "$artifacts/$name.tar.gz"
package=$("$work_dir/$name/.ci/package-deb.sh" "$artifacts")
[[ $package == */roost_"$version"_*.deb ]] ||
  die "the binaries in ${package##*/} aren't version $version"

# The binary archive is the package's /usr directory.
binary_name=$name-linux-$(uname -m)
dpkg-deb --extract "$package" "$work_dir/package"
mv "$work_dir/package/usr" "$work_dir/$binary_name"
tar -C "$work_dir" --owner=0 --group=0 --numeric-owner --sort=name --mtime="@$SOURCE_DATE_EPOCH" \
  -czf "$artifacts/$binary_name.tar.gz" "$binary_name"

# Its debug information turns the addresses in a crash report into source lines.
gzip -n <"${ROOST_BIN_DIR:-$work_dir/$name/.build/package/release}/kvd" \
  >"$artifacts/$binary_name-kvd-unstripped.gz"

(cd "$artifacts" && sha256sum -- * >SHA256SUMS)
mkdir -p "$(dirname "$output_dir")"
mv "$artifacts" "$output_dir"
printf '%s\n' "$output_dir"/*
