# The checks are in .ci/run, so that they also run without GitHub (docs/testing.md).
# This file is checked only with actionlint, and is untested on GitHub.
name: ci

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  stages:
    strategy:
      fail-fast: false
      matrix:
        stages: [quick, deep contrib python browser api, compilers]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      # A later clippy may have new lints.
      - run: rustup default 1.100.1
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      # Root installs the missing tools, and tests need it for namespaces and mounts.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run ${{ matrix.stages }}

  readme:
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - run: rustup default 1.100.1
      - run: cargo run -p demo
      - run: cargo test
