//! Locates the configuration file, the data directory and the promise file.

use ringrift_wire::NodeId;
use std::env;
use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::convert::parse;
use super::error::{ConfigErrors, Warning};
use super::identity::{NODE_FILE, identify};
use super::local::LocalNode;
use super::local_addrs::machine_has;
use super::scalar::strip_quotes;
use super::text::{self, only_line};
use super::{LoadedConfig, token};
use ringrift_proto::hash::fnv1a;

/// Maximum size of the configuration file.
pub const MAX_FILE_BYTES: u64 = 8 << 20;

/// Marker file that `setup` creates in the data directory to let this node bootstrap a new cluster.
/// It is valid for one start.
pub const BOOTSTRAP_MARKER: &str = "begins-a-cluster";

const MAX_NODE_FILE_BYTES: u64 = 4_096;

/// The default locations of the configuration file, in search order.
pub const SEARCH_PATHS: [&str; 2] =
    ["config/distributed_hosts.yaml", "/etc/ringrift/distributed_hosts.yaml"];

/// A snapshot of the process environment, which tests can replace.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Env {
    /// `RINGRIFT_CONFIG`.
    pub config: Option<PathBuf>,
    /// `RINGRIFT_NODE_ID`.
    pub node: Option<String>,
    /// The contents of `/etc/ringrift/node-id`, or the read error. `None` if the file does not
    /// exist.
    pub node_file: Option<Result<String, String>>,
    /// The machine's host name.
    pub host_name: String,
    /// `RINGRIFT_LABELS`.
    pub labels: Option<String>,
    /// Whether `RINGRIFT_P2P_VOTERS` is set.
    pub has_voters_variable: bool,
    /// Whether `RINGRIFT_PLANNED_SHUTDOWN` is 1, if it is set.
    pub planned_shutdown: Option<bool>,
    /// Whether `RINGRIFT_RUN_IN_HOME` is 1.
    pub runs_in_home: bool,
    /// Whether the user is root.
    pub is_root: bool,
    /// `SUDO_UID`, if the user is root.
    pub sudo_uid: Option<u32>,
    /// Whether the search for the configuration passes over the working directory.
    pub skips_working_directory: bool,
    /// `PATH`.
    pub search_path: Option<OsString>,
    /// `HOME`.
    pub home: Option<PathBuf>,
    /// `XDG_STATE_HOME`.
    pub state_home: Option<PathBuf>,
    /// `XDG_RUNTIME_DIR`.
    pub runtime_dir: Option<PathBuf>,
    /// `RINGRIFT_CLUSTER_AUTH_TOKEN`, a secret.
    pub token: Option<String>,
    /// `RINGRIFT_CLUSTER_AUTH_TOKEN_FILE`.
    pub token_file: Option<PathBuf>,
    /// Whether one of those two variables is set, but empty.
    pub has_empty_token_variable: bool,
    /// `RINGRIFT_READ_TOKEN`, a secret.
    pub read_token: Option<String>,
}

impl Env {
    /// Captures the environment variables, the user, the host name and `/etc/ringrift/node-id`. Empty
    /// variables count as unset, except as [`token::is_empty`] describes.
    #[must_use]
    pub fn from_process() -> Self {
        Self::from_variables(|name| env::var_os(name))
    }

    /// Like [`Self::from_process`], for a process with these environment variables.
    #[must_use]
    pub fn from_variables(variable: impl Fn(&str) -> Option<OsString>) -> Self {
        let is_root = rustix::process::geteuid().is_root();
        let sudo_uid = text_value(variable("SUDO_UID")).and_then(|uid| uid.parse().ok());
        Self {
            config: path_value(variable("RINGRIFT_CONFIG")),
            node: text_value(variable("RINGRIFT_NODE_ID")),
            node_file: read_node_file(Path::new(NODE_FILE)),
            host_name: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            labels: text_value(variable("RINGRIFT_LABELS")),
            has_voters_variable: variable("RINGRIFT_P2P_VOTERS").is_some(),
            planned_shutdown: text_value(variable("RINGRIFT_PLANNED_SHUTDOWN"))
                .map(|value| value == "1"),
            runs_in_home: variable("RINGRIFT_RUN_IN_HOME").is_some_and(|value| value == "1"),
            is_root,
            sudo_uid: sudo_uid.filter(|_| is_root),
            skips_working_directory: false,
            search_path: variable("PATH"),
            home: absolute_path_value(variable("HOME")),
            state_home: absolute_path_value(variable("XDG_STATE_HOME")),
            runtime_dir: absolute_path_value(variable("XDG_RUNTIME_DIR")),
            token: text_value(variable(token::VARIABLE)),
            token_file: path_value(variable("RINGRIFT_CLUSTER_AUTH_TOKEN_FILE")),
            has_empty_token_variable: is_set_but_blank(variable(token::VARIABLE))
                || is_set_but_blank(variable("RINGRIFT_CLUSTER_AUTH_TOKEN_FILE")),
            read_token: text_value(variable(token::READ_VARIABLE)),
        }
    }
}

