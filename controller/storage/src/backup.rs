//! Creates backups and exports.
//!
//! # Guarantees
//!
//! - A backup is one [`Operation`] on all volumes of a set, so no restore, move or verification uses them meanwhile.
//!   A promotion does not wait for a backup, but aborts it.
//! - A claim's status records a backup only after the node has reported one for every volume of the set.
//! - A failure is recorded beside the last backup, and does not replace it. A cancellation by the user is not recorded.
//! - A restored cluster writes to no repository until one of its members has published the settings again.
//!
//! # Assumptions
//!
//! - The node reports success only if all snapshots are complete. It also selects and deletes the obsolete ones.
//! - The statuses are written one by one after the operation, so they may lack a backup that exists. A restore therefore
//!   reads the repositories, through [`crate::catalog`].

use crate::cluster::{ClaimId, Cluster, describe};
use crate::coverage::{self, Findings};
use crate::inventory::{Inventory, LocalClaim, backup_status, mode};
use crate::node::Node;
use crate::operation::Operation;
use crate::settings;
use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use rkube_runtime::EventType;
use rkube_wire::volumes::settings::{Settings, Suspension};
use rkube_wire::volumes::tasks::{BackupReport, Snapshot, Subject, Target, Task};
use rkube_wire::volumes::{COMMAND, Failure, Mode, STATUS, Status, Template};
use serde_json::json;
use std::time::Duration;

const BACKUP_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const MAX_MESSAGE_CHARS: usize = 1000;
/// Why a restored cluster creates no backups, which would go into the repositories of its ancestor.
pub const INHERITED: &str = "no member has had --backup-to since the cluster was restored";
pub const REJECTED: &str = "the backup location belongs to another cluster";

fn subject(local: LocalClaim) -> Subject {
    Subject {
        volume: local.volume_name(),
        namespace: ClaimId::of(local.claim).namespace.into(),
        claim: local.name().into(),
        live: mode(local.claim) == Mode::Live,
    }
}

/// A claim's status, without what refers to another destination.
pub fn status_at(claim: &PersistentVolumeClaim, destination: &str) -> Status {
    let status = backup_status(claim);
    if status.destination == destination {
        return status;
    }
    Status {
        uid: status.uid,
        destination: destination.into(),
        companions: status.companions,
        restored: status.restored,
        ..Status::default()
    }
}

/// Changes the latest status of a claim at the destination of these settings.
pub async fn update_status(
    cluster: &Cluster,
    settings: &Settings,
    claim: &PersistentVolumeClaim,
    change: impl Fn(&mut Status),
) -> Result<()> {
    let annotation = |latest: &PersistentVolumeClaim| {
        let mut status = status_at(latest, &settings.destination());
        change(&mut status);
        json!(status).to_string()
    };
    cluster.annotate(ClaimId::of(claim), STATUS, annotation).await
}

/// Backs up a claim together with the other volumes of its pods, and records the outcome on each.
pub async fn create(cluster: &Cluster, inventory: &Inventory, name: &str) -> Result<Vec<String>> {
    let settings = settings::require(cluster).await?;
    let requested = inventory.local(name)?;
    let mut set = inventory.set_of(requested);
    set.retain(|local| local.name() == name || mode(local.claim) != Mode::None);
    let backup = SetBackup { cluster, settings, requested, set };

    let operation = Operation::new(cluster, "backup", backup.set.iter().map(|local| local.volume));
    let work = async {
        tokio::time::timeout(BACKUP_TIMEOUT, backup.save())
            .await
            .context("the backup took more than a day")?
    };
    match operation.run(work).await {
        Ok(reports) => backup.record_success(reports).await,
        Err(error) => {
            ensure!(!cluster.is_cancelled(), "the backup was cancelled");
            backup.record_failure(&describe(&error)).await?;
            Err(error)
        }
    }
}

/// One backup of the claims of a set.
struct SetBackup<'a> {
    cluster: &'a Cluster,
    settings: Settings,
    requested: LocalClaim<'a>,
    set: Vec<LocalClaim<'a>>,
}

/// The status is an annotation, so its size is limited.
pub fn shortened(message: &str) -> String {
    message.chars().take(MAX_MESSAGE_CHARS).collect()
}

