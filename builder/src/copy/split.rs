//! Divides a large directory of a context into parts that become a layer each. After an edit, only the layer with the
//! changed file is stored and transferred again.
//!
//! The parts depend on the names and sizes of the files alone, never on the cache, and no file is in two of them.

use super::Selection;
use crate::tree::{Content, Item, Kind};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};

const PARTS: u128 = 8;
/// A smaller directory is not divided.
const MIN_BYTES: u128 = 64 << 20;
/// Creating a file takes about as long as storing this much content.
const BYTES_PER_FILE: u128 = 8 << 10;

type Entry = (PathBuf, Item);

/// Consecutive parts of a directory, each with the parents of its files. Empty if the selection is small.
pub fn split(selection: &Selection) -> Vec<Selection> {
    let total = selection.contents.iter().map(weight).sum::<u128>();
    if total < MIN_BYTES {
        return Vec::new();
    }
    let mut entries = Vec::from_iter(&selection.contents);
    entries.sort_by_key(|(path, _)| path.as_os_str());
    let part = |range: &[usize]| {
        let earlier = &entries[..range[0]];
        let own = &entries[range[0]..range[1]];
        let parents = own.iter().filter_map(|(path, _)| path.parent());
        let parents = BTreeSet::from_iter(parents.map(Path::as_os_str));
        let parents = parents.into_iter().flat_map(|parent| Path::new(parent).ancestors());
        let parents = BTreeSet::from_iter(parents.map(Path::as_os_str));
        let earlier = earlier
            .iter()
            .filter(|(path, item)| item.is_directory() && parents.contains(path.as_os_str()));
        let contents = earlier.chain(own).map(|&entry| entry.clone()).collect();
        Selection { name: selection.name.clone(), item: selection.item.clone(), contents }
    };
    Vec::from_iter(boundaries(&entries, total)).windows(2).map(part).collect()
}

fn weight((_, item): &Entry) -> u128 {
    match item.kind {
        Kind::File(Content::Cached { size, .. }) => u128::from(size) + BYTES_PER_FILE,
        _ => BYTES_PER_FILE,
    }
}

/// The positions at which parts begin or end. Among the files near an even division, the one whose path has the least
/// hash begins a part, so that adding or removing other files rarely moves a boundary.
fn boundaries(entries: &[&Entry], total: u128) -> BTreeSet<usize> {
    let mut boundaries = BTreeSet::from([0, entries.len()]);
    let mut least = BTreeMap::new();
    let mut before = 0;
    for (position, &entry) in entries.iter().enumerate() {
        // A file is near if it begins within a quarter of a part's size.
        let quarter = before * 4 * PARTS / total + 1;
        if quarter % 4 < 2 && (1..PARTS).contains(&(quarter / 4)) {
            let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(entry.0.as_os_str());
            let known = least.entry(quarter / 4).or_insert((hash, position));
            *known = (hash, position).min(*known);
        }
        if weight(entry) > total / PARTS {
            boundaries.extend([position, position + 1]);
        }
        before += weight(entry);
    }
    boundaries.extend(least.into_values().map(|(_, position)| position));
    boundaries
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::copy::Query;
    use crate::testing::{digest_of, entry};
    use crate::tree::Context;
    use rkube_dockerfile::protocol;

    /// The paths in each part of a context with these files and sizes.
    fn parts(files: impl IntoIterator<Item = (String, u64)>) -> Vec<Vec<String>> {
        let file = |(path, size): (String, u64)| {
            let kind = protocol::Kind::File { size, digest: digest_of(&path) };
            protocol::Entry { kind, ..entry(&path) }
        };
        let context = Context::new(files.into_iter().map(file).collect()).unwrap();
        let paths = |part: Selection| {
            part.contents.iter().map(|(path, _)| path.display().to_string()).collect()
        };
        split(&Query::plain("/").select(&context).unwrap()[0]).into_iter().map(paths).collect()
    }

    fn sources(count: usize) -> impl Iterator<Item = (String, u64)> {
        (0..count).map(|n| (format!("{}/{}/{n}.txt", n / 300, n / 20), 100_000))
    }

    #[test]
    fn each_file_is_in_one_part_after_its_parents() {
        assert!(parts(sources(500)).is_empty());
        let parts = parts(sources(1000));
        assert_eq!(parts.len(), 8);
        for part in &parts {
            for (position, path) in part.iter().enumerate() {
                let parent = path.rsplit_once('/').map(|(parent, _)| parent.to_owned());
                assert!(parent.is_none_or(|parent| part[..position].contains(&parent)), "{path}");
            }
        }
        let mut expected = Vec::from_iter(sources(1000).map(|(path, _)| path));
        expected.sort();
        let files = parts.concat().into_iter().filter(|path| path.ends_with(".txt"));
        assert_eq!(Vec::from_iter(files), expected);
    }

    #[test]
    fn new_file_rarely_changes_more_than_its_part() {
        let before = parts(sources(1000));
        let is_local = |n: &usize| {
            let after = parts(sources(1000).chain([(format!("{}/{n}/new", n / 15), 100_000)]));
            after.iter().filter(|part| !before.contains(part)).count() == 1
        };
        assert!((0..50).filter(is_local).count() >= 35);
    }

    #[test]
    fn large_file_has_a_part_of_its_own() {
        let files = [("a", 1), ("model", u64::MAX), ("x", 1), ("y", 1)];
        let parts = parts(files.map(|(path, size)| (path.to_owned(), size)));
        assert_eq!(parts, [&["a"][..], &["model"], &["x", "y"]]);
    }
}
