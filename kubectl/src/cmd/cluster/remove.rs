//! `cluster remove`.

use super::kubeconfig::update_members;
use super::machine::{Machine, unchanged};
use super::site::{Site, is_healthy_voter};
use super::ssh::Login;
use super::{access, backup};
use crate::cmd::undo::confirm;
use rkube_api::claims::LOCAL_NODE;
use rkube_api::extensions::standby::{ROLES, Roles};
use rkube_api::kinds::{CLAIM, NODE, VOLUME};
use rkube_api::object::{is_node_ready, name, namespace, text};
use rkube_kubectl_core::context::Context;
use rkube_kubectl_core::error::{Error, Result};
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
const POLL_INTERVAL: Duration = Duration::from_secs(1);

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
enum Data {
    Claim {
        namespace: String,
        name: String,
        has_standby: bool,
    },
    /// What cannot be moved, with its remedy.
    Fixed(String),
}

impl std::fmt::Display for Data {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Data::Claim { namespace, name, .. } => write!(f, "the volume {namespace}/{name}"),
            Data::Fixed(what) => f.write_str(what),
        }
    }
}

fn data_on(node: &str, volumes: &[Value], claims: &[Value]) -> Vec<Data> {
    let own = volumes.iter().filter(|volume| volume["metadata"]["annotations"][LOCAL_NODE] == node);
    let own = own.map(|volume| {
        if volume["status"]["phase"] == "Bound" {
            let [namespace, name] =
                ["namespace", "name"].map(|key| text(&volume["spec"]["claimRef"][key]).into());
            Data::Claim {
                namespace,
                name,
                has_standby: volume["metadata"]["annotations"][ROLES].is_string(),
            }
        } else {
            Data::Fixed(format!(
                "the PersistentVolume {}, which has no claim (bind or delete it)",
                name(volume)
            ))
        }
    });
    let has_diverged = |claim: &&Value| {
        Status::of(claim).is_some_and(|all| all.diverged.iter().any(|one| one.node == node))
    };
    let diverged = claims.iter().filter(has_diverged).map(|claim| {
        Data::Fixed(format!(
            "writes to {}/{} from before a failover (export or discard them)",
            namespace(claim),
            name(claim)
        ))
    });
    own.chain(diverged).collect()
}

/// The volumes of other nodes of which a node may have a copy. A volume with an unreadable record counts.
fn copies_on<'a>(node: &str, volumes: &'a [Value]) -> Vec<&'a Value> {
    let has_copy = |volume: &&Value| {
        let annotations = &volume["metadata"]["annotations"];
        let Some(record) = annotations[ROLES].as_str() else { return false };
        let is_holder = match serde_json::from_str::<Roles>(record) {
            Ok(record) => record.holders().any(|holder| holder == node),
            Err(_) => true,
        };
        is_holder && annotations[LOCAL_NODE] != node
    };
    volumes.iter().filter(has_copy).collect()
}

/// Describes the copy of a volume, unless its primary has the data.
///
/// The proof is that the primary has just measured the data. A node remains ready for a while after it has failed, and
/// also if it has lost a disk. Only a volume without a claim has no row, so there the readiness must suffice.
fn last_copy(volume: &Value, rows: &[Row], nodes: &[Value]) -> Option<Data> {
    let primary = text(&volume["metadata"]["annotations"][LOCAL_NODE]);
    if volume["status"]["phase"] == "Released" {
        let is_ready = nodes.iter().any(|node| name(node) == primary && is_node_ready(node));
        let what = format!(
            "a copy of the PersistentVolume {}, which may be the last (start node {primary})",
            name(volume)
        );
        return (!is_ready).then_some(Data::Fixed(what));
    }
    let namespace = text(&volume["spec"]["claimRef"]["namespace"]);
    let claim = text(&volume["spec"]["claimRef"]["name"]);
    let row = rows.iter().find(|row| row.namespace == namespace && row.name == claim);
    let is_measured =
        row.is_some_and(|row| row.node.as_deref() == Some(primary) && row.used_bytes.is_some());
    let what = format!(
        "a copy of the volume {namespace}/{claim}, which may be the last (start node {primary}, or run `rkubectl \
         volume promote -n {namespace} {claim}`)"
    );
    (!is_measured).then_some(Data::Fixed(what))
}

async fn last_copies(site: &Site, node: &str) -> Result<Vec<Data>> {
    let volumes = site.list(VOLUME).await?;
    let copies = copies_on(node, &volumes);
    if copies.is_empty() {
        return Ok(Vec::new());
    }
    let rows = site.volume_rows().await?;
    let nodes = site.list(NODE).await?;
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
    left.extend(data(site, node).await?);
    if left.is_empty() {
        return Ok(());
    }
    Err(Error::msg(format!("{node} was not removed, because it still has:{}", listed(&left))))
}

