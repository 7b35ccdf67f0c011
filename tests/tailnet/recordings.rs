//! Checks that the recordings in `src/net/tailscale/testdata/`, which other tests replay, match the real
//! daemon.

use serde_json::{Value, json};
use std::path::Path;
use std::{env, fs};

use support::tailnet::{Machine, Mode, Tailnet};
use support::wait_for;

/// Reduces a status to the fields that a node reads, without values that differ from run to run.
fn stable_fields(status: &Value) -> Value {
    let machine = |entry: &Value| {
        let is_set = |field: &str| entry[field].as_str().map(|text| !text.is_empty());
        let present_fields = ["CurAddr", "PeerRelay", "KeyExpiry"].map(is_set);
        json!([entry["DNSName"], entry["TailscaleIPs"], entry["Active"], present_fields])
            .to_string()
    };
    let peers = status["Peer"].as_object().into_iter().flat_map(|peers| peers.values());
    // While Tailscale is down, paths to peers may or may not remain, so ignore the peers then.
    let mut peers: Vec<_> =
        peers.filter(|_| status["BackendState"] == "Running").map(machine).collect();
    peers.sort();
    let fields = ["Version", "TUN", "BackendState", "MagicDNSSuffix"].map(|field| &status[field]);
    json!([fields, machine(&status["Self"]), peers])
}

/// Compares the machine's status with a recording. With `UPDATE=1`, replaces the recording first.
fn assert_matches_recording(machine: &Machine, name: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join(format!("src/net/tailscale/testdata/{name}.json"));
    machine.run("tailscale status --json >status.json");
    let output = fs::read(machine.dir.join("status.json")).unwrap();
    if env::var_os("UPDATE").is_some() {
        fs::write(&path, &output).unwrap();
    }
    let [actual, recorded] = [output, fs::read(path).unwrap()]
        .map(|text| stable_fields(&serde_json::from_slice(&text).unwrap()));
    assert_eq!(actual, recorded, "{name}");
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn recordings_match_the_daemon() {
    let tailnet = Tailnet::new(&[Mode::Kernel; 3]);
    let a = &tailnet.machines[0];
    tailnet.machines[2].set_direct(false);
    a.wait_until("tailscale ping -c 1 --timeout 1s b");
    for peer in ["b", "c"] {
        a.wait_until(&format!("tailscale ping -c 1 --timeout 1s --tsmp {peer}"));
    }
    assert_matches_recording(a, "running");
    a.run("tailscale down");
    assert_matches_recording(a, "stopped");
    a.run("tailscale up");
    assert!(tailnet.control("POST", "/test/expire"));
    wait_for("the logout", || a.try_run("tailscale status").1.contains("Logged out").then_some(()));
    assert_matches_recording(a, "expired");

    assert_matches_recording(&Tailnet::new(&[Mode::Userspace]).machines[0], "userspace");
}
