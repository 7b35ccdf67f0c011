//! Two processes that claim the same node name.

use std::fs;
use std::path::Path;

use support::cluster::{Timing, on_loopback};
use support::{NAMES, wait_for};

/// Every voter.
const ALL: [usize; 3] = [0, 1, 2];

fn copy_files(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().flatten() {
        if entry.file_type().unwrap().is_file() {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

#[test]
fn duplicate_name_exits_69_and_names_owner() {
    // The test asserts that leadership never changes, so use a lease that cannot expire under load.
    let mut cluster = on_loopback(3, Timing::LONG);
    let watch = cluster.watch();
    cluster.start_all();
    cluster.wait_agreed(&ALL);
    cluster.wait_settled();
    let (leader, term) = cluster.wait_agreed(&ALL);
    let follower = (leader + 1) % ALL.len();
    for (index, voter) in [leader, follower].into_iter().enumerate() {
        for is_copy in [false, true] {
            let store = cluster.dir.path().join(format!("second-{voter}-{is_copy}"));
            if is_copy {
                copy_files(&cluster.store(voter), &store);
            }
            let address = format!("127.0.9.{}", index * 2 + usize::from(is_copy) + 1);
            let mut duplicate = cluster.start_extra(NAMES[voter], &address, &store);
            let code = duplicate.wait().code();
            let log = duplicate.log();
            assert_eq!(code, Some(69), "{log}");
            let owner_address = cluster.status(voter).0["voters"][NAMES[voter]]["address"].clone();
            let owner_address = owner_address.as_str().unwrap();
            assert!(
                log.contains(&format!("is in use by another live process at {owner_address}")),
                "{log}"
            );
        }
        let others: Vec<_> = ALL.into_iter().filter(|&other| other != voter).collect();
        // Each of the two duplicates was rejected by two voters.
        wait_for("the other voters to count the conflicts", || {
            let conflicts_at =
                |&other: &usize| cluster.metric(other, "ringrift_p2p_name_conflicts_total");
            let sum: f64 = others.iter().map(conflicts_at).sum();
            (sum >= 4.0).then_some(())
        });
    }
    assert_eq!(cluster.wait_agreed(&ALL), (leader, term), "leadership must not change");
    watch.check(false);
}
