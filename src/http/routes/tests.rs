//! Checks every route and rejection against the API contract.

use super::*;
use crate::http::access::peer::Peer;
use crate::http::fixtures::{context, context_at, head, info_of};
use crate::telemetry::fixtures::{self, NOW, id};
use core::time::Duration;
use hyper::Method;
use ringrift_proto::node::status::{Health, Lease};
use ringrift_proto::node::status::{LastRefutation, LinkQuality, ReachabilityRow, Refutation};
use ringrift_proto::node::{Refused, Reply, Status};
use serde_json::Value;
use std::collections::BTreeSet;

fn addrs() -> ConnAddrs {
    let address = "127.0.0.1:8770".parse().unwrap();
    ConnAddrs { peer: address, local: address }
}

fn metrics_of(status: &Status) -> Metrics {
    Metrics::new(status.node, &fixtures::config(), None)
}

/// Returns the response to a GET request at `now`.
fn get_at(status: &Status, uri: &str, now: ringrift_proto::time::Instant) -> HttpResponse {
    let info = info_of(status);
    let parts = head(Method::GET, uri, &[]);
    match resolve(&parts, addrs(), &info) {
        Ok((_, Route::Get(page))) => {
            let caller = Caller::new(Peer::Tcp(addrs().peer), &parts, &info);
            let (context, metrics) = (&context_at(status, &info, now), &metrics_of(status));
            (page.respond)(&PageRequest { context, metrics, parts: &parts, addrs: addrs(), caller })
        }
        Ok(route) => panic!("{uri} resolved to {route:?}"),
        Err(response) => response,
    }
}

fn get(status: &Status, uri: &str) -> HttpResponse {
    get_at(status, uri, NOW)
}

fn json(response: &HttpResponse) -> Value {
    assert_eq!(response.headers[header::CONTENT_TYPE], "application/json");
    serde_json::from_str(&response.body).unwrap()
}

/// A script that sends `?node=$NODE` with the variable unset must get an error. Otherwise it would
/// drain whichever node received the request.
#[test]
fn invalid_target_node_is_400() {
    let target_of =
        |query: &str| target_node(&head(Method::POST, &format!("/election/drain{query}"), &[]).uri);
    assert_eq!(target_of("").unwrap(), None);
    assert_eq!(target_of("?node=b&x=1").unwrap(), Some(id("b")));
    for invalid_query in ["?node=", "?node=b:8770", "?x=1&node=a%20b"] {
        assert_eq!(
            target_of(invalid_query).unwrap_err().status,
            StatusCode::BAD_REQUEST,
            "{invalid_query}"
        );
    }
}

/// After a voter moves, clients must be given its new address, because another machine may have
/// taken over the previous one.
#[test]
fn moved_voter_reports_new_address() {
    let mut status = fixtures::follower();
    let leader = status.lease.map_or_else(|| id("nebius-backbone-1"), |_| status.node);
    let new_address = "10.9.9.9:8770".parse().unwrap();
    let moved = status.voter_set.voters().iter().map(|voter| ringrift_wire::Voter {
        address: if voter.id == leader { new_address } else { voter.address },
        ..*voter
    });
    status.voter_set =
        std::sync::Arc::new(ringrift_wire::VoterSet::new(status.voter_set.id, moved));
    status
        .members
        .iter_mut()
        .filter(|member| member.id == leader)
        .for_each(|member| member.address = Some(new_address));
    let body = json(&get(&status, "/leader"));
    assert_eq!(
        (&body["leader_id"], &body["address"]),
        (&leader.as_str().into(), &"10.9.9.9:8770".into())
    );
}

/// Returns whether `value` matches a type expression: `|` separates alternatives, `[id]` is a list
/// of node names, `{}` is an object and `=word` is a literal.
fn has_type(value: &Value, types: &str) -> bool {
    types.split('|').any(|kind| match kind {
        "str" => value.as_str().is_some_and(|text| !text.is_empty()),
        "text" => value.is_string(),
        "bool" => value.is_boolean(),
        "int" => value.is_u64() || value.is_i64(),
        "float" => value.is_f64(),
        "null" => value.is_null(),
        "{}" => value.is_object(),
        "[]" => value.is_array(),
        "[id]" => value.as_array().is_some_and(|ids| {
            ids.iter().all(|id| id.as_str().is_some_and(|id| id.parse::<NodeId>().is_ok()))
        }),
        word => value.as_str() == word.strip_prefix('=') && word.starts_with('='),
    })
}

