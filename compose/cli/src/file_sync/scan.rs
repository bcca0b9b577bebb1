//! Lists the entries of a local file or directory, and compares them with an earlier state.
//!
//! A path is relative to the source, with `/` as the separator. The source itself has the empty path.

use rkube_api::extensions::file_sync::{Entry, Kind};
use rkube_cli::error::{Error, Result};
use rkube_cli::platform;
use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use walkdir::WalkDir;

/// The maximum number of entries in one source, whose list is held in memory.
const MAX_ENTRIES: usize = 1_000_000;

/// What a scan does with a path.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Visit {
    List,
    /// Omit the entry, but enter it if it is a directory.
    Pass,
    /// Omit the entry and everything below it.
    Prune,
}

/// The entries at and below some paths of a source.
#[derive(Debug, Default)]
pub struct Scan {
    scopes: Vec<String>,
    pub entries: BTreeMap<String, Entry>,
    /// The paths that could not be listed or cannot be copied, each with the reason.
    pub skipped: Vec<(String, String)>,
}

/// The paths that differ from an earlier state, in the order in which to apply them.
#[derive(Debug, Default, Eq, PartialEq)]
pub struct Difference {
    pub removed: Vec<String>,
    pub changed: Vec<(String, Entry)>,
}

impl Difference {
    pub fn len(&self) -> usize {
        self.removed.len() + self.changed.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Each path with its new entry; `None` for a removal.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Option<&Entry>)> {
        let removed = self.removed.iter().map(|path| (path.as_str(), None));
        removed.chain(self.changed.iter().map(|(path, entry)| (path.as_str(), Some(entry))))
    }
}

impl Scan {
    /// Scans the paths `scopes` of a source. Only a link at the source itself is followed.
    pub fn of(
        source: &Path,
        mut scopes: Vec<String>,
        visit: impl Fn(&str) -> Visit,
    ) -> Result<Self> {
        scopes.sort_by(|a, b| a.split('/').cmp(b.split('/')));
        scopes.dedup_by(|inner, outer| is_within(inner, outer));
        let mut scan = Self::default();
        for scope in &scopes {
            match has_only_directories_above(source, scope) {
                Ok(true) => scan.walk(source, scope, &visit)?,
                Ok(false) => {}
                Err(error) => scan.skip(scope.clone(), &error),
            }
        }
        Ok(Self { scopes, ..scan })
    }

    fn walk(&mut self, source: &Path, scope: &str, visit: &impl Fn(&str) -> Visit) -> Result<()> {
        let walk = WalkDir::new(local_path(source, scope)).follow_root_links(scope.is_empty());
        let mut walk = walk.into_iter();
        while let Some(found) = walk.next() {
            let found = match found {
                Ok(found) => found,
                Err(error) => {
                    let path = error.path().and_then(|path| relative(source, path));
                    let error = error.into_io_error().unwrap_or_else(|| io::Error::other("a loop"));
                    self.skip(path.unwrap_or_else(|| scope.to_owned()), &error);
                    continue;
                }
            };
            let path = relative(source, found.path());
            let decision = path.as_deref().map_or(Visit::Prune, visit);
            if decision == Visit::Prune && found.file_type().is_dir() {
                walk.skip_current_dir();
            }
            match (path, decision) {
                (None, _) => {
                    let name = found.path().strip_prefix(source).unwrap_or(found.path());
                    self.skipped.push((name.display().to_string(), "its name is not UTF-8".into()));
                }
                (Some(path), Visit::List) => match entry_at(found.path(), path.is_empty()) {
                    Ok(entry) => drop(self.entries.insert(path, entry)),
                    Err(error) => self.skip(path, &error),
                },
                _ => {}
            }
            if self.entries.len() > MAX_ENTRIES {
                return Err(Error::msg(format!("{source:?} has more than {MAX_ENTRIES} files")));
            }
        }
        Ok(())
    }

    fn skip(&mut self, path: String, error: &io::Error) {
        if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) {
            self.skipped.push((path, error.to_string()));
        }
    }

    /// Compares the scan with an earlier state. What could not be read does not count as removed.
    pub fn difference<T>(
        &self,
        earlier: &BTreeMap<String, T>,
        is_same: impl Fn(&T, &Entry) -> bool,
    ) -> Difference {
        let in_scope = self.scopes.iter().flat_map(|scope| {
            let following = earlier.range(scope.clone()..).map(|(path, _)| path);
            let following = following.take_while(move |path| path.starts_with(scope.as_str()));
            following.filter(move |path| is_within(path, scope))
        });
        let is_unknown = |path: &str| self.skipped.iter().any(|(outer, _)| is_within(path, outer));
        let is_removed = |path: &&String| !self.entries.contains_key(*path) && !is_unknown(path);
        let mut removed = Vec::from_iter(in_scope.filter(is_removed).cloned());
        removed.reverse();
        let changed = self.entries.iter().filter(|(path, entry)| {
            !earlier.get(*path).is_some_and(|earlier| is_same(earlier, entry))
        });
        let changed = changed.map(|(path, entry)| (path.clone(), entry.clone())).collect();
        Difference { removed, changed }
    }
}

/// A directory on the way to a scope may have been replaced by a link, below which nothing counts.
fn has_only_directories_above(source: &Path, scope: &str) -> io::Result<bool> {
    for (end, _) in scope.match_indices('/') {
        if !source.join(&scope[..end]).symlink_metadata()?.is_dir() {
            return Ok(false);
        }
    }
    Ok(true)
}

