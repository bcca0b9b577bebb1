//! The commit of a project's files.

use std::path::Path;
use std::process::{Command, Stdio};

/// Names the commit of files that are not in a work tree, such as those that a Git hook has unpacked.
const VARIABLE: &str = "RKUBE_COMMIT";
const MAX_COMMIT_CHARS: usize = 64;

/// The abbreviated commit of a directory, with `-dirty` if files differ from it. `None` without Git or a repository.
pub fn commit_of(directory: &Path) -> Option<String> {
    let commit = std::env::var(VARIABLE).ok().or_else(|| describe(directory))?;
    let commit = String::from_iter(commit.trim().chars().take(MAX_COMMIT_CHARS));
    (!commit.is_empty()).then_some(commit)
}

fn describe(directory: &Path) -> Option<String> {
    let mut git = Command::new("git");
    git.args([
        "-c",
        "core.fsmonitor=false",
        "describe",
        "--always",
        "--dirty",
        "--abbrev=12",
        "--exclude=*",
    ]);
    // In a hook, the variable names a repository whose HEAD is not yet that of the files.
    git.current_dir(directory).env_remove("GIT_DIR").stdin(Stdio::null());
    let output = git.output().ok().filter(|output| output.status.success())?;
    String::from_utf8(output.stdout).ok()
}