/// Returns a variable's text, unless it is unset or blank.
fn text_value(variable: Option<OsString>) -> Option<String> {
    let text = variable?.to_string_lossy().into_owned();
    if text.trim().is_empty() { None } else { Some(text) }
}

/// Returns the path in a variable, unless it is unset or empty.
fn path_value(variable: Option<OsString>) -> Option<PathBuf> {
    let value = variable?;
    match value.to_str() {
        Some("") => None,
        // Some loaders of environment files leave quotes and CRLF line endings in the values.
        Some(text) => Some(PathBuf::from(strip_quotes(text))),
        None => Some(PathBuf::from(value)),
    }
}

/// Like [`path_value`], but ignores a relative path, as the XDG specification requires.
fn absolute_path_value(variable: Option<OsString>) -> Option<PathBuf> {
    path_value(variable).filter(|path| path.is_absolute())
}

fn is_set_but_blank(variable: Option<OsString>) -> bool {
    variable.is_some_and(|value| value.to_string_lossy().trim().is_empty())
}

/// Reads the node name from `path`, or returns `None` if the file does not exist.
///
/// An unreadable file is an error, because the node would otherwise start under a different name. A
/// file in a directory that this user cannot enter counts as missing, since that directory belongs
/// to someone else.
fn read_node_file(path: &Path) -> Option<Result<String, String>> {
    match text::read(path, MAX_NODE_FILE_BYTES) {
        Ok(text) => Some(Ok(only_line(&text).to_owned())),
        Err(error) if is_missing(&error) || fs::symlink_metadata(path).is_err() => None,
        Err(error) => Some(Err(format!("cannot be read: {error}"))),
    }
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

fn is_inaccessible(path: &Path) -> bool {
    fs::metadata(path).is_err_and(|error| !is_missing(&error))
}

/// Returns the paths to search, in order. Users other than root may also have a file in their home
/// directory.
fn search_paths(env: &Env) -> impl Iterator<Item = PathBuf> {
    let mut paths = Vec::from(SEARCH_PATHS.map(PathBuf::from));
    if !env.is_root
        && let Some(home) = &env.home
    {
        paths.push(home.join(".config/ringrift/distributed_hosts.yaml"));
    }
    paths.into_iter().skip(usize::from(env.skips_working_directory))
}

/// Returns a user other than root and the `trusted` ones who owns a component of `path`.
#[must_use]
pub fn foreign_owner(path: &Path, trusted: &[u32]) -> Option<u32> {
    path.ancestors()
        .flat_map(|ancestor| [fs::symlink_metadata(ancestor), fs::metadata(ancestor)])
        .filter_map(|metadata| Some(metadata.ok()?.uid()))
        .find(|owner| *owner != 0 && !trusted.contains(owner))
}

/// Finds the configuration file, in this order:
///
/// 1. `flag` (`--config`)
/// 2. `RINGRIFT_CONFIG`
/// 3. `./config/distributed_hosts.yaml`
/// 4. `/etc/ringrift/distributed_hosts.yaml`
/// 5. `~/.config/ringrift/distributed_hosts.yaml`, except for root
///
/// An explicitly named file is returned even if it does not exist.
///
/// # Errors
/// No file was named, and none exists in the default locations.
pub(super) fn find(flag: Option<&Path>, env: &Env) -> Result<PathBuf, ConfigErrors> {
    // If no file is found, return a path in an inaccessible directory such as /etc/ringrift, so
    // that the error says "unreadable" rather than "missing".
    find_with(flag, env, Path::exists)
        .or_else(|_| find_with(flag, env, |path| path.is_absolute() && is_inaccessible(path)))
}

fn find_with(
    flag: Option<&Path>,
    env: &Env,
    exists: impl Fn(&Path) -> bool,
) -> Result<PathBuf, ConfigErrors> {
    if let Some(explicit_path) = flag.or(env.config.as_deref()) {
        return Ok(explicit_path.to_owned());
    }

    if let Some(path) = search_paths(env).find(|path| exists(path)) {
        return Ok(path);
    }

    let searched: Vec<String> = search_paths(env).map(|path| path.display().to_string()).collect();
    Err(ConfigErrors::single(
        None,
        format!("no file found (searched {})", searched.join(", ")),
        "create one with `sudo ringrift-p2p setup`, or specify one with --config or RINGRIFT_CONFIG",
    ))
}

/// Returns the installed file that the search passed over in favour of `found`, if `found` is in
/// the working directory and their contents may differ.
#[must_use]
pub fn hidden_by(found: &Path, env: &Env) -> Option<PathBuf> {
    if found != Path::new(SEARCH_PATHS[0]) {
        return None;
    }

    let installed = search_paths(env).skip(1).find(|path| path.exists())?;
    match (read(found), read(&installed)) {
        (Ok(found_bytes), Ok(installed_bytes)) if found_bytes == installed_bytes => None,
        _ => Some(installed),
    }
}

/// Reads and validates the file at `path`, along with its `node.json`.
///
/// # Errors
/// The file is unreadable, larger than [`MAX_FILE_BYTES`] or invalid.
pub fn load(path: &Path) -> Result<LoadedConfig, ConfigErrors> {
    let bytes = read(path)?;
    let local = LocalNode::load(path)?;
    let mut loaded = parse_file(path, &bytes)?;
    loaded.config.local = local;
    Ok(loaded)
}

/// Returns the contents of the configuration file at `path`.
///
/// # Errors
/// The file is unreadable, or larger than [`MAX_FILE_BYTES`].
pub fn read(path: &Path) -> Result<Vec<u8>, ConfigErrors> {
    let failure = |problem, remedy| ConfigErrors::single(Some(path.to_owned()), problem, remedy);
    let mut bytes = Vec::new();
    let result =
        fs::File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes));
    if let Err(error) = result {
        let remedy = match error.kind() {
            ErrorKind::NotFound => "create it, or specify another file with --config",
            ErrorKind::PermissionDenied => "use sudo, or give this user read access to it",
            _ => "specify a readable file with --config",
        };
        return Err(failure(format!("cannot be read: {error}"), remedy));
    }

    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(failure(format!("is larger than {} MiB", MAX_FILE_BYTES >> 20), ""));
    }
    Ok(bytes)
}

