//! `POST /join/v2`: admits a machine that presents a valid join token.
//!
//! Invariants:
//! 1. A rejected request changes nothing on either machine.
//! 2. The gossip key is sent only after the admission has been logged.
//! 3. Invalid tokens are rate-limited per address. The token's 85-bit secret cannot be guessed, so
//!    the limit only prevents log flooding.
//! 4. Only the first gossip key is accepted and sent. Otherwise, a leaked key could be used to
//!    fetch its replacement during a rotation.
//! 5. The keys are those of the last reload, whatever the files contain by now.

pub(in crate::http) mod join_conflicts;
pub(in crate::http) mod join_limiter;

use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use hyper::StatusCode;
use hyper::header::{self, HeaderValue};
use ringrift_client::api::ErrorCode;
use ringrift_proto::node::{Command, Reply};
use ringrift_proto::transport_choice;
use ringrift_wire::NodeId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::config::{self, LoadedConfig, MAX_FILE_BYTES, recorded_port, text};
use crate::http::response::HttpResponse;
use crate::http::server::state::Server;
use crate::net::encryption::keyring::Keyring;
use crate::peer::invitation::{MAX_TTL, unix_minute};
use crate::peer::join::{CurrentVoters, IncomingJoin, JoinRequest, JoinResponse};
use join_conflicts::Applicant;

/// The timeout for connecting back to the joining node.
const CONNECT_BACK_TIMEOUT: Duration = Duration::from_secs(4);

/// The largest configuration file that is sent verbatim. A larger one is reduced to the hosts that
/// the joining node needs.
const MAX_VERBATIM_BYTES: usize = 256 << 10;

/// The maximum number of seed nodes besides the voters. The joining node learns the rest by gossip.
const MAX_SEEDS: usize = 9;

impl Server {
    /// Serves `POST /join/v2`.
    pub(in crate::http) async fn admit(
        &self,
        body: &[u8],
        source: IpAddr,
    ) -> Result<HttpResponse, HttpResponse> {
        let shared = &self.shared;
        let local_node = shared.info.node;
        let now = (shared.wall_clock)();
        self.check_join_limit(now, source)?;

        let keyring = shared.info.keys.load().required.clone().ok_or_else(no_key)?;
        let keys = keyring.first_key_file().ok_or_else(no_key)?;
        let received = self.open_join_request(&keyring, now, body, source)?;

        let request = &received.request;
        let applicant = self.applicant(request, source).await?;
        let Applicant { name, address, .. } = applicant;
        join_conflicts::check(
            &applicant,
            &shared.info.config,
            &shared.status.load(),
            shared.info.address.get(),
        )?;

        let seed_nodes = self.seeds(name, address);
        let config = self.config_for(&applicant, &seed_nodes, request)?;

        self.reservations.reserve(&applicant, (shared.now)(), request.is_dry_run)?;
        if !request.is_dry_run {
            self.command(Command::Readmit { id: name }).await?;
        }

        let seeds =
            seed_nodes.iter().map(|(id, seed_address)| (id.to_string(), *seed_address)).collect();
        let config_path = shared.info.config.path.as_deref();
        let join_response = JoinResponse {
            from: local_node.to_string(),
            config,
            is_config_private: config_path.is_some_and(recorded_port::is_private),
            keys,
            seeds,
            address: address.ip(),
            has_other_keys: keyring.keys().len() > 1,
            voters: CurrentVoters::from(&*shared.status.load().voter_set),
        };
        let response = received.seal_response(&join_response).await.map_err(|error| {
            HttpResponse::error(
                StatusCode::INTERNAL_SERVER_ERROR,
                ErrorCode::Internal,
                error.to_string(),
            )
        })?;

        // Log dry runs as well, because they also receive the key (invariant 2).
        let reply = self.command(Command::RecordAdmission { name, address }).await?;
        if !matches!(reply, Reply::Done { .. }) {
            let message = format!("{local_node} is too busy to record the admission; try again");
            return Err(HttpResponse::error(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::Busy,
                message,
            ));
        }
        Ok(HttpResponse::text(StatusCode::OK, "application/json", response))
    }

