name: nightly

on:
  schedule:
    - cron: "0 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-latest
    outputs:
      jobs: ${{ steps.list.outputs.jobs }}
    steps:
      - uses: actions/checkout@v7
      - id: list
        run: echo "jobs=$(.ci/nightly --list | jq --raw-input . | jq --compact-output --slurp .)" >>"$GITHUB_OUTPUT"

  search:
    name: ${{ matrix.job }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        job: ${{ fromJSON(needs.list.outputs.jobs) }}
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          # The compatibility checks build the released commits.
          fetch-depth: 0
      - run: rustup toolchain install stable --profile minimal --component clippy
      - uses: actions/setup-go@v7
        with:
          go-version: stable
      # .ci/nightly installs the tools that Debian lacks from conda-forge.
      - uses: mamba-org/setup-micromamba@v3
        with:
          environment-name: compilers
          create-args: gcc=16 python=3.15
      - run: echo "$MAMBA_ROOT_PREFIX/envs/compilers/bin" >>"$GITHUB_PATH"
      # As root, because the robustness search creates namespaces and mounts.
      - run: sudo --preserve-env env "PATH=$PATH" .ci/nightly ${{ matrix.job }}
