//! Runs the scripts in `tests/clients` with the official Python and JavaScript clients, which `make clients` installs.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::finish;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

pub const TESTS: &[Test] = &[("python", python), ("javascript", javascript)];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The path of something that `make clients` installed.
pub fn installed(name: &str) -> PathBuf {
    let path = root().join("target/clients").join(name);
    assert!(path.exists(), "{} is missing: `make clients` installs it", path.display());
    path
}

fn run_script(cluster: &Cluster, program: &Path, script: &Path, name: &str) {
    let namespace = cluster.namespace(name);
    let mut command = Command::new(program);
    command.arg(script).arg(&namespace.name).stdin(Stdio::null());
    // The Python client writes its discovery cache into the temporary directory.
    let temporary = tempfile::tempdir().expect("a directory");
    command.env("KUBECONFIG", cluster.kubeconfig()).env("TMPDIR", temporary.path());
    let ran = finish(&mut command, name);
    assert!(ran.code == 0 && ran.stdout.ends_with("all done\n"), "{ran:?}");
}

fn python(cluster: &Cluster) {
    let script = root().join("tests/clients/python/trial.py");
    run_script(cluster, &installed("python/bin/python"), &script, "python");
}

fn javascript(cluster: &Cluster) {
    run_script(cluster, Path::new("node"), &node_script("trial.mjs"), "javascript");
}

/// Copies a script of `tests/clients/node` beside the installed modules, because Node resolves imports relative to it.
pub fn node_script(name: &str) -> PathBuf {
    let script = installed("node/node_modules").with_file_name(name);
    std::fs::copy(root().join("tests/clients/node").join(name), &script).expect("a copy");
    script
}
