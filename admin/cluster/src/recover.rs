//! `cluster recover`: continues from one member after the others are lost.
//!
//! The kubeconfig lists the lost members until their nodes are deleted, so a repeated command still knows them.

use super::access::Access;
use super::backup::has_backups;
use super::kubeconfig::{PROBE_TIMEOUT, update_members};
use super::machine::{Machine, unchanged};
use super::objects::Member;
use super::restore::data::{restore_images, settled_rows};
use super::restore::report::Report;
use super::site::{KnownCluster, Site, show_context};
use super::ssh::Login;
use super::workloads;
use rkube_api::kinds::NAMESPACE;
use rkube_api::object::is_node_ready;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_why::object::plain;
use rkube_wire::volumes::Row;
use std::collections::BTreeSet;

const START: &str = "systemctl start rkube";

#[derive(clap::Args, Debug)]
pub struct RecoverArgs {
    /// Name or SSH destination of the surviving member
    machine: String,
    /// Proceed without confirmation
    #[arg(short, long)]
    yes: bool,
}

/// A recovery that has passed the checks.
struct Recovery {
    site: Site,
    /// The other members that do not respond.
    lost: Vec<String>,
    /// Those that do, and are too few for a quorum.
    remaining: Vec<String>,
}

pub async fn run(ctx: &Context, login: &Login, args: &RecoverArgs) -> Result<()> {
    show_context(ctx).await?;
    let recovery = check(ctx, login, &args.machine).await.map_err(unchanged)?;
    for effect in effects(&recovery) {
        ctx.io.line(effect);
    }
    if !args.yes {
        ctx.require_confirmation()?;
    }
    let Recovery { mut site, lost, remaining } = recovery;
    if site.members.len() > 1 {
        become_only_member(&site.entry).await?;
    }
    site.entry.ssh.progress("waiting until it is healthy, and the lost nodes are not ready");
    site.wait(|site| site.problem(site.entry.name()).or_else(|| still_ready(site, &lost))).await?;
    for name in &lost {
        site.forget(name).await?;
    }
    update_members(ctx, &site).await?;

    let mut report = Report::default();
    report.restored(format!("the control plane, with the one member {}", site.entry.name()));
    for name in remaining {
        let why = format!("`rkubectl cluster add {name}` joins it again");
        report.omitted(format!("the member {name}"), why);
    }
    if has_backups(&site.entry) {
        restore_images(&site, &Access::of(&site.entry).await?, &mut report).await?;
    }
    continue_volumes(&site, &mut report).await?;
    workloads::report_unready(&site, &mut report).await?;
    report.finish(ctx)
}

async fn check(ctx: &Context, login: &Login, typed: &str) -> Result<Recovery> {
    let known = KnownCluster::of_context(ctx).await?;
    let survivor = known.connect(login, known.destination(typed)).await?;
    let mut site = Site::unread(survivor)?;
    // An interrupted command may have left it stopped.
    site.entry.ssh.run(START).await?;
    site.wait_for_members().await?;
    let names =
        site.members.iter().map(Member::name).chain(known.members.keys().map(String::as_str));
    let mut others = BTreeSet::from_iter(names);
    others.remove(site.entry.name());
    let mut lost = Vec::new();
    let mut remaining = Vec::new();
    for name in others {
        let is_peer = site.member(name).is_some_and(Member::is_reachable);
        let has_ssh = match login.connect(known.destination(name)).await {
            Err(error @ Error::Exit(_)) => return Err(error),
            connected => connected.is_ok(),
        };
        if is_peer || has_ssh { &mut remaining } else { &mut lost }.push(name.to_owned());
    }
    if site.members.len() > 1 {
        check_quorum_is_lost(&site.members, &lost)?;
        check_api_is_down(ctx).await?;
    }
    Ok(Recovery { site, lost, remaining })
}

/// An isolated member cannot tell its state from a lost quorum, so every machine that responds to this computer counts.
fn check_quorum_is_lost(members: &[Member], lost: &[String]) -> Result<()> {
    let voters =
        Vec::from_iter(members.iter().filter(|member| member.spec.voter).map(Member::name));
    let mut responding = voters.clone();
    responding.retain(|name| lost.iter().all(|lost| lost != name));
    if responding.len() * 2 <= voters.len() {
        return Ok(());
    }
    Err(Error::msg(format!(
        "the machines {} respond, which suffices for a quorum. Start rkube on them and let them reach each other; then \
         `rkubectl cluster remove NAME --lost` removes a member that is gone",
        responding.join(", ")
    )))
}

