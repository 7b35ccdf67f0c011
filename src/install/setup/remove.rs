//! `setup --remove`: undoes `setup`. The node's data is kept unless `--purge` is given.
//!
//! A removal that fails can be run again. The data directory is deleted before the configuration
//! that locates it, and the binary and the manifest are deleted last.

use ringrift_client::api::{MemberState, ProblemCode, StatusResponse};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::install::has_admin_group;
use super::layout::{
    BINARY_PATHS, Layout, PACKAGED_BINARY, RECIPE_UNITS, StartMethod, has_address_unit,
};
use super::node_files::{self, PathError};
use super::options::SetupOptions;
use super::steps::{Manifest, Step, command, execute, preview};
use super::{service, work};
use crate::config::local::LocalNode;
use crate::config::{ADMIN_GROUP, SERVICE_USER};
use crate::exit::Failure;
use crate::install::durable::sync_paths;
use crate::install::staged_file::temporary_files;
use crate::system::accounts::LocalAccounts;
use crate::system::entry::Entry;
use crate::system::lock_unit::LockUnit;
use crate::terminal::print;

pub(super) fn run(
    layout: &Layout,
    mut manifest: Manifest,
    options: &SetupOptions,
) -> Result<(), Failure> {
    let running = layout.running_node();
    check_removable(layout, &manifest, options, running.as_ref())?;

    // The configuration that locates these is about to be deleted.
    let data_dirs = data_dirs(layout);
    let purged_dirs = purged_dirs(layout);
    let key_files = key_files(layout, running.as_ref());
    let changed_paths = layout.changed_paths();

    let steps = plan(layout, &manifest, options.purge);
    let has_nothing_to_do = steps.is_empty();
    if options.dry_run {
        preview(&steps)?;
        return print("Dry run: nothing has changed.\n");
    }
    execute(steps, &mut manifest).map_err(|aborted| aborted.failure)?;

    manifest.delete()?;
    remove_if_empty(layout.directory());
    if options.purge && layout.directory().is_symlink() {
        Entry::resolve(layout.directory())?.remove_file()?;
    }
    if layout.is_service() {
        remove_if_empty(&layout.unit.with_added_extension("d"));
        service::reload_units()?;
    }
    sync_paths(&changed_paths)?;

    let prefix = if has_nothing_to_do { "Nothing to remove.\n" } else { "" };
    let data = if options.purge {
        describe_mounts(&purged_dirs)
    } else {
        describe_kept_data(layout, &data_dirs)
    };
    let keys = describe_kept_keys(&key_files);
    print(&format!("{prefix}{data}{keys}{}", describe_remains(layout, running.as_ref())))
}

/// Fails if the removal must not proceed, or if the user declines to give up the quorum.
fn check_removable(
    layout: &Layout,
    manifest: &Manifest,
    options: &SetupOptions,
    running: Option<&StatusResponse>,
) -> Result<(), Failure> {
    // With an empty manifest, only a purge after an earlier removal may proceed. It must not wipe a
    // node that was configured by hand.
    let is_empty = manifest.files().next().is_none();
    if is_empty && (!options.purge || layout.config.exists() || running.is_some()) {
        return Err(Failure::refused("`setup` has not installed anything here").nothing_changed());
    }
    if options.purge && running.is_some() && !layout.is_service() {
        return Err(Failure::refused("the node is still running: stop it first").nothing_changed());
    }

    if let Some(node) = running
        && is_needed_for_quorum(node)
    {
        confirm_quorum_loss(&node.node_id, options.dry_run)?;
    }
    Ok(())
}

/// Returns the steps of the removal, in an order that lets it be repeated after a failure.
fn plan(layout: &Layout, manifest: &Manifest, purge: bool) -> Vec<Step> {
    let owns_address_unit = manifest.lists(&layout.address_unit());
    let mut steps = stop_units(layout, owns_address_unit, purge);

    if purge {
        steps.extend(configured_data_dir(layout).as_deref().and_then(purge_data_dir));
        steps.extend(default_dirs(layout).into_iter().map(purge_default_dir));
        steps.extend(purged_paths(layout, owns_address_unit).into_iter().map(delete));
    } else if layout.is_service() {
        steps.extend(work::restore_owner(layout));
    }
    steps.extend(leftovers(layout, manifest, purge).into_iter().map(delete));

    let (binary, files): (Vec<&Path>, Vec<&Path>) = installed_files(layout, manifest)
        .filter(|file| file.exists())
        .partition(|file| *file == layout.binary);
    for file in files {
        steps.push(dispose(file, layout, manifest, purge));
    }
    if purge {
        steps.extend(remove_accounts(layout));
    }

    steps.extend(remove_links(layout, manifest, owns_address_unit));
    for file in binary {
        steps.push(dispose(file, layout, manifest, purge));
    }
    steps
}

