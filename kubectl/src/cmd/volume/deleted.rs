//! Lists, restores and erases the data of deleted claims.

use super::call::{call, perform, switch};
use super::{claim_name, effect, get};
use rkube_api::kinds::CLAIM;
use rkube_api::release::Release;
use rkube_api::terminal::escape;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result, found};
use rkube_wire::volumes::deleted::{Deleted, DeletedData, Listing};
use rkube_wire::volumes::{Action, Source, size_text};
use std::collections::BTreeMap;

#[derive(clap::Args, Debug)]
pub struct PurgeArgs {
    /// Name of the deleted claim, or that of a Compose volume such as shop_data; defaults to all of the namespace
    #[arg(value_parser = claim_name)]
    pub claim: Option<String>,
    /// Erase the deleted volumes of all namespaces
    #[arg(short = 'A', long, conflicts_with = "claim")]
    all_namespaces: bool,
    /// Proceed without confirmation
    #[arg(short, long)]
    yes: bool,
}

/// The deleted volumes that the user may restore.
pub async fn list(ctx: &Context, namespace: &str) -> Result<Listing> {
    ctx.http().await?.require_release(Release::V0_4, "listing deleted volumes").await?;
    call(ctx, namespace, "", Action::ListDeleted).await
}

pub fn warn_of_gaps(ctx: &Context, listing: &Listing) {
    listing.gaps().for_each(|gap| ctx.io.warn(&escape(&gap)));
}

/// A phrase such as `the 3Mi that node b has kept since the deletion at TIME`.
pub fn describe(Deleted { node, data, .. }: &Deleted) -> String {
    format!(
        "the {} that node {node} has kept since the deletion at {:.0}",
        size_text(data.used_bytes),
        data.time
    )
}

/// The request that gives a claim the data of a deleted one, and no other claim.
pub fn restore_alone(deleted: &Deleted) -> Action {
    Action::Replace(Source::Deleted { id: deleted.id.clone(), with: BTreeMap::new() })
}

/// Restores an entry of `listing` with its companions, and creates the claims that do not exist.
pub async fn restore(
    ctx: &Context,
    listing: &Listing,
    requested: &Deleted,
    yes: bool,
) -> Result<()> {
    let namespace = &requested.data.claim.namespace;
    let is_restored = |deleted: &&Deleted| {
        deleted.id == requested.id || requested.with.values().any(|id| *id == deleted.id)
    };
    let mut missing = Vec::new();
    let mut replaced = Vec::new();
    for Deleted { data, .. } in listing.volumes.iter().filter(is_restored) {
        match found(get(ctx, namespace, &data.claim.name).await)? {
            None => missing.push(data),
            Some(claim) if claim["status"]["phase"] == "Bound" => {
                replaced.push(data.claim.name.as_str())
            }
            Some(_) => {}
        }
    }
    if requested.is_of_deleted_namespace {
        ctx.io.warn(&format!("the data is from an earlier namespace {namespace}; the users of the present one can read it"));
    }
    if !replaced.is_empty() && !yes {
        ctx.io.line(escape(&effect(&replaced.join(" and "), &describe(requested))));
        ctx.require_confirmation()?;
    }
    for data in missing {
        create(ctx, data).await?;
    }
    let source = Source::Deleted { id: requested.id.clone(), with: requested.with.clone() };
    switch(ctx, namespace, &requested.data.claim.name, Action::Replace(source)).await
}

async fn create(ctx: &Context, DeletedData { claim, volume, .. }: &DeletedData) -> Result<()> {
    let namespace = &claim.namespace;
    match ctx.http().await?.post(&CLAIM.collection(namespace), &claim.manifest(volume)).await {
        Err(error) if error.is_not_found() => Err(Error::msg(format!(
            "the namespace {namespace} does not exist; `rkubectl undo namespace/{namespace}` restores it with its \
             volumes. For this volume alone, create the namespace first"
        ))),
        Err(error) => Err(error),
        Ok(_) => {
            ctx.io.line(format!("persistentvolumeclaim/{} created", claim.name));
            Ok(())
        }
    }
}

pub async fn purge(ctx: &Context, namespace: &str, args: PurgeArgs) -> Result<()> {
    let within = if args.all_namespaces { "" } else { namespace };
    let mut listing = list(ctx, within).await?;
    warn_of_gaps(ctx, &listing);
    if let Some(name) = &args.claim {
        listing.volumes.retain(|deleted| deleted.data.claim.name == *name);
    }
    if listing.volumes.is_empty() {
        if args.claim.is_some() || !listing.unknown.is_empty() {
            return Err(Error::msg(
                "found no deleted volume to erase; `rkubectl volume list --deleted -A` shows all",
            ));
        }
        ctx.io.note("No deleted volumes found.");
        return Ok(());
    }
    if !args.yes {
        ctx.io.line("This permanently erases the data of these deleted claims:");
        for deleted in &listing.volumes {
            let claim = &deleted.data.claim;
            ctx.io.line(escape(&format!(
                "    {}/{}: {}",
                claim.namespace,
                claim.name,
                describe(deleted)
            )));
        }
        ctx.require_confirmation()?;
    }
    let ids = listing.volumes.into_iter().map(|deleted| deleted.id).collect();
    perform(ctx, within, "", Action::Purge(ids)).await
}
