# Builds the release artifacts when a tag such as v0.3.0 is pushed, tests them, and attaches them to a draft release.
name: release
on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  # The compiler that ci.yml tests with.
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  build:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - name: Check that the tag names the version
        run: test "$GITHUB_REF_NAME" = "v$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -1)"
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: rustup target add x86_64-unknown-linux-musl aarch64-unknown-linux-musl
      - run: cargo install cargo-deb --locked
      - run: cargo install cargo-about --locked --features cli
      - run: sudo apt-get update && sudo apt-get install --yes musl
      - run: dist/build
      - uses: actions/upload-artifact@v6
        with:
          name: dist
          path: target/dist

  smoke-test:
    needs: build
    strategy:
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 10
    env:
      BINARY: target/dist/ringrift-p2p-${{ matrix.architecture }}
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v7
        with:
          name: dist
          path: target/dist
      # An artifact does not keep file modes.
      - run: chmod +x "$BINARY"
      - run: dist/smoke-test "$BINARY"

  publish:
    needs: smoke-test
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v7
        with:
          name: dist
          path: target/dist
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --draft target/dist/*
        env:
          GH_TOKEN: ${{ github.token }}

  # The daemon and its commands require Linux, but the libraries must also compile on macOS.
  macos:
    runs-on: macos-15
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo check --locked -p ringrift-client -p ringrift-proto -p ringrift-wire
