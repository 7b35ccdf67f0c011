//! What a cluster can show of its own security: how it is protected, and who has changed it.

use serde_json::{Value, json};

use super::{ALL, three_voters};
use support::cluster::Cluster;
use support::harness::needs_root;
use support::process::run_checked;
use support::{NAMES, wait_for};

const TOKEN: &str = "RINGRIFT_CLUSTER_AUTH_TOKEN";

fn security_line(cluster: &Cluster, node: usize) -> String {
    let status = run_checked(&mut cluster.cli(node, &["status"]));
    let (_, line) = status.split_once("\nsecurity ").expect(&status);
    let (line, _) = line.split_once("\nthis node").unwrap();
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns the node that has recorded each admin command, and the fields of the record.
fn commands(cluster: &Cluster) -> Vec<Value> {
    let mut commands = Vec::new();
    for node in ALL {
        for line in run_checked(&mut cluster.cli(node, &["events", "--json"])).lines() {
            let event: Value = serde_json::from_str(line).unwrap();
            if event.get("command").is_some() {
                commands.push(json!([
                    NAMES[node],
                    event["command"],
                    event["user"],
                    event["machine"]
                ]));
            }
        }
    }
    commands
}

#[test]
fn status_says_how_each_node_is_protected() {
    let mut cluster = three_voters();
    cluster.config.append("http.readers: all");
    cluster.start(0);
    cluster.wait_until_up(0);
    assert_eq!(
        security_line(&cluster, 0),
        "gossip not encrypted; readers: anyone; admins: any local user"
    );

    cluster.config.replace("http.readers: all", "");
    cluster.restrict_admins();
    cluster.encrypt();
    cluster.start(1);
    let mut with_token = cluster.command(2);
    with_token.env(TOKEN, "secret");
    cluster.start_with(2, with_token);
    for (node, admins) in [(1, "root, the node's user, ringrift-admin"), (2, "the admin token")] {
        cluster.wait_until_up(node);
        let expected = format!("gossip encrypted; readers: members, private; admins: {admins}");
        assert_eq!(security_line(&cluster, node), expected);
    }
}

#[test]
fn every_node_reports_a_voter_that_accepts_plaintext() {
    let mut cluster = three_voters();
    cluster.encrypt();
    cluster.start_all();
    cluster.wait_settled();
    let reports =
        || ALL.map(|node| cluster.metric(node, r#"ringrift_p2p_problem{problem="insecure"}"#));
    assert_eq!(reports(), [0.0; 3]);

    let follower = (cluster.wait_agreed(&ALL).0 + 1) % ALL.len();
    cluster.config.append("gossip.plaintext: accept");
    run_checked(&mut cluster.cli(follower, &["reload-keys"]));
    wait_for("every node to report it", || (reports() == [1.0; 3]).then_some(()));

    let problems = cluster.status((follower + 1) % ALL.len()).0["problems"].to_string();
    assert!(problems.contains(&format!("accepted by {},", NAMES[follower])), "{problems}");
}

#[test]
fn command_is_recorded_once_with_its_user_and_machine() {
    needs_root();
    for has_key in [true, false] {
        let mut cluster = three_voters();
        if has_key {
            cluster.encrypt();
        }
        let token = if has_key { Vec::new() } else { vec![(TOKEN, "secret")] };
        for node in ALL {
            let mut command = cluster.command(node);
            command.envs(token.clone());
            cluster.start_with(node, command);
        }
        cluster.wait_settled();
        let leader = cluster.wait_agreed(&ALL).0;
        let [sender, target] = [1, 2].map(|offset| (leader + offset) % ALL.len());

        let header = "Authorization: Bearer secret\r\nRingrift-User: mallory\r\n";
        let post =
            |node, path: &str| cluster.request_with(node, "POST", path, header).unwrap().status;
        assert_eq!(post(leader, "/work/restart"), 409, "a refusal is not recorded");

        // The transfer is forwarded to the leader, and is refused until the target is ready.
        let mut transfer = cluster.cli(sender, &["transfer", NAMES[target]]);
        transfer.envs(token.clone()).env("SUDO_USER", "alice");
        wait_for("a transfer", || transfer.output().unwrap().status.success().then_some(()));
        assert_eq!(post(leader, "/election/resume"), 200);

        let recorded =
            wait_for("both events", || Some(commands(&cluster)).filter(|all| all.len() >= 2));
        let address = recorded[1][3].as_str().unwrap();
        assert!(address.starts_with("127."), "{address}");
        let transfer = format!("transfer {}", NAMES[target]);
        let expected = [
            json!([NAMES[leader], transfer, "alice", NAMES[sender]]),
            json!([NAMES[leader], "resume", null, address]),
        ];
        assert_eq!(recorded, expected);
    }
}