/// Returns the files of the manifest, except for any in a place where `setup` writes none. Another
/// account may own the configuration directory, and may have added those.
fn installed_files<'a>(layout: &Layout, manifest: &'a Manifest) -> impl Iterator<Item = &'a Path> {
    let mut known = BINARY_PATHS.map(PathBuf::from).to_vec();
    known.extend([
        layout.unit.clone(),
        layout.lock_unit(),
        layout.address_unit(),
        work::DROP_IN_PATH.into(),
    ]);

    manifest.files().filter(move |file| {
        let is_configuration =
            file.file_name().is_some() && file.parent() == Some(layout.directory());
        is_configuration || known.iter().any(|path| path == file)
    })
}

/// Returns the steps that stop the installed locks, the node and the virtual IP helpers.
fn stop_units(layout: &Layout, owns_address_unit: bool, purge: bool) -> Vec<Step> {
    let mut steps = Vec::new();
    if layout.is_service() {
        // These go first, because they release their locks through the node.
        steps.extend(LockUnit::all_installed().into_iter().map(uninstall));
    }

    if layout.is_service()
        && (layout.unit.exists() || layout.start_method == StartMethod::PackageUnit)
    {
        steps.push(Step::new("stop the service", move || {
            if purge {
                command(&["systemctl", "stop", "ringrift-lock@*"], "")?;
            }
            command(&["systemctl", "disable", "--now", "ringrift-p2p"], "")?;
            let _not_failed = service::control("reset-failed");
            Ok(())
        }));
    }

    // The helpers run as the service's user, which cannot be removed while it has processes.
    if (owns_address_unit || (purge && owns_service(layout))) && has_address_unit() {
        steps.extend(stop_address_helpers(layout));
    }
    steps
}

/// Returns the temporary files of interrupted runs. A purge adds the entries of the configuration
/// directory that the manifest does not list.
fn leftovers(layout: &Layout, manifest: &Manifest, purge: bool) -> BTreeSet<PathBuf> {
    let mut paths: BTreeSet<PathBuf> =
        installed_files(layout, manifest).flat_map(temporary_files).collect();
    paths.extend(temporary_files(&layout.key_file));

    if purge && !layout.directory().is_symlink() {
        for path in children(layout.directory()) {
            if path != layout.manifest && !manifest.lists(&path) {
                paths.insert(path);
            }
        }
    }
    paths
}

/// Returns the step that deletes a file of the manifest, or sets it aside to preserve edits.
pub(super) fn dispose(file: &Path, layout: &Layout, manifest: &Manifest, purge: bool) -> Step {
    if purge || manifest.is_unmodified(file) || file == LocalNode::path(&layout.config) {
        removal(file.to_owned(), Entry::remove_file)
    } else {
        keep_as_old(file.to_owned())
    }
}

/// Returns the steps that delete the links that `setup` has made to the binary.
fn remove_links(layout: &Layout, manifest: &Manifest, owns_address_unit: bool) -> Vec<Step> {
    let mut steps = Vec::new();
    if fs::read_link(PACKAGED_BINARY).is_ok_and(|target| target == Path::new(BINARY_PATHS[0]))
        && manifest.lists(&layout.unit)
    {
        steps.push(delete(PACKAGED_BINARY.into()));
    }

    let (link, target) = layout.address_link();
    if (owns_address_unit || layout.start_method == StartMethod::Root)
        && fs::read_link(&link).is_ok_and(|actual| actual == target)
    {
        steps.push(delete(link));
    }
    steps
}

