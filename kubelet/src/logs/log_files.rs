//! A container's log on disk: its lines, its files and their rotation.
//!
//! The runtime writes lines `<time> <stream> <P|F> <text>` to `<attempt>.log`, where `P` marks a partial line. A
//! rotation renames that file, and no file has that name until the runtime reopens it.

use crate::host::files::names;
use jiff::Timestamp;
use nix::fcntl::OFlag;
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The chunk size for reading a log backwards; larger than any line.
const TAIL_CHUNK_BYTES: u64 = 64 << 10;

/// A full or partial line of a log file.
#[derive(Debug, PartialEq, Eq)]
pub struct Line<'a> {
    pub time: &'a str,
    pub is_stderr: bool,
    pub is_whole: bool,
    pub text: &'a [u8],
}

impl<'a> Line<'a> {
    pub fn parse(line: &'a [u8]) -> Option<Self> {
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        let mut fields = line.splitn(4, |byte| *byte == b' ');
        let time = std::str::from_utf8(fields.next()?).ok()?;
        let is_stderr = fields.next()? == b"stderr";
        let is_whole = !fields.next()?.starts_with(b"P");
        Some(Self { time, is_stderr, is_whole, text: fields.next().unwrap_or_default() })
    }
}

/// A byte range of one log file. The file is open, so a rotation does not affect it.
#[derive(Debug)]
pub struct Segment {
    pub file: fs::File,
    pub inode: u64,
    pub from: u64,
    /// The file's length when it was opened.
    pub to: u64,
}

impl Segment {
    fn open(path: &Path) -> io::Result<Self> {
        let mut options = fs::OpenOptions::new();
        let file = options.read(true).custom_flags(OFlag::O_NOFOLLOW.bits()).open(path)?;
        let meta = file.metadata()?;
        Ok(Self { file, inode: meta.ino(), from: 0, to: meta.len() })
    }

    fn read(&self, from: u64, to: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(to - from).map_err(io::Error::other)?];
        self.file.read_exact_at(&mut bytes, from)?;
        Ok(bytes)
    }

    /// The offset at which the last `wanted` full lines begin, searched from the end because a log may be large. `None`
    /// if they may begin in an earlier file; `wanted` is then the number of lines still missing.
    fn start_of_last(&self, wanted: &mut usize) -> io::Result<Option<u64>> {
        let mut unread = self.to;
        // The bytes from `unread` on that are read but not scanned yet.
        let mut window: Vec<u8> = Vec::new();
        // The text after the last newline is still being written.
        let mut is_written = false;
        loop {
            let newline = window.iter().rposition(|byte| *byte == b'\n');
            if newline.is_none() && unread > 0 {
                let from = unread.saturating_sub(TAIL_CHUNK_BYTES);
                window.splice(..0, self.read(from, unread)?);
                unread = from;
                continue;
            }
            let line = &window[newline.map_or(0, |at| at + 1)..];
            if is_written && Line::parse(line).is_some_and(|line| line.is_whole) {
                if *wanted == 0 {
                    return Ok(Some(unread + window.len() as u64 + 1));
                }
                *wanted -= 1;
            }
            let Some(newline) = newline else { return Ok(None) };
            window.truncate(newline);
            is_written = true;
        }
    }
}

/// Opens the files of a log, oldest first. With `tail`, only that many last lines are included.
pub fn open(log: &Path, tail: Option<usize>) -> io::Result<Vec<Segment>> {
    let mut segments = loop {
        let names = files(log);
        let opened: io::Result<Vec<Segment>> = names.iter().map(|at| Segment::open(at)).collect();
        // Otherwise a rotation happened in between, and the names referred to other files.
        if files(log) == names {
            break opened?;
        }
    };
    let Some(mut wanted) = tail else { return Ok(segments) };
    for at in (0..segments.len()).rev() {
        if let Some(from) = segments[at].start_of_last(&mut wanted)? {
            segments[at].from = from;
            return Ok(segments.split_off(at));
        }
    }
    Ok(segments)
}

/// The text of the container's last `lines` lines.
pub fn last_lines(log: &Path, lines: usize) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    for segment in open(log, Some(lines))? {
        let bytes = segment.read(segment.from, segment.to)?;
        for line in bytes.split(|byte| *byte == b'\n').filter_map(Line::parse) {
            text.extend(line.text);
            text.extend(line.is_whole.then_some(b'\n'));
        }
    }
    Ok(text)
}

