//! `examples/beat.sh`: Celery's scheduler runs once, and its jobs go through the Redis of
//! `examples/redis.yaml`.

use super::redis::{ALL, Deployment, Fault};
use support::cluster::Cluster;
use support::harness::needs;
use support::process::Process;
use support::{NAMES, wait_for};

const RECIPE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/beat.sh");

/// Schedules a job every half second. No worker consumes the queue.
const TASKS: &str = "
from celery import Celery

app = Celery('tasks', broker='redis://localhost:16379/0')
app.conf.beat_schedule = {'tick': {'task': 'tasks.tick', 'schedule': 0.5}}
";

/// Runs the recipe's command in a restart loop, like a service manager.
fn start_scheduler(cluster: &Cluster, node: usize) -> Process {
    let mut command = cluster.net(node).command("sh");
    let restart_loop = "while :; do \"$0\" lock beat -- \"$1\" --app tasks; sleep 0.1; done";
    command.args(["-c", restart_loop, env!("CARGO_BIN_EXE_ringrift-p2p"), RECIPE]);
    // Debian's Celery needs Debian's Python, so restrict the path to the system directories.
    command.current_dir(cluster.dir.path()).env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
    Process::start(command, cluster.dir.path(), &format!("beat-{}", NAMES[node]))
}

/// Returns the machines on which a scheduler is running.
fn scheduler_nodes(cluster: &Cluster) -> Vec<usize> {
    let is_scheduler = |pid| {
        let argv = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let argv: Vec<_> = argv.split(|byte| *byte == 0).collect();
        argv.first().is_some_and(|program| program.ends_with(b"python3"))
            && argv.contains(&&b"beat"[..])
    };
    let has_scheduler = |&node: &usize| cluster.net(node).pids().into_iter().any(is_scheduler);
    ALL.into_iter().filter(has_scheduler).collect()
}

#[test]
fn single_celery_scheduler_fails_over() {
    needs(&["celery", "curl", "jq", "redis-server"]);
    let mut deployment = Deployment::start(&[]);
    std::fs::write(deployment.cluster.dir.path().join("tasks.py"), TASKS).unwrap();
    let assert_schedules_jobs = |deployment: &Deployment, leader: usize| {
        let queued_jobs = || {
            let reply = deployment.redis_cli(leader, &["llen", "celery"]);
            reply.trim().parse::<u64>().unwrap_or(0)
        };
        let before = queued_jobs();
        wait_for("more jobs", || (queued_jobs() > before + 2).then_some(()));
        assert_eq!(scheduler_nodes(&deployment.cluster).len(), 1);
    };
    let leader = deployment.wait_replicated();
    let _schedulers = ALL.map(|node| start_scheduler(&deployment.cluster, node));
    assert_schedules_jobs(&deployment, leader);
    deployment.apply_fault(Fault::Kill, leader);
    let (successor, _) = deployment.cluster.wait_agreed(&deployment.cluster.running());
    assert_schedules_jobs(&deployment, successor);
}
