//! The members, their backups and the notifications. These findings belong to the namespace kube-system.

use super::purpose::needs_protection;
use super::storage::backup::{MAX_DELAY, is_long_overdue};
use crate::cluster::Cluster;
use crate::object::{ObjectRef, counted};
use crate::{Finding, Remedy};
use jiff::Timestamp;
use rkube_api::kinds;
use rkube_api::object::{is_node_ready, list, name, text};
use rkube_wire::silences::{self, Silence};
use rkube_wire::{backups, notifications};
use serde_json::Value;

pub const NAMESPACE: &str = "kube-system";

pub fn findings(cluster: &Cluster<'_>) -> Vec<Finding> {
    let read = |(within, name): (&str, &str)| {
        cluster.quietly(|| cluster.get(kinds::CONFIG_MAP, within, name)).found()
    };
    let mut all = members(cluster);
    all.extend(two_members(cluster));
    all.extend(read(backups::CONFIG_MAP).into_iter().flat_map(|map| backups(cluster, map)));
    all.extend(read(notifications::OBJECTS).into_iter().flat_map(deliveries));
    all
}

/// `None` if the user may not list them, or for an earlier time.
fn read_members<'a>(cluster: &Cluster<'a>) -> Option<&'a [Value]> {
    let read = || cluster.path("/apis/rkube.dev/v1/members", "list members").found();
    let members = cluster.is_live().then(|| cluster.quietly(read)).flatten()?;
    Some(list(&members["items"]))
}

/// Says so if a finding causes no notification, and the user may read that.
pub fn with_silence(cluster: &Cluster<'_>, finding: Finding) -> Finding {
    let (within, name) = silences::CONFIG_MAP;
    let map = cluster.quietly(|| cluster.get(kinds::CONFIG_MAP, within, name)).found();
    let subject = finding.subject();
    let mut silences = map.into_iter().flat_map(Silence::all);
    let Some(silence) = silences.find(|silence| silence.covers(&subject, cluster.now())) else {
        return finding;
    };
    let end = silence.until.map(|until| format!(" until {until:.0}")).unwrap_or_default();
    finding.evidence(format!(
        "accepted with `rkubectl notify silence`, so no notification is sent{end}"
    ))
}

/// Needs no quorum itself.
pub fn lost_quorum(cluster: &Cluster<'_>) -> Option<Finding> {
    let voters = read_members(cluster)?.iter().filter(is_voter);
    let (missing, reachable): (Vec<_>, Vec<_>) = voters.partition(|member| is_unreachable(member));
    if missing.len() < reachable.len() {
        return None;
    }
    let survivor = reachable.first()?;
    let missing = Vec::from_iter(missing.into_iter().map(name)).join(", ");
    let cause = format!(
        "the control plane has no quorum, because this member cannot reach {missing}. Containers keep running, but nothing \
         can be read or changed"
    );
    let recover = format!(
        "only if they are permanently lost, run `rkubectl cluster recover {}`",
        name(survivor)
    );
    let finding = Finding::error("QuorumLost", ObjectRef::member(name(survivor)), cause);
    Some(
        finding
            .remedy(Remedy::new("start those members, or repair the network"))
            .remedy(Remedy::new(recover)),
    )
}

fn is_unreachable(member: &Value) -> bool {
    text(&member["status"]["health"]).starts_with("Unreachable")
}

fn is_voter(member: &&Value) -> bool {
    member["spec"]["voter"] == true
}

/// The finding belongs to no member, so that its silence outlasts the replacement of one.
fn two_members(cluster: &Cluster<'_>) -> Option<Finding> {
    let voters = Vec::from_iter(read_members(cluster)?.iter().filter(is_voter).map(name));
    let [first, second] = voters[..] else { return None };
    if !needs_protection(cluster) {
        return None;
    }
    let object = ObjectRef::new(kinds::NAMESPACE, "", NAMESPACE);
    let cause = format!(
        "the control plane has two members, {first} and {second}, so the loss of either stops all changes"
    );
    let add = Remedy::new("add a third member").run("", "cluster add MACHINE", &[]);
    let accept =
        Remedy::new("accept the risk").run("", "notify silence {}", &[&object.to_string()]);
    Some(Finding::warning("TwoMembers", object, cause).remedy(add).remedy(accept))
}

fn members(cluster: &Cluster<'_>) -> Vec<Finding> {
    let finding = |member: &Value| {
        let health = text(&member["status"]["health"]);
        let node = cluster.quietly(|| cluster.get(kinds::NODE, "", name(member))).found();
        // The finding of its node covers a machine that is down.
        let is_down = node.is_some_and(|node| !is_node_ready(node));
        let action = match health.split(':').next()? {
            "" | "Ok" => return None,
            "Unreachable" if is_down => return None,
            "Unreachable" if health.contains("certificate") => {
                "check the clock of that machine and of the other members, because certificates are valid for a limited time"
            }
            "Unreachable" | "NoLeader" => {
                "check that it runs, and that the members reach each other's peer port"
            }
            "ClockSkew" => "synchronize the clocks of the members",
            _ => "correct on that machine what the message names",
        };
        let cause = format!("this member of the control plane is unhealthy: {health}");
        Some(
            Finding::error("MemberUnhealthy", ObjectRef::member(name(member)), cause)
                .remedy(Remedy::new(action)),
        )
    };
    read_members(cluster).into_iter().flatten().filter_map(finding).collect()
}

