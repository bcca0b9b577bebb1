//! Resolves the users of `RUN` and `--chown`. Unlike in a pod, `root` exists in every image.

use crate::tree::{Content, Directory, Item, Kind, Tree};
use anyhow::{Context as _, Result};
use rkube_api::accounts::{self, User};
use rkube_api::extensions::docker::Account;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// How much of each file is read.
const MAX_FILE_BYTES: u64 = 16 << 20;

/// A user ID and a group ID.
pub type Owner = (u32, u32);

/// The users and groups of an image.
pub struct Accounts(accounts::Accounts);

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
        Ok(Self::new(
            &read("/etc/passwd").context("failed to read /etc/passwd")?,
            &read("/etc/group").context("failed to read /etc/group")?,
        ))
    }

    fn new(passwd: &str, group: &str) -> Self {
        Self(accounts::Accounts {
            passwd: format!("{passwd}\nroot:x:0:0"),
            group: format!("{group}\nroot:x:0"),
        })
    }

    /// The identity of `RUN`.
    pub fn user(&self, spec: &str) -> Result<User> {
        let (user, group) = split(spec);
        Ok(self.0.user(user, group)?)
    }

    /// The owner for `--chown`. Without a group, a name has its primary group and a number is also the group ID.
    pub fn owner(&self, spec: &str) -> Result<Owner> {
        let (user, group) = split(spec);
        let same_number = matches!(user, Account::Id(_)).then_some(user);
        let User { uid, gid, .. } = self.0.user(user, group.or(same_number))?;
        Ok((uid, gid))
    }
}

fn split(spec: &str) -> (Account<'_>, Option<Account<'_>>) {
    let (user, group) = spec.split_once(':').unwrap_or((spec, ""));
    let [user, group] = [user, group].map(|text| {
        (!text.is_empty()).then(|| text.parse().map_or(Account::Name(text), Account::Id))
    });
    (user.unwrap_or(Account::Id(0)), group)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accounts() -> Accounts {
        Accounts::new("app:x:10:20::/home/app:/bin/sh", "app:x:20:\naudio:x:30:other,app")
    }

    #[test]
    fn root_is_the_default_and_needs_no_entry() {
        for spec in ["", "root", "root:root", ":0"] {
            let root = User { uid: 0, gid: 0, groups: Vec::new(), home: "/".into() };
            assert_eq!(accounts().user(spec).unwrap(), root, "{spec}");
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
