//! Interprets restic's errors about single files, which it omits from a snapshot.

use super::staging::DATA;
use nix::libc::ENOENT;
use serde::Deserialize;
use serde_json::Value;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const MAX_EXAMPLES: usize = 3;

/// A line of restic's standard error.
#[derive(Deserialize)]
struct FileError {
    during: String,
    item: PathBuf,
    /// restic 0.14 writes the error number as `Err`, or nothing at all. Later versions write a `message`.
    error: Value,
}

/// The files that a snapshot lacks.
pub struct Omissions {
    /// restic's working directory.
    dir: PathBuf,
    /// What restic sees in its subdirectory [`DATA`], unless that is a copy.
    source: Option<PathBuf>,
    /// How many files were deleted after restic had listed them.
    vanished: usize,
    unreadable: usize,
    /// The first paths, those of unreadable files before all others.
    examples: Vec<PathBuf>,
}

impl Omissions {
    pub fn new(dir: &Path, source: Option<PathBuf>) -> Self {
        Omissions { dir: dir.into(), source, vanished: 0, unreadable: 0, examples: Vec::new() }
    }

    pub fn observe(&mut self, line: &str) {
        let Ok(report) = serde_json::from_str::<FileError>(line) else { return };
        // The scan only estimates the progress.
        if report.during == "scan" {
            return;
        }
        let in_snapshot = report.item.strip_prefix(&self.dir).unwrap_or(&report.item);
        let path = in_snapshot.strip_prefix(DATA).unwrap_or(in_snapshot);
        if self.has_vanished(path, &report.error) {
            self.vanished += 1;
            self.examples.push(path.into());
        } else {
            self.examples.insert(self.unreadable.min(self.examples.len()), path.into());
            self.unreadable += 1;
        }
        self.examples.truncate(MAX_EXAMPLES);
    }

    fn has_vanished(&self, path: &Path, error: &Value) -> bool {
        if let Some(message) = error["message"].as_str() {
            return message.ends_with("no such file or directory");
        }
        if let Some(number) = error["Err"].as_i64() {
            return number == i64::from(ENOENT);
        }
        let Some(source) = &self.source else { return false };
        source.join(path).symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound)
    }

    /// False if restic has named no file, because the cause is then unknown.
    pub fn have_all_vanished(&self) -> bool {
        self.vanished > 0 && self.unreadable == 0
    }

    /// Names some of the files, as in `"a", "b", "c" and 2 more`.
    pub fn describe(&self) -> String {
        if self.examples.is_empty() {
            return "some files".into();
        }
        let names = Vec::from_iter(self.examples.iter().map(|path| format!("{path:?}"))).join(", ");
        match self.vanished + self.unreadable - self.examples.len() {
            0 => names,
            more => format!("{names} and {more} more"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(during: &str, item: &str, error: &str) -> String {
        format!(r#"{{"message_type":"error","error":{error},"during":"{during}","item":"{item}"}}"#)
    }

    /// The errors are those of restic 0.14 and 0.18.
    #[test]
    fn only_deleted_files_count_as_vanished() {
        let source = tempfile::tempdir().unwrap();
        std::fs::create_dir(source.path().join("present")).unwrap();
        for (during, item, error, has_vanished) in [
            ("archival", "/s/data/f", r#"{"Op":"lstat","Path":"data/f","Err":2}"#, true),
            ("archival", "/s/data/f", r#"{"Op":"read","Path":"data/f","Err":5}"#, false),
            ("archival", "/s/data/f", r#"{"message":"lstat f: no such file or directory"}"#, true),
            ("archival", "/s/data/f", r#"{"message":"read f: input/output error"}"#, false),
            ("archival", "data/deleted", "{}", true),
            ("archival", "data/present", "{}", false),
            ("archival", "/s/data/present", "{}", false),
            ("scan", "/s/data/f", r#"{"Op":"lstat","Path":"data/f","Err":2}"#, false),
        ] {
            let mut omissions = Omissions::new(Path::new("/s"), Some(source.path().into()));
            omissions.observe(&line(during, item, error));
            omissions.observe("Warning: at least one source file could not be read");
            assert_eq!(omissions.have_all_vanished(), has_vanished, "{during} {item} {error}");
        }
    }

    #[test]
    fn unreadable_file_is_named_before_vanished_ones() {
        let mut omissions = Omissions::new(Path::new("/s"), None);
        for (name, number) in [("a", 2), ("b", 2), ("c", 2), ("bad", 5), ("d", 2)] {
            let error = format!(r#"{{"Err":{number}}}"#);
            omissions.observe(&line("archival", &format!("/s/data/{name}"), &error));
        }
        assert!(!omissions.have_all_vanished());
        assert_eq!(omissions.describe(), r#""bad", "a", "b" and 2 more"#);
    }
}
