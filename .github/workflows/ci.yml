# This workflow was checked with actionlint, and has never run on GitHub.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    # Debian 12 is the only tested platform, and .ci/run installs its packages.
    container:
      image: python:3.14-bookworm
      # Some tests create network namespaces, and policies start in a sandbox of their own.
      options: --privileged
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # tests run the code of earlier releases
      - uses: actions/setup-go@v5
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: dtolnay/rust-toolchain@stable # builds pyrevm
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
