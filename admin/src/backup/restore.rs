//! The commands that read a backup: `describe`, `restore` and `restore-images`.

use super::access::Access;
use super::archive::{DecryptedBackup, Passphrase};
use super::identity::Origin;
use super::images::{self, ImageStore};
use super::location::Location;
use super::name::{Name, is_in_future};
use super::new_machines::{NewMachines, Repositories};
use super::{listing, rehearsal};
use crate::args::{AdminArgs, BackupFile, BackupRestoreArgs};
use crate::{client, snapshot};
use anyhow::{Context, Result, bail, ensure};
use jiff::Timestamp;
use rkube_apiserver::membership::restoration::Restoration;
use rkube_wire::backups::{Changes, Description, RestoredImage, cluster_with_nodes};
use rkube_wire::rehearsal::Permits;
use std::sync::Arc;

struct Opened {
    location: Location,
    name: String,
    passphrase: Arc<Passphrase>,
    backup: DecryptedBackup,
    description: Description,
}

impl Opened {
    async fn new(file: &BackupFile) -> Result<Self> {
        let passphrase = Arc::new(Passphrase::read(&file.passphrase_file)?);
        let (place, name) = file.backup.rsplit_once('/').unwrap_or((".", &file.backup));
        let location = Location::parse(&format!("{place}/"))?;
        let backup = match DecryptedBackup::new(location.get(name).await?, &passphrase) {
            Ok(backup) => backup,
            Err(error) => {
                // The passphrase may be right, and the file that of another cluster.
                let backups = listing::read(&location, None).await.unwrap_or_default();
                let clusters = listing::describe_clusters(&backups);
                let hint = clusters.map(|clusters| format!("; its location has {clusters}"));
                bail!("{}: {error:#}{}", file.backup, hint.unwrap_or_default());
            }
        };
        let summary = backup.extract(&mut std::io::sink())?;
        let Origin { cluster, nodes } = Origin::of_backup(&backup)?;
        let description = Description {
            created: summary.created.parse().context("the backup has an invalid time")?,
            cluster,
            nodes,
            version: summary.version,
            objects: summary.objects,
            authority: backup.head.keys.ca_certificate.clone(),
            settings: backup.head.settings.clone(),
        };
        Ok(Opened { location, name: name.into(), passphrase, backup, description })
    }

    /// A script takes the last backup of the list. That one needs a confirmation if it may not be what the user expects.
    async fn check_choice(&self, args: &BackupRestoreArgs) -> Result<()> {
        let Opened { location, name, description, .. } = self;
        let cluster = &description.cluster;
        if let Some(expected) = &args.cluster {
            ensure!(
                expected == cluster,
                "{name} is a backup of cluster {cluster}, not of {expected}"
            );
        }
        let created = description.created;
        let date = Name::parse(name).map_or(created, |name| name.created.max(created));
        if is_in_future(date, Timestamp::now()) {
            ensure!(
                args.allow_future_date,
                "{name} is dated {date:.0}, which is in the future, so it may be older than other backups; check this \
                 machine's clock, and name another backup or add --allow-future-date"
            );
        }
        if args.cluster.is_some() {
            return Ok(());
        }
        let backups = listing::read(location, Some(Arc::clone(&self.passphrase))).await;
        let backups = backups.with_context(|| {
            format!(
                "failed to check for backups of other clusters, which --cluster {cluster} skips"
            )
        })?;
        let Some(clusters) = listing::describe_clusters(&backups) else { return Ok(()) };
        let is_last = backups.last().is_some_and(|last| last.path == format!("{location}/{name}"));
        ensure!(
            !is_last,
            "{location} has {clusters}\n{name} belongs to {}. Name another backup, or confirm this one with --cluster {cluster}",
            cluster_with_nodes(cluster, &description.nodes)
        );
        eprintln!("warning: {location} has {clusters}");
        Ok(())
    }
}

pub async fn describe(file: &BackupFile) -> Result<()> {
    println!("{}", serde_json::to_string_pretty(&Opened::new(file).await?.description)?);
    Ok(())
}

pub async fn objects(args: BackupRestoreArgs) -> Result<()> {
    let opened = Opened::new(&args.file).await?;
    opened.check_choice(&args).await?;
    let Opened { location, passphrase, backup, description, .. } = opened;
    let access = Access::load(&location, &description.cluster).await;
    let access = access.unwrap_or_else(|error| {
        eprintln!("warning: {error:#}");
        None
    });
    let mut new_machines = None;
    if args.rehearse || args.machines.is_some() {
        let repositories = Repositories::find(&location, passphrase.volume_key()).await?;
        let mut names = args.machines.unwrap_or_default();
        names.retain(|name| !name.is_empty());
        new_machines = Some(NewMachines { names, repositories });
    }
    let mut edit = |state: &mut Restoration, changes: &mut Changes| {
        if args.rehearse {
            let permits = Permits { egress: args.allow_egress, schedules: args.allow_schedules };
            rehearsal::apply(state, permits, changes)?;
        }
        if let Some(new_machines) = &new_machines {
            changes.omissions.extend(new_machines.apply(state)?);
        }
        Ok(())
    };
    let source = snapshot::Source {
        extract: &|out| backup.extract(out),
        keys: Some(&backup.head.keys),
        access: access.as_ref(),
        edit: &mut edit,
    };
    let restored = snapshot::restore_from(source, &args.data.data_dir, args.encryption_key_file)?;
    if args.json {
        println!("{}", serde_json::to_string(&restored.changes)?);
        return Ok(());
    }
    println!("Restored {}.", cluster_with_nodes(&description.cluster, &description.nodes));
    print!("{restored}");
    Ok(())
}

/// With `is_json`, the output alone reports the images that have failed.
pub async fn images(
    admin: &AdminArgs,
    location: &Location,
    passphrase: &Passphrase,
    is_json: bool,
) -> Result<()> {
    let stores = ImageStore::all(location, &passphrase.volume_key()).await?;
    let results = images::restore::run(&client::admin(admin).await?, stores).await?;
    if is_json {
        println!("{}", serde_json::to_string(&results)?);
        return Ok(());
    }
    if results.is_empty() {
        println!("The cluster has no built or loaded images.");
    }
    for RestoredImage { name, failure } in &results {
        match failure {
            None => println!("{name} is available"),
            Some(failure) => eprintln!("{name}: {failure}"),
        }
    }
    ensure!(
        results.iter().all(|image| image.failure.is_none()),
        "the images above were not restored"
    );
    Ok(())
}
