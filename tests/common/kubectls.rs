//! Finds the upstream kubectl binaries installed on this machine.

use std::collections::BTreeMap;
use std::env::{split_paths, var_os};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// The oldest supported kubectl minor version.
const MIN_MINOR_VERSION: u32 = 27;

/// The oldest and the newest kubectl from 1.27 on, or with `RKUBE_EVERY_KUBECTL` one of each minor version, oldest first.
/// They are among the files that `RKUBE_TEST_KUBECTL` lists (colon-separated), and those in PATH, beside the target of a
/// link in PATH, in `/usr/lib/*/bin` and from `make clients`.
pub fn kubectls() -> Vec<(u32, String)> {
    static FOUND: LazyLock<BTreeMap<u32, String>> = LazyLock::new(|| {
        let versioned = |path: PathBuf| Some((minor_version(&path)?, path.display().to_string()));
        let found = candidates().into_iter().rev().filter_map(versioned);
        found.filter(|(minor, _)| *minor >= MIN_MINOR_VERSION).collect()
    });
    assert!(
        !FOUND.is_empty(),
        "no kubectl of 1.{MIN_MINOR_VERSION} or newer: `make clients` installs one"
    );
    let mut chosen = Vec::from_iter(FOUND.clone());
    if var_os("RKUBE_EVERY_KUBECTL").is_none() && chosen.len() > 2 {
        chosen.drain(1..chosen.len() - 1);
    }
    chosen
}

/// The path of the newest kubectl.
pub fn newest() -> String {
    kubectls().pop().expect("a kubectl").1
}

fn candidates() -> Vec<PathBuf> {
    let listed = |name: &str| split_paths(&var_os(name).unwrap_or_default()).collect::<Vec<_>>();
    let entries = |directory: &Path| std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut directories = listed("PATH");
    let beside_target = |directory: &PathBuf| {
        Some(directory.join("kubectl").canonicalize().ok()?.parent()?.to_owned())
    };
    directories.extend(directories.iter().filter_map(beside_target).collect::<Vec<_>>());
    directories.extend(entries(Path::new("/usr/lib")).map(|entry| entry.path().join("bin")));
    directories.push(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/clients/kubectl"));
    let files = directories.iter().flat_map(|directory| entries(directory)).filter(|entry| {
        let name = entry.file_name();
        name == "kubectl" || name.to_string_lossy().starts_with("kubectl.1.")
    });
    listed("RKUBE_TEST_KUBECTL").into_iter().chain(files.map(|entry| entry.path())).collect()
}

fn minor_version(kubectl: &Path) -> Option<u32> {
    let output = Command::new(kubectl).args(["version", "--client", "-o", "json"]).output().ok()?;
    let json: serde_json::Value = serde_json::from_slice(&output.stdout).ok()?;
    let minor = json["clientVersion"]["minor"].as_str()?;
    minor.trim_end_matches(|c: char| !c.is_ascii_digit()).parse().ok()
}
