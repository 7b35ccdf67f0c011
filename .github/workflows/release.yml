# Builds the release artifacts when a tag such as v0.3.0 is pushed, and attaches them to a draft release.
name: release
on:
  push:
    tags: ["v*"]

jobs:
  files:
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - run: rustup target add x86_64-unknown-linux-musl aarch64-unknown-linux-musl
      - run: cargo install cargo-deb --locked
      - run: dist/build
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --draft target/dist/*
        env:
          GH_TOKEN: ${{ github.token }}

  # The daemon and its commands require Linux, but the libraries must also compile on macOS.
  macos:
    runs-on: macos-15
    steps:
      - uses: actions/checkout@v4
      - run: cargo check --locked -p ringrift-client -p ringrift-proto -p ringrift-wire