/// Asserts that an object has exactly the `key type` pairs in `table`, in that order.
fn assert_schema(value: &Value, table: &str, path: &str) {
    let expected: Vec<(&str, &str)> =
        table.split(',').filter_map(|line| line.trim().split_once(' ')).collect();
    let object = value.as_object().unwrap_or_else(|| panic!("{path} is not an object: {value}"));
    let keys: Vec<&str> = object.keys().map(String::as_str).collect();
    assert_eq!(keys, expected.iter().map(|(key, _)| *key).collect::<Vec<_>>(), "{path}");
    for (key, types) in expected {
        assert!(
            has_type(&object[key], types.trim()),
            "{path}.{key} is not of type {types}: {}",
            object[key]
        );
    }
}

const ROLE: &str = "=leader|=follower|=candidate|=observer";
const STATE: &str = "=unknown|=alive|=suspect|=dead|=left";
const REACH: &str = "=self|=direct|=indirect|=unreachable";

#[test]
fn status_schema() {
    let schema = format!(
        "node_id str, role {ROLE}, is_leader bool, leader_id str|null, effective_leader_id str|null,
        term int, lease_ttl float, no_leader_reason str|null, leader_for_seconds float|null, leader_election_seconds float|null,
        no_leader_seconds float|null, next_leader {{}}|null, leader_last_seen_seconds float|null,
        alive_peers int, total_peers int, suspect_peers int, dead_peers int, voters {{}}, voter_node_ids [id], voter_quorum_size int,
        voters_alive int, voter_quorum_ok bool, voter_config_version int, voter_config_hash str,
        voter_config_mismatch [id], voter_health {{}}, leaders_reported [id], leaders_eligible [id],
        leader_consensus {{}}, leadership_consistency {{}}, self {{}}, peers {{}}, all_peers {{}},
        election_state =leading|=electing|=following|=waiting, election_count int,
        leader_changes int, version str, pid int, supervisor_pid int|null, work {{}}|null,
        uptime_seconds float, uptime float, timestamp str,
        cluster str, lease_length float, lease_mode =auto|=fixed, lease_reason str|null, leader_lost {{}}|null, drained bool, config_version {{}}, network {{}}, partition {{}}, vote_store {{}}, gossip {{}},
        admits_others bool, allow_public_plaintext bool, shadow {{}}|null, problems [],
        summary {{}}|null, verdicts {{}},
        lease_memory =short|=long, lease_memory_reason str, access {{}},
        work_queue_size int, active_jobs int, selfplay_jobs int, training_jobs int, local_selfplay_jobs int, swim_raft {{}}, gossip_metrics {{}}"
    );
    let voter = format!(
        "alive bool, is_self bool, address str, state {STATE}, priority int,
        last_seen_seconds float|null, rtt_ms float|null, voted_for str|null, term int|null,
        ineligible str|null, detail {REACH}, conflict str|null, address_refused str|null"
    );
    let node = format!(
        "node_id str, host str, port int, scheme =http, role {ROLE}, last_heartbeat float,
        leader_id str|null, leader_term int|null, has_gpu bool, gpu_name text,
        tailscale_ip str|null, version str|null, is_voter bool, status =alive|=dead"
    );
    let orchestrator_fields = "cpu_percent float, memory_percent float, disk_percent float, gpu_percent float, gpu_memory_percent float,
        selfplay_jobs int, training_jobs int, capabilities [], nat_blocked bool, retired bool, addresses [], alternate_ips []";
    let node = format!("{node}, {orchestrator_fields}");
    let peer = format!(
        "{node}, is_alive bool, alive bool, state {STATE}, leader_eligible bool,
        seconds_since_heartbeat float|null, rtt_ms float|null, incarnation int,
        conflict str|null"
    );
    let known_peer = format!(
        "node_id str, host str, port int, role {ROLE}, status =alive|=dead, state {STATE},
        is_alive bool, last_heartbeat float, last_seen_seconds float|null, capabilities [],
        load_score int"
    );
    for status in fixtures::all() {
        for uri in ["/status", "/status?alive_only=false"] {
            let body = json(&get(&status, uri));
            assert_schema(&body, &schema, "status");
            let voters = body["voters"].as_object().unwrap();
            assert_eq!(voters.keys().collect::<Vec<_>>(), fixtures::VOTERS);
            voters.values().for_each(|entry| assert_schema(entry, &voter, "voters"));
            assert_schema(&body["self"], &node, "self");
            let peers = body["peers"].as_object().unwrap();
            peers.values().for_each(|entry| assert_schema(entry, &peer, "peers"));
            let all = body["all_peers"].as_object().unwrap();
            assert_eq!(all.len(), status.members.len());
            all.values().for_each(|entry| assert_schema(entry, &known_peer, "all_peers"));
            let health = "voters_total int, voters_alive int, voters_offline [id], quorum_size int,
                quorum_ok bool, quorum_threatened bool, voter_status {}";
            assert_schema(&body["voter_health"], health, "voter_health");
            for entry in body["voter_health"]["voter_status"].as_object().unwrap().values() {
                assert_schema(entry, &format!("alive bool, detail {REACH}"), "voter_status");
            }
            let consensus = "consensus_leader str|null, leader_agreement int, total_voters int";
            assert_schema(&body["leader_consensus"], consensus, "leader_consensus");
            let consistency =
                format!("role {ROLE}, leader_id str|null, node_id str, is_consistent bool");
            assert_schema(&body["leadership_consistency"], &consistency, "leadership_consistency");
            assert_schema(&body["config_version"], "hash str, path str|null", "config_version");
            assert_schema(&body["network"], "advertise_host str, advertise_port int", "network");
            let partition = "partition_status =none|=minority|=isolated, health_ratio float";
            assert_schema(&body["partition"], partition, "partition");
            assert_schema(&body["vote_store"], "works bool, problem str|null", "vote_store");
            assert_eq!(body["voter_config_hash"].as_str().map(str::len), Some(16));
            assert_eq!(body["timestamp"], "2025-12-06T05:50:00.250Z");
        }
    }
}

