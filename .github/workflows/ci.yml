# Checks formatting, lints, advisories, tests, the models and the simulator.
# `.ci/run` adds the checks that need root, and `.ci/run long` those that need Tailscale.
name: ci
on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

env:
  CARGO_INCREMENTAL: "0"
  # The minimum supported version. Pinning it also keeps new lints from failing unrelated changes.
  # release.yml must name the same version.
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  lint:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: Swatinem/rust-cache@v2
      - run: cargo fmt --all --check
      - run: cargo clippy --locked --workspace --all-targets -- -D warnings
      - run: cargo clippy --locked --workspace --test '*' -- -D warnings
      - run: cargo doc --locked --workspace --no-deps
        env:
          RUSTDOCFLAGS: -D warnings

  # A separate job, so that a new advisory does not hide the results of the lints.
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny
      - run: cargo deny check advisories

  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade tests build earlier releases from the history.
          fetch-depth: 0
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: Swatinem/rust-cache@v2
      - uses: actions/cache@v5
        with:
          path: ~/.cache/ringrift-p2p/releases
          key: releases-${{ runner.os }}-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('tests/releases') }}
      # Ubuntu 24.04 restricts user namespaces. Without them, every test that needs a network namespace is skipped.
      - name: Allow unprivileged user namespaces
        run: |
          sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
          unshare --map-root-user --mount --net true
      - name: Install the programs that tests run
        run: |
          missing=()
          while read -r program packages; do
            # Ubuntu ships Chromium only as a snap, so the tests of the web page are skipped.
            [[ $program == chromium-headless-shell ]] && continue
            command -v "$program" >/dev/null || read -ra missing <<<"${missing[*]} $packages"
          done <tests/support/packages.txt
          sudo apt-get update -q
          sudo apt-get install -qy --no-install-recommends "${missing[@]}"
      - run: tests/releases
      - run: cargo test --locked
      - run: cargo test --locked --test slow --test flood

  sweep:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: Swatinem/rust-cache@v2
      - run: .ci/sweep

  # The daemon and its commands require Linux. The libraries do not.
  macos:
    runs-on: macos-15
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: Swatinem/rust-cache@v2
      - run: cargo test --locked -p ringrift-wire -p ringrift-proto
      - run: cargo check --locked -p ringrift-client
