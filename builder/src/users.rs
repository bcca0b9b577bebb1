//! Resolves `USER[:GROUP]` with the `/etc/passwd` and `/etc/group` of an image.

use crate::tree::{Content, Directory, Item, Kind, Tree};
use anyhow::{Context as _, Result};
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// How much of each file is read.
const MAX_FILE_BYTES: u64 = 16 << 20;

/// A user ID and a group ID.
pub type Owner = (u32, u32);

/// The identity of a process.
#[derive(Debug, PartialEq)]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    pub groups: Vec<u32>,
    pub home: String,
}

/// The users and groups of an image.
pub struct Accounts {
    passwd: String,
    group: String,
}

/// A line of `/etc/passwd`.
struct Account<'a> {
    name: &'a str,
    uid: u32,
    gid: u32,
    home: &'a str,
}

impl Accounts {
    /// A file that is missing or is not a regular file has no entries.
    pub fn read(root: &Directory) -> Result<Self> {
        let read = |path: &str| -> std::io::Result<String> {
            let mut text = Vec::new();
            let item = root.item(&root.resolve(Path::new(path))?)?;
            if let Some(Item { kind: Kind::File(Content::Mounted { path, .. }), .. }) = item {
                File::open(path)?.take(MAX_FILE_BYTES).read_to_end(&mut text)?;
            }
            Ok(String::from_utf8_lossy(&text).into_owned())
        };
        Ok(Self {
            passwd: read("/etc/passwd").context("failed to read /etc/passwd")?,
            group: read("/etc/group").context("failed to read /etc/group")?,
        })
    }

    /// The identity of `RUN`. An explicit group replaces all groups of the user.
    pub fn user(&self, spec: &str) -> Result<User> {
        let (user, group) = split(spec);
        let (uid, account) = match user.parse() {
            Ok(uid) => (uid, self.accounts().find(|account| account.uid == uid)),
            Err(_) => self.named(user).map(|account| (account.uid, Some(account)))?,
        };
        let home = account.as_ref().map(|account| account.home).filter(|home| !home.is_empty());
        let (gid, groups) = match (group, &account) {
            (Some(group), _) => (self.gid(group)?, Vec::new()),
            (None, None) => (0, Vec::new()),
            (None, Some(account)) => {
                let is_member = |members: &str| members.split(',').any(|name| name == account.name);
                let groups = self.groups().filter(|(_, _, members)| is_member(members));
                (account.gid, groups.map(|(_, gid, _)| gid).collect())
            }
        };
        Ok(User { uid, gid, groups, home: home.unwrap_or("/").to_owned() })
    }

    /// The owner for `--chown`. Without a group, a name has its primary group and a number is also the group ID.
    pub fn owner(&self, spec: &str) -> Result<Owner> {
        let (user, group) = split(spec);
        let (uid, gid) = match user.parse() {
            Ok(uid) => (uid, uid),
            Err(_) => self.named(user).map(|account| (account.uid, account.gid))?,
        };
        Ok((uid, group.map_or(Ok(gid), |group| self.gid(group))?))
    }

    fn named(&self, name: &str) -> Result<Account<'_>> {
        let root =
            || (name == "root").then_some(Account { name: "root", uid: 0, gid: 0, home: "" });
        let account = self.accounts().find(|account| account.name == name).or_else(root);
        account.with_context(|| format!("the image's /etc/passwd has no user {name:?}"))
    }

    fn gid(&self, group: &str) -> Result<u32> {
        let listed = || self.groups().find(|(name, ..)| *name == group).map(|(_, gid, _)| gid);
        let gid = group.parse().ok().or_else(listed).or((group == "root").then_some(0));
        gid.with_context(|| format!("the image's /etc/group has no group {group:?}"))
    }

    fn accounts(&self) -> impl Iterator<Item = Account<'_>> {
        self.passwd.lines().filter_map(|line| {
            let mut fields = line.trim().split(':');
            Some(Account {
                name: fields.next()?,
                uid: fields.nth(1)?.parse().ok()?,
                gid: fields.next()?.parse().ok()?,
                home: fields.nth(1).unwrap_or_default(),
            })
        })
    }

    /// The name, the ID and the members of each group.
    fn groups(&self) -> impl Iterator<Item = (&str, u32, &str)> {
        self.group.lines().filter_map(|line| {
            let mut fields = line.trim().split(':');
            Some((fields.next()?, fields.nth(1)?.parse().ok()?, fields.next().unwrap_or_default()))
        })
    }
}

fn split(spec: &str) -> (&str, Option<&str>) {
    let (user, group) = spec.split_once(':').unwrap_or((spec, ""));
    (if user.is_empty() { "0" } else { user }, Some(group).filter(|group| !group.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accounts() -> Accounts {
        Accounts {
            passwd: "root:x:0:0::/root:/bin/sh\n# comment\napp:x:10:20::/home/app:/bin/sh\n".into(),
            group: "app:x:20:\naudio:x:30:other,app\nvideo:x:40:application\n".into(),
        }
    }

    #[test]
    fn process_gets_the_groups_and_home_of_its_user() {
        let user = |uid, gid, groups: &[u32], home: &str| User {
            uid,
            gid,
            groups: groups.into(),
            home: home.into(),
        };
        for (spec, expected) in [
            ("", user(0, 0, &[], "/root")),
            ("app", user(10, 20, &[30], "/home/app")),
            ("10", user(10, 20, &[30], "/home/app")),
            ("app:video", user(10, 40, &[], "/home/app")),
            ("77", user(77, 0, &[], "/")),
        ] {
            assert_eq!(accounts().user(spec).unwrap(), expected, "{spec}");
        }
    }

    #[test]
    fn owner_without_a_group_depends_on_the_form_of_the_user() {
        let owners = ["app", "10", "app:audio", "5:6"].map(|spec| accounts().owner(spec).unwrap());
        assert_eq!(owners, [(10, 20), (10, 10), (10, 30), (5, 6)]);
    }

    #[test]
    fn unknown_names_are_errors() {
        for spec in ["nobody", "app:nobody"] {
            assert!(accounts().user(spec).unwrap_err().to_string().contains("\"nobody\""));
            assert!(accounts().owner(spec).is_err());
        }
    }
}