#[test]
fn election_status_schema() {
    let schema = format!(
        "node_id str, role {ROLE}, leader_id str|null, no_leader_reason str|null, term int,
        voted_for str|null, voters [id], candidates [id], quorum_size int, voters_alive int,
        quorum_ok bool, election_in_progress bool, lease {{}}, promise {{}}, priority [],
        preemption {{}}|null, why {{}}, cooldown_seconds float, drained bool, last_elections []"
    );
    for status in fixtures::all() {
        let body = json(&get(&status, "/election/status"));
        assert_schema(&body, &schema, "election");
        let lease = "holder str|null, ttl_seconds float, renewed_seconds_ago float|null";
        assert_schema(&body["lease"], lease, "lease");
        assert_schema(&body["promise"], "to str|null, expires_in_seconds float", "promise");
        let ranking = body["priority"].as_array().unwrap();
        for (entry, rank) in ranking.iter().zip(1..) {
            let table = "node_id str, rank int, stability int, centrality int, gpu bool,
                configured int, ineligible str|null, last bool, said {}|null";
            assert_schema(entry, table, "priority");
            assert_eq!(entry["rank"], rank);
        }
        assert_eq!(ranking.len(), 5);
        let last_election = &body["last_elections"][0];
        let table =
            "term int, cause str, why str, winner str|null, started_at str, duration_seconds float,
            ended {}|null, votes {}";
        assert_schema(last_election, table, "last_elections");
        assert_eq!(last_election["votes"]["nebius-h100-3"], "refused");
        assert_eq!(last_election["started_at"], "2025-12-06T05:47:40.250Z");
    }
}

#[test]
fn health_schema() {
    let schema = format!(
        "status =healthy, healthy bool, node_id str, role {ROLE}, leader_id str|null,
        leader_last_seen_seconds float|null, active_peers int, total_peers int,
        uptime_seconds float, timestamp str, disk_percent float|null, memory_percent float|null,
        cpu_percent float|null,
        gpu_percent float, selfplay_jobs int, training_jobs int"
    );
    for status in fixtures::all() {
        let response = get(&status, "/health");
        assert_eq!(response.status, StatusCode::OK);
        assert_schema(&json(&response), &schema, "health");
    }
}

