#!/usr/bin/env bash
# Tags a copy of the release scripts, runs them with prebuilt binaries, and checks the artifacts.
# test_release.py runs this, with the absolute path of the binaries in ROOST_BIN_DIR.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../../.."

work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
cp -R --parents .ci Docs/{deploy,operations,reference} Sources/Support/Base/Program.swift LICENSE \
  {CHANGELOG,README}.md "$work_dir"
cd "$work_dir"
version=$("$ROOST_BIN_DIR/kvctl" version)
version=${version##* }
git init --quiet
git add .
git -c user.name=Test -c user.email=test@example.com commit --quiet --message Release
git tag "v$version"
git tag v99.0.0

fail() {
  echo "FAIL: $1" >&2
  exit 1
}

# expect_error TEXT ARGUMENT...
expect_error() {
  local output
  ! output=$(.ci/release.sh "${@:2}" 2>&1) || fail "release.sh ${*:2} succeeded"
  [[ $output == *"$1"* ]] || fail "release.sh ${*:2} printed: $output"
}

expect_error "tag 'v98.0.0' not found" v98.0.0
expect_error "expected tag 'v$version'" v99.0.0
echo uncommitted >>Docs/deploy/alerts.yml
.ci/release.sh "v$version" out
expect_error "already exists" "v$version" out

cd out
sha256sum --check --strict SHA256SUMS
[[ $(wc -l <SHA256SUMS) == 4 ]] || fail "expected checksums of two archives, a package, and kvd"
zcmp "roost-$version-linux-$(uname -m)-kvd-unstripped.gz" "$ROOST_BIN_DIR/kvd"
[[ $(dpkg-deb --field roost_*.deb Version) == "${version/-/\~}" ]] || fail "wrong package version"
for archive in *.tar.gz; do tar -xf "$archive"; done
for program in kvd kvctl; do
  binary=roost-$version-linux-$(uname -m)/bin/$program
  [[ $("$binary" --version) == "$program $version" ]] || fail "$binary has the wrong version"
  [[ $(readelf --sections "$binary") != *.debug_* ]] || fail "$binary isn't stripped"
  grep -aoE 'Docs/[A-Za-z/]+\.md' "$binary" | while read -r page; do
    [[ -f ${binary%/bin/*}/share/doc/roost/$page ]] || fail "$page isn't in the binary archive"
  done
done
[[ -f roost-$version/LICENSE ]] || fail "the source archive is incomplete"
! grep -r uncommitted --include=alerts.yml . || fail "the release has uncommitted changes"
