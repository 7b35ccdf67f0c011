//! Accepts local clients and connects each one to its service, wherever that is running.

use ringrift_wire::NodeId;
use std::io;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{debug, info};

use super::relay::{relay, reset_on_drop};
use super::{CONNECT_TIMEOUT, Forwarder, POLL_INTERVAL};
use crate::config::Service;
use crate::peer::Channel;

impl Forwarder {
    /// Accepts connections for a service.
    pub(super) async fn accept(self: Arc<Self>, listener: TcpListener, service: Service) {
        loop {
            match listener.accept().await {
                Ok((client, _)) => {
                    let forwarder = Arc::clone(&self);
                    tokio::spawn(async move { forwarder.forward(client, service).await });
                }
                Err(error) => {
                    debug!(%error, "cannot accept connection");
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    async fn forward(&self, client: TcpStream, service: Service) {
        let deadline = Instant::now() + self.config.wait;
        let Some(_permit) = self.acquire_permit(deadline).await else {
            self.shared.metrics.totals.forward_failures.add(1);
            return reset_on_drop(&client);
        };

        loop {
            let why = match self.locate(service).await {
                Err(why) => why,
                Ok(node) => match self.connect(node, service).await {
                    Ok(channel) => return self.relay_to(node, service, client, channel).await,
                    Err(error) => match service.lock {
                        Some(lock) => format!("{node} holds {lock}: {error}"),
                        None => format!("{node} is the leader: {error}"),
                    },
                },
            };

            if Instant::now() >= deadline {
                info!(%service, why, "cannot forward connection; closing it");
                self.shared.metrics.totals.forward_failures.add(1);
                return reset_on_drop(&client);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Acquires a connection permit. At the limit, waits until `deadline` unless the queue is full.
    async fn acquire_permit(&self, deadline: Instant) -> Option<SemaphorePermit<'_>> {
        if let Ok(permit) = self.connections.try_acquire() {
            return Some(permit);
        }
        self.report_limit();
        let _queued = self.queue.try_acquire().ok()?;
        timeout_at(deadline, self.connections.acquire()).await.ok()?.ok()
    }

    /// Returns the node that hosts a service, or the reason why there is none.
    async fn locate(&self, service: Service) -> Result<NodeId, String> {
        match service.lock {
            Some(lock) => self.shared.holder_of(lock).await,
            None => self.leader().ok_or_else(|| "there is no leader".to_owned()),
        }
    }

    async fn connect(&self, node: NodeId, service: Service) -> io::Result<Channel> {
        let connect = async {
            if node != self.shared.info.node {
                return self.shared.peers.connect_service(node, service).await;
            }
            if !self.is_ready(service) {
                return Err(io::Error::other("its work is starting or stopping"));
            }
            Ok(self.connect_local_service(service.port).await?.into())
        };

        tokio::select! {
            biased;
            result = timeout(CONNECT_TIMEOUT, connect) => result?,
            next = self.wait_for_successor(service, node) => {
                Err(io::Error::other(format!("{next} has taken over")))
            }
        }
    }

    /// Waits until a node other than `node` hosts the service, and returns it.
    async fn wait_for_successor(&self, service: Service, node: NodeId) -> NodeId {
        loop {
            sleep(POLL_INTERVAL).await;
            if let Ok(host) = self.locate(service).await
                && host != node
            {
                return host;
            }
        }
    }

    async fn relay_to(&self, node: NodeId, service: Service, client: TcpStream, channel: Channel) {
        if node == self.shared.info.node {
            let tenure = self.tenure(service);
            let may_relay = || tenure.is_some() && self.tenure(service) == tenure;
            let cancel = self.wait_until(|| async { !may_relay() });
            relay(client.into(), channel, may_relay, cancel).await;
        } else {
            let cancel = self.wait_until(|| self.has_moved(service, node));
            relay(client.into(), channel, || true, cancel).await;
        }
    }

    /// Returns whether a service is known to have left the remote `node`.
    ///
    /// The remote node resets the connection itself when its tenure ends, so this check matters
    /// only if that reset cannot arrive. The absence of a known leader is not enough, because a
    /// brief outage of this machine looks the same.
    async fn has_moved(&self, service: Service, node: NodeId) -> bool {
        if self.is_lost(node) {
            return true;
        }
        match service.lock {
            None => self.leader().is_some_and(|leader| leader != node),
            Some(lock) => !self.is_reachable(node) && self.shared.holder_of(lock).await != Ok(node),
        }
    }
}
