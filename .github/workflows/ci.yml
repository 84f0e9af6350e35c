# Runs `.ci/run`, in full on `main`. This file is checked with actionlint, but has not run on GitHub.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 150
    container:
      # Debian has the packages that `.ci/install` names, and the tests mount file systems and create namespaces.
      image: rust:1.100-trixie
      options: --privileged --init
    steps:
      - uses: actions/checkout@v6
        with:
          # The upgrade tests build earlier releases from the history.
          fetch-depth: 0
      - uses: actions/setup-go@v6
        with:
          go-version-file: tests/conformance/go.mod
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      # Debian's Python is older, and actions/setup-python has no builds for Debian.
      - run: micromamba create -y -p /opt/python -c conda-forge "python=$(cat .python-version)"
      - run: ln -s /opt/python/bin/python3 /usr/local/bin/python3
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - run: .ci/run ${{ github.event_name == 'push' && '--full' || '' }}

  advisories:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v6
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories
