# Runs all parts of .ci/long once a week, and the parts of a release for a tag. The workflows pass actionlint, but have
# not run on GitHub.
name: long

on:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:
  workflow_call:
    inputs:
      parts:
        description: With `release`, only the parts of a release run, and none of their checks may be left out.
        type: string

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        env:
          SELECTION: ${{ inputs.parts }}
        run: |
          parts=$(.ci/long --list "$SELECTION")
          echo "parts=$(jq --raw-input --null-input --compact-output '[inputs]' <<<"$parts")" >>"$GITHUB_OUTPUT"

  part:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 105
    env:
      MUST_RUN: ${{ inputs.parts == 'release' }}
    steps:
      - uses: actions/checkout@v7
        with:
          # Older releases are built from the history.
          fetch-depth: 0
          persist-credentials: false
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      # The compiled dependencies of all parts would not fit into a repository's cache, but the older releases do.
      - uses: actions/cache@v6
        with:
          path: |
            ~/.cargo/registry
            target/compat
          key: long-${{ matrix.part }}-${{ hashFiles('Cargo.lock', 'tests/compat/builds.txt') }}
      # Kubernetes and some servers come from conda-forge.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      # In a user namespace, root cannot enter a folder that is closed to others.
      - run: chmod o+x "$HOME"
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/tools.sh
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/long ${{ matrix.part }}
      # The cache is saved without root.
      - run: sudo chown --recursive "$USER" ~/.cargo .
