//! Where the user finds a page of the manual that a message names.

use std::path::{Path, PathBuf};

/// The directories of the pages, relative to that of the program: in a package, and in a checkout.
const DIRECTORIES: [&str; 2] = ["../share/doc/rkube/docs", "../../docs"];

/// The path of a page such as `install.md`, or else a description of where to get it.
pub fn page(name: &str) -> String {
    let program = std::env::current_exe().ok();
    match program.and_then(|program| beside(&program, name)) {
        Some(path) => path.display().to_string(),
        None => format!("docs/{name} in rkube's package or source"),
    }
}

fn beside(program: &Path, name: &str) -> Option<PathBuf> {
    let directory = program.parent()?;
    DIRECTORIES.iter().find_map(|pages| directory.join(pages).join(name).canonicalize().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_is_found_below_the_prefix_of_the_program() {
        let prefix = tempfile::tempdir().unwrap();
        let prefix = prefix.path().canonicalize().unwrap();
        let pages = prefix.join("share/doc/rkube/docs");
        std::fs::create_dir_all(&pages).unwrap();
        std::fs::create_dir(prefix.join("bin")).unwrap();
        std::fs::write(pages.join("install.md"), "").unwrap();
        let program = prefix.join("bin/rkubectl");
        assert_eq!(beside(&program, "install.md"), Some(pages.join("install.md")));
        assert_eq!(beside(&program, "absent.md"), None);
    }
}
