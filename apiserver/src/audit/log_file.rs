//! The audit log file and its rotation. As in upstream, a full `audit.log` is renamed to
//! `audit-2026-01-31T23-59-59.000.log`.

use crate::config::access::Rotation;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

const TIMESTAMP_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";

/// The audit log file. It is reopened for each write, so that other processes may move or remove it at any time.
pub struct LogFile {
    /// The path of the log file, or `None` for standard output.
    path: Option<PathBuf>,
    rotation: Rotation,
    /// When rotated files were last pruned.
    pruned: Timestamp,
}

impl LogFile {
    /// Creates the file if necessary and checks that it is writable.
    pub fn open(path: &Path, rotation: Rotation) -> io::Result<Self> {
        let path = (path != "-").then(|| std::path::absolute(path)).transpose()?;
        if let Some(path) = &path {
            fs::create_dir_all(parent_dir(path))?;
            open(path)?;
        }
        // Resolve symlinks, so that rotation renames the file and never a link such as /dev/stdout.
        let path = path.map(|path| path.canonicalize().unwrap_or(path));
        Ok(LogFile { path, rotation, pruned: Timestamp::UNIX_EPOCH })
    }

    /// Appends complete lines. Either all of them are written or none.
    pub fn append(&mut self, lines: &str, now: Timestamp) -> io::Result<()> {
        let Some(path) = &self.path else { return io::stdout().write_all(lines.as_bytes()) };
        let mut file = open(path)?;
        let mut length = file.metadata()?.len();
        let max_bytes = self.rotation.max_bytes;
        let is_full = max_bytes > 0 && length > 0 && length + lines.len() as u64 > max_bytes;
        if is_full {
            fs::rename(path, free_name(path, now))?;
            file = open(path)?;
            length = 0;
        }
        if is_full || now.duration_since(self.pruned).as_hours() != 0 {
            self.pruned = now;
            if let Err(error) = prune(path, self.rotation, now) {
                tracing::warn!(%error, "failed to remove old audit logs");
            }
        }
        // A partial line, as left by a full disk, would also corrupt the next line.
        file.write_all(lines.as_bytes()).inspect_err(|_| drop(file.set_len(length)))
    }
}

fn open(path: &Path) -> io::Result<File> {
    File::options().append(true).create(true).mode(0o600).open(path)
}

fn parent_dir(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

/// The parts of a rotated file's name before and after the timestamp.
fn around_stamp(path: &Path) -> (String, String) {
    let ending = path.extension().map(|ending| format!(".{}", ending.display()));
    (format!("{}-", path.file_stem().unwrap_or_default().display()), ending.unwrap_or_default())
}

fn free_name(path: &Path, mut time: Timestamp) -> PathBuf {
    let (before, after) = around_stamp(path);
    loop {
        let name =
            path.with_file_name(format!("{before}{}{after}", time.strftime(TIMESTAMP_FORMAT)));
        if !name.exists() {
            return name;
        }
        time += SignedDuration::from_millis(1);
    }
}

fn prune(path: &Path, rotation: Rotation, now: Timestamp) -> io::Result<()> {
    let (before, after) = around_stamp(path);
    let with_age = |entry: fs::DirEntry| {
        let name = entry.file_name();
        let stamp = name.to_str()?.strip_prefix(&before)?.strip_suffix(&after)?;
        let time =
            Offset::UTC.to_timestamp(DateTime::strptime(TIMESTAMP_FORMAT, stamp).ok()?).ok()?;
        Some((now.duration_since(time), entry.path()))
    };
    let mut full: Vec<_> = fs::read_dir(parent_dir(path))?.flatten().filter_map(with_age).collect();
    full.sort();
    for (newer, (age, file)) in full.iter().enumerate() {
        let too_many = rotation.max_backups > 0 && newer >= rotation.max_backups;
        let too_old = rotation.max_days > 0 && age.as_hours() / 24 >= i64::from(rotation.max_days);
        if too_many || too_old {
            fs::remove_file(file)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotated_files_are_pruned_by_count_and_age() {
        let dir = tempfile::tempdir().unwrap();
        let files = || {
            let show = |e: fs::DirEntry| {
                format!("{} {}", e.file_name().display(), fs::read_to_string(e.path()).unwrap())
            };
            let mut all: Vec<_> = fs::read_dir(&dir).unwrap().flatten().map(show).collect();
            all.sort();
            all
        };
        fs::write(dir.path().join("audit-notes.log"), "mine").unwrap();
        let rotation = Rotation { max_bytes: 2, max_backups: 2, max_days: 1 };
        let mut log = LogFile::open(&dir.path().join("audit.log"), rotation).unwrap();
        let now: Timestamp = "2026-01-31T12:00:00Z".parse().unwrap();
        for text in ["a", "b", "c", "d", "long", "e"] {
            log.append(text, now).unwrap();
        }
        let expected = [
            "audit-2026-01-31T12-00-00.001.log cd",
            "audit-2026-01-31T12-00-00.002.log long",
            "audit-notes.log mine",
            "audit.log e",
        ];
        assert_eq!(files(), expected);
        log.append("f", now + SignedDuration::from_hours(25)).unwrap();
        assert_eq!(files(), ["audit-notes.log mine", "audit.log ef"]);
    }
}
