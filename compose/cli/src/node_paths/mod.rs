//! Keeps the services that mount a path of a node on the node that has its data.
//!
//! The planner finds the [groups](PathGroup) of services that need one node. This module gathers where their paths were
//! written ([`writers`]), [`choice`] decides, and the planner turns the result into a node affinity.
//!
//! # Guarantees
//!
//! - The node is [recorded](record) before a pod is created there, and the record outlasts `down`.
//! - A group leaves the node on which its project has written only if the request is confirmed.
//! - A group without such a node follows the other projects that the user can see.
//!
//! # Assumptions
//!
//! - Several nodes that all have the client's files share one file system, as under `rkube up`.
//! - Nothing locks a path. Commands that choose at the same time, or cannot see each other's projects, agree only because
//!   they prefer the oldest node.

mod choice;
mod record;
mod replaced;
mod writers;

pub use writers::{Tie, tie_of};

use crate::readable::unless_denied;
use crate::rollout::data::pinned_nodes;
use crate::rollout::{Planned, Request};
use crate::session::{Session, typed};
use crate::state::{OwnedWorkload, pod_of};
use crate::tracker::Tracker;
use choice::{Choice, Facts};
use k8s_openapi::api::core::v1::{Node, PodSpec};
use rkube_api::claims::SELECTED_NODE;
use rkube_api::object::typed::is_node_ready;
use rkube_api::object::{claims_of, find_annotation, name};
use rkube_api::release::{self, Release};
use rkube_api::terminal::printable;
use rkube_cli::error::{Error, Result};
use rkube_cli::scope::Scope;
use rkube_compose_planner::{Binds, Model, PathGroup, Upload, paths_overlap};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use tokio::sync::OnceCell;
use writers::Writer;

/// The nodes of a rollout's groups.
#[derive(Clone, Default)]
pub struct Placement {
    pub nodes: BTreeMap<PathGroup, String>,
    /// Describes the groups that would start on other data than before.
    pub problems: Vec<String>,
    added: BTreeSet<Writer>,
    /// The entries of the record whose services move.
    removed: BTreeSet<Writer>,
}

impl Placement {
    pub fn changes_record(&self) -> bool {
        !self.added.is_empty() || !self.removed.is_empty()
    }

    pub async fn record(&self, session: &Session<'_>) -> Result<()> {
        record::update(session, &self.added, &self.removed).await
    }
}

/// A project that is about to be rolled out.
pub struct Project<'a> {
    pub session: &'a Session<'a>,
    pub tracker: &'a Tracker,
    pub model: &'a Model,
    pub request: &'a Request,
    pub binds: &'a Binds,
    /// The claims of its namespace, if it has named volumes.
    pub claims: &'a [Value],
    /// Its supporting objects.
    pub existing: &'a [Value],
}

