//! Structural rules that neither the compiler nor clippy can check.

#![cfg(test)]

use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The modules of `proto/src`, lowest layer first. A module may import only from lower layers.
const PROTO_LAYERS: &[&[&str]] = &[
    &["audit", "hash", "latest", "rng", "sender", "setup", "tailscale", "time"],
    &["past_promises", "private_ranges", "stalls"],
    &["locks", "path_monitor", "transport_choice"],
    &["election", "membership"],
    &["node"],
];

/// The modules of `src`, lowest layer first.
const DAEMON_LAYERS: &[&[&str]] = &[
    &["config"],
    &["telemetry"],
    &["system"],
    &["peer", "store"],
    &["net"],
    &["state"],
    &["diagnosis"],
    &["http"],
    &["process"],
    &["exit"],
    &["terminal"],
    &["forward", "node_client", "work"],
    &["driver"],
    &["startup"],
    &["demo", "holder", "install", "netcheck", "rollout"],
    &["cli"],
    &["main", "internals"],
];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Lists the files under `directory` recursively, relative to it.
fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            found.extend(files(&entry.path()).into_iter().map(|file| name.join(file)));
        } else {
            found.push(name);
        }
    }
    found
}

/// Returns the top-level modules that a line of code refers to, from a module nested `depth` deep.
fn imported_modules(line: &str, depth: usize) -> Vec<&str> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut modules = Vec::new();
    for prefix in ["crate::".to_owned(), "super::".repeat(depth)] {
        for path in line.split(&prefix).skip(1) {
            let items =
                path.strip_prefix('{').map_or(vec![path], |group| group.split(',').collect());
            modules
                .extend(items.iter().filter_map(|item| item.trim().split(|c| !is_word(c)).next()));
        }
    }
    modules
}

/// Returns the imports in a source file that do not point to a lower layer. Tests are exempt.
fn upward_imports(layers: &[&[&str]], file: &str, source: &str) -> Vec<String> {
    let layer = |module: &str| layers.iter().position(|layer| layer.contains(&module));
    let mut path: Vec<&str> = file.trim_end_matches(".rs").split('/').collect();
    path.retain(|name| !["mod", "lib"].contains(name));
    let Some(&module) = path.first() else { return Vec::new() };
    if path.contains(&"tests") {
        return Vec::new();
    }
    let Some(own_layer) = layer(module) else {
        return vec![format!("{file}: add `{module}` to a layer in tests/structure.rs")];
    };
    let lines = source.lines().take_while(|line| !line.ends_with("mod tests {")).zip(1..);
    let mut violations = Vec::new();
    for (line, number) in lines.filter(|(line, _)| !line.trim_start().starts_with("//")) {
        for imported in imported_modules(line, path.len()) {
            if imported != module && layer(imported).is_some_and(|layer| layer >= own_layer) {
                violations
                    .push(format!("{file}:{number}: `{module}` must not import `{imported}`"));
            }
        }
    }
    violations
}

#[test]
fn modules_import_only_from_lower_layers() {
    for (directory, layers) in [("proto/src", PROTO_LAYERS), ("src", DAEMON_LAYERS)] {
        let directory = root().join(directory);
        let mut sources = files(&directory);
        sources.retain(|file| file.extension().is_some_and(|extension| extension == "rs"));
        assert!(sources.contains(&"lib.rs".into()));
        let violations = sources.iter().flat_map(|file| {
            let source = fs::read_to_string(directory.join(file)).unwrap();
            upward_imports(layers, file.to_str().unwrap(), &source)
        });
        assert_eq!(violations.collect::<Vec<_>>(), [""; 0]);
    }
}

#[test]
fn layering_check_detects_upward_imports() {
    for (file, source, expected) in [
        ("http/mod.rs", "use crate::driver::Driver;", 1),
        ("http/mod.rs", "use crate::{config, work, cli};", 2),
        ("http/mod.rs", "use super::driver;", 1),
        ("http/route.rs", "fn f(driver: super::super::driver::Driver) {}", 1),
        ("peer/dial.rs", "use crate::store::Store;", 1),
        ("unknown/mod.rs", "", 1),
        ("http/route.rs", "use super::work; use crate::http::Fields;", 0),
        ("http/route.rs", "// crate::driver\nmod tests {\nuse crate::driver;", 0),
    ] {
        assert_eq!(upward_imports(DAEMON_LAYERS, file, source).len(), expected, "{file}: {source}");
    }
}

#[test]
fn crates_forbid_unsafe_code_and_only_wire_uses_bincode() {
    let manifest = |directory: &str| fs::read_to_string(root().join(directory).join("Cargo.toml"));
    assert!(manifest(".").unwrap().contains("[workspace.lints.rust]\nunsafe_code = \"forbid\""));
    for directory in [".", "address", "client", "proto", "tests/attribute", "tests/support", "wire"]
    {
        let manifest = manifest(directory).unwrap();
        assert!(manifest.contains("[lints]\nworkspace = true"), "{directory}");
        assert_eq!(manifest.contains("\nbincode"), directory == "wire", "{directory}");
    }
}

/// Returns the identifiers and keywords of a source file, without those in comment lines.
fn words(source: &str) -> impl Iterator<Item = &str> {
    let code = source.lines().filter(|line| !line.trim_start().starts_with("//"));
    code.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_'))
}

/// The compiler never reports a library's public items as dead code. This check compares names, so
/// it misses an unused item that shares its name with something else.
#[test]
fn test_library_has_no_unused_functions_or_constants() {
    let mut library = String::new();
    let mut all_sources = String::new();
    for directory in ["tests", "benches"] {
        for file in files(&root().join(directory)) {
            if file.extension().is_none_or(|extension| extension != "rs") {
                continue;
            }
            let source = fs::read_to_string(root().join(directory).join(&file)).unwrap();
            all_sources += &source;
            if file.starts_with("support") {
                library += &source;
            }
        }
    }

    let mut occurrences: BTreeMap<&str, usize> = BTreeMap::new();
    for word in words(&all_sources).filter(|word| !word.is_empty()) {
        *occurrences.entry(word).or_default() += 1;
    }

    let library: Vec<&str> = words(&library).collect();
    assert!(library.contains(&"wait_for"));
    for window in library.windows(3) {
        if let ["pub", "fn" | "const", name] | ["const", "fn", name] = window {
            assert!(occurrences[name] > 1, "`{name}` in tests/support is never used");
        }
    }
}

/// The compatibility tests compare against these records, so not even `UPDATE=1` may change them.
#[test]
fn release_fixtures_match_their_checksums() {
    let fixtures = root().join("tests/fixtures");
    let list = fs::read_to_string(fixtures.join("SHA256SUMS")).unwrap();
    let mut expected: BTreeMap<&Path, &str> = list
        .lines()
        .map(|line| line.split_once("  ").unwrap())
        .map(|(checksum, file)| (Path::new(file), checksum))
        .collect();
    for file in files(&fixtures).iter().filter(|file| file.components().count() > 1) {
        let digest = Sha256::digest(fs::read(fixtures.join(file)).unwrap());
        let actual: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(expected.remove(file.as_path()), Some(&*actual), "{file:?} is new or modified");
    }
    assert!(expected.is_empty(), "deleted: {:?}", expected.keys());
}
