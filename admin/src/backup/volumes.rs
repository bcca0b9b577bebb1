//! The settings of volume backups that a member's flags describe.

use super::archive::Passphrase;
use super::location::Location;
use crate::args::BackupSchedule;
use anyhow::{Result, ensure};
use rkube_wire::volumes::settings::{Settings, first_lineage};
use std::collections::BTreeMap;

/// Variables with this prefix replace the bucket's credentials for volumes.
const OWN_CREDENTIALS: &str = "RKUBE_VOLUMES_";

/// `None` if the flags exclude volumes. Publishing the settings adds the cluster, its lineage and a directory's marker.
pub fn settings(args: &BackupSchedule, member: &str) -> Result<Option<Settings>> {
    if args.backup_volumes == Some(false) {
        return Ok(None);
    }
    let Some((location, file)) = args.location_and_passphrase_file() else { return Ok(None) };
    let (location, credentials) = access(&Location::parse(location)?)?;
    let key = Passphrase::read(file)?.volume_key();
    Ok(Some(Settings {
        member: member.into(),
        cluster: None,
        lineage: first_lineage(),
        root: key.root_in(&location),
        key,
        credentials,
        marker: None,
        schedule: Some(args.backup_schedule.clone()),
        suspension: None,
        keep: args.backup_keep.get(),
        verify_interval_seconds: Some(args.backup_verify_interval.as_secs())
            .filter(|seconds| *seconds > 0),
        former_root: None,
    }))
}

/// A location's URL or absolute path, and restic's variables for it.
pub(super) fn access(location: &Location) -> Result<(String, BTreeMap<String, String>)> {
    Ok(match location {
        Location::Bucket(bucket) => {
            (bucket.url.clone(), credentials(|name| std::env::var(name).ok())?)
        }
        Location::Dir(dir) => (std::path::absolute(dir)?.display().to_string(), BTreeMap::new()),
    })
}

/// The sorted names in a directory or under a prefix of a bucket.
pub async fn list(location: &str, credentials: &BTreeMap<String, String>) -> Result<Vec<String>> {
    Location::with_credentials(location, |name| credentials.get(name).cloned())?.list().await
}

/// Without both keys, restic would search for credentials, also at a cloud's metadata address.
fn credentials(variable: impl Fn(&str) -> Option<String>) -> Result<BTreeMap<String, String>> {
    let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
    let get = |prefix: &str, name: &str| {
        variable(&format!("{prefix}{name}")).filter(|value| !value.is_empty())
    };
    let prefix = if names.iter().any(|name| get(OWN_CREDENTIALS, name).is_some()) {
        OWN_CREDENTIALS
    } else {
        ""
    };
    let mut all = BTreeMap::from_iter(
        names.iter().filter_map(|name| Some((name.to_string(), get(prefix, name)?))),
    );
    for name in &names[..2] {
        ensure!(all.contains_key(*name), "{prefix}{name} is not set");
    }
    let region = get("", "AWS_REGION").unwrap_or_else(|| "us-east-1".into());
    all.extend(["AWS_REGION", "AWS_DEFAULT_REGION"].map(|name| (name.into(), region.clone())));
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected value is from Python's `hashlib` and `hmac`.
    #[test]
    fn passwords_of_existing_repositories_do_not_change() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "\u{feff}correct horse battery\r\n").unwrap();
        let key = Passphrase::read(file.path()).unwrap().volume_key();
        assert_eq!(
            key.password("uid"),
            "ff67344d799be63b73d8ccd2c6e8fb53506f301d51159bec2af55b1230622c0d"
        );
        assert_eq!(key.root_in("/b"), "/b/volumes/d811e424");
    }

    #[test]
    fn separate_credentials_are_never_mixed_with_the_clusters() {
        let all = credentials(|name| {
            (!name.starts_with("RKUBE_VOLUMES_AWS_SESSION")).then(|| name.into())
        })
        .unwrap();
        assert_eq!(all["AWS_ACCESS_KEY_ID"], "RKUBE_VOLUMES_AWS_ACCESS_KEY_ID");
        assert!(!all.contains_key("AWS_SESSION_TOKEN"));
        assert!(
            credentials(|name| (!name.starts_with("RKUBE_VOLUMES_AWS_SE")).then(|| name.into()))
                .is_err()
        );
    }
}
