//! The Debian package: its contents, and the effects of installing, upgrading, removing and purging
//! it.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

use super::{read_repo_file, repo_path, run_checked};

#[test]
fn package_creates_a_private_environment_file() {
    let root = tempfile::tempdir().unwrap();
    let template = root.path().join("usr/share/ringrift-p2p/default");
    fs::create_dir_all(template.parent().unwrap()).unwrap();
    fs::copy(repo_path("config/debian/default"), template).unwrap();

    let mut postinst = Command::new("sh");
    postinst.arg(repo_path("config/debian/postinst")).arg("configure");
    run_checked(postinst.env("DPKG_ROOT", root.path()));
    let file = fs::metadata(root.path().join("etc/default/ringrift-p2p")).unwrap();
    assert_eq!(file.mode() & 0o777, 0o600);
}

#[test]
fn package_assets_exist() {
    let manifest = read_repo_file("Cargo.toml");
    let assets = manifest.split("\nassets = [\n").nth(1).and_then(|rest| rest.split("\n]").next());
    let sources = assets.unwrap().lines().filter_map(|line| line.split('"').nth(1));
    let sources: Vec<_> = sources.filter(|source| !source.starts_with("target/")).collect();
    assert!(sources.len() > 8, "{sources:?}");
    for source in sources {
        let path = match source.rsplit_once('/') {
            Some((directory, pattern)) if pattern.contains('*') => directory,
            _ => source,
        };
        assert!(fs::symlink_metadata(repo_path(path)).is_ok(), "{source}");
    }
    assert!(repo_path("CHANGELOG.md").exists() && repo_path("LICENSE-APACHE").exists());
    assert_eq!(
        fs::read_link(repo_path("config/debian/p2p_orchestrator")).ok(),
        Some("ringrift-p2p".into())
    );
}

/// Docker gives a mounted directory the mode that it has in the image, and the node does not run as
/// root.
#[test]
fn image_has_writable_run_directory() {
    let dir = tempfile::tempdir().unwrap();
    let image = dir.path().join("image.tar");
    run_checked(
        Command::new(repo_path("dist/image")).arg(repo_path("dist/image")).arg("amd64").arg(&image),
    );
    let list_layer = "tar -xOf \"$0\" layer.tar.gz | tar -tvz";
    let list = run_checked(Command::new("sh").args(["-c", list_layer]).arg(&image));
    let run_dir = list.lines().find(|line| line.ends_with(" run/"));
    assert!(run_dir.is_some_and(|run_dir| run_dir.starts_with("drwxrwxrwt")), "{list}");
}

/// An empty root directory for dpkg.
struct DpkgRoot {
    dir: TempDir,
}

impl DpkgRoot {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        for directory in ["info", "updates", "triggers"] {
            fs::create_dir_all(dir.path().join("var/lib/dpkg").join(directory)).unwrap();
        }
        fs::create_dir(dir.path().join("etc")).unwrap();
        fs::write(dir.path().join("var/lib/dpkg/status"), "").unwrap();
        Self { dir }
    }

    /// Runs dpkg on this root.
    #[track_caller]
    fn dpkg(&self, args: &[&str]) -> String {
        let mut dpkg = Command::new("dpkg");
        dpkg.arg(format!("--root={}", self.dir.path().display()));
        run_checked(
            dpkg.args(["--force-script-chrootless", "--force-depends", "--force-confold"])
                .args(args),
        )
    }

    fn path(&self, path: &str) -> PathBuf {
        self.dir.path().join(path.trim_start_matches('/'))
    }
}

