name: nightly

on:
  schedule:
    - cron: "0 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  search:
    runs-on: ubuntu-latest
    timeout-minutes: 350
    steps:
      - uses: actions/checkout@v4
        with:
          # The compatibility checks build the released commits.
          fetch-depth: 0
      - run: rustup toolchain install stable --profile minimal --component clippy
      - uses: actions/setup-go@v5
        with:
          go-version: stable
      # .ci/nightly installs the tools that Debian lacks from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
      # As root, because the robustness search creates namespaces and mounts.
      - run: sudo --preserve-env env "PATH=$PATH" .ci/nightly
