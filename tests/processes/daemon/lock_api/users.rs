//! Whose history a run belongs to, and what one user can do to another's.

use ringrift_proto::locks::MAX_JOBS_PER_USER;
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use super::unix_socket::client_of_user;
use support::cluster::{Cluster, on_loopback};
use support::daemon::lock_api::{
    TIMING, cli, get, refusal, start_cluster, start_single_node, wait_for_roles,
};
use support::harness::needs_root;

/// UIDs without an account.
const ANN: u32 = 54_321;
const BOB: u32 = 54_322;

fn job() -> Value {
    json!({ "once_within_seconds": 600 })
}

/// Returns the users that have a history for a job.
fn users(cluster: &Cluster, node: usize, job: &str) -> Vec<String> {
    let jobs = get(cluster, node, &format!("/jobs/{job}"));
    let jobs = jobs["jobs"].as_array().expect("the value should be a JSON array");
    jobs.iter().filter_map(|job| job["user"].as_str().map(str::to_owned)).collect()
}

#[test]
fn user_cannot_forge_a_run() {
    needs_root();
    let (cluster, [_, node, _]) = start_cluster();
    let (mut root, mut ann) =
        (client_of_user(&cluster, node, 0), client_of_user(&cluster, node, ANN));
    let success = json!({ "outcome": "finished", "exit_status": 0 });

    // A plain lock of the same name, released with an outcome.
    let grant = ann.acquire("backup", json!({}));
    ann.release(&grant, success.clone());
    // Reports with tokens that were never issued, which would crowd out every real run.
    for attempt in 0..10_u64 {
        let token = (1 << 52) + attempt;
        ann.lock(
            "backup",
            json!({ "attempt": attempt, "token": token, "term": grant["term"], "done": true }),
        );
    }
    assert_eq!(users(&cluster, node, "backup"), [""; 0]);

    // A report about root's run in progress, by a user who knows its attempt and token.
    let run = root.acquire("backup", job());
    let Value::Object(mut report) = run.clone() else { panic!("{run}") };
    report.retain(|field, _| ["attempt", "token", "term"].contains(&field.as_str()));
    report.insert("done".to_owned(), json!(true));
    ann.lock("backup", report.into());
    assert_eq!(get(&cluster, node, "/jobs")["jobs"][0]["runs"][0]["outcome"], "running");

    root.release(&run, success);
    assert_eq!(root.lock("backup", job()).1["run"]["token"], run["token"]);
}

#[test]
fn one_off_names_displace_no_other_job() {
    needs_root();
    let (cluster, leader) = (start_single_node(), 0);
    let as_user = |uid| client_of_user(&cluster, leader, uid);
    // These runs are long past their window, as a cron job's are most of the time.
    for (uid, name) in [(0, "nightly"), (ANN, "weekly")] {
        let mut client = as_user(uid);
        for due in [1_000, 2_000] {
            let body = json!({ "once_within_seconds": 30, "due_unix": due, "force": true });
            let grant = client.acquire(name, body);
            client.release(&grant, json!({ "outcome": "finished", "exit_status": 0 }));
        }
    }
    let mut ann = as_user(ANN);
    for index in 1..MAX_JOBS_PER_USER {
        ann.run_job(&format!("import-{index}"), 0);
    }
    let (status, refusal) = ann.lock("one-more", job());
    assert_eq!((status, &refusal["error_code"]), (409, &json!("TOO_MANY")), "{refusal}");
    assert_eq!(users(&cluster, leader, "nightly"), ["root"]);
    assert_eq!(users(&cluster, leader, "weekly"), ["uid-54321"]);
    as_user(0).run_job("nightly", 0);
    as_user(ANN).run_job("weekly", 0);
    as_user(BOB).run_job("new", 0);

    cli(&cluster, leader, &["jobs", "forget", "import-1"]);
    as_user(ANN).run_job("one-more", 0);
}

