//! The configuration file and the key file of a test bed.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

/// The test gossip key consists of this byte, repeated.
pub const KEY: u8 = 0x11;

/// A configuration file. Edits apply to the nodes that start or reload afterwards.
pub struct ConfigFile {
    path: PathBuf,
}

impl ConfigFile {
    pub fn create(path: PathBuf, text: &str) -> Self {
        let file = Self { path };
        file.write(text);
        file
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn read(&self) -> String {
        fs::read_to_string(&self.path).expect("read the configuration")
    }

    pub fn write(&self, text: &str) {
        fs::write(&self.path, text).expect("write the configuration");
    }

    /// Creates a copy that can be edited separately.
    pub fn copy_to(&self, path: PathBuf) -> Self {
        Self::create(path, &self.read())
    }

    pub fn append(&self, lines: &str) {
        self.write(&(self.read() + lines));
    }

    /// Replaces every occurrence of `from`. Panics if there is none, because the test would otherwise
    /// run with a configuration that it did not intend.
    #[track_caller]
    pub fn replace(&self, from: &str, to: &str) {
        let text = self.read();
        assert!(text.contains(from), "the configuration does not contain {from:?}:\n{text}");
        self.write(&text.replace(from, to));
    }

    /// Removes the lines that set `key`, at any depth. Panics if there is none.
    #[track_caller]
    pub fn remove_key(&self, key: &str) {
        let text = self.read();
        let prefix = format!("{key}:");
        let lines = text.split_inclusive('\n');
        let kept: String = lines.filter(|line| !line.trim_start().starts_with(&prefix)).collect();
        assert!(kept != text, "the configuration does not set `{key}`:\n{text}");
        self.write(&kept);
    }
}

/// Writes a key file in `dir`, with a key that consists of `byte`. Returns the setting that
/// enables it.
pub fn write_key_file(dir: &Path, byte: u8) -> String {
    let path = dir.join("keys");
    fs::write(&path, format!("{byte:02x}").repeat(32)).expect("write the key file");
    fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("set permissions");
    format!("gossip: {{key_file: {}}}\n", path.display())
}
