# The long parts of .ci/run, in the order in which they run. `.ci/run --help` prints the line above each function.

max_binary_bytes=20000000
soak_seconds=${SOAK_SECONDS:-3600}

# Licences, sources and known vulnerabilities of the dependencies.
part_supply_chain() {
  conda_install cargo-deny cargo-deny
  run_tests cargo deny check licenses bans sources
  # This downloads the advisory database from GitHub.
  run_tests cargo deny check advisories
}

# Builds each crate from its package.
part_crates() {
  run_tests tests/packages
}

# Builds the manual as a book.
part_book() {
  conda_install mdbook mdbook
  run_tests mdbook build
}

# A rolling upgrade to a trial format version.
part_next_version() {
  need system_packages
  run tests/releases --next-version
  test_part next-version
}

# Network faults on real processes that repeat a scenario of the simulator.
part_real_time() {
  need system_packages
  test_part real-time
}

# Programs that hang, are slow to exit or cannot be killed, in every place where one is started.
part_hung_programs() {
  need system_packages
  test_part hung-programs
}

# The release artifacts under systemd and in a container, and the alerts in a real Prometheus.
part_package() {
  need system_packages previous_release release_artifacts
  run_tests test "$(stat -c %s "target/$musl_target/release/ringrift-p2p")" -le $max_binary_bytes
  run pip install --quiet --target target/compose podman-compose
  # A test boots up to five hosts that each run apt. That load comes too late for the harness to hold other tests back.
  run_tests cargo test --test slow installed:: -- --ignored --test-threads "$(nproc)"
}

# The release workflow's smoke test and the main process tests, with the static binary.
part_static() {
  local binary=$PWD/target/$musl_target/release/ringrift-p2p
  need system_packages release_artifacts
  run_tests unshare --net sh -ec 'ip link set lo up; dist/smoke-test "$0"' "$binary"
  run_tests cargo test --config "target.'cfg(unix)'.runner = ['.ci/with-binary', '$binary']" --test processes
}

# The ARM64 binary in QEMU: the smoke test, and failovers in a cluster with x86-64 nodes.
part_arm64() {
  need system_packages arm64_guest
  test_part arm64 --test-threads 1
}

# The longer recipes and their administration under systemd, a Ray cluster, and replacing every machine.
part_recipes() {
  need system_packages previous_release docker_engine python_venv
  run_tests cargo test --test slow recipes:: -- --ignored \
    --skip '[systemd]' --skip '[docker]' --skip '[rollout-times]' --skip redis_reboots \
    --skip failed_commands --skip recipes::ray::

  # These boot machines again and again. That load comes too late for the harness to hold other tests back.
  run_tests cargo test --test slow failed_commands -- --ignored

  # Debian does not package Ray, whose start times out on busy CPUs. It has no build for Python 3.15, so
  # .python-version names 3.14.
  run python3 -m venv target/ray
  run target/ray/bin/pip install --quiet ray
  run_tests env PATH="$PWD/target/ray/bin:$PATH" cargo test --test slow recipes::ray:: -- --ignored
}

# A coordinator and PostgreSQL in a container, with a real Docker engine on each machine.
part_docker() {
  need system_packages docker_engine postgresql
  test_part docker
}

# The Redis recipe beside Sentinel, through half an hour of reboots.
part_redis_reboots() {
  need system_packages
  run_tests cargo test --test slow redis_reboots:: -- --ignored
}

# The tests of the Redis recipe on Redis 8. The other parts use the distribution's Redis.
part_redis_8() {
  need system_packages
  # Later parts must not find this installation.
  local PATH=$PATH
  conda_install redis-server 'redis-server=8'
  run_tests cargo test --test slow recipes::redis
  # One test per core, or health checks time out: the load comes too late for the harness to hold other tests back.
  run_tests cargo test --test slow administration::redis -- --ignored --test-threads "$(nproc)"
  run_tests cargo test --test slow pasting::redis -- --ignored --skip set_up_
  run_tests cargo test --test slow confirmed_writes_survive_many_reboots -- --ignored
}