impl SetBackup<'_> {
    fn is_scheduled(&self) -> bool {
        !self.cluster.has_user()
    }

    fn companions(&self, local: LocalClaim) -> Vec<String> {
        let names = self.set.iter().map(|member| member.name());
        names.filter(|name| *name != local.name()).map(String::from).collect()
    }

    fn target(&self, local: LocalClaim, now: Timestamp) -> Target {
        let ClaimId { namespace, name, uid } = ClaimId::of(local.claim);
        let mut tags = Vec::new();
        if let Some(template) = Template::of_claim(&json!(local.claim)) {
            tags.extend(template.tags());
        }
        for companion in self.companions(local) {
            tags.push(Snapshot::tag(Snapshot::WITH, &companion));
        }
        Target {
            subject: subject(local),
            command: local.claim.annotations().get(COMMAND).cloned(),
            repository: self.settings.repository(namespace, name, uid),
            last: backup_status(local.claim).last,
            tags,
            requested_at: Some(now),
        }
    }

    async fn save(&self) -> Result<Vec<BackupReport>> {
        let cluster = self.cluster;
        ensure!(!self.settings.is_inherited_by(&cluster.id()), INHERITED);
        ensure!(self.settings.suspension != Some(Suspension::Rejected), REJECTED);
        let mut node = Node::connect(cluster, self.requested.node()).await?;
        let start = Timestamp::now();
        let targets = self.set.iter().map(|local| self.target(*local, start)).collect();
        let task =
            Task::Backup { targets, scheduled: self.is_scheduled(), keep: self.settings.keep };
        let mut reports: Vec<BackupReport> = node.run(task).await?;
        ensure!(reports.len() == self.set.len(), "node {} did not report every volume", node.name);
        for BackupReport { saved, .. } in &mut reports {
            saved.problem = saved.problem.as_deref().map(shortened);
        }
        for warning in &node.warnings {
            cluster.event(self.requested.claim, EventType::Warning, "BackupWarning", warning);
        }
        Ok(reports)
    }

    /// Returns a line for each claim.
    async fn record_success(&self, reports: Vec<BackupReport>) -> Result<Vec<String>> {
        let mut lines = Vec::new();
        let mut warnings = Vec::new();
        for (local, report) in self.set.iter().zip(reports) {
            let before = status_at(local.claim, &self.settings.destination());
            let findings = Findings::of(&report, &before, self.is_scheduled(), &self.settings);
            let saved = report.saved;
            let change = |status: &mut Status| {
                if let Some(findings) = &findings {
                    findings.apply(status, &self.settings);
                    status.listed = Some(saved.time);
                }
                status.listing_failure = None;
                status.last = Some(saved.clone());
                status.failure = None;
                status.companions = self.companions(*local);
            };
            update_status(self.cluster, &self.settings, local.claim, change).await?;
            lines.push(format!("persistentvolumeclaim/{} backed up as {}", local.name(), saved.id));
            if let Some(loss) = findings.and_then(|findings| findings.loss) {
                coverage::report_loss(self.cluster, local.claim, &loss);
                warnings.push(format!("claim {}: {}", local.name(), loss.message));
            }
        }
        for warning in warnings {
            self.cluster.warn(warning).await?;
        }
        Ok(lines)
    }

    async fn record_failure(&self, message: &str) -> Result<()> {
        let change = |status: &mut Status| {
            let earlier = status.failure.as_ref().map_or(0, |failure| failure.count);
            let count = earlier.saturating_add(1);
            status.failure =
                Some(Failure { time: Timestamp::now(), count, message: shortened(message) });
        };
        for local in &self.set {
            update_status(self.cluster, &self.settings, local.claim, change).await?;
            self.cluster.event(local.claim, EventType::Warning, "BackupFailed", message);
        }
        Ok(())
    }
}

pub async fn export(cluster: &Cluster, inventory: &Inventory, name: &str) -> Result<Vec<String>> {
    let local = inventory.local(name)?;
    let mut node = Node::connect(cluster, local.node()).await?;
    let operation = Operation::new(cluster, "export", [local.volume]);
    operation.run(node.run::<()>(Task::Export(subject(local)))).await?;
    cluster.event(local.claim, EventType::Normal, "Exported", "exported");
    Ok(Vec::new())
}