/// Says where a removal without `--purge` has left the node's data, and how to delete it.
fn describe_kept_data(layout: &Layout, data_dirs: &[PathBuf]) -> String {
    let Some(kept) = data_dirs.iter().find(|directory| directory.exists()) else {
        return String::new();
    };

    // A later purge finds only the default directories, and spares a hand-written configuration.
    let can_purge = layout.state_dirs().contains(kept) && !layout.config.exists();
    let advice = if can_purge && layout.binary.exists() {
        "`setup --remove --purge` deletes it"
    } else if can_purge {
        "To delete it, run `setup --remove --purge` with another copy of the binary"
    } else if layout.is_spared_volume(kept) {
        "If you no longer need it, empty that directory"
    } else {
        "If you no longer need it, delete it yourself"
    };
    format!("The node's data is kept in {}. {advice}.\n", kept.display())
}

/// Returns the files that may hold a gossip key after the removal. Links are resolved, because a purge
/// deletes only the link.
fn key_files(layout: &Layout, running: Option<&StatusResponse>) -> BTreeSet<PathBuf> {
    let mut paths = vec![layout.key_file.clone()];
    paths.extend(layout.installed_node().and_then(|(config, _)| config.gossip.key_file));
    paths.extend(running.and_then(|node| node.gossip.key_file.as_ref()).map(PathBuf::from));

    let mut files = BTreeSet::new();
    for path in paths {
        let set_aside = path.with_added_extension("old");
        files.insert(fs::canonicalize(&path).unwrap_or(path));
        files.insert(fs::canonicalize(&set_aside).unwrap_or(set_aside));
    }
    files
}

/// Names the keys that the removal has left, such as one that the user has installed or rotated.
fn describe_kept_keys(key_files: &BTreeSet<PathBuf>) -> String {
    let mut text = String::new();
    for file in key_files {
        if file.exists() {
            text += &format!(
                "A gossip key is kept in {}. Delete it before you give up this machine.\n",
                file.display()
            );
        }
    }
    text
}

/// Names the directories that a purge has had to leave.
fn describe_mounts(purged_dirs: &[PathBuf]) -> String {
    let mut text = String::new();
    for directory in purged_dirs {
        if directory.exists() {
            text += &format!(
                "{} remains, because a volume is mounted at or below it.\n",
                directory.display()
            );
        }
    }
    text
}

/// Describes what else the removal has left for the user to deal with.
fn describe_remains(layout: &Layout, running: Option<&StatusResponse>) -> String {
    let mut text = String::new();
    if running.is_some() && !layout.is_service() {
        text += "The node is still running: stop it where it was started.\n";
    }

    let callers =
        if layout.start_method == StartMethod::User { Vec::new() } else { callers(Path::new("/")) };
    if !callers.is_empty() {
        text += "These files still use ringrift-p2p, and their commands will now fail. Edit or \
            remove them:\n\n";
        for file in callers {
            text += &format!("    {}\n", file.display());
        }
        text.push('\n');
    }

    if let Some(instructions) = running.and_then(leave_instructions) {
        text += &instructions;
    }
    text
}

/// Finds the administrator's systemd units, drop-ins and cron files below `root` that use this
/// program, and the links that enable `ringrift-lock@` units.
fn callers(root: &Path) -> Vec<PathBuf> {
    let mut files = vec![root.join("etc/crontab"), root.join("etc/anacrontab")];
    for period in ["d", "hourly", "daily", "weekly", "monthly"] {
        files.extend(children(&root.join(format!("etc/cron.{period}"))));
    }
    for directory in ["/etc/systemd/system", RECIPE_UNITS, "/var/spool/cron"] {
        for entry in children(&root.join(directory.trim_start_matches('/'))) {
            // The settings of the removed service have no effect without it.
            if !entry.ends_with("ringrift-p2p.service.d") {
                files.extend(children(&entry));
                files.push(entry);
            }
        }
    }

    files.retain(|file| is_caller(file));
    files.sort();
    files
}

fn is_caller(file: &Path) -> bool {
    if file.is_symlink() {
        return file.file_name().is_some_and(is_lock_unit);
    }
    if !file.is_file() {
        return false;
    }

    let Ok(text) = fs::read_to_string(file) else { return false };
    text.lines().any(|line| line.contains("ringrift-p2p") && !is_mere_mention(line))
}

/// Returns whether a line works the same without the program or the unit that it names.
fn is_mere_mention(line: &str) -> bool {
    let starts = ["#", ";", "Description=", "Documentation=", "Before=", "After="];
    starts.iter().any(|start| line.trim_start().starts_with(start))
}

