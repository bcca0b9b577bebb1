//! Reads which backups exist, and which of them form sets.

use crate::cluster::{ClaimId, Cluster, describe};
use crate::generation::foreign_writer;
use crate::inventory::{Inventory, LocalClaim, mode};
use crate::node::Node;
use crate::schedule::MAX_CLOCK_SKEW;
use crate::{coverage, settings};
use anyhow::{Context, Result};
use jiff::Timestamp;
use rkube_wire::volumes::settings::Settings;
use rkube_wire::volumes::tasks::{Repository, Snapshot, Task};
use rkube_wire::volumes::{Backup, Counterpart, Mode, Template, Unclaimed};
use std::collections::{BTreeMap, BTreeSet};

/// A snapshot of one claim.
#[derive(Clone)]
pub struct Part {
    pub claim: String,
    pub backup: Backup,
    pub snapshot: Snapshot,
}

/// A claim's snapshot, with those that other claims have of the same moment.
pub struct Set {
    pub requested: Part,
    pub counterparts: Vec<Part>,
}

/// The backups in one namespace.
pub struct Catalog<'a> {
    cluster: &'a Cluster,
    inventory: &'a Inventory,
    pub settings: Settings,
}

/// Names in snapshots and in the location come from nodes, and become parts of paths.
fn is_object_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '.';
    name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_allowed)
}

impl<'a> Catalog<'a> {
    pub async fn open(cluster: &'a Cluster, inventory: &'a Inventory) -> Result<Self> {
        Ok(Catalog { cluster, inventory, settings: settings::require(cluster).await? })
    }

    pub fn repository(&self, claim: &str, uid: &str) -> Repository {
        self.settings.repository(&self.inventory.namespace, claim, uid)
    }

