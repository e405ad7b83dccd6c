name: gate

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: gate-${{ github.ref }}
  cancel-in-progress: true

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          # The second tier builds the last release from the history.
          fetch-depth: 0
          persist-credentials: false
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      # Cargo compiles this repository's crates again in any case, because the checkout gives their files a new time.
      - uses: actions/cache@v6
        with:
          path: |
            ~/.cargo/registry
            target/cargo-deny
            target/compat
            target/debug/.fingerprint
            target/debug/build
            target/debug/deps
          key: gate-1.95-${{ hashFiles('Cargo.toml', 'Cargo.lock', '.ci/deny.sh', 'tests/compat/builds.txt') }}
      # In a user namespace, root cannot enter a folder that is closed to others.
      - run: chmod o+x "$HOME"
      # The end-to-end tests need root for their network namespaces.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run
      # A release runs the second tier among its long parts.
      - if: github.event_name == 'push' && github.ref == 'refs/heads/main'
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/long tier2
      # The cache is saved without root.
      - run: sudo chown --recursive "$USER" ~/.cargo target

  # The README's Docker commands. They pull the build image, which .ci/docker.sh avoids.
  compose:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: docker compose -f docker/compose.yaml up --build --detach
      - run: curl --insecure --fail --max-time 10 --retry 30 --retry-delay 2 --retry-all-errors https://127.0.0.1:7000/livez
      - run: docker compose -f docker/compose.yaml down --volumes
      - run: docker/demos/three-node
      - run: docker build -f docker/Dockerfile -t pilothouse .
