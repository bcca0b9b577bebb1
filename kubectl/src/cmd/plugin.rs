//! `plugin list`, and running plugins: executables named `kubectl-NAME` in `PATH`.

use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::platform::{exec, is_executable};
use std::env::consts::EXE_SUFFIX;
use std::ffi::OsString;
use std::path::{PathBuf, is_separator};

/// The name prefixes of plugins.
const PREFIXES: [&str; 2] = ["rkubectl-", "kubectl-"];

/// Provides utilities for interacting with plugins.
#[derive(clap::Args, Debug)]
pub struct PluginArgs {
    #[command(subcommand)]
    sub: Sub,
}

#[derive(clap::Subcommand, Debug)]
enum Sub {
    /// List all visible plugin executables on a user's PATH
    List {
        /// Print only the file names
        #[arg(long)]
        name_only: bool,
    },
}

fn path_dirs() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut dirs: Vec<PathBuf> = Vec::new();
    for dir in std::env::split_paths(&path) {
        if !dir.as_os_str().is_empty() && !dirs.contains(&dir) {
            dirs.push(dir);
        }
    }
    dirs
}

pub fn run(ctx: &Context, args: &PluginArgs) -> Result<()> {
    let Sub::List { name_only } = &args.sub;
    let mut found = Vec::new();
    let mut warnings = Vec::new();
    for dir in path_dirs() {
        let Ok(entries) = std::fs::read_dir(&dir) else { continue };
        let mut names: Vec<PathBuf> = entries.flatten().map(|e| e.path()).collect();
        names.sort();
        for path in names {
            let name =
                path.file_name().map(|n| n.to_string_lossy().into_owned()).unwrap_or_default();
            if !PREFIXES.iter().any(|p| name.starts_with(p)) || path.is_dir() {
                continue;
            }
            let shown = if *name_only { name.clone() } else { path.display().to_string() };
            let mut lines = vec![shown];
            if !is_executable(&path) {
                warnings.push(());
                lines.push(format!(
                    "  - warning: {} identified as a kubectl plugin, but it is not executable",
                    path.display()
                ));
            }
            found.extend(lines);
        }
    }
    if found.is_empty() {
        return Err(Error::msg("unable to find any kubectl plugins in your PATH"));
    }
    ctx.io.line("The following compatible plugins are available:\n");
    found.iter().for_each(|line| ctx.io.line(line));
    match warnings.len() {
        0 => Ok(()),
        1 => Err(Error::msg("one plugin warning was found")),
        n => Err(Error::msg(format!("{n} plugin warnings were found"))),
    }
}

/// Replaces this process with the plugin for a command line, trying the longest name first (`kubectl-a-b` before
/// `kubectl-a` for `a b`). Returns only if there is none, or with the error of starting it.
pub fn exec_plugin(args: &[OsString]) -> Option<std::io::Error> {
    let words: Vec<String> = args
        .iter()
        .skip(1)
        .map(|a| a.to_string_lossy().into_owned())
        .take_while(|a| !a.starts_with('-'))
        .collect();
    let (program, used) = find(&words, &path_dirs())?;
    Some(exec(std::process::Command::new(program).args(&args[1 + used..])))
}

fn find(words: &[String], dirs: &[PathBuf]) -> Option<(PathBuf, usize)> {
    for used in (1..=words.len()).rev() {
        // A slash could lead out of the directory.
        if words[..used].iter().any(|w| w.is_empty() || w.contains(is_separator)) {
            continue;
        }
        let name = words[..used].iter().map(|w| w.replace('-', "_")).collect::<Vec<_>>().join("-");
        for prefix in PREFIXES {
            let file = format!("{prefix}{name}{EXE_SUFFIX}");
            if let Some(path) = dirs.iter().map(|f| f.join(&file)).find(|p| is_executable(p)) {
                return Some((path, used));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn longest_matching_plugin_name_is_chosen() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["kubectl-a", "kubectl-a-b_c"] {
            let path = dir.path().join(name);
            std::fs::write(&path, "#!/bin/sh\n").unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        }
        let dirs = [dir.path().to_owned()];
        let find = |words: &[&str]| {
            let words: Vec<String> = words.iter().map(|w| (*w).into()).collect();
            find(&words, &dirs)
                .map(|(p, used)| (p.file_name().unwrap().to_string_lossy().into_owned(), used))
        };
        assert_eq!(find(&["a", "b-c", "d"]), Some(("kubectl-a-b_c".into(), 2)));
        assert_eq!(find(&["a", "x"]), Some(("kubectl-a".into(), 1)));
        assert_eq!(find(&["x"]), None);
        assert_eq!(find(&["../a"]), None);
    }
}
