//! Backups: a snapshot and the cluster's keys in one encrypted file, created by `rkube backup` or on a schedule.

mod archive;
mod create;
mod location;
mod s3;
mod schedule;
mod status;
pub mod volumes;

pub use schedule::Scheduled;
pub use status::Statuses;

use crate::args::BackupCommand;
use crate::{client, snapshot};
use anyhow::{Context, Result, ensure};
use archive::{DecryptedBackup, Passphrase};
use jiff::Timestamp;
use location::Location;
use rkube_apiserver::ApiServerConfig;
use rkube_apiserver::pki::shared_keys::SharedKeys;
use std::sync::Arc;

/// Runs a subcommand of `rkube backup`.
pub async fn run(command: BackupCommand) -> Result<()> {
    match command {
        BackupCommand::Create { admin, passphrase_file, place } => {
            let (place, passphrase) =
                (Location::parse(&place)?, Passphrase::read_for_new_backups(&passphrase_file)?);
            let keys = SharedKeys::load(&ApiServerConfig::new(&admin.data.data_dir).pki_dir())
                .context(
                    "failed to load the cluster keys; run this command on a control plane member",
                )?;
            let client = client::admin(&admin).await?;
            let ca =
                client.request_text(http::Request::get("/rkube/v1/ca").body(Vec::new())?).await?;
            ensure!(
                ca == keys.ca_certificate,
                "the kubeconfig and the data directory belong to different clusters"
            );
            let name = create::name(Timestamp::now(), "manual");
            create::backup(&client, keys, Arc::new(passphrase), &place, &name).await?;
            println!("{place}/{name}");
        }
        BackupCommand::List { place } => {
            let place = Location::parse(&place)?;
            let mut names = place.list().await?;
            names.retain(|name| create::parse_name(name).is_some());
            ensure!(!names.is_empty(), "there are no backups in {place}");
            names.iter().for_each(|name| println!("{place}/{name}"));
        }
        BackupCommand::VolumePassword { passphrase_file, repository } => {
            let uid = repository.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
            ensure!(uid.len() == 36, "{repository:?} does not end in the UID of a claim");
            println!("{}", Passphrase::read(&passphrase_file)?.volume_key().password(uid));
        }
        BackupCommand::Restore { data, passphrase_file, encryption_key_file, backup } => {
            let passphrase = Passphrase::read(&passphrase_file)?;
            let (place, name) = backup.rsplit_once('/').unwrap_or((".", &backup));
            let sealed = Location::parse(&format!("{place}/"))?.get(name).await?;
            let opened =
                DecryptedBackup::new(sealed, &passphrase).with_context(|| backup.clone())?;
            snapshot::restore_from(
                &|out| opened.extract(out),
                Some(&opened.keys),
                &data.data_dir,
                encryption_key_file,
            )?;
        }
    }
    Ok(())
}
