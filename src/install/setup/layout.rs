//! Decides where `setup` installs files on this machine, and how the node is started.

use ringrift_client::api::StatusResponse;
use ringrift_wire::NodeId;
use rustix::fs::{StatVfsMountFlags, statvfs};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::service::property;
use super::steps::Manifest;
use super::{environment_file, machine, work};
use crate::config::identity::{IdentityError, identify};
use crate::config::local_addrs::machine_has;
use crate::config::{self, Config, Env, SERVICE_USER};
use crate::exit::Failure;
use crate::install::durable::ENABLED_UNITS;
use crate::install::environment::Environment;
use crate::install::unit::InstalledUnit;
use crate::net::bind_addr;
use crate::node_client::target::local;
use crate::store;
use crate::system::accounts::find_user;
use crate::system::entry::is_same_mount;
use crate::system::lock_unit::LockUnit;
use crate::system::unit_file::starts_program;

const UNIT: &str = "systemd/system/ringrift-p2p.service";

/// The installation paths of the binary. The second is for systems with a read-only `/usr`, such as
/// Flatcar.
pub(super) const BINARY_PATHS: [&str; 2] = ["/usr/local/bin/ringrift-p2p", "/opt/bin/ringrift-p2p"];

/// The path at which the package and `install.sh` install the binary.
pub(super) const PACKAGED_BINARY: &str = "/usr/bin/ringrift-p2p";

/// The directory of the drop-ins that the manual's recipes add. `systemctl revert` leaves it alone.
pub(super) const RECIPE_UNITS: &str = "/usr/local/lib/systemd/system";

/// The name under which the binary acts as the virtual IP helper.
const ADDRESS_HELPER: &str = "ringrift-address";

/// The file that holds the node's name. It takes precedence over `node.json`.
pub(super) const NODE_ID_FILE: &str = "/etc/ringrift/node-id";

/// The way in which the node is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartMethod {
    /// systemd, with the unit that `setup` installs.
    SetupUnit,
    /// systemd, with the unit that `install.sh` installed.
    InstallScriptUnit,
    /// systemd, with a unit from a package or from the administrator.
    PackageUnit,
    /// Root, without systemd: in a container, or under another init.
    Root,
    /// An unprivileged user.
    User,
}

/// The paths of an installation, and the way its node is started.
#[derive(Clone)]
pub(super) struct Layout {
    pub(super) start_method: StartMethod,
    pub(super) config: PathBuf,
    pub(super) key_file: PathBuf,
    /// The manifest of the files that `setup` has written.
    pub(super) manifest: PathBuf,
    pub(super) binary: PathBuf,
    pub(super) unit: PathBuf,
    env: Env,
}

impl Layout {
    /// Detects the layout for the current user on this machine.
    ///
    /// # Errors
    /// Exit status 64 if this user has no home directory, and 75 if another program uses the
    /// service's name or if root set up the machine and this user is not root.
    pub(super) fn find() -> Result<Self, Failure> {
        let env = Env::from_process();
        let system_dir = Path::new("/etc/ringrift");
        let config_dir = if env.is_root {
            system_dir.to_owned()
        } else if let Some(home) = &env.home {
            home.join(".config/ringrift")
        } else {
            return Err(Failure::usage("this user has no home directory: run it with sudo"));
        };

        let manifest = config_dir.join("made-by-setup");
        if !manifest.exists() && system_dir.join("made-by-setup").exists() {
            return Err(Failure::refused(
                "this machine was set up by root: run the command with sudo",
            )
            .nothing_changed());
        }

        let unit = Path::new("/etc").join(UNIT);
        let start_method = if !env.is_root {
            StartMethod::User
        } else if Path::new("/run/systemd/system").exists() {
            detect_service_unit(&unit)?
        } else {
            StartMethod::Root
        };
        let binary = match start_method {
            StartMethod::SetupUnit | StartMethod::Root => binary_path(&Manifest::read(&manifest)),
            StartMethod::InstallScriptUnit | StartMethod::PackageUnit => PACKAGED_BINARY.into(),
            StartMethod::User => std::env::current_exe()?,
        };

        Ok(Self {
            start_method,
            config: config_dir.join("distributed_hosts.yaml"),
            key_file: config_dir.join("keys"),
            manifest,
            binary,
            unit,
            env,
        })
    }

    /// Returns the layout of an unprivileged user who keeps every file under `home`.
    #[cfg(test)]
    pub(super) fn for_user(home: &Path) -> Self {
        Self {
            start_method: StartMethod::User,
            config: home.join("distributed_hosts.yaml"),
            key_file: home.join("keys"),
            manifest: home.join("made-by-setup"),
            binary: home.join("ringrift-p2p"),
            unit: home.join(UNIT),
            env: Env { home: Some(home.to_owned()), ..Env::default() },
        }
    }

