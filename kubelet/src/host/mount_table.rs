//! Parses the kernel's `mountinfo`. A path is any sequence of bytes, so the table is no text.

use super::processes::if_running;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// A thread can have a mount namespace of its own.
const OWN_TABLE: &str = "/proc/thread-self/mountinfo";

/// One line of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The file system's `major:minor`.
    pub device: String,
    /// The directory of the file system that is mounted.
    pub root: PathBuf,
    /// The mount point.
    pub target: PathBuf,
    /// The options of the mount, and those of its file system.
    pub options: Vec<String>,
    /// Whether it has shared propagation.
    pub is_shared: bool,
    /// The file system's type.
    pub kind: String,
    /// The device file, or what the file system has in its place.
    pub source: OsString,
}

/// The mounts of one namespace.
#[derive(Clone, Debug, Default)]
pub struct MountTable(Vec<Mount>);

impl Mount {
    pub fn has_option(&self, name: &str) -> bool {
        self.options.iter().any(|option| option == name)
    }

    fn parse(line: &[u8]) -> Option<Self> {
        let fields = Vec::from_iter(line.split(|byte| *byte == b' '));
        let [_id, _parent, device, root, target, options, rest @ ..] = &fields[..] else {
            return None;
        };
        let (tags, rest) = rest.split_at(rest.iter().position(|field| *field == b"-")?);
        let [_separator, kind, source, file_system_options, ..] = rest else { return None };
        let options = [options, file_system_options].into_iter();
        let options = options.flat_map(|list| list.split(|byte| *byte == b','));
        Some(Self {
            device: text(device),
            root: unescape(root).into(),
            target: unescape(target).into(),
            options: options.map(text).collect(),
            is_shared: tags.iter().any(|tag| tag.starts_with(b"shared:")),
            kind: text(kind),
            source: unescape(source),
        })
    }
}

impl MountTable {
    /// The mounts that this thread sees.
    ///
    /// # Errors
    /// The table cannot be read or parsed, or lacks even the mount of `/proc`.
    pub fn read() -> io::Result<Self> {
        let failed =
            |error: io::Error| io::Error::other(format!("failed to read {OWN_TABLE}: {error}"));
        let table = fs::read(OWN_TABLE).and_then(|bytes| Self::parse(&bytes)).map_err(failed)?;
        if table.0.is_empty() {
            return Err(failed(io::ErrorKind::UnexpectedEof.into()));
        }
        Ok(table)
    }

    /// The mounts that a process sees; none if it has exited.
    ///
    /// # Errors
    /// The table cannot be read or parsed.
    pub fn of_process(pid: i32) -> io::Result<Self> {
        match if_running(fs::read(format!("/proc/{pid}/mountinfo"))) {
            // A zombie has no namespace.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(Self::default()),
            bytes => Self::parse(&bytes?.unwrap_or_default()),
        }
    }

    /// # Errors
    /// A line is malformed. To skip it would hide a mount.
    pub fn parse(bytes: &[u8]) -> io::Result<Self> {
        let lines = bytes.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        let parse = |line: &[u8]| {
            Mount::parse(line)
                .ok_or_else(|| io::Error::other(format!("malformed mount {:?}", text(line))))
        };
        lines.map(parse).collect::<io::Result<_>>().map(Self)
    }

    /// All mounts, the earliest first.
    pub fn mounts(&self) -> &[Mount] {
        &self.0
    }

    /// The mounts at or below a path, the latest first, because mounts may be stacked.
    pub fn below(&self, path: &Path) -> impl Iterator<Item = &Mount> {
        self.0.iter().rev().filter(move |mount| mount.target.starts_with(path))
    }

    /// The latest mount on a path.
    pub fn at(&self, path: &Path) -> Option<&Mount> {
        self.0.iter().rfind(|mount| mount.target == path)
    }

    /// The mount that contains a path: the latest of those with the longest mount point.
    pub fn containing(&self, path: &Path) -> Option<&Mount> {
        path.ancestors().find_map(|ancestor| self.at(ancestor))
    }
}

fn text(field: &[u8]) -> String {
    String::from_utf8_lossy(field).into_owned()
}

/// Decodes the octal escapes that the kernel uses for spaces and other special characters.
fn unescape(mut field: &[u8]) -> OsString {
    let mut bytes = Vec::with_capacity(field.len());
    loop {
        field = match field {
            [b'\\', high @ b'0'..=b'3', middle @ b'0'..=b'7', low @ b'0'..=b'7', rest @ ..] => {
                bytes.push((high - b'0') * 64 + (middle - b'0') * 8 + (low - b'0'));
                rest
            }
            [byte, rest @ ..] => {
                bytes.push(*byte);
                rest
            }
            [] => return OsString::from_vec(bytes),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_may_have_any_bytes() {
        let line = b"30 20 8:1 /a\\040-\\040b /caf\xe9/\\134040\\012 rw,nodev shared:1 - ext4  rw,prjquota\n";
        let expected = Mount {
            device: "8:1".into(),
            root: "/a - b".into(),
            target: OsString::from_vec(b"/caf\xe9/\\040\n".into()).into(),
            options: ["rw", "nodev", "rw", "prjquota"].map(String::from).into(),
            is_shared: true,
            kind: "ext4".into(),
            source: OsString::new(),
        };
        assert_eq!(MountTable::parse(line).unwrap().mounts(), [expected]);
    }

    #[test]
    fn truncated_line_is_an_error() {
        for line in ["30 20 8:1 /", "30 20 8:1 / /a rw shared:1", "30 20 8:1 / /a rw - ext4"] {
            assert!(MountTable::parse(line.as_bytes()).is_err(), "{line}");
        }
    }

    #[test]
    fn propagation_is_that_of_the_last_enclosing_mount() {
        let mounts = b"20 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n\
            30 20 8:1 /lib /var/lib rw,noatime master:1 - ext4 /dev/sda1 rw\n\
            31 30 8:1 /k /var/lib/kubelet rw - ext4 /dev/sda1 rw\n\
            32 31 8:1 /k /var/lib/kubelet rw master:1 shared:7 - ext4 /dev/sda1 rw\n";
        let table = MountTable::parse(mounts).unwrap();
        let is_shared = |path: &str| table.containing(Path::new(path)).unwrap().is_shared;
        assert!(is_shared("/var/lib/kubelet/plugins") && is_shared("/var"));
        assert!(!is_shared("/var/lib/other"));
    }

    #[test]
    fn process_that_has_exited_has_no_mounts() {
        assert_eq!(MountTable::of_process(i32::MAX).unwrap().mounts(), []);
    }
}