/// Adds output of `stdout` or `stderr` to a log, as the runtime would.
pub fn append(log: &Path, stream: &str, output: &[u8]) -> io::Result<()> {
    let now = Timestamp::now();
    let [whole_prefix, partial_prefix] = ['F', 'P'].map(|tag| format!("{now:.9} {stream} {tag} "));
    let mut text = Vec::new();
    for line in output.split_inclusive(|byte| *byte == b'\n') {
        let whole = line.strip_suffix(b"\r\n").or(line.strip_suffix(b"\n"));
        let prefix = if whole.is_some() { &whole_prefix } else { &partial_prefix };
        text.extend_from_slice(prefix.as_bytes());
        text.extend_from_slice(whole.unwrap_or(line));
        text.push(b'\n');
    }
    open_to_append(log)?.write_all(&text)
}

pub fn open_to_append(log: &Path) -> io::Result<fs::File> {
    let flags = OFlag::O_NOFOLLOW.bits();
    fs::OpenOptions::new().append(true).create(true).mode(0o640).custom_flags(flags).open(log)
}

/// The attempts that have a log in a container's directory, in ascending order.
pub fn attempts(dir: &Path) -> Vec<u32> {
    let attempt = |name: String| name.split_once(".log")?.0.parse().ok();
    let mut attempts: Vec<u32> = names(dir).filter_map(attempt).collect();
    attempts.sort_unstable();
    attempts.dedup();
    attempts
}

/// Lists the files of a log, oldest first.
pub fn files(log: &Path) -> Vec<PathBuf> {
    let (Some(dir), Some(name)) = (log.parent(), log.file_name()) else { return Vec::new() };
    let name = name.to_string_lossy();
    let mut files: Vec<PathBuf> =
        names(dir).filter(|other| other.starts_with(&*name)).map(|name| dir.join(name)).collect();
    files.sort_by_cached_key(|file| (file == log, file.clone()));
    files
}

/// Moves the logs of the attempts before `attempt` to the start of its log, as if they were its oldest rotation. Only
/// the lines in their last `max_bytes` are kept.
pub fn fold_earlier(dir: &Path, attempt: u32, max_bytes: u64) -> io::Result<()> {
    let earlier = attempts(dir).into_iter().filter(|earlier| *earlier < attempt);
    let earlier = Vec::from_iter(earlier.flat_map(|n| files(&dir.join(format!("{n}.log")))));
    if earlier.is_empty() {
        return Ok(());
    }
    let mut parts = Vec::new();
    let mut left = max_bytes;
    for path in earlier.iter().rev() {
        let segment = Segment::open(path)?;
        let from = segment.to.saturating_sub(left);
        let mut bytes = segment.read(from, segment.to)?;
        left -= segment.to - from;
        if from > 0 {
            bytes.drain(
                ..bytes.iter().position(|byte| *byte == b'\n').map_or(bytes.len(), |at| at + 1),
            );
        }
        parts.insert(0, bytes);
    }
    let folded = dir.join(format!("{attempt}.log.0"));
    rkube_process::file::write(&folded, &parts.concat(), rkube_process::file::PRIVATE)?;
    earlier.iter().try_for_each(fs::remove_file)
}

/// Rotates a log, removing the oldest files so that at most `keep` remain, including the new one.
pub fn rotate(log: &Path, now: Timestamp, keep: usize) -> io::Result<()> {
    let files = files(log);
    for oldest in &files[..(files.len() + 1).saturating_sub(keep.max(2))] {
        fs::remove_file(oldest)?;
    }
    let mut name = log.as_os_str().to_owned();
    name.push(now.strftime(".%Y%m%d-%H%M%S%.3f").to_string());
    fs::rename(log, name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folded_log_has_the_last_whole_lines_of_all_earlier_attempts() {
        let dir = tempfile::tempdir().unwrap();
        for attempt in 0..12 {
            fs::write(
                dir.path().join(format!("{attempt}.log")),
                format!("t stdout F {attempt:02}\n"),
            )
            .unwrap();
            fold_earlier(dir.path(), attempt, 50).unwrap();
        }
        assert_eq!(attempts(dir.path()), [11]);
        assert_eq!(last_lines(&dir.path().join("11.log"), 99).unwrap(), b"08\n09\n10\n11\n");
    }

    #[test]
    fn rotation_keeps_the_configured_number_of_files() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("0.log");
        for second in 0..6 {
            fs::write(&log, format!("{second}")).unwrap();
            rotate(&log, Timestamp::from_second(second).unwrap(), 3).unwrap();
        }
        let files = files(&log);
        assert_eq!(files.len(), 2);
        assert_eq!(fs::read_to_string(&files[1]).unwrap(), "5");
    }

    #[test]
    fn tail_joins_a_line_split_by_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("0.log");
        fs::write(&log, "t stdout F one\nt stdout P tw\n").unwrap();
        rotate(&log, Timestamp::UNIX_EPOCH, 5).unwrap();
        fs::write(&log, "t stdout F o\n").unwrap();
        assert_eq!(last_lines(&log, 1).unwrap(), b"two\n");
        assert_eq!(last_lines(&log, 3).unwrap(), b"one\ntwo\n");
    }
}
