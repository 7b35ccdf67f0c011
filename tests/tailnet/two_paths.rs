//! Voters that list a public address after their Tailscale address.

use core::time::Duration;
use serde_json::Value;

use support::tailnet::Mode::{Kernel, Userspace};
use support::tailnet::two_paths::{Site, path_problem};
use support::tailnet::{Machine, Tailnet};

/// Returns the entry for `name` in the `/members` of `observer`.
fn member(observer: &Machine, name: &str) -> Option<Value> {
    let response = observer.json("GET", 8770, "/members");
    response["members"].as_array()?.iter().find(|member| member["node_id"] == name).cloned()
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn work_leaves_a_leader_only_if_tailscale_stays_down() {
    let mut site = Site::start(Tailnet::new(&[Kernel; 4]), 3, true);
    let leader = site.voters.wait_leader();
    let name = site.voters[leader].name;
    site.start_work(leader);
    let starts = site.start_count();

    // A real restart of `tailscaled` can last the 10 s that strand a node, because WireGuard takes
    // 5 s to retry a handshake that crosses the peer's.
    site.voters[leader].net.iptables("-I INPUT -i tailscale0 -j DROP");
    std::thread::sleep(Duration::from_secs(5));
    site.voters[leader].net.iptables("-D INPUT -i tailscale0 -j DROP");
    site.voters.tailnet.wait_direct();
    site.workers[0].wait_until("ringrift-p2p lock -w 30s contact -- sleep 1");
    assert_eq!(site.start_count(), starts, "{}", site.voters.logs());

    site.voters[leader].stop_tailscaled();
    site.voters.wait("the work to move", || (site.start_count() >= starts + 3).then_some(()));
    for machine in site.machines() {
        site.voters.wait("every node to say why", || {
            let is_explained = path_problem(machine)?.contains(&format!("{name} is cut off"));
            (is_explained && member(machine, name)?["state"] == "suspect").then_some(())
        });
    }
    site.voters.wait_problem(leader, "tailscale_down", true);
    assert_ne!(site.voters.wait_leader(), leader);
    assert!(site.starts("voter")[2..].iter().all(|holder| holder != name));
    assert_eq!((site.starts("voter").len(), site.starts("worker").len()), (4, 2));
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn work_continues_without_tailscale_on_any_voter() {
    let mut site = Site::start(Tailnet::new(&[Kernel; 4]), 3, true);
    site.start_work(0);
    let starts = site.start_count();
    site.voters.tailnet.machines.iter_mut().for_each(Machine::stop_tailscaled);
    for voter in 0..3 {
        site.voters.wait_problem(voter, "path_down", true);
        site.voters.wait_problem(voter, "tailscale_down", true);
        assert_eq!(member(&site.voters[voter], "a").unwrap()["state"], "alive");
    }
    assert_eq!(site.start_count(), starts, "{}", site.voters.logs());

    // Restarted nodes have to confirm their second paths again.
    for voter in 0..3 {
        site.voters.stop(voter);
        // Behind NAT, no listed address is left to identify the machine.
        site.voters[voter].run("hostname >/etc/ringrift/node-id");
    }
    let starts = site.voters.starts().len();
    site.voters.start_all();
    site.voters.wait("the leader's work", || (site.voters.starts().len() > starts).then_some(()));
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn blocked_public_port_restores_the_long_lease_and_userspace_mode_is_no_fault() {
    let site = Site::start(Tailnet::new(&[Userspace, Kernel, Kernel]), 3, true);
    site.voters[1].set_public_path(false);
    site.wait_long_lease(true);
    let problem = site.voters.wait("the report", || path_problem(&site.voters[2]));
    assert!(problem.contains("b at 198.18.0.2") && !problem.contains("100.64."), "{problem}");
    assert_eq!(member(&site.voters[0], "a").unwrap()["state"], "alive");
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn every_node_lists_the_workers_at_their_tailnet_addresses() {
    let site = Site::start(Tailnet::new(&[Kernel, Kernel, Kernel, Userspace]), 2, true);
    for observer in site.machines() {
        for worker in &site.workers {
            site.voters.wait(&format!("{} to list {}", observer.name, worker.name), || {
                let address = format!("{}:8770", worker.ip());
                (member(observer, worker.name)?["address"] == address).then_some(())
            });
        }
    }
}
