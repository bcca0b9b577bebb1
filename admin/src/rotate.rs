//! `rkube rotate`: rotates the keys of a running cluster. An interrupted command resumes when it is run again.

use crate::args::{AdminArgs, KeysArgs, RotateCommand};
use crate::client;
use anyhow::{Context, Result, bail, ensure};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, Secret};
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, ListParams};
use rkube_api::authority::CA_HASHES;
use rkube_api::object::typed::is_node_unreachable;
use rkube_apiserver::membership::rotation::{PATH, SharedKey, Status, Step};
use rkube_apiserver::membership::store_setup;
use rkube_apiserver::pki::shared_keys::Stage;
use rkube_apiserver::{ApiServerConfig, FRONT_PROXY_CA, FRONT_PROXY_NAMESPACE};
use std::path::Path;
use std::time::{Duration, Instant};

/// The time after which agents have renewed the tokens that are automatically mounted into pods.
const TOKEN_RENEWAL_PERIOD: SignedDuration = SignedDuration::from_hours(1);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs a subcommand of `rkube rotate`.
pub async fn run(command: RotateCommand) -> Result<()> {
    let (key, args) = match command {
        RotateCommand::Ca(args) => (SharedKey::Ca, args),
        RotateCommand::TokenKey(args) => (SharedKey::TokenKey, args),
        RotateCommand::All(args) => return all(&args).await,
        RotateCommand::StorageKey(data) => return storage_key(&data.data_dir),
        RotateCommand::Status(admin) => return show(&admin).await,
    };
    // Fail immediately, without retries, if the API is not accessible.
    status(&args.keys.admin).await?;
    if args.finish {
        finish(key, &args.keys, args.force).await
    } else {
        begin(key, &args.keys).await
    }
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

async fn begin(key: SharedKey, args: &KeysArgs) -> Result<()> {
    let since = switch(key, args).await?;
    let meanwhile = match key {
        SharedKey::Ca => "Replace the copies of admin.kubeconfig and the certificates of users",
        SharedKey::TokenKey => {
            "Replace the tokens that were issued, allow an hour for pods to refresh theirs"
        }
    };
    println!("The new key has been signing since {since:.0}, and the old one is still valid.");
    println!("{meanwhile}, then: rkube rotate {} --finish", name(key));
    Ok(())
}

async fn finish(key: SharedKey, args: &KeysArgs, force: bool) -> Result<()> {
    let status = wait_for_agreement(args).await?;
    let Some(Stage::Switched(since)) = stage(key, &status) else {
        bail!("there is no old key to retire; start a rotation with `rkube rotate {}`", name(key));
    };
    match key {
        _ if force => {}
        SharedKey::Ca => within(args.timeout, || check_nodes(&args.admin, &status)).await?,
        SharedKey::TokenKey => check_pods(since)?,
    }
    retire(key, args).await?;
    println!(
        "The old key is retired. Create a new backup: restoring an earlier one would make the old key \
         valid again."
    );
    Ok(())
}

/// Rotates every key that the members share. Old keys stay trusted only as long as the reachable nodes need to switch.
pub async fn all(args: &KeysArgs) -> Result<()> {
    let status = status(&args.admin).await?;
    // An attacker with the old keys also has the new keys of a rotation in progress, so finish it first.
    if status.ca.is_some() || status.token_key.is_some() {
        replace_all(args).await?;
    }
    let left = replace_all(args).await?;
    if !left.is_empty() {
        eprintln!(
            "These nodes did not switch and still trust the old CA: {}. Restart each with a token from \
             `rkube token create --node NAME`.",
            names(&left)
        );
    }
    println!(
        "The old keys are revoked. Anyone who had them could read every Secret, so rotate all Secrets now. \
         Replace the copies of admin.kubeconfig and the certificates of users, and create a new backup."
    );
    Ok(())
}

/// Rotates both keys and returns the nodes that did not switch to the new CA.
async fn replace_all(args: &KeysArgs) -> Result<Vec<Node>> {
    // Rotate the token key first, so that pods get new tokens together with the new CA.
    switch(SharedKey::TokenKey, args).await?;
    switch(SharedKey::Ca, args).await?;
    let status = wait_for_agreement(args).await?;
    let began = Instant::now();
    let left = loop {
        let behind = within(args.timeout, || nodes_behind(&args.admin, &status)).await?;
        if behind.iter().all(is_node_unreachable) || began.elapsed() >= args.timeout {
            break behind;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    // The front proxy's CA is recreated after it is deleted.
    let secrets =
        Api::<Secret>::namespaced(client::admin(&args.admin).await?, FRONT_PROXY_NAMESPACE);
    client::existed(secrets.delete(FRONT_PROXY_CA, &DeleteParams::default()).await)?;
    retire(SharedKey::TokenKey, args).await?;
    retire(SharedKey::Ca, args).await?;
    Ok(left)
}

/// Switches signing to a new key and returns the time of the switch.
async fn switch(key: SharedKey, args: &KeysArgs) -> Result<Timestamp> {
    let since = |stage| match stage {
        Some(Stage::Switched(since)) => Some(since),
        _ => None,
    };
    advance(key, args, since).await
}

async fn retire(key: SharedKey, args: &KeysArgs) -> Result<()> {
    let retired = advance(key, args, |stage| stage.is_none().then_some(())).await;
    retired.context("failed to confirm that all members have retired the old key")
}

/// Advances the rotation until all members are at a stage for which `reached` returns `Some`. A failed step, for
/// example during an election, is retried.
async fn advance<T>(
    key: SharedKey,
    args: &KeysArgs,
    reached: impl Fn(Option<Stage>) -> Option<T>,
) -> Result<T> {
    loop {
        let next = within(args.timeout, async || {
            let status = agreed(&args.admin).await?;
            let reached = reached(stage(key, &status));
            if reached.is_none() {
                step(key, &args.admin, &status).await?;
            }
            Ok(reached)
        });
        if let Some(reached) = next.await? {
            return Ok(reached);
        }
    }
}

async fn show(admin: &AdminArgs) -> Result<()> {
    let status = status(admin).await?;
    for key in [SharedKey::Ca, SharedKey::TokenKey] {
        let state = match stage(key, &status) {
            None => "one key".into(),
            Some(Stage::Announced) => {
                format!("rotation started; continue with `rkube rotate {}`", name(key))
            }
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
        "failed to add a new encryption key (with --encryption-key-file, add it to that file yourself, \
         above the old key)",
    )?;
    println!(
        "At its next start (systemctl restart rkube) this member encrypts its files with the new key and erases \
         the old one."
    );
    Ok(())
}

/// Sends a request with a freshly loaded kubeconfig, because the member rewrites it at each step.
async fn send(admin: &AdminArgs, request: http::Request<Vec<u8>>) -> Result<Vec<u8>> {
    let response = client::send(&client::admin(admin).await?, request.map(Into::into)).await?;
    Ok(response.collect_bytes().await?.into())
}

async fn status(admin: &AdminArgs) -> Result<Status> {
    Ok(serde_json::from_slice(&send(admin, http::Request::get(PATH).body(Vec::new())?).await?)?)
}

async fn step(key: SharedKey, admin: &AdminArgs, from: &Status) -> Result<()> {
    let step = serde_json::to_vec(&Step { key, generation: from.generation })?;
    send(admin, http::Request::post(PATH).body(step)?).await.map(drop)
}

/// Returns the status, or fails if a member is behind.
async fn agreed(admin: &AdminArgs) -> Result<Status> {
    let status = status(admin).await?;
    check_members(&status).map(|()| status)
}

/// Waits until all members agree on the status.
async fn wait_for_agreement(args: &KeysArgs) -> Result<Status> {
    within(args.timeout, || agreed(&args.admin)).await
}

async fn within<T>(timeout: Duration, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Err(_) if began.elapsed() < timeout => tokio::time::sleep(POLL_INTERVAL).await,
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

/// Returns the nodes that have no certificate from the signing CA.
async fn nodes_behind(admin: &AdminArgs, status: &Status) -> Result<Vec<Node>> {
    let nodes = Api::<Node>::all(client::admin(admin).await?);
    let mut behind = nodes.list(&ListParams::default()).await?.items;
    behind.retain(|node| {
        !node.annotations().get(CA_HASHES).is_some_and(|cas| cas.starts_with(&status.ca_hash))
    });
    Ok(behind)
}

fn names(nodes: &[Node]) -> String {
    Vec::from_iter(nodes.iter().map(ResourceExt::name_any)).join(", ")
}

async fn check_nodes(admin: &AdminArgs, status: &Status) -> Result<()> {
    let behind = nodes_behind(admin, status).await?;
    ensure!(
        behind.is_empty(),
        "these nodes have no certificate from the new CA: {}; start, upgrade or delete them, or use --force \
         and rejoin them",
        names(&behind)
    );
    Ok(())
}

fn check_pods(switched: Timestamp) -> Result<()> {
    let renewed = switched + TOKEN_RENEWAL_PERIOD;
    ensure!(
        Timestamp::now() >= renewed,
        "pods may have tokens signed by the old key until {renewed:.0}; wait, or use --force and recreate \
         the pods that use the API"
    );
    Ok(())
}
