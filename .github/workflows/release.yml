name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    container:
      # The binaries need the glibc of this image or a newer one.
      image: swift:6.3-bookworm
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends dpkg-dev git
      - uses: actions/checkout@v5
      - run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          .ci/release.sh "$GITHUB_REF_NAME" artifacts
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: artifacts
          if-no-files-found: error

  draft:
    needs: build
    # This machine has no Swift runtime in its library path, like most servers.
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release
      - name: Check the artifacts
        run: |
          sha256sum --check SHA256SUMS
          sudo apt-get install -y ./roost_*.deb
          test "$(kvd --version)" = "kvd ${GITHUB_REF_NAME#v}"
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag \
            --title "Roost ${GITHUB_REF_NAME#v}" --notes "See CHANGELOG.md." ./*
