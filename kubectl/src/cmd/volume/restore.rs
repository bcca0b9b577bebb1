//! `volume restore`.

use super::call::{call, perform, switch, switch_without_waiting};
use super::{claim_name, deleted, effect, get};
use futures::future::join_all;
use rkube_api::claims::AWAITS_RESTORE;
use rkube_api::extensions::compose;
use rkube_api::kinds::{CLAIM, NAMESPACE};
use rkube_api::object;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result, found};
use rkube_wire::volumes::deleted::{Deleted, Listing};
use rkube_wire::volumes::{Action, Backup, Metadata, Row, Source, Status, Template, Unclaimed};
use serde_json::{Value, json};

#[derive(clap::Args, Debug)]
pub struct RestoreArgs {
    /// Name of the PersistentVolumeClaim, or that of a Compose volume such as shop_data
    #[arg(required_unless_present = "lost", value_parser = claim_name)]
    pub claim: Option<String>,
    /// ID of a backup, of previous data or of a deleted volume; defaults to the newest complete backup, or for a deleted claim to its volume
    #[arg(long, value_name = "ID")]
    from: Option<String>,
    /// Name of a new claim that gets the data instead
    #[arg(long, value_name = "NAME")]
    into: Option<String>,
    /// Restore only this claim, although the other volumes of its pods then have data of another moment
    #[arg(long, conflicts_with_all = ["into", "previous"])]
    only: bool,
    /// Claim of a bind mount whose files are replaced as well, because it is part of the same backup; can be repeated
    #[arg(long, value_name = "CLAIM", conflicts_with_all = ["into", "only", "previous", "lost"])]
    with: Vec<String>,
    /// Return to the data that the last restore, import or move replaced, which stays for a day
    #[arg(long, conflicts_with_all = ["from", "into"])]
    previous: bool,
    /// Restore only data whose node was deleted or lacks it; without a claim, in all namespaces unless -n is given
    #[arg(long, conflicts_with_all = ["from", "into", "only", "previous"])]
    lost: bool,
    /// Proceed without confirmation
    #[arg(short, long)]
    yes: bool,
}

pub async fn run(ctx: &Context, namespace: &str, args: RestoreArgs) -> Result<()> {
    let Some(name) = &args.claim else { return restore_lost(ctx).await };
    if args.lost {
        return switch(ctx, namespace, name, Action::Replace(Source::BackupIfLost)).await;
    }
    if args.previous {
        if !args.yes {
            let claims = format!("{name}, and of the claims that were replaced or moved with it,");
            ctx.io.line(effect(&claims, "their previous data"));
            ctx.require_confirmation()?;
        }
        return switch(ctx, namespace, name, Action::Replace(Source::Previous)).await;
    }
    let claim = find(ctx, namespace, name).await?;
    let listing = deleted::list(ctx, namespace).await?;
    if let Some(mut chosen) = select_deleted(ctx, &listing, name, &args, claim.as_ref())? {
        if args.only {
            chosen.with.clear();
        }
        return deleted::restore(ctx, &listing, &chosen, args.yes).await;
    }
    // A claim that an unfinished restore has created stands for the deleted one.
    let has_own_data =
        claim.as_ref().is_some_and(|claim| object::annotation(claim, AWAITS_RESTORE).is_empty());
    let backup = select(ctx, namespace, name, &args, has_own_data).await?;
    if let Some(new) = &args.into {
        return restore_into(ctx, namespace, name, claim.as_ref(), &backup, new).await;
    }

    let mut missing = Vec::new();
    if claim.is_none() {
        missing.push((name, backup.template.as_ref()));
    }
    for other in &backup.with {
        match find(ctx, namespace, &other.claim).await? {
            Some(other) => check_is_named(&other, &args)?,
            None => missing.push((&other.claim, other.template.as_ref())),
        }
    }
    let with = backup.companions();
    let names = [std::slice::from_ref(name), &with].concat().join(" and ");
    let replaces_data = missing.len() <= with.len();
    if replaces_data && !args.yes {
        ctx.io.line(effect(&names, &describe(&backup)));
        ctx.require_confirmation()?;
    } else if !with.is_empty() {
        ctx.io.note(format!("restoring {names}, which are parts of one backup"));
    }
    for (name, template) in missing {
        create(ctx, namespace, name, template).await?;
    }
    let id = backup.id;
    let source = if backup.previous_on.is_some() {
        Source::PreviousSet { id, with }
    } else if with.is_empty() {
        Source::Backup { claim: name.clone(), id }
    } else {
        Source::BackupSet { id, with }
    };
    switch(ctx, namespace, name, Action::Replace(source)).await
}

