name: ci

on:
  push:
  pull_request:

permissions:
  contents: read

# Warnings are errors here, so every version is fixed. The nightly workflow uses the newest ones.
env:
  RUSTUP_TOOLCHAIN: 1.95.0

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile minimal --component rustfmt --component clippy
      - uses: actions/setup-go@d35c59abb061a4a6fb18e82ac0862c26744d6ab5 # v5.5.0
        with:
          go-version: 1.26.8
          cache-dependency-path: "**/go.sum"
      # .ci/run installs the tools that Debian lacks from conda-forge.
      - uses: mamba-org/setup-micromamba@add3a49764cedee8ee24e82dfde87f5bc2914462 # v2.0.7
      - uses: Swatinem/rust-cache@98c8021b550208e191a6a3145459bfc9fb29c4c0 # v2.8.0
        with:
          workspaces: |
            . -> target
            . -> target/checks
      # As root, because tests of partitions and full disks create namespaces and mounts.
      - run: sudo --preserve-env env "HOME=$HOME" "PATH=$PATH" .ci/run --strict
      - name: Return the cached files to the runner
        run: sudo chown -R "$(id -u):$(id -g)" target ~/.cargo ~/.cache "$(go env GOMODCACHE)"

  fast-tier:
    strategy:
      fail-fast: false
      matrix:
        include:
          - os: macos-15
          - os: windows-2025
            packages: -p raft-types -p raft -p autopilot -p promoter-plugins
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --no-self-update --profile minimal
      - uses: Swatinem/rust-cache@98c8021b550208e191a6a3145459bfc9fb29c4c0 # v2.8.0
      - run: cargo test --locked --no-fail-fast ${{ matrix.packages }}
