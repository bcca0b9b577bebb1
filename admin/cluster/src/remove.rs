//! `cluster remove`.
//!
//! The command deletes the machine's data directory. Unless the machine is lost, it checks before the confirmation, and again
//! after the moves, that the machine has no volume, no diverged writes and no copy that may be the last. It assumes that no
//! new volume is created on the drained node after that second check.

use super::facts::PACKAGE_DIR;
use super::kubeconfig::update_members;
use super::machine::{Machine, unchanged};
use super::objects::{ClaimRef, Member, Phase, Volume};
use super::site::{POLL_INTERVAL, Site, show_context};
use super::ssh::Login;
use super::{access, backup};
use rkube_api::claims::LOCAL_NODE;
use rkube_api::extensions::standby::{ROLES, Roles};
use rkube_api::kinds::{CLAIM, NODE, VOLUME};
use rkube_api::object::{is_node_ready, name, namespace};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_wire::volumes::standby::Status;
use rkube_wire::volumes::{Row, previous_data_remark};
use serde_json::Value;
use std::time::{Duration, Instant};

const DRAIN: [&str; 6] = [
    "rkubectl",
    "drain",
    "--ignore-daemonsets",
    "--delete-emptydir-data",
    "--move-volumes",
    "--timeout=10m",
];

/// How long a volume's new primary may take to open the data after a move.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(clap::Args, Debug)]
pub struct RemoveArgs {
    /// Name of the node or member
    name: String,
    /// Move its volumes to other machines; without this, only volumes with a standby copy are moved
    #[arg(long)]
    move_volumes: bool,
    /// Remove a machine that is permanently gone, without connecting to it; its volumes are lost
    #[arg(long, conflicts_with = "move_volumes")]
    lost: bool,
    /// Proceed without confirmation
    #[arg(short, long)]
    yes: bool,
}

/// Data that exists only on one node.
#[derive(Debug, PartialEq)]
enum NodeData {
    Claim {
        namespace: String,
        name: String,
        has_standby: bool,
    },
    /// What cannot be moved, with its remedy.
    Immovable(String),
}

impl std::fmt::Display for NodeData {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            NodeData::Claim { namespace, name, .. } => write!(f, "the volume {namespace}/{name}"),
            NodeData::Immovable(what) => f.write_str(what),
        }
    }
}

fn data_on(node: &str, volumes: &[Volume], claims: &[Value]) -> Vec<NodeData> {
    let mut data = Vec::new();
    for volume in volumes {
        if volume.annotation(LOCAL_NODE) != Some(node) {
            continue;
        }
        match volume.bound_claim() {
            Some(claim) => data.push(NodeData::Claim {
                namespace: claim.namespace.clone(),
                name: claim.name.clone(),
                has_standby: volume.annotation(ROLES).is_some(),
            }),
            None => data.push(NodeData::Immovable(format!(
                "the PersistentVolume {}, which has no claim (bind or delete it)",
                volume.metadata.name
            ))),
        }
    }
    for claim in claims {
        let Some(status) = Status::of(claim) else { continue };
        if status.diverged.iter().any(|writes| writes.node == node) {
            data.push(NodeData::Immovable(format!(
                "writes to {}/{} from before a failover (export or discard them)",
                namespace(claim),
                name(claim)
            )));
        }
    }
    data
}

/// The volumes of other nodes of which a node may have a copy.
fn copies_on<'a>(node: &str, volumes: &'a [Volume]) -> Vec<&'a Volume> {
    volumes.iter().filter(|volume| may_have_copy(node, volume)).collect()
}

fn may_have_copy(node: &str, volume: &Volume) -> bool {
    let is_primary = volume.annotation(LOCAL_NODE) == Some(node);
    if is_primary {
        return false;
    }
    let Some(roles) = volume.annotation(ROLES) else { return false };
    match serde_json::from_str::<Roles>(roles) {
        Ok(roles) => roles.holders().any(|holder| holder == node),
        // Unreadable roles may name any node.
        Err(_) => true,
    }
}

