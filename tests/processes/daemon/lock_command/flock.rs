//! Differential tests: a command must not be able to tell `lock` from `flock(1)`.

use rustix::process::{Signal, kill_process_group};
use std::fs::File;
use std::io::Write as _;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Stdio};

use support::daemon::lock_command::{IDLE, Machine, is_running, is_stopped, kill, parent};
use support::harness::{needs, needs_root};
use support::wait_for;

const TOOLS: [&str; 2] =
    ["flock lockfile", concat!(env!("CARGO_BIN_EXE_ringrift-p2p"), " lock x --")];

/// Runs a script with each tool in place of `TOOL`. Returns the standard output on which they
/// agree.
#[track_caller]
fn assert_same_output(machine: &Machine, script: &str) -> String {
    let [flock, lock] = TOOLS.map(|tool| machine.run(&script.replace("TOOL", tool)));
    assert_eq!(lock, flock, "{script}");
    lock.1
}

#[test]
fn standard_input_is_inherited() {
    let machine = Machine::new();
    machine.write("input", "one\ntwo\nthree\n");
    assert_eq!(assert_same_output(&machine, "echo piped | TOOL cat"), "piped\n");
    let shared_offset = "{ read -r _; TOOL sh -c 'read -r line; echo got $line'; cat; } <input";
    assert_eq!(assert_same_output(&machine, shared_offset), "got two\nthree\n");
    let closed_fifo = "rm -f fifo; mkfifo fifo; echo queued >fifo & { wait; TOOL cat; } <fifo";
    assert_eq!(assert_same_output(&machine, closed_fifo), "queued\n");
    for tool in TOOLS {
        let (mut ours, theirs) = UnixStream::pair().expect("create a socket pair");
        ours.write_all(b"socket")
            .and_then(|()| ours.shutdown(Shutdown::Write))
            .expect("write to the socket");
        let output = machine.script(&format!("{tool} cat")).stdin(OwnedFd::from(theirs)).output();
        assert_eq!(output.expect("run the command").stdout, b"socket", "{tool}");
    }
}

#[test]
fn process_attributes_are_inherited() {
    let machine = Machine::new();
    let environment = "NOTIFY_SOCKET=/none BYTES=$'\\xff' EMPTY= TOOL env | grep -av '^_=\\|^RINGRIFT_\\(LOCK\\|TOKEN\\)=' \
                       | sort | od -c";
    assert!(assert_same_output(&machine, environment).contains("377"));
    assert_eq!(
        assert_same_output(&machine, "TOOL printf %s $'\\xff\\xfe' '' | od -An -tx1"),
        " ff fe\n"
    );
    // flock leaves the descriptor of its lock open unless it is given -o.
    let descriptors = "exec 7</dev/null; tool='TOOL'; ${tool/#flock/flock -o} ls /proc/self/fd";
    assert!(assert_same_output(&machine, descriptors).lines().any(|descriptor| descriptor == "7"));
    let limits = "umask 027; ulimit -n 200; nice -n 7 TOOL sh -c 'umask; ulimit -n; nice; pwd'";
    assert!(assert_same_output(&machine, limits).starts_with("0027\n200\n"));
    let compare_ids = "ids() { cut -d' ' -f5,6; }; [ \"$(ids </proc/$$/stat)\" = \"$(TOOL cat /proc/self/stat | ids)\" ] && echo same";
    assert_eq!(assert_same_output(&machine, compare_ids), "same\n", "process group and session");
}

#[test]
fn raised_priority_is_inherited() {
    needs_root();
    let script = "echo -100 2>/dev/null >/proc/self/oom_score_adj; nice -n -5 TOOL sh -c 'nice; cat /proc/self/oom_score_adj'";
    assert_same_output(&Machine::new(), script);
}

#[test]
fn signal_mask_and_dispositions_are_inherited() {
    let machine = Machine::new();
    // The C library reserves the signals from 32 on, so only the low 31 bits are compared.
    let print_masks = "TOOL grep -E '^Sig(Blk|Ign)' /proc/self/status | while read -r name bits; do echo $((0x$bits & 0x7fffffff)); done";
    assert_eq!(assert_same_output(&machine, print_masks), "0\n0\n");
    let change_signals = "env --ignore-signal=HUP,INT,USR2,CHLD --block-signal=USR1,TERM";
    assert_eq!(
        assert_same_output(&machine, &format!("{change_signals} {print_masks}")),
        "16896\n2051\n"
    );
}

#[test]
fn exit_status_is_passed_on() {
    let machine = Machine::new();
    assert_eq!(assert_same_output(&machine, "TOOL sh -c 'exit 7'; echo $?"), "7\n");
    assert_eq!(assert_same_output(&machine, "TOOL sh -c 'kill -USR1 $$'; echo $?"), "138\n");
    let no_shebang = "echo 'echo ran with $1' >plain; chmod +x plain; PATH=.:$PATH TOOL plain one";
    assert_eq!(assert_same_output(&machine, no_shebang), "ran with one\n");
}