fn check_quorum(members: &[Value], removed: &str) -> Result<()> {
    let others = Vec::from_iter(
        members.iter().filter(|one| name(one) != removed && one["spec"]["voter"] == true),
    );
    match others.iter().filter(|one| is_healthy_voter(one)).count() {
        _ if others.is_empty() => Err(Error::msg(
            "it is the last member; docs/uninstall.md describes how to remove a cluster",
        )),
        healthy if healthy * 2 > others.len() => Ok(()),
        healthy => Err(Error::msg(format!(
            "only {healthy} of the other {} members are healthy, which is no quorum",
            others.len()
        ))),
    }
}

async fn data(site: &Site, node: &str) -> Result<Vec<Data>> {
    Ok(data_on(node, &site.list(VOLUME).await?, &site.list(CLAIM).await?))
}

fn listed<'a>(data: impl IntoIterator<Item = &'a Data>) -> String {
    data.into_iter().map(|one| format!("\n  {one}")).collect()
}

pub async fn run(ctx: &Context, login: &Login, args: &RemoveArgs) -> Result<()> {
    let name = &args.name;
    super::show_context(ctx).await?;
    let mut site = Site::open(ctx, login, name).await.map_err(unchanged)?;
    let (machine, effects) = check(login, &site, args).await.map_err(unchanged)?;
    effects.iter().for_each(|effect| ctx.io.line(effect));
    if !args.yes {
        confirm(ctx)?;
    }
    if let Some(machine) = &machine
        && is_last_with_backups(&site, name).await?
    {
        let successor = Machine::connect(login, &site.entry.ssh.destination).await?;
        backup::hand_over(&mut site, machine, &successor).await.map_err(|error| {
            Error::Plain(format!("{error}\n{name} was not removed; enable backups on the others with `rkubectl cluster backup`."))
        })?;
    }
    let entry = &site.entry;
    if machine.is_some() && site.node(name).is_some_and(is_node_ready) {
        // The machine's data is deleted next.
        let remark = previous_data_remark(name);
        let show =
            async |command: &[&str]| entry.ssh.show_without(&entry.command(command), &remark).await;
        show(&[&DRAIN[..], &[name]].concat()).await?;
        // A drain moves only the volumes of pods. A move may include several.
        for _ in 0..data(&site, name).await?.len() {
            if let Some(Data::Claim { namespace, name, .. }) = data(&site, name).await?.first() {
                show(&["rkubectl", "volume", "move", "--namespace", namespace, name]).await?;
            }
        }
    }
    if machine.is_some() {
        check_emptied(&site, name).await?;
    }
    if site.member(name).is_some() {
        entry.ssh.show(&entry.command(&["rkube", "member", "remove", name])).await?;
    }
    if let Some(machine @ Machine { service: Some((programs, _)), package_manager, .. }) = &machine
    {
        machine.ssh.say("uninstalling");
        machine.run(&["rkube", "uninstall", "--delete-data"]).await?;
        if backup::has_backups(machine) && access::delete_secrets(machine).await? {
            machine.ssh.say(&format!(
                "keeps its passphrase file {}",
                machine.settings["backup-passphrase-file"]
            ));
        }
        if programs == "/usr/bin" && !package_manager.is_empty() {
            let remove =
                if package_manager.ends_with("dnf") { "rpm --erase" } else { "dpkg --purge" };
            machine.ssh.run(&format!("{remove} rkube")).await?;
        }
    }
    entry.run(&["rkubectl", "delete", "node", "--ignore-not-found", name]).await?;
    site.forget_backups_of(name).await?;
    site.record(name, None).await?;
    update_members(ctx, &site).await?;
    ctx.io.line(format!("{name} is removed."));
    Ok(())
}

async fn is_last_with_backups(site: &Site, name: &str) -> Result<bool> {
    let members = site.backup_members().await?;
    Ok(members.len() == 1 && members.contains(name))
}

