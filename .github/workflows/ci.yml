name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  gate:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: ubuntu-latest
    timeout-minutes: 60
    # Debian, for the packages of the second tier. Privileged, because its tests use namespaces, mounts and ptrace.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
      - uses: mamba-org/setup-micromamba@v3
      - run: rustup component add clippy rustfmt
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/cache@v6
        with:
          path: |
            /usr/local/cargo/registry
            ~/.cache/pontoon/target
          key: gate-1.100-${{ hashFiles('Cargo.*', '.cargo/*', '.ci/*') }}
      - run: .ci/conda-install python "python=$(cat .python-version)" >>"$GITHUB_PATH"
      - run: .ci/run

  macos:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: macos-latest
    timeout-minutes: 45
    env:
      CARGO_INCREMENTAL: 0
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: actions/cache@v6
        with:
          path: |
            ~/.cargo/registry
            target/debug
          key: macos-1.100-${{ hashFiles('Cargo.*', '.cargo/*') }}
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: cargo build --locked --bin pontoon
      - run: PONTOON=target/debug/pontoon tests/machines/try-dev

  long-runs:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 330
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    env:
      CARGO_INCREMENTAL: 0
    steps:
      - uses: actions/checkout@v7
        with:
          # The upgrade tests build earlier releases from their commits.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v3
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/cache@v6
        with:
          path: |
            /usr/local/cargo/registry
            ~/.cache/pontoon
            target/debug
            target/release
            target/tools
          key: long-runs-1.100-${{ hashFiles('Cargo.*', '.cargo/*', 'tests/long-runs') }}
      - run: .ci/conda-install python "python=$(cat .python-version)" >>"$GITHUB_PATH"
      - run: tests/long-runs --minutes 300
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: long-runs
          include-hidden-files: true
          path: |
            target/long-runs
            .fuzz/artifacts

  # These find more with every hour, and have only a small share of the long runs. The fuzz targets may need all of theirs to build.
  open-ended:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 330
    strategy:
      fail-fast: false
      matrix:
        part: [simulation, simulation-disk, fuzz]
    container:
      image: rust:1.100-bookworm
      options: --init
    env:
      CARGO_INCREMENTAL: 0
    steps:
      - uses: actions/checkout@v7
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # Other seeds than those of the long runs, which start at the same date followed by 00000.
      - run: PONTOON_SEED=$(date -u +%y%j)50000 tests/long-runs --minutes 300 --keep-going ${{ matrix.part }}
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: ${{ matrix.part }}
          include-hidden-files: true
          path: |
            target/long-runs
            .fuzz/artifacts