/// The files of a bind mount are in the user's own directory, so a restore replaces them only by name.
fn check_is_named(companion: &Value, args: &RestoreArgs) -> Result<()> {
    let is_bind = companion["metadata"]["labels"][compose::VOLUME] == compose::BIND;
    let claim = object::name(companion);
    if !is_bind || args.with.iter().any(|named| named == claim) {
        return Ok(());
    }
    Err(Error::msg(format!(
        "nothing was changed: the bind mount of {:?} is part of the same backup; add `--with {claim}` to replace its \
         files too, or --only to leave all other volumes as they are",
        object::annotation(companion, compose::NAME)
    )))
}

async fn find(ctx: &Context, namespace: &str, claim: &str) -> Result<Option<Value>> {
    found(get(ctx, namespace, claim).await)
}

/// The deleted volume that the user means, if it is no backup. It is newer than any backup of its claim.
fn select_deleted(
    ctx: &Context,
    listing: &Listing,
    name: &str,
    args: &RestoreArgs,
    claim: Option<&Value>,
) -> Result<Option<Deleted>> {
    let mut candidates = listing.volumes.iter().filter(|deleted| deleted.data.claim.name == name);
    if let Some(id) = &args.from {
        let named = candidates.find(|deleted| deleted.id == *id);
        if named.is_some() && args.into.is_some() {
            return Err(Error::msg("a deleted volume can be restored only under its own name"));
        }
        return Ok(named.cloned());
    }
    let Some(newest) = candidates.rfind(|deleted| !deleted.data.claim.owner.awaits_restore) else {
        if claim.is_none() {
            deleted::warn_of_gaps(ctx, listing);
        }
        return Ok(None);
    };
    let has_had_backups =
        claim.map(Status::of).is_some_and(|status| status.last.is_some() || status.loss.is_some());
    if has_had_backups || args.into.is_some() {
        ctx.io.note(format!("--from {} restores {} instead", newest.id, deleted::describe(newest)));
        return Ok(None);
    }
    Ok(Some(newest.clone()))
}

pub async fn previous_data(ctx: &Context, namespace: &str, claim: &str) -> Result<Vec<Backup>> {
    call(ctx, namespace, claim, Action::ListPrevious).await
}

/// Previous data needs no backup location, so it is found even if the backups cannot be listed.
async fn find_by_id(
    ctx: &Context,
    namespace: &str,
    claim: &str,
    id: &str,
) -> Result<Option<Backup>> {
    let has_id = |backup: &Backup| backup.id == id;
    let backups = call::<Vec<Backup>>(ctx, namespace, claim, Action::Backups).await;
    let backup = backups.map(|backups| backups.into_iter().find(has_id));
    if let Ok(Some(_)) = backup {
        return backup;
    }
    match previous_data(ctx, namespace, claim).await?.into_iter().find(has_id) {
        Some(previous) => Ok(Some(previous)),
        None => backup,
    }
}

