//! Runs every command in `docs/runbook.md` in bash, on the leader's host.

use support::cluster::{Timing, on_loopback};
use support::documents;
use support::harness::needs;
use support::net::Net;

/// Commands that are skipped because they need systemd or an installed system.
const SYSTEM_COMMANDS: [&str; 3] = ["systemctl ", "sudo journalctl ", "df "];

/// The command with which the orchestrator's runbook stops a node.
const PKILL: &str = "pkill -f p2p_orchestrator";

#[test]
fn runbook_commands_work() {
    needs(&["curl", "jq"]);
    let mut cluster = on_loopback(5, Timing::STEADY);
    cluster.start_all();
    cluster.wait_agreed(&[0, 1, 2, 3, 4]);
    cluster.wait_settled();
    let blocks = documents::Markdown::read("docs/runbook.md").blocks("bash");
    assert!(blocks.len() > 10, "{blocks:#?}");
    let bin_dir = std::path::Path::new(env!("CARGO_BIN_EXE_ringrift-p2p")).parent();
    let bin_dir = bin_dir.unwrap().display();
    let path = format!("{bin_dir}:{}", std::env::var("PATH").unwrap_or_default());
    for block in blocks {
        let needs_system =
            |line: &str| SYSTEM_COMMANDS.iter().any(|prefix| line.starts_with(prefix));
        let lines: Vec<_> = block.lines().filter(|line| !needs_system(line)).collect();
        let script = lines.join("\n");
        // The previous block may have moved leadership. The commands address localhost, which is
        // the first voter.
        cluster.transfer_to(0);
        let mut bash = cluster.net(0).command("bash");
        bash.args(["-c", &format!("set -eo pipefail\n{script}")]).env("PATH", &path);
        let output = bash.current_dir(cluster.dir.path()).output().expect("failed to run bash");
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(
            output.status.success(),
            "{script}\n-- failed with {}: {stdout}{stderr}",
            output.status
        );
        assert!(!stdout.contains("leader: none"), "{script}\n{stdout}");
        assert!(!stdout.contains("leader: no response"), "{script}\n{stdout}");
        assert!(!script.starts_with("for ") || stdout.lines().count() == 5, "{script}\n{stdout}");
    }
}

#[test]
fn pkill_by_orchestrator_name_stops_node_cleanly() {
    needs(&["curl", "pkill"]);
    let dir = tempfile::tempdir().unwrap();
    // Use a private PID namespace, so that `pkill` cannot match any other process.
    let script = format!(
        "set -e; cd '{}'\n\
         bash -c 'exec -a p2p_orchestrator \"$0\" run --node hetzner-cpu1 \
         --config '{}' --data-dir d --promise-in-data-dir' '{}' 2>log & node=$!\n\
         until curl -sf http://127.0.0.4:8770/health http://127.0.0.3:8770/health >/dev/null; do\n\
         kill -0 $node; sleep 0.05; done\n\
         {PKILL}\nwait $node\n",
        dir.path().display(),
        documents::file("config/loopback.yaml").display(),
        env!("CARGO_BIN_EXE_ringrift-p2p"),
    );
    let file = dir.path().join("script");
    std::fs::write(&file, script).unwrap();
    let net = Net::new(&[]);
    let mut unshare = net.command("unshare");
    unshare.args(["--pid", "--mount-proc", "--fork", "--kill-child", "bash"]).arg(file);
    let output = unshare.output().expect("failed to spawn");
    let log = std::fs::read_to_string(dir.path().join("log")).unwrap_or_default();
    assert!(output.status.success(), "{output:?}\n{log}");
    assert!(log.contains("stopped"), "{log}");
}