    /// Rejects a source that has sent too many invalid tokens (invariant 3).
    fn check_join_limit(&self, now: SystemTime, source: IpAddr) -> Result<(), HttpResponse> {
        if !self.join_limiter.is_blocked(unix_minute(now), source) {
            return Ok(());
        }

        let message = "too many invalid join tokens; try again in a minute";
        let retry_after = 60 - now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() % 60;
        let response =
            HttpResponse::error(StatusCode::TOO_MANY_REQUESTS, ErrorCode::TooMany, message);
        Err(response.with_header(header::RETRY_AFTER, retry_after.into()))
    }

    /// Decrypts a request, and checks that its token has not expired.
    fn open_join_request(
        &self,
        keyring: &Keyring,
        now: SystemTime,
        body: &[u8],
        source: IpAddr,
    ) -> Result<IncomingJoin, HttpResponse> {
        let this_minute = unix_minute(now);
        let Some(received) = IncomingJoin::open(keyring.first(), now, body) else {
            self.join_limiter.record_failure(this_minute, source);
            // The caller is unauthenticated, so the message does not name this node.
            let message = "unknown join token: it belongs to another cluster, is mistyped, or predates \
                       a key change. Run `sudo ringrift-p2p invite` on a cluster machine to get a \
                       new one";
            return Err(unauthorized(ErrorCode::WrongToken, message));
        };

        // Allow for a few minutes of clock skew.
        let latest_expiry = this_minute + MAX_TTL.as_secs() / 60 + 5;
        if !(this_minute..=latest_expiry).contains(&received.expiry_minute) {
            let local_node = self.shared.info.node;
            let message = format!(
                "this join token has expired: run `sudo ringrift-p2p invite` on {local_node} to get a new \
                 one. If you have just created it, check the clocks of both machines"
            );
            return Err(unauthorized(ErrorCode::Expired, message));
        }
        Ok(received)
    }

    /// Validates the names in a request, and finds the joining node's address.
    async fn applicant(
        &self,
        request: &JoinRequest,
        source: IpAddr,
    ) -> Result<Applicant, HttpResponse> {
        let name = parse_name(&request.name)?;
        let replaces = request.replaces.as_deref().map(parse_name).transpose()?;
        let address = self.find_reachable_address(request, source).await?;
        Ok(Applicant { name, address, is_name_explicit: request.is_name_explicit, replaces })
    }

    /// Returns the seed nodes for a joining node: the voters, this node and a few standbys.
    /// A seed is never forgotten, so a non-voting worker must not become one.
    fn seeds(&self, name: NodeId, address: SocketAddr) -> BTreeMap<NodeId, SocketAddr> {
        let status = self.shared.status.load();
        let info = &self.shared.info;
        let standbys = status
            .members
            .iter()
            .filter(|member| member.health.is_reachable() && status.standbys.contains(&member.id))
            .filter_map(|member| Some((member.id, member.address?)))
            .take(MAX_SEEDS);
        let voters = status.voter_set.voters().iter().map(|voter| (voter.id, voter.address));

        standbys
            .chain(voters)
            .chain([(info.node, info.address.get())])
            .filter(|(id, seed_address)| {
                *id != name
                    && *seed_address != address
                    && !transport_choice::is_stream_address(*seed_address)
            })
            .collect()
    }

    /// Returns the configuration for the applicant. This node's file is sent verbatim if the
    /// applicant can use it unchanged, and is otherwise rewritten for it.
    fn config_for(
        &self,
        applicant: &Applicant,
        seed_nodes: &BTreeMap<NodeId, SocketAddr>,
        request: &JoinRequest,
    ) -> Result<String, HttpResponse> {
        let running_config = &self.shared.info.config;
        let Applicant { name, address, .. } = *applicant;
        let key_file = &request.key_file;
        let Some(path) = &running_config.path else {
            return Ok(running_config.for_joining_node(seed_nodes, (name, address), key_file));
        };

        // Read the file again, because the running configuration has this machine's `node.json`
        // merged in.
        let text = text::read(path, MAX_FILE_BYTES).unwrap_or_default();
        let Ok(LoadedConfig { config, .. }) = config::parse(&text) else {
            let local_node = self.shared.info.node;
            let message = format!(
                "the configuration file of {local_node} is invalid: run `ringrift-p2p check` there"
            );
            return Err(HttpResponse::error(StatusCode::CONFLICT, ErrorCode::BadConfig, message));
        };

        // The default of `membership.open` follows the encryption settings, but only at startup.
        let is_ignored =
            !running_config.membership.open && !running_config.hosts.contains_key(&name);
        if config.membership.open && is_ignored {
            let message = format!(
                "{} would ignore {name}, because it has not been restarted since the cluster was \
                 encrypted or `membership.open` was set. Restart the nodes one at a time, and try again",
                self.shared.info.node
            );
            return Err(HttpResponse::error(StatusCode::CONFLICT, ErrorCode::BadConfig, message));
        }

        let is_verbatim = request.wants_same_file
            && text.len() <= MAX_VERBATIM_BYTES
            && config.is_valid_for_joining_node(name, key_file);
        if is_verbatim {
            return Ok(text);
        }
        Ok(config.for_joining_node(seed_nodes, (name, address), key_file))
    }

