//! Compares the registry with the table of kinds that Kubernetes serves.

use super::*;

const TABLE: &str = "src/registry/testdata/kinds.txt";

/// Formats a kind as in `kinds.txt`.
fn block(kind: &Kind) -> Vec<String> {
    const ALL: &str = "create,delete,deletecollection,get,list,patch,update,watch";
    let sorted = |list: &[String]| {
        let mut list = list.to_vec();
        list.sort();
        list.join(",")
    };
    let scope = if kind.namespaced { "namespaced" } else { "cluster" };
    let mut line =
        format!("{} {} {} {} {scope}", kind.api_version(), kind.plural, kind.kind, kind.singular);
    for (word, list) in [("short", &kind.short_names), ("in", &kind.categories)] {
        if !list.is_empty() {
            line += &format!(" {word}={}", list.join(","));
        }
    }
    if sorted(&kind.verbs) != ALL {
        line += &format!(" verbs={}", sorted(&kind.verbs));
    }
    let mut lines = vec![line];
    let mut subresources: Vec<String> = kind
        .subresources
        .iter()
        .map(|sub| {
            let other = sub.kind.as_ref().map(|(group, version, kind)| {
                format!(" {}.{kind}", crate::meta::api_version(group, version))
            });
            format!(" /{} {}{}", sub.name, sorted(&sub.verbs), other.unwrap_or_default())
        })
        .collect();
    subresources.sort();
    lines.append(&mut subresources);
    lines.extend(kind.columns.iter().map(|c| {
        let format = if c.format.is_empty() { "" } else { " name" };
        format!(" | {} {} {}{format}", c.name.replace(' ', "_"), c.ty, c.priority)
    }));
    lines
}

/// `UPDATE_KINDS=1` rewrites the table. Compare the changes with upstream.
#[test]
fn kind_declarations_match_upstream() {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(TABLE);
    let known = std::fs::read_to_string(&path).unwrap();
    let upstream = builtin().kinds.iter().filter(|kind| kind.group != "rkube.dev");
    let mut blocks: Vec<Vec<String>> = upstream.map(|kind| block(kind)).collect();
    blocks.sort();
    let head = known.lines().take_while(|line| line.starts_with('#')).map(str::to_owned);
    let declared: Vec<String> = head.chain(blocks.concat()).collect();
    if std::env::var_os("UPDATE_KINDS").is_some() {
        std::fs::write(&path, declared.join("\n") + "\n").unwrap();
        return;
    }
    let known: Vec<&str> = known.lines().collect();
    let differs = (0..known.len().max(declared.len()))
        .find(|&at| known.get(at).copied() != declared.get(at).map(String::as_str));
    if let Some(at) = differs {
        panic!(
            "{TABLE}, line {}: the table has {:?}, the registry {:?}; if the registry is right, UPDATE_KINDS=1 writes the table",
            at + 1,
            known.get(at),
            declared.get(at)
        );
    }
}

#[test]
fn newer_versions_come_first() {
    let expected = [
        "v10", "v2", "v1", "v2beta1", "v1beta10", "v1beta2", "v1beta1", "v1alpha2", "v1alpha1",
        "foo1", "foo10", "v1beta", "version2",
    ];
    let mut versions = expected;
    versions.sort_unstable();
    versions.sort_by_key(|v| version_rank(v));
    assert_eq!(versions, expected);
}
