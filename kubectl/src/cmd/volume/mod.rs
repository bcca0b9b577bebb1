//! The commands of `volume`.

pub mod call;
pub mod deleted;
pub mod drain;
mod names;
mod restore;
mod successors;
mod tables;

use crate::listing::Output;
use call::{call, perform, switch};
use deleted::PurgeArgs;
use jiff::Timestamp;
use restore::RestoreArgs;
use rkube_api::kinds::CLAIM;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_wire::volumes::{Action, Backup, Promotion, Row, Source, Unclaimed};
use serde_json::Value;
use std::io::IsTerminal;

#[derive(clap::Subcommand, Debug)]
pub enum VolumeCommand {
    /// List volumes with their node, size, use, last backup and standby copy, and the data that has no backups
    #[command(visible_alias = "ls")]
    List {
        /// List the volumes of all namespaces
        #[arg(short = 'A', long)]
        all_namespaces: bool,
        /// List the names that have backups, but no claim, instead; only an administrator sees them
        #[arg(long)]
        unclaimed: bool,
        /// List the data of deleted claims instead, which nodes keep for a day
        #[arg(long, conflicts_with = "unclaimed")]
        deleted: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Back up a claim now, together with the other volumes of its pods
    #[command(after_help = "Examples:
  # Back up the claim data of the namespace shop
  rkubectl volume backup -n shop data")]
    Backup(Claim),
    /// List the previous data of a claim, and then its backups, the newest last
    #[command(after_help = "Examples:
  # Show the IDs that `restore --from` accepts
  rkubectl volume backups data")]
    Backups {
        #[command(flatten)]
        claim: Claim,
        #[command(flatten)]
        output: Output,
    },
    /// Restore a claim's backup into scratch space, and compare it with the backup's list of files
    #[command(after_help = "Examples:
  # Test the backup that a restore would use
  rkubectl volume verify data")]
    Verify {
        #[command(flatten)]
        claim: Claim,
        /// ID of the backup; defaults to the newest complete one
        #[arg(long, value_name = "ID")]
        from: Option<String>,
    },
    /// Accept that backups of a claim have disappeared, which ends the finding BackupsLost
    #[command(after_help = "Examples:
  # End the finding after correcting the bucket's lifecycle rule
  rkubectl volume accept-loss data")]
    AcceptLoss(Claim),
    /// Check that every node has restic, and can use the backup location
    CheckLocation,
    /// Replace the data of a claim with a backup, together with the other volumes in that backup, or restore a deleted claim
    #[command(after_help = "Examples:
  # Restore the newest backup into a new claim
  rkubectl volume restore data --into data-copy")]
    Restore(RestoreArgs),
    /// Erase the data of deleted claims, which nodes otherwise keep for a day
    #[command(after_help = "Examples:
  # Erase the data of all deleted claims of the namespace shop
  rkubectl volume purge -n shop")]
    Purge(PurgeArgs),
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
        /// Name of the node; defaults to the standby, or the one that best suits the pods and has the most free space
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
    },
    /// Convert a claim to another built-in class with its data, for example to give it a standby copy
    #[command(after_help = "Examples:
  # Give a volume of the Compose project shop a standby copy
  rkubectl volume set-class shop_data standby --size 2Gi")]
    SetClass {
        #[command(flatten)]
        confirmed: Confirmed,
        /// Name of the StorageClass
        class: String,
        /// New size, which may be smaller; defaults to the claim's, unless that has no limit
        #[arg(long, value_name = "QUANTITY")]
        size: Option<String>,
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
    /// Name of the PersistentVolumeClaim, or that of a Compose volume such as shop_data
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

fn claim_name(text: &str) -> Result<String, !> {
    let name = ["pvc/", "persistentvolumeclaim/"].iter().find_map(|kind| text.strip_prefix(kind));
    Ok(name.unwrap_or(text).to_owned())
}

impl VolumeCommand {
    fn claim_mut(&mut self) -> Option<&mut String> {
        match self {
            Self::List { .. } | Self::CheckLocation => None,
            Self::Restore(args) => args.claim.as_mut(),
            Self::Purge(args) => args.claim.as_mut(),
            Self::Backup(claim)
            | Self::AcceptLoss(claim)
            | Self::Backups { claim, .. }
            | Self::Verify { claim, .. }
            | Self::Import { claim, .. }
            | Self::Export { claim, .. }
            | Self::Move { claim, .. }
            | Self::SetClass { confirmed: Confirmed { claim, .. }, .. }
            | Self::Promote(Confirmed { claim, .. })
            | Self::DiscardDiverged(Confirmed { claim, .. }) => Some(&mut claim.name),
        }
    }
}

pub async fn run(ctx: &Context, mut command: VolumeCommand) -> Result<()> {
    let mut namespace = ctx.namespace().await?.to_string();
    let may_be_deleted = matches!(command, VolumeCommand::Restore(_) | VolumeCommand::Purge(_));
    if let Some(name) = command.claim_mut()
        && let Some(claim) = names::of_compose_volume(ctx, &namespace, name, may_be_deleted).await?
    {
        (namespace, *name) = claim;
    }
    let namespace = &*namespace;
    match command {
        VolumeCommand::List { all_namespaces, unclaimed, deleted, output } => {
            let within = if all_namespaces { "" } else { namespace };
            if unclaimed {
                let names: Vec<Unclaimed> = call(ctx, within, "", Action::ListUnclaimed).await?;
                output.unclaimed(ctx, &names);
            } else if deleted {
                let listing = deleted::list(ctx, within).await?;
                deleted::warn_of_gaps(ctx, &listing);
                output.deleted(ctx, &listing.volumes);
            } else {
                let rows: Vec<Row> = call(ctx, within, "", Action::List).await?;
                output.volumes(ctx, &rows, all_namespaces);
            }
        }
        VolumeCommand::Backups { claim, output } => {
            list_backups(ctx, namespace, &claim.name, &output).await?
        }
        VolumeCommand::Backup(claim) => {
            perform(ctx, namespace, &claim.name, Action::Backup).await?
        }
        VolumeCommand::Verify { claim, from } => {
            perform(ctx, namespace, &claim.name, Action::Verify(from)).await?
        }
        VolumeCommand::AcceptLoss(claim) => {
            perform(ctx, namespace, &claim.name, Action::AcceptLoss).await?
        }
        VolumeCommand::Purge(args) => deleted::purge(ctx, namespace, args).await?,
        VolumeCommand::CheckLocation => perform(ctx, namespace, "", Action::CheckLocation).await?,
        VolumeCommand::Restore(args) => restore::run(ctx, namespace, args).await?,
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
            switch(ctx, namespace, &name, Action::Replace(Source::Archive)).await?;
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
                let claims = claims.join(" and ");
                let age = tables::age(ctx, *copied_at);
                ctx.io.line(format!(
                    "This continues {claims} on node {to}, and replaces the pods. Writes after {copied_at:.0} ({age} ago) \
                     are lost; if node {from} returns, it keeps them for an export."
                ));
                ctx.require_confirmation()?;
            }
            switch(ctx, namespace, &name, Action::Promote(plan)).await?
        }
        VolumeCommand::DiscardDiverged(Confirmed { claim: Claim { name }, yes }) => {
            if !yes {
                ctx.io.line(format!(
                    "This permanently deletes the writes to {name} that failovers left behind."
                ));
                ctx.require_confirmation()?;
            }
            perform(ctx, namespace, &name, Action::DiscardDiverged).await?
        }
        VolumeCommand::SetClass {
            confirmed: Confirmed { claim: Claim { name }, yes },
            class,
            size,
        } => {
            if !yes {
                ctx.io.line(format!(
                    "This gives {name} the class {class}. If its data must be copied for that, its pods are replaced, and \
                     files outside their claims are lost."
                ));
                ctx.require_confirmation()?;
            }
            switch(ctx, namespace, &name, Action::SetClass { class, size }).await?
        }
        VolumeCommand::Move { claim, to } => {
            switch(ctx, namespace, &claim.name, Action::Move(to)).await?
        }
    }
    Ok(())
}

/// Previous data comes first, so that the last line is the newest backup.
async fn list_backups(ctx: &Context, namespace: &str, claim: &str, output: &Output) -> Result<()> {
    let previous = restore::previous_data(ctx, namespace, claim).await?;
    match call::<Vec<Backup>>(ctx, namespace, claim, Action::Backups).await {
        Ok(backups) => output.backups(ctx, &[previous, backups].concat()),
        Err(error) => {
            if !previous.is_empty() {
                output.backups(ctx, &previous);
            }
            return Err(error);
        }
    }
    Ok(())
}

async fn get(ctx: &Context, namespace: &str, claim: &str) -> Result<Value> {
    ctx.http().await?.get(&CLAIM.path(namespace, claim)).await
}

/// `claims` and `source` are phrases.
fn effect(claims: &str, source: &str) -> String {
    format!(
        "This replaces the data of {claims} with {source}. The present data stays for a day. The pods are replaced, \
         and lose their files outside volumes."
    )
}
