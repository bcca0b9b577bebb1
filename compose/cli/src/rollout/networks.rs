//! Checks the networks that a project shares with others, and finds what these impose on it.

use crate::session::Session;
use futures::future::try_join_all;
use rkube_api::extensions::ownership::{Claim, NetworkStatus, Restrictions};
use rkube_api::extensions::tenancy;
use rkube_api::release::Release;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::model::Network;
use rkube_compose_planner::{Model, names};
use rkube_why::remedy::command;
use std::collections::BTreeMap;

/// The shared networks of a project.
pub struct Shared<'a>(Vec<(&'a Network, NetworkStatus)>);

pub async fn status(session: &Session<'_>, network: &str) -> Result<NetworkStatus> {
    let http = session.cluster().http().await?;
    http.require_release(Release::V0_4, "sharing a network between projects").await?;
    let route = format!(
        "projects/{}/networks/{}",
        names::label_value(&session.project),
        names::label_value(network)
    );
    http.get_typed(&tenancy::path(&session.namespace, &route)).await.map_err(|error| {
        Error::msg(format!(
            "failed to check who else uses the network {network}: {}",
            error.unprefixed()
        ))
    })
}

impl<'a> Shared<'a> {
    pub async fn find(session: &Session<'_>, model: &'a Model) -> Result<Self> {
        let networks = model.shared_networks();
        let statuses =
            try_join_all(networks.iter().map(|network| status(session, &network.name))).await?;
        Ok(Shared(networks.into_iter().zip(statuses).collect()))
    }

    pub fn restrictions(&self) -> BTreeMap<String, Restrictions> {
        self.0.iter().map(|(network, status)| (network.name.clone(), status.restrictions)).collect()
    }

    pub fn check(&self, session: &Session<'_>) -> Result<()> {
        let problems = self
            .0
            .iter()
            .filter_map(|(network, status)| problem(&session.namespace, network, status));
        Error::collect(problems.map(Error::msg).collect())
    }
}

fn problem(namespace: &str, network: &Network, status: &NetworkStatus) -> Option<String> {
    let name = &network.name;
    if let Some(owner) = &status.rejected_by {
        return Some(Claim::network(name).rejection(owner, namespace));
    }
    if network.external {
        let create = command(namespace, "docker network create {}", &[name]);
        return (!status.exists)
            .then(|| format!("network {name} declared as external, but could not be found; create it with `{create}`"));
    }
    let unexpected_tenant = status.unexpected_tenant.as_ref()?;
    Some(format!(
        "the namespace {unexpected_tenant} already uses the network {name}; choose another name, or set `external: true` to join it"
    ))
}