fn children(directory: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };
    entries.flatten().map(|entry| entry.path()).collect()
}

fn is_lock_unit(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b"ringrift-lock@")
}

/// Returns whether the other machines lose their quorum when this one leaves.
fn is_needed_for_quorum(node: &StatusResponse) -> bool {
    // A stranded voter is listed as a suspect, but responds and votes.
    let others = node.voters.values().filter(|voter| {
        !voter.is_self && (voter.state() == Some(MemberState::Alive) || voter.alive)
    });
    node.alive_peers > 0
        && node.voters.contains_key(&node.node_id)
        && others.count() < node.voter_quorum_size
}

/// Warns before anything is removed. Only a user at a terminal is asked: a script may be
/// dismantling the whole cluster.
fn confirm_quorum_loss(name: &str, dry_run: bool) -> Result<(), Failure> {
    eprintln!(
        "warning: the other machines have no quorum without {name}. To keep the cluster running, \
         first run `sudo ringrift-p2p voters remove {name}`, or replace {name} with another \
         machine."
    );
    if dry_run || !io::stdin().is_terminal() {
        return Ok(());
    }

    eprint!("Remove this node anyway? [y/N] ");
    let mut reply = String::new();
    // A failed read leaves the reply empty, which declines.
    let _declined = io::stdin().read_line(&mut reply);
    match reply.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::refused("cancelled").nothing_changed()),
    }
}

/// Returns how to remove this node from the other machines' view of the cluster.
fn leave_instructions(node: &StatusResponse) -> Option<String> {
    let name = &node.node_id;
    if node.alive_peers == 0 {
        None
    } else if node.problems.iter().any(|problem| problem.code() == Some(ProblemCode::Removed)) {
        Some(format!("{name} has already been removed from the voters.\n"))
    } else if !is_needed_for_quorum(node) {
        Some(format!(
            "To remove {name} from the cluster, run on another machine:\n\n    sudo ringrift-p2p \
             voters remove {name}\n"
        ))
    } else {
        Some(format!(
            "Without {name}, the other machines have no quorum. To continue, they need `voters \
             rescue`: `ringrift-p2p voters` there prints the command.\n"
        ))
    }
}

/// Returns the directories that hold the node's data, most specific first.
fn data_dirs(layout: &Layout) -> Vec<PathBuf> {
    let mut dirs = Vec::from_iter(configured_data_dir(layout));
    dirs.extend(default_dirs(layout).into_iter().filter(|path| layout.is_spared_volume(path)));
    dirs.extend(layout.state_dirs());
    dirs
}

/// Returns the directories that a purge deletes, unless a mount point prevents that.
fn purged_dirs(layout: &Layout) -> Vec<PathBuf> {
    let mut dirs = layout.state_dirs();
    dirs.extend(configured_data_dir(layout).filter(|path| open_data_dir(path).is_ok()));
    dirs.push(layout.directory().to_owned());
    dirs
}

fn configured_data_dir(layout: &Layout) -> Option<PathBuf> {
    let (config, name) = layout.installed_node()?;
    Some(layout.data_dir(Some(config.data_dir.as_deref()?), name?))
}

/// Returns the existing directories at the default locations that hold the node's own files,
/// innermost first.
fn default_dirs(layout: &Layout) -> Vec<PathBuf> {
    let name = match layout.installed_node() {
        Some((config, name)) if config.data_dir.is_none() => name,
        _ => None,
    };
    let mut dirs = Vec::from_iter(layout.default_data_dirs(name));
    // Of a linked state directory, only the link is removed.
    dirs.retain(|path| path.parent().is_some_and(|parent| !parent.is_symlink()));
    dirs.extend(layout.state_dirs());
    dirs.retain(|path| fs::symlink_metadata(path).is_ok());
    dirs
}

/// Returns whether the service's user and settings belong to `setup`. A package that was installed
/// after `setup` still needs them.
fn owns_service(layout: &Layout) -> bool {
    layout.start_method == StartMethod::SetupUnit
        && !fs::symlink_metadata(PACKAGED_BINARY).is_ok_and(|metadata| metadata.is_file())
}

