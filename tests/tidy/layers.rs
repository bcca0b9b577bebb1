//! Dependencies between the files of a crate point one way.

use crate::imports;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// A few files may know one another, as the parts of one thing do.
const MOST_IN_A_CIRCLE: usize = 9;

/// The API server from its data up; what is not named here lies below and knows none of it. The longest
/// beginning of a file's path counts.
const API_SERVER: [&[&str]; 6] = [
    // What there is.
    &["core", "admission/chain", "admission/attributes", "admission/namespace_locks"],
    // What holds for every object.
    &["object", "versions", "certificates", "admission"],
    // Who answers.
    &[
        "aggregation/discovery",
        "aggregation/proxy",
        "aggregation/remote",
        "authenticate",
        "authority",
        "components",
        "join",
        "member_requests",
        "members",
        "node_renewal",
        "proxy",
        "resource_metrics",
        "resource_proxy/mod",
        "rest",
        "review",
        "rotation",
        "service_account/mod",
        "service_account/request",
        "snapshot",
    ],
    // What one member does for all.
    &["leader"],
    // From a request to who answers it.
    &["routes", "filters", "local", "connection"],
    // From start to end.
    &["background", "server", "lib", "fuzzing"],
];

/// The crates of the workspace that have a library.
fn libraries() -> Vec<PathBuf> {
    let metadata = crate::metadata();
    let packages = metadata["packages"].as_array().expect("packages").iter();
    let targets = packages.flat_map(|package| package["targets"].as_array().expect("targets"));
    let libraries = targets.filter(|target| target["kind"][0] == "lib");
    libraries.map(|target| target["src_path"].as_str().expect("a path").into()).collect()
}

#[test]
fn no_circle_of_files_is_large() {
    let libraries = libraries();
    assert!(libraries.len() > 15, "{libraries:?}");
    for library in libraries {
        for circle in imports::circles(&imports::read(&library)) {
            assert!(
                circle.len() <= MOST_IN_A_CIRCLE,
                "{} files in a circle: {circle:#?}",
                circle.len()
            );
        }
    }
}

/// How high a file of the API server lies; what is not listed lies below all.
fn layer_of(file: &str) -> usize {
    let place = |name: &&&str| file == **name || file.starts_with(&format!("{name}/"));
    let found = API_SERVER.iter().enumerate().flat_map(|(layer, names)| {
        names.iter().filter(place).map(move |name| (name.len(), layer + 1))
    });
    found.max().map_or(0, |(_, layer)| layer)
}

#[test]
fn the_api_server_is_built_in_layers() {
    let root = crate::root().join("apiserver/src");
    let name = |file: &Path| {
        let file = file.strip_prefix(&root).expect("a file of the crate").with_extension("");
        file.to_string_lossy().into_owned()
    };
    let imports = imports::read(&root.join("lib.rs"));
    let climbs = |(file, named): (&PathBuf, &BTreeSet<PathBuf>)| {
        let (file, named) = (name(file), named.iter().map(|other| name(other)));
        let above = named.filter(|other| layer_of(other) > layer_of(&file));
        above.map(|other| format!("{file} names {other}")).collect::<Vec<_>>()
    };
    let found: Vec<String> = imports.iter().flat_map(climbs).collect();
    assert!(found.is_empty(), "these name what lies above them: {found:#?}");
    for listed in API_SERVER.iter().flat_map(|names| names.iter()) {
        let is_there = imports.keys().any(|file| {
            let file = name(file);
            file == **listed || file.starts_with(&format!("{listed}/"))
        });
        assert!(is_there, "{listed} is gone");
    }
}

/// Modules that name one another through a re-export, a parent, a macro and a function's own `use`.
#[test]
fn a_circle_is_found() {
    let folder = tempfile::tempdir().expect("a folder");
    let root = folder.path().join("lib.rs");
    let write = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
        std::fs::write(path, text).expect("a file");
    };
    write("lib.rs", "mod a;\nmod b;\nmod c;\nmod d;\npub use b::made;\n");
    write("a.rs", "use crate::made;\npub fn first() { made(); }\n");
    write("b.rs", "pub fn made() { println!(\"{}\", crate::c::inner::deep()); }\n");
    write("c/mod.rs", "pub mod inner;\npub struct Small;\n");
    write("c/inner.rs", "use super::super::d;\npub fn deep() -> u8 { d::last() }\n");
    write("d.rs", "pub fn last() -> u8 { use crate::a::first; first(); 1 }\n");
    let circles = imports::circles(&imports::read(&root));
    let names = ["a.rs", "b.rs", "c/inner.rs", "d.rs"];
    assert_eq!(circles, [names.map(|name| folder.path().join(name)).into()]);
    write("d.rs", "pub fn last() -> u8 { 1 }\n#[cfg(test)]\nmod tests { use crate::a::first; }\n");
    assert!(imports::circles(&imports::read(&root)).is_empty(), "tests don't count");
}
