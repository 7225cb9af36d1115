# Checked with actionlint. It has not run on GitHub.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    # A change gets `.ci/run`. The weekly run has a job for each part of `.ci/full`, because a job may take only six hours.
    strategy:
      fail-fast: false
      matrix:
        part: >-
          ${{ fromJSON((github.event_name == 'push' || github.event_name == 'pull_request') && '["run"]'
          || '["run", "docs", "long", "cases", "simulation", "histories", "client", "install", "cross"]') }}
    runs-on: ubuntu-24.04
    # The scripts install Debian's packages as root, and the tests make namespaces, mounts and containers.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --cgroupns host --volume /tmp --volume /var/tmp
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # `long` builds the previous release from its commit, and has no credentials to fetch that later.
          fetch-depth: ${{ matrix.part == 'long' && '0' || '1' }}
      - run: git config --system --add safe.directory '*'
      - run: rustup component add clippy rustfmt
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: Swatinem/rust-cache@v2
        with:
          save-if: ${{ github.ref == 'refs/heads/main' && matrix.part == 'run' }}
      - run: .ci/full ${{ matrix.part }}