/// Describes the copy of a volume, unless its primary has the data.
///
/// The proof is that the primary has just measured the data. A node remains ready for a while after it has failed, and
/// also if it has lost a disk. Only a volume without a claim has no row, so there the readiness must suffice.
fn last_copy(volume: &Volume, rows: &[Row], nodes: &[Value]) -> Option<NodeData> {
    let primary = volume.annotation(LOCAL_NODE).unwrap_or_default();
    if volume.status.phase == Phase::Released {
        let is_primary_ready =
            nodes.iter().any(|node| name(node) == primary && is_node_ready(node));
        if is_primary_ready {
            return None;
        }
        return Some(NodeData::Immovable(format!(
            "a copy of the PersistentVolume {}, which may be the last (start node {primary})",
            volume.metadata.name
        )));
    }
    // Without a claim no row matches, so the copy counts as the last.
    let ClaimRef { namespace, name: claim } = volume.spec.claim_ref.clone().unwrap_or_default();
    let row = rows.iter().find(|row| row.namespace == namespace && row.name == claim);
    let is_measured_on_primary =
        row.is_some_and(|row| row.node.as_deref() == Some(primary) && row.used_bytes.is_some());
    if is_measured_on_primary {
        return None;
    }
    Some(NodeData::Immovable(format!(
        "a copy of the volume {namespace}/{claim}, which may be the last (start node {primary}, or run `rkubectl \
         volume promote -n {namespace} {claim}`)"
    )))
}

async fn last_copies(site: &Site, node: &str) -> Result<Vec<NodeData>> {
    let volumes: Vec<Volume> = site.list(VOLUME).await?;
    let copies = copies_on(node, &volumes);
    if copies.is_empty() {
        return Ok(Vec::new());
    }
    let rows = site.volume_rows().await?;
    let nodes: Vec<Value> = site.list(NODE).await?;
    Ok(copies.into_iter().filter_map(|volume| last_copy(volume, &rows, &nodes)).collect())
}

/// Fails if a node still has data that exists nowhere else.
async fn check_emptied(site: &Site, node: &str) -> Result<()> {
    let start = Instant::now();
    let mut left = last_copies(site, node).await?;
    while !left.is_empty() && start.elapsed() < OPEN_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
        left = last_copies(site, node).await?;
    }
    left.extend(list_data(site, node).await?);
    if left.is_empty() {
        return Ok(());
    }
    Err(Error::msg(format!("{node} was not removed, because it still has:{}", listed(&left))))
}

fn check_quorum(members: &[Member], removed: &str) -> Result<()> {
    let remaining_voters = Vec::from_iter(
        members.iter().filter(|member| member.name() != removed && member.spec.voter),
    );
    if remaining_voters.is_empty() {
        return Err(Error::msg(format!(
            "it is the last member; {} describes how to remove a cluster",
            rkube_process::manual::page("uninstall.md")
        )));
    }
    let total = remaining_voters.len();
    let healthy = remaining_voters.iter().filter(|member| member.is_healthy()).count();
    if healthy * 2 > total {
        return Ok(());
    }
    Err(Error::msg(format!(
        "only {healthy} of the other {total} members are healthy, which is no quorum"
    )))
}

async fn list_data(site: &Site, node: &str) -> Result<Vec<NodeData>> {
    let volumes: Vec<Volume> = site.list(VOLUME).await?;
    let claims: Vec<Value> = site.list(CLAIM).await?;
    Ok(data_on(node, &volumes, &claims))
}

fn listed<'a>(data: impl IntoIterator<Item = &'a NodeData>) -> String {
    data.into_iter().map(|item| format!("\n  {item}")).collect()
}

/// A removal that has passed the checks.
struct Removal {
    /// `None` if the machine is lost.
    machine: Option<Machine>,
    /// What the user must know before they confirm.
    effects: Vec<String>,
}

