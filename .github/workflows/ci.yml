name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests need root on Debian, and they start containers, whose overlay mounts cannot be on the job's overlayfs.
    container:
      image: rust:bookworm
      options: --privileged --cgroupns host --init
      volumes: [/tmp, /var/tmp, "/lib/modules:/lib/modules:ro"]
    # The checkout belongs to the runner's user.
    env:
      GIT_CONFIG_COUNT: 1
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    strategy:
      fail-fast: false
      matrix:
        target: [test, test-slow]
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: make toolchain
      - run: make ${{ matrix.target }}

  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: make toolchain
      - run: make lint-workflows
      - run: make audit
