//! `cluster backup --now` and `cluster backups`, which use the settings of a member.

use super::access::Access;
use super::backup::has_backups;
use super::machine::Machine;
use super::site::Site;
use super::ssh::Login;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_wire::volumes::Row;
use std::collections::BTreeSet;

/// A member that creates backups, and its access to their location.
struct Creator {
    member: Machine,
    access: Access,
}

impl Creator {
    async fn find(login: &Login, site: &Site) -> Result<Self> {
        let enabled = site.backup_members().await?;
        let healthy = enabled.iter().find(|name| site.problem(name).is_none());
        let remedy = "enable them with `rkubectl cluster backup LOCATION --passphrase-file FILE`";
        let name = healthy
            .ok_or_else(|| Error::msg(format!("no healthy member creates backups; {remedy}")))?;
        let member = site.connect(login, &[name]).await?.remove(0);
        if !has_backups(&member) {
            return Err(member
                .ssh
                .error(&format!("its configuration file has no backups; {remedy}")));
        }
        Ok(Creator { access: Access::of(&member).await?, member })
    }

    /// Runs a subcommand of `rkube backup` for the location.
    async fn run(&self, subcommand: &str) -> Result<String> {
        let command =
            self.member.command(&["rkube", "backup", subcommand, "--", &self.access.location]);
        self.access.run(&self.member, &command).await
    }
}

/// The failure of one part does not affect the others.
pub async fn create_now(ctx: &Context, login: &Login) -> Result<()> {
    let site = Site::open(ctx, login, "").await?;
    let creator = Creator::find(login, &site).await?;
    let mut errors = back_up_volumes(ctx, &site).await.unwrap_or_else(|error| vec![error]);
    match creator.run("create").await {
        Ok(created) => ctx.io.line(format!("The objects and the images are in {}", created.trim())),
        Err(error) => errors.push(error),
    }
    Error::collect(errors)
}

/// Returns the errors of the volumes that should have a backup, and got none.
async fn back_up_volumes(ctx: &Context, site: &Site) -> Result<Vec<Error>> {
    let entry = &site.entry;
    let rows = site.volume_rows().await?;
    let mut errors = Vec::new();
    if rows.iter().any(|row| row.node.is_some()) && site.volume_backups().await?.is_none() {
        errors.push(Error::msg("the backups of volumes are not enabled"));
    }
    let mut done = BTreeSet::new();
    for Row { namespace, name, not_covered, .. } in &rows {
        if let Some(why) = not_covered {
            ctx.io.line(format!("{namespace}/{name} is left out: {why}"));
            continue;
        }
        if done.contains(&(namespace.clone(), name.clone())) {
            continue;
        }
        let command = ["rkubectl", "volume", "backup", "--namespace", namespace, "--", name];
        if let Err(error) = entry.ssh.show_progress(&entry.command(&command)).await {
            errors.push(Error::msg(format!("{namespace}/{name}: {}", error.unprefixed())));
            continue;
        }
        // That backup has included the other volumes of its pods.
        for new in site.volume_rows_in(namespace).await? {
            let old =
                rows.iter().find(|old| old.namespace == new.namespace && old.name == new.name);
            if old.is_some_and(|old| new.last_backup > old.last_backup) {
                done.insert((new.namespace, new.name));
            }
        }
    }
    Ok(errors)
}

pub async fn list(ctx: &Context, login: &Login) -> Result<()> {
    let site = Site::open(ctx, login, "").await?;
    let listing = Creator::find(login, &site).await?.run("list").await?;
    ctx.io.line("The objects and the images, each backup with its time in UTC and its cluster:");
    listing.lines().for_each(|backup| ctx.io.line(backup));
    ctx.io.line("\nThe volumes; `rkubectl volume backups` lists all backups of one:");
    let table = site.entry.run(&["rkubectl", "volume", "list", "--all-namespaces"]).await?;
    table.lines().for_each(|row| ctx.io.line(row));
    Ok(())
}