impl Project<'_> {
    /// Chooses the nodes for the groups of a plan that was made without them.
    pub async fn place(&self, draft: &Planned) -> Result<Placement> {
        let mut placement = Placement::default();
        let shares_one_file_system = matches!(self.binds, Binds::Nodes(nodes) if nodes.len() > 1);
        let mut new_uploads = Vec::from_iter(&draft.uploads);
        new_uploads
            .retain(|upload| self.existing.iter().all(|object| name(object) != upload.claim));
        let has_nothing_to_place = draft.path_groups.is_empty() && new_uploads.is_empty();
        if has_nothing_to_place || shares_one_file_system {
            return Ok(placement);
        }
        let (nodes, recorded) = tokio::try_join!(
            visible_nodes(self.session, self.tracker),
            record::read(self.session)
        )?;
        let live = self.tracker.read(writers::of_project)?;
        let of_other_projects = OnceCell::new();
        for group in &draft.path_groups {
            let mut planned = draft.runnables();
            planned.retain(|workload| workload.runs_any(&group.services));
            let mut facts = self.facts(group, &planned, &nodes)?;
            let own = recorded.iter().chain(&live).filter(|writer| self.concerns(group, writer));
            let own = Vec::from_iter(own);
            // A container of `docker run` has no earlier version, so the other containers count like other projects.
            if !self.request.is_addition {
                facts.own = nodes_of(own.iter().copied());
            }
            if facts.own.is_empty() && nodes.len() > 1 {
                let list = || writers::of_other_projects(self.session);
                let others = of_other_projects.get_or_try_init(list).await?;
                let others = others.iter().chain(own.iter().copied());
                facts.others = nodes_of(others.filter(|writer| self.is_followed(group, writer)));
            }
            facts.preferred.extend(placement.nodes.values().cloned());
            facts.preferred.extend(recorded.iter().map(|writer| writer.node.clone()));
            let of_group = live.iter().filter(|writer| group.services.contains(&writer.service));
            facts.writing = nodes_of(of_group.filter(|writer| group.paths.sees(&writer.path)));

            let Some(node) = self.accept(group, choice::choose(&facts), &mut placement)? else {
                continue;
            };
            let left = own.into_iter().filter(|writer| writer.node != node);
            if !self.request.is_addition {
                placement.removed.extend(left.cloned());
            }
            placement.added.extend(self.new_entries(&planned, &node));
            placement.nodes.insert(group.clone(), node);
        }
        self.find_replaced(&new_uploads, &recorded, &mut placement);
        placement.added.retain(|writer| !recorded.contains(writer));
        Ok(placement)
    }

    /// Adds the problems of services that would get this machine's directory instead of the one that they have written.
    fn find_replaced(
        &self,
        new_uploads: &[&Upload],
        recorded: &[Writer],
        placement: &mut Placement,
    ) {
        let sources = Vec::from_iter(self.model.bind_sources().filter(|source| !source.read_only));
        for source in sources.iter().filter(|source| self.request.services.contains(source.service))
        {
            let is_on = |node: &str| match self.binds {
                Binds::Nodes(local) => local.iter().any(|local| local == node),
                _ => !new_uploads
                    .iter()
                    .any(|upload| Path::new(source.path).starts_with(&upload.source)),
            };
            for writer in replaced::replaced_by(*source, &sources, recorded, is_on) {
                if placement.removed.insert(writer.clone()) {
                    placement.problems.push(format!(
                        "service {:?} would get {} of this machine instead of {} on node {}",
                        writer.service, source.path, writer.path, writer.node
                    ));
                }
            }
        }
    }

    /// What is known about a group besides the writers of its paths.
    fn facts<'n>(
        &self,
        group: &PathGroup,
        planned: &[OwnedWorkload],
        nodes: &'n [Node],
    ) -> Result<Facts<'n>> {
        let specs = planned.iter().map(|workload| typed::<PodSpec>(workload.pod_spec().clone()));
        let mut facts = Facts {
            nodes,
            specs: specs.collect::<Result<_>>()?,
            is_written: !group.paths.written.is_empty(),
            may_move: self.request.is_confirmed && !self.request.is_addition,
            ..Facts::default()
        };
        let mut unmounted = BTreeSet::from_iter(
            planned.iter().flat_map(|workload| claims_of(pod_of(workload.value()))),
        );
        let used = unmounted.clone();
        self.tracker.read(|snapshot| {
            for container in snapshot.all_containers() {
                let Some(pod) = container.active_pod() else { continue };
                if container.node().is_empty() || !group.services.contains(&container.service.name)
                {
                    continue;
                }
                facts.current.insert(container.node().to_owned());
                for claim in claims_of(pod).iter().filter(|claim| used.contains(*claim)) {
                    unmounted.remove(claim);
                    facts.volumes.insert(container.node().to_owned());
                }
            }
        })?;
        facts.preferred.extend(facts.current.iter().cloned());
        for claim in self.claims.iter().filter(|claim| unmounted.contains(name(claim))) {
            facts.volumes.extend(find_annotation(claim, SELECTED_NODE).map(String::from));
        }
        Ok(facts)
    }

    /// Whether a writer of the project has left data that a group expects. A service that mounts the path, but is not
    /// in the group, has been given another node by its constraints.
    fn concerns(&self, group: &PathGroup, writer: &Writer) -> bool {
        let still_mounts_path = self.model.all_bind_sources().any(|source| {
            source.service == writer.service && paths_overlap(source.path, &writer.path)
        });
        let is_of_other_group = still_mounts_path && !group.services.contains(&writer.service);
        group.paths.sees(&writer.path) && !is_of_other_group
    }

    /// Whether a group should see the files of another project's writer. For a user on a node, a path that exists there
    /// means that directory.
    fn is_followed(&self, group: &PathGroup, writer: &Writer) -> bool {
        let is_here = self.runs_on_a_node() && Path::new(&writer.path).exists();
        group.paths.sees(&writer.path) && !is_here
    }

    fn runs_on_a_node(&self) -> bool {
        matches!(self.binds, Binds::Nodes(_))
    }

    /// The node of a choice. Adds its problem to the placement, or fails if no confirmation can help.
    fn accept(
        &self,
        group: &PathGroup,
        choice: Choice,
        placement: &mut Placement,
    ) -> Result<Option<String>> {
        let paths =
            if group.paths.written.is_empty() { &group.paths.read } else { &group.paths.written };
        let paths = joined(paths);
        let services = joined(&group.services);
        match choice {
            Choice::Anywhere => Ok(None),
            Choice::Node(node) => Ok(Some(node)),
            Choice::Waits(node) => {
                self.session.ctx.io.warn(&printable(&format!(
                    "node {node} has the files of {paths}, but accepts no new containers; {services} can start only there"
                )));
                Ok(Some(node))
            }
            Choice::Moves { from, to } => {
                let problem = format!(
                    "{services}: {paths} would be on node {to}, but was written on {}",
                    joined(&from)
                );
                if self.request.is_addition {
                    return Err(Error::msg(printable(&format!(
                        "{problem}; a container has the paths and volumes of one node, so choose another path"
                    ))));
                }
                placement.problems.push(problem);
                Ok(Some(to))
            }
            Choice::Impossible => Err(Error::msg(printable(&format!(
                "failed to choose the node for {paths}: no node that you can see is ready, and meets the constraints and \
                 has the volumes of {services}; change the constraints, or set `x-rkube: {{any_node: true}}` for a service \
                 that does not depend on one node's files"
            )))),
        }
    }

    /// The entries of the record for planned workloads.
    fn new_entries(&self, planned: &[OwnedWorkload], node: &str) -> Vec<Writer> {
        // A script on a node may mount a new temporary directory for each container, which would fill the record.
        if self.request.is_addition && self.runs_on_a_node() {
            return Vec::new();
        }
        let entries = planned.iter().flat_map(|workload| writers::of_workload(workload, node));
        entries.map(|writer| record::entry(self.session, writer)).collect()
    }
}