    /// Returns the address at which the joining node is reachable: the one that it advertises or,
    /// behind NAT, the source address of its request.
    async fn find_reachable_address(
        &self,
        request: &JoinRequest,
        source: IpAddr,
    ) -> Result<SocketAddr, HttpResponse> {
        let observed = SocketAddr::new(source.to_canonical(), request.address.port());
        let should_try_observed = !request.is_address_explicit
            && observed != request.address
            && !observed.ip().is_loopback();

        let probe_advertised = self.connect_back(request, request.address);
        let probe_observed =
            async { should_try_observed && self.connect_back(request, observed).await.is_ok() };
        tokio::pin!(probe_advertised, probe_observed);
        // Probe both addresses concurrently: the joining node's timeout leaves time for only one
        // attempt.
        let (advertised_result, observed_is_reachable) = tokio::select! {
            advertised_result = &mut probe_advertised => {
                let observed_is_reachable = advertised_result.is_err() && probe_observed.await;
                (advertised_result, observed_is_reachable)
            }
            observed_is_reachable = &mut probe_observed => (probe_advertised.await, observed_is_reachable),
        };

        let Err(reason) = advertised_result else { return Ok(request.address) };
        if observed_is_reachable {
            return Ok(observed);
        }

        let local_node = self.shared.info.node;
        let name = &request.name;
        let ip = request.address.ip();
        let port = request.address.port();
        let alternative =
            if should_try_observed { format!(" or {}", observed.ip()) } else { String::new() };
        let message = format!(
            "{name} can reach {local_node}, but {local_node} cannot reach {name} at {ip}{alternative}: {reason}. Open port \
             {port} for TCP and UDP on {name}, or specify another of its addresses with `--address`"
        );
        Err(HttpResponse::error(StatusCode::CONFLICT, ErrorCode::NotReached, message))
    }

    /// Connects to `address` and checks that the joining node replies with its greeting.
    async fn connect_back(&self, request: &JoinRequest, address: SocketAddr) -> Result<(), String> {
        let read_greeting = async {
            let mut stream =
                Arc::clone(self.shared.peers.dialer()).connect_anywhere(address).await?;
            stream.write_all(b"\n").await?;
            let mut greeting = String::new();
            stream.take(64).read_to_string(&mut greeting).await?;
            Ok::<_, std::io::Error>(greeting)
        };

        match timeout(CONNECT_BACK_TIMEOUT, read_greeting).await {
            Ok(Ok(greeting)) if greeting == request.greeting => Ok(()),
            Ok(Ok(_)) => Err("a different machine responded".to_owned()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("timed out".to_owned()),
        }
    }
}

fn parse_name(name: &str) -> Result<NodeId, HttpResponse> {
    name.parse().map_err(|error| HttpResponse::bad_request(format!("`{name}`: {error}")))
}

fn no_key() -> HttpResponse {
    let message = "cannot invite a machine, because this cluster's gossip is not encrypted. \
                   Copy the configuration file instead, or first give all nodes a key with \
                   `ringrift-p2p keygen`";
    HttpResponse::error(StatusCode::CONFLICT, ErrorCode::NoKey, message)
}

/// Returns a 401 response. Its challenge uses a custom scheme, because the credential is the
/// request body.
pub(in crate::http) fn unauthorized(code: ErrorCode, message: impl Into<String>) -> HttpResponse {
    HttpResponse::error(StatusCode::UNAUTHORIZED, code, message)
        .with_header(header::WWW_AUTHENTICATE, HeaderValue::from_static("Ringrift-Join"))
}
