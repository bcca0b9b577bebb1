//! The commands that read a backup: `describe`, `restore` and `restore-images`.

use super::archive::{DecryptedBackup, Passphrase};
use super::images::{self, ImageStore};
use super::location::Location;
use super::new_machines::{NewMachines, Repositories};
use crate::args::{AdminArgs, BackupFile, BackupRestoreArgs};
use crate::{client, snapshot};
use anyhow::{Context, Result, ensure};
use rkube_apiserver::membership::restoration::Restoration;
use rkube_wire::backups::{Description, Omission, RestoredImage};

struct Opened {
    location: Location,
    passphrase: Passphrase,
    backup: DecryptedBackup,
}

impl Opened {
    async fn new(file: &BackupFile) -> Result<Self> {
        let passphrase = Passphrase::read(&file.passphrase_file)?;
        let (place, name) = file.backup.rsplit_once('/').unwrap_or((".", &file.backup));
        let location = Location::parse(&format!("{place}/"))?;
        let backup = DecryptedBackup::new(location.get(name).await?, &passphrase)
            .with_context(|| file.backup.clone())?;
        Ok(Opened { location, passphrase, backup })
    }
}

pub async fn describe(file: &BackupFile) -> Result<()> {
    let Opened { backup, .. } = Opened::new(file).await?;
    let summary = backup.extract(&mut std::io::sink())?;
    let description = Description {
        created: summary.created.parse().context("the backup has an invalid time")?,
        version: summary.version,
        objects: summary.objects,
        authority: backup.head.keys.ca_certificate,
        settings: backup.head.settings,
    };
    println!("{}", serde_json::to_string_pretty(&description)?);
    Ok(())
}

pub async fn objects(args: BackupRestoreArgs) -> Result<()> {
    let Opened { location, passphrase, backup } = Opened::new(&args.file).await?;
    let mut new_machines = None;
    if args.rehearse || args.machines.is_some() {
        let repositories = Repositories::find(&location, passphrase.volume_key()).await?;
        let mut names = args.machines.unwrap_or_default();
        names.retain(|name| !name.is_empty());
        new_machines = Some(NewMachines { names, is_rehearsal: args.rehearse, repositories });
    }
    let mut omissions = Vec::new();
    let mut edit = |state: &mut Restoration| {
        if let Some(new_machines) = &new_machines {
            omissions = new_machines.apply(state)?;
        }
        Ok(())
    };
    let source = snapshot::Source {
        extract: &|out| backup.extract(out),
        keys: Some(&backup.head.keys),
        edit: &mut edit,
    };
    let report = snapshot::restore_from(source, &args.data.data_dir, args.encryption_key_file)?;
    if args.json {
        println!("{}", serde_json::to_string(&omissions)?);
        return Ok(());
    }
    print!("{report}");
    for Omission { what, why } in omissions {
        println!("Not restored: {what}; {why}.");
    }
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
