//! Resolves users and groups in an image's `/etc/passwd` and `/etc/group`, by Docker's rules.

use crate::rooted::{Handle, if_exists};
use rkube_api::docker::Account;
use std::fs;
use std::io;
use std::path::Path;

/// The maximum size of each file.
const MAX_FILE_BYTES: u64 = 8 << 20;

/// An image's users and groups.
#[derive(Debug, Default)]
pub struct Accounts {
    passwd: String,
    group: String,
}

/// The IDs with which a process runs.
#[derive(Debug, PartialEq, Eq)]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    /// The groups of which the image makes the user a member.
    pub groups: Vec<u32>,
}

/// A line of either file.
struct Entry<'a> {
    name: &'a str,
    id: u32,
    /// A user's primary group, or a group's members.
    fourth: &'a str,
}

/// Parses an ID that the API would accept too. A larger one could wrap around to 0.
fn id(text: &str) -> Option<u32> {
    match Account::parse(text) {
        Ok(Account::Id(id)) => Some(id),
        _ => None,
    }
}

/// The entries of a file, without comments and malformed lines.
fn entries(file: &str) -> impl Iterator<Item = Entry<'_>> {
    file.lines().map(str::trim).filter(|line| !line.starts_with('#')).filter_map(|line| {
        let mut fields = line.split(':');
        let (name, id) = (fields.next()?, id(fields.nth(1)?)?);
        Some(Entry { name, id, fourth: fields.next().unwrap_or_default() })
    })
}

impl Accounts {
    /// Reads the files below an image's root. A missing file counts as empty.
    pub fn read(root: &Path) -> io::Result<Self> {
        let root = Handle::open(root)?;
        let read = |path: &str| {
            let Some(file) = if_exists(root.resolve(Path::new(path)))? else {
                return Ok(String::new());
            };
            let metadata = file.metadata()?;
            if !metadata.is_file() || metadata.len() > MAX_FILE_BYTES {
                let limit = MAX_FILE_BYTES >> 20;
                let message = format!("{path} is not a regular file of at most {limit} MiB");
                return Err(io::Error::other(message));
            }
            Ok(String::from_utf8_lossy(&fs::read(file.path())?).into_owned())
        };
        Ok(Self { passwd: read("/etc/passwd")?, group: read("/etc/group")? })
    }

    /// Resolves `USER[:GROUP]`. An unknown number has group 0, and an explicit group replaces all of the user's groups.
    pub fn user(&self, text: &str) -> Result<User, String> {
        let (user, group) =
            Account::parse_user(text).map_err(|why| format!("user {text:?} {why}"))?;
        let entry = entries(&self.passwd).find(|entry| match user {
            Account::Id(id) => entry.id == id,
            Account::Name(name) => entry.name == name,
        });
        let uid = match (user, &entry) {
            (Account::Id(id), _) | (_, &Some(Entry { id, .. })) => id,
            (Account::Name(name), None) => {
                return Err(format!("the image's /etc/passwd has no user {name:?}"));
            }
        };
        let (gid, groups) = match (group, entry) {
            (Some(group), _) => (self.gid(group)?, Vec::new()),
            (None, None) => (0, Vec::new()),
            (None, Some(Entry { name, fourth, .. })) => {
                let invalid =
                    || format!("user {name:?} has an invalid group in the image's /etc/passwd");
                let is_member =
                    |group: &Entry| group.fourth.split(',').any(|member| member == name);
                let groups = entries(&self.group).filter(is_member).map(|group| group.id);
                (id(fourth).ok_or_else(invalid)?, groups.collect())
            }
        };
        Ok(User { uid, gid, groups })
    }

    /// Resolves a group's number or name.
    pub fn group(&self, text: &str) -> Result<u32, String> {
        self.gid(Account::parse(text).map_err(|why| format!("group {text:?} {why}"))?)
    }

    fn gid(&self, group: Account) -> Result<u32, String> {
        match group {
            Account::Id(id) => Ok(id),
            Account::Name(name) => entries(&self.group)
                .find_map(|entry| (entry.name == name).then_some(entry.id))
                .ok_or_else(|| format!("the image's /etc/group has no group {name:?}")),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn accounts() -> Accounts {
        let passwd = "root:x:0:0::/root:/bin/sh\n#old:x:5:5\n\ntoor:x:0:0\napp:x:1000:100::/app:\r\n\
                      wrapped:x:4294967296:1\n";
        Accounts {
            passwd: passwd.into(),
            group: "users:x:100:\nvideo:x:44:other,app\r\napps:x:45:app2\n".into(),
        }
    }

    #[test]
    fn users_are_resolved_by_dockers_rules() {
        let user = |text| accounts().user(text).map(|user| (user.uid, user.gid, user.groups));
        assert_eq!(user("app"), Ok((1000, 100, vec![44])));
        assert_eq!(user("1000"), Ok((1000, 100, vec![44])));
        assert_eq!(user("app:apps"), Ok((1000, 45, vec![])));
        assert_eq!(user("5"), Ok((5, 0, vec![])));
        assert_eq!(user("5:6"), Ok((5, 6, vec![])));
        for unknown in ["none", "app:none", "wrapped"] {
            assert!(user(unknown).unwrap_err().contains("has no"), "{unknown}");
        }
    }

    #[test]
    fn only_regular_files_inside_the_image_are_read() {
        let root = tempfile::tempdir().unwrap();
        let (passwd, group) = (root.path().join("etc/passwd"), root.path().join("etc/group"));
        fs::create_dir(root.path().join("etc")).unwrap();
        fs::write(root.path().join("users"), "inside:x:7:7").unwrap();
        std::os::unix::fs::symlink("/users", passwd).unwrap();
        assert_eq!(Accounts::read(root.path()).unwrap().user("inside").unwrap().uid, 7);
        nix::unistd::mkfifo(&group, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let error = Accounts::read(root.path()).unwrap_err().to_string();
        assert!(error.starts_with("/etc/group is not a regular file"), "{error}");
    }
}
