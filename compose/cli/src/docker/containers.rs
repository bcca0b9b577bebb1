//! Finds the containers of `docker run` by name or ID, and removes them.
//!
//! # Guarantees
//!
//! - A removal deletes only objects that belong to the removed containers, so it cannot disturb a concurrent `run`.
//! - It deletes a claim only if that is an anonymous volume, and the user has passed `rm --volumes` or `run --rm`.
//!
//! # Assumptions
//!
//! The cluster removes a container of `run --rm` [some seconds](super::temporary) after its exit. The commands do so at
//! once, so that its name and ports are free for the next container.

use super::args::Selection;
use super::definition::Definition;
use super::host::{HOME, Host};
use super::translate::{NETWORK_KEY_PREFIX, pair};
use crate::commands::down::{anonymous_volumes, delete_volumes, retire_volumes};
use crate::lifecycle::Lifecycle;
use crate::objects::{self, SUPPORTING_KINDS};
use crate::project::Deployed;
use crate::rollout::decide::{reference, references};
use crate::session::label;
use crate::state::{Container, OwnedWorkload, Snapshot, State};
use rkube_api::kinds;
use rkube_api::object::{fields, list, text};
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::labels;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// A container of `docker run`.
#[derive(Clone, Debug)]
pub struct Known {
    pub workload: OwnedWorkload,
    pub definition: Definition,
}

impl Known {
    pub fn name(&self) -> &str {
        &self.workload.owner().name
    }

    pub fn has_id_prefix(&self, typed: &str) -> bool {
        !typed.is_empty() && self.definition.id.starts_with(typed)
    }

    pub fn labels(&self) -> BTreeMap<String, String> {
        let assignments = list(&self.definition.compose.service["labels"]).iter();
        assignments
            .map(|label| pair(text(label)))
            .map(|(name, value)| (name.into(), value.into()))
            .collect()
    }

    /// The names of a container's networks, as `network ls` shows them.
    pub fn networks(&self) -> Vec<&str> {
        let service = &self.definition.compose.service;
        let attached = fields(&service["networks"])
            .filter_map(|(key, _)| key.strip_prefix(NETWORK_KEY_PREFIX));
        attached.chain(service["network_mode"].as_str()).collect()
    }

    /// The container's present state; `None` if its workload is gone or has no replica.
    pub fn find_in<'s>(&self, snapshot: &'s Snapshot<'_>) -> Option<Container<'s>> {
        snapshot.containers(snapshot.workload(self.workload.name())?).into_iter().next()
    }
}

/// The containers of a host when a command began.
pub struct Containers<'a> {
    pub deployed: Deployed<'a>,
    /// Newest first.
    pub known: Vec<Known>,
}

impl<'a> Containers<'a> {
    /// The containers, without those that `--rm` has removed by now.
    pub async fn current(host: &'a Host) -> Result<Self> {
        let mut containers = Self::read(host).await?;
        containers.remove_expired().await?;
        Ok(containers)
    }

    pub async fn read(host: &'a Host) -> Result<Self> {
        let deployed = Deployed::find(&host.ctx, &host.flags, &[]).await?;
        let mut known = Vec::new();
        for workload in &deployed.workloads {
            let is_visible =
                host.home.is_none() || label(workload.value(), HOME) == host.home.as_deref();
            if is_visible && let Some(definition) = Definition::of(workload)? {
                known.push(Known { workload: workload.clone(), definition });
            }
        }
        known.sort_by_key(|known| std::cmp::Reverse(known.definition.created));
        Ok(Containers { deployed, known })
    }

    /// A container by its name, or else by the start of its ID.
    pub fn lookup(&self, typed: &str) -> Result<Option<&Known>> {
        let name = typed.strip_prefix('/').unwrap_or(typed);
        if let Some(known) = self.known.iter().find(|known| known.name() == name) {
            return Ok(Some(known));
        }
        if self.deployed.workloads.iter().any(|workload| workload.service(name).is_some()) {
            return Err(Error::msg(format!(
                "a Compose file has taken over {name}; use `rkubectl compose`"
            )));
        }
        let mut by_id = self.known.iter().filter(|known| known.has_id_prefix(typed));
        match (by_id.next(), by_id.next()) {
            (Some(_), Some(_)) => {
                Err(Error::msg(format!("the IDs of several containers start with {typed}")))
            }
            (found, _) => Ok(found),
        }
    }

    pub fn get(&self, typed: &str) -> Result<&Known> {
        self.lookup(typed)?.ok_or_else(|| no_such_container(typed))
    }

