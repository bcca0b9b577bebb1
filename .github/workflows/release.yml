# A version tag creates a draft release. A manual run only builds the files.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

env:
  RKUBE_COMMIT: ${{ github.sha }}

jobs:
  debian:
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, target: dist-linux }
          - { runner: ubuntu-24.04-arm, target: dist-linux }
          - { runner: ubuntu-24.04, target: dist-windows }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    # mmdebstrap mounts file systems while it builds the image.
    container:
      image: rust:bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: make toolchain
      - run: make ${{ matrix.target }}
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.target }}-${{ matrix.runner }}
          path: target/dist
          if-no-files-found: error

  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: make toolchain
      - run: make dist-macos
      - uses: actions/upload-artifact@v6
        with:
          name: dist-macos
          path: target/dist
          if-no-files-found: error

  release:
    if: github.event_name == 'push'
    needs: [debian, macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          path: target/dist
          merge-multiple: true
      - run: make release
        env:
          GH_TOKEN: ${{ github.token }}
          REPOSITORY: ${{ github.server_url }}/${{ github.repository }}
          TAG: ${{ github.ref_name }}
