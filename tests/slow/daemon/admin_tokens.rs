//! Voters whose admin tokens differ.

use support::cluster::{Cluster, Timing, on_loopback};
use support::daemon::lock_api::has_problem;
use support::wait_for;

fn start(cluster: &mut Cluster, node: usize, token: Option<&str>) {
    let mut command = cluster.command(node);
    command.envs(token.map(|token| ("RINGRIFT_CLUSTER_AUTH_TOKEN", token)));
    cluster.start_with(node, command);
}

/// Starts the last voter with `other_token`, and then corrects that.
fn assert_reported_until_corrected(mut cluster: Cluster, other_token: Option<&str>) {
    let wait_for_reports = |cluster: &Cluster, expected: bool| {
        let all_agree = || (0..3).all(|node| has_problem(cluster, node, "insecure") == expected);
        wait_for("every node's report", || all_agree().then_some(()));
    };
    for (node, token) in [Some("secret"), Some("secret"), other_token].into_iter().enumerate() {
        start(&mut cluster, node, token);
    }
    cluster.wait_settled();
    wait_for_reports(&cluster, true);

    cluster.kill(2);
    start(&mut cluster, 2, Some("secret"));
    cluster.wait_settled();
    wait_for_reports(&cluster, false);
}

#[test]
fn voter_without_the_token_is_reported() {
    let cluster = on_loopback(3, Timing::LONG);
    cluster.encrypt();
    assert_reported_until_corrected(cluster, None);
}

#[test]
fn voter_with_another_token_is_reported_without_a_key() {
    assert_reported_until_corrected(on_loopback(3, Timing::LONG), Some("other"));
}