#[test]
fn members_schema() {
    let table = format!(
        "node_id str, is_self bool, state {STATE}, since_seconds float, boot_sequence int|null,
        incarnation int, address str|null, via =udp|=tcp|null, rtt_ms float|null, packet_loss_rate float,
        last_seen_seconds float|null, suspected_by [id], suspicion {{}}|null,
        declared_dead_by str|null, last_refutation {{}}|null, held_off bool, held_off_seconds_left float|null, probes {{}}|null,
        conflict str|null, address_refused str|null, labels {{}}"
    );
    for status in fixtures::all() {
        let body = json(&get(&status, "/members"));
        let members = body["members"].as_array().unwrap();
        assert_eq!(members.len(), status.members.len() + 1);
        assert_eq!(members[0]["node_id"], status.node.as_str());
        members.iter().for_each(|member| assert_schema(member, &table, "members"));
    }
    let body = json(&get(&fixtures::no_leader(), "/members"));
    let suspect =
        body["members"].as_array().unwrap().iter().find(|member| member["state"] == "suspect");
    assert_eq!(suspect.unwrap()["suspected_by"][0], "nebius-h100-3");
}

#[test]
fn members_reports_suspicion_and_refutation() {
    let mut status = fixtures::follower();
    let [a, b] = ["hetzner-cpu1", "hetzner-cpu2"].map(|name| name.parse().unwrap());
    let accusations = &mut status.members[0].accusations;
    accusations.accusers = vec![(a, status.taken_at), (b, status.taken_at)];
    let (at, how, accusers) = (status.taken_at, Refutation::Incarnation, vec![b]);
    accusations.refuted = Some(LastRefutation { at, how, accusers });
    accusations.suppressed_until = Some(NOW + Duration::from_secs(8));
    let link = LinkQuality { round_trip: Duration::from_millis(2), loss: 50 };
    let hears = vec![(a, Some(link)), (b, None)];
    status.reachability = vec![ReachabilityRow {
        reporter: status.node,
        received_at: status.taken_at,
        stable_since: status.taken_at,
        links: hears,
    }];
    let body = json(&get(&status, "/members"));
    let member = &body["members"][1];
    assert_eq!(member["suspicion"]["by"], a.as_str());
    assert_eq!(member["suspicion"]["confirmed_by"][0]["by"], b.as_str());
    assert_eq!(member["last_refutation"]["how"], "incarnation");
    assert_eq!(member["last_refutation"]["accused_by"][0], b.as_str());
    assert_eq!(member["held_off"], true);
    assert_eq!(member["held_off_seconds_left"], 8.0);
    let hears = &body["voter_reachability"][status.node.as_str()]["hears"];
    assert_eq!(hears[a.as_str()]["rtt_ms_below"], 2.0);
    assert!(hears[b.as_str()].is_null());
}

#[test]
fn all_routes_report_leadership_until_lease_expires() {
    let status = fixtures::leader();
    let expires_at = status.lease.map(|lease| lease.ends_at).unwrap();
    for (now, is_leader) in
        [(NOW, true), (expires_at - Duration::from_nanos(1), true), (expires_at, false)]
    {
        let body = json(&get_at(&status, "/status", now));
        assert_eq!(body["is_leader"], is_leader);
        assert_eq!(body["role"] == "leader", is_leader);
        assert_eq!(body["self"]["role"] == "leader", is_leader);
        assert_eq!(body["leader_id"] == body["node_id"], is_leader);
        assert_eq!(body["no_leader_reason"].is_null(), is_leader);
        let consistency = &body["leadership_consistency"];
        assert_eq!(consistency["role"] == "leader", is_leader);
        assert_eq!(consistency["leader_id"] == consistency["node_id"], is_leader);
        let election = json(&get_at(&status, "/election/status", now));
        assert_eq!(election["lease"]["holder"] == body["node_id"], is_leader);
        let leader = get_at(&status, "/leader", now);
        assert_eq!(leader.status == StatusCode::OK, is_leader);
        assert_eq!(get_at(&status, "/ready", now).status == StatusCode::OK, is_leader);
    }
}

