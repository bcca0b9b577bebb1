//! `rkube backup list`, and the check that keeps a restore from taking its last line blindly.

use super::archive::Passphrase;
use super::identity::{Identified, Identifier};
use super::location::Location;
use super::name::{Name, is_in_future};
use crate::args::BackupListArgs;
use anyhow::{Result, ensure};
use jiff::Timestamp;
use rkube_wire::backups::{ListedBackup, newest_of_each_cluster};
use std::sync::Arc;

/// The backups of a location, the newest last. Those that are dated in the future come first, because their age is unknown.
pub async fn read(
    location: &Location,
    passphrase: Option<Arc<Passphrase>>,
) -> Result<Vec<ListedBackup>> {
    let names = location.backups().await?;
    let backups = match passphrase {
        Some(passphrase) => Identifier::new(passphrase).identify(location, names).await?,
        None => {
            let by_name = |name: Name| Identified { cluster: name.cluster.clone(), name };
            names.into_iter().map(by_name).collect()
        }
    };
    let now = Timestamp::now();
    let listed = |Identified { name, cluster }| ListedBackup {
        path: format!("{location}/{name}"),
        cluster,
        is_in_future: is_in_future(name.created, now),
    };
    let mut backups = Vec::from_iter(backups.into_iter().map(listed));
    backups.sort_by_key(|backup| !backup.is_in_future);
    Ok(backups)
}

/// Standard output has only the paths, for scripts.
pub async fn print(args: &BackupListArgs) -> Result<()> {
    let location = Location::parse(&args.place)?;
    let passphrase = args.passphrase_file.as_deref().map(Passphrase::read).transpose()?;
    let mut backups = read(&location, passphrase.map(Arc::new)).await?;
    ensure!(!backups.is_empty(), "there are no backups in {location}");
    if let Some(cluster) = &args.cluster {
        backups.retain(|backup| backup.cluster.as_ref() == Some(cluster));
        ensure!(!backups.is_empty(), "there are no backups of cluster {cluster} in {location}");
    }
    if args.json {
        println!("{}", serde_json::to_string(&backups)?);
        return Ok(());
    }
    for ListedBackup { path, cluster, is_in_future } in &backups {
        println!("{path}");
        let name = path.rsplit('/').next().and_then(Name::parse);
        if let Some(cluster) = cluster
            && name.is_some_and(|name| name.cluster.is_none())
        {
            eprintln!("  belongs to cluster {cluster}");
        }
        if *is_in_future {
            eprintln!("warning: {path} is dated in the future, so it is listed as the oldest");
        }
    }
    if let Some(clusters) = describe_clusters(&backups) {
        eprintln!("warning: {location} has {clusters}");
    }
    Ok(())
}

/// `None` unless the backups belong to several clusters.
pub fn describe_clusters(backups: &[ListedBackup]) -> Option<String> {
    let newest = newest_of_each_cluster(backups);
    let lines = newest.iter().map(|(cluster, backup)| format!("\n  {cluster}: {}", backup.path));
    let lines = String::from_iter(lines);
    (newest.len() > 1).then(|| format!("the backups of several clusters. Their newest are:{lines}"))
}