/// Validates `bytes`, the contents of the file at `path`.
///
/// # Errors
/// They are not a valid configuration.
pub fn parse_file(path: &Path, bytes: &[u8]) -> Result<LoadedConfig, ConfigErrors> {
    let path = Some(path.to_owned());
    let text = text::decode(bytes)
        .map_err(|why| ConfigErrors::single(path.clone(), format!("cannot be read: {why}"), ""))?;
    let mut loaded =
        parse(&text).map_err(|errors| ConfigErrors { path: path.clone(), ..errors })?;
    loaded.config.path = path;
    Ok(loaded)
}

/// Finds, reads and validates the configuration.
///
/// A file in a default location is skipped if it does not list this machine and a later one does,
/// because the working directory may belong to another cluster or be a checkout of this project.
///
/// # Errors
/// See `find` and [`load`].
pub fn open(flag: Option<&Path>, env: &Env) -> Result<LoadedConfig, ConfigErrors> {
    open_for(flag, None, env)
}

/// Like [`open`], but never skips a file that lists `node` (`--node`).
///
/// # Errors
/// See [`find`] and [`load`].
pub fn open_for(
    flag: Option<&Path>,
    node: Option<&str>,
    env: &Env,
) -> Result<LoadedConfig, ConfigErrors> {
    let first_path = find(flag, env)?;
    let mut loaded = load(&first_path)?;

    if flag.is_none() && env.config.is_none() && !lists_this_node(&loaded, node, env) {
        for later_path in search_paths(env).skip_while(|path| *path != first_path).skip(1) {
            if let Ok(other) = load(&later_path)
                && lists_this_node(&other, node, env)
            {
                loaded = other;
                let text =
                    format!("skipped {}, which does not list this node", first_path.display());
                loaded.warnings.push(Warning::Advice(text));
                break;
            }
        }
    }

    if env.has_voters_variable {
        let text = "RINGRIFT_P2P_VOTERS is ignored: the voters are set by `voters` in the configuration file";
        loaded.warnings.push(Warning::File(text.to_owned()));
    }
    Ok(loaded)
}

fn lists_this_node(loaded: &LoadedConfig, node: Option<&str>, env: &Env) -> bool {
    identify(node, env, &loaded.config, machine_has).is_ok()
}

/// Returns a node's data directory.
///
/// This is `flag` if given. Otherwise it is the subdirectory `<id>` of `configured`, of
/// `/var/lib/ringrift-p2p` for root, or of `ringrift-p2p` in the XDG state directory
/// (`$XDG_STATE_HOME` or `~/.local/state`). Returns `None` if the user has no home directory
/// either.
#[must_use]
pub fn data_dir(
    flag: Option<&Path>,
    configured: Option<&Path>,
    id: NodeId,
    env: &Env,
) -> Option<PathBuf> {
    if let Some(flag) = flag {
        return Some(flag.to_owned());
    }

    let base = match configured {
        Some(base) => base.to_owned(),
        None if env.is_root => PathBuf::from("/var/lib/ringrift-p2p"),
        None => match &env.state_home {
            Some(state_home) => state_home.join("ringrift-p2p"),
            None => env.home.as_ref()?.join(".local/state/ringrift-p2p"),
        },
    };
    Some(base.join(id.as_str()))
}

