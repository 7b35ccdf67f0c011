//! Candidates for a service, whose health the test chooses.

use ringrift_client::api::Health;
use ringrift_client::session::{Condition, Config, Limits, Service, Session, Status};
use std::net::IpAddr;
use std::sync::Arc;
use std::thread;
use tokio::sync::{Notify, watch};

use crate::cluster::Cluster;
use crate::{NAMES, WAIT_TIMEOUT};

/// A client of a service that obeys the leader, but assigns no address. Dropping it stops it.
pub struct Candidate {
    condition: watch::Sender<Condition>,
    pub unreachable: watch::Sender<Vec<IpAddr>>,
}

impl Candidate {
    pub fn start(
        cluster: &Cluster,
        node: usize,
        name: &str,
        addresses: &[&str],
        condition: Condition,
    ) -> Self {
        let service = Service {
            addresses: addresses.iter().map(|text| text.parse().expect("an address")).collect(),
            prefer: vec![NAMES[0].to_owned(), NAMES[1].to_owned()],
            has_program: false,
        };
        Self::of_service(cluster, node, name, service, condition)
    }

    pub fn of_service(
        cluster: &Cluster,
        node: usize,
        name: &str,
        service: Service,
        condition: Condition,
    ) -> Self {
        let config = Config {
            node: cluster.http(node).to_string(),
            admin_token: None,
            name: name.to_owned(),
            ttl: None,
            grace: None,
            rank: 0,
            job: None,
            service: Some(service),
        };
        let (condition, conditions) = watch::channel(condition);
        let (unreachable, misses) = watch::channel(Vec::new());
        let net = Arc::clone(cluster.net(node));
        thread::spawn(move || {
            net.enter();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("start the runtime").block_on(compete(config, conditions, misses));
        });
        Self { condition, unreachable }
    }

    pub fn report(&self, condition: Condition) {
        self.condition.send_replace(condition);
    }
}

async fn compete(
    config: Config,
    mut conditions: watch::Receiver<Condition>,
    misses: watch::Receiver<Vec<IpAddr>>,
) {
    while conditions.has_changed().is_ok() {
        let mut session = Session::new(config.clone()).expect("a valid configuration");
        session.report(conditions.clone());
        session.report_unreachable(misses.clone());
        let yields = Notify::new();
        let hold = async {
            let _ = session.acquire(Limits { wait: None, connect: WAIT_TIMEOUT }, |_| {}).await;
            let on_renewal = |status| {
                if matches!(status, Status::Renewed(grant) if grant.yields) {
                    yields.notify_one();
                }
            };
            session.keep_alive(on_renewal).await;
        };
        tokio::select! {
            () = hold => {}
            () = yields.notified() => {}
            _ = conditions.wait_for(|_| false) => {}
        }
        session.release(None).await;
    }
}

pub const PASSING: Condition = Condition { health: Health::Passing, reason: None };

pub fn failing(reason: &str) -> Condition {
    Condition { health: Health::Failing, reason: Some(reason.to_owned()) }
}