    /// Evaluates `read` on a container's present state.
    pub fn examine<T>(
        &self,
        known: &Known,
        read: impl FnOnce(&Container<'_>) -> T,
    ) -> Result<Option<T>> {
        self.deployed.tracker.read(|snapshot| known.find_in(snapshot).as_ref().map(read))
    }

    /// Whether a container runs, is about to, or may run on an unreachable node.
    pub fn is_active(&self, known: &Known) -> Result<bool> {
        Ok(self.examine(known, |container| !container.is_idle())? == Some(true))
    }

    /// Applies `action` to the selected containers that pass `check`, and then prints them as they were typed. As in
    /// Docker, a container that is missing or fails the check does not keep the others from the action.
    pub async fn for_each(
        &self,
        selection: &Selection,
        check: impl Fn(&Known) -> Result<()>,
        action: impl AsyncFnOnce(&[Known]) -> Result<()>,
    ) -> Result<()> {
        let mut selected = Vec::<Known>::new();
        let mut accepted = Vec::new();
        let mut errors = Vec::new();
        for typed in &selection.typed {
            match self.get(typed).and_then(|known| check(known).map(|()| known)) {
                Ok(known) => {
                    accepted.push(typed);
                    selected.retain(|other| other.name() != known.name());
                    selected.push(known.clone());
                }
                Err(error) => errors.push(error),
            }
        }
        if !selected.is_empty() {
            match action(&selected).await {
                Ok(()) => {
                    accepted.iter().for_each(|typed| self.deployed.session.ctx.io.line(typed))
                }
                Err(error) => errors.push(error),
            }
        }
        Error::collect(errors)
    }

    /// Kills and removes containers. Their anonymous volumes stay, unless `deletes_volumes` or `run --rm` requests
    /// otherwise.
    pub async fn remove(&self, removed: &[Known], deletes_volumes: bool) -> Result<()> {
        let Deployed { session, tracker, .. } = &self.deployed;
        let workloads = workloads_of(removed);
        let existing = session.list_metadata(&[kinds::CLAIM]).await?;
        let claims = anonymous_volumes(&existing, &workloads);
        Lifecycle::new(session, tracker, Some(0))
            .discarding(&claims)
            .remove_all(&workloads)
            .await?;
        self.remove_objects_of(removed, deletes_volumes).await
    }

    /// The part of [`Self::remove`] that follows the removal of the workloads.
    pub async fn remove_objects_of(&self, removed: &[Known], deletes_volumes: bool) -> Result<()> {
        let Deployed { session, tracker, .. } = &self.deployed;
        let existing = session.list_metadata(&SUPPORTING_KINDS).await?;
        let workloads = workloads_of(removed);
        let names = BTreeSet::from_iter(workloads.iter().map(OwnedWorkload::name));
        let referenced = references(workloads.iter().map(OwnedWorkload::value));
        let was_theirs = |object: &Value| {
            let has_their_label =
                label(object, labels::SERVICE).is_some_and(|name| names.contains(name));
            has_their_label || referenced.contains(&reference(object))
        };
        objects::prune_where(session, tracker, &existing, &[], &BTreeSet::new(), was_theirs)
            .await?;

        let (temporary, lasting): (Vec<_>, Vec<_>) = removed
            .iter()
            .cloned()
            .partition(|known| deletes_volumes || known.definition.is_temporary);
        retire_volumes(session, tracker, anonymous_volumes(&existing, &workloads_of(&lasting)))
            .await?;
        delete_volumes(session, tracker, anonymous_volumes(&existing, &workloads_of(&temporary)))
            .await
            .map(drop)
    }

    /// Removes the containers of `run --rm` that have exited. A failure does not fail the user's command.
    async fn remove_expired(&mut self) -> Result<()> {
        let ctx = self.deployed.session.ctx;
        let mut expired = Vec::new();
        for known in &self.known {
            if self.examine(known, |container| is_expired(&known.definition, container))?
                == Some(true)
            {
                expired.push(known.clone());
            }
        }
        if expired.is_empty() {
            return Ok(());
        }
        match self.remove(&expired, true).await {
            Ok(()) => {
                let workloads = workloads_of(&expired);
                self.known.retain(|known| !known.workload.is_among(&workloads));
                self.deployed.workloads.retain(|workload| !workload.is_among(&workloads));
            }
            Err(error) if error.is_forbidden() => {}
            Err(error) => ctx.io.warn(&format!(
                "failed to remove a container of `run --rm`: {}",
                error.unprefixed()
            )),
        }
        Ok(())
    }
}

/// An attached container is left to its command.
fn is_expired(definition: &Definition, container: &Container<'_>) -> bool {
    definition.is_temporary
        && definition.is_detached
        && matches!(container.state(), State::Exited(_))
}

pub fn no_such_container(typed: &str) -> Error {
    Error::msg(format!("No such container: {typed}"))
}

pub fn workloads_of(containers: &[Known]) -> Vec<OwnedWorkload> {
    containers.iter().map(|known| known.workload.clone()).collect()
}

pub fn names_of(containers: &[Known]) -> Vec<String> {
    containers.iter().map(|known| known.name().to_owned()).collect()
}

/// Empty for a container that does not run.
pub fn address<'a>(container: &Container<'a>) -> &'a str {
    match container.pod {
        Some(pod) if !container.is_idle() => text(&pod["status"]["podIP"]),
        _ => "",
    }
}