    pub(super) const fn is_service(&self) -> bool {
        matches!(
            self.start_method,
            StartMethod::SetupUnit | StartMethod::InstallScriptUnit | StartMethod::PackageUnit
        )
    }

    /// Returns the owner of the node's key and data, or `None` for the current user. `chosen_user` is
    /// the user who is to run the service, if `setup` decides that.
    pub(super) fn file_owner(&self, chosen_user: Option<&str>) -> Option<String> {
        if !self.is_service() {
            return None;
        }

        // The setting is empty until the unit is installed, and may name a dynamic user.
        let user = chosen_user.map_or_else(|| property("User"), str::to_owned);
        Some(if find_user(&user).is_ok() { user } else { SERVICE_USER.to_owned() })
    }

    /// Returns the installed configuration if it is valid, and this machine's name if that is known.
    pub(super) fn installed_node(&self) -> Option<(Config, Option<NodeId>)> {
        let config = config::load(&self.config).ok()?.config;
        let name = identify(None, &self.env, &config, machine_has).ok();
        let name = name.or_else(|| self.infer_name(&config).ok());
        Some((config, name))
    }

    /// Returns the name under which the node would start, if neither a file nor an address gives it:
    /// the one in the service's environment, the one that Tailscale reports, or the host name.
    pub(super) fn infer_name(&self, config: &Config) -> Result<NodeId, IdentityError> {
        let mut env = self.env.clone();
        if self.is_service() {
            let environment = Environment::installed();
            let name = environment.get("RINGRIFT_NODE_ID").filter(|id| !id.is_empty());
            env.node = name.map(str::to_owned);
        }
        let identified = bind_addr::identify_now(None, &env, config, |_| true);
        bind_addr::or_fallback_name(identified, &env, config)
    }

    /// Returns the path of the link that makes the binary act as the virtual IP helper, and the
    /// link's target.
    pub(super) fn address_link(&self) -> (PathBuf, &'static Path) {
        (self.binary.with_file_name(ADDRESS_HELPER), Path::new("ringrift-p2p"))
    }

    /// Returns the path at which `setup` installs the template unit for locks.
    pub(super) fn lock_unit(&self) -> PathBuf {
        self.unit.with_file_name("ringrift-lock@.service")
    }

    /// Returns the path at which `setup` installs the unit of the virtual IP helper.
    pub(super) fn address_unit(&self) -> PathBuf {
        self.unit.with_file_name(format!("{ADDRESS_HELPER}@.service"))
    }

    /// Returns the configuration directory.
    pub(super) fn directory(&self) -> &Path {
        self.config.parent().unwrap_or(&self.config)
    }

    /// Returns a node's data directory, given the `data_dir` in its configuration.
    pub(super) fn data_dir(&self, configured: Option<&Path>, name: NodeId) -> PathBuf {
        config::data_dir(None, configured, name, &self.env)
            .unwrap_or_else(|| PathBuf::from("/var/lib/ringrift-p2p").join(name.as_str()))
    }

    /// Returns the default parent directories of the node's data and of its promise file.
    pub(super) fn state_dirs(&self) -> Vec<PathBuf> {
        let Ok(placeholder_id) = "node".parse() else { return Vec::new() };
        let data = self.data_dir(None, placeholder_id);
        let promise = config::promise_file(&data, placeholder_id, &self.env);

        let mut dirs = Vec::new();
        dirs.extend(data.parent().map(Path::to_owned));
        if let Some(promise) = promise {
            dirs.extend(promise.parent().map(Path::to_owned));
        }
        dirs
    }

    /// Returns the data directories at the default location: that of the node `name`, and any other
    /// with the vote store of the node that it is named after.
    ///
    /// Anyone who can write to a volume can put a vote store there, so a mount point also needs the
    /// node's name. After a removal, only the host name is left to suggest that.
    pub(super) fn default_data_dirs(&self, name: Option<NodeId>) -> BTreeSet<PathBuf> {
        let mut dirs = BTreeSet::from_iter(name.map(|name| self.data_dir(None, name)));
        let Some(Ok(entries)) = self.state_dirs().first().map(fs::read_dir) else { return dirs };
        for entry in entries.flatten() {
            let has_default_name = name.is_none() && entry.file_name() == *machine::hostname();
            if let Ok(id) = entry.file_name().to_string_lossy().parse()
                && entry.file_type().is_ok_and(|kind| kind.is_dir())
                && (has_default_name
                    || is_mount_point(&entry.path()).is_ok_and(|is_mount| !is_mount))
                && store::stored_voters(&entry.path(), id).is_ok_and(|voters| !voters.is_empty())
            {
                dirs.insert(entry.path());
            }
        }
        dirs
    }

