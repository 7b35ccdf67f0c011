//! A differential test: real scripts must leave the same files under `once` as under `flock(1)`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use support::daemon::lock_command::{Machine, finish};
use support::harness::{needs, needs_root};
use support::process::Process;
use support::{WAIT_TIMEOUT, poll_until};

/// `slowly` outlasts both grace periods of a leftover. Each script must leave the data in `copy`.
const PRELUDE: &str = r#"
set -euo pipefail
dump() { seq 20000; }
slowly() { sleep 5; cat; }
ssh() { command ssh -F ../ssh_config "$@"; }
export -f dump slowly
"#;

const SCRIPTS: [(&str, &str); 15] = [
    ("pipeline", "dump | gzip | gunzip >copy"),
    (
        "substitution",
        "dump | tee >(sha256sum >sum) >(data=$(cat); slowly <<<$data >copy) >/dev/null",
    ),
    ("log", "exec > >(data=$(cat); slowly <<<$data >copy); dump"),
    ("background-with-wait", "dump | slowly >copy & wait"),
    ("background-without-wait", "dump | slowly >copy &"),
    ("failure", "dump | slowly >copy & exit 3"),
    ("nohup", "nohup bash -c 'dump | slowly >copy' >/dev/null 2>&1 &"),
    ("chain", "(sleep 3; (sleep 3; dump >copy) &) &"),
    ("timeout", "timeout 60 bash -c 'dump | slowly >copy' &"),
    ("su", "su -s /bin/sh -c '(sleep 5; seq 20000) &' nobody >copy"),
    ("jump", r#"dump | slowly | ssh -J jump target "cat >$PWD/copy" &"#),
    (
        "tunnel",
        r#"ssh -fN -o ExitOnForwardFailure=yes -L $PORT:127.0.0.1:22 jump
           dump | slowly | ssh -p $PORT target "cat >$PWD/copy" &"#,
    ),
    (
        "control-master",
        r#"shared="-o ControlMaster=auto -o ControlPersist=yes -o ControlPath=/run/master-$PORT"
           ssh $shared target true
           dump | slowly | ssh $shared target "cat >$PWD/copy" &"#,
    ),
    ("daemon", r#"eval "$(ssh-agent)" >/dev/null; ssh-add -q ../key; dump >copy"#),
    (
        "daemon-in-use",
        r#"eval "$(ssh-agent)" >/dev/null; ssh-add -q ../key
           (sleep 5; ssh-add -L >keys; dump >copy) &"#,
    ),
];

/// Logins get another `HOME`, because the real `.bashrc` may print something.
const START_SSHD: &str = r#"
set -e
mkdir -p /run/sshd
ssh-keygen -q -t ed25519 -N '' -f key
cat >ssh_config <<END
HostName 127.0.0.1
IdentityFile $PWD/key
BatchMode yes
StrictHostKeyChecking no
UserKnownHostsFile /dev/null
LogLevel error
END
exec "$(command -v sshd)" -De -f /dev/null -h "$PWD/key" -o ListenAddress=127.0.0.1 -o PidFile=none \
    -o AuthorizedKeysFile="$PWD/key.pub" -o StrictModes=no -o UsePAM=yes -o MaxStartups=100 \
    -o SetEnv=HOME="$PWD"
"#;

fn start_sshd(machine: &Machine) -> Process {
    let sshd = machine.start(START_SSHD);
    let is_up = poll_until(WAIT_TIMEOUT, || sshd.log().contains("Server listening").then_some(()));
    assert!(is_up.is_some(), "{}", sshd.log());
    sshd
}

fn read_files(directory: &Path) -> BTreeMap<String, String> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        files.insert(name, fs::read_to_string(entry.path()).unwrap());
    }
    files
}

#[test]
fn scripts_leave_the_same_files_as_under_flock() {
    needs_root();
    needs(&["ssh", "sshd", "su"]);
    let machine = Machine::new();
    let _sshd = start_sshd(&machine);

    let mut port = 2_200;
    let mut start = |directory: String, tool: String, script: &str| {
        port += 1;
        machine.start(&format!(
            "mkdir {directory}; cd {directory}; PORT={port} exec {tool} bash ../{script}.sh"
        ))
    };
    let mut runs = Vec::new();
    for (name, script) in SCRIPTS {
        machine.write(&format!("{name}.sh"), &format!("{PRELUDE}{script}\n"));
        let flock = start(format!("flock-{name}"), format!("flock ../{name}.lock"), name);
        let once = start(format!("once-{name}"), format!("$P once {name} --"), name);
        runs.push((name, flock, once));
    }

    let data: String = (1..=20_000).map(|number| format!("{number}\n")).collect();
    for (name, mut flock, once) in runs {
        // None of the job's work is left at this point, so its files are final.
        let (status, out, log) = finish(once);
        let files = read_files(&machine.dir.join(format!("once-{name}")));
        assert!(files.get("copy") == Some(&data), "{name}: the copy is incomplete: {log}");

        assert_eq!(flock.wait().code(), Some(status), "{name}: {log}");
        assert_eq!((out, log), (flock.out(), flock.log()), "{name}");
        let under_flock = || read_files(&machine.dir.join(format!("flock-{name}")));
        let is_equal = poll_until(WAIT_TIMEOUT, || (under_flock() == files).then_some(()));
        assert!(is_equal.is_some(), "{name}: the files differ");
    }
}
