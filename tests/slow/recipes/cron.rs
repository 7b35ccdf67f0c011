//! The crontab lines of `docs/jobs.md` on three machines, with cron's clock set to just before 03:00.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use support::cluster::{Cluster, Timing};
use support::documents::{Markdown, text};
use support::harness::{needs, needs_root};
use support::network::Network;
use support::process::{Process, run_checked};
use support::{NAMES, wait_for};

const RECIPE: &str = include_str!("../../../examples/nightly.cron");

const TOKEN_VARIABLE: &str = "RINGRIFT_CLUSTER_AUTH_TOKEN";

const ALL: [usize; 3] = [0, 1, 2];

const TIMING: Timing = Timing { heartbeat_ms: 250, lease_ms: 2_500 };

/// Starts cron with private directories and a shared `/mnt`. The clock starts ten seconds before
/// 03:00, because cron skips the minute in which it starts. `/dev/shm` is private too, because
/// `faketime` leaves files there and fails if it finds one with its own PID.
const START_CRON: &str = r#"
mount --bind "$0/cron.d" /etc/cron.d && mount --bind "$0/bin" /usr/local/bin
mount --bind "$0/default" /etc/default && mount --bind "$0/../mnt" /mnt
mount -t tmpfs none /run && mount -t tmpfs none /var/spool/cron && mount -t tmpfs none /dev/shm
exec faketime '2030-01-07 02:59:50' cron -f
"#;

/// The cron daemon of one machine, and the directory with that machine's files.
struct Cron {
    dir: PathBuf,
    _process: Process,
}

impl Cron {
    /// Starts cron with a crontab, the admin token and the shell script `program`. The output and
    /// exit status of the crontab's last line are recorded.
    fn start(cluster: &Cluster, node: usize, crontab: &str, program: &str, script: &str) -> Self {
        let dir = cluster.dir.path().join("cron").join(NAMES[node]);
        let write = |name: &str, text: &str, mode: u32| {
            let path = dir.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, text).unwrap();
            let mode = std::os::unix::fs::PermissionsExt::from_mode(mode);
            fs::set_permissions(path, mode).expect("chmod failed");
        };

        // The redirection precedes the line, so that it cannot override one of the line's own.
        let dir_path = dir.display();
        let line = crontab
            .trim_end()
            .replace("  root  ", &format!("  root  exec >{dir_path}/output 2>&1; "));
        write("cron.d/job", &format!("{line}; echo $? >{dir_path}/status\n"), 0o644);
        write("default/ringrift-p2p", &format!("{TOKEN_VARIABLE}=secret\n"), 0o600);
        write(
            &format!("bin/{program}"),
            &format!("#!/bin/sh\ntouch {dir_path}/ran\n{script}"),
            0o755,
        );
        std::os::unix::fs::symlink(
            env!("CARGO_BIN_EXE_ringrift-p2p"),
            dir.join("bin/ringrift-p2p"),
        )
        .unwrap();
        fs::create_dir_all(backup_dir(cluster)).unwrap();

        let mut command = cluster.net(node).command("sh");
        command.args(["-c", START_CRON]).arg(&dir);
        Self { _process: Process::start(command, &dir, "cron"), dir }
    }

    /// Waits until the line has run, and returns its exit status.
    fn wait_status(&self) -> u8 {
        let read = |name| fs::read_to_string(self.dir.join(name)).unwrap_or_default();
        let status = wait_for("`once` to exit", || read("status").trim().parse().ok());
        assert_eq!(read("output"), "", "cron would send mail");
        status
    }

    fn has_run_program(&self) -> bool {
        self.dir.join("ran").exists()
    }
}

/// Returns the directory that every machine sees as `/mnt/backup`.
fn backup_dir(cluster: &Cluster) -> PathBuf {
    cluster.dir.path().join("cron/mnt/backup")
}

fn start_cluster() -> (Network, Cluster) {
    needs_root();
    needs(&["cron", "faketime"]);
    let network = Network::new(ALL.len());
    let mut cluster = network.cluster(TIMING);
    for node in ALL {
        let mut command = cluster.command(node);
        command.env(TOKEN_VARIABLE, "secret");
        cluster.start_with(node, command);
    }
    cluster.wait_agreed(&ALL);
    (network, cluster)
}

/// Returns the manual's crontab for a backup, with the `PATH` line of its first example.
fn backup_crontab() -> String {
    let page = Markdown::read("docs/jobs.md");
    let first_example = page.block("text");
    let path_line = first_example.lines().next().unwrap();
    format!("{path_line}\n{}", page.block_with("text", "once backup"))
}

#[test]
fn cron_job_runs_once_across_machines() {
    let page = text("docs/jobs.md");
    assert!(
        RECIPE.lines().last().is_some_and(|line| page.contains(line)),
        "the docs differ from the example"
    );
    let (_network, cluster) = start_cluster();
    let crons = ALL.map(|node| Cron::start(&cluster, node, RECIPE, "nightly", ""));

    assert_eq!(crons.each_ref().map(Cron::wait_status), [0; 3]);
    assert_eq!(crons.iter().filter(|cron| cron.has_run_program()).count(), 1);
}

#[test]
fn documented_pipeline_leaves_a_shared_backup_intact() {
    let (_network, cluster) = start_cluster();
    let crontab = backup_crontab();
    let crons = ALL.map(|node| Cron::start(&cluster, node, &crontab, "dump", "seq 10000"));

    assert_eq!(crons.each_ref().map(Cron::wait_status), [0; 3]);
    assert_eq!(crons.iter().filter(|cron| cron.has_run_program()).count(), 1);

    // Jobs do not inherit cron's false clock, so the date in the name is unknown.
    let mut unpack = Command::new("sh");
    unpack.args(["-c", "gzip -dc db-????-??-??.gz"]).current_dir(backup_dir(&cluster));
    assert_eq!(run_checked(&mut unpack).lines().count(), 10_000);
}

#[test]
fn documented_pipeline_reports_a_failed_dump() {
    let (_network, cluster) = start_cluster();
    let crontab = backup_crontab();
    let crons = ALL.map(|node| Cron::start(&cluster, node, &crontab, "dump", "exit 3"));

    assert_eq!(crons.each_ref().map(Cron::wait_status), [3; 3]);
    assert_eq!(crons.iter().filter(|cron| cron.has_run_program()).count(), 1);
    let jobs = run_checked(&mut cluster.cli(0, &["jobs"]));
    assert!(jobs.contains("failed (exit 3)"), "{jobs}");
}
