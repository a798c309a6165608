name: ci

on:
  push:
  pull_request:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install stable --profile minimal --component rustfmt --component clippy
      - run: rustup toolchain install "$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)" --profile minimal
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache-dependency-path: "**/go.sum"
      # .ci/run installs the tools that Debian lacks from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
      - uses: Swatinem/rust-cache@v2
        with:
          workspaces: |
            . -> target
            . -> target/checks
      # As root, because tests of partitions and full disks create namespaces and mounts.
      - run: sudo --preserve-env env "HOME=$HOME" "PATH=$PATH" .ci/run --strict
      - name: Return the cached files to the runner
        run: sudo chown -R "$(id -u):$(id -g)" target ~/.cargo ~/.cache "$(go env GOMODCACHE)"