pub fn entry_at(path: &Path, follows: bool) -> io::Result<Entry> {
    let metadata = if follows { fs::metadata(path)? } else { fs::symlink_metadata(path)? };
    let kind = if metadata.is_dir() {
        Kind::Directory
    } else if metadata.is_file() {
        let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        Kind::File { size: metadata.len(), modified: modified.as_nanos() as u64 }
    } else if metadata.is_symlink() {
        let target = fs::read_link(path)?;
        let target = target.to_str().ok_or_else(|| io::Error::other("its target is not UTF-8"))?;
        Kind::Link { target: target.replace(std::path::MAIN_SEPARATOR, "/") }
    } else {
        return Err(io::Error::other("it is not a file, a directory or a symbolic link"));
    };
    Ok(with_access(kind, &metadata))
}

/// Docker on Linux shows a container the files' own IDs and modes. Docker Desktop makes them accessible to any user.
fn with_access(kind: Kind, metadata: &Metadata) -> Entry {
    let mode = platform::mode(metadata);
    match platform::linux_owner(metadata) {
        Some(owner) => Entry { kind, mode, owner },
        None if kind == Kind::Directory => Entry { kind, mode: 0o777, owner: (0, 0) },
        None if cfg!(windows) || mode & 0o100 != 0 => Entry { kind, mode: 0o755, owner: (0, 0) },
        None => Entry { kind, mode: 0o644, owner: (0, 0) },
    }
}

/// Whether `path` is `outer` or is below it.
fn is_within(path: &str, outer: &str) -> bool {
    outer.is_empty()
        || path
            .strip_prefix(outer)
            .is_some_and(|rest| matches!(rest.chars().next(), None | Some('/')))
}

/// A local path relative to `source`; `None` if it is outside or is not UTF-8.
pub fn relative(source: &Path, path: &Path) -> Option<String> {
    let names = path.strip_prefix(source).ok()?.iter().map(|name| name.to_str());
    Some(names.collect::<Option<Vec<_>>>()?.join("/"))
}

/// The inverse of [`relative`].
pub fn local_path(source: &Path, path: &str) -> PathBuf {
    path.split_terminator('/').fold(source.to_owned(), |local, name| local.join(name))
}

/// Joins two paths, either of which may be empty.
pub fn join(base: &str, path: &str) -> String {
    [base, path].join("/").trim_matches('/').to_owned()
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;
    use std::assert_matches;
    use std::os::unix::fs::symlink;

    fn scan(source: &Path, scopes: &[&str]) -> Scan {
        let visit = |path: &str| if path == "ignored" { Visit::Prune } else { Visit::List };
        Scan::of(source, scopes.iter().map(|scope| (*scope).into()).collect(), visit).unwrap()
    }

    fn paths(difference: &Difference) -> Vec<String> {
        let sign = |entry: Option<&Entry>| if entry.is_some() { '+' } else { '-' };
        difference.iter().map(|(path, entry)| format!("{}{path}", sign(entry))).collect()
    }

    #[test]
    fn difference_removes_children_first_and_stays_in_its_scopes() {
        let dir = tempfile::tempdir().unwrap();
        let source = dir.path();
        for path in ["a/b/f", "a-z/f", "ignored/f", "same/f", "elsewhere/f"] {
            fs::create_dir_all(source.join(path).parent().unwrap()).unwrap();
            fs::write(source.join(path), "1").unwrap();
        }
        let before = scan(source, &[""]).entries;
        assert!(!before.contains_key("ignored/f"));
        for removed in ["a", "a-z"] {
            fs::remove_dir_all(source.join(removed)).unwrap();
        }
        symlink("elsewhere", source.join("a")).unwrap();
        fs::write(source.join("elsewhere/f"), "22").unwrap();
        let since = |scopes| paths(&scan(source, scopes).difference(&before, Entry::eq));
        assert_eq!(since(&["a/b", "a", "same"]), ["-a/b/f", "-a/b", "+a"]);
        assert!(since(&["a/f"]).is_empty(), "a link is not followed");
        assert_eq!(since(&[""]), ["-a/b/f", "-a/b", "-a-z/f", "-a-z", "+a", "+elsewhere/f"]);
    }

    #[test]
    fn entry_below_a_directory_that_cannot_be_examined_is_not_removed() {
        let dir = tempfile::tempdir().unwrap();
        // Unlike a missing permission, this error also occurs for root.
        let below_long_name = format!("{}/f", "d".repeat(300));
        let before = BTreeMap::from([(below_long_name.clone(), ()), ("gone/f".into(), ())]);
        let after = scan(dir.path(), &[&below_long_name, "gone/f"]);
        assert_eq!(paths(&after.difference(&before, |(), _| true)), ["-gone/f"]);
        assert_eq!(after.skipped.len(), 1);
    }

    #[test]
    fn entry_that_cannot_be_copied_is_reported_and_is_not_removed() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("f"), "").unwrap();
        let before = scan(dir.path(), &[""]).entries;
        fs::remove_file(dir.path().join("f")).unwrap();
        nix::unistd::mkfifo(&dir.path().join("f"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let after = scan(dir.path(), &[""]);
        assert_eq!(after.skipped[0].0, "f");
        assert!(after.difference(&before, Entry::eq).is_empty());
    }

    #[test]
    fn source_may_be_a_link_to_a_file_or_missing() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("f"), "123").unwrap();
        symlink("f", dir.path().join("link")).unwrap();
        let found = scan(&dir.path().join("link"), &[""]).entries;
        assert_matches!(found[""].kind, Kind::File { size: 3, .. });
        let missing = scan(&dir.path().join("none"), &[""]);
        assert!(missing.entries.is_empty() && missing.skipped.is_empty());
    }
}