/// The result has no other parts if the user restores one claim alone.
async fn select(
    ctx: &Context,
    namespace: &str,
    name: &str,
    args: &RestoreArgs,
    has_own_data: bool,
) -> Result<Backup> {
    let mut backups: Vec<Backup> = match &args.from {
        Some(id) => Vec::from_iter(find_by_id(ctx, namespace, name, id).await?),
        None => call(ctx, namespace, name, Action::Backups).await?,
    };
    if args.only || args.into.is_some() {
        for backup in &mut backups {
            backup.with.clear();
            backup.lacks.clear();
        }
    }
    let selected = match &args.from {
        Some(_) => backups.first(),
        None => {
            // A claim with its own data gets the backup of a deleted one only by its ID.
            let own = Vec::from_iter(
                backups.iter().filter(|backup| !has_own_data || !backup.claim_deleted),
            );
            let (newest, warning) = Backup::newest(&own);
            if let Some(warning) = warning {
                ctx.io.warn(&warning);
            }
            newest
        }
    };
    let backup = selected.ok_or_else(|| {
        Error::msg(format!("claim {name} has no such backup; `rkubectl volume backups {name}` lists the IDs for --from"))
    })?;
    if !backup.lacks.is_empty() {
        return Err(Error::msg(format!(
            "nothing was changed: {} has no data of that moment; to restore {name} alone, add --only",
            backup.lacks.join(" and ")
        )));
    }
    Ok(backup.clone())
}

fn describe(backup: &Backup) -> String {
    let mut text = match &backup.previous_on {
        Some(node) => format!("the data that node {node} had until {:.0}", backup.time),
        None => format!("backup {} of {:.0}", backup.id, backup.time),
    };
    if let Some(caveat) = backup.caveat() {
        text += &format!(", which {caveat}");
    }
    text
}

async fn create(
    ctx: &Context,
    namespace: &str,
    name: &str,
    template: Option<&Template>,
) -> Result<()> {
    let template = template.ok_or_else(|| {
        Error::msg(format!(
            "there is no claim {name} in the namespace {namespace}, and its backup does not describe it; create it again first"
        ))
    })?;
    let http = ctx.http().await?;
    let claims = CLAIM.collection(namespace);
    let claim = template.claim(name);
    // The namespace may be newer than the objects of a restored cluster too.
    let lacks_namespace = found(http.post(&claims, &claim).await)?.is_none();
    if lacks_namespace {
        create_namespace(ctx, namespace).await?;
        http.post(&claims, &claim).await?;
    }
    ctx.io.line(format!("persistentvolumeclaim/{name} created"));
    Ok(())
}

