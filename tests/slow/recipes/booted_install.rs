//! `lock --install` under a real systemd.

use core::time::Duration;
use std::fs;
use std::path::Path;
use tempfile::TempDir;

use support::bridge::bridged_hosts;
use support::harness::{needs, needs_root};
use support::net::Net;
use support::systemd::machine::Machine;
use support::{WAIT_TIMEOUT, poll_until};

const SETUP: &str = "/tmp/dist/ringrift-p2p setup";

/// Defines the array `words`, with everything that systemd or a shell might interpret.
const AWKWARD_WORDS: &str = r#"
words=('' ' ' 'two words' % %i %% '$' '$$' '$HOME' '${HOME}' 'a$HOME' '"' "'" '`id`' '\' '\\' '\n' '\x41' '\0101' '\c'
       ';' '\;' '#' '*' -n -- --install $'one\ntwo\n\n' $'\t\r\e\x7f' $'\\\n' 'é€😀' $'\xc2\x85')
"#;

fn binaries() -> TempDir {
    needs_root();
    needs(&["curl", "jq", "nsenter", "script", "setpriv", "systemd-analyze", "unshare"]);
    let directory = tempfile::tempdir().unwrap();
    fs::copy(env!("CARGO_BIN_EXE_ringrift-p2p"), directory.path().join("ringrift-p2p")).unwrap();
    directory
}

