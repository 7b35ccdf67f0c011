//! The `hooks` section: commands that run when leadership changes.

use core::time::Duration;
use ringrift_proto::election::lease::{guard, under_drift};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::ElectionConfig;
use super::duration::format_duration;
use super::group::group;
use super::raw::Value;
use super::section::{HOUR, Section, ms, seconds};
use super::text::REPLACEMENT;
use super::yaml::ToValue;

/// The default `grace` with an automatic lease. Each lease is extended by the grace period.
const AUTO_GRACE: Duration = Duration::from_secs(1);

pub(crate) const MAX_GRACE: Duration = HOUR;

/// Maximum length of a command, including the program.
const MAX_WORDS: usize = 256;

group! {
    /// A node's hooks. Each is a program followed by its arguments.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Hooks = "hooks" {
        /// Command to run after this node becomes the leader.
        on_gain: Option<Vec<String>> = command();
        /// Command to run before this node stops being the leader.
        on_lose: Option<Vec<String>> = command();
        /// Command to run on every node when it learns that the leader has changed.
        on_leader_change: Option<Vec<String>> = command();
        /// Timeout for `on_gain` and `on_leader_change`.
        deadline: Duration = short_duration(ms(10)..=HOUR), or seconds(30);
        /// Time allowed for stopping leader work (`on_lose`, the `exec` command) when the leader is
        /// losing its lease.
        grace: Duration = short_duration(ms(10)..=MAX_GRACE), or AUTO_GRACE, "1 s, or a quarter of a fixed lease";
        /// Which processes of the `exec` command [get SIGTERM](../hooks.md#how-work-is-stopped): its
        /// process group with `control-group`, or at first only the command itself with `mixed`.
        kill_mode: KillMode = kill_mode();
    }
}

/// Which processes of a command get SIGTERM. The names are those of systemd.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub enum KillMode {
    /// The command and all its descendants
    #[default]
    ControlGroup,
    /// Only the command, and its descendants once it has exited
    Mixed,
}

impl KillMode {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::ControlGroup => "control-group",
            Self::Mixed => "mixed",
        }
    }

    pub(crate) fn from_keyword(word: &str) -> Option<Self> {
        [Self::ControlGroup, Self::Mixed].into_iter().find(|mode| mode.as_str() == word)
    }
}

impl ToValue for KillMode {
    fn to_value(&self) -> Option<Json> {
        Some(self.as_str().into())
    }
}

impl Hooks {
    /// Returns the defaults for these election timings, without any hooks.
    fn defaults_for(election: &ElectionConfig) -> Self {
        let mut hooks = Self::defaults();
        if election.lease.is_fixed() {
            hooks.grace = election.lease.max / 4;
        }
        hooks
    }

    /// Returns whether `on_gain` or `on_lose` is set.
    #[must_use]
    pub const fn has_work(&self) -> bool {
        self.on_gain.is_some() || self.on_lose.is_some()
    }

    /// Returns whether no hook is set.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        !self.has_work() && self.on_leader_change.is_none()
    }

    /// Describes the problem if the grace period plus two heartbeat intervals exceeds the usable
    /// part of the lease.
    #[must_use]
    pub fn grace_error(&self, election: &ElectionConfig) -> Option<String> {
        // An automatic lease is extended to cover any grace period.
        if !election.lease.is_fixed() {
            return None;
        }

        let lease = election.lease.max;
        let usable = under_drift(lease, election.clock_drift_ppm).saturating_sub(guard(lease));
        let max_grace = usable.saturating_sub(2 * election.heartbeat_interval);
        if self.grace <= max_grace {
            return None;
        }

        Some(format!(
            "a grace period of {} plus two heartbeats of {} does not fit in a lease of {}, of which {} \
             is usable",
            format_duration(self.grace),
            format_duration(election.heartbeat_interval),
            format_duration(lease),
            format_duration(usable),
        ))
    }

    /// Serializes the section, or returns `None` if every key has its default.
    pub(super) fn to_value(&self, election: &ElectionConfig) -> Option<Json> {
        if *self == Self::defaults_for(election) {
            return None;
        }

        let mut keys = self.keys();
        // Omit a default `grace`, because parsing it back as an explicit value would require it to
        // fit in the lease.
        if self.grace == Self::defaults_for(election).grace {
            keys.shift_remove("grace");
        }
        // Omit a default `kill_mode` too. The settings digest is computed from these keys.
        if self.kill_mode == KillMode::default() {
            keys.shift_remove("kill_mode");
        }
        Some(keys.into())
    }

    /// Parses the section. A virtual IP counts as leader work, so it needs a valid grace period
    /// even without hooks.
    pub(super) fn from_section(
        section: Section<'_>,
        has_virtual_ip: bool,
        election: &ElectionConfig,
    ) -> Self {
        let (hooks, section) = Self::defaults_for(election).read(section);
        let grace = section.position_if_valid("grace");
        if (hooks.has_work() || has_virtual_ip || grace.is_some())
            && let Some(problem) = hooks.grace_error(election)
        {
            let remedy =
                "lower `hooks.grace` or `election.heartbeat_interval`, or raise `election.lease`";
            section.diagnostics.error("hooks.grace", grace.or(section.at), problem, remedy);
        }
        hooks
    }
}

impl Section<'_> {
    /// Takes `control-group` or `mixed`.
    fn kill_mode(&mut self, key: &str) -> Option<KillMode> {
        self.choice(key, KillMode::from_keyword, "use `control-group` or `mixed`")
    }

    /// Takes a program and its arguments.
    pub(super) fn command(&mut self, key: &str) -> Option<Vec<String>> {
        let node = self.take(key)?;
        match parse_command(&node.value) {
            Ok(words) => {
                if let Some(word) = shell_word(&words) {
                    let problem = format!(
                        "`{word}` is passed literally, because commands do not run in a shell"
                    );
                    let remedy = "to use shell syntax, write [sh, -c, 'a && b']";
                    self.warn(key, problem, remedy);
                }
                Some(words)
            }
            Err(problem) => {
                let remedy = "use a list of the program and its arguments, such as [/usr/local/bin/on-gain, now]";
                self.error(key, problem, remedy);
                None
            }
        }
    }
}

