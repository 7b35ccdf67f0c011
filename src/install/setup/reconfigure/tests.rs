use core::net::IpAddr;
use core::time::Duration;
use ringrift_client::api::{KnownPeer, VoterInfo};

use super::super::fixtures::{
    BROKEN_HOOK, FOREIGN_IP, Fixture, OWN_IP, admission, assert_fails, id, no_options,
};
use super::super::keygen;
use super::super::options::SetupOptions;
use super::*;
use crate::config::member_options::MemberOptions;
use crate::exit::Exit;
use crate::peer::invitation::Secret;

/// A configured machine, and the status of its node if that is running.
struct Machine {
    fixture: Fixture,
    name: NodeId,
    running: Option<StatusResponse>,
}

impl Machine {
    /// Creates a machine in the cluster that `a` has bootstrapped, as `setup` leaves it.
    fn managed(local: &LocalNode) -> Self {
        let fixture = Fixture::new();
        let layout = &fixture.layout;
        let address = SocketAddr::new(OWN_IP, DEFAULT_PORT);
        fixture.install(
            &layout.config,
            &for_bootstrap_node(id("a"), address, &layout.key_file, None, 5),
        );
        fixture.install(&layout.key_file, &keygen::run().unwrap());
        fixture.install(&LocalNode::path(&layout.config), &local.to_json());
        Self { fixture, name: local.name, running: None }
    }

    /// Creates the voter `a` with a hand-written configuration.
    fn unmanaged() -> Self {
        let fixture = Fixture::new();
        fs::write(&fixture.layout.config, "voters: [a]\nhosts: {a: 127.0.0.1}\n").unwrap();
        Self { fixture, name: id("a"), running: None }
    }

    fn running(mut self, voters: &[&str], peers: &[&str]) -> Self {
        let mut status = StatusResponse::default();
        for &voter in voters {
            let info = VoterInfo { is_self: voter == self.name.as_str(), ..VoterInfo::default() };
            status.voters.insert(voter.to_owned(), info);
        }
        for &peer in peers {
            status.all_peers.insert(peer.to_owned(), KnownPeer::default());
        }
        self.running = Some(status);
        self
    }

    fn append_to_config(&self, text: &str) {
        fs::write(&self.fixture.layout.config, self.config_text() + text).unwrap();
    }

    fn config_text(&self) -> String {
        fs::read_to_string(&self.fixture.layout.config).unwrap()
    }

    /// Returns a valid token from `a`. Its address is configured, so the planner does not query it.
    fn token(&self) -> Invitation {
        token(OWN_IP, &fs::read_to_string(&self.fixture.layout.key_file).unwrap())
    }

    /// Chooses the procedure, and passes it to `then`.
    fn choose<T>(
        &self,
        options: &SetupOptions,
        token: Option<&Invitation>,
        then: impl FnOnce(Procedure<'_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.fixture.plan(options, |context| {
            // `inspect` would query whichever node runs on this host.
            let machine = ExistingMachine {
                context,
                config: config::load(&context.layout.config)?.config,
                name: self.name,
                is_unnamed: false,
                running: self.running.clone(),
            };
            then(machine.choose_procedure(token)?)
        })
    }

    /// Plans a `setup` without a token.
    fn plan(&self, options: &SetupOptions) -> Result<Plan, Failure> {
        self.choose(options, None, |procedure| match procedure {
            Procedure::Update(update) => update.plan(update.local_node()?),
            Procedure::Keep(keep) => keep.plan(),
            _ => panic!("cannot join without a token"),
        })
    }

    /// Plans a `setup` with a token, as if the cluster had admitted the machine. Also returns the
    /// address that it has requested.
    fn rejoin(&self, options: &SetupOptions) -> Result<(Plan, Option<IpAddr>), Failure> {
        self.choose(options, Some(&self.token()), |procedure| {
            let Procedure::Rejoin(rejoin) = procedure else { panic!("should rejoin") };
            let plan = rejoin.plan(admission(rejoin.request.name, ""))?;
            let preview = rejoin.preview();
            assert_eq!((preview.name, preview.replaces), (plan.name, plan.replaces));
            Ok((plan, rejoin.request.address))
        })
    }
}

fn token(inviter: IpAddr, keys: &str) -> Invitation {
    let secret = Secret::new(&parse_keys(keys)[0], SystemTime::now(), Duration::from_secs(600));
    Invitation { nodes: vec![inviter.to_string()], secret }
}

/// Returns settings that were saved on this machine.
fn own(name: &str) -> LocalNode {
    LocalNode { hostname: machine::hostname(), ..LocalNode::new(id(name), OWN_IP) }
}

/// Returns settings that were saved on another machine.
fn cloned(name: &str) -> LocalNode {
    LocalNode { hostname: "another host".to_owned(), ..LocalNode::new(id(name), FOREIGN_IP) }
}

fn named(name: &str) -> SetupOptions {
    SetupOptions { node: Some(name.to_owned()), ..no_options() }
}

fn witness(witness: bool) -> SetupOptions {
    SetupOptions { witness: Some(witness), ..no_options() }
}

