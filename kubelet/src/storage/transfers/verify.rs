//! Checks that backups can be restored, without touching any volume.
//!
//! restic compares all data that it reads with its hash, so the comparison here need not read the files again.

use super::restic::{Entry, Restic, RestoreError};
use super::session::Session;
use anyhow::{Result, bail, ensure};
use rkube_wire::volumes::size_text;
use rkube_wire::volumes::tasks::{Repository, Verdict};
use std::fs;
use std::io;
use std::path::Path;

/// An error means that the node could not try it.
pub fn test_restore(session: &Session, repository: &Repository, id: &str) -> Result<Verdict> {
    let volumes = &session.context.volumes;
    let restic = Restic::new(session, repository)?;
    let failed = |error: anyhow::Error| Ok(Verdict::Failed(format!("{error:#}")));
    let bytes = match restic.statistics(id) {
        Ok(statistics) => statistics.total_size,
        Err(error) => return failed(error),
    };
    volumes.free_space_for(bytes)?;
    let spare = volumes.spare_bytes();
    ensure!(
        bytes <= spare,
        "a test restore needs {} on the disk, which has {} to spare",
        size_text(bytes),
        size_text(spare)
    );
    let scratch = volumes.scratch()?;
    match restic.restore(id, &scratch.path) {
        Ok(()) => {}
        Err(RestoreError::Full) => bail!("the disk became full during the test restore"),
        Err(RestoreError::Failed(error)) => return failed(error),
    }
    session.progress("comparing")?;
    let mut comparison = Comparison::new(&scratch.path);
    match restic.list_entries(id, |entry| comparison.add(&entry)) {
        Ok(()) => Ok(comparison.verdict()?),
        Err(error) => failed(error),
    }
}

pub fn read_data(
    session: &Session,
    repository: &Repository,
    part: u32,
    parts: u32,
) -> Result<Verdict> {
    let subset = format!("--read-data-subset={part}/{parts}");
    let exit = Restic::new(session, repository)?.check(&[&subset], &session.to.closed)?;
    Ok(if exit.is_success() { Verdict::Passed(subset) } else { Verdict::Failed(exit.message) })
}

/// Compares a restored directory with the entries of its snapshot, without keeping them in memory.
struct Comparison<'a> {
    root: &'a Path,
    entries: u64,
    bytes: u64,
    first_difference: Option<String>,
}

impl<'a> Comparison<'a> {
    fn new(root: &'a Path) -> Self {
        Comparison { root, entries: 0, bytes: 0, first_difference: None }
    }

    fn add(&mut self, entry: &Entry) {
        // restic restores no sockets.
        if entry.kind == "socket" {
            return;
        }
        self.entries += 1;
        self.bytes += entry.size;
        // Such an entry counts, but its real name is unknown.
        let has_invalid_name = entry.path.contains(char::REPLACEMENT_CHARACTER);
        if !has_invalid_name && self.first_difference.is_none() {
            self.first_difference =
                self.difference(entry).map(|what| format!("{:?} {what}", entry.path));
        }
    }

    fn difference(&self, entry: &Entry) -> Option<String> {
        let found = match fs::symlink_metadata(self.root.join(entry.path.trim_start_matches('/'))) {
            Ok(found) => found,
            Err(error) => return Some(format!("was not restored: {error}")),
        };
        let has_same_kind = match &*entry.kind {
            "file" => found.is_file(),
            "dir" => found.is_dir(),
            "symlink" => found.is_symlink(),
            _ => !found.is_file() && !found.is_dir(),
        };
        if !has_same_kind {
            return Some(format!("was not restored as a {}", entry.kind));
        }
        let has_other_size = found.is_file() && found.len() != entry.size;
        has_other_size.then(|| format!("has {} bytes instead of {}", found.len(), entry.size))
    }

    fn verdict(self) -> io::Result<Verdict> {
        let restored = count_entries(self.root)?;
        Ok(match self.first_difference {
            Some(difference) => Verdict::Failed(difference),
            None if restored != self.entries => Verdict::Failed(format!(
                "{restored} files and directories were restored instead of {}",
                self.entries
            )),
            None => Verdict::Passed(format!(
                "{} in {restored} files and directories",
                size_text(self.bytes)
            )),
        })
    }
}

/// Follows no link.
fn count_entries(root: &Path) -> io::Result<u64> {
    let mut count = 0;
    let mut pending = vec![root.to_owned()];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            count += 1;
            if entry.file_type()?.is_dir() {
                pending.push(entry.path());
            }
        }
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;

    #[test]
    fn restored_files_must_match_the_list() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("data");
        fs::create_dir(&data).unwrap();
        fs::write(data.join("file"), "text").unwrap();
        fs::write(data.join(OsStr::from_bytes(b"caf\xe9")), "").unwrap();
        let verdict = |last: &[(&str, &str, u64)]| {
            let mut comparison = Comparison::new(root.path());
            for &(path, kind, size) in
                [("/data", "dir", 0), ("/data/caf\u{fffd}", "file", 0)].iter().chain(last)
            {
                comparison.add(&Entry { path: path.into(), kind: kind.into(), size });
            }
            format!("{:?}", comparison.verdict().unwrap())
        };
        for (last, expected) in [
            (
                &[("/data/file", "file", 4), ("/data/socket", "socket", 0)][..],
                "Passed(\"4B in 3 files",
            ),
            (&[("/data/file", "file", 5)], "has 4 bytes instead of 5"),
            (&[("/data/file", "symlink", 0)], "was not restored as a symlink"),
            (&[("/data/other", "file", 4)], "was not restored: No such file"),
            (&[], "3 files and directories were restored instead of 2"),
        ] {
            assert!(verdict(last).contains(expected), "{}", verdict(last));
        }
    }
}
