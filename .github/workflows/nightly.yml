# Checks that should pass on every run. The random searches are in search.yml.
name: Nightly

on:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    name: ${{ matrix.stages }}
    runs-on: ubuntu-latest
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        # The stages in each job share a build.
        stages:
          - sweeps inject upgrade http
          - invariants
          - tsan
          - asan
          - macos
          - setups secure dashboard
          - networks limits attacks
          - incidents
          - deploy
          - debian arm64
          - repeat
          - endurance
        include:
          - stages: timed
            full_tests: 1
    env:
      ROOST_REQUIRE_ALL: 1
      ROOST_FULL_TESTS: ${{ matrix.full_tests }}
    container:
      image: swift:6.3-bookworm
      # The deploy stage runs containers of its own, limits needs cgroups and loop devices, and
      # incidents needs namespaces and loop devices.
      options: --init --privileged --cgroupns=host --volume /dev:/dev
    steps:
      - uses: actions/checkout@v5
      - run: git config --global --add safe.directory '*'
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run ${{ matrix.stages }}
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.stages }}
          path: .build/ci
          include-hidden-files: true
