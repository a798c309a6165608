name: nightly

on:
  schedule:
    - cron: "0 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  search:
    name: ${{ matrix.search }}
    strategy:
      fail-fast: false
      matrix:
        search: [healing, consensus, system, upgrade, release]
    runs-on: ubuntu-26.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v7
        with:
          # The search `upgrade` builds the last release.
          fetch-depth: 0
      - run: rustup toolchain install stable --profile minimal --component clippy
      - uses: actions/setup-go@v7
        with:
          go-version: stable
      # .ci/search installs the tools that Debian lacks from conda-forge.
      - uses: mamba-org/setup-micromamba@v3
        with:
          environment-name: compilers
          create-args: gcc=16 python=3.15
      - run: echo "$MAMBA_ROOT_PREFIX/envs/compilers/bin" >>"$GITHUB_PATH"
      # As root, because tests of partitions and full disks create namespaces and mounts. This sudo passes on no
      # environment, and rustup finds its toolchains through HOME.
      - run: sudo env "HOME=$HOME" "PATH=$PATH" .ci/search ${{ matrix.search }} --strict
