//! Selects a member's newest backup, and those that it deletes.
//!
//! # Guarantees
//!
//! - A member deletes only its own scheduled and interim backups.
//! - A backup displaces another one only after this process has read all of it back.
//! - An interim backup displaces no scheduled one.

use super::archive::Passphrase;
use super::create::{self, VerifyError};
use super::location::Location;
use super::name::{Name, interim_creator};
use anyhow::Result;
use jiff::Timestamp;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Reads backups back, each until it has been read once.
pub struct Verifier<'a> {
    location: &'a Location,
    passphrase: &'a Arc<Passphrase>,
    /// Whether each backup that was read is valid.
    verdicts: BTreeMap<Name, bool>,
}

impl<'a> Verifier<'a> {
    pub fn new(location: &'a Location, passphrase: &'a Arc<Passphrase>) -> Self {
        Verifier { location, passphrase, verdicts: BTreeMap::new() }
    }

    /// For a backup that its creation has verified.
    pub fn record_valid(&mut self, name: Name) {
        self.verdicts.insert(name, true);
    }

    /// Forgets the backups that no longer exist.
    pub fn retain(&mut self, names: &[Name]) {
        self.verdicts.retain(|name, _| names.contains(name));
    }

    /// False for a backup that is damaged, or has an earlier passphrase.
    pub async fn is_valid(&mut self, name: &Name) -> Result<bool> {
        if let Some(is_valid) = self.verdicts.get(name) {
            return Ok(*is_valid);
        }
        let location = self.location;
        let is_valid = match create::verify(location, &name.to_string(), self.passphrase).await {
            Ok(_) => true,
            Err(VerifyError::Unreadable(error)) => return Err(error),
            Err(VerifyError::Invalid(error)) => {
                tracing::warn!("failed to open {location}/{name}: {error:#}");
                false
            }
        };
        self.verdicts.insert(name.clone(), is_valid);
        Ok(is_valid)
    }
}

/// The newest backup of a creator. Dates in the future are ignored, so that a clock that was ahead does not delay further
/// backups.
pub fn newest<'a>(names: &'a [Name], creator: &str, now: Timestamp) -> Option<&'a Name> {
    names.iter().filter(|name| name.creator == creator && name.created <= now).max()
}

/// The scheduled backups of a member that are older than its `keep` newest valid ones.
///
/// Those with a later date than `now` were written earlier, so they count as the oldest. They are not all deleted at once,
/// because it may be the present time that is wrong.
pub async fn surplus(
    names: &[Name],
    member: &str,
    now: Timestamp,
    keep: usize,
    verifier: &mut Verifier<'_>,
) -> Vec<Name> {
    let mut older = Vec::from_iter(names.iter().filter(|name| name.creator == member).cloned());
    if older.len() <= keep {
        return Vec::new();
    }
    older.sort_by_key(|name| (name.created <= now, name.created));
    let mut valid_count = 0;
    while valid_count < keep
        && let Some(name) = older.pop()
    {
        match verifier.is_valid(&name).await {
            Ok(is_valid) => valid_count += usize::from(is_valid),
            Err(error) => tracing::warn!("failed to verify an earlier backup: {error:#}"),
        }
    }
    older
}

/// The interim backups of a member that precede its complete backup `newest`.
///
/// One with a later date is known to precede it only if `is_written_last`, because the clock may have been set back.
pub fn superseded<'a>(
    names: &'a [Name],
    member: &str,
    newest: &Name,
    is_written_last: bool,
) -> Vec<&'a Name> {
    let creator = interim_creator(member);
    let others = names.iter().filter(|name| name.creator == creator && *name != newest);
    others.filter(|name| is_written_last || name.created < newest.created).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn names() -> Vec<Name> {
        let without_cluster = Name { created: at(1), cluster: None, creator: "a".into() };
        let scheduled = [(2, "a"), (3, "b"), (8, "a"), (9, "a")];
        let interim = [(4, "a-interim"), (5, "b-interim"), (7, "a-interim")];
        let others = scheduled.into_iter().chain(interim);
        let others = others.map(|(second, creator)| Name::new(at(second), "c", creator));
        std::iter::once(without_cluster).chain(others).collect()
    }

    #[test]
    fn newest_ignores_foreign_and_future_backups() {
        assert_eq!(newest(&names(), "a", at(5)).unwrap().created, at(2));
    }

    /// The seconds of the deleted backups. The backup at `unverified` has this `content`, or else cannot be read.
    async fn deleted(now: i64, keep: usize, unverified: i64, content: Option<&str>) -> Vec<i64> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("passphrase");
        std::fs::write(&file, "twelve letters").unwrap();
        let passphrase = Arc::new(Passphrase::read(&file).unwrap());
        let location = Location::Dir(dir.path().into());
        let mut verifier = Verifier::new(&location, &passphrase);
        for name in names() {
            if name.created != at(unverified) {
                verifier.record_valid(name);
            } else if let Some(content) = content {
                location.put(&name.to_string(), content.into()).await.unwrap();
            }
        }
        let deleted = surplus(&names(), "a", at(now), keep, &mut verifier).await;
        deleted.iter().map(|name| name.created.as_second()).collect()
    }

    #[tokio::test]
    async fn future_backups_are_deleted_first_and_only_beyond_the_limit() {
        for (keep, expected) in [(4, &[][..]), (3, &[8]), (1, &[8, 9, 1])] {
            assert_eq!(deleted(2, keep, 0, None).await, expected);
        }
    }

    #[tokio::test]
    async fn unreadable_or_damaged_backup_is_kept_and_displaces_none() {
        assert_eq!(deleted(10, 2, 0, None).await, [1, 2]);
        for content in [None, Some("damaged")] {
            assert_eq!(deleted(10, 2, 9, content).await, [1]);
            assert_eq!(deleted(10, 2, 8, content).await, [1]);
            assert_eq!(deleted(10, 1, 9, content).await, [1, 2]);
        }
    }

    #[test]
    fn only_earlier_interim_backups_of_the_member_are_superseded() {
        let names = names();
        for (second, creator, is_written_last, expected) in [
            (8, "a", false, &[4, 7][..]),
            (7, "a-interim", true, &[4]),
            (2, "a", false, &[]),
            (4, "a-interim", true, &[7]),
        ] {
            let newest = Name::new(at(second), "c", creator);
            let deleted = superseded(&names, "a", &newest, is_written_last);
            let seconds = Vec::from_iter(deleted.iter().map(|name| name.created.as_second()));
            assert_eq!(seconds, expected, "{newest}");
        }
    }
}
