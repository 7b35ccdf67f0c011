//! Follows "Shrink from five voters to three" in `docs/operations.md`.

use super::{CONFIG, Machine, require_tools};
use support::bridge::bridged_hosts;
use support::documents::Markdown;
use support::wait_for;

#[test]
fn three_voters_lower_a_target_of_five() {
    const METRICS: &str = "curl -s --noproxy '*' localhost:8770/metrics";

    require_tools();
    let (_hub, nets) = bridged_hosts(3);
    let a = Machine::new("a", &nets[0]);
    let b = Machine::new("b", &nets[1]);
    let c = Machine::new("c", &nets[2]);
    let mut node_a = a.set_up("--new-cluster --voters 5");
    let mut node_b = b.set_up(&a.join_option());
    let mut node_c = c.set_up(&a.join_option());
    a.wait_output("ringrift-p2p voters", "survives 1 more failure");

    for (machine, node) in [(&c, &mut node_c), (&b, &mut node_b), (&a, &mut node_a)] {
        machine.run_ok(&format!("sed -i 's/voter_count: 5/voter_count: 3/' {CONFIG}"));
        machine.restart(node);
        machine.wait_output("ringrift-p2p voters", "survives 1 more failure");
    }

    let script = Markdown::read("docs/operations.md").block_with("sh", "voters remove c --yes");
    let leader = wait_for("a leader", || {
        let (has_leader, name) = a.run("ringrift-p2p leader");
        has_leader.then_some(name)
    });
    let follower = if leader.trim() == "c" { " b" } else { " c" };
    let script = script.replace("sudo ", "").replace(" c", follower);
    for target in [4, 3] {
        a.run_ok(&format!("sh -c '{script}'"));
        a.wait_output(METRICS, &format!("ringrift_p2p_voters_wanted {target}"));
        a.wait_output("ringrift-p2p voters", "survives 1 more failure");
    }
}
