# The parts of .ci/run that make up the gate, and `quick`. `.ci/run --help` prints the line above each function.

musl_target=$(uname -m)-unknown-linux-musl

# test_part NAME [OPTION...]: runs the tests that are marked `#[test(part = "NAME")]`.
test_part() {
  run_tests cargo test --test slow -- --ignored "[$1]" "${@:2}"
}

# Formatting, clippy and `cargo test`: the unit tests, the short process tests and a few simulator seeds.
part_quick() {
  part_clippy
  part_test
}

# Formatting and clippy for the Rust workspace.
part_clippy() {
  # Clippy links nothing, so tell libfuzzer-sys not to compile its C++ library.
  local -x CUSTOM_LIBFUZZER_PATH=/nonexistent/libfuzzer.a
  run cargo fmt --all --check
  run cargo clippy --workspace --all-targets -- -D warnings
  # `--all-targets` leaves out the suites with `test = false`.
  run cargo clippy --workspace --test '*' -- -D warnings
}

# `clippy`, and the linters for musl, the API docs, the workflows, Python, Ansible and the crates' packaging.
part_lint() {
  part_clippy
  # The release artifacts use musl, for which `libc` has other types and fewer constants.
  run rustup target add "$musl_target"
  run cargo check --locked --package ringrift-p2p --package ringrift-p2p-address --bins --target "$musl_target"
  run env RUSTDOCFLAGS=-Dwarnings cargo doc --workspace --exclude ringrift-p2p-fuzz --no-deps
  conda_install actionlint actionlint=1.7.12
  run actionlint

  # Ruff checks every Python file, mypy the client as pip installs it, and ansible-lint the playbook. The versions are
  # pinned because new releases add rules.
  need python_venv
  run python3 -m venv --clear target/python
  run target/python/bin/pip install --quiet ruff==0.17.9 mypy==2.5.0 ansible-lint==27.1.0 ansible-core==2.22.1 .
  run target/python/bin/ruff check
  run target/python/bin/ruff format --check
  run target/python/bin/mypy --package ringrift_client
  PATH="$PWD/target/python/bin:$PATH" LC_ALL=C.UTF-8 run ansible-lint --offline --profile production examples/playbook.yml

  run tests/packages --no-verify
}

# Half a minute of fuzzing the wire decoder. The tests only replay the corpus.
part_fuzz() {
  need system_packages
  run_tests fuzz/run decode -max_total_time=30
}

# The README's test command.
part_test() {
  local command
  command=$(grep -m1 -E '^ *cargo test' README.md | sed -E 's/^ +//; s/ *(#.*)?$//') || {
    say 'README.md has no line that begins with `cargo test`'
    exit 1
  }
  need system_packages
  run_tests bash -c "$command --no-fail-fast"
}

# Network and disk faults, the upgrade from the previous release, installation, recipes, clients and the web page.
part_slow() {
  need system_packages previous_release test_binaries
  run_tests cargo test --test slow
}

# A cluster under hostile traffic.
part_flood() {
  need system_packages
  run_tests cargo test --test flood
}

# The smaller models, 1,000 simulator seeds for elections, and a sample of the simulator's other random modes.
part_sweep() {
  need test_binaries
  run_tests .ci/short-sweep
}

# Locks and jobs under one cycle of random faults.
part_lock_faults() {
  need system_packages
  run_tests env SOAK_SECONDS=0 cargo test --test slow lock_soak::locks_and_jobs -- --ignored --nocapture
}

# Installation, the shorter recipes and the upgrade from the previous release, under a private systemd.
part_systemd() {
  need system_packages previous_release unoptimized_artifacts
  test_part systemd
}