fn replacing(name: &str) -> SetupOptions {
    SetupOptions { replace: Some(id(name)), ..no_options() }
}

#[test]
fn second_run_has_no_steps() {
    for local in [own("a"), LocalNode { witness: true, ..own("b") }] {
        assert!(Machine::managed(&local).plan(&no_options()).unwrap().steps.is_empty());
    }
}

#[test]
fn voter_count_can_be_repeated_but_not_changed() {
    let machine = Machine::managed(&own("a"));
    let voters = |count| SetupOptions { voters: Some(count), ..no_options() };
    assert!(machine.plan(&voters(5)).unwrap().steps.is_empty());
    assert_fails(machine.plan(&voters(7)), Exit::Refused, "voter_count: 7");
    assert_fails(machine.plan(&voters(3)), Exit::Refused, "voters remove");

    let with_zone = machine.config_text() + "hosts.b: {address: 10.0.0.2, zone: east}\n";
    machine.fixture.install(&machine.fixture.layout.config, &with_zone);
    assert_fails(machine.plan(&voters(7)), Exit::Refused, "voters add");
}

#[test]
fn renamed_first_machine_keeps_its_voter_count() {
    let machine = Machine::managed(&own("a"));
    machine.fixture.apply(machine.plan(&named("b")).unwrap());
    let config = config::parse(&machine.config_text()).unwrap().config;
    assert_eq!(config.voters, [id("b")]);
    assert_eq!(config.election.voter_count, 5);
}

#[test]
fn token_alone_does_not_rejoin() {
    let machine = Machine::managed(&own("b"));
    let is_update = machine.choose(&named("b"), Some(&machine.token()), |procedure| {
        Ok(matches!(procedure, Procedure::Update(_)))
    });
    assert_eq!(is_update, Ok(true));
}

#[test]
fn token_with_another_key_is_refused() {
    let machine = Machine::managed(&own("b"));
    let keys = keygen::run().unwrap();
    for (inviter, text) in [(OWN_IP, "mistyped or has expired"), (FOREIGN_IP, "another cluster")] {
        let result = machine.choose(&no_options(), Some(&token(inviter, &keys)), |_| Ok(()));
        assert_fails(result, Exit::Refused, text);
    }
}

#[test]
fn renamed_machine_replaces_itself_and_stays_a_witness() {
    let machine = Machine::managed(&LocalNode { witness: true, ..own("b") });
    let (plan, address) = machine.rejoin(&named("c")).unwrap();
    assert_eq!((plan.replaces, address), (Some(id("b")), Some(OWN_IP)));
    assert_eq!(machine.fixture.apply(plan), ["mark c to replace b", "replace node.json"]);
    assert_eq!(machine.fixture.saved_node(), LocalNode { witness: true, ..own("c") });
}

#[test]
fn clone_inherits_neither_address_nor_witness_role() {
    let machine = Machine::managed(&LocalNode { witness: true, ..cloned("b") });
    let (plan, address) = machine.rejoin(&named("c")).unwrap();
    assert_eq!((plan.replaces, address), (None, None));
    assert_eq!(machine.fixture.apply(plan), ["replace node.json"]);
    assert_eq!(machine.fixture.saved_node(), own("c"));
}

#[test]
fn possible_clone_needs_a_token_and_a_name() {
    let machine = Machine::managed(&cloned("a"));
    assert_fails(machine.plan(&no_options()), Exit::Refused, "If this is a clone");
    assert_fails(machine.plan(&named("c")), Exit::Refused, "If this is a clone");
    assert_fails(machine.rejoin(&no_options()), Exit::Refused, "If this is a clone");
    assert_eq!(machine.choose(&named("a"), None, |_| Ok(())), Ok(()));
}

#[test]
fn broken_hook_is_refused_before_the_service_would_stop() {
    let machine = Machine::managed(&own("b"));
    machine.append_to_config(BROKEN_HOOK);
    let result = machine.choose(&named("c"), Some(&machine.token()), |_| Ok(()));
    assert_fails(result, Exit::Refused, "/nonexistent/hook");
    assert!(machine.rejoin(&SetupOptions { witness: Some(true), ..named("c") }).is_ok());
}

#[test]
fn lone_node_is_renamed_by_starting_over() {
    let machine = Machine::managed(&own("a"));
    for (name, expected) in [("a", false), ("c", true)] {
        let starts_over = machine.choose(&named(name), None, |procedure| {
            Ok(matches!(procedure, Procedure::Update(update) if update.starts_over()))
        });
        assert_eq!(starts_over, Ok(expected));
    }
    assert_eq!(
        machine.fixture.apply(machine.plan(&named("c")).unwrap()),
        ["mark c to bootstrap a cluster", "replace node.json", "replace distributed_hosts.yaml"]
    );
    assert!(machine.config_text().contains("voters: [c]"));
}

#[test]
fn shared_or_edited_configuration_prevents_starting_over() {
    let has_peers = Machine::managed(&own("a")).running(&["a"], &["b"]);
    let has_joined = Machine::managed(&own("b"));
    let is_edited = Machine::managed(&own("a"));
    is_edited.append_to_config("# Edited.\n");
    for machine in [has_peers, has_joined, is_edited] {
        assert_fails(machine.plan(&named("c")), Exit::Refused, "To rename it");
    }
}

