//! The `admin command` lines of changes that involve several machines.

use super::{SETUP, Site, status_field};

#[test(part = "recipes")]
fn replacement_is_recorded_once_with_its_user() {
    let site = Site::boot(4);
    let [a, b, c, d] = &site.machines[..] else { unreachable!() };
    a.run(&format!("{SETUP} --new-cluster"));
    let join = format!("{SETUP} --join {}", a.run("ringrift-p2p invite --quiet"));
    b.run(&join);
    c.run(&join);
    d.run(&format!("{join} --replace c"));

    // This thread of the new node would send the request again.
    d.wait_until(&format!("! grep -x replace /proc/{}/task/*/comm", status_field(d, ".pid")));
    let search = "journalctl --sync; journalctl -o cat | grep 'admin command.*voters re' || true";
    let records = [a, b, c, d].map(|machine| machine.run(search)).join("\n");
    let records: Vec<&str> = records.lines().filter(|line| !line.is_empty()).collect();
    assert!(records.len() == 1 && records[0].contains("root"), "{records:?}");
}
