# Installs and builds what the parts of .ci/run need.

declare -A provided=()

# need NAME...: runs each function `provide_NAME`, unless it has run before.
need() {
  local name
  for name in "$@"; do
    [[ -z ${provided[$name]:-} ]] || continue
    provided[$name]=1
    "provide_$name"
  done
}

apt_install() {
  if [[ $(id -u) == 0 ]] && command -v apt-get >/dev/null; then
    run apt-get update -q
    run env DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends "$@"
  else
    say "cannot install missing packages (requires root on Debian): $*"
  fi
}

# conda_install PROGRAM PACKAGE: installs a package under target/tools, and adds it to PATH.
conda_install() {
  local prefix=$PWD/target/tools/$1
  [[ -x $prefix/bin/$1 ]] || run micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge "$2"
  PATH=$prefix/bin:$PATH
}

# The programs that tests run.
provide_system_packages() {
  local missing=() program packages
  while read -r program packages; do
    command -v "$program" >/dev/null || read -ra missing <<<"${missing[*]} $packages"
  done <tests/support/packages.txt
  ((${#missing[@]} == 0)) || apt_install "${missing[@]}"
}

# Since Debian 13, the client is a separate package.
provide_docker_engine() {
  command -v dockerd >/dev/null || apt_install docker.io
  command -v docker >/dev/null || apt_install docker-cli
}

provide_postgresql() {
  command -v pg_ctlcluster >/dev/null || apt_install postgresql
}

provide_python_venv() {
  python3 -c 'import ensurepip' 2>/dev/null || apt_install python3-venv
}

# Debian's Go is too old to fetch the toolchain that go.mod names, and conda-forge's is not.
provide_go() {
  export GOTOOLCHAIN=auto
  if ! (cd tests/tailnet && go list -m) >/dev/null 2>&1; then
    conda_install go go-nocgo
    export CGO_ENABLED=0
  fi
}

# This also updates an installed nightly, which may be older than the workspace's `rust-version`.
provide_miri() {
  run rustup toolchain install nightly --no-self-update --profile minimal --component miri,rust-src
}

provide_tailnet_binaries() {
  need go
  run tests/tailnet/build --lint
}

# Requires the full git history and access to crates.io.
provide_previous_release() {
  run tests/releases
}

provide_test_binaries() {
  run cargo test --no-run
  run cargo test --no-run --test slow --test flood --test model
}

# Optimizing the daemon would take longer than the tests that install it. The part `package` tests the real artifacts.
provide_unoptimized_artifacts() {
  need test_binaries
  run dist/build --unoptimized
}

provide_release_artifacts() {
  command -v cargo-deb >/dev/null || run cargo install cargo-deb --locked
  command -v cargo-about >/dev/null || run cargo install cargo-about --locked --features cli
  [[ -e /usr/share/doc/musl/copyright ]] || apt_install musl
  run rustup target add {x86_64,aarch64}-unknown-linux-musl
  run dist/build
}

provide_debian_13_root() {
  command -v mmdebstrap >/dev/null || apt_install mmdebstrap
  run tests/support/systemd/build-debian-13
}

provide_arm64_guest() {
  need release_artifacts
  hash qemu-system-aarch64 mmdebstrap modinfo cpio xz 2>/dev/null || apt_install qemu-system-arm mmdebstrap kmod cpio xz-utils
  run tests/support/guest/build
}