    fn current_uid(&self, claim: &str) -> Option<&'a str> {
        self.inventory.find_claim(claim).map(|claim| ClaimId::of(claim).uid)
    }

    /// A claim's own node, or else any that is ready.
    pub async fn connect(&self, claim: &str) -> Result<Node<'a>> {
        let inventory = self.inventory;
        let node_of_claim = inventory.local(claim).map(LocalClaim::node);
        let mut nodes = node_of_claim.into_iter().chain(inventory.nodes.keys().map(String::as_str));
        let node = nodes.find(|node| inventory.is_ready(node)).context("no node is ready")?;
        Ok(Node::connect(self.cluster, node).await?)
    }

    async fn read(&self, claim: &str, uid: &str) -> Result<Vec<Part>> {
        let repository = self.repository(claim, uid);
        let mut node = self.connect(claim).await?;
        let owner = self.inventory.find_claim(claim).filter(|owner| ClaimId::of(owner).uid == uid);
        let snapshots: Vec<Snapshot> = match owner {
            Some(owner) => {
                coverage::observe(self.cluster, &self.settings, owner, &mut node, &repository)
                    .await?
            }
            None => node.run(Task::Snapshots(repository)).await?,
        };
        let part = |snapshot: &Snapshot| Part {
            claim: claim.into(),
            snapshot: snapshot.clone(),
            backup: Backup {
                id: snapshot.short_id(),
                time: snapshot.time,
                scheduled: snapshot.is_scheduled(),
                claim_uid: uid.into(),
                claim_deleted: self.current_uid(claim) != Some(uid),
                incomplete: !snapshot.is_complete(),
                other_cluster: foreign_writer(snapshot, &snapshots, &self.settings.lineage)
                    .cloned(),
                is_in_future: snapshot.time.duration_since(Timestamp::now()) > MAX_CLOCK_SKEW,
                template: Template::of_snapshot(snapshot),
                ..Backup::default()
            },
        };
        Ok(snapshots.iter().map(part).collect())
    }

    /// The snapshots of other claims of this name, in no order. They may belong to another tenant.
    pub async fn of_namesakes(&self, claim: &str) -> Result<Vec<Part>> {
        let path = [self.inventory.namespace.as_str(), claim];
        let uids = settings::list(self.cluster, &self.settings, &path).await?;
        let mut parts = Vec::new();
        for uid in uids {
            let is_present_claim = self.current_uid(claim) == Some(&uid);
            if is_object_name(&uid) && !is_present_claim {
                parts.extend(self.read(claim, &uid).await?);
            }
        }
        Ok(parts)
    }

    /// The snapshots of a claim, the newest last.
    pub async fn parts(&self, claim: &str, with_namesakes: bool) -> Result<Vec<Part>> {
        let mut parts = match self.current_uid(claim) {
            Some(uid) => self.read(claim, uid).await?,
            None => Vec::new(),
        };
        if with_namesakes {
            parts.extend(self.of_namesakes(claim).await?);
        }
        parts.sort_by_key(|part| part.backup.time);
        Ok(parts)
    }

    /// The other claims that should have a snapshot of the same moment.
    fn companions(&self, part: &Part) -> BTreeSet<String> {
        let exists = |claim: &str| self.inventory.find_claim(claim).is_some();
        let records_its_set = part.backup.template.is_some();
        if !records_its_set {
            return self.presumed_companions(part);
        }
        // A claim that was deleted alone is no longer needed. Claims that were deleted together are created together.
        let is_needed =
            |claim: &&str| is_object_name(claim) && (exists(claim) || !exists(&part.claim));
        part.snapshot.values(Snapshot::WITH).filter(is_needed).map(String::from).collect()
    }

    /// For a snapshot of an earlier version: the claims that belong with its claim now, and already existed then.
    fn presumed_companions(&self, part: &Part) -> BTreeSet<String> {
        let Ok(local) = self.inventory.local(&part.claim) else { return BTreeSet::new() };
        let mut companions = BTreeSet::new();
        for member in self.inventory.set_of(local) {
            let created = member.claim.metadata.creation_timestamp.as_ref();
            let existed = created.is_some_and(|created| created.0 < part.backup.time);
            let is_backed_up = mode(member.claim) != Mode::None;
            if member.name() != local.name() && existed && is_backed_up {
                companions.insert(member.name().to_owned());
            }
        }
        companions
    }

    /// The sets in which a claim has a part, the newest last.
    pub async fn sets(&self, claim: &str, with_namesakes: bool) -> Result<Vec<Set>> {
        let parts = self.parts(claim, with_namesakes).await?;
        if parts.is_empty()
            && let Some(former_root) = &self.settings.former_root
        {
            let warning = format!(
                "the location or the passphrase of backups has changed; claim {claim} may have backups in {former_root}, \
                 which need the earlier settings"
            );
            self.cluster.warn(warning).await?;
        }
        let companions = BTreeSet::from_iter(parts.iter().flat_map(|part| self.companions(part)));
        let mut parts_by_companion = BTreeMap::new();
        for companion in companions {
            match self.parts(&companion, with_namesakes).await {
                Ok(parts) => _ = parts_by_companion.insert(companion, parts),
                // Its parts count as missing, so this claim can still be restored alone.
                Err(error) => {
                    let warning = format!(
                        "failed to list the backups of claim {companion}: {}",
                        describe(&error)
                    );
                    self.cluster.warn(warning).await?;
                }
            }
        }
        Ok(parts.into_iter().map(|part| self.complete(part, &parts_by_companion)).collect())
    }

    fn complete(&self, requested: Part, candidates: &BTreeMap<String, Vec<Part>>) -> Set {
        let mut set = Set { requested, counterparts: Vec::new() };
        for claim in self.companions(&set.requested) {
            let backup = &mut set.requested.backup;
            let mut parts = candidates.get(&claim).into_iter().flatten();
            match parts.find(|part| part.backup.time == backup.time) {
                Some(part) => {
                    backup.incomplete |= part.backup.incomplete;
                    backup.with.push(Counterpart { claim, template: part.backup.template.clone() });
                    set.counterparts.push(part.clone());
                }
                None => backup.lacks.push(claim),
            }
        }
        set
    }
}

/// The backups that the user may restore into a claim, the newest last.
pub async fn list(cluster: &Cluster, inventory: &Inventory, claim: &str) -> Result<Vec<Backup>> {
    let catalog = Catalog::open(cluster, inventory).await?;
    let with_namesakes = cluster.is_administrator();
    let sets = catalog.sets(claim, with_namesakes).await?;
    if sets.is_empty() {
        // A name with neither backups nor a claim is an error.
        inventory.claim(claim)?;
    }
    Ok(sets.into_iter().map(|set| set.requested.backup).collect())
}

/// The names that have a repository and no claim. Only an administrator may restore these.
pub async fn unclaimed(cluster: &Cluster, inventory: &Inventory) -> Result<Vec<Unclaimed>> {
    if !cluster.is_administrator() {
        return Ok(Vec::new());
    }
    let Some(settings) = settings::read(cluster).await? else { return Ok(Vec::new()) };
    let namespaces = match &*inventory.namespace {
        "" => settings::list(cluster, &settings, &[]).await?,
        namespace => vec![namespace.to_owned()],
    };
    let mut unclaimed = Vec::new();
    for namespace in namespaces.iter().filter(|namespace| is_object_name(namespace)) {
        for name in settings::list(cluster, &settings, &[namespace]).await? {
            let mut claims = inventory.claims.iter().map(ClaimId::of);
            let exists = claims.any(|claim| claim.namespace == namespace && claim.name == name);
            if is_object_name(&name) && !exists {
                unclaimed.push(Unclaimed { namespace: namespace.clone(), name });
            }
        }
    }
    Ok(unclaimed)
}
