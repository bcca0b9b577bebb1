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
    env:
      CI_CACHE: /var/tmp/rkube-ci
      # Incremental state would not fit on the runner's disk, nor in the repository's 10 GB of caches.
      CARGO_INCREMENTAL: 0
      CI_CACHE_LIMIT_MB: 12000
      # The checkout belongs to the runner's user.
      GIT_CONFIG_COUNT: 1
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-node@v6
        with:
          node-version-file: tests/clients/node/package.json
      - name: Allow the user namespaces of the rootless test
        run: echo 0 >/proc/sys/kernel/apparmor_restrict_unprivileged_userns
      # The container's /dev is a copy. The agent creates missing nodes, but the tests also attach loop devices themselves.
      - name: Create the nodes of further loop devices
        run: for n in $(seq 0 127); do [ -e "/dev/loop$n" ] || mknod "/dev/loop$n" b 7 "$n"; done
      - uses: actions/cache@v5
        with:
          path: ${{ env.CI_CACHE }}
          key: build-${{ github.sha }}
          restore-keys: build-
      - run: make toolchain
      - run: .ci/run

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
