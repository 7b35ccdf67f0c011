//! `examples/nightly.cron` on three machines, with cron's clock set to just before 03:00.

use std::path::PathBuf;

use support::cluster::{Cluster, Timing};
use support::documents::text;
use support::harness::{needs, needs_root};
use support::network::Network;
use support::process::Process;
use support::{NAMES, wait_for};

const RECIPE: &str = include_str!("../../../examples/nightly.cron");

const TOKEN_VARIABLE: &str = "RINGRIFT_CLUSTER_AUTH_TOKEN";

const ALL: [usize; 3] = [0, 1, 2];

const TIMING: Timing = Timing { heartbeat_ms: 250, lease_ms: 2_500 };

/// Starts cron with private directories. The clock starts ten seconds before 03:00, because cron
/// skips the minute in which it starts. `/dev/shm` is private too, because `faketime` leaves files
/// there and fails if it finds one with its own PID.
const START_CRON: &str = r#"
mount --bind "$0/cron.d" /etc/cron.d && mount --bind "$0/bin" /usr/local/bin
mount --bind "$0/default" /etc/default
mount -t tmpfs none /run && mount -t tmpfs none /var/spool/cron && mount -t tmpfs none /dev/shm
exec faketime '2030-01-07 02:59:50' cron -f
"#;

/// Starts a machine with the crontab, the job and the admin token. The output and exit status of
/// `once` are recorded.
fn start(cluster: &Cluster, node: usize) -> (Process, PathBuf) {
    let dir = cluster.dir.path().join("cron").join(NAMES[node]);
    let write = |name: &str, text: &str, mode: u32| {
        let path = dir.join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        let mode = std::os::unix::fs::PermissionsExt::from_mode(mode);
        std::fs::set_permissions(path, mode).expect("chmod failed");
    };
    let dir_path = dir.display();
    let crontab =
        format!("{} >{dir_path}/output 2>&1; echo $? >{dir_path}/status\n", RECIPE.trim_end());
    write("cron.d/nightly", &crontab, 0o644);
    write("default/ringrift-p2p", &format!("{TOKEN_VARIABLE}=secret\n"), 0o600);
    write("bin/nightly", &format!("#!/bin/sh\ntouch {dir_path}/ran\n"), 0o755);
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_ringrift-p2p"), dir.join("bin/ringrift-p2p"))
        .unwrap();
    let mut command = cluster.net(node).command("sh");
    command.args(["-c", START_CRON]).arg(&dir);
    (Process::start(command, &dir, "cron"), dir)
}

#[test]
fn cron_job_runs_once_across_machines() {
    needs_root();
    needs(&["cron", "faketime"]);
    let page = text("docs/jobs.md");
    assert!(
        RECIPE.lines().last().is_some_and(|line| page.contains(line)),
        "the docs differ from the example"
    );
    let network = Network::new(ALL.len());
    let mut cluster = network.cluster(TIMING);
    for node in ALL {
        let mut command = cluster.command(node);
        command.env(TOKEN_VARIABLE, "secret");
        cluster.start_with(node, command);
    }
    cluster.wait_agreed(&ALL);
    let (_crons, dirs): (Vec<_>, Vec<_>) = ALL.iter().map(|&node| start(&cluster, node)).unzip();
    for dir in &dirs {
        let read = |name| std::fs::read_to_string(dir.join(name)).unwrap_or_default();
        let status =
            wait_for("`once` to exit", || Some(read("status")).filter(|text| !text.is_empty()));
        assert_eq!((status.as_str(), read("output").as_str()), ("0\n", ""), "cron would send mail");
    }
    assert_eq!(dirs.iter().filter(|dir| dir.join("ran").exists()).count(), 1);
}
