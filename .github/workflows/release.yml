# Builds the release of a tag, and attaches its files to a draft. This file is checked with actionlint, but has not run on GitHub.
name: Release

on:
  push:
    tags: ['v[0-9]*']

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    container:
      # Debian 12, whose QEMU can still emulate large pages. buildah and the tests create namespaces.
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Check the tag
        run: |
          grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml || { echo "error: the tag is not the version in Cargo.toml"; exit 1; }
      - uses: actions/setup-go@v6
        with:
          go-version-file: packaging/etcd-tools/go.mod
          cache: false
      - uses: azure/setup-helm@v4
      - run: rustup target add aarch64-unknown-linux-gnu
      - run: >-
          apt-get update && apt-get install -y --no-install-recommends
          age buildah dnsmasq-base gcc-aarch64-linux-gnu iproute2 jq libc6-dev-arm64-cross qemu-user
      - name: Build
        env:
          # The packager. Without this variable of the repository, it is the author of the tagged commit.
          MAINTAINER: ${{ vars.MAINTAINER }}
        run: MAINTAINER=${MAINTAINER:-$(git log -1 --format='%an <%ae>')} packaging/release --output target/files
      - run: tests/resolver target/programs/amd64
      - run: tests/arm64 --programs target/programs
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: target/files
          if-no-files-found: error

  # A job of its own, so that no build script of a dependency runs with a token that can write.
  draft:
    needs: build
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
      - run: sha256sum --check SHA256SUMS
      - env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "$GITHUB_REF_NAME" --notes 'See CHANGELOG.md.' ./*
