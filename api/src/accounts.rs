//! Resolves users and groups in an image's `/etc/passwd` and `/etc/group`, by Docker's rules.

use crate::extensions::docker::Account;

/// The contents of an image's two files.
#[derive(Debug, Default)]
pub struct Accounts {
    pub passwd: String,
    pub group: String,
}

/// The identity of a process.
#[derive(Debug, PartialEq, Eq)]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    /// The groups of which the image makes the user a member.
    pub groups: Vec<u32>,
    /// `/` if the image names none.
    pub home: String,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccountError {
    #[error("the image's /etc/passwd has no user {0:?}")]
    NoUser(String),
    #[error("the image's /etc/group has no group {0:?}")]
    NoGroup(String),
    #[error("user {0:?} has an invalid group in the image's /etc/passwd")]
    InvalidGroup(String),
}

/// A line of either file.
struct Entry<'a> {
    name: &'a str,
    id: u32,
    /// A user's primary group, or a group's members.
    fourth: &'a str,
    home: &'a str,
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
        let name = fields.next()?;
        let id = id(fields.nth(1)?)?;
        let fourth = fields.next().unwrap_or_default();
        let home = fields.nth(1).unwrap_or_default();
        Some(Entry { name, id, fourth, home })
    })
}

impl Accounts {
    /// Resolves `USER[:GROUP]`. An unknown number has group 0, and an explicit group replaces all of the user's groups.
    pub fn user(&self, user: Account, group: Option<Account>) -> Result<User, AccountError> {
        let entry = entries(&self.passwd).find(|entry| match user {
            Account::Id(id) => entry.id == id,
            Account::Name(name) => entry.name == name,
        });
        let uid = match (user, &entry) {
            (Account::Id(id), _) | (_, &Some(Entry { id, .. })) => id,
            (Account::Name(name), None) => return Err(AccountError::NoUser(name.into())),
        };
        let home = entry.as_ref().map(|entry| entry.home).filter(|home| !home.is_empty());
        let (gid, groups) = match (group, entry) {
            (Some(group), _) => (self.gid(group)?, Vec::new()),
            (None, None) => (0, Vec::new()),
            (None, Some(Entry { name, fourth, .. })) => {
                let is_member =
                    |group: &Entry| group.fourth.split(',').any(|member| member == name);
                let groups = entries(&self.group).filter(is_member).map(|group| group.id);
                (
                    id(fourth).ok_or_else(|| AccountError::InvalidGroup(name.into()))?,
                    groups.collect(),
                )
            }
        };
        Ok(User { uid, gid, groups, home: home.unwrap_or("/").into() })
    }

    pub fn gid(&self, group: Account) -> Result<u32, AccountError> {
        match group {
            Account::Id(id) => Ok(id),
            Account::Name(name) => entries(&self.group)
                .find_map(|entry| (entry.name == name).then_some(entry.id))
                .ok_or_else(|| AccountError::NoGroup(name.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_resolved_by_dockers_rules() {
        let passwd = "root:x:0:0::/root:/bin/sh\n#old:x:5:5\n\ntoor:x:0:0\napp:x:1000:100::/app:\r\n\
                      wrapped:x:4294967296:1\n";
        let group = "users:x:100:\nvideo:x:44:other,app\r\napps:x:45:app2\n";
        let accounts = Accounts { passwd: passwd.into(), group: group.into() };
        let user = |text| {
            let (user, group) = Account::parse_user(text).unwrap();
            accounts.user(user, group).map(|user| (user.uid, user.gid, user.groups, user.home))
        };
        assert_eq!(user("app"), Ok((1000, 100, vec![44], "/app".into())));
        assert_eq!(user("1000"), user("app"));
        assert_eq!(user("app:apps"), Ok((1000, 45, vec![], "/app".into())));
        assert_eq!(user("5"), Ok((5, 0, vec![], "/".into())));
        assert_eq!(user("5:6"), Ok((5, 6, vec![], "/".into())));
        assert_eq!(user("app:none"), Err(AccountError::NoGroup("none".into())));
        for unknown in ["none", "wrapped"] {
            assert_eq!(user(unknown), Err(AccountError::NoUser(unknown.into())));
        }
    }
}