pub async fn run(ctx: &Context, login: &Login, args: &RemoveArgs) -> Result<()> {
    let name = &args.name;
    show_context(ctx).await?;
    let mut site = Site::open(ctx, login, name).await.map_err(unchanged)?;
    let Removal { machine, effects } = check(login, &site, args).await.map_err(unchanged)?;
    for effect in &effects {
        ctx.io.line(effect);
    }
    if !args.yes {
        ctx.require_confirmation()?;
    }
    if let Some(machine) = &machine {
        if is_last_with_backups(&site, name).await? {
            hand_over_backups(login, &mut site, machine).await?;
        }
        if site.node(name).is_some_and(is_node_ready) {
            evacuate(&site, name).await?;
        }
        check_emptied(&site, name).await?;
    }
    let entry = &site.entry;
    if site.member(name).is_some() {
        entry.ssh.show(&entry.command(&["rkube", "member", "remove", name])).await?;
    }
    if let Some(machine) = &machine {
        uninstall(machine).await?;
    }
    site.forget(name).await?;
    update_members(ctx, &site).await?;
    ctx.io.line(format!("{name} is removed."));
    Ok(())
}

async fn hand_over_backups(login: &Login, site: &mut Site, machine: &Machine) -> Result<()> {
    let name = machine.name();
    let successor = Machine::connect(login, &site.entry.ssh.destination).await?;
    backup::hand_over(site, machine, &successor).await.map_err(|error| {
        Error::Plain(format!("{error}\n{name} was not removed; enable backups on the others with `rkubectl cluster backup`."))
    })
}

/// Drains a node, and moves the volumes of its claims to other nodes.
async fn evacuate(site: &Site, node: &str) -> Result<()> {
    let entry = &site.entry;
    // A move remarks that the node keeps the previous data, but this command deletes that data next.
    let remark = previous_data_remark(node);
    let drain = [&DRAIN[..], &[node]].concat();
    entry.ssh.show_without(&entry.command(&drain), &remark).await?;
    // A drain moves only the volumes of pods. One move may include several volumes, so the list is read again each time.
    let max_moves = list_data(site, node).await?.len();
    for _ in 0..max_moves {
        let data = list_data(site, node).await?;
        if let Some(NodeData::Claim { namespace, name, .. }) = data.first() {
            let command = ["rkubectl", "volume", "move", "--namespace", namespace, name];
            entry.ssh.show_without(&entry.command(&command), &remark).await?;
        }
    }
    Ok(())
}

/// Deletes the service with its data, its secrets and its package. An interrupted command may have done that already.
async fn uninstall(machine: &Machine) -> Result<()> {
    let Some(service) = &machine.facts.service else { return Ok(()) };
    machine.ssh.progress("uninstalling");
    machine.run(&["rkube", "uninstall", "--delete-data"]).await?;
    if backup::has_backups(machine) {
        let keeps_passphrase = access::delete_secrets(machine).await?;
        if keeps_passphrase {
            let file = &machine.facts.settings["backup-passphrase-file"];
            machine.ssh.progress(&format!("keeps its passphrase file {file}"));
        }
    }
    let is_from_package = service.directory == PACKAGE_DIR && !machine.package_manager.is_empty();
    if is_from_package {
        let remove =
            if machine.package_manager.ends_with("dnf") { "rpm --erase" } else { "dpkg --purge" };
        machine.ssh.run(&format!("{remove} rkube")).await?;
    }
    Ok(())
}

async fn is_last_with_backups(site: &Site, name: &str) -> Result<bool> {
    let members = site.backup_members().await?;
    Ok(members.len() == 1 && members.contains(name))
}

