//! `status`, the metrics and `check --net` identify failures of Tailscale.

use std::time::SystemTime;

use support::tailnet::Mode::Kernel;
use support::tailnet::cluster::Cluster;

fn start_cluster() -> Cluster {
    let mut cluster = Cluster::new(&[Kernel; 3], "");
    cluster.start_all();
    cluster
}

/// Asserts that `status --check` and `check --net` fail on `a` with `message`, and do not blame a
/// firewall.
#[track_caller]
fn assert_blames_tailscale(cluster: &Cluster, message: &str) {
    cluster.wait_problem(0, "tailscale_down", true);
    cluster.wait_problem(0, "no_quorum", true);
    for command in ["status --check", "check --net --wait 0"] {
        let (succeeded, output) = cluster[0].try_run(&format!("ringrift-p2p {command}"));
        assert!(!succeeded && output.contains(message), "{command}: {output}");
        assert!(
            !output.contains("ip -brief") && !output.contains("make sure that the host is up"),
            "{output}"
        );
    }
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn stopped_tailscale_and_dead_daemon_are_reported() {
    let mut cluster = start_cluster();
    cluster[0].run("tailscale down");
    assert_blames_tailscale(&cluster, "Tailscale is stopped on this machine");
    cluster[0].run("tailscale up");
    cluster.wait_problem(0, "tailscale_down", false);
    cluster.wait_leader();

    cluster[0].stop_tailscaled();
    assert_blames_tailscale(&cluster, "The Tailscale daemon on this machine is not responding");
    cluster[0].start_tailscaled();
    cluster.wait_problem(0, "tailscale_down", false);
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn key_expiry_is_reported_before_and_after() {
    const SECONDS_PER_DAY: f64 = 24.0 * 3_600.0;
    let cluster = start_cluster();
    let days_left = || {
        let metrics = cluster[0]
            .run("curl -s localhost:8770/metrics | grep ^ringrift_p2p_tailscale_key_expiry");
        let expiry: f64 = metrics.rsplit(' ').next()?.parse().ok()?;
        Some(
            ((expiry - SystemTime::UNIX_EPOCH.elapsed().ok()?.as_secs_f64()) / SECONDS_PER_DAY)
                .round(),
        )
    };
    for (days, is_problem) in [(15, false), (13, true)] {
        assert!(cluster.tailnet.control("POST", &format!("/test/key-expiry?in={}h", days * 24)));
        cluster.wait("the metric", || (days_left()? == f64::from(days)).then_some(()));
        let (_, status) = cluster[0].try_run("ringrift-p2p status");
        assert_eq!(status.contains("Tailscale key expires"), is_problem, "{status}");
    }
    assert!(cluster.tailnet.control("POST", "/test/expire"));
    assert_blames_tailscale(&cluster, "its key has expired");
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn relayed_voter_is_reported() {
    let mut cluster = Cluster::new(&[Kernel; 3], "");
    cluster[2].set_direct(false);
    cluster.start_all();
    cluster[0].wait_until("tailscale ping -c 1 100.64.0.2");
    for command in ["status", "check --net"] {
        cluster[0].wait_until(&format!(
            "ringrift-p2p {command} | tr -s ' \\n' ' ' | grep 'Tailscale reaches c only through a relay'"
        ));
    }
    cluster[2].set_direct(true);
    cluster.tailnet.wait_direct();
    cluster.wait_problem(0, "tailscale_relayed", false);
}
