//! Identifies the instances of `ringrift-lock@.service` that `lock --install` has created.
//!
//! Such an instance has a drop-in that starts with [`MARKER`]. There is no other record of it.

use ringrift_wire::LockName;
use std::fs;
use std::path::PathBuf;

const DIRECTORY: &str = "/etc/systemd/system";

/// The first line of the drop-in. The package's `postrm` looks for it too.
pub(crate) const MARKER: &str = "# Written by `ringrift-p2p lock --install`.\n";

/// The unit of one lock.
pub(crate) struct LockUnit {
    pub(crate) name: String,
    pub(crate) drop_in: PathBuf,
}

impl LockUnit {
    pub(crate) fn new(lock: &LockName) -> Self {
        let name = format!("ringrift-lock@{lock}.service");
        // Drop-ins apply in order of their names, so the administrator's take precedence.
        let drop_in = format!("{DIRECTORY}/{name}.d/00-install.conf").into();
        Self { name, drop_in }
    }

    /// Lists the units that `lock --install` has created, sorted by name.
    pub(crate) fn all_installed() -> Vec<Self> {
        let entries = fs::read_dir(DIRECTORY).into_iter().flatten().flatten();
        let units = entries.filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let lock = name.strip_prefix("ringrift-lock@")?.strip_suffix(".service.d")?;
            Some(Self::new(&lock.parse().ok()?))
        });
        let mut units: Vec<_> = units.filter(|unit| unit.installed_text().is_some()).collect();
        units.sort_by(|a, b| a.name.cmp(&b.name));
        units
    }

    /// Returns the contents of the drop-in, if `lock --install` wrote it.
    pub(crate) fn installed_text(&self) -> Option<String> {
        fs::read_to_string(&self.drop_in).ok().filter(|text| text.starts_with(MARKER))
    }
}
