//! Finds the containers that `run` has created outside its host's namespace, because their volumes are in another one.
//!
//! The workload of such a guest has the label [`HOME`]. The other containers of that namespace stay out of reach, so that
//! `docker rm -f $(docker ps -aq)` cannot remove those of other users.

use super::args::Selection;
use super::containers::{Containers, Known};
use super::definition::Definition;
use super::host::{HOME, Host};
use crate::readable::Search;
use crate::state::Workload;
use rkube_api::kinds;
use rkube_api::object::namespace;
use rkube_cli::error::{Error, Result};
use std::collections::BTreeSet;

/// The guests of a host when a command began.
pub struct Guests<'a> {
    home: &'a Host,
    known: Vec<Known>,
}

impl<'a> Guests<'a> {
    /// There are none if the user has named a namespace.
    pub async fn read(home: &'a Host) -> Result<Self> {
        let mut known = Vec::new();
        if home.is_chosen {
            return Ok(Guests { home, known });
        }
        let selector = format!("{HOME}={}", home.namespace());
        let [deployments, jobs] = [kinds::DEPLOYMENT, kinds::JOB]
            .map(|kind| Search::new(kind, &selector).only_metadata());
        let (deployments, jobs) = tokio::try_join!(
            deployments.everywhere(&home.ctx, &[]),
            jobs.everywhere(&home.ctx, &[])
        )?;
        for object in deployments.into_iter().chain(jobs) {
            let workload = Workload::new(object).map_err(Error::msg)?;
            if let Some(definition) = Definition::of(&workload)? {
                known.push(Known { workload, definition });
            }
        }
        Ok(Guests { home, known })
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.known.iter().map(Known::name)
    }

    /// The home, and a host for each namespace with a guest.
    pub fn hosts(&self) -> Vec<Host> {
        let namespaces = self.known.iter().map(|known| namespace(known.workload.value()));
        let namespaces = BTreeSet::from_iter(namespaces.chain([self.home.namespace()]));
        namespaces.into_iter().map(|namespace| self.home.visit(namespace)).collect()
    }

    /// The host of a container, by its name or else by the start of its ID. It is the home unless a guest matches.
    pub async fn host_of(&self, typed: &str) -> Result<Host> {
        let at_home = || self.home.visit(self.home.namespace());
        let name = typed.strip_prefix('/').unwrap_or(typed);
        let mut matching = Vec::from_iter(self.known.iter().filter(|known| known.name() == name));
        let is_name = !matching.is_empty();
        if !is_name {
            matching.extend(self.known.iter().filter(|known| known.has_id_prefix(typed)));
        }
        if matching.is_empty() {
            return Ok(at_home());
        }
        let mut namespaces =
            BTreeSet::from_iter(matching.iter().map(|known| namespace(known.workload.value())));
        if let Some(resident) = Containers::read(self.home).await?.lookup(typed)? {
            // A name takes precedence over an ID.
            match (resident.name() == name, is_name) {
                (true, false) => return Ok(at_home()),
                (false, true) => {}
                _ => drop(namespaces.insert(self.home.namespace())),
            }
        }
        match Vec::from_iter(namespaces)[..] {
            [namespace] => Ok(self.home.visit(namespace)),
            ref several => Err(Error::msg(format!(
                "{typed} matches containers in the namespaces {}; choose one with --namespace",
                several.join(", ")
            ))),
        }
    }
}

/// The host of one container.
pub async fn host_of(home: &Host, typed: &str) -> Result<Host> {
    Guests::read(home).await?.host_of(typed).await
}

/// Runs a command on each host, for its part of the selected containers. A failure does not end the command.
pub async fn for_each_host(
    home: &Host,
    selection: &Selection,
    command: impl AsyncFn(&Host, &Selection) -> Result<()>,
) -> Result<()> {
    let guests = Guests::read(home).await?;
    let mut parts = Vec::<(Host, Selection)>::new();
    let mut errors = Vec::new();
    for typed in &selection.typed {
        match guests.host_of(typed).await {
            Ok(host) => {
                match parts.iter_mut().find(|(other, _)| other.namespace() == host.namespace()) {
                    Some((_, part)) => part.typed.push(typed.clone()),
                    None => parts.push((host, Selection { typed: vec![typed.clone()] })),
                }
            }
            Err(error) => errors.push(error),
        }
    }
    for (host, part) in &parts {
        errors.extend(command(host, part).await.err());
    }
    Error::collect(errors)
}
