//! Tests of `rkube_commit::commit!` in a small package that has a library and a binary, as the root package does.

use crate::root;
use std::fs;
use std::path::Path;
use std::process::Command;

/// Runs a shell command in `dir`, and returns its standard output and standard error.
fn run(dir: &Path, command: &str) -> (String, String) {
    let mut shell = Command::new("sh");
    shell.args(["-ec", command]).current_dir(dir).env("CARGO", env!("CARGO"));
    shell.env("GIT_CONFIG_GLOBAL", "/dev/null").env("CARGO_TARGET_DIR", "target");
    let output = shell.env_remove("RKUBE_COMMIT").output().unwrap();
    assert!(output.status.success(), "{command}: {output:?}");
    let text = |bytes| String::from_utf8(bytes).unwrap().trim().to_owned();
    (text(output.stdout), text(output.stderr))
}

fn write_package(dir: &Path) {
    let manifest = format!(
        "[package]\nname = 'sample'\nedition = '2024'\n[dependencies]\nrkube-commit.path = {:?}\n",
        root().join("packaging/commit")
    );
    let main = r#"fn main() { print!("{}", rkube_commit::commit!().unwrap_or("none")) }"#;
    fs::create_dir_all(dir.join("src")).unwrap();
    for (name, text) in [("Cargo.toml", &*manifest), ("src/lib.rs", ""), ("src/main.rs", main)] {
        fs::write(dir.join(name), text).unwrap();
    }
}

const RUN: &str = r#""$CARGO" run --offline --verbose"#;
const COMMIT: &str = "git -c user.name=test -c user.email=test@example.com commit -q --allow-empty -m test; \
    git rev-parse HEAD";

#[test]
fn new_commit_rebuilds_only_the_binary() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    write_package(dir);
    let first = run(dir, &format!("git init -q; {COMMIT}; git pack-refs --all")).0;
    assert_eq!(run(dir, RUN).0, first);
    let log = run(dir, RUN).1;
    assert!(!log.contains("--crate-name"), "{log}");

    let second = run(dir, COMMIT).0;
    let (commit, log) = run(dir, RUN);
    assert_eq!(commit, second);
    assert!(log.contains("src/main.rs") && log.matches("--crate-name").count() == 1, "{log}");

    run(dir, "git checkout -q --detach HEAD~");
    assert_eq!(run(dir, RUN).0, first);
}

#[test]
fn source_archive_takes_its_commit_only_from_the_variable() {
    let outer = tempfile::tempdir().unwrap();
    run(outer.path(), &format!("git init -q; {COMMIT}"));
    let dir = outer.path().join("archive");
    write_package(&dir);
    assert_eq!(run(&dir, RUN).0, "none");
    assert_eq!(run(&dir, &format!("RKUBE_COMMIT=abc123 {RUN}")).0, "abc123");
}
