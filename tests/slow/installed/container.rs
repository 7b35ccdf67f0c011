//! The image and `compose.yaml` under Podman: a node starts, restarts after a crash, stops, and
//! keeps its vote store.

use std::process::Command;

use super::installer::Machine;
use super::{architecture, repo_path, run_checked};
use support::harness::{needs, skip_for_lack_of};

/// Starts, kills and stops the container, and checks its state after each step.
const SCRIPT: &str = r#"
mkdir -p /var/lib/containers
mount -t tmpfs tmpfs /var/lib/containers
# Where limits cannot be raised, as in a sandbox, a container needs low ones.
cat >/tmp/containers.conf <<END
[containers]
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
[engine]
runtime = "runc"
END
export CONTAINERS_CONF=/tmp/containers.conf PYTHONPATH=/mnt/compose
mkdir -p /etc/ringrift
echo '{voters: [one], hosts: {one: {address: 10.88.0.1}}}' >/etc/ringrift/distributed_hosts.yaml
node=ringrift-p2p_node_1
compose() { python3 -m podman_compose "$@"; }
term() {
    for _ in $(seq 300); do
        if answer=$(curl -sf http://10.88.0.1:8770/leader); then echo "$answer" | jq .term; return; fi
        sleep 0.1
    done
    podman logs $node >&2
    return 1
}
cd /mnt/files
podman load -i ringrift-p2p-image-$(dpkg --print-architecture).tar

compose up -d
first=$(term)
podman healthcheck run $node
podman exec $node ringrift-p2p leader

# The supervisor is the container's PID 1, and exits with the node.
pkill -KILL -P $(podman inspect $node --format '{{.State.Pid}}')
[ $(term) -gt $first ]

compose stop
[ $(podman inspect $node --format '{{.State.ExitCode}}') = 0 ]
compose down
compose up -d
term
! podman logs $node 2>&1 | grep 'cluster bootstrapped' || exit 1
compose down
"#;

#[test]
#[ignore = "requires the static output of dist/build, podman-compose in target/compose, and root: see .ci/run"]
fn container_restarts_node_and_keeps_votes() {
    needs(&["podman", "runc"]);
    // The image has no C library, so `dist/build` builds it only from a static binary.
    if !repo_path(&format!("target/dist/ringrift-p2p-image-{}.tar", architecture())).exists() {
        skip_for_lack_of("the image that dist/build makes if Rust's musl target is installed");
    }
    let machine = Machine::with_built_files();
    run_checked(
        Command::new("cp").arg("-r").arg(repo_path("target/compose")).arg(machine.dir.path()),
    );
    machine.net.ip("addr add 10.88.0.1/32 dev lo");
    machine.succeeds(SCRIPT);
}
