//! `fileKeyRef`: environment variables from a file that an earlier container wrote to an emptyDir.
//!
//! The format is a subset of shell syntax: `NAME='value'`, blank lines and `#` comments. A value is
//! literal and may span lines.

use crate::pod::volumes::{files_path, open_beneath};
use anyhow::{Context as _, Result, anyhow, bail};
use k8s_openapi::api::core::v1::FileKeySelector;
use std::io::{self, Read};
use std::path::Path;

const MAX_BYTES: u64 = 1 << 20;
const BLANK: [char; 2] = [' ', '\t'];

/// The value that a selector names. None if it is optional and the file or the key is missing.
///
/// # Errors
/// The file cannot be read, has a syntax error before the key, or lacks a required key.
pub fn value(pod_dir: &Path, from: &FileKeySelector) -> Result<Option<String>> {
    let FileKeySelector { key, path, volume_name, optional } = from;
    let file = || format!("env file {path:?} in volume {volume_name:?}");
    let is_optional = *optional == Some(true);
    let text = match read(&files_path(pod_dir, volume_name), path) {
        Err(error) if is_optional && error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text.with_context(file)?,
    };
    match find(&text, key).with_context(file)? {
        None if !is_optional => bail!("{}: key {key:?} not found", file()),
        value => Ok(value.map(str::to_owned)),
    }
}

fn read(volume: &Path, path: &str) -> io::Result<String> {
    let mut text = String::new();
    open_beneath(volume, path)?.take(MAX_BYTES + 1).read_to_string(&mut text)?;
    if text.len() as u64 > MAX_BYTES {
        return Err(io::Error::other("the file is larger than 1 MiB"));
    }
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n"))
}

/// The first value of `key`. Errors name a line and never quote it, because it may hold a secret.
fn find<'a>(text: &'a str, key: &str) -> Result<Option<&'a str>> {
    let split_line = |text: &'a str| text.split_once('\n').unwrap_or((text, ""));
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        if !rest.starts_with('#') {
            let line = || text[..text.len() - rest.len()].matches('\n').count() + 1;
            let invalid = || anyhow!("line {} does not have the form NAME='value'", line());
            let (name, after) = rest.split_once('=').ok_or_else(invalid)?;
            if name.is_empty() || name.ends_with(BLANK) || name.contains('\n') {
                return Err(invalid());
            }
            // As in a shell, a blank after `=` ends an empty value.
            let (value, after) = match after.strip_prefix('\'') {
                Some(quoted) => quoted.split_once('\'').ok_or_else(invalid)?,
                None if after.starts_with(BLANK) => ("", &after[split_line(after).0.len()..]),
                None => return Err(invalid()),
            };
            let comment = split_line(after).0.trim_start_matches(BLANK);
            if !comment.is_empty() && !comment.starts_with('#') {
                return Err(invalid());
            }
            if name == key {
                return Ok(Some(value));
            }
            rest = after;
        }
        rest = split_line(rest).1.trim_start();
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;
    use std::fs;

    #[test]
    fn values_are_literal() {
        let text = "# note\n\n  A='x $B \\n' # note\nB='1\nC=2'\nD= 'no'\nE=''\nA='second'";
        let values = ["A", "B", "C", "D", "E"].map(|key| find(text, key).unwrap());
        assert_eq!(values, [Some("x $B \\n"), Some("1\nC=2"), None, Some(""), Some("")]);
    }

    #[test]
    fn syntax_errors_name_their_line() {
        for line in ["B=1", "B=\"1\"", "B ='1'", "='1'", "B", "B='1", "B='1'2"] {
            let error = find(&format!("A='1'\n{line}\n"), "B").error_text();
            assert_eq!(error, "line 2 does not have the form NAME='value'", "{line}");
        }
    }

    #[test]
    fn only_regular_files_inside_the_volume_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let volume = files_path(dir.path(), "v");
        fs::create_dir_all(&volume).unwrap();
        fs::write(volume.join("env"), "\u{feff}A='1'\r\n").unwrap();
        fs::write(volume.join("large"), "#".repeat(2 << 20)).unwrap();
        fs::write(dir.path().join("outside"), "A='secret'").unwrap();
        std::os::unix::fs::symlink(dir.path().join("outside"), volume.join("link")).unwrap();
        nix::unistd::mkfifo(&volume.join("fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let get = |path: &str, key: &str, optional| {
            let key = key.into();
            let path = path.into();
            let optional = Some(optional);
            value(dir.path(), &FileKeySelector { key, path, volume_name: "v".into(), optional })
        };
        assert_eq!(get("env", "A", false).unwrap(), Some("1".into()));
        for (path, key) in [("env", "B"), ("none", "A")] {
            assert_eq!(get(path, key, true).unwrap(), None);
            assert!(get(path, key, false).is_err());
        }
        for (path, why) in [("link", "not inside"), ("fifo", "not a regular"), ("large", "1 MiB")] {
            assert!(get(path, "A", true).error_text().contains(why), "{path}");
        }
    }
}
