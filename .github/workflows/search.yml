# Searches with fresh seeds. A failure needs an explanation, and its cause may be old.
name: Random searches

on:
  schedule:
    - cron: "47 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  search:
    name: ${{ matrix.stages }}
    runs-on: ubuntu-latest
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        # The stages in each job share a build.
        stages:
          - seeds nodefuzz
          - differential redis
          - fuzz
    container:
      image: swift:6.3-bookworm
      # --init reaps killed nodes. The default seccomp profile blocks io_uring.
      options: --init --security-opt seccomp=unconfined
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run ${{ matrix.stages }}
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.stages }}
          path: |
            .build/ci
            .build/fuzz/*.log
            .build/fuzz/found
          include-hidden-files: true
