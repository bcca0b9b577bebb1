//! Embeds the Git commit in a binary.
//!
//! A build script that reran after each commit would rebuild every target of its package, including the library. This
//! macro rebuilds only the crate that calls it.

use proc_macro::TokenStream;
use std::path::Path;
use std::process::Command;

/// Expands to an `Option<&'static str>`: the variable `RKUBE_COMMIT` if it is not empty, or else the hash of `HEAD` if
/// the calling package is the root of a checkout and Git is installed.
#[proc_macro]
pub fn commit(_: TokenStream) -> TokenStream {
    let root = std::env::var_os("CARGO_MANIFEST_DIR").expect("Cargo sets CARGO_MANIFEST_DIR");
    let root = Path::new(&root);
    let head = git(root, &["rev-parse", "--verify", "HEAD"]);
    let branch = git(root, &["symbolic-ref", "HEAD"]);
    // A packed branch has no file until the next commit, but that commit also extends the log.
    let names = ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref());
    let files = names.filter_map(|name| git(root, &["rev-parse", "--git-path", name]));
    // Cargo rebuilds a crate when an included file changes. Unnamed constants are not in the binary.
    let includes: String = files
        .map(|file| root.join(file))
        .filter(|file| file.is_file())
        .filter_map(|file| Some(format!("const _: &[u8] = include_bytes!({:?});", file.to_str()?)))
        .collect();
    let given = r#"option_env!("RKUBE_COMMIT").filter(|commit| !commit.is_empty())"#;
    let code = match head {
        Some(head) => format!("{{ {includes} {given}.or(Some({head:?})) }}"),
        None => given.to_owned(),
    };
    code.parse().expect("the expansion is valid Rust")
}

fn git(root: &Path, args: &[&str]) -> Option<String> {
    // Without --git-dir, an unpacked source archive would get the commit of a repository that contains it.
    let output = Command::new("git").arg("--git-dir=.git").args(args).current_dir(root).output();
    let output = output.ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim_end().to_owned())
}