/// Whether a member is known to be removed or unreachable.
fn is_gone(members: Option<&[Value]>, wanted: &str) -> bool {
    let Some(members) = members else { return false };
    let member = members.iter().find(|member| name(member) == wanted);
    member.is_none_or(is_unreachable)
}

/// The ConfigMap exists if the cluster has had backups.
fn stopped(cluster: &Cluster<'_>, map: &Value, statuses: &[(&String, backups::Status)]) -> Finding {
    let cause = "no member backs up the cluster's objects any more";
    let last_due = statuses.iter().map(|(_, status)| status.due).max();
    let has_lasted = last_due.is_some_and(|due| is_long_overdue(cluster, due));
    let mut finding = Finding::error("BackupsStopped", map, cause).warning_if(!has_lasted);
    for (member, _) in statuses {
        finding =
            finding.evidence(format!("member {member} did, and is unreachable or was removed"));
    }
    let enable = Remedy::new("start such a member, or remove it and enable backups on the others");
    let accept = Remedy::new("if the cluster needs no backups, delete their status");
    finding
        .remedy(enable.run("", "cluster backup LOCATION --passphrase-file FILE", &[]))
        .remedy(accept.run(NAMESPACE, "delete configmap {}", &[name(map)]))
}

/// A member that has stopped reporting is a fault only if no other one creates backups.
fn backups(cluster: &Cluster<'_>, map: &Value) -> Vec<Finding> {
    let members = read_members(cluster);
    let entries = map["data"].as_object().into_iter().flatten();
    let (gone, present): (Vec<(&String, backups::Status)>, Vec<_>) = entries
        .filter_map(|(member, json)| Some((member, serde_json::from_str(text(json)).ok()?)))
        .partition(|(member, _)| is_gone(members, member));
    if present.is_empty() {
        return vec![stopped(cluster, map, &gone)];
    }
    let is_late = |status: &backups::Status| cluster.now().duration_since(status.due) > MAX_DELAY;
    let are_all_late = present.iter().all(|(_, status)| is_late(status));
    // A member whose attempts fail keeps the time at which the first of them was due.
    let has_lasted = present.iter().all(|(_, status)| is_long_overdue(cluster, status.due));
    let mut findings = Vec::new();
    for (member, status) in &present {
        let finding = match &status.failure {
            Some(failure) => failed_backup(map, member, failure),
            None if are_all_late => overdue_backup(map, member, status.due),
            None => continue,
        };
        findings.push(finding.part(*member).warning_if(!has_lasted));
    }
    findings
}

fn failed_backup(map: &Value, member: &str, failure: &str) -> Finding {
    let cause = format!("member {member} failed to back up the cluster: {failure}");
    let remedy = Remedy::new("correct what the message names; it tries again every minute");
    Finding::error("BackupFailed", map, cause).quoting_causes_in(failure).remedy(remedy)
}

fn overdue_backup(map: &Value, member: &str, due: Timestamp) -> Finding {
    let cause = format!("member {member} has not backed up the cluster, which was due at {due:.0}");
    let elsewhere = Remedy::new("enable backups on another member");
    Finding::error("BackupOverdue", map, cause)
        .since(Some(due))
        .remedy(Remedy::new("start that member"))
        .remedy(elsewhere.run("", "cluster backup LOCATION --passphrase-file FILE", &[]))
}

fn deliveries(map: &Value) -> Vec<Finding> {
    let finding = |(target, status): (String, notifications::Status)| {
        let cause = format!("notifications to {target} fail: {}", status.error?);
        let remedy = Remedy::new("correct what the message names, and send a test message");
        let remedy = remedy.run("", "notify test {}", &[&target]);
        Some(Finding::warning("NotificationFailed", map, cause).part(target).remedy(remedy))
    };
    let statuses = notifications::Status::all(map);
    let full = statuses.iter().filter(|(_, status)| status.withheld > 0);
    let mut findings = Vec::from_iter(full.map(|(target, status)| withheld(map, target, status)));
    findings.extend(statuses.into_iter().filter_map(finding));
    findings
}

fn withheld(map: &Value, target: &str, status: &notifications::Status) -> Finding {
    let count = counted(status.withheld, "finding");
    let cause = format!("{target} has not been notified of {count}, because too many are open");
    let remedy = Remedy::new("resolve findings, beginning with the namespace that has the most");
    let finding = Finding::warning("NotificationsWithheld", map, cause);
    finding.part(format!("{target} is full")).remedy(remedy.run("", "why -A", &[]))
}
