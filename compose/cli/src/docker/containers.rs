//! The containers of one project, and the removal of those of `docker run`.
//!
//! # Guarantees
//!
//! - A removal deletes only objects that belong to the removed containers, so it cannot disturb a concurrent `run`.
//! - It deletes a claim only if that is an anonymous volume, and the user has passed `rm --volumes` or `run --rm`.
//!
//! # Assumptions
//!
//! The cluster removes a container of `run --rm` [some seconds](super::temporary) after its exit. The commands that read
//! all containers do so at once, so that its name and ports are free for the next container.

use super::host::Host;
use super::known::{Known, workloads_of};
use crate::commands::down::{anonymous_volumes, delete_volumes, retire_volumes};
use crate::lifecycle::Lifecycle;
use crate::objects::{self, SUPPORTING_KINDS};
use crate::project::{Deployed, Running};
use crate::rollout::decide::{reference, references};
use crate::session::label;
use crate::state::{Container, OwnedWorkload, State};
use crate::tracker::{Tracker, View};
use rkube_api::kinds;
use rkube_api::object::text;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::labels;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The containers of a host when a command began.
pub struct Containers<'a> {
    pub host: &'a Host,
    pub deployed: Deployed<'a>,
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
        let session = host.session().await?;
        let tracker = match &host.part {
            Some(services) => Tracker::start_for(&session, services).await?,
            None => Tracker::start(&session).await?,
        };
        Containers::new(host, tracker).await
    }

    /// The containers that a tracker of the host has.
    pub async fn new(host: &'a Host, tracker: Tracker) -> Result<Self> {
        let known = tracker.read(|snapshot| Known::all_in(snapshot, |w| host.sees(w)))??;
        Ok(Containers { host, deployed: Deployed::new(host.session().await?, tracker)?, known })
    }

    pub fn with_id(&self, id: &str) -> Option<&Known> {
        self.known.iter().find(|known| known.id == id)
    }

    pub fn view<'v>(&'v self, known: &'v Known) -> View<'v> {
        self.deployed.tracker.workload(known.workload.name())
    }

    /// Evaluates `read` on a container's present state.
    pub fn examine<T>(
        &self,
        known: &Known,
        read: impl FnOnce(&Container<'_>) -> T,
    ) -> Result<Option<T>> {
        self.view(known).read(|snapshot| known.find_in(snapshot).as_ref().map(read))
    }

    /// Whether a container runs, is about to, or may run on an unreachable node.
    pub fn is_active(&self, known: &Known) -> Result<bool> {
        Ok(self.examine(known, |container| !container.is_idle())? == Some(true))
    }

    /// Fails unless the container runs.
    pub fn running(&self, known: &Known) -> Result<Running> {
        let name = &known.name;
        match self.examine(known, |container| (container.state(), Running::new(container)))? {
            Some((State::Running, running)) => Ok(running),
            Some((State::Unknown, _)) => {
                Err(Error::msg(format!("the node of the container {name} is unreachable")))
            }
            _ => Err(Error::msg(format!("container {name} is not running"))),
        }
    }

    /// Kills and removes containers. Their anonymous volumes stay, unless `deletes_volumes` or `run --rm` requests
    /// otherwise.
    pub async fn remove(&self, removed: &[Known], deletes_volumes: bool) -> Result<()> {
        assert!(self.host.part.is_none(), "other containers may need the same objects");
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

    /// Removes a container of `run --rm` that has exited. Unless the next command may need its ports or its volumes, the
    /// cluster completes that: the Job owns the container's other objects.
    pub async fn discard(&self, known: &Known) -> Result<()> {
        let spec = known.workload.pod_spec();
        let has_shared_objects =
            ["volumes", "imagePullSecrets"].iter().any(|key| spec[key].is_array());
        if has_shared_objects || !known.service.ports.is_empty() {
            return self.remove(std::slice::from_ref(known), true).await;
        }
        let Some(job) = self.examine(known, |container| container.workload.value().clone())? else {
            return Ok(());
        };
        self.deployed.session.delete_with(&job, json!({"propagationPolicy": "Foreground"})).await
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

        let (temporary, lasting): (Vec<_>, Vec<_>) =
            removed.iter().cloned().partition(|known| deletes_volumes || known.is_temporary());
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
            if self.examine(known, |container| known.is_expired(container))? == Some(true) {
                expired.push(known.clone());
            }
        }
        if expired.is_empty() {
            return Ok(());
        }
        let workloads = workloads_of(&expired);
        self.known.retain(|known| !known.workload.is_among(&workloads));
        if self.host.part.is_some() {
            return Ok(());
        }
        match self.remove(&expired, true).await {
            Ok(()) => self.deployed.workloads.retain(|workload| !workload.is_among(&workloads)),
            Err(error) if error.is_forbidden() => {}
            Err(error) => ctx.io.warn(&format!(
                "failed to remove a container of `run --rm`: {}",
                error.unprefixed()
            )),
        }
        Ok(())
    }
}

/// Empty for a container that does not run.
pub fn address<'a>(container: &Container<'a>) -> &'a str {
    match container.pod {
        Some(pod) if !container.is_idle() => text(&pod["status"]["podIP"]),
        _ => "",
    }
}
