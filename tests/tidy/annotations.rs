//! Each name in rkube's domains is in the table of annotations, or is known to be something else.

use crate::{product_sources, root};
use std::collections::BTreeSet;
use std::path::Path;

const TABLE: &str = "api/src/extensions/annotations.rs";

/// The names that are no annotations of API objects. A final `*` stands for any suffix, as in the table.
const OTHER_NAMES: &[&str] = &[
    // Taints
    "node.rkube.dev/disk-failed",
    // Labels
    "compose.rkube.dev/",
    "compose.rkube.dev/any-node",
    "compose.rkube.dev/home",
    "compose.rkube.dev/isolation",
    "compose.rkube.dev/mounted-volume",
    "compose.rkube.dev/network",
    "compose.rkube.dev/node-paths",
    "compose.rkube.dev/one-off",
    "compose.rkube.dev/project",
    "compose.rkube.dev/release",
    "compose.rkube.dev/replica",
    "compose.rkube.dev/run",
    "compose.rkube.dev/service",
    "compose.rkube.dev/volume",
    "compose.rkube.dev/volume-group",
    "local.rkube.io/standby",
    "network.compose.rkube.dev/*",
    "rkube.dev/build",
    "rkube.dev/leaving",
    "rkube.dev/loopback-ports",
    "rkube.dev/user",
    "rkube.dev/volume-group",
    "rkube.io/hollow",
    "rkube.io/volume",
    "shared-network.compose.rkube.dev/*",
    // Conditions, a taint and a finalizer
    "rkube.dev/Exited",
    "rkube.dev/ServedByNodes",
    "rkube.dev/restoring",
    "local.rkube.io/folder",
    // An API version, types of Secrets, and names of controllers
    "rkube.dev/v1",
    "rkube.dev/acme-record",
    "rkube.dev/user.v1",
    "rkube.dev/gateway",
    "rkube.dev/ingress",
    "rkube.dev/nodes",
    // Extensions of a kubeconfig, and an annotation of audit events
    "rkube.dev/members",
    "rkube.dev/ssh.v1",
    "rkube.dev/plan",
    // Labels and annotations in the container runtime
    "rkube.dev/gzip",
    "rkube.dev/restart-round",
    "rkube.io/cluster-id",
    "rkube.io/resources",
    "rkube.io/stop-signal",
    "rkube.io/volume-mounts",
];

/// The qualified names in rkube's domains, without the rest of a URL's path.
fn names(line: &str) -> Vec<String> {
    let is_name_part = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
    let mut found = Vec::new();
    for domain in ["rkube.dev/", "rkube.io/"] {
        for (at, _) in line.match_indices(domain) {
            let subdomain = line[..at].rsplit(|letter| !is_name_part(letter)).next().unwrap();
            let rest = &line[at + domain.len()..];
            let name = rest.split(|letter| !is_name_part(letter)).next().unwrap();
            found.push(format!("{subdomain}{domain}{}", name.trim_end_matches('.')));
        }
    }
    found
}

fn name_matches(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    }
}

#[test]
fn table_has_exactly_the_annotations_of_the_code() {
    let table = std::fs::read_to_string(root().join(TABLE)).unwrap();
    let keys =
        table.lines().filter_map(|line| line.trim().strip_prefix("row(\"")?.split('"').next());
    let known = Vec::from_iter(keys.chain(OTHER_NAMES.iter().copied()));
    let mut unused = BTreeSet::from_iter(known.iter().copied());
    let mut unknown = BTreeSet::new();
    for (path, code) in product_sources().filter(|(path, _)| path != Path::new(TABLE)) {
        let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
        for name in lines.flat_map(names) {
            if let Some(pattern) = known.iter().find(|pattern| name_matches(pattern, &name)) {
                unused.remove(pattern);
            } else {
                unknown.insert(format!("{}: {name}", path.display()));
            }
        }
    }
    assert!(
        unknown.is_empty(),
        "add annotations to {TABLE}, and other names to tests/tidy/annotations.rs: {unknown:#?}"
    );
    assert!(unused.is_empty(), "remove these names, which the code no longer has: {unused:?}");
}

#[test]
fn names_are_found_in_constants_messages_and_paths() {
    let line = r#"f("a.rkube.dev/b.v1", "set rkube.dev/c.", "/apis/rkube.dev/v1/members", "local.rkube.io/d=e")"#;
    assert_eq!(
        names(line),
        ["a.rkube.dev/b.v1", "rkube.dev/c", "rkube.dev/v1", "local.rkube.io/d"]
    );
}
