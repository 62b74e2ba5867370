# Runs the long stages weekly and on demand. They should pass on every run, unlike the random
# searches in search.yml.
name: Long checks

on:
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    name: ${{ matrix.stages }}
    runs-on: ubuntu-latest
    timeout-minutes: 240
    # The runners have cgroup v2, on which kubelets has never run. Remove this once it has passed.
    continue-on-error: ${{ matrix.stages == 'kubelets' }}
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
          - swiftbuild
          - setups secure dashboard
          - networks limits attacks
          - incidents
          - deploy
          - kubelets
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
      # The deploy, kubelets, limits, and incidents stages create containers, namespaces, cgroups,
      # or loop devices.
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