#[test]
fn new_address_rewrites_only_an_unshared_configuration() {
    let options = SetupOptions { address: Some(FOREIGN_IP), ..no_options() };
    let alone = Machine::managed(&own("a"));
    let steps = alone.fixture.apply(alone.plan(&options).unwrap());
    assert_eq!(steps, ["replace node.json", "replace distributed_hosts.yaml"]);
    assert!(alone.config_text().contains(&FOREIGN_IP.to_string()));

    let shared = Machine::managed(&own("a")).running(&["a"], &["b"]);
    assert_eq!(shared.fixture.apply(shared.plan(&options).unwrap()), ["replace node.json"]);
    let expected =
        LocalNode { address: FOREIGN_IP, nat: true, former_addresses: vec![OWN_IP], ..own("a") };
    assert_eq!(shared.fixture.saved_node(), expected);
}

#[test]
fn witness_needs_another_voter_that_can_lead() {
    let mut machine = Machine::managed(&own("a"));
    assert_fails(machine.plan(&witness(true)), Exit::Refused, "no other voter can lead");

    machine = machine.running(&["a", "b"], &["b"]);
    let plan = machine.plan(&witness(true)).unwrap();
    machine.running.as_mut().unwrap().voters["b"].ineligible = Some("never_leads".to_owned());
    assert_fails(machine.plan(&witness(true)), Exit::Refused, "no other voter can lead");

    machine.fixture.apply(plan);
    assert!(machine.fixture.saved_node().witness);
}

#[test]
fn programs_are_checked_when_a_witness_may_lead_again() {
    let machine = Machine::managed(&LocalNode { witness: true, ..own("b") });
    machine.append_to_config(BROKEN_HOOK);
    assert_fails(machine.plan(&witness(false)), Exit::Refused, "/nonexistent/hook");

    let plan = machine.plan(&SetupOptions { non_voting: Some(true), ..witness(false) });
    machine.fixture.apply(plan.unwrap());
    assert!(!machine.fixture.saved_node().witness);
}

#[test]
fn voter_refuses_non_voting_unless_the_option_was_saved() {
    let options = SetupOptions { non_voting: Some(true), ..no_options() };
    for machine in [Machine::managed(&own("a")), Machine::unmanaged()] {
        assert_fails(machine.plan(&options), Exit::Refused, "a is a voter");
        let saved = MemberOptions { non_voting: true, ..MemberOptions::default() };
        fs::write(MemberOptions::path(&machine.fixture.layout.config), saved.to_json()).unwrap();
        assert!(machine.plan(&no_options()).is_ok());
    }
}

#[test]
fn clone_of_a_voter_can_be_non_voting_but_the_renamed_voter_cannot() {
    let options = SetupOptions { non_voting: Some(true), ..named("c") };
    assert!(Machine::managed(&cloned("a")).rejoin(&options).is_ok());
    assert_fails(Machine::managed(&own("a")).rejoin(&options), Exit::Refused, "a is a voter");
}

#[test]
fn only_a_running_observer_replaces_a_voter() {
    let machine = Machine::managed(&own("b"));
    assert_fails(machine.plan(&replacing("a")), Exit::Refused, "only while its node is running");
    let start = format!("`{} run`", machine.fixture.layout.command());
    assert_fails(machine.plan(&replacing("a")), Exit::Refused, &start);
    let machine = machine.running(&["a", "b"], &["a"]);
    assert_fails(machine.plan(&replacing("a")), Exit::Refused, "already a voter");
    let machine = machine.running(&["a"], &["a"]);
    assert_eq!(machine.plan(&replacing("a")).unwrap().replaces, Some(id("a")));
}

#[test]
fn repeated_replacement_is_skipped() {
    let machine = Machine::managed(&own("b")).running(&["b"], &[]);
    let replacement = machine.choose(&replacing("a"), None, |procedure| match procedure {
        Procedure::Update(update) => Ok(update.replacement),
        _ => panic!("should update"),
    });
    assert_eq!(replacement, Ok(Replacement::NotAMember(id("a"))));
    assert_eq!(machine.plan(&replacing("a")).unwrap().replaces, None);
}

#[test]
fn hand_written_configuration_is_never_edited() {
    let machine = Machine::unmanaged();
    for (options, key) in [
        (named("c"), "`hosts`"),
        (SetupOptions { address: Some(FOREIGN_IP), ..no_options() }, "`hosts.a.address`"),
        (witness(false), "`hosts.a.priority`"),
    ] {
        assert_fails(machine.plan(&options), Exit::Refused, key);
    }
    let proxy = Some("socks5://localhost:1055".to_owned());
    let plan = machine.plan(&SetupOptions { address: Some(OWN_IP), proxy, ..named("a") }).unwrap();
    assert!(plan.steps.is_empty());
    assert!(plan.notes.contains("The proxy is not saved"));
}
