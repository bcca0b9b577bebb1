//! Backups: a snapshot and the cluster's keys in one encrypted file, created by `rkube backup` or on a schedule. The
//! cluster's [`images`] are stored beside it.

pub(crate) mod access;
mod archive;
mod changes;
mod create;
mod identity;
mod images;
pub(crate) mod jobs;
mod listing;
mod location;
mod name;
mod new_machines;
mod ownership;
mod rehearsal;
mod restic;
mod restore;
mod retention;
mod s3;
mod schedule;
mod status;
pub mod volumes;

pub use ownership::Ownership;
pub use schedule::Scheduled;
pub use status::Statuses;

use crate::args::{AdminArgs, BackupCommand};
use crate::client;
use anyhow::{Context, Result, ensure};
use archive::{Head, Passphrase};
use images::{ImageStore, Saving};
use jiff::Timestamp;
use location::Location;
use name::{MANUAL, Name};
use rkube_apiserver::ApiServerConfig;
use rkube_apiserver::pki::shared_keys::SharedKeys;
use std::sync::Arc;

/// Runs a subcommand of `rkube backup`.
pub async fn run(command: BackupCommand) -> Result<()> {
    match command {
        BackupCommand::Create { admin, passphrase_file, place } => {
            let location = Location::parse(&place)?;
            let passphrase = Arc::new(Passphrase::read_for_new_backups(&passphrase_file)?);
            create_now(&admin, location, &passphrase).await?;
        }
        BackupCommand::List(args) => listing::print(&args).await?,
        BackupCommand::VolumePassword { passphrase_file, repository } => {
            let uid = repository.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
            ensure!(uid.len() == 36, "{repository:?} does not end in the UID of a claim");
            println!("{}", Passphrase::read(&passphrase_file)?.volume_key().password(uid));
        }
        BackupCommand::CheckRestic { place } => restic::check(&Location::parse(&place)?).await?,
        BackupCommand::Describe(file) => restore::describe(&file).await?,
        BackupCommand::Restore(args) => restore::objects(args).await?,
        BackupCommand::RestoreImages { admin, passphrase_file, place, json } => {
            let passphrase = Passphrase::read(&passphrase_file)?;
            restore::images(&admin, &Location::parse(&place)?, &passphrase, json).await?;
        }
    }
    Ok(())
}

async fn create_now(
    admin: &AdminArgs,
    location: Location,
    passphrase: &Arc<Passphrase>,
) -> Result<()> {
    let data_dir = &admin.data.data_dir;
    let keys = SharedKeys::load(&ApiServerConfig::new(data_dir).pki_dir())
        .context("failed to load the cluster keys; run this command on a control plane member")?;
    let client = client::admin(admin).await?;
    let ca = client.request_text(http::Request::get("/rkube/v1/ca").body(Vec::new())?).await?;
    ensure!(
        ca == keys.ca_certificate,
        "the kubeconfig and the data directory belong to different clusters"
    );
    let ownership = Ownership::new(location, Arc::clone(passphrase));
    let (cluster, _) = ownership.check(&client).await?;
    let location = &ownership.location;
    let name = Name::new(Timestamp::now(), &cluster, MANUAL).to_string();
    let head = Head::new(keys, data_dir);
    let summary = create::backup(&client, head, passphrase, location, &name).await?;
    println!("{location}/{name}");

    let save_images = async {
        let in_use = images::in_use(&client).await?;
        if in_use.is_empty() {
            return Ok(());
        }
        let store = ImageStore::new(location, passphrase.volume_key(), summary.cluster_id)?;
        Saving::begin(&client, &store, &name, in_use).await?.complete().await
    };
    save_images.await.context("the backup is incomplete")
}