#[test]
fn leader_probe_succeeds_only_on_leader() {
    let response = get(&fixtures::leader(), "/leader");
    assert_eq!(response.status, StatusCode::OK);
    assert_eq!(response.headers["x-leader-term"], "7");
    assert_eq!(response.headers["x-lease-remaining-ms"], "50000");
    let body = json(&response);
    let table = "leader_id =nebius-backbone-1, address =100.64.0.1:8770, term int, lease_ttl float";
    assert_schema(&body, table, "leader");
    for (status, code) in [
        (fixtures::expired(), "NO_LEADER"),
        (fixtures::follower(), "NOT_LEADER"),
        (fixtures::no_leader(), "NO_LEADER"),
        (fixtures::observer(), "NOT_LEADER"),
    ] {
        let response = get(&status, "/leader");
        assert_eq!(response.status, StatusCode::SERVICE_UNAVAILABLE);
        assert!(!response.headers.contains_key("x-leader-term"));
        let body = json(&response);
        assert_eq!(body["error_code"], code);
        assert_eq!(body["lease_ttl"], 0.0);
        let is_leader_known = code == "NOT_LEADER";
        assert_eq!(body["leader_id"] == "nebius-backbone-1", is_leader_known);
        assert_eq!(body["address"] == "100.64.0.1:8770", is_leader_known);
        let header = response.headers.get("x-leader-address").map(|value| value.as_bytes());
        assert_eq!(header, is_leader_known.then_some(&b"100.64.0.1:8770"[..]));
        let header = response.headers.get("x-leader-id").map(|value| value.as_bytes());
        assert_eq!(header, is_leader_known.then_some(&b"nebius-backbone-1"[..]));
    }
}

/// A leader that campaigns for a higher term keeps its current fencing token until it wins.
/// Otherwise two nodes would share a token if another candidate won that term.
#[test]
fn campaigning_leader_keeps_fencing_token() {
    let mut status = fixtures::leader();
    status.term = 8;
    let response = get(&status, "/leader");
    assert_eq!(response.headers["x-leader-term"], "7");
    assert_eq!(json(&response)["term"], 7);
    // The same holds for the leader's term as reported by a follower.
    let mut status = fixtures::follower();
    status.term = 8;
    assert_eq!(json(&get(&status, "/leader"))["term"], 7);
}

#[test]
fn follower_forgets_expired_leader() {
    let status = fixtures::follower();
    let expires_at = status.follows.map(|leader| leader.valid_until()).unwrap();
    let before = json(&get_at(&status, "/status", expires_at - Duration::from_nanos(1)));
    assert_eq!(before["leader_id"], "nebius-backbone-1");
    assert_eq!(before["lease_ttl"], 0.0);
    let after = json(&get_at(&status, "/status", expires_at));
    assert!(after["leader_id"].is_null() && after["effective_leader_id"].is_null());
    assert_eq!(after["no_leader_reason"], status.no_leader_reason);
    assert_eq!(after["leader_consensus"]["leader_agreement"], 4);
}

#[test]
fn expired_promise_is_hidden() {
    let status = fixtures::follower();
    let expires_at = status.promise.map(|promise| promise.until).unwrap();
    let promise = |now| json(&get_at(&status, "/election/status", now))["promise"].clone();
    assert_eq!(promise(NOW)["to"], "nebius-backbone-1");
    assert_eq!(promise(NOW)["expires_in_seconds"], 55.0);
    assert!(promise(expires_at)["to"].is_null());
    assert_eq!(promise(expires_at)["expires_in_seconds"], 0.0);
}

#[test]
fn healthy_cluster_counts() {
    let body = json(&get(&fixtures::follower(), "/status"));
    assert_eq!(body["alive_peers"], 4);
    assert_eq!(body["voters_alive"], 5);
    let alive = body["voters"].as_object().unwrap().values().filter(|voter| voter["alive"] == true);
    assert_eq!(alive.count(), 5);
    assert_eq!(body["leader_consensus"]["leader_agreement"], 5);
    assert_eq!(body["peers"]["hetzner-cpu1"]["rtt_ms"], 1.5);
    assert_eq!(body["peers"]["hetzner-cpu1"]["last_heartbeat"], 1_765_000_199.25);
}

#[test]
fn alive_only_filters_peers() {
    let status = fixtures::no_leader();
    let peers = |uri: &str| json(&get(&status, uri))["peers"].as_object().unwrap().len();
    for uri in ["/status", "/status?alive_only=true", "/status?x=1&alive_only=1"] {
        assert_eq!(peers(uri), 3, "{uri}");
    }
    for uri in ["/status?alive_only=false", "/status?alive_only=False", "/status?alive_only=0"] {
        assert_eq!(peers(uri), 5, "{uri}");
    }
    let response = get(&status, "/status?alive_only=maybe");
    assert_eq!(response.status, StatusCode::BAD_REQUEST);
}

