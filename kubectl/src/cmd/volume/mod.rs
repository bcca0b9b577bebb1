//! The commands of `volume`.

mod call;
pub mod drain;
mod tables;

use super::listing::Output;
use super::undo::confirm;
use call::{call, perform};
use jiff::Timestamp;
use rkube_api::docker::VOLUME_GROUP;
use rkube_kubectl_core::client::escape;
use rkube_kubectl_core::context::Context;
use rkube_kubectl_core::error::{Error, Result};
use rkube_report::volumes::{Action, Backup, Promotion, Row, Source};
use serde_json::{Value, json};
use std::io::IsTerminal;

#[derive(clap::Subcommand, Debug)]
pub enum VolumeCommand {
    /// List volumes with their node, size, use, last backup and standby copy, and the data that has no backups
    #[command(visible_alias = "ls")]
    List {
        /// List the volumes of all namespaces
        #[arg(short = 'A', long)]
        all_namespaces: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Back up a claim now, together with the other volumes of its pods
    #[command(after_help = "Examples:
  # Back up the claim data of the namespace shop
  rkubectl volume backup -n shop data")]
    Backup(Claim),
    /// List the backups of a claim, the newest last
    #[command(after_help = "Examples:
  # Show the IDs that `restore --from` accepts
  rkubectl volume backups data")]
    Backups {
        #[command(flatten)]
        claim: Claim,
        #[command(flatten)]
        output: Output,
    },
    /// Replace the data of a claim with a backup
    #[command(after_help = "Examples:
  # Restore the newest backup into a new claim
  rkubectl volume restore data --into data-copy")]
    Restore(RestoreArgs),
    /// Replace the data of a claim with a tar archive from stdin, which may be compressed with gzip
    #[command(after_help = "Examples:
  # Replace the data of a claim with the archive on stdin
  rkubectl volume import data --yes")]
    Import {
        #[command(flatten)]
        claim: Claim,
        /// Proceed although the claim already has a volume
        #[arg(short, long)]
        yes: bool,
    },
    /// Write a consistent copy of a claim's data to stdout as a tar archive
    #[command(after_help = "Examples:
  # List the files of a claim
  rkubectl volume export data | tar -t")]
    Export {
        #[command(flatten)]
        claim: Claim,
        /// Export what a former primary had at a failover instead: the newest, or that of the time that `why` shows
        #[arg(long, value_name = "TIME", require_equals = true)]
        diverged: Option<Option<Timestamp>>,
    },
    /// Move a claim's data to another node, together with its pods and their other volumes
    #[command(after_help = "Examples:
  # Move a volume and its pods to the node b
  rkubectl volume move data --to b")]
    Move {
        #[command(flatten)]
        claim: Claim,
        /// Name of the node; defaults to the standby, or the suitable one with the most free space
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
    },
    /// Continue with the standby copy of a claim whose node has failed; writes since that copy are lost
    #[command(after_help = "Examples:
  # Promote the standby copy without confirmation
  rkubectl volume promote data --yes")]
    Promote(Confirmed),
    /// Delete the data that the former primaries of a claim kept after failovers
    #[command(after_help = "Examples:
  # Delete the writes that a failover left behind
  rkubectl volume discard-diverged data --yes")]
    DiscardDiverged(Confirmed),
}

#[derive(clap::Args, Debug)]
pub struct Claim {
    /// Name of the PersistentVolumeClaim
    #[arg(value_name = "CLAIM", value_parser = claim_name)]
    name: String,
}

#[derive(clap::Args, Debug)]
pub struct Confirmed {
    #[command(flatten)]
    claim: Claim,
    /// Proceed without confirmation
    #[arg(short, long)]
    yes: bool,
}

#[derive(clap::Args, Debug)]
pub struct RestoreArgs {
    /// Name of the PersistentVolumeClaim
    #[arg(required_unless_present = "lost", value_parser = claim_name)]
    claim: Option<String>,
    /// ID of the backup; defaults to the claim's newest
    #[arg(long, value_name = "ID")]
    from: Option<String>,
    /// Name of a new claim that gets the data instead
    #[arg(long, value_name = "NAME")]
    into: Option<String>,
    /// Return to the data that the last restore, import or move replaced, which stays for a day
    #[arg(long, conflicts_with_all = ["from", "into"])]
    previous: bool,
    /// Restore every claim whose node was deleted or lacks the data, in all namespaces unless -n is given
    #[arg(long, conflicts_with_all = ["claim", "from", "into", "previous"])]
    lost: bool,
    /// Proceed without confirmation
    #[arg(short, long)]
    yes: bool,
}

fn claim_name(text: &str) -> Result<String, std::convert::Infallible> {
    let name = ["pvc/", "persistentvolumeclaim/"].iter().find_map(|kind| text.strip_prefix(kind));
    Ok(name.unwrap_or(text).to_owned())
}

pub async fn run(ctx: &Context, command: VolumeCommand) -> Result<()> {
    let namespace = &*ctx.namespace().await?;
    match command {
        VolumeCommand::List { all_namespaces, output } => {
            let within = if all_namespaces { "" } else { namespace };
            output.volumes(
                ctx,
                &call::<Vec<Row>>(ctx, within, "", Action::List).await?,
                all_namespaces,
            );
        }
        VolumeCommand::Backups { claim, output } => {
            output.backups(
                ctx,
                &call::<Vec<Backup>>(ctx, namespace, &claim.name, Action::Backups).await?,
            );
        }
        VolumeCommand::Backup(claim) => {
            perform(ctx, namespace, &claim.name, Action::Backup).await?
        }
        VolumeCommand::Restore(args) => restore(ctx, namespace, args).await?,
        VolumeCommand::Import { .. } if ctx.io.stdin_is_terminal => {
            return Err(Error::msg("stdin is a terminal; redirect it from a tar archive"));
        }
        VolumeCommand::Import { claim: Claim { name }, yes } => {
            if !yes && get(ctx, namespace, &name).await?["spec"]["volumeName"].is_string() {
                return Err(Error::msg(format!(
                    "nothing was changed. {} To proceed, add --yes",
                    effect(&name, "the archive")
                )));
            }
            perform(ctx, namespace, &name, Action::Replace(Source::Archive)).await?;
        }
        VolumeCommand::Export { .. } if std::io::stdout().is_terminal() => {
            return Err(Error::msg("stdout is a terminal; redirect it to a file"));
        }
        VolumeCommand::Export { claim, diverged } => {
            let action = diverged.map_or(Action::Export, Action::ExportDiverged);
            perform(ctx, namespace, &claim.name, action).await?
        }
        VolumeCommand::Promote(Confirmed { claim: Claim { name }, yes }) => {
            let plan: Promotion = call(ctx, namespace, &name, Action::PlanPromotion).await?;
            if !yes {
                let Promotion { from, to, copied_at, claims } = &plan;
                let (claims, age) = (claims.join(" and "), tables::age(ctx, *copied_at));
                ctx.io.line(format!(
                    "This continues {claims} on node {to}, and replaces the pods. Writes after {copied_at:.0} ({age} ago) \
                     are lost; if node {from} returns, it keeps them for 7 days."
                ));
                confirm(ctx)?;
            }
            perform(ctx, namespace, &name, Action::Promote(plan)).await?
        }
        VolumeCommand::DiscardDiverged(Confirmed { claim: Claim { name }, yes }) => {
            if !yes {
                ctx.io.line(format!(
                    "This permanently deletes the writes to {name} that failovers left behind."
                ));
                confirm(ctx)?;
            }
            perform(ctx, namespace, &name, Action::DiscardDiverged).await?
        }
        VolumeCommand::Move { claim, to } => {
            perform(ctx, namespace, &claim.name, Action::Move(to)).await?
        }
    }
    Ok(())
}

fn claims(namespace: &str) -> String {
    format!("/api/v1/namespaces/{}/persistentvolumeclaims", escape(namespace))
}

async fn get(ctx: &Context, namespace: &str, claim: &str) -> Result<Value> {
    ctx.http().await?.get(&format!("{}/{}", claims(namespace), escape(claim))).await
}

fn effect(claim: &str, source: &str) -> String {
    format!(
        "This replaces the data of {claim} with {source}, and replaces its pods. The present data stays for a day."
    )
}

async fn restore(ctx: &Context, namespace: &str, args: RestoreArgs) -> Result<()> {
    let Some(name) = &args.claim else { return restore_lost(ctx).await };
    let claim = get(ctx, namespace, name).await.map_err(|error| match error.is_not_found() {
        true => Error::msg(format!("there is no claim {name} in the namespace {namespace}; if it was deleted, create it again first")),
        false => error,
    })?;
    let (source, described) = if args.previous {
        (Source::Previous, "its previous data".to_owned())
    } else {
        let backups: Vec<Backup> = call(ctx, namespace, name, Action::Backups).await?;
        let (selected, warning) = match &args.from {
            Some(id) => (backups.iter().find(|backup| backup.id == *id), None),
            None => Backup::newest(&backups),
        };
        if let Some(warning) = warning {
            ctx.io.warn(&warning);
        }
        let backup = selected.ok_or_else(|| {
            Error::msg(format!("claim {name} has no such backup; `rkubectl volume backups {name}` lists the IDs for --from"))
        })?;
        let mut described = format!("backup {} of {:.0}", backup.id, backup.time);
        if let Some(caveat) = backup.caveat() {
            described += &format!(", which {caveat}");
        }
        (Source::Backup { claim: name.clone(), id: backup.id.clone() }, described)
    };
    if let Some(new) = &args.into {
        let spec = ["accessModes", "resources", "storageClassName"]
            .map(|key| (key, claim["spec"][key].clone()));
        let group =
            claim["metadata"]["labels"].get(VOLUME_GROUP).map(|group| json!({VOLUME_GROUP: group}));
        let copy = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": new, "labels": group}, "spec": Value::from_iter(spec)});
        ctx.http().await?.post(&claims(namespace), &copy).await?;
        ctx.io.line(format!("persistentvolumeclaim/{new} created"));
    } else if !args.yes {
        ctx.io.line(effect(name, &described));
        confirm(ctx)?;
    }
    perform(ctx, namespace, args.into.as_ref().unwrap_or(name), Action::Replace(source)).await
}

/// One claim's failure does not affect the others.
async fn restore_lost(ctx: &Context) -> Result<()> {
    let rows: Vec<Row> =
        call(ctx, ctx.flags.namespace.as_deref().unwrap_or_default(), "", Action::List).await?;
    let mut errors = Vec::new();
    for Row { namespace, name, node, lost, used_bytes, .. } in
        rows.iter().filter(|row| !row.name.contains('/'))
    {
        if *lost {
            let result = perform(ctx, namespace, name, Action::Replace(Source::BackupIfLost)).await;
            errors.extend(
                result
                    .err()
                    .map(|error| Error::msg(format!("{namespace}/{name}: {}", error.unprefixed()))),
            );
        } else if let (Some(node), None) = (node, used_bytes) {
            ctx.io.warn(&format!("skipped {namespace}/{name}: node {node} did not report on it. If the node is permanently lost, delete it and repeat this command"));
        }
    }
    if !rows.iter().any(|row| row.lost) {
        ctx.io.note("No volume is known to be lost.");
    }
    Error::collect(errors)
}
