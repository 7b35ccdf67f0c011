//! Failover where no address can move. `benches/README.md` describes the method.

use core::time::Duration;
use ringrift_proto::rng::Rng;
use serde_json::json;
use std::hash::{BuildHasher as _, RandomState};
use std::thread::{self, sleep};
use std::time::Instant;

use self::site::{CLIENT, HOLDER, Route, SERVERS, Site};
use crate::concurrent::run_trials;
use crate::selection::is_selected;
use crate::timeline::{Measurement, summarize};
use support::harness::needs;
use support::probe;
use support::report::{Report, setting};

mod site;

pub const NAME: &str = "cloud";

/// How long a client keeps trying.
const WINDOW: Duration = Duration::from_secs(20);

/// Long enough for every contender's checks to reach a verdict.
const SETTLE_TIME: Duration = Duration::from_secs(7);

/// The longest interval between any contender's checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
enum Fault {
    LoseAfterOutages,
    Lose,
    Stop,
    StopWithBrokenWaiter,
}

const FAULTS: [(&str, Fault); 4] = [
    ("cloud: after outages, the holder is lost", Fault::LoseAfterOutages),
    ("cloud: the holder is lost", Fault::Lose),
    ("cloud: nginx stops", Fault::Stop),
    ("cloud: with a broken waiter, nginx stops", Fault::StopWithBrokenWaiter),
];

const CONTENDERS: [(&str, Route); 5] = [
    ("`lock`, forwarded port", Route::Forward(site::WEB_PORT)),
    ("`lock --ttl 2s`, forwarded port", Route::Forward(site::SHORT_PORT)),
    ("`lock --claim`", Route::Provider("claim")),
    ("keepalived, notify script", Route::Provider("notify")),
    ("HAProxy, default checks", Route::Haproxy),
];

pub fn run(report: &mut Report) {
    needs(&["haproxy"]);
    let runs = setting("BENCH_RUNS", 10);
    let faults: Vec<_> = FAULTS.into_iter().filter(|(name, _)| is_selected(name)).collect();
    let cases: Vec<_> = faults.iter().flat_map(|&(_, fault)| vec![fault; runs]).collect();
    let results = run_trials(report, 4, &cases, |&fault| trial(fault));
    let columns = [["fault"].as_slice(), &CONTENDERS.map(|(label, _)| label)].concat();
    report.table("Seconds until a new connection succeeds", &columns);
    for ((name, _), trials) in faults.into_iter().zip(results.chunks(runs)) {
        let mut row = vec![name.to_owned()];
        for (index, (label, _)) in CONTENDERS.into_iter().enumerate() {
            let runs: Vec<_> = trials.iter().flatten().map(|trial| trial[index]).collect();
            report.line(json!({ "fault": name, "tool": label, "runs": runs }));
            row.push(summarize(runs.into_iter()));
        }
        report.row(row);
    }
}

fn trial(fault: Fault) -> [Measurement; CONTENDERS.len()] {
    let (mut site, mut rng) = (Site::start(), Rng::new(RandomState::new().hash_one(())));
    match fault {
        Fault::LoseAfterOutages => suffer_outages(&site, &mut rng),
        Fault::StopWithBrokenWaiter => site.stop_nginx(SERVERS[1]),
        Fault::Lose | Fault::Stop => {}
    }
    sleep(SETTLE_TIME);
    site.return_to_holder(&CONTENDERS.map(|(_, route)| route));
    let holder_leads = site.lab.wait_followed(|_| true) == HOLDER;
    sleep(rng.duration_below(CHECK_INTERVAL));

    let start = Instant::now();
    match fault {
        Fault::Lose | Fault::LoseAfterOutages => site.lose_holder(),
        Fault::Stop | Fault::StopWithBrokenWaiter => site.stop_nginx(HOLDER),
    }
    // The clients' threads inherit this namespace.
    site.lab.enter(CLIENT);
    let directory = &site.lab.path("");
    let outages = thread::scope(|scope| {
        let clients = CONTENDERS.map(|(_, route)| {
            scope.spawn(move || {
                while route.request(directory).is_none() && start.elapsed() < WINDOW {
                    sleep(probe::INTERVAL);
                }
                let outage = start..Instant::now();
                Measurement::total(&[outage], &(start..start + WINDOW))
            })
        });
        clients.map(|client| client.join().expect("the client has not panicked"))
    });
    let seconds = outages.map(|outage| outage.seconds);
    println!("{fault:?}: {seconds:.2?} s; the holder was the leader: {holder_leads}");
    outages
}

/// Cuts off each server for 2 to 8 s.
fn suffer_outages(site: &Site, rng: &mut Rng) {
    for server in SERVERS {
        sleep(Duration::from_secs(5));
        site.lab.bridge().set_forwarding(server, false);
        sleep(Duration::from_secs(2) + rng.duration_below(Duration::from_secs(6)));
        site.lab.bridge().set_forwarding(server, true);
    }
}