#[test]
fn voter_reachability_detail() {
    let mut status = fixtures::no_leader();
    for member in &mut status.members {
        if member.id == id("hetzner-cpu2") {
            member.last_heard = Some(NOW - Duration::from_secs(61));
        }
    }
    let body = json(&get(&status, "/status"));
    for (voter, detail) in [
        ("hetzner-cpu1", "self"),
        ("hetzner-cpu2", "indirect"),
        ("vultr-a100-20gb", "direct"),
        ("nebius-backbone-1", "unreachable"),
        ("nebius-h100-3", "unreachable"),
    ] {
        assert_eq!(body["voters"][voter]["detail"], detail, "{voter}");
        assert_eq!(body["voter_health"]["voter_status"][voter]["detail"], detail, "{voter}");
    }
    let offline = &body["voter_health"]["voters_offline"];
    assert_eq!(offline, &serde_json::json!(["nebius-backbone-1", "nebius-h100-3"]));
}

#[test]
fn leaders_eligible_excludes_dead_leader() {
    let mut status = fixtures::follower();
    let lists = |status: &Status| {
        let body = json(&get(status, "/status"));
        (body["leaders_reported"].clone(), body["leaders_eligible"].clone())
    };
    let only_leader = serde_json::json!(["nebius-backbone-1"]);
    assert_eq!(lists(&status), (only_leader.clone(), only_leader.clone()));
    for member in &mut status.members {
        if member.id == id("nebius-backbone-1") {
            member.health = Health::Dead;
        }
    }
    assert_eq!(lists(&status), (only_leader, serde_json::json!([])));
}

#[test]
fn ready_reports_no_leader_reason() {
    assert_eq!(get(&fixtures::follower(), "/ready").status, StatusCode::OK);
    let status = fixtures::no_leader();
    let response = get(&status, "/ready");
    assert_eq!(response.status, StatusCode::SERVICE_UNAVAILABLE);
    let body = json(&response);
    assert_eq!(
        (&body["error"], &body["error_code"]),
        (&status.no_leader_reason.into(), &"NO_LEADER".into())
    );
}

#[test]
fn both_paths_serve_metrics() {
    let status = fixtures::leader();
    for uri in ["/metrics", "/metrics/prometheus"] {
        let response = get(&status, uri);
        assert!(response.body.contains("\nringrift_p2p_is_leader 1\n"), "{uri}");
        assert_eq!(response.headers[header::CONTENT_TYPE], metrics::CONTENT_TYPE);
    }
}

/// Resolves a request from a loopback peer.
fn resolve_local(method: Method, uri: &str) -> Result<Route, HttpResponse> {
    let info = info_of(&fixtures::leader());
    resolve(&head(method, uri, &[("host", "localhost:8770")]), addrs(), &info)
        .map(|(_, route)| route)
}

#[test]
fn unknown_path_is_404() {
    for uri in ["//", "/nope", "/status/", "/Status", "/election", "/leader/x", "//health"] {
        for method in [Method::GET, Method::POST, Method::OPTIONS] {
            let response = resolve_local(method, uri).unwrap_err();
            assert_eq!(response.status, StatusCode::NOT_FOUND, "{uri}");
            assert_eq!(json(&response)["error_code"], "NOT_FOUND");
        }
    }
}

#[test]
fn wrong_method_is_405_with_allow() {
    let paths_for = |expected_method| -> BTreeSet<&str> {
        routes().filter(|(method, _)| *method == expected_method).map(|(_, path)| path).collect()
    };
    let (get_paths, post_paths) = (paths_for("GET"), paths_for("POST"));
    for uri in &get_paths | &post_paths {
        let allowed = match (get_paths.contains(uri), post_paths.contains(uri)) {
            _ if ["/health", "/ready", "/leader", "/locks/NAME/leader"].contains(&uri) => {
                "GET, HEAD, OPTIONS"
            }
            (true, true) => "GET, HEAD, POST",
            (true, false) => "GET, HEAD",
            (false, _) => "POST",
        };
        for method in ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "TRACE"] {
            let resolved = resolve_local(method.parse().unwrap(), uri);
            if allowed.split(", ").any(|allowed| allowed == method) {
                let is_post = matches!(resolved, Ok(Route::Post(_)));
                assert_eq!(is_post, method == "POST", "{uri}");
                continue;
            }
            let response = resolved.unwrap_err();
            assert_eq!(response.status, StatusCode::METHOD_NOT_ALLOWED, "{method} {uri}");
            assert_eq!(response.headers[header::ALLOW], allowed, "{uri}");
            assert_eq!(json(&response)["error_code"], "METHOD_NOT_ALLOWED");
        }
    }
}

