//! `rkube rotate`: new keys for a running cluster. A command that was cut off goes on where it was when it is
//! typed again.

use crate::cli::{AdminArgs, RotateArgs, RotateCommand};
use crate::client;
use anyhow::{Context, Result, bail, ensure};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use kube::api::{Api, ListParams};
use rkube_api::authority::CA_HASHES;
use rkube_apiserver::rotation::{PATH, SharedKey, Status, Step};
use rkube_apiserver::shared_keys::Stage;
use rkube_apiserver::{ApiServerConfig, store_setup};
use std::path::Path;
use std::time::{Duration, Instant};

/// By then agents have renewed the tokens that pods get unasked.
const TOKENS_RENEWED: SignedDuration = SignedDuration::from_hours(1);
const ASK_EVERY: Duration = Duration::from_millis(200);

/// Carries out a subcommand.
pub async fn run(command: RotateCommand) -> Result<()> {
    let (key, args) = match command {
        RotateCommand::Ca(args) => (SharedKey::Ca, args),
        RotateCommand::TokenKey(args) => (SharedKey::TokenKey, args),
        RotateCommand::StorageKey(data) => return storage_key(&data.data_dir),
        RotateCommand::Status(admin) => return show(&admin).await,
    };
    // Who can't ask at all is told at once.
    status(&args.admin).await?;
    if args.finish { finish(key, &args).await } else { begin(key, &args).await }
}

fn name(key: SharedKey) -> &'static str {
    match key {
        SharedKey::Ca => "ca",
        SharedKey::TokenKey => "token-key",
    }
}

fn stage(key: SharedKey, status: &Status) -> Option<Stage> {
    match key {
        SharedKey::Ca => status.ca,
        SharedKey::TokenKey => status.token_key,
    }
}

async fn begin(key: SharedKey, args: &RotateArgs) -> Result<()> {
    let since = loop {
        let status = settled(args).await?;
        match stage(key, &status) {
            Some(Stage::Switched(since)) => break since,
            _ => step(key, &args.admin, &status).await?,
        }
    };
    let meanwhile = match key {
        SharedKey::Ca => "Replace the copies of admin.kubeconfig and the certificates of users",
        SharedKey::TokenKey => "Replace the tokens that were handed out, give pods an hour",
    };
    println!("The new key signs since {since:.0}, and the old one still holds.");
    println!("{meanwhile}, then: rkube rotate {} --finish", name(key));
    Ok(())
}

async fn finish(key: SharedKey, args: &RotateArgs) -> Result<()> {
    let status = settled(args).await?;
    let Some(Stage::Switched(since)) = stage(key, &status) else {
        bail!("there is no old key to give up; `rkube rotate {}` makes a new one", name(key));
    };
    match key {
        _ if args.force => {}
        SharedKey::Ca => within(args.timeout, || check_nodes(&args.admin, &status)).await?,
        SharedKey::TokenKey => check_pods(since)?,
    }
    step(key, &args.admin, &status).await?;
    settled(args)
        .await
        .context("the old key is given up, but that all know of it is not confirmed")?;
    println!("The old key no longer holds. Make a backup: earlier ones would bring it back.");
    Ok(())
}

async fn show(admin: &AdminArgs) -> Result<()> {
    let status = status(admin).await?;
    for key in [SharedKey::Ca, SharedKey::TokenKey] {
        let state = match stage(key, &status) {
            None => "one key".into(),
            Some(Stage::Announced) => format!("begun; `rkube rotate {}` goes on", name(key)),
            Some(Stage::Switched(since)) => {
                let ready = match key {
                    SharedKey::Ca => check_nodes(admin, &status).await,
                    SharedKey::TokenKey => check_pods(since),
                };
                let next =
                    ready.map_or_else(|why| why.to_string(), |()| "ready for --finish".into());
                format!("two keys since {since:.0}; {next}")
            }
        };
        println!("{:<10} {state}", name(key));
    }
    check_members(&status)
}

fn storage_key(data_dir: &Path) -> Result<()> {
    store_setup::add_key(&ApiServerConfig::new(data_dir).store_dir()).context(
        "making a new key (in a file of --encryption-key-file, write it above the old one yourself)",
    )?;
    println!(
        "At its next start (systemctl restart rkube) this member encrypts its files with the new key and erases \
         the old one."
    );
    Ok(())
}

/// With the kubeconfig as it is now: a member writes its own anew at each step.
async fn ask(admin: &AdminArgs, request: http::Request<Vec<u8>>) -> Result<Vec<u8>> {
    let answer = client::ask(&client::admin(admin).await?, request.map(Into::into)).await?;
    Ok(answer.collect_bytes().await?.into())
}

async fn status(admin: &AdminArgs) -> Result<Status> {
    Ok(serde_json::from_slice(&ask(admin, http::Request::get(PATH).body(Vec::new())?).await?)?)
}

async fn step(key: SharedKey, admin: &AdminArgs, from: &Status) -> Result<()> {
    let step = serde_json::to_vec(&Step { key, generation: from.generation })?;
    ask(admin, http::Request::post(PATH).body(step)?).await.map(drop)
}

/// The status once all members agree on it.
async fn settled(args: &RotateArgs) -> Result<Status> {
    within(args.timeout, async || {
        let status = status(&args.admin).await?;
        check_members(&status).map(|()| status)
    })
    .await
}

async fn within<T>(timeout: Duration, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Err(_) if began.elapsed() < timeout => tokio::time::sleep(ASK_EVERY).await,
            outcome => return outcome,
        }
    }
}

fn check_members(status: &Status) -> Result<()> {
    ensure!(
        status.members_behind.is_empty(),
        "these members lack the newest keys: {}; start, upgrade or remove them",
        status.members_behind.join(", ")
    );
    Ok(())
}

async fn check_nodes(admin: &AdminArgs, status: &Status) -> Result<()> {
    let nodes = Api::<Node>::all(client::admin(admin).await?);
    let mut behind = nodes.list_metadata(&ListParams::default()).await?.items;
    behind.retain(|node| {
        !node.annotations().get(CA_HASHES).is_some_and(|cas| cas.starts_with(&status.ca_hash))
    });
    ensure!(
        behind.is_empty(),
        "these nodes have no certificate of the new CA: {}; start, upgrade or delete them, or after --force join \
         them again",
        Vec::from_iter(behind.iter().map(ResourceExt::name_any)).join(", ")
    );
    Ok(())
}

fn check_pods(switched: Timestamp) -> Result<()> {
    let renewed = switched + TOKENS_RENEWED;
    ensure!(
        Timestamp::now() >= renewed,
        "pods may have tokens of the old key until {renewed:.0}; wait, or after --force replace those that use the API"
    );
    Ok(())
}
