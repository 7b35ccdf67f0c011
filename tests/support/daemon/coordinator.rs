//! Three voters whose work is a checked program with both hooks, all of which log what they do.

use std::fs;
use std::path::Path;

use super::work_status::{Fixture, OBSERVER, VOTERS};
use crate::node::Node;
use crate::releases::current_binary;
use crate::{NAMES, wait_for};

/// Runs the deployed version. `serve` passes the check until the file `hang` appears, and consumes it.
const PROGRAM: &str = r#"
serve() { until rm hang 2>/dev/null; do : >up-$RINGRIFT_NODE_ID; sleep 0.1; done; sleep 600; }
version=$(cat version)
echo "$RINGRIFT_NODE_ID $RINGRIFT_TERM start" >>log
eval "$version"
"#;

const SETTINGS: &str = r#"
election.failback: false
health.command: [sh, -c, 'cd DIR; rm up-$RINGRIFT_NODE_ID']
health.interval: 500ms
hooks:
  on_gain: [sh, -c, 'cd DIR; echo "$RINGRIFT_NODE_ID $RINGRIFT_TERM gain" >>log']
  on_lose:
    - sh
    - '-c'
    - 'cd DIR; rm -f up-*; echo "$RINGRIFT_NODE_ID $RINGRIFT_TERM lose $RINGRIFT_CAUSE" >>log; test ! -e lose-fails'
"#;

pub struct Coordinator {
    pub fixture: Fixture,
}

/// A line of the log.
#[derive(Debug)]
pub struct Entry {
    pub node: String,
    pub term: u64,
    /// `gain`, `start`, or `lose` with its cause.
    pub action: String,
}

impl Coordinator {
    /// Starts the nodes with additional `settings`, and waits until the program serves.
    pub fn start(settings: &str) -> Self {
        let mut site = Self::prepare(settings);
        for node in VOTERS {
            site.start_voter(node);
        }
        site.fixture.cluster.start(OBSERVER);
        site.wait_serving();
        site
    }

    /// Writes the configuration, and starts nothing.
    pub fn prepare(settings: &str) -> Self {
        let site = Self { fixture: Fixture::new() };
        let cluster = &site.fixture.cluster;
        cluster.encrypt();
        cluster.config.append(&SETTINGS.replace("DIR", &site.dir().display().to_string()));
        cluster.config.append(settings);
        if !settings.contains("start_period") {
            cluster.config.append("health.start_period: 4s\n");
        }
        site.deploy("serve");
        site
    }

    pub fn wait_serving(&self) {
        self.fixture.cluster.wait_until_up(OBSERVER);
        wait_for("the program to serve", || {
            let status = self.fixture.cluster.status(OBSERVER);
            (status.0["summary"]["work"]["state"] == "serving").then_some(())
        });
    }

    pub fn start_voter(&mut self, node: usize) {
        self.start_voter_with(node, &current_binary());
    }

    pub fn start_voter_with(&mut self, node: usize, binary: &Path) {
        let cluster = &mut self.fixture.cluster;
        let options = Node::named(NAMES[node]).exec(&["sh", "-c", PROGRAM]);
        let mut command = options.command(cluster.net(node).command(binary));
        command.current_dir(cluster.dir.path());
        cluster.start_with(node, command);
    }

    pub fn dir(&self) -> &Path {
        self.fixture.cluster.dir.path()
    }

    /// Sets the shell code that the next run executes.
    pub fn deploy(&self, code: &str) {
        fs::write(self.dir().join("version"), code).expect("write the version");
    }

    /// Runs a command that must succeed, and returns its output on one line.
    #[track_caller]
    pub fn succeed(&self, node: usize, command: &str) -> String {
        let (code, printed) = self.fixture.run(node, command);
        assert_eq!(code, Some(0), "{command}: {printed}");
        printed
    }

    pub fn log(&self) -> Vec<Entry> {
        let mut entries = Vec::new();
        for line in fs::read_to_string(self.dir().join("log")).unwrap_or_default().lines() {
            let [node, term, action] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else {
                continue;
            };
            let term = term.parse().expect("a term");
            entries.push(Entry { node: node.to_owned(), term, action: action.to_owned() });
        }
        entries
    }

    pub fn actions(&self) -> Vec<String> {
        self.log().into_iter().map(|entry| entry.action).collect()
    }

    pub fn count(&self, action: &str) -> usize {
        self.log().iter().filter(|entry| entry.action == action).count()
    }
}