/// Returns the path of the promise file, which lasts for one kernel boot.
///
/// It is in `/run/ringrift-p2p` for root, and otherwise in `$XDG_RUNTIME_DIR/ringrift-p2p`. Returns
/// `None` if that variable is unset. The data directory is no substitute, because a backup would
/// restore the file together with the vote store.
///
/// The file name includes a hash of `data_dir`, which should be absolute, so that nodes with the
/// same name do not collide.
#[must_use]
pub fn promise_file(data_dir: &Path, id: NodeId, env: &Env) -> Option<PathBuf> {
    let runtime = if env.is_root {
        PathBuf::from("/run/ringrift-p2p")
    } else {
        env.runtime_dir.as_ref()?.join("ringrift-p2p")
    };
    let hash = fnv1a(data_dir.as_os_str().as_encoded_bytes().iter().copied());
    Some(runtime.join(format!("{id}-{hash:016x}.promise")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    fn id() -> NodeId {
        "a".parse().unwrap()
    }

    #[test]
    fn search_order() {
        let mut env = Env { config: Some("/env.yaml".into()), ..Default::default() };
        let find = |flag: Option<&str>, env: &Env, existing: &[&str]| {
            find_with(flag.map(Path::new), env, |path| {
                existing.iter().any(|x| path == Path::new(x))
            })
            .map(|path| path.display().to_string())
        };
        assert_eq!(find(Some("f.yaml"), &env, &SEARCH_PATHS).unwrap(), "f.yaml");
        assert_eq!(find(None, &env, &SEARCH_PATHS).unwrap(), "/env.yaml");
        env.config = None;
        assert_eq!(find(None, &env, &SEARCH_PATHS).unwrap(), SEARCH_PATHS[0]);
        assert_eq!(find(None, &env, &SEARCH_PATHS[1..]).unwrap(), SEARCH_PATHS[1]);
        assert!(find(None, &env, &[]).unwrap_err().to_string().contains("--config"));
    }

    #[test]
    fn unreadable_node_file_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node-id");
        assert_eq!(read_node_file(&file), None);
        fs::write(&file, b"\xff\xfeb\0e\0r\0n\0\n\0").unwrap();
        assert_eq!(read_node_file(&file), Some(Ok("bern".to_owned())));
        assert_eq!(read_node_file(&file.join("below")), None);
        let error = read_node_file(dir.path()).unwrap().unwrap_err();
        assert!(error.contains("cannot be read"), "{error}");
    }

    #[test]
    fn data_dir_precedence() {
        let config = parse("voters: [a]").unwrap().config;
        let mut env = Env {
            home: Some("/home/u".into()),
            state_home: Some("/state".into()),
            ..Default::default()
        };
        let dir = |flag: Option<&str>, config: &Config, env: &Env| {
            data_dir(flag.map(Path::new), config.data_dir.as_deref(), id(), env)
                .map(|dir| dir.display().to_string())
        };
        assert_eq!(dir(None, &config, &env).unwrap(), "/state/ringrift-p2p/a");
        env.state_home = None;
        assert_eq!(dir(None, &config, &env).unwrap(), "/home/u/.local/state/ringrift-p2p/a");
        env.is_root = true;
        assert_eq!(dir(None, &config, &env).unwrap(), "/var/lib/ringrift-p2p/a");
        let with_dir = parse("voters: [a]\ndata_dir: /srv").unwrap().config;
        assert_eq!(dir(None, &with_dir, &env).unwrap(), "/srv/a");
        assert_eq!(dir(Some("/flag"), &with_dir, &env).unwrap(), "/flag");
        assert_eq!(dir(None, &config, &Env::default()), None);
    }

    #[test]
    fn promise_file_is_unique_per_data_dir() {
        let root = Env { is_root: true, ..Default::default() };
        let one = promise_file(Path::new("/one"), id(), &root).unwrap();
        assert!(one.starts_with("/run/ringrift-p2p"));
        assert_ne!(Some(one), promise_file(Path::new("/two"), id(), &root));
        let user = Env { runtime_dir: Some("/run/user/7".into()), ..Default::default() };
        let file = promise_file(Path::new("/one"), id(), &user).unwrap();
        assert!(file.starts_with("/run/user/7/ringrift-p2p"));
        assert_eq!(promise_file(Path::new("/one"), id(), &Env::default()), None);
    }
}