#[test(part = "systemd")]
fn command_gets_its_arguments_directory_and_path_unchanged() {
    let (binaries, (_hub, nets)) = (binaries(), bridged_hosts(1));
    let a = Machine::boot("a", &nets[0], binaries.path());
    a.run(SETUP);
    a.install("record", r#"printf '%s\0' "$PWD" "$@" >/run/actual; exec sleep 600"#);
    let enter = r#"mkdir -p '/srv/50% "of" $it' && cd "$_"; PATH=$PWD/bin:$PATH"#;
    a.run(&format!("{enter}; mkdir bin; mv /usr/local/bin/record bin"));
    // Invalid UTF-8 and a noncharacter, which systemd rejects too, take another path than text.
    for extra in ["", r"$'\xff\xfe'", r"$'\xef\xbf\xbe'"] {
        let install = format!(
            r#"{AWKWARD_WORDS}{enter}; words+=({extra})
               printf '%s\0' "$PWD" "${{words[@]}}" >/run/expected
               ringrift-p2p lock --install app -- record "${{words[@]}}""#
        );
        assert!(a.run(&install).contains("started."));
        a.wait_until("cmp /run/expected /run/actual");
        a.run("systemctl status ringrift-lock@app >/dev/null");
        assert!(a.run(&install).contains("already up to date"));
    }
    assert_eq!(a.run("find /etc/systemd/system/ringrift-lock@app.* -type f -perm /022"), "");

    a.run("mkdir /srv/v1; ln -s v1 /srv/current");
    let output = a.run("cd /srv/current; ringrift-p2p lock app --install -- sleep 600");
    assert!(output.contains("Directory:     /srv/v1\n"), "{output}");
}

#[test(part = "systemd")]
fn install_changes_only_its_own_units() {
    const UNITS: &str = "/etc/systemd/system";
    let (binaries, (_hub, nets)) = (binaries(), bridged_hosts(1));
    let a = Machine::boot("a", &nets[0], binaries.path());
    let install = |name: &str| format!("/tmp/dist/ringrift-p2p lock {name} --install -- sleep 600");
    a.assert_fails(&install("app"), "run `ringrift-p2p setup` first");
    a.run(SETUP);
    let as_nobody = "cd /; setpriv --reuid nobody --regid nogroup --clear-groups";
    a.assert_fails(&format!("{as_nobody} ringrift-p2p lock x --install -- true"), "requires root");
    a.assert_fails("ringrift-p2p lock app --install -- missing", "not found in PATH");

    a.run(&format!(
        "cd {UNITS}; mkdir /etc/ringrift/locks ringrift-lock@edited.service.d
         touch /etc/ringrift/locks/program
         printf '[Service]\\nExecStart=\\nExecStart=/bin/true\\n' >ringrift-lock@edited.service.d/x.conf
         cp ringrift-lock@.service ringrift-lock@copied.service
         systemctl enable ringrift-lock@enabled; systemctl mask ringrift-lock@masked
         systemctl start ringrift-lock@running"
    ));
    for (name, reason) in [
        ("program", "/etc/ringrift/locks/program exists"),
        ("edited", "x.conf sets ExecStart="),
        ("copied", "has its own unit file"),
        ("enabled", "it is enabled"),
        ("masked", "is masked"),
        ("running", "it is running"),
    ] {
        a.assert_fails(&install(name), reason);
    }
    a.run("systemctl stop ringrift-lock@running");
    a.run(
        "printf '#!/bin/sh\\nexec sleep 99\\n' >/etc/ringrift/locks/program; chmod +x /etc/ringrift/locks/*
         echo 'RINGRIFT_LOCK_OPTIONS=--ttl 2m' >/etc/default/ringrift-p2p
         systemctl start ringrift-lock@program",
    );
    a.wait_until("ringrift-p2p locks | grep '^program.* 2 min'");
    let drop_ins = || a.run(&format!("find {UNITS} -name 00-install.conf"));
    assert_eq!(drop_ins(), "");

    // A failure is reported with its cause, and the command that a terminal shows removes the unit.
    let failing = "ringrift-p2p lock bad --install -- sh -c 'echo no database; exit 3'";
    let (succeeded, output) = a.try_run(&format!(r#"script -qec "{failing}" /dev/null"#));
    assert!(
        !succeeded && output.contains("did not start") && output.contains("no database"),
        "{output}"
    );
    a.run(output.lines().find_map(|line| line.strip_prefix("Remove:")).expect(&output));
    assert_eq!(a.run(&format!("find {UNITS} -name '*@bad*'")), "");

    let property = |name| a.run(&format!("systemctl show -P {name} ringrift-lock@app"));
    a.run(&install("app"));
    let pid = property("MainPID");
    let edit = format!("{UNITS}/ringrift-lock@app.service.d/override.conf");
    a.run(&format!("printf '[Service]\\nNice=7\\n' >{edit}"));
    // A drop-in that lacks the [Unit] section gains it without a restart.
    a.run(&format!("sed -i '/^.Unit/d; /^After=/d' {UNITS}/ringrift-lock@app.*/00-install.conf"));
    assert!(a.run(&install("app")).contains("keeps running; from now on"));
    assert!(property("After").contains("remote-fs.target"));
    let output = a.run(&format!("PATH=$PATH:/opt; {}", install("app")));
    assert!(output.contains("its new PATH"), "{output}");
    assert_eq!(property("MainPID"), pid, "the options are unchanged");
    a.run(&install("app --ttl 2m --grace 30s"));
    assert_ne!(property("MainPID"), pid);
    assert_eq!([property("Nice"), property("TimeoutStopUSec")], ["7", "1min 20s"]);

    // The installed binary is from a release that lacks an option.
    let pid = property("MainPID");
    a.run("mv /usr/local/bin/ringrift-p2p /usr/local/bin/current");
    a.install(
        "ringrift-p2p",
        r#"case "$*" in *--linger*) echo 'error: unknown' >&2; exit 64; esac"#,
    );
    a.assert_fails(&install("app --linger 1m"), "rejects this command line (unknown)");
    a.run("mv /usr/local/bin/current /usr/local/bin/ringrift-p2p");
    a.run(&format!("! grep -r -e --linger {UNITS}/ringrift-lock@app.service.d"));
    assert_eq!(property("MainPID"), pid);

    let removed = a.run("ringrift-p2p setup --remove");
    assert!(removed.contains("stop and remove ringrift-lock@app.service"), "{removed}");
    assert_eq!(
        a.run(&format!("! pgrep -x sleep -a | grep 600; find {UNITS} -name '*@app*' -type l")),
        ""
    );
    assert_eq!(drop_ins(), "");
    a.run(&format!("ls {edit} {UNITS}/ringrift-lock@edited.service.d/x.conf"));
}

#[test(part = "recipes")]
fn service_that_is_stopped_everywhere_is_down_until_it_is_disabled() {
    let (binaries, (_hub, nets)) = (binaries(), bridged_hosts(2));
    let [a, b] =
        [0, 1].map(|index| Machine::boot(["a", "b"][index], &nets[index], binaries.path()));
    a.run(SETUP);
    b.run(&format!("{SETUP} --join {}", a.run("ringrift-p2p invite --quiet")));
    a.wait_until("ringrift-p2p voters add b");
    b.run("ringrift-p2p lock running --install -- sleep 600");
    b.run("umask 077; ringrift-p2p lock app --install -- sleep 600");
    b.run("systemctl stop ringrift-lock@app");
    for machine in [&a, &b] {
        machine.wait_until("sleep 0.5; ! ringrift-p2p status --check");
        let problems = machine.run("curl -s localhost:8770/status | jq -r '.problems[] | select(.code == \"service_down\").text'");
        assert!(
            problems.starts_with("The service app is down") && problems.ends_with("on b."),
            "{problems}"
        );
        assert_eq!(problems.lines().count(), 1, "{problems}");
    }
    b.run("systemctl disable ringrift-lock@app");
    a.wait_until("sleep 0.5; ringrift-p2p status --check");
}

/// Uses the package's files and maintainer scripts, so that no release build is needed.
#[test(part = "systemd")]
fn removing_the_package_stops_installed_units() {
    needs(&["deb-systemd-invoke"]);
    let (binaries, (_hub, nets)) = (binaries(), bridged_hosts(1));
    for directory in ["config/systemd", "config/debian"] {
        for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(directory)).unwrap() {
            let path = entry.unwrap().path();
            if path.is_file() {
                fs::copy(&path, binaries.path().join(path.file_name().unwrap())).unwrap();
            }
        }
    }
    let a = Machine::boot("a", &nets[0], binaries.path());
    a.run(
        "cd /tmp/dist; cp ringrift-p2p /usr/bin; cp *.service /usr/lib/systemd/system
         ln -s ringrift-p2p /usr/bin/ringrift-address; rm -f /usr/sbin/policy-rc.d
         ringrift-p2p setup
         ringrift-p2p lock web --address 10.99.0.100 --install
         systemctl enable --now ringrift-address@10.99.0.101",
    );
    a.wait_until("ip address show eth0 | grep 10.99.0.100");
    let states =
        "systemctl show -P ActiveState ringrift-lock@web ringrift-address@10.99.0.101 | xargs";
    assert_eq!(a.run(&format!("/tmp/dist/prerm upgrade; {states}")), "active active");
    assert_eq!(a.run(&format!("/tmp/dist/prerm remove; {states}")), "inactive inactive");
    assert!(a.run("/tmp/dist/postrm purge").contains("/etc/ringrift/keys"));
    assert_eq!(a.run("find /etc/systemd -name 'ringrift-*@*'"), "");
}

/// Starts nginx, and HAProxy on port 8080, now and at boot. Both respond with the host name.
const START_SERVERS: &str = r#"
mkdir /etc/systemd/system/nginx.service.d
printf '[Service]\nLogsDirectory=nginx\n' >/etc/systemd/system/nginx.service.d/logs.conf
hostname >/var/www/html/index.html
printf 'listen api\n bind :8080\n server nginx 127.0.0.1:80\n' >/etc/haproxy/haproxy.cfg
systemctl daemon-reload
systemctl enable --now nginx haproxy
"#;

const INSTALL_WEB: &str =
    "ringrift-p2p lock web --address 10.99.0.100 --health http://localhost/ --prefer a,b --install";
const INSTALL_API: &str =
    "ringrift-p2p lock api --address 10.99.0.101 --health 'pidof haproxy' --prefer b,a --install";

/// Waits until a client sees these servers behind the addresses of `web` and `api`.
#[track_caller]
fn wait_served_by(client: &Net, expected: [&str; 2], timeout: Duration, observer: &Machine) {
    let servers = || {
        ["http://10.99.0.100/", "http://10.99.0.101:8080/"].map(|url| {
            let mut curl = client.command("curl");
            let output = curl.args(["-s", "--noproxy", "*", "-m", "1", url]).output().unwrap();
            String::from_utf8_lossy(&output.stdout).trim().to_owned()
        })
    };
    let served = poll_until(timeout, || {
        std::thread::sleep(Duration::from_millis(250));
        (servers() == expected).then_some(())
    });
    assert!(
        served.is_some(),
        "{:?} instead of {expected:?}\n{}",
        servers(),
        observer.try_run("ringrift-p2p locks; journalctl -n 30 -u 'ringrift-lock@*'").1
    );
}

#[test(part = "recipes")]
fn active_active_pair_survives_a_reboot_of_each_machine() {
    needs(&["haproxy", "nginx"]);
    let (binaries, (hub, nets)) = (binaries(), bridged_hosts(3));
    hub.add_address([10, 99, 0, 254].into());
    let client = hub.net();
    let [mut a, mut b, mut w] = [0, 1, 2].map(|index| {
        Machine::boot_with_disk(["a", "b", "w"][index], &nets[index], binaries.path())
    });
    a.run(SETUP);
    let join = format!("{SETUP} --join {}", a.run("ringrift-p2p invite --quiet"));
    b.run(&join);
    w.run(&format!("{join} --witness"));
    // Each server first installs the service that prefers it, which saves waiting for the failback.
    a.run(&format!("{START_SERVERS}{INSTALL_WEB}"));
    b.run(&format!("{START_SERVERS}{INSTALL_API}"));
    wait_served_by(client, ["a", "b"], WAIT_TIMEOUT, &a);
    a.run(INSTALL_API);
    b.run(INSTALL_WEB);

    let wait_for_voters = |machine: &Machine| {
        machine.wait_until("sleep 0.3; ringrift-p2p voters | grep 'survives 1 more failure'");
    };
    a.power_off();
    wait_served_by(client, ["b", "b"], WAIT_TIMEOUT, &b);
    a.power_on();
    wait_for_voters(&a);
    b.power_off();
    wait_served_by(client, ["a", "a"], WAIT_TIMEOUT, &a);
    b.power_on();
    wait_for_voters(&b);
    w.power_off();
    w.power_on();
    wait_for_voters(&w);
    // `api` returns once b has been healthy for a minute.
    wait_served_by(client, ["a", "b"], Duration::from_secs(60) + WAIT_TIMEOUT, &b);

    a.run("systemctl stop nginx");
    let has_web = "ip address show eth0 | grep 10.99.0.100";
    b.wait_until(has_web);
    assert!(!a.try_run(has_web).0, "the address is on both servers");
}
