//! Startup checks shared by `run`, which exits if one fails, and `check`, which reports them in
//! advance.

use core::net::IpAddr;
use ringrift_wire::{NodeId, VoterSet};
use std::os::unix::fs::MetadataExt as _;

use crate::config::local_addrs::machine_has;
use crate::config::member_options::MemberOptions;
use crate::config::name_owner::NameOwner;
use crate::config::{self, Bind, Config, Env, Host, in_tailscale_range, token};
use crate::driver::key_reload::read_keyring;
use crate::store;
use crate::system::accounts::{LocalAccounts, find_user};
use crate::terminal::text::shell_quoted;

const REVERT_HINT: &str = ". If `systemctl revert` has deleted the saved user and command, restore \
    them with `sudo ringrift-p2p setup --user NAME -- COMMAND`";

/// Returns every error that would prevent node `me` from starting on this machine. With `None`,
/// checks for any node of the configuration.
pub fn startup_errors(config: &Config, me: Option<NodeId>, env: &Env) -> Vec<String> {
    let mut errors = Vec::new();
    if me.is_none_or(|me| needs_programs_to_start(config, me)) {
        errors.extend(program_errors(config, env));
    }
    if let Some(me) = me {
        errors.extend(clone_error(config, me));
    }

    if let Err(error) = MemberOptions::load(config.path.as_deref()) {
        errors.push(error.to_string());
    }
    if let Err(error) = read_keyring(&config.gossip) {
        let mut text = error.to_string();
        if error.depends_on_user() {
            text.extend(chown_hint(config));
            if may_have_lost_its_user(config) {
                text += REVERT_HINT;
            }
        }
        errors.push(text);
    }
    if let Err(error) = token::find(env) {
        errors.push(error.to_string());
    }
    if let Err(error) = token::find_read_token(env) {
        errors.push(error);
    }
    errors
}

/// Returns the remedy for a key file that this user cannot read because root owns it, as after
/// `sudo cp`.
fn chown_hint(config: &Config) -> Option<String> {
    let path = config.gossip.key_file.as_ref()?;
    let own_uid = rustix::process::geteuid();
    if own_uid.is_root() || path.metadata().ok()?.uid() != 0 {
        return None;
    }

    let uid = own_uid.as_raw().to_string();
    let user = find_user(&uid).map_or(uid, |user| user.name);
    Some(format!(
        ". It belongs to root: if the node runs as {user}, run `sudo chown {} {}`",
        shell_quoted(&user),
        shell_quoted(&path.to_string_lossy())
    ))
}

/// Returns an error if `setup` has given the name `me` to the machine that this disk was copied from.
fn clone_error(config: &Config, me: NodeId) -> Option<String> {
    let is_clone = match &config.local {
        Some(local) if local.name == me => local.is_clone(),
        _ => match NameOwner::is_other_machine(config.path.as_deref()?, me) {
            Ok(is_clone) => is_clone,
            Err(error) => return Some(error.to_string()),
        },
    };
    let error = "this disk was set up on another machine (/etc/machine-id differs): run `setup` for \
                 instructions";
    is_clone.then(|| error.to_owned())
}

/// Returns whether this thread runs as the service's own account, on a machine that `setup` manages.
fn may_have_lost_its_user(config: &Config) -> bool {
    let own_uid = rustix::process::geteuid().as_raw();
    LocalAccounts::read().service_uid() == Some(own_uid)
        && config.path.as_ref().is_some_and(|path| path.with_file_name("made-by-setup").exists())
}

/// Returns whether node `me` refuses to start without its hooks and its health check.
///
/// That applies only if the file names the voters. With `election.voter_count`, as after `setup`,
/// the cluster chooses them, and every node starts regardless: a voter that cannot lead still counts
/// towards the quorum. `check` and `status` report the missing program instead.
pub fn needs_programs_to_start(config: &Config, me: NodeId) -> bool {
    config.election.voter_count == 0 && config.voters.contains(&me)
}

