//! Runs the commands in `docs/operations.md` that move leadership.

use super::{ALL, three_voters};
use support::documents::Markdown;
use support::node::Node;
use support::process::{Process, program};
use support::{NAMES, wait_for};

/// Replaces the guide's voters `a` and `b` with those of the test.
fn substitute_names(line: &str) -> String {
    let args = line.split(' ').map(|word| match word {
        "a" => NAMES[0],
        "b" => NAMES[1],
        other => other,
    });
    args.collect::<Vec<_>>().join(" ")
}

/// Returns the section's commands, each with its documented output.
fn documented_commands() -> Vec<(String, String)> {
    let section = Markdown::read("docs/operations.md").section("Move leadership");
    let mut commands: Vec<(String, String)> = Vec::new();
    for block in section.blocks("console") {
        for line in block.lines() {
            match (line.strip_prefix("$ "), commands.last_mut()) {
                (Some(command), _) => commands.push((substitute_names(command), String::new())),
                (None, Some((_, output))) => *output += &format!("{}\n", substitute_names(line)),
                (None, None) => panic!("output without a command: {line}"),
            }
        }
    }
    commands
}

/// Masks the parts that vary between runs: node names and terms.
fn normalize(text: &str) -> String {
    let masked = NAMES.iter().fold(text.to_owned(), |text, name| text.replace(name, "NAME"));
    let args = masked.split(' ').map(|word| {
        let is_number = word.trim_end().parse::<u64>().is_ok();
        if is_number {
            word.replace(|c: char| c.is_ascii_digit(), "").to_owned() + "N"
        } else {
            word.to_owned()
        }
    });
    args.collect::<Vec<_>>().join(" ")
}

#[test]
fn documented_commands_work() {
    let mut cluster = three_voters();
    let watch = cluster.watch();
    cluster.start_all();
    cluster.wait_agreed(&ALL);
    cluster.wait_settled();
    let commands = documented_commands();
    assert!(commands.len() >= 3, "{commands:?}");
    let directory = std::path::Path::new(env!("CARGO_BIN_EXE_ringrift-p2p"))
        .parent()
        .expect("the directory should be known");
    for (command, expected) in commands {
        cluster.transfer_to(0);
        let mut bash = cluster.net(0).command("bash");
        let line = format!("PATH={}:$PATH; {command}", directory.display());
        let output = bash.args(["-c", &line]).output().expect("run bash");
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(0), "{command}: {printed}{error}");
        assert_eq!(normalize(&printed), normalize(&expected), "{command}");
    }
    watch.check(/* no_early_release */ false);
}

#[test]
fn observer_forwards_commands_that_move_leadership() {
    let mut cluster = three_voters();
    cluster.encrypt();
    cluster.start_all();
    cluster.wait_agreed(&ALL);
    let command = cluster.command_of(0, Node::named("observer").address("127.0.0.9"));
    let _observer = Process::start(command, cluster.dir.path(), "observer");
    let run = |args: &[&str]| {
        let output = program(cluster.net(0)).args(args).args(["--url", "127.0.0.9"]).output();
        output.expect("run the binary")
    };
    for subcommand in ["step-down", "transfer", "trigger"] {
        // The leader may have no successor ready yet, and the observer may not know the leader yet.
        let (leader, output) = wait_for(subcommand, || {
            let (leader, _) = cluster.agreed(&ALL)?;
            let target = NAMES[(leader + 1) % ALL.len()];
            let output = if subcommand == "transfer" {
                run(&[subcommand, target])
            } else {
                run(&[subcommand])
            };
            let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
            (output.status.success() && stdout.contains(" leads in term "))
                .then_some((leader, stdout))
        });
        assert!(!output.starts_with(NAMES[leader]), "{subcommand}: {output}");
    }
    run(&["drain"]);
    for voter in ALL {
        let election =
            cluster.request(voter, "GET", "/election/status").expect("the node should respond");
        assert!(
            !election.body.contains(r#""drained":true"#),
            "drain must apply only to the observer"
        );
    }
}