/// Returns the step that undoes `lock --install`. The administrator's drop-ins are kept.
fn uninstall(unit: LockUnit) -> Step {
    Step::new(format!("stop and remove {}", unit.name), move || {
        command(&["systemctl", "disable", "--now", &unit.name], "")?;
        let _not_failed = command(&["systemctl", "reset-failed", &unit.name], "");
        Entry::resolve(&unit.drop_in)?.remove_file()?;
        if let Some(directory) = unit.drop_in.parent() {
            remove_if_empty(directory);
        }
        Ok(())
    })
}

/// Returns the step that stops and disables the virtual IP helpers, if any are in use.
fn stop_address_helpers(layout: &Layout) -> Option<Step> {
    let enabled = children(&layout.unit.with_file_name("multi-user.target.wants"));
    let is_enabled =
        enabled.iter().any(|link| link.to_string_lossy().contains("/ringrift-address@"));
    if !is_enabled && !service::runs_address_helper() {
        return None;
    }

    Some(Step::new("stop and disable the virtual IP helpers", || {
        command(&["systemctl", "stop", "ringrift-address@*"], "")?;
        // Disabling a template disables all its instances.
        command(&["systemctl", "disable", "ringrift-address@.service"], "")
    }))
}

/// Returns what `--purge` deletes besides the configuration and the data.
fn purged_paths(layout: &Layout, owns_address_unit: bool) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    if matches!(layout.start_method, StartMethod::SetupUnit | StartMethod::Root) {
        paths.extend(BINARY_PATHS.map(|program| PathBuf::from(format!("{program}.old"))));
    }

    if owns_service(layout) {
        let units = layout.unit.parent().unwrap_or(&layout.unit);
        for directory in [units.to_owned(), units.join("multi-user.target.wants")] {
            for path in children(&directory) {
                if path.file_name().is_some_and(|name| is_our_unit(name, owns_address_unit)) {
                    paths.push(path);
                }
            }
        }
        paths.retain(|path| *path != layout.lock_unit() && *path != layout.address_unit());
        paths.push(Path::new(RECIPE_UNITS).join("ringrift-p2p.service.d"));
        paths.push(super::environment_file::PATH.into());
    }

    paths.retain(|path| fs::symlink_metadata(path).is_ok());
    paths
}

/// Returns whether an entry of a systemd directory configures or enables one of our units.
fn is_our_unit(name: &OsStr, owns_address_unit: bool) -> bool {
    let bytes = name.as_encoded_bytes();
    is_lock_unit(name)
        || bytes.starts_with(b"ringrift-p2p.service.")
        || (owns_address_unit && bytes.starts_with(b"ringrift-address@"))
}

/// Returns the steps that remove the service's user and the admin group.
fn remove_accounts(layout: &Layout) -> Vec<Step> {
    if !owns_service(layout) {
        return Vec::new();
    }

    let mut steps = Vec::new();
    if LocalAccounts::read().service_uid().is_some() {
        steps.push(Step::new(format!("remove the user {SERVICE_USER}"), || {
            command(&["userdel", SERVICE_USER], "")?;
            // Whether `userdel` removes the user's group depends on /etc/login.defs.
            let _ = command(&["groupdel", SERVICE_USER], "");
            Ok(())
        }));
    }
    if has_admin_group() {
        let text = format!("remove the group {ADMIN_GROUP}");
        steps.push(Step::new(text, || command(&["groupdel", ADMIN_GROUP], "")));
    }
    steps
}

/// Returns the step that deletes a configured data directory, or that says why it stays.
fn purge_data_dir(path: &Path) -> Option<Step> {
    fs::symlink_metadata(path).ok()?;
    Some(match open_data_dir(path) {
        Ok((entry, handle)) => Step::new(format!("remove {}", path.display()), move || {
            entry.remove_tree(&handle).map(drop)
        }),
        Err(error) => {
            let text = format!(
                "skip {}: {error}. If it holds this node's data, delete it yourself",
                path.display()
            );
            Step::new(text, || Ok(()))
        }
    })
}

fn open_data_dir(path: &Path) -> Result<(Entry, fs::File), PathError> {
    let entry = Entry::resolve(path)?;
    let handle = entry.handle()?;
    if handle.metadata()?.is_symlink() {
        // Only the link is removed, so its target is merely read.
        node_files::check_data_dir(&fs::File::open(path.join("."))?)?;
    } else {
        node_files::check_data_dir(&handle)?;
    }
    Ok((entry, handle))
}