    /// Returns whether `directory` is a volume that a purge spares once the node has been removed.
    pub(super) fn is_spared_volume(&self, directory: &Path) -> bool {
        self.state_dirs().iter().any(|state| directory.parent() == Some(state.as_path()))
            && !directory.ends_with(machine::hostname())
            && is_mount_point(directory).unwrap_or(false)
    }

    /// Returns a path at or below each directory that `setup` may change.
    pub(super) fn changed_paths(&self) -> Vec<PathBuf> {
        let mut paths = self.state_dirs();
        paths.push(self.config.clone());
        if let Some((config, name)) = self.installed_node() {
            paths.extend(name.map(|name| self.data_dir(config.data_dir.as_deref(), name)));
            paths.extend(config.gossip.key_file);
        }
        paths.extend(self.default_data_dirs(None));

        if self.start_method != StartMethod::User {
            paths.extend([self.binary.clone(), PACKAGED_BINARY.into()]);
        }
        if self.is_service() {
            paths.extend(
                [ENABLED_UNITS, work::DROP_IN_PATH, environment_file::PATH].map(PathBuf::from),
            );
            paths.extend(LockUnit::all_installed().into_iter().map(|unit| unit.drop_in));
        }
        paths
    }

    /// Returns the status of the node on this machine, if it is running.
    pub(super) fn running_node(&self) -> Option<StatusResponse> {
        let node = local(Some(&self.config)).or_else(|_| local(None)).ok()?;
        node.read("/status").ok().map(|(_, status)| status)
    }

    /// Returns whether nothing suggests that a node has run here, apart from its data directory. The
    /// manifest also marks a restore, because a backup includes it.
    pub(super) fn is_new_installation(&self) -> bool {
        let has_data_elsewhere =
            || InstalledUnit::find().is_some_and(|service| service.location_override().is_some());
        !self.manifest.exists() && self.running_node().is_none() && !has_data_elsewhere()
    }

    /// Returns the command that invokes the installed binary.
    pub(super) fn command(&self) -> String {
        let is_in_path =
            self.start_method != StartMethod::User && self.binary != Path::new(BINARY_PATHS[1]);
        if is_in_path { "ringrift-p2p".to_owned() } else { self.binary.display().to_string() }
    }

    /// Returns the prefix for a suggested command that modifies this machine.
    pub(super) fn sudo_prefix(&self) -> &'static str {
        if self.env.is_root { "sudo " } else { "" }
    }

    /// Formats a suggested `setup` command with these options, in backticks.
    pub(super) fn setup_hint(&self, options: &str) -> String {
        format!("`{}{} setup {options}`", self.sudo_prefix(), self.command())
    }
}

fn is_mount_point(directory: &Path) -> io::Result<bool> {
    let parent = File::open(directory.join(".."))?;
    Ok(!is_same_mount(&File::open(directory.join("."))?, &parent)?)
}

/// Returns whether anyone has installed a unit for the virtual IP helper.
pub(super) fn has_address_unit() -> bool {
    ["/etc", "/usr/local/lib", "/usr/lib", "/lib"].iter().any(|prefix| {
        fs::symlink_metadata(format!("{prefix}/systemd/system/{ADDRESS_HELPER}@.service")).is_ok()
    })
}

/// Determines how the service was installed, if at all.
fn detect_service_unit(unit: &Path) -> Result<StartMethod, Failure> {
    let is_packaged = ["/usr/lib", "/lib"].iter().any(|dir| Path::new(dir).join(UNIT).exists());
    let Ok(text) = fs::read_to_string(unit) else {
        return Ok(if is_packaged { StartMethod::PackageUnit } else { StartMethod::SetupUnit });
    };

    if BINARY_PATHS.iter().any(|path| starts_program(&text, path)) {
        Ok(StartMethod::SetupUnit)
    } else if starts_program(&text, PACKAGED_BINARY) && !is_packaged {
        Ok(StartMethod::InstallScriptUnit)
    } else if starts_program(&text, "/ringrift-p2p") {
        Ok(StartMethod::PackageUnit)
    } else {
        Err(Failure::refused(format!(
            "{} starts a different program under the same service name: remove it first",
            unit.display()
        ))
        .nothing_changed())
    }
}

fn binary_path(manifest: &Manifest) -> PathBuf {
    let [preferred, fallback] = BINARY_PATHS.map(PathBuf::from);
    let is_this_binary = std::env::current_exe().is_ok_and(|current_exe| current_exe == preferred);
    let is_usable = is_this_binary || !is_read_only(&preferred);
    if is_usable && !manifest.lists(&fallback) { preferred } else { fallback }
}

/// Returns whether `path` is, or would be created, on a read-only file system.
pub(super) fn is_read_only(path: &Path) -> bool {
    let file_system = path.ancestors().find_map(|ancestor| statvfs(ancestor).ok());
    file_system.is_some_and(|file_system| file_system.f_flag.contains(StatVfsMountFlags::RDONLY))
}
