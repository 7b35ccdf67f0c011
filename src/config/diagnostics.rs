//! Collects errors and warnings while a configuration is parsed.

use core::cell::RefCell;
use std::collections::HashSet;

use super::error::{ConfigError, Position};

/// Limits the errors, warnings and unknown keys that are kept, since aliases can multiply one
/// mistake.
const MAX_KEPT: usize = 1_000;

/// The findings so far, shared by all parsers.
#[derive(Debug, Default)]
pub(super) struct Diagnostics {
    errors: RefCell<Findings>,
    warnings: RefCell<Findings>,
    /// The paths of keys that belong to other programs.
    foreign_keys: RefCell<Vec<String>>,
    /// The names of those keys, cached so that a name that every host repeats is classified only
    /// once.
    foreign_names: RefCell<HashSet<String>>,
}

/// Findings of one severity, and the number that exceeded the limit.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) kept: Vec<ConfigError>,
    pub(super) omitted_count: usize,
}

impl Diagnostics {
    /// Reports an error, which makes the configuration unusable.
    pub(super) fn error(
        &self,
        key: impl Into<String>,
        at: Option<Position>,
        problem: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        self.errors.borrow_mut().push(ConfigError::new(key, at, problem, remedy));
    }

    /// Reports a warning: the configuration is usable, but probably not what was intended.
    pub(super) fn warn(
        &self,
        key: impl Into<String>,
        at: Option<Position>,
        problem: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        self.add_warning(ConfigError::new(key, at, problem, remedy));
    }

    pub(super) fn add_warning(&self, warning: ConfigError) {
        self.warnings.borrow_mut().push(warning);
    }

    /// Records a key that belongs to another program.
    pub(super) fn ignore(&self, key: String, name: &str) {
        if !self.is_foreign(name) {
            self.foreign_names.borrow_mut().insert(name.to_owned());
        }
        let mut keys = self.foreign_keys.borrow_mut();
        if keys.len() < MAX_KEPT {
            keys.push(key);
        }
    }

    /// Returns whether a key with this name has already been attributed to another program.
    pub(super) fn is_foreign(&self, name: &str) -> bool {
        self.foreign_names.borrow().contains(name)
    }

    /// Returns the errors and the warnings, both in file order, and the keys of other programs.
    pub(super) fn take(&self) -> (Findings, Findings, Vec<String>) {
        (self.errors.take().sorted(), self.warnings.take().sorted(), self.foreign_keys.take())
    }
}

impl Findings {
    fn push(&mut self, finding: ConfigError) {
        if self.kept.len() < MAX_KEPT {
            self.kept.push(finding);
        } else {
            self.omitted_count += 1;
        }
    }

    /// Sorts the findings by position. Those without one come last.
    fn sorted(mut self) -> Self {
        self.kept.sort_by_key(|error| (error.at.is_none(), error.at));
        self
    }
}