/// The cluster's nodes; empty if the user may not see any.
pub async fn visible_nodes(session: &Session<'_>, tracker: &Tracker) -> Result<Vec<Node>> {
    let tracked =
        tracker.read(|snapshot| Vec::from_iter(snapshot.nodes.iter().copied().cloned()))?;
    if !tracked.is_empty() {
        return tracked.into_iter().map(typed).collect();
    }
    let ctx = session.images();
    let nodes = Scope::of(ctx).await?.nodes(ctx.http().await?).await;
    Ok(unless_denied(nodes)?.unwrap_or_default())
}

/// Fails if a node on which a container could start is too old for `operation`.
pub async fn require_release_of_all(
    session: &Session<'_>,
    tracker: &Tracker,
    required: Release,
    operation: &str,
) -> Result<()> {
    let nodes = visible_nodes(session, tracker).await?;
    let ready = nodes.iter().filter(|node| is_node_ready(node));
    release::require(required, operation, ready).map_err(Error::from)
}

/// Fails if a node is too old for `operation`.
pub async fn require_release(
    session: &Session<'_>,
    tracker: &Tracker,
    required: Release,
    operation: &str,
    node: &str,
) -> Result<()> {
    let nodes = visible_nodes(session, tracker).await?;
    let named = nodes.iter().filter(|known| known.metadata.name.as_deref() == Some(node));
    release::require(required, operation, named).map_err(Error::from)
}

/// Records where workloads have written that no `up` has placed, such as those of release 0.3.0. Their pods are the only
/// evidence of that.
pub async fn record_before_removal(
    session: &Session<'_>,
    tracker: &Tracker,
    workloads: &[OwnedWorkload],
) -> Result<()> {
    let is_recorded =
        |workload: &OwnedWorkload| session.flags.is_docker && !pinned_nodes(workload).is_empty();
    let mut found = tracker.read(writers::of_project)?;
    found.retain(|writer| {
        workloads
            .iter()
            .any(|workload| workload.owner().name == writer.service && !is_recorded(workload))
    });
    let entries = found.into_iter().map(|writer| record::entry(session, writer)).collect();
    record::update(session, &entries, &BTreeSet::new()).await
}

fn nodes_of<'a>(writers: impl Iterator<Item = &'a Writer>) -> BTreeSet<String> {
    writers.map(|writer| writer.node.clone()).collect()
}

fn joined(names: &BTreeSet<String>) -> String {
    Vec::from_iter(names.iter().map(String::as_str)).join(", ")
}