async fn create_namespace(ctx: &Context, name: &str) -> Result<()> {
    let namespace = NAMESPACE.typed(json!({"metadata": {"name": name}}));
    match ctx.http().await?.post(&NAMESPACE.collection(""), &namespace).await {
        Ok(_) => ctx.io.line(format!("namespace/{name} created")),
        Err(error) if error.is_already_exists() => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

async fn restore_into(
    ctx: &Context,
    namespace: &str,
    name: &str,
    claim: Option<&Value>,
    backup: &Backup,
    new: &str,
) -> Result<()> {
    if backup.previous_on.is_some() {
        return Err(Error::msg("previous data can be restored only into its own claim"));
    }
    let template = claim.and_then(Template::of_claim).or_else(|| backup.template.clone());
    // The labels would give the copy to the original's owner, such as a Compose project.
    let template = template.map(|template| Template { metadata: Metadata::default(), ..template });
    create(ctx, namespace, new, template.as_ref()).await?;
    let source = Source::Backup { claim: name.into(), id: backup.id.clone() };
    let result = perform(ctx, namespace, new, Action::Replace(source)).await;
    if result.is_err() {
        // An empty claim under that name would look like a copy.
        let path = CLAIM.path(namespace, new);
        match ctx.http().await?.delete(&path, &Value::Object(Default::default())).await {
            Ok(_) => ctx.io.line(format!("persistentvolumeclaim/{new} deleted")),
            Err(error) => ctx.io.warn(&format!(
                "claim {new} may be empty, and deleting it failed: {}",
                error.unprefixed()
            )),
        }
    }
    result
}

/// One claim's failure does not affect the others.
async fn restore_lost(ctx: &Context) -> Result<()> {
    let within = ctx.flags.namespace.as_deref().unwrap_or_default();
    let rows: Vec<Row> = call(ctx, within, "", Action::List).await?;
    let mut errors = Vec::new();
    let mut successors = Vec::new();
    for Row { namespace, name, node, lost, unreadable, used_bytes, .. } in &rows {
        let is_claim = !name.contains('/');
        if !is_claim {
            continue;
        }
        if *lost {
            let restore = Action::Replace(Source::BackupIfLost);
            match switch_without_waiting(ctx, namespace, name, restore).await {
                Ok(expected) => successors.push(expected),
                Err(error) => {
                    errors.push(Error::msg(format!("{namespace}/{name}: {}", error.unprefixed())))
                }
            }
        } else if *unreadable {
            ctx.io.warn(&format!(
                "skipped {namespace}/{name}: its node has the volume, and cannot open it. `rkubectl volume restore -n \
                 {namespace} {name}` replaces it with its last backup"
            ));
        } else if let Some(node) = node
            && used_bytes.is_none()
        {
            ctx.io.warn(&format!(
                "skipped {namespace}/{name}: node {node} did not report on it. If the node is permanently lost, delete it \
                 and repeat this command"
            ));
        }
    }
    // A pod may need several of the claims.
    join_all(successors.iter().map(|successors| successors.wait(ctx))).await;
    if !rows.iter().any(|row| row.lost) {
        ctx.io.note("No volume is known to be lost.");
    }
    if let Err(error) = report_unclaimed(ctx, within).await {
        errors.push(Error::msg(format!(
            "failed to look for backups without a claim: {}",
            error.unprefixed()
        )));
    }
    Error::collect(errors)
}

async fn report_unclaimed(ctx: &Context, within: &str) -> Result<()> {
    let unclaimed: Vec<Unclaimed> = call(ctx, within, "", Action::ListUnclaimed).await?;
    for Unclaimed { namespace, name } in unclaimed {
        ctx.io.warn(&format!(
            "{namespace}/{name} has backups, but no claim: it was deleted, or is newer than the cluster's objects. \
             `rkubectl volume restore -n {namespace} {name}` creates and restores it"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::client::Body;
    use rkube_cli::client::Http;
    use rkube_cli::io::Io;
    use std::sync::{Arc, Mutex};

    #[tokio::test]
    async fn missing_namespace_is_created_once() {
        let namespaces = NAMESPACE.collection("");
        let claims = CLAIM.collection("wiki");
        let created = Arc::new(Mutex::new(Vec::new()));
        let log = created.clone();
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let mut created = log.lock().unwrap();
            let path = request.uri().path().to_owned();
            let lacks_namespace = created.is_empty() && path != NAMESPACE.collection("");
            let (code, body) = if lacks_namespace {
                (404, json!({"kind": "Status", "reason": "NotFound", "code": 404}))
            } else {
                created.push(path);
                (201, json!({}))
            };
            let body = Body::from(body.to_string().into_bytes());
            std::future::ready(http::Response::builder().status(code).body(body))
        });
        let (io, ..) = Io::memory("");
        let http = Http::new(kube::Client::new(service, "default"), io.clone(), "https://test");
        let ctx = Context::with_http(Default::default(), io, http);
        let template = json!({"class": "local", "size": "1Gi", "accessModes": []});
        let template: Template = serde_json::from_value(template).unwrap();
        for claim in ["pages", "uploads"] {
            create(&ctx, "wiki", claim, Some(&template)).await.unwrap();
        }
        assert_eq!(*created.lock().unwrap(), [namespaces, claims.clone(), claims]);
    }
}