async fn check(login: &Login, site: &Site, args: &RemoveArgs) -> Result<Removal> {
    let name = &*args.name;
    let mut effects = Vec::new();
    let is_known = site.names().contains(name) || site.recorded_destination(name).is_some();
    if !is_known {
        return Err(Error::msg(format!(
            "the cluster has no machine {name}, but {}",
            Vec::from_iter(site.names()).join(", ")
        )));
    }
    if site.member(name).is_some() {
        check_quorum(&site.members, name)?;
        if site.entry.name() == name {
            return Err(Error::msg(
                "no other member is known; name one with `rkubectl cluster kubeconfig MACHINE`",
            ));
        }
        if site.members.len() == 3 {
            effects.push("The two members that remain tolerate no failure.".into());
        }
    }
    let mut data = list_data(site, name).await?;
    data.extend(last_copies(site, name).await?);
    if args.lost {
        effects.extend(check_lost(site, name, &data).await?);
        return Ok(Removal { machine: None, effects });
    }
    let hint =
        |error| Error::Plain(format!("{error}\nIf the machine is permanently gone, add --lost."));
    let machine = Machine::connect(login, site.destination(name)).await.map_err(hint)?;
    machine.check_identity(name, &site.entry)?;
    // A machine that is healthy without a service runs an rkube that this command cannot stop.
    if !machine.has_service() && site.problem(name).is_none() {
        return Err(machine.ssh.error("rkube is not installed as a service"));
    }
    check_can_move(&data, args)?;
    if site.node(name).is_some() {
        site.entry.run(&[&DRAIN[..], &["--dry-run=client", name]].concat()).await?;
    }
    if !data.is_empty() {
        effects.push(format!("This moves to other machines:{}", listed(&data)));
    }
    effects.push(format!(
        "This replaces the pods on {name}, and deletes {} there, with standby copies and the data that restores and moves \
         have replaced.",
        machine.facts.data_dir
    ));
    if is_last_with_backups(site, name).await? {
        effects.push(format!("{} restarts, and takes over the backups.", site.entry.name()));
    }
    if backup::has_backups(&machine) {
        effects.push(
            "Its copies of the passphrase and of the bucket's credentials are deleted.".into(),
        );
    }
    Ok(Removal { machine: Some(machine), effects })
}

/// Fails if the machine responds. Returns the effects of removing it without its data.
async fn check_lost(site: &Site, name: &str, data: &[NodeData]) -> Result<Vec<String>> {
    let node_responds = site.node(name).is_some_and(is_node_ready);
    let member_responds = site.member(name).is_some_and(Member::is_healthy_voter);
    if node_responds || member_responds {
        return Err(Error::msg(format!("{name} responds; remove it without --lost")));
    }
    let mut effects = vec![format!(
        "This removes {name}, which keeps its keys; {} describes how to revoke them.",
        rkube_process::manual::page("security.md")
    )];
    if !data.is_empty() {
        effects.push(format!(
            "This data is lost, unless you promote a copy or restore a backup:{}",
            listed(data)
        ));
    }
    if is_last_with_backups(site, name).await? {
        effects.push(
            "The backups of the cluster's objects end; enable them again with `rkubectl cluster backup` and the \
             cluster's passphrase file."
                .into(),
        );
    }
    Ok(effects)
}