#[test]
#[ignore = "requires a package: dist/build && cargo test --test slow -- --ignored package"]
fn package_keeps_local_changes_and_purges_cleanly() {
    let package = super::package();
    let package = package.to_str().unwrap();
    let root = DpkgRoot::new();
    root.dpkg(&["-i", package]);
    let program = root.path("/usr/bin/ringrift-p2p");
    let version = run_checked(Command::new(&program).arg("--version"));
    assert_eq!(version, format!("ringrift-p2p {}\n", env!("CARGO_PKG_VERSION")));
    let legacy_help =
        run_checked(Command::new(root.path("/usr/bin/p2p_orchestrator")).args(["run", "--help"]));
    assert!(legacy_help.contains("--data-dir"), "{legacy_help}");
    // Without the musl target, dist/build warns and links dynamically.
    let target = format!("{}-unknown-linux-musl", std::env::consts::ARCH);
    let target_libdir =
        run_checked(Command::new("rustc").args(["--print", "target-libdir", "--target", &target]));
    if Path::new(target_libdir.trim()).exists() {
        let ldd_output = Command::new("ldd").arg(&program).output().expect("failed to run ldd");
        let ldd_output = String::from_utf8_lossy(&ldd_output.stdout).into_owned();
        assert!(ldd_output.contains("statically linked"), "{ldd_output}");
    }
    let size = fs::metadata(&program).unwrap().len();
    assert!(size <= 20_000_000, "the program has {size} bytes");
    for path in [
        "/usr/lib/systemd/system/ringrift-p2p.service",
        "/usr/lib/systemd/system/ringrift-lock@.service",
        "/usr/share/man/man1/ringrift-p2p.1.gz",
        "/usr/share/man/man1/ringrift-p2p-run.1.gz",
        "/usr/share/bash-completion/completions/ringrift-p2p",
        "/usr/share/zsh/vendor-completions/_ringrift-p2p",
        "/usr/share/doc/ringrift-p2p/examples/prometheus/alerts.yaml",
        "/usr/share/doc/ringrift-p2p/examples/distributed_hosts.yaml",
        "/usr/share/doc/ringrift-p2p/docs/runbook.md",
        "/usr/share/doc/ringrift-p2p/CHANGELOG.md",
        "/usr/share/doc/ringrift-p2p/LICENSE-THIRD-PARTY",
        "/usr/share/doc/ringrift-p2p/LICENSE-MUSL",
    ] {
        assert!(root.path(path).exists(), "{path}");
    }
    let users = fs::read_to_string(root.path("/etc/passwd")).expect("missing passwd file");
    assert!(users.starts_with("ringrift-p2p:x:") && users.contains("/usr/sbin/nologin"), "{users}");
    // Nothing is started or enabled before there is a configuration.
    assert!(!root.path("/etc/systemd/system/multi-user.target.wants").exists());
    assert!(!root.path("/etc/ringrift").exists());

    // An upgrade keeps what an operator has changed, and the votes.
    let defaults_file = root.path("/etc/default/ringrift-p2p");
    fs::write(&defaults_file, "RINGRIFT_NODE_ID=hetzner-cpu1\n").unwrap();
    let votes = root.path("/var/lib/ringrift-p2p/hetzner-cpu1/votes");
    fs::create_dir_all(votes.parent().unwrap()).unwrap();
    fs::write(&votes, "votes").unwrap();
    root.dpkg(&["-i", package]);
    let read = |path: &Path| fs::read_to_string(path).ok();
    assert_eq!(read(&defaults_file).as_deref(), Some("RINGRIFT_NODE_ID=hetzner-cpu1\n"));

    root.dpkg(&["-r", "ringrift-p2p"]);
    assert!(!program.exists() && defaults_file.exists() && votes.exists());
    root.dpkg(&["-P", "ringrift-p2p"]);
    assert!(!defaults_file.exists() && !root.path("/var/lib/ringrift-p2p").exists());
    let leftovers: Vec<_> =
        walk(root.dir.path()).into_iter().filter(|path| belongs_to_package(path)).collect();
    assert!(leftovers.is_empty(), "{leftovers:?}");
}

fn belongs_to_package(path: &Path) -> bool {
    let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
    name.is_some_and(|name| name.contains("ringrift") || name.contains("p2p_orchestrator"))
}

fn walk(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().filter_map(Result::ok);
    let paths = entries.map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { walk(&path) } else { vec![path] }).collect()
}