# Every test of the simulator, with 2,500 seeds, and every model.
part_long_sweep() {
  run_tests .ci/sweep
  run_tests cargo test --profile sweep --test model -- --ignored exhaustive
}

# The codec and the core election and membership state under Miri.
part_miri() {
  need miri
  # Miri is slow, so property tests run few cases, and the tests that damage every byte of every sample are skipped.
  local miri=(env MIRIFLAGS=-Zmiri-disable-isolation PROPTEST_CASES=4 cargo +nightly miri test)
  run_tests "${miri[@]}" -p ringrift-wire -- --skip non_minimal_integers --skip bit_flip --skip every_truncation
  run_tests "${miri[@]}" -p ringrift-proto --lib -- election::{safety,tally,lease} \
    membership::{precedence,table,suspicion,local_health,probe_order} time:: rng::
}

# Prints the seconds of interrupted work under lasting faults, beside the previous release.
part_interruptions() {
  need system_packages previous_release
  run_tests cargo bench --bench processes -- interruptions
}

# Checks that 200 nodes do not open a full mesh of TCP connections.
part_mesh() {
  need system_packages
  run_tests cargo test --release --test slow netns::mesh -- --ignored --nocapture --test-threads 1
}

# The rules of `rollout` in random histories, with a fresh seed.
part_rollout_histories() {
  run_tests env PROPTEST_RNG_SEED="${PROPTEST_RNG_SEED:-$SRANDOM}" PROPTEST_CASES=5000 \
    cargo test --lib rollout::tests::histories
}

# Times `rollout` on five voters, and with forty workers.
part_rollout_times() {
  need system_packages
  run_tests cargo test --release --test slow -- --ignored '[rollout-times]' --nocapture
}

# Real Tailscale in network namespaces.
part_tailnet() {
  need system_packages tailnet_binaries
  run_tests cargo test --test tailnet -- --ignored --skip soak --skip fleet --skip wrong_lists --test-threads 6
}

# Operates the fleet of docs/fleet.md, checks its instruments and loses its voters, and installs one from host names.
part_fleet() {
  need system_packages tailnet_binaries
  run_tests cargo test --test tailnet fleet -- --ignored --nocapture --test-threads 1
}

# The README's installation, the fleet guide and the recipes on Debian 13, with uutils and sudo-rs.
part_debian_13() {
  need system_packages tailnet_binaries debian_13_root
  local -x RINGRIFT_DEBIAN_13=$PWD/target/debian-13
  run_tests cargo test --test slow setup::readme:: -- --ignored
  run_tests cargo test --test slow coordinator::firewall:: -- --ignored
  run_tests cargo test --test slow anacron::job_runs_on_a_day_without -- --ignored
  run_tests cargo test --test slow variables_that_systemd_ignores -- --ignored
  run_tests cargo test --test slow setup::environment:: -- --ignored
  # The root has no container engine.
  run_tests cargo test --test slow pasting:: -- --ignored --skip containers:: --skip failed_commands
  run_tests cargo test --test tailnet fleet::guide:: -- --ignored
  run_tests cargo test --test tailnet fleet::inventory:: -- --ignored
}

# Missing, misspelt and outdated address lists on real Tailscale, compared with no lists.
part_wrong_lists() {
  need system_packages tailnet_binaries
  run_tests cargo test --test tailnet wrong_lists -- --ignored --nocapture
}

# Twenty path changes and restarts of tailscaled while work runs.
part_tailnet_soak() {
  need system_packages tailnet_binaries
  run_tests cargo test --test tailnet soak -- --ignored --nocapture
}

# soak FILTER: runs a soak test in an optimized build.
soak() {
  need system_packages
  run_tests env SOAK_SECONDS="$soak_seconds" cargo test --release --test slow "$1" -- --include-ignored --nocapture
}

# Kills, freezes and partitions leaders, while clients follow them by forwarded port and by virtual IP.
part_client_soak() {
  soak clients_follow_the_leader
}

# Five voters under random faults.
part_election_soak() {
  soak netns::soak
}

# Locks and jobs under random faults.
part_lock_soak() {
  soak lock_soak::locks_and_jobs
}

# Services under random faults.
part_service_soak() {
  soak service_soak::services
}
