//! Finds containers by name or ID, among those of `docker run` and of all projects that the user may read.
//!
//! A name is first sought in the metadata of the workloads, and only the matching services are then read. So the cost of a
//! command hardly depends on the other containers.

use super::args::Selection;
use super::containers::Containers;
use super::definition::Definition;
use super::host::{Host, PROJECT};
use super::known::{Known, choose, no_such_container};
use super::survey::Survey;
use crate::names::SHORT_ID_DIGITS;
use crate::readable::Search;
use crate::session::label;
use crate::state::{OwnedWorkload, Workload};
use futures::future::try_join_all;
use rkube_api::kinds;
use rkube_api::object::{find_annotation, namespace};
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::{labels, names};
use std::collections::BTreeMap;

/// What a command reads of the containers of `docker run`.
#[derive(Clone, Copy, Eq, PartialEq)]
pub enum Reach {
    /// Only those that it names.
    Named,
    /// All of their namespace, with which they share ports and Secrets.
    Neighbors,
}

/// The metadata of the visible workloads and one-off pods.
pub async fn index(home: &Host, typed: &[String]) -> Result<Vec<OwnedWorkload>> {
    let workloads = [kinds::DEPLOYMENT, kinds::DAEMON_SET, kinds::JOB, kinds::CRON_JOB];
    let searches = workloads.map(|kind| Search::new(kind, labels::PROJECT));
    let searches = searches.into_iter().chain([Search::new(kinds::POD, labels::ONE_OFF)]);
    let lists = try_join_all(searches.map(|search| home.search(search.only_metadata(), typed)));
    let mut index = Vec::new();
    for object in lists.await?.into_iter().flatten() {
        if find_annotation(&object, labels::RECORD).is_some() {
            let workload = Workload::new(&object).map(|workload| workload.owned());
            index.extend(home.unless_foreign(&object, workload.map_err(Error::msg))?);
        }
    }
    index.retain(|workload| home.sees(workload));
    Ok(index)
}

/// Whether a workload may have a container of this name. Only its pods show which replicas exist.
pub fn may_have_name(workload: &OwnedWorkload, name: &str) -> bool {
    let number = name.rsplit_once('-').and_then(|(_, number)| number.parse().ok()).unwrap_or(1);
    let mut services = workload.record.services.iter();
    services.any(|service| workload.container_name(workload.project(), service, number) == name)
}

/// The workloads that may have the containers.
async fn candidates(home: &Host, typed: &[String]) -> Result<Vec<OwnedWorkload>> {
    let index = index(home, typed).await?;
    let mut candidates = Vec::new();
    let mut unknown = Vec::new();
    for text in typed {
        let name = text.strip_prefix('/').unwrap_or(text);
        let mut matching = Vec::from_iter(index.iter().filter(|w| may_have_name(w, name)));
        if matching.is_empty() && text.len() >= SHORT_ID_DIGITS {
            for workload in &index {
                // The definition has the ID, so most need not be parsed.
                if Definition::mentions(workload, text)
                    && Definition::of(workload)?.is_some_and(|found| found.id.starts_with(text))
                {
                    matching.push(workload);
                }
            }
        }
        if matching.is_empty() {
            unknown.push(text);
        }
        candidates.extend(matching.into_iter().cloned());
    }
    if !unknown.is_empty() {
        for known in Survey::read(home, typed).await?.containers()? {
            if unknown.iter().any(|text| matches!(choose(&[&known], text), Ok(Some(_)))) {
                candidates.push(known.workload);
            }
        }
    }
    Ok(candidates)
}

/// The projects that may have the containers. Those of `docker run` come first.
pub async fn locate(home: &Host, typed: &[String], reach: Reach) -> Result<Vec<Host>> {
    let mut hosts = BTreeMap::new();
    for workload in candidates(home, typed).await? {
        let project = workload.project();
        let namespace = namespace(workload.value());
        let key = (project != PROJECT, namespace.to_owned(), names::label_value(project));
        let host = hosts.entry(key).or_insert_with(|| Host {
            part: Some(Vec::new()),
            ..home.visit_project(namespace, project)
        });
        let needs_neighbors = project == PROJECT && reach == Reach::Neighbors;
        match (&mut host.part, label(workload.value(), labels::SERVICE)) {
            (Some(part), Some(service)) if !needs_neighbors => part.push(service.to_owned()),
            _ => host.part = None,
        }
    }
    Ok(hosts.into_values().collect())
}

/// The containers of the hosts that [`locate`] has returned.
pub struct Found<'a>(Vec<Containers<'a>>);

impl<'a> Found<'a> {
    pub async fn read(hosts: &'a [Host]) -> Result<Self> {
        try_join_all(hosts.iter().map(Containers::current)).await.map(Found)
    }

    pub fn lookup(&self, typed: &str) -> Result<Option<(&Containers<'a>, &Known)>> {
        let (hosts, known): (Vec<_>, Vec<_>) = self
            .0
            .iter()
            .flat_map(|host| host.known.iter().map(move |known| (host, known)))
            .unzip();
        Ok(choose(&known, typed)?.map(|index| (hosts[index], known[index])))
    }

    pub fn get(&self, typed: &str) -> Result<(&Containers<'a>, &Known)> {
        self.lookup(typed)?.ok_or_else(|| no_such_container(typed))
    }

    /// Applies an action to the selected containers that pass `check`, and then prints them as they were typed. As in Docker, a
    /// container that is missing or fails does not keep the others from the action.
    pub async fn for_each(
        &self,
        selection: &Selection,
        check: impl Fn(&Containers<'a>, &Known) -> Result<()>,
        for_docker_run: impl AsyncFn(&Containers<'a>, &[Known]) -> Result<()>,
        for_project: impl AsyncFn(&Containers<'a>, &[Known]) -> Result<()>,
    ) -> Result<()> {
        let mut accepted = Vec::new();
        let mut errors = Vec::new();
        for typed in &selection.typed {
            match self.get(typed).and_then(|(host, known)| check(host, known).map(|()| known)) {
                Ok(known) => accepted.push((typed, known)),
                Err(error) => errors.push(error),
            }
        }
        let mut done = Vec::new();
        for containers in &self.0 {
            let mut selected = containers.known.clone();
            selected.retain(|known| accepted.iter().any(|(_, chosen)| chosen.id == known.id));
            let (of_docker_run, of_project): (Vec<_>, Vec<_>) =
                selected.into_iter().partition(|known| known.definition.is_some());
            for part in [of_docker_run, of_project].into_iter().filter(|part| !part.is_empty()) {
                let outcome = match part[0].definition {
                    Some(_) => for_docker_run(containers, &part).await,
                    None => for_project(containers, &part).await,
                };
                match outcome {
                    Ok(()) => done.extend(part.into_iter().map(|known| known.id)),
                    Err(error @ Error::Exit(_)) => return Err(error),
                    Err(error) => errors.push(error),
                }
            }
        }
        if let Some(containers) = self.0.first() {
            let succeeded = accepted.iter().filter(|(_, known)| done.contains(&known.id));
            succeeded.for_each(|(typed, _)| containers.host.ctx.io.line(typed));
        }
        Error::collect(errors)
    }
}

/// Runs a command on one container.
pub async fn with_container<T>(
    home: &Host,
    typed: &str,
    reach: Reach,
    command: impl AsyncFnOnce(&Containers<'_>, &Known) -> Result<T>,
) -> Result<T> {
    let hosts = locate(home, &[typed.to_owned()], reach).await?;
    let found = Found::read(&hosts).await?;
    let (containers, known) = found.get(typed)?;
    command(containers, known).await
}
