//! Plans the installation or upgrade of the binary, its units and its user.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::layout::{
    BINARY_PATHS, Layout, PACKAGED_BINARY, StartMethod, has_address_unit, is_read_only,
};
use super::plan::Context;
use super::service::property;
use super::steps::{DesiredFile, Step, checksum, command};
use crate::config::{ADMIN_GROUP, SERVICE_USER};
use crate::exit::Failure;
use crate::install::staged_file::StagedFile;
use crate::system::accounts::{LocalAccounts, find_group, uid_and_gid};
use crate::system::entry::{Entry, set_directory_mode};

const UNIT: &str = include_str!("../../../config/systemd/ringrift-p2p.service");
const LOCK_UNIT: &str = include_str!("../../../config/systemd/ringrift-lock@.service");
const ADDRESS_UNIT: &str = include_str!("../../../config/systemd/ringrift-address@.service");
const SYSUSERS: &str = include_str!("../../../config/systemd/ringrift-p2p.sysusers");

/// Checksums of the units installed by the `install.sh` of this and earlier releases. Any other unit
/// has been edited, and is kept.
const RELEASED_UNITS: &[&str] = &[
    "66de49455b635c63cf339f2aba71a7fa9db653fc2e7601887462e974bc46a450",
    "34e3f034a074e15321d23d5ee75fc6a2fd7eef11d3df923aad3829d12b67a4ca",
    "112d106c78127a8493b42a7d241e0135c4fb5672431c5f252b752024746c247b",
    "24f554bbe699a106ccbf0c967aff9fb03a8477dbfe93442cb3df44ce6f94c4b6",
    "2a4c969224677a97cf51f871ef84c762e1ecbeaf5faf65e0273005bbbf29bb56",
    "844803fc4d054ca3481640f0cb81c1e92c70b30d721f136f88351cdae0218636",
    "4daf1e5152e927347e1e09e718ad730f4a78c68741c4afd3454dc98aac930168",
    "965cb6518d12ed36326fbc279c3d5875dc2132737dda9bbe517915727967d846",
    "5fbfb32f8cd7d848ebe0bc85103d5a157787dc1ba1f6267b1f4b9418aeae6f7e",
    "086d3a32cfdf42d62996da5bee08147fe06d138675df7c2e123837a01e8da4c0",
    "6b2bb2bee9a2087d73bcfd491acfbb34679fadcb52c130db8f7823f1fbb7ce8a",
];

/// Returns the installation steps, and a note if the service will keep running a different binary.
pub(super) fn steps(context: Context<'_>) -> Result<(Vec<Step>, Option<String>), Failure> {
    let Context { layout, manifest, .. } = context;
    let mut steps = Vec::new();
    if layout.start_method == StartMethod::User {
        return Ok((steps, None));
    }

    let this_binary = std::env::current_exe()
        .and_then(fs::read)
        .map_err(|error| Failure::unavailable(format!("cannot read this binary: {error}")))?;
    let is_installed = fs::read(&layout.binary).is_ok_and(|installed| installed == this_binary);
    let lock_unit = layout.lock_unit();
    let units = [(layout.unit.as_path(), UNIT), (lock_unit.as_path(), LOCK_UNIT)];

    let mut note = None;
    match layout.start_method {
        StartMethod::PackageUnit if !is_installed => {
            note = Some(format!(
                "the service runs a binary that `setup` did not install, and it differs from this \
                 one. Upgrade it the way it was installed, or run {PACKAGED_BINARY} itself"
            ));
        }
        StartMethod::PackageUnit | StartMethod::User => {}
        StartMethod::InstallScriptUnit => {
            if !is_installed {
                steps.push(upgrade(&layout.binary, this_binary, 0o755));
            }
            for (path, unit) in units {
                if needs_upgrade(path, unit) {
                    steps.push(upgrade(path, unit.into(), 0o644));
                }
            }
        }
        StartMethod::Root => {
            steps.extend(DesiredFile::new(&layout.binary, this_binary, 0o755).step(manifest)?);
            steps.extend(link_address_helper(layout));
        }
        StartMethod::SetupUnit => {
            steps.extend(DesiredFile::new(&layout.binary, this_binary, 0o755).step(manifest)?);
            steps.extend(link_for_sudo(layout));
            for (path, unit) in units {
                let unit = adapt_unit(unit, &layout.binary);
                steps.extend(DesiredFile::new(path, unit, 0o644).step(manifest)?);
            }

            // A helper from a package or from the administrator stays in charge.
            let path = layout.address_unit();
            if manifest.lists(&path) || !has_address_unit() {
                let unit = adapt_unit(ADDRESS_UNIT, &layout.binary);
                steps.extend(DesiredFile::new(&path, unit, 0o644).step(manifest)?);
                steps.extend(link_address_helper(layout));
            }
        }
    }

    if let Some(owner) = context.file_owner() {
        steps.extend(add_user());
        steps.extend(make_directory_accessible(context, &owner));
    }
    Ok((steps, note))
}

/// Returns the text that the service's unit has once [`steps`] have been executed.
pub(super) fn unit_text(layout: &Layout) -> String {
    match layout.start_method {
        StartMethod::SetupUnit => adapt_unit(UNIT, &layout.binary),
        StartMethod::InstallScriptUnit if needs_upgrade(&layout.unit, UNIT) => UNIT.to_owned(),
        _ => fs::read_to_string(property("FragmentPath")).unwrap_or_default(),
    }
}

/// Returns whether the unit at `path` is missing, or is an unedited one from an earlier release.
fn needs_upgrade(path: &Path, unit: &str) -> bool {
    let Ok(old) = fs::read(path) else { return true };
    old != unit.as_bytes() && RELEASED_UNITS.contains(&checksum(&old).as_str())
}

