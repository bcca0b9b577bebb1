//! Finds the directories of a project that were written on a node, and that a command on another machine would replace
//! with its own. Pure.
//!
//! The project's directory has another path on each machine, so a directory is recognized by its service and its name.

use super::writers::Writer;
use rkube_compose_planner::model::BindSource;
use std::path::Path;

/// The entries of the record that `source` takes the place of. `is_on` tells whether the source is a directory of a node.
pub fn replaced_by<'a>(
    source: BindSource<'_>,
    all_sources: &[BindSource<'_>],
    recorded: &'a [Writer],
    is_on: impl Fn(&str) -> bool,
) -> Vec<&'a Writer> {
    let is_replaced = |writer: &&Writer| {
        let has_same_name =
            Path::new(&writer.path).file_name() == Path::new(source.path).file_name();
        let is_other_mount = all_sources.iter().any(|other| {
            other.service == writer.service && other.path == writer.path && *other != source
        });
        writer.service == source.service && has_same_name && !is_other_mount && !is_on(&writer.node)
    };
    recorded.iter().filter(is_replaced).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_replaced_by_its_namesake_on_another_machine() {
        let recorded =
            [Writer { service: "db".into(), path: "/root/shop/data".into(), node: "a".into() }];
        let source = |service, path| BindSource { service, path, read_only: false, create: true };
        let new = source("db", "/home/ada/shop/data");
        for (source, others, node, is_replaced) in [
            (new, vec![], "b", true),
            (new, vec![], "a", false),
            (new, vec![source("db", "/root/shop/data")], "b", false),
            (source("db", "/root/shop/data"), vec![], "b", true),
            (source("db", "/home/ada/shop/logs"), vec![], "b", false),
            (source("web", "/home/ada/shop/data"), vec![], "b", false),
        ] {
            let all = [&[source], &others[..]].concat();
            let replaced = replaced_by(source, &all, &recorded, |holder| holder == node);
            assert_eq!(!replaced.is_empty(), is_replaced, "{source:?} on {node}");
        }
    }
}
