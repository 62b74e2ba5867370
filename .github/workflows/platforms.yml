# Runs the tests on demand on platforms where they have never run. Move a job to ci.yml once it has
# passed. There, even a job that is allowed to fail would mark the commit as failed.
name: Untried platforms

on:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  arm64:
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
