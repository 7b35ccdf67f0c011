//! Keeps track of the node's address, which changes if the node restarts with another port.
//!
//! While a waiting holder cannot reach its node, it looks the address up again. It moves only to a node
//! with the same name and cluster, because the same lock name means another lock anywhere else.

use core::fmt;
use core::time::Duration;
use ringrift_client::session::{Config, Session, Waiting};
use serde::Deserialize;
use serde_json::Value;
use std::io;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::node_client::{NodeUrl, TIMEOUT, get_json};

/// How often to look for a node that is unreachable.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// How often to ask a node that has not said who it is, as when it restricts reads.
const IDENTIFY_INTERVAL: Duration = Duration::from_secs(10);

/// Looks up the node that the user has selected, as at startup. It may block.
#[derive(Clone)]
pub struct FindNode(pub Arc<dyn Fn() -> Option<NodeUrl> + Send + Sync>);

impl Default for FindNode {
    fn default() -> Self {
        Self(Arc::new(|| None))
    }
}

impl fmt::Debug for FindNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FindNode")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contact {
    /// The holder has not had to wait yet. If it never does, it need not know who its node is.
    Untracked,
    Reachable,
    Unreachable,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
struct Identity {
    node_id: String,
    cluster: String,
}

impl Identity {
    fn of(status: &Value) -> Option<Self> {
        Self::deserialize(status).ok()
    }
}

pub(super) struct NodeTracker {
    find: FindNode,
    /// The node, as `host:port`.
    address: watch::Sender<String>,
    contact: watch::Sender<Contact>,
}

impl NodeTracker {
    pub(super) fn new(config: &Config, find: FindNode) -> Self {
        // A service may return to waiting after a tenure, when its node is already gone.
        let contact =
            if config.service.is_some() { Contact::Reachable } else { Contact::Untracked };
        let address = watch::Sender::new(config.node.clone());
        Self { find, address, contact: watch::Sender::new(contact) }
    }

    pub(super) fn address(&self) -> String {
        self.address.borrow().clone()
    }

    pub(super) fn is_unreachable(&self) -> bool {
        *self.contact.borrow() == Contact::Unreachable
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Contact> {
        self.contact.subscribe()
    }

    /// Creates a session that follows the node.
    pub(super) fn new_session(&self, config: &Config) -> io::Result<Session> {
        let mut session = Session::new(config.clone())?;
        session.follow_node(self.address.subscribe());
        Ok(session)
    }

    pub(super) fn observe(&self, waiting: &Waiting) {
        self.set(if waiting.is_node_unreachable {
            Contact::Unreachable
        } else {
            Contact::Reachable
        });
    }

    fn set(&self, contact: Contact) {
        self.contact.send_if_modified(|current| core::mem::replace(current, contact) != contact);
    }

    /// Learns who the node is, and finds it again whenever it is unreachable. Poll this beside the work.
    pub(super) async fn track(&self) -> ! {
        let mut contact = self.subscribe();
        let _ = contact.wait_for(|&contact| contact != Contact::Untracked).await;

        let mut identity = None;
        loop {
            if let Some(status) = fetch_status(&self.address()).await {
                identity = Identity::of(&status).or(identity);
                self.set(Contact::Reachable);
            } else if let Some(identity) = &identity
                && let Some(address) = self.search(identity).await
            {
                self.address.send_replace(address);
                self.set(Contact::Reachable);
            }

            sleep(SEARCH_INTERVAL).await;
            let limit = if identity.is_some() { Duration::MAX } else { IDENTIFY_INTERVAL };
            let _ =
                timeout(limit, contact.wait_for(|&contact| contact == Contact::Unreachable)).await;
        }
    }

    /// Returns the address at which the node with this identity responds now.
    async fn search(&self, identity: &Identity) -> Option<String> {
        let FindNode(find) = self.find.clone();
        let address = spawn_blocking(move || find()).await.ok()??.authority();
        let found = Identity::of(&fetch_status(&address).await?)?;
        (found == *identity).then_some(address)
    }
}

/// Returns the response to `GET /status`, even if it is a refusal.
pub(super) async fn fetch_status(address: &str) -> Option<Value> {
    get_json(TIMEOUT, &NodeUrl::parse(address).ok()?, "/status").await
}