/// Returns the step that deletes one of the [`default_dirs`], or empties it if it is a mount point.
fn purge_default_dir(path: PathBuf) -> Step {
    removal(path, |entry| entry.remove_tree(&entry.handle()?).map(drop))
}

fn delete(path: PathBuf) -> Step {
    removal(path, |entry| entry.remove_all().map(drop))
}

/// Returns the step that applies `remove` to `path`, unless an earlier step has deleted it.
fn removal(path: PathBuf, remove: fn(&Entry) -> io::Result<()>) -> Step {
    Step::new(format!("remove {}", path.display()), move || {
        match Entry::resolve(&path).and_then(|entry| remove(&entry)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    })
}

/// Removes a directory, unless it still holds the administrator's files.
fn remove_if_empty(directory: &Path) {
    if let Ok(entry) = Entry::resolve(directory) {
        let _in_use = entry.remove_dir();
    }
}

/// Renames an edited file to `NAME.old`. Under its original name, it would make the machine look
/// set up.
fn keep_as_old(file: PathBuf) -> Step {
    let kept = file.with_added_extension("old");
    let text = format!("keep {} as {}: it has been modified", file.display(), kept.display());
    Step::new(text, move || {
        let entry = Entry::resolve(&file)?;
        entry.rename(&entry.sibling(kept.file_name().unwrap_or_default()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringrift_client::api::VoterInfo;

    #[test]
    fn only_a_voter_gets_the_quorum_warning() {
        let advice = |name: &str| {
            let voter = |id: &str| {
                let state = if id == "a" || id == name { "alive" } else { "dead" }.to_owned();
                (id.to_owned(), VoterInfo { state, is_self: id == name, ..VoterInfo::default() })
            };
            let node = StatusResponse {
                node_id: name.to_owned(),
                voters: ["a", "b"].map(voter).into(),
                voter_quorum_size: 2,
                alive_peers: 1,
                ..StatusResponse::default()
            };
            leave_instructions(&node).unwrap()
        };
        assert!(advice("b").contains("voters rescue"));
        assert!(advice("observer").contains("voters remove observer"));
    }

    #[test]
    fn purge_is_recommended_with_a_binary_that_exists() {
        let home = tempfile::tempdir().unwrap();
        let layout = Layout::for_user(home.path());
        let data_dirs = layout.state_dirs();
        fs::create_dir_all(&data_dirs[0]).unwrap();
        assert!(describe_kept_data(&layout, &data_dirs).contains("another copy"));

        fs::write(&layout.binary, "").unwrap();
        assert!(!describe_kept_data(&layout, &data_dirs).contains("another copy"));
    }

    #[test]
    fn finds_units_and_cron_files_that_call_the_program() {
        let root = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let file = root.path().join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(&file, text).unwrap();
            file
        };
        let enable = |unit: &str, target: &str| {
            let link = root.path().join("etc/systemd/system/multi-user.target.wants").join(unit);
            fs::create_dir_all(link.parent().unwrap()).unwrap();
            std::os::unix::fs::symlink(target, &link).unwrap();
            link
        };
        enable("cron.service", "/lib/systemd/system/cron.service");
        let expected = [
            write("etc/cron.d/nightly", "0 3 * * * root ringrift-p2p once nightly -- true\n"),
            write(
                "etc/systemd/system/app.service.d/lock.conf",
                "ExecStart=ringrift-p2p lock app\n",
            ),
            enable("ringrift-lock@web.service", "../ringrift-lock@.service"),
            write("etc/systemd/system/worker.service", "Requires=ringrift-p2p.service\n"),
            write(
                "usr/local/lib/systemd/system/db.service.d/zz-lock.conf",
                "ExecStart=ringrift-p2p lock db\n",
            ),
            write("var/spool/cron/crontabs/root", "@daily ringrift-p2p once daily -- true\n"),
        ];
        write("etc/cron.d/other", "# formerly under ringrift-p2p\n@daily root true\n");
        write(
            "etc/systemd/system/firewall.service",
            "Description=Protects ringrift-p2p\nBefore=ringrift-p2p.service\nExecStart=nft -f rules\n",
        );
        write("etc/systemd/system/later.service", "After=ringrift-p2p.service\n");
        write("etc/systemd/system/ringrift-p2p.service.d/x.conf", "ExecStart=ringrift-p2p run\n");
        assert_eq!(callers(root.path()), expected);
    }
}