/// The nodes find the account only through `getent`, as a static binary does.
#[test]
fn directory_account_has_one_history() {
    needs_root();
    let mut cluster = on_loopback(3, TIMING);
    // The account has different UIDs on nodes 0 and 1, and node 2 cannot reach the directory.
    for (node, known_uid) in [ANN, BOB, 0].into_iter().enumerate() {
        let bin = cluster.dir.path().join(format!("bin-{node}"));
        let script =
            format!("#!/bin/sh\n[ $2 = {known_uid} ] && echo svc@corp.example:x:$2:1::/:\n");
        fs::create_dir(&bin).expect("create the directory");
        fs::write(bin.join("getent"), script).expect("write the script");
        fs::set_permissions(bin.join("getent"), fs::Permissions::from_mode(0o755))
            .expect("set permissions");
        let mut command = cluster.command(node);
        command.env("PATH", bin);
        cluster.start_with(node, command);
    }
    wait_for_roles(&cluster);
    let mut clients =
        [(0, ANN), (1, BOB), (2, ANN)].map(|(node, uid)| client_of_user(&cluster, node, uid));

    for (name, order) in [("login-first", [0, 1, 2]), ("uid-first", [2, 0, 1])] {
        clients[order[0]].run_job(name, 0);
        for node in &order[1..] {
            assert_eq!(clients[*node].lock(name, job()).1["state"], "done", "{name} on {node}");
        }
        assert_eq!(users(&cluster, 0, name), ["x--svc_40corp.example"]);
    }
    client_of_user(&cluster, 2, BOB + 1).acquire("login-first", job());

    cli(&cluster, 0, &["jobs", "forget", "uid-first", "--user", "svc@corp.example"]);
    assert_eq!(users(&cluster, 0, "uid-first"), [""; 0]);
}

#[test]
fn retired_job_is_forgotten_with_its_metrics() {
    needs_root();
    let (mut cluster, [leader, node, _]) = start_cluster();
    client_of_user(&cluster, node, ANN).run_job("export", 1);
    client_of_user(&cluster, node, BOB).run_job("export", 1);
    client_of_user(&cluster, node, BOB)
        .acquire("busy", json!({ "once_within_seconds": 1, "ttl_seconds": 600 }));
    let failed = |cluster: &Cluster| {
        // This waits for the leader to publish its latest table.
        get(cluster, leader, "/jobs");
        cluster.metric(leader, "ringrift_p2p_job_failed")
    };
    assert_eq!(failed(&cluster), 2.0);

    for (arguments, reason) in [
        (&["busy"][..], "HELD"),
        (&["exprot"], "no run of exprot"),
        (&["export", "--user", "root"], "only as uid-54321, uid-54322"),
    ] {
        let message = refusal(&cluster, node, &[&["jobs", "forget"], arguments].concat());
        assert!(message.contains(reason), "{message}");
    }
    cli(&cluster, node, &["jobs", "forget", "export", "--user", "uid-54321"]);
    assert_eq!(users(&cluster, node, "export"), ["uid-54322"]);
    cli(&cluster, node, &["jobs", "forget", "export"]);
    assert_eq!(failed(&cluster), 0.0);
    let metrics = cluster.request(leader, "GET", "/metrics").expect("the node responds").body;
    assert!(!metrics.contains(r#"name="export""#), "{metrics}");

    cluster.kill(leader);
    let (node, _) = cluster.wait_agreed(&cluster.running());
    assert_eq!(users(&cluster, node, "export"), [""; 0]);
    assert_eq!(users(&cluster, node, "busy"), ["uid-54322"]);
}

#[test]
fn only_admins_forget_jobs_and_break_locks() {
    needs_root();
    let mut cluster = on_loopback(3, TIMING);
    cluster.restrict_admins();
    cluster.start_all();
    let [node, ..] = wait_for_roles(&cluster);
    for (path, body, admin_status) in [
        ("/jobs", r#"{"forget": "x"}"#, 200),
        ("/jobs", "{}", 400),
        ("/jobs", r#"{"forget": "-"}"#, 400),
        ("/locks", r#"{"break": "x", "token": 1}"#, 409),
        ("/locks", r#"{"break": "x"}"#, 400),
        ("/locks", r#"{"break": "x", "token": 1, "end_quarantine": true}"#, 400),
    ] {
        for (uid, expected) in [(ANN, 403), (0, admin_status)] {
            let mut client = client_of_user(&cluster, node, uid);
            client.send("POST", path, "", body);
            assert_eq!(client.receive().0, expected, "{body} as {uid}");
        }
    }
}