#[test]
fn foreign_page_may_get_but_not_post() {
    let info = info_of(&fixtures::leader());
    let addrs = ConnAddrs { peer: "203.0.113.9:1".parse().unwrap(), ..addrs() };
    let headers = [("host", "evil.example"), ("origin", "http://evil.example")];
    assert!(resolve(&head(Method::GET, "/status", &headers), addrs, &info).is_ok());
    let response = resolve(&head(Method::POST, "/election/trigger", &headers), addrs, &info);
    assert_eq!(response.unwrap_err().status, StatusCode::FORBIDDEN);
}

#[test]
fn candidate_with_lease_reports_leader_role() {
    let mut status = fixtures::no_leader();
    status.lease =
        Some(Lease { term: 7, since: NOW, ends_at: NOW + Duration::from_secs(1), renewed_at: NOW });
    let body = json(&get(&status, "/status"));
    assert_eq!((&body["role"], &body["is_leader"]), (&"leader".into(), &true.into()));
    assert!(context(&status, &info_of(&status)).no_leader_reason().is_none());
}

#[test]
fn reports_name_conflict_and_refused_address() {
    let mut status = fixtures::follower();
    let voter = status.members.iter_mut().find(|member| member.id == id("hetzner-cpu1"));
    let member = voter.unwrap();
    member.duplicate = "10.9.9.9:8770".parse().ok();
    let loopback = "127.0.0.1:8770".parse().unwrap();
    member.unroutable_address = Some((loopback, ringrift_proto::membership::Unroutable::Loopback));
    member.address = None;
    let voter = &json(&get(&status, "/status"))["voters"]["hetzner-cpu1"];
    assert!(voter["conflict"].as_str().unwrap().contains("10.9.9.9:8770"));
    assert!(voter["address_refused"].as_str().unwrap().contains("127.0.0.1:8770"));
    // Until the address is resolved, the configured host is shown, never this node's own address.
    assert_eq!(voter["address"], json(&get(&status, "/status"))["peers"]["hetzner-cpu1"]["host"]);
}

/// Service discovery must list dead nodes too, or Prometheus would drop them along with their
/// alerts.
#[test]
fn discovery_lists_every_node() {
    for status in fixtures::all() {
        let body = json(&get(&status, "/sd"));
        let groups = body.as_array().unwrap();
        assert_eq!(groups.len(), status.members.len() + 1);
        for group in groups {
            let target = group["targets"][0].as_str().unwrap();
            assert!(target.ends_with(":8770"), "{target}");
            assert!(group["labels"]["node"].as_str().is_some());
        }
    }
}

#[test]
fn orchestrator_routes() {
    let status = fixtures::leader();
    let body = json(&get(&status, "/api/cluster/status"));
    assert_eq!((&body["success"], &body["leader_id"]), (&true.into(), &fixtures::VOTERS[0].into()));
    assert_eq!(body["peer_count"], status.members.len());
    for (path, command) in orchestrator::GONE {
        let response = orchestrator::gone(path).unwrap();
        assert_eq!(response.status, StatusCode::GONE);
        assert!(response.body.contains(command));
    }
}

#[test]
fn refusal_says_whether_the_command_has_partly_taken_effect() {
    let status = fixtures::leader();
    let info = info_of(&status);
    for (refusal, started) in [
        (Refused::DrainInProgress, Some(false)),
        (Refused::DrainNotWritten, Some(true)),
        (Refused::DrainUnconfirmed, None),
    ] {
        let response = operator::response(&Reply::Refused(refusal), &context(&status, &info));
        assert_eq!(response.status, StatusCode::CONFLICT);
        assert_eq!(json(&response)["started"].as_bool(), started, "{}", response.body);
    }
}