#[test]
fn nohup_survives_a_hangup() {
    let machine = Machine::new();
    for tool in TOOLS {
        machine.remove(&["up", "go"]);
        let job = "touch up; until [ -e go ]; do sleep 0.05; done";
        let mut process = machine.start(&format!("exec nohup {tool} sh -c '{job}'"));
        machine.wait_for_file("up");
        kill_process_group(process.pid(), Signal::HUP).expect("signal the process");
        machine.write("go", "");
        assert!(process.wait().success(), "{tool}");
    }
}

/// An interactive shell on a pseudo-terminal.
struct Terminal(Child);

impl Terminal {
    fn open(machine: &Machine) -> Self {
        needs(&["script"]);
        let mut command = machine.script("exec script -qec 'bash --norc -i' /dev/null");
        let screen = File::create(machine.dir.join("screen")).expect("create the file");
        command.env("SHELL", "/bin/sh").stdin(Stdio::piped()).stdout(screen);
        Self(command.spawn().expect("spawn the command"))
    }

    fn send(&mut self, keys: &str) {
        self.0
            .stdin
            .as_mut()
            .expect("standard input should be piped")
            .write_all(keys.as_bytes())
            .expect("send the input");
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn terminal_and_job_control_work() {
    let machine = Machine::new();
    let wait_for_content =
        |file: &str, text: &str| wait_for(text, || (machine.read(file) == text).then_some(()));
    machine.write(
        "counter",
        &format!("trap 'echo INT >>got' INT; trap 'echo TERM >>got; exit' TERM; {IDLE}"),
    );
    for tool in TOOLS {
        machine.remove(&["up", "got", "answer", "shell", "next"]);
        let mut terminal = Terminal::open(&machine);

        // A password prompt.
        terminal.send(&format!("{tool} sh -c 'touch up; head -n1 </dev/tty >answer' </dev/null\n"));
        machine.wait_for_file("up");
        terminal.send("secret\n");
        wait_for_content("answer", "secret\n");

        // A background job that reads the terminal stops, and continues in the foreground.
        machine.remove(&["up"]);
        terminal
            .send(&format!("{tool} sh -c 'echo $$ >pid; mv pid up; exec head -n1 >answer' &\n"));
        let reader = machine.command_pid();
        wait_for("SIGTTIN", || is_stopped(reader).then_some(()));
        terminal.send("until jobs | grep -q Stopped; do sleep 0.05; done; fg\n");
        wait_for("fg", || (!is_stopped(reader)).then_some(()));
        terminal.send("typed\n");
        wait_for_content("answer", "typed\n");

        // Ctrl-Z suspends the job. After `fg`, Ctrl-C ends it and the loop around it.
        machine.remove(&["up"]);
        let sleeper = "sh -c \"echo \\$\\$ >pid; mv pid up; exec sleep 600\"";
        terminal.send(&format!("bash -c 'for _ in 1 2; do {tool} {sleeper}; touch next; done'\n"));
        let sleeper = machine.command_pid();
        terminal.send("\x1a");
        wait_for("SIGTSTP", || is_stopped(sleeper).then_some(()));
        terminal.send("fg; echo $? >shell\n");
        wait_for("fg", || (!is_stopped(sleeper)).then_some(()));
        terminal.send("\x03");
        wait_for("SIGINT", || (!is_running(sleeper)).then_some(()));
        terminal.send("echo prompt >shell\n");
        wait_for_content("shell", "prompt\n");
        assert!(!machine.dir.join("next").exists(), "{tool}: the loop continued after Ctrl-C");

        // Ctrl-C must reach the command only once. If `lock` relayed a second SIGINT, the command
        // would record it before the SIGTERM that is sent next.
        machine.remove(&["up"]);
        terminal.send(&format!("{tool} sh counter\n"));
        let counter = machine.command_pid();
        terminal.send("\x03");
        wait_for_content("got", "INT\n");
        let is_lock = tool != TOOLS[0];
        kill(if is_lock { parent(parent(counter)) } else { counter }, Signal::TERM);
        wait_for_content("got", "INT\nTERM\n");
    }
}

#[test]
fn status_is_reported_to_systemd_only_on_request() {
    let machine = Machine::new();
    let path = machine.dir.join("notify");
    let systemd = std::os::unix::net::UnixDatagram::bind(&path).expect("bind the socket");
    systemd.set_read_timeout(Some(support::WAIT_TIMEOUT)).expect("set the timeout");
    let lock = |name: &str, setting: &str| {
        let command = "sh -c 'echo ${NOTIFY_SOCKET-unset}'";
        machine.run(&format!("{setting} NOTIFY_SOCKET=notify $P lock {name} -- {command}")).1
    };
    assert_eq!(lock("quiet", ""), "notify\n");
    assert_eq!(lock("db", "RINGRIFT_LOCK_STATUS=1"), "notify\n", "for Type=notify");
    for expected in ["STATUS=waiting for db\n", "STATUS=holding db with token "] {
        let mut message = [0; 256];
        let length = systemd.recv(&mut message).expect("receive a notification");
        let message = String::from_utf8_lossy(&message[..length]);
        assert!(message.starts_with(expected), "{message}");
    }
}