/// Returns an error for each hook or health check that cannot be executed on this machine.
pub fn program_errors(config: &Config, env: &Env) -> Vec<String> {
    describe_programs(config.broken_programs(env))
}

/// Returns an error for each hook or health check that exists, but that this user may not execute.
/// A node starts regardless.
pub fn permission_errors(config: &Config, env: &Env) -> Vec<String> {
    describe_programs(config.denied_programs(env))
}

fn describe_programs(problems: Vec<(&str, String)>) -> Vec<String> {
    problems.into_iter().map(|(key, problem)| format!("cannot run {key}: {problem}")).collect()
}

/// Returns the voters as of the last run of node `me`, if it has stored any and they can be read.
pub fn stored_voters(config: &Config, me: NodeId, env: &Env) -> Option<VoterSet> {
    let data_dir = config::data_dir(None, config.data_dir.as_deref(), me, env)?;
    store::stored_voters(&data_dir, me).ok().filter(|voters| !voters.is_empty())
}

/// Returns warnings about who can reach the HTTP API of the node `me`, if it runs on this machine.
pub fn access_warnings(config: &Config, me: Option<NodeId>, env: &Env) -> Vec<String> {
    let mut warnings = token::warnings(env);
    let host = me.and_then(|me| config.hosts.get(&me));
    warnings.extend(host.and_then(unreachable_api));
    warnings
}

/// Explains why other nodes cannot connect to `host`, if it binds HTTP to loopback.
pub fn unreachable_api(host: &Host) -> Option<String> {
    let binds_loopback = matches!(host.http_bind, Some(Bind::Ip(ip)) if ip.is_loopback());
    if !binds_loopback || host.address.ip().is_some_and(arrives_on_loopback) {
        return None;
    }

    Some(
        "`http.bind` is loopback, so other nodes cannot connect to this one: `forward`, joining, \
         forwarded commands and lock listings fail. Remove it, and leave it to \
         `http.readers` to keep the API private"
            .to_owned(),
    )
}

fn arrives_on_loopback(ip: IpAddr) -> bool {
    // Tailscale in userspace mode delivers connections to localhost.
    ip.is_loopback() || (in_tailscale_range(ip) && !machine_has(ip))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_about_unreachable_api() {
        let warnings = |address: &str, http: &str| {
            let text = format!("voters: [a]\nhosts: {{a: {address}}}\nhttp: {{{http}}}\n");
            let config = config::parse(&text).unwrap().config;
            access_warnings(&config, "a".parse().ok(), &Env::default()).concat()
        };
        assert!(warnings("203.0.113.1", "bind: loopback").contains("other nodes cannot connect"));
        for http in ["", "bind: 10.0.0.1"] {
            assert_eq!(warnings("203.0.113.1", http), "", "{http}");
        }
        assert_eq!(warnings("127.0.0.1", "bind: loopback"), "");
    }

    #[test]
    fn reports_all_startup_errors() {
        let text = "voters: [a]\nhosts: {b: 10.0.0.2}\ngossip: {key_file: /nowhere/keys}\n\
                    hooks: {on_gain: [/nowhere/x], on_lose: [/nowhere/y]}\n";
        let config = config::parse(text).unwrap().config;
        let env = Env { token: Some("two words".to_owned()), ..Env::default() };
        let errors_for = |name: Option<&str>, env: &Env| {
            startup_errors(&config, name.map(|name| name.parse().unwrap()), env).join("\n")
        };
        let all_errors = errors_for(None, &env);
        for part in
            ["hooks.on_gain", "hooks.on_lose", "/nowhere/keys", "RINGRIFT_CLUSTER_AUTH_TOKEN"]
        {
            assert!(all_errors.contains(part), "no {part}: {all_errors}");
        }
        assert!(!errors_for(Some("b"), &env).contains("hooks"), "an observer runs no hooks");
        assert!(errors_for(Some("a"), &env).contains("hooks"));
    }
}
