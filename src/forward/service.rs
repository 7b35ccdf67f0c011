//! Connects clients, local or on other nodes, to a service on this machine.

use core::net::{IpAddr, SocketAddr};
use std::io;
use tokio::net::TcpStream;
use tokio::sync::SemaphorePermit;
use tokio::time::timeout;

use super::relay::relay;
use super::{CONNECT_TIMEOUT, Forwarder, LOCALHOST, Tenure};
use crate::config::Service;
use crate::peer::dial::socket_for;
use crate::peer::{Incoming, Purpose, Refusal};

/// A connection to a service on behalf of another node.
struct ServiceConnection<'a> {
    service: Service,
    tenure: Tenure,
    stream: TcpStream,
    _permit: SemaphorePermit<'a>,
}

impl Forwarder {
    /// Relays between another node and the service that it requests.
    pub(super) async fn serve(&self, incoming: Incoming) -> io::Result<()> {
        let client_node = incoming.request.node;
        let ServiceConnection { service, tenure, stream, _permit } =
            match self.admit(&incoming.request.purpose).await {
                Ok(admitted) => admitted,
                Err(refusal) => {
                    incoming.refuse(refusal.clone()).await;
                    return Err(io::Error::other(refusal));
                }
            };

        let may_relay = || self.tenure(service) == Some(tenure);
        let cancel = self.wait_until(|| async {
            !may_relay() || client_node.is_some_and(|node| self.is_lost(node))
        });
        relay(incoming.accept().await?, stream.into(), may_relay, cancel).await;
        Ok(())
    }

    async fn admit(&self, purpose: &Purpose) -> Result<ServiceConnection<'_>, Refusal> {
        let service = self.requested_service(purpose).ok_or(Refusal::NOT_FORWARDED)?;
        let Some(tenure) = self.tenure(service) else {
            return Err(match service.lock {
                Some(_) => Refusal::new(503, "it does not hold the lock"),
                None => Refusal::new(503, "it is not the leader"),
            });
        };
        if !self.is_ready(service) {
            return Err(Refusal::new(503, "the leader's work is starting or stopping"));
        }

        let Ok(_permit) = self.connections.try_acquire() else {
            self.report_limit();
            return Err(Refusal::new(503, "it has reached its limit of forwarded connections"));
        };
        match timeout(CONNECT_TIMEOUT, self.connect_local_service(service.port)).await {
            Ok(Ok(stream)) => Ok(ServiceConnection { service, tenure, stream, _permit }),
            _ => Err(Refusal::new(502, "the service refused the connection")),
        }
    }

    /// Returns the service that a peer requests, if this node forwards it too.
    fn requested_service(&self, purpose: &Purpose) -> Option<Service> {
        let Purpose::Forward { service: name } = purpose else { return None };
        self.config.ports.values().copied().find(|service| *name == service.to_string())
    }

    /// Connects to a service on this machine, through localhost if it listens there, so that it
    /// sees a local client.
    pub(super) async fn connect_local_service(&self, port: u16) -> io::Result<TcpStream> {
        let own_ip = self.shared.info.address.ip();
        let localhost = LOCALHOST.map(|ip| SocketAddr::new(ip, port));

        // Nodes that share a machine each have their own loopback address, with their own service
        // on it.
        if own_ip.is_loopback() {
            return match connect_own_address(own_ip, port).await {
                Ok(stream) => Ok(stream),
                Err(_) => TcpStream::connect(&localhost[..]).await,
            };
        }

        match TcpStream::connect(localhost[0]).await {
            Ok(stream) => Ok(stream),
            Err(first_error) => match TcpStream::connect(localhost[1]).await {
                Ok(stream) => Ok(stream),
                Err(_) => connect_own_address(own_ip, port).await.map_err(|_| first_error),
            },
        }
    }
}

/// Connects to an address of this machine. Binding fails if the address belongs to a NAT router, so
/// plaintext never leaves the machine.
async fn connect_own_address(ip: IpAddr, port: u16) -> io::Result<TcpStream> {
    let socket = socket_for(ip)?;
    socket.bind(SocketAddr::new(ip, 0))?;
    socket.connect(SocketAddr::new(ip, port)).await
}
