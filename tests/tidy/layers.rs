//! Checks that import cycles between the files of a crate stay small.

use crate::imports::{self, Imports};
use std::path::{Path, PathBuf};

/// A few closely related files may import each other.
const MAX_FILES_IN_CYCLE: usize = 9;

/// The crates of the workspace that have a library.
fn libraries() -> Vec<PathBuf> {
    let metadata = crate::metadata();
    let packages = metadata["packages"].as_array().expect("packages").iter();
    let targets = packages.flat_map(|package| package["targets"].as_array().expect("targets"));
    let libraries = targets.filter(|target| target["kind"][0] == "lib");
    libraries.map(|target| target["src_path"].as_str().expect("a path").into()).collect()
}

#[test]
fn import_cycles_are_small() {
    let libraries = libraries();
    assert!(libraries.len() > 15, "{libraries:?}");
    for library in libraries {
        for circle in imports::cycles(&imports::read(&library)) {
            assert!(
                circle.len() <= MAX_FILES_IN_CYCLE,
                "{} files in a cycle: {circle:#?}",
                circle.len()
            );
        }
    }
}

#[test]
fn the_api_servers_directories_form_no_cycle() {
    let root = crate::root().join("apiserver/src");
    let module_of = |file: &PathBuf| -> PathBuf {
        file.strip_prefix(&root).expect("a file of the crate").iter().take(1).collect()
    };
    let mut modules = Imports::new();
    for (file, imported) in imports::read(&root.join("lib.rs")) {
        modules.entry(module_of(&file)).or_default().extend(imported.iter().map(module_of));
    }
    assert!(modules[Path::new("rest")].contains(Path::new("core.rs")), "{modules:#?}");
    let cycles = imports::cycles(&modules);
    assert!(cycles.is_empty(), "these modules import each other: {cycles:#?}");
}

/// Modules that import each other through a re-export, a parent, a macro and a function-local `use`.
#[test]
fn import_cycle_is_detected() {
    let dir = tempfile::tempdir().expect("a directory");
    let root = dir.path().join("lib.rs");
    let write = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        std::fs::write(path, text).expect("a file");
    };
    write("lib.rs", "mod a;\nmod b;\nmod c;\nmod d;\npub use b::made;\n");
    write("a.rs", "use crate::made;\npub fn first() { made(); }\n");
    write("b.rs", "pub fn made() { println!(\"{}\", crate::c::inner::deep()); }\n");
    write("c/mod.rs", "pub mod inner;\npub struct Small;\n");
    write("c/inner.rs", "use super::super::d;\npub fn deep() -> u8 { d::last() }\n");
    write("d.rs", "pub fn last() -> u8 { use crate::a::first; first(); 1 }\n");
    let circles = imports::cycles(&imports::read(&root));
    let names = ["a.rs", "b.rs", "c/inner.rs", "d.rs"];
    assert_eq!(circles, [names.map(|name| dir.path().join(name)).into()]);
    write("d.rs", "pub fn last() -> u8 { 1 }\n#[cfg(test)]\nmod tests { use crate::a::first; }\n");
    assert!(imports::cycles(&imports::read(&root)).is_empty(), "tests don't count");
}