/// Adapts a unit from the package, which installs the binary elsewhere and includes man pages.
fn adapt_unit(unit: &str, program: &Path) -> String {
    let prefix = program.with_file_name("ringrift-");
    let unit = unit.replace("/usr/bin/ringrift-", &prefix.to_string_lossy());
    unit.split_inclusive('\n').filter(|line| !line.starts_with("Documentation=man:")).collect()
}

/// Replaces a file installed by `install.sh`. The file is not added to the manifest, so `--remove`
/// leaves it in place.
fn upgrade(path: &Path, bytes: Vec<u8>, mode: u32) -> Step {
    let path = path.to_owned();
    Step::staged(format!("upgrade {}", path.display()), move |_| {
        let file = StagedFile::new(&path, &bytes, mode)?;
        Ok(|| file.commit())
    })
}

pub(super) fn has_admin_group() -> bool {
    LocalAccounts::read().has_group(ADMIN_GROUP)
}

fn add_user() -> Option<Step> {
    if uid_and_gid(SERVICE_USER).is_ok() && has_admin_group() {
        return None;
    }
    let text = format!("add the user {SERVICE_USER} and the group {ADMIN_GROUP}");
    Some(Step::new(text, || command(&["systemd-sysusers", "-"], SYSUSERS)))
}

/// Lets the service enter a configuration directory that was created under a strict umask.
fn make_directory_accessible(context: Context<'_>, owner: &str) -> Option<Step> {
    let directory = context.layout.directory();
    let metadata = fs::metadata(directory).ok()?;
    let (user, group) = uid_and_gid(owner).ok().unzip();

    // A hand-written `User=` leaves the unit's `Group=` in effect.
    let is_unit_group = context.chosen_user.is_none()
        && find_group(&property("Group")) == Some(metadata.gid().into());
    let is_in_group = is_unit_group || Some(metadata.gid()) == group;
    let can_enter = metadata.mode() & 0o001 != 0
        || (is_in_group && metadata.mode() & 0o010 != 0)
        || Some(metadata.uid()) == user;
    if can_enter {
        return None;
    }

    let directory = directory.to_owned();
    Some(Step::new(format!("let {owner} enter {}", directory.display()), move || {
        let handle = Entry::resolve_target(&directory)?.handle()?;
        set_directory_mode(&handle, handle.metadata()?.mode() & 0o7777 | 0o011)
    }))
}

/// Makes the binary available as the virtual IP helper, unless that name is taken.
fn link_address_helper(layout: &Layout) -> Option<Step> {
    let (link, target) = layout.address_link();
    if fs::symlink_metadata(&link).is_ok() {
        return None;
    }
    let text = format!("link {}", link.display());
    Some(Step::new(text, move || Entry::resolve(&link)?.create_symlink(target)))
}

/// Makes `sudo ringrift-p2p` work where sudo's `secure_path` omits `/usr/local/bin`, as on RHEL.
fn link_for_sudo(layout: &Layout) -> Option<Step> {
    let sudoers = fs::read_to_string("/etc/sudoers").unwrap_or_default();
    let is_under_sudo = std::env::var_os("SUDO_USER").is_some();
    let sudo_path = if is_under_sudo { std::env::var("PATH").ok() } else { None };
    let mut paths = secure_path(&sudoers).into_iter().chain(sudo_path.as_deref());

    let link = Path::new(PACKAGED_BINARY);
    let is_needed = layout.binary == Path::new(BINARY_PATHS[0])
        && paths.any(|path| path.split(':').all(|dir| dir != "/usr/local/bin"))
        && fs::symlink_metadata(link).is_err()
        && !is_read_only(link);
    if !is_needed {
        return None;
    }

    Some(Step::new(format!("link {PACKAGED_BINARY}, where sudo finds it"), || {
        Entry::resolve(link)?.create_symlink(Path::new(BINARY_PATHS[0]))
    }))
}

fn secure_path(sudoers: &str) -> Option<&str> {
    let mut defaults = sudoers.lines().filter(|line| line.trim_start().starts_with("Defaults"));
    let (_, value) = defaults.rfind(|line| line.contains("secure_path"))?.split_once('=')?;
    Some(value.trim().trim_matches('"'))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise the next release would mistake this one's units for edited ones.
    #[test]
    fn checksums_of_the_current_units_are_listed() {
        for unit in [UNIT, LOCK_UNIT] {
            let checksum = checksum(unit.as_bytes());
            assert!(
                RELEASED_UNITS.contains(&checksum.as_str()),
                "add {checksum}, and keep the others"
            );
        }
    }

    #[test]
    fn parses_rhel_and_debian_secure_path() {
        let rhel = "# Defaults secure_path = /x\nDefaults    secure_path = /sbin:/bin:/usr/bin\n";
        assert_eq!(secure_path(rhel), Some("/sbin:/bin:/usr/bin"));
        let debian = "Defaults\tenv_reset\nDefaults\tsecure_path=\"/usr/local/bin:/bin\"\n";
        assert_eq!(secure_path(debian), Some("/usr/local/bin:/bin"));
        assert_eq!(secure_path("root ALL=(ALL) ALL\n"), None);
    }

    #[test]
    fn installed_units_refer_only_to_what_setup_installs() {
        for unit in [UNIT, LOCK_UNIT, ADDRESS_UNIT] {
            let unit = adapt_unit(unit, Path::new(BINARY_PATHS[1]));
            assert!(unit.contains("/opt/bin/ringrift-"), "{unit}");
            assert!(!unit.contains("/usr/bin") && !unit.contains("=man:"), "{unit}");
        }
    }
}