/// Parses a list of a program and its arguments.
fn parse_command(value: &Value) -> Result<Vec<String>, String> {
    let Value::List(list) = value else {
        return Err(format!("expected a command, got {}", value.kind()));
    };
    if !(1..=MAX_WORDS).contains(&list.len()) {
        return Err(format!("expected 1 to {MAX_WORDS} list items, got {}", list.len()));
    }

    // Keep each argument verbatim: `killall -0` only probes, whereas `killall 0` kills.
    let mut words = Vec::new();
    for item in list.iter() {
        match &item.value {
            Value::Plain(text) if !text.is_empty() => words.push(text.to_string()),
            Value::Quoted(text) => words.push(text.to_string()),
            _ => return Err("an argument is missing, or is a list or a mapping".to_owned()),
        }
    }

    if words[0].is_empty() {
        return Err("the program name is empty".to_owned());
    }
    if words.iter().any(|word| word.contains(['\0', REPLACEMENT])) {
        return Err("an argument contains a NUL or an undecodable character".to_owned());
    }
    Ok(words)
}

/// Returns the first argument that looks like shell syntax, unless the command invokes a shell.
fn shell_word(words: &[String]) -> Option<&String> {
    const OPERATORS: [&str; 8] = ["&&", "||", "|", ";", "&", ">", ">>", "2>&1"];

    if words.iter().any(|word| word == "-c") {
        return None;
    }
    words.iter().find(|word| OPERATORS.contains(&word.as_str()) || is_shell_variable(word))
}

fn is_shell_variable(word: &str) -> bool {
    let Some(name) = word.strip_prefix('$') else { return false };
    name.starts_with(|c: char| c == '{' || c.is_ascii_uppercase())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::parse;

    fn hooks(text: &str) -> Result<Hooks, String> {
        let text = format!("voters: [a]\nelection: {{heartbeat_interval: 1, lease: 4}}\n{text}");
        parse(&text).map(|loaded| loaded.config.hooks).map_err(|errors| errors.to_string())
    }

    #[test]
    fn arguments_are_kept_verbatim() {
        let parsed = hooks("hooks:\n  on_gain: [/bin/x, -n, 5]\n  deadline: 2\n").unwrap();
        assert_eq!(parsed.on_gain, Some(["/bin/x", "-n", "5"].map(str::to_owned).to_vec()));
        assert_eq!(
            (parsed.deadline, parsed.grace),
            (Duration::from_secs(2), Duration::from_secs(1))
        );
        assert!(parsed.has_work() && !hooks("").unwrap().has_work());
        let argv = ["killall", "-0", "007", "1e3", "+7", "true", "null", "~", "0x1F", "1.50"];
        let parsed = hooks(&format!("hooks: {{on_gain: [{}]}}\n", argv.join(", "))).unwrap();
        assert_eq!(parsed.on_gain, Some(argv.map(str::to_owned).to_vec()));
        for invalid in ["on_lose: /bin/x", "on_lose: []", "on_lose: ['']", "on_lose: [[x]]"] {
            let error = hooks(&format!("hooks:\n  {invalid}\n")).unwrap_err();
            assert!(
                error.contains("hooks.on_lose") && error.contains("line 4"),
                "{invalid}: {error}"
            );
        }
        let error = hooks("hooks: {on_gian: [x]}\n").unwrap_err();
        assert!(error.contains("did you mean `on_gain`?"), "{error}");
    }

    #[test]
    fn grace_must_fit_in_fixed_lease() {
        let error = hooks("hooks:\n  on_lose: [x]\n  grace: 1900ms\n").unwrap_err();
        assert!(error.contains("line 5") && error.contains("two heartbeats"), "{error}");
        assert!(hooks("hooks:\n  on_lose: [x]\n  grace: 1800ms\n").is_ok());
        // The default grace period must fit only if there is leader work.
        let short_lease = "voters: [a]\nelection: {heartbeat_interval: 1, lease: 2}\n";
        assert!(parse(short_lease).is_ok());
        assert!(parse(&format!("{short_lease}hooks: {{on_leader_change: [x]}}\n")).is_ok());
        let error =
            parse(&format!("{short_lease}hooks: {{on_gain: [x]}}\n")).unwrap_err().to_string();
        assert!(error.contains("hooks.grace"), "{error}");
    }

    #[test]
    fn kill_mode_has_the_values_and_default_of_the_lock_option() {
        for word in ["control-group", "mixed"] {
            let parsed = hooks(&format!("hooks.kill_mode: {word}\n")).unwrap();
            assert_eq!(Ok(parsed.kill_mode), clap::ValueEnum::from_str(word, false));
        }
        assert_eq!(hooks("").unwrap().kill_mode, KillMode::ControlGroup);
        assert!(hooks("hooks.kill_mode: process\n").unwrap_err().contains("`mixed`"));
    }

    #[test]
    fn yaml_round_trip() {
        let text = "voters: [a]\nhooks: {on_lose: [a, 'b c'], grace: 1500ms, kill_mode: mixed}\n";
        let config = parse(text).unwrap().config;
        let reparsed = parse(&config.to_yaml()).unwrap().config;
        assert_eq!(reparsed.hooks, config.hooks);
        let without_hooks = parse("voters: [a]\n").unwrap().config;
        assert!(!without_hooks.to_yaml().contains("hooks"));
    }
}
