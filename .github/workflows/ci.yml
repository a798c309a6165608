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
    runs-on: ubuntu-26.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile minimal --component rustfmt --component clippy
      - uses: actions/setup-go@d8cbb8045d7f43706b9177cceb36c1f91a6644d5 # v7.1.0
        with:
          go-version: 1.27.5
          cache-dependency-path: "**/go.sum"
      # .ci/run installs the tools that Debian lacks from conda-forge.
      - uses: mamba-org/setup-micromamba@f457c30a868e4760d3a6fcea5f25dc655b8edf39 # v3.2.1
        with:
          environment-name: compilers
          create-args: gcc=16 python=3.15 nodejs=26
      - run: echo "$MAMBA_ROOT_PREFIX/envs/compilers/bin" >>"$GITHUB_PATH"
      - uses: Swatinem/rust-cache@d1527c8f67ef9af357290475d4af4b0fab8f12e0 # v2.9.3
        with:
          workspaces: |
            . -> target
            . -> target/checks
      - run: .ci/run

  fast-tier:
    strategy:
      fail-fast: false
      matrix:
        include:
          - os: macos-26
          - os: windows-2025
            packages: -p raft-types -p raft -p autopilot -p promoter-plugins
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --no-self-update --profile minimal
      - uses: Swatinem/rust-cache@d1527c8f67ef9af357290475d4af4b0fab8f12e0 # v2.9.3
      - run: cargo test --locked --no-fail-fast ${{ matrix.packages }}
