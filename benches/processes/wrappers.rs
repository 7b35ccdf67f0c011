//! The `lock` commands of ringrift-p2p, etcd and Consul.
//!
//! Each function returns a command that runs `work` on `host` under the lock `name`.

use core::ops::Range;
use std::process::Command;

use support::lab::{Lab, program};

pub fn ringrift(lab: &Lab, host: usize, options: &[&str], name: &str, work: &[String]) -> Command {
    let mut command = lab.command(host, program());
    command.arg("lock").args(options).args([name, "--"]).args(work);
    command
}

/// `members` are the hosts that `etcdctl` may connect to.
pub fn etcdctl(
    lab: &Lab,
    host: usize,
    members: Range<usize>,
    options: &[&str],
    name: &str,
    work: &[String],
) -> Command {
    let endpoint = |member| format!("http://{}:2379", lab.http(member).ip());
    let endpoints = members.map(endpoint).collect::<Vec<_>>().join(",");
    let mut command = lab.command(host, "etcdctl");
    command.env("ETCDCTL_API", "3").args(["--endpoints", &endpoints]);
    command.arg("lock").args(options).args([name, "--"]).args(work);
    command
}

pub fn consul(lab: &Lab, host: usize, name: &str, work: &[String]) -> Command {
    // Consul runs its command in a shell. With `exec`, its signals reach the work itself.
    let mut command = lab.command(host, "consul");
    command.env("SHELL", "/bin/sh");
    command.args(["lock", name, &format!("exec '{}'", work.join("' '"))]);
    command
}
