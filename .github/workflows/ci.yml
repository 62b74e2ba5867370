name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  actionlint:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v5
      - uses: docker://rhysd/actionlint:1.7.12

  check:
    name: ${{ matrix.stages }}
    runs-on: ubuntu-latest
    timeout-minutes: 45
    container:
      image: swift:6.3-bookworm
      # --init reaps killed nodes. The default seccomp profile blocks io_uring.
      options: --init --security-opt seccomp=unconfined
    strategy:
      fail-fast: false
      matrix:
        # The stages in each job share a build.
        stages:
          - lint constants docs examples
          - quick extended slow openssl ulimits timed
          - readme interop cost sim
    steps:
      - uses: actions/checkout@v5
      - run: .ci/run ${{ matrix.stages }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.stages }}
          path: .build/ci
          include-hidden-files: true

  # The tests have never run on the platforms below. Remove a job's continue-on-error once it has
  # passed.
  arm64:
    continue-on-error: true
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 45
    container:
      image: swift:6.3-bookworm
      options: --init --security-opt seccomp=unconfined
    steps:
      - uses: actions/checkout@v5
      - run: .ci/run constants quick extended readme

  # The README's commands with the next toolchain, which has a different build system.
  swift-6-4:
    continue-on-error: true
    runs-on: ubuntu-latest
    timeout-minutes: 45
    container:
      image: swift:6.4-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
      - run: ./cluster.sh start
      - run: swift test

  # macOS has only unit tests, so this job also checks that a cluster survives a failover.
  macos:
    continue-on-error: true
    runs-on: macos-26
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
      - uses: maxim-lobanov/setup-xcode@v1
        with:
          xcode-version: latest-stable
      - run: |
          ./cluster.sh start
          eval "$(./cluster.sh env)"
          kvctl put greeting hello
          ./cluster.sh kill leader
          until ./cluster.sh status; do sleep 1; done
          test "$(kvctl get greeting)" = hello
      - run: swift test
      - if: failure()
        run: ./cluster.sh logs
