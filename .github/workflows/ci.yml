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
