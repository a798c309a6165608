name: ci

on:
  push:
  pull_request:

permissions:
  contents: read

# Warnings are errors here, so every version is fixed. The nightly workflow uses the newest ones.
env:
  RUSTUP_TOOLCHAIN: 1.100.1

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile minimal --component rustfmt --component clippy
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version: 1.27.5
          cache-dependency-path: "**/go.sum"
      # .ci/run installs the tools that Debian lacks from conda-forge.
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          environment-name: compilers
          create-args: gcc=16 python=3.15
      - run: echo "$MAMBA_ROOT_PREFIX/envs/compilers/bin" >>"$GITHUB_PATH"
      - uses: Swatinem/rust-cache@6323deb102c322ba6fcbdcafc7e3dddab59af2b6 # v2.9.2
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
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --no-self-update --profile minimal
      - uses: Swatinem/rust-cache@6323deb102c322ba6fcbdcafc7e3dddab59af2b6 # v2.9.2
      - run: cargo test --locked --no-fail-fast ${{ matrix.packages }}
