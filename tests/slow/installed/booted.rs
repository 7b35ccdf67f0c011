//! The installed package under a real systemd: start, reload, `pkill`, hang and stop.

use support::systemd::System;

/// Starts, reloads, kills and stops the service, and checks its state after each step.
const LIFECYCLE_SCRIPT: &str = r#"
ip addr add 10.88.0.1/32 dev lo
mkdir -p /etc/ringrift
cat >/etc/ringrift/distributed_hosts.yaml <<END
voters: [one]
election: {heartbeat_interval: 1, lease: 4}
hosts: {one: {address: 10.88.0.1}}
END
install_release
property_is() { [ "$(systemctl show -P "$1" ringrift-p2p)" = "$2" ]; }
wait_for_property() { for _ in $(seq 600); do property_is "$1" "$2" && return; sleep 0.1; done; systemctl status ringrift-p2p; return 1; }
wait_for_leader() { for _ in $(seq 300); do curl -sf http://10.88.0.1:8770/leader >/dev/null && return; sleep 0.1; done; return 1; }
node_pid() { curl -s http://10.88.0.1:8770/status | jq .pid; }
trap 'echo "failed: $BASH_COMMAND"; systemctl status --no-pager ringrift-p2p; journalctl --no-pager -u ringrift-p2p' ERR
set -E

property_is UnitFileState disabled
systemctl start ringrift-p2p
property_is ActiveState active
wait_for_leader
wait_for_property StatusText 'leader in term '"$(curl -s http://10.88.0.1:8770/status | jq .term)"'; 1 of 1 voters reachable'
grep -E '^CapEff:\s0+$' /proc/$(node_pid)/status
grep -E '^NoNewPrivs:\s1$' /proc/$(node_pid)/status
grep -E '^Seccomp:\s2$' /proc/$(node_pid)/status
[ "$(stat -c %U /proc/$(node_pid))" = ringrift-p2p ]
ls /run/ringrift-p2p/*.promise /var/lib/ringrift-p2p/one/votes
systemctl reload ringrift-p2p
echo 'started'

pkill -f p2p_orchestrator
wait_for_property NRestarts 1
wait_for_property ActiveState active
wait_for_leader
echo 'restarted after pkill'

kill -STOP $(node_pid)
wait_for_property NRestarts 2
wait_for_property ActiveState active
wait_for_leader
journalctl --no-pager -u ringrift-p2p | grep 'service manager watchdog expired'
echo 'restarted after a hang'

kill -KILL $(node_pid)
wait_for_property NRestarts 3
wait_for_leader
echo 'restarted after a crash'

mkdir /etc/ringrift/locks
printf '#!/bin/sh\nexec sleep 12345\n' >/etc/ringrift/locks/beat
chmod +x /etc/ringrift/locks/beat
systemctl enable --now ringrift-lock@beat
wait_until() { for _ in $(seq 300); do if eval "$1"; then return 0; fi; sleep 0.1; done; return 1; }
wait_until "pgrep -f '^sleep 12345'"
ringrift-p2p locks | grep beat
echo 'the lock unit runs its program'
work=$(pgrep -f '^sleep 12345')
# Neither the `leader-work` watchdog process nor `lock` can stop the program now.
kill -STOP $(pgrep -x leader-work)
kill -KILL $(systemctl show -P MainPID ringrift-lock@beat)
wait_until "! kill -0 $work"
wait_until "pgrep -f '^sleep 12345'"
echo 'the program was killed with its unit'

systemctl stop ringrift-p2p
property_is ActiveState inactive
property_is Result success
wait_until "! pgrep -f '^sleep 12345'"
ls /run/ringrift-p2p/*.promise
echo 'cluster: "' >> /etc/ringrift/distributed_hosts.yaml
! systemctl start ringrift-p2p || exit 1
property_is ExecMainStatus 64
property_is ActiveState failed
echo 'no restart with an invalid configuration'
"#;

/// A machine that boots before its network is up, as after a power cut.
const LATE_NETWORK_SCRIPT: &str = r#"
mkdir -p /etc/ringrift
cat >/etc/ringrift/distributed_hosts.yaml <<END
voters: [one]
hosts: {one: {address: 10.88.0.1}}
END
install_release
trap 'echo "failed: $BASH_COMMAND"; systemctl status --no-pager ringrift-p2p; journalctl --no-pager -u ringrift-p2p' ERR
set -E
wait_until() { for _ in $(seq 600); do if eval "$1"; then return 0; fi; sleep 0.1; done; return 1; }

# The start fails with a reason, and the service keeps retrying.
! systemctl start ringrift-p2p || exit 1
journalctl --no-pager -u ringrift-p2p | grep "cannot determine this node's name"
[ "$(systemctl show -P ActiveState ringrift-p2p)" = activating ]
ip addr add 10.88.0.1/32 dev lo
wait_until 'curl -sf http://10.88.0.1:8770/leader >/dev/null'
"#;

/// The virtual IP service, across stops, crashes and upgrades.
const VIRTUAL_IP_SCRIPT: &str = r#"
ip link add eth9 type veth peer name eth8
ip link set eth8 up
ip link set eth9 up
ip addr add 10.88.0.1/24 dev eth9
mkdir -p /etc/ringrift
cat >/etc/ringrift/distributed_hosts.yaml <<END
voters: [one]
hosts: {one: {address: 10.88.0.1}}
address: 10.88.0.100
END
install_release
unit=ringrift-address@10.88.0.100
trap 'echo "failed: $BASH_COMMAND"; systemctl status --no-pager "ringrift*"; journalctl --no-pager -u "ringrift*"' ERR
set -E
has_no_problems() { [ "$(curl -s localhost:8770/status | jq -c .problems)" = '[]' ]; }
has_vip() { ip -4 addr show dev eth9 | grep -q 10.88.0.100; }
wait_until() { for _ in $(seq 300); do if eval "$1"; then return 0; fi; sleep 0.1; done; return 1; }

systemctl enable --now $unit ringrift-p2p
wait_until has_vip
grep -E '^CapEff:\s0+3000$' /proc/$(systemctl show -P MainPID $unit)/status
wait_until has_no_problems
echo 'held'

systemctl stop ringrift-p2p
! has_vip || exit 1
systemctl start ringrift-p2p
wait_until has_vip
systemctl kill -s KILL $unit
wait_until '[ "$(systemctl show -P NRestarts $unit)" = 1 ]'
wait_until has_vip
echo 'held again'

install_release
wait_until has_vip
systemctl is-active $unit ringrift-p2p

mkdir /etc/systemd/system/ringrift-p2p.service.d
cat >/etc/systemd/system/ringrift-p2p.service.d/root.conf <<'END'
ROOT
END
systemctl daemon-reload
systemctl restart ringrift-p2p
wait_until has_vip
[ "$(stat -c %U /proc/$(curl -s localhost:8770/status | jq .pid))" = root ]
wait_until has_no_problems
echo 'held for a node that runs as root'
"#;

#[test(part = "systemd")]
fn service_lifecycle_under_systemd() {
    eprintln!("{}", System::boot(&[], LIFECYCLE_SCRIPT).wait());
}

#[test(part = "systemd")]
fn service_retries_until_network_is_up() {
    eprintln!("{}", System::boot(&[], LATE_NETWORK_SCRIPT).wait());
}

#[test(part = "systemd")]
fn virtual_ip_service_holds_address() {
    let script = VIRTUAL_IP_SCRIPT
        .replace("ROOT", super::read_repo_file("examples/run-as-root.conf").trim_end());
    eprintln!("{}", System::boot(&[], &script).wait());
}