/// Returns the machine unless it is lost, and what the user must know.
async fn check(
    login: &Login,
    site: &Site,
    args: &RemoveArgs,
) -> Result<(Option<Machine>, Vec<String>)> {
    let name = &*args.name;
    let mut effects = Vec::new();
    if !site.names().contains(name) && site.recorded(name).is_none() {
        return Err(Error::msg(format!(
            "the cluster has no machine {name}, but {}",
            Vec::from_iter(site.names()).join(", ")
        )));
    }
    if site.member(name).is_some() {
        check_quorum(&site.members, name)?;
        if site.entry.name == name {
            return Err(Error::msg(
                "no other member is known; name one with `rkubectl cluster kubeconfig MACHINE`",
            ));
        }
        effects.extend(
            (site.members.len() == 3)
                .then(|| "The two members that remain tolerate no failure.".into()),
        );
    }
    let mut data = data(site, name).await?;
    data.extend(last_copies(site, name).await?);
    if args.lost {
        if site.node(name).is_some_and(is_node_ready)
            || site.member(name).is_some_and(is_healthy_voter)
        {
            return Err(Error::msg(format!("{name} responds; remove it without --lost")));
        }
        effects.push(format!("This removes {name}, which keeps its keys; docs/security.md describes how to revoke them."));
        if !data.is_empty() {
            effects.push(format!(
                "This data is lost, unless you promote a copy or restore a backup:{}",
                listed(&data)
            ));
        }
        if is_last_with_backups(site, name).await? {
            effects.push(
                "The backups of the cluster's objects end; enable them again with `rkubectl cluster backup` and the \
                 cluster's passphrase file."
                    .into(),
            );
        }
        return Ok((None, effects));
    }
    let hint =
        |error| Error::Plain(format!("{error}\nIf the machine is permanently gone, add --lost."));
    let machine = Machine::connect(login, site.destination(name)).await.map_err(hint)?;
    machine.check_identity(name, &site.entry)?;
    if machine.service.is_none() && site.trouble(name).is_none() {
        return Err(machine.ssh.error("rkube is not installed as a service"));
    }
    let can_move = |one: &&Data| matches!(one, Data::Claim { has_standby, .. } if *has_standby || args.move_volumes);
    if let kept @ [_, ..] = &Vec::from_iter(data.iter().filter(|one| !can_move(one)))[..] {
        let has_claims = kept.iter().any(|one| matches!(one, Data::Claim { .. }));
        let advice =
            if has_claims { "\n--move-volumes moves the volumes of claims first." } else { "" };
        return Err(Error::msg(format!(
            "removing {name} would lose:{}{advice}",
            listed(kept.iter().copied())
        )));
    }
    if site.node(name).is_some() {
        site.entry.run(&[&DRAIN[..], &["--dry-run=client", name]].concat()).await?;
    }
    effects.extend(
        (!data.is_empty()).then(|| format!("This moves to other machines:{}", listed(&data))),
    );
    effects.push(format!(
        "This replaces the pods on {name}, and deletes {} there, with standby copies and the data that restores and moves \
         have replaced.",
        machine.data_dir()
    ));
    if is_last_with_backups(site, name).await? {
        effects.push(format!("{} restarts, and takes over the backups.", site.entry.name));
    }
    if backup::has_backups(&machine) {
        effects.push(
            "Its copies of the passphrase and of the bucket's credentials are deleted.".into(),
        );
    }
    Ok((Some(machine), effects))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn remaining_members_must_form_a_quorum() {
        let members = |healths: &[&str]| {
            let member = |(health, name)| json!({"metadata": {"name": name}, "spec": {"voter": true}, "status": {"health": health}});
            Vec::from_iter(healths.iter().zip(["a", "b", "c"]).map(member))
        };
        let is_allowed = |healths, removed| check_quorum(&members(healths), removed).is_ok();
        assert!(is_allowed(&["Ok", "Ok", "Unreachable"], "c") && is_allowed(&["Ok", "Ok"], "a"));
        assert!(!is_allowed(&["Ok", "Ok", "Unreachable"], "a") && !is_allowed(&["Ok"], "a"));
    }

    /// A volume with the primary a, the standby b and the former holder c.
    fn replicated(phase: &str) -> Value {
        let policy = json!({"intervalSeconds": 60, "automatic": false, "maxDataLossSeconds": 300});
        let record = json!({"epoch": 2, "primary": "a", "standby": "b", "armed": false, "former": ["c"], "policy": policy});
        json!({"metadata": {"name": "v", "annotations": {LOCAL_NODE: "a", ROLES: record.to_string()}},
            "spec": {"claimRef": {"namespace": "shop", "name": "data"}}, "status": {"phase": phase}})
    }

    #[test]
    fn standby_and_former_holders_may_have_a_copy() {
        let mut volumes = [replicated("Bound")];
        let holders =
            |volumes: &[Value]| ["a", "b", "c", "d"].map(|node| copies_on(node, volumes).len());
        assert_eq!(holders(&volumes), [0, 1, 1, 0]);
        volumes[0]["metadata"]["annotations"][ROLES] = "damaged".into();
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
            json!({"metadata": {"name": "v", "annotations": {LOCAL_NODE: node}}, "status": {"phase": phase},
                "spec": {"claimRef": {"namespace": "shop", "name": "data"}}})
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
                [Data::Claim { has_standby: false, .. }, Data::Fixed(_), Data::Fixed(_)]
            ),
            "{data:?}"
        );
    }
}
