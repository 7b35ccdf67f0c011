//! `examples/ray.sh`: Ray's head runs on the leader, and the workers of all machines find it after
//! each change.

use core::time::Duration;
use std::path::Path;
use std::process::{Command, Stdio};

use support::cluster::{Cluster, Timing};
use support::harness::skip_for_lack_of;
use support::network::Network;
use support::process::Process;
use support::{NAMES, poll_until, wait_for};

const RECIPE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/ray.sh");

const ALL: [usize; 3] = [0, 1, 2];

/// Ray is slow to start, especially on a busy machine.
const RAY_TIMEOUT: Duration = Duration::from_secs(180);

/// The script of each machine, which has its own PID and mount namespaces.
const MACHINE_SCRIPT: &str = r#"
mkdir -p /tmp/ray && mount -t tmpfs none /tmp/ray && mount -t tmpfs none /dev/shm
size='--num-cpus 1 --object-store-memory 80000000'
"$0" exec --node "$1" -- "$2" head $size --include-dashboard=false &
"$2" worker $size &
wait
"#;

/// A job that runs on every machine and prints their addresses.
const JOB: &str = r"
import ray
ray.init(address='auto', log_to_driver=False)
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy as On
address = ray.remote(num_cpus=1)(ray.util.get_node_ip_address)
nodes = [node['NodeID'] for node in ray.nodes() if node['Alive']]
print(*sorted(ray.get([address.options(scheduling_strategy=On(node, soft=False)).remote() for node in nodes])))
";

/// Starts a machine with a voter and Ray. Killing the returned process kills every process on the
/// machine.
fn start(cluster: &Cluster, node: usize) -> Process {
    let mut command = cluster.net(node).command("unshare");
    command.args(["--pid", "--mount", "--fork", "--kill-child", "--mount-proc", "sh", "-c"]);
    command.args([MACHINE_SCRIPT, env!("CARGO_BIN_EXE_ringrift-p2p"), NAMES[node], RECIPE]);
    command.current_dir(cluster.dir.path()).env("RAY_USAGE_STATS_ENABLED", "0");
    command.env("RAY_AUTH_TOKEN_PATH", cluster.dir.path().join("token"));
    Process::start(command, cluster.dir.path(), NAMES[node])
}

/// Submits the job on `node` and returns the addresses that it prints.
fn run_job(cluster: &Cluster, node: usize) -> Option<Vec<String>> {
    let process_name =
        |pid| std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    let raylet =
        cluster.net(node).pids().into_iter().find(|&pid| process_name(pid) == "raylet\n")?;
    let mut command = Command::new("nsenter");
    command.args(["--target", &raylet.to_string(), "--pid", "--mount", "--net"]);
    command.args(["timeout", "30", "python3", "-c", JOB]).stderr(Stdio::null());
    command.env("RAY_AUTH_TOKEN_PATH", cluster.dir.path().join("token"));
    let stdout = command.output().expect("failed to run nsenter").stdout;
    Some(String::from_utf8_lossy(&stdout).split_whitespace().map(ToOwned::to_owned).collect())
}

/// Waits until a job submitted on the leader runs on exactly `nodes`, and returns the leader.
#[track_caller]
fn wait_works_on(cluster: &Cluster, nodes: &[usize]) -> usize {
    let expected: Vec<_> = nodes.iter().map(|&node| cluster.address(node).to_string()).collect();
    let leader = poll_until(RAY_TIMEOUT, || {
        let (leader, _) = cluster.agreed(nodes)?;
        (run_job(cluster, leader)? == expected).then_some(leader)
    });
    leader.unwrap_or_else(|| panic!("Ray does not work on {nodes:?}:\n{}", cluster.views()))
}

#[test]
#[ignore = "requires Ray and root: pip install ray; cargo test --test slow -- --ignored ray"]
fn ray_workers_follow_head() {
    let has_ray = |directory: &Path| directory.join("ray").exists();
    let path = std::env::var_os("PATH").unwrap_or_default();
    if !std::env::split_paths(&path).any(|directory| has_ray(&directory)) {
        skip_for_lack_of("ray: pip install ray");
    }
    let network = Network::new(ALL.len());
    let cluster = network.cluster(Timing::AUTO);
    for node in ALL {
        // Ray derives its own address from the default route. No traffic uses that route.
        cluster.net(node).ip("route add default dev eth0");
    }
    // Any secret works, as long as all machines share it.
    std::fs::write(cluster.dir.path().join("token"), "0123456789abcdef".repeat(4)).unwrap();
    let mut machines = ALL.map(|node| start(&cluster, node));
    let first_leader = wait_works_on(&cluster, &ALL);
    machines[first_leader].kill();
    let survivors: Vec<usize> = ALL.into_iter().filter(|&node| node != first_leader).collect();
    wait_works_on(&cluster, &survivors);
    machines[first_leader] = start(&cluster, first_leader);
    let second_leader = wait_works_on(&cluster, &ALL);
    wait_for("a step-down", || {
        let output =
            cluster.cli(second_leader, &["step-down"]).output().expect("failed to run command");
        output.status.success().then_some(())
    });
    assert_ne!(wait_works_on(&cluster, &ALL), second_leader);
}