/// Fails if the removal would delete data, because the data cannot move or the user has not allowed that.
fn check_can_move(data: &[NodeData], args: &RemoveArgs) -> Result<()> {
    let mut left_behind = Vec::new();
    for item in data {
        let will_move = match item {
            NodeData::Claim { has_standby, .. } => *has_standby || args.move_volumes,
            NodeData::Immovable(_) => false,
        };
        if !will_move {
            left_behind.push(item);
        }
    }
    if left_behind.is_empty() {
        return Ok(());
    }
    let has_claims = left_behind.iter().any(|item| matches!(item, NodeData::Claim { .. }));
    let advice =
        if has_claims { "\n--move-volumes moves the volumes of claims first." } else { "" };
    Err(Error::msg(format!("removing {} would lose:{}{advice}", args.name, listed(left_behind))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn parse<T: serde::de::DeserializeOwned>(object: Value) -> T {
        serde_json::from_value(object).unwrap()
    }

    #[test]
    fn remaining_members_must_form_a_quorum() {
        let members = |healths: &[&str]| {
            let member = |(health, name)| {
                let status = json!({"role": "voter", "health": health});
                parse::<Member>(
                    json!({"metadata": {"name": name}, "spec": {"voter": true}, "status": status}),
                )
            };
            Vec::from_iter(healths.iter().zip(["a", "b", "c"]).map(member))
        };
        let is_allowed = |healths, removed| check_quorum(&members(healths), removed).is_ok();
        assert!(is_allowed(&["Ok", "Ok", "Unreachable"], "c") && is_allowed(&["Ok", "Ok"], "a"));
        assert!(!is_allowed(&["Ok", "Ok", "Unreachable"], "a") && !is_allowed(&["Ok"], "a"));
    }

    /// A volume with the primary a, the standby b and the former holder c.
    fn replicated(phase: &str) -> Volume {
        let policy = json!({"intervalSeconds": 60, "automatic": false, "maxDataLossSeconds": 300});
        let roles = json!({"epoch": 2, "primary": "a", "standby": "b", "armed": false, "former": ["c"], "policy": policy});
        parse::<Volume>(
            json!({"metadata": {"name": "v", "annotations": {LOCAL_NODE: "a", ROLES: roles.to_string()}},
            "spec": {"claimRef": {"namespace": "shop", "name": "data"}}, "status": {"phase": phase}}),
        )
    }

    #[test]
    fn standby_and_former_holders_may_have_a_copy() {
        let mut volumes = [replicated("Bound")];
        let holders =
            |volumes: &[Volume]| ["a", "b", "c", "d"].map(|node| copies_on(node, volumes).len());
        assert_eq!(holders(&volumes), [0, 1, 1, 0]);
        volumes[0].metadata.annotations.insert(ROLES.into(), "damaged".into());
        assert_eq!(holders(&volumes), [0, 1, 1, 1]);
    }

    #[test]
    fn copy_may_be_the_last_unless_the_primary_has_the_data() {
        for (phase, ready, used_bytes, may_be_last) in [
            ("Bound", "True", Some(1), false),
            ("Bound", "True", None, true),
            ("Bound", "Unknown", None, true),
            ("Released", "True", None, false),
            ("Released", "Unknown", None, true),
        ] {
            let node = json!({"metadata": {"name": "a"}, "status": {"conditions": [{"type": "Ready", "status": ready}]}});
            let row = Row {
                namespace: "shop".into(),
                name: "data".into(),
                node: Some("a".into()),
                used_bytes,
                ..Row::default()
            };
            let copy = last_copy(&replicated(phase), &[row], &[node]);
            assert_eq!(copy.is_some(), may_be_last, "{phase} {ready} {used_bytes:?}");
        }
    }

    #[test]
    fn released_volumes_and_diverged_writes_count_as_data() {
        let volume = |node, phase| {
            parse::<Volume>(
                json!({"metadata": {"name": "v", "annotations": {LOCAL_NODE: node}}, "status": {"phase": phase},
                "spec": {"claimRef": {"namespace": "shop", "name": "data"}}}),
            )
        };
        let status =
            json!({"uid": "u", "diverged": [{"node": "c", "time": "2026-01-01T00:00:00Z"}]})
                .to_string();
        let claim = json!({"metadata": {"namespace": "shop", "name": "db", "uid": "u",
            "annotations": {"rkube.dev/standby-status.v1": status}}});
        let data = data_on(
            "c",
            &[volume("a", "Bound"), volume("c", "Bound"), volume("c", "Released")],
            &[claim],
        );
        assert!(
            matches!(
                data[..],
                [
                    NodeData::Claim { has_standby: false, .. },
                    NodeData::Immovable(_),
                    NodeData::Immovable(_)
                ]
            ),
            "{data:?}"
        );
    }
}