/// The others may have a quorum although their SSH fails.
async fn check_api_is_down(ctx: &Context) -> Result<()> {
    let namespaces = NAMESPACE.collection("");
    match tokio::time::timeout(PROBE_TIMEOUT * 2, ctx.http().await?.get(&namespaces)).await {
        Ok(Ok(_)) => Err(Error::msg("the cluster's API responds, so it has a quorum")),
        _ => Ok(()),
    }
}

fn effects(Recovery { site, lost, remaining }: &Recovery) -> Vec<String> {
    let mut effects = Vec::new();
    if site.members.len() > 1 {
        let name = site.entry.name();
        effects.push(format!(
            "{name} becomes the only member. This cannot be undone, and writes that it has not received are lost."
        ));
    }
    if !lost.is_empty() {
        effects.push(format!(
            "This removes {}. Make sure that these machines are switched off.",
            lost.join(", ")
        ));
    }
    if !remaining.is_empty() {
        effects.push(format!("These machines must join again: {}.", remaining.join(", ")));
    }
    effects.push(
        "A lost volume continues from its standby copy or its last backup, whichever is newer."
            .into(),
    );
    effects
}

/// The service starts again even if the recovery is refused.
async fn become_only_member(survivor: &Machine) -> Result<()> {
    survivor.ssh.progress("becoming the only member");
    let key_file = &survivor.facts.settings["encryption-key-file"];
    let key_flag = format!("--encryption-key-file={}", plain(key_file));
    let mut command = vec!["rkube", "member", "recover", "--yes"];
    if key_file.is_string() {
        command.push(&key_flag);
    }
    let recover = survivor.command(&command);
    let script =
        format!("systemctl stop rkube; status=0; {recover} || status=$?; {START}; exit $status");
    survivor.ssh.run(&script).await.map(drop)
}

fn still_ready(site: &Site, lost: &[String]) -> Option<String> {
    let name = lost.iter().find(|name| site.node(name).is_some_and(is_node_ready))?;
    Some(format!("node {name} is still ready, so it was not removed"))
}

/// Whether a volume has a standby copy on a node that remains, and no backup is newer.
fn prefers_copy(site: &Site, row: &Row) -> bool {
    let Some(standby) = &row.standby else { return false };
    let has_node = standby.node.as_ref().is_some_and(|node| site.node(node).is_some());
    has_node && standby.copied_at.is_some() && standby.copied_at >= row.last_backup
}

/// One command may continue several volumes, so the rows are read again after each.
async fn continue_volumes(site: &Site, report: &mut Report) -> Result<()> {
    let entry = &site.entry;
    let id = |row: &Row| format!("{}/{}", row.namespace, row.name);
    let mut rows = settled_rows(site).await?;
    let lost = Vec::from_iter(rows.iter().filter(|row| row.lost).map(id));
    for volume in lost {
        let mut failure = "it is lost".to_owned();
        if let Some(row) = rows.iter().find(|row| row.lost && id(row) == volume) {
            entry.ssh.progress(&format!("continuing the volume {volume}"));
            let how =
                if prefers_copy(site, row) { ["promote", "--yes"] } else { ["restore", "--lost"] };
            let claim = ["--namespace", &row.namespace, "--", &row.name];
            let command = [&["rkubectl", "volume"], &how[..], &claim].concat();
            if let Err(error) = entry.ssh.show_progress(&entry.command(&command)).await {
                failure = error.unprefixed();
            }
            rows = settled_rows(site).await?;
        }
        let row =
            rows.iter().find(|row| id(row) == volume && !row.lost && row.used_bytes.is_some());
        match row.and_then(|row| row.node.as_ref()) {
            Some(node) => report.restored(format!("the volume {volume}, on node {node}")),
            None => report.failed(format!("the volume {volume}"), failure),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_majority_that_responds_prevents_a_recovery() {
        let member = |name: char| {
            let status = json!({"role": "voter", "health": "NoLeader"});
            let member =
                json!({"metadata": {"name": name}, "spec": {"voter": true}, "status": status});
            serde_json::from_value::<Member>(member).unwrap()
        };
        for (all, lost, is_allowed) in [
            ("abc", "bc", true),
            ("abc", "c", false),
            ("ab", "b", true),
            ("abcde", "cde", true),
            ("abcde", "de", false),
        ] {
            let members = Vec::from_iter(all.chars().map(member));
            let lost = Vec::from_iter(lost.chars().map(String::from));
            assert_eq!(check_quorum_is_lost(&members, &lost).is_ok(), is_allowed, "{all} {lost:?}");
        }
    }
}
