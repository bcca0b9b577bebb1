//! Decides whether a cluster may write to a backup location.
//!
//! # Guarantees
//!
//! - A cluster starts to write only to a location that has no backups, or some of [its own](super::identity).
//! - A location that cannot be listed is not taken to be empty.
//! - Earlier releases let several clusters share a location. Among those, only a cluster that was created after a backup
//!   of another one is rejected, because only then is it known not to be the first owner.
//! - A rehearsal writes to no location.
//!
//! # Assumptions
//!
//! - A location with volumes or images also has a backup of the objects.
//! - Two clusters do not write their first backups at the same moment. If they do, both continue, and a restore does not
//!   choose between them.

use super::archive::Passphrase;
use super::identity::{self, Identified, Identifier};
use super::location::Location;
use super::name::Name;
use anyhow::{Context, Result};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use kube::{Api, Client};
use rkube_api::object::{list, text};
use rkube_wire::rehearsal;
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

const MIN_RETRY_DELAY: Duration = Duration::from_millis(200);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

/// Why a cluster must not write to a location.
#[derive(Debug, PartialEq, thiserror::Error)]
enum Rejection {
    #[error(
        "{location} has the backups of another cluster, such as {example}, and this cluster is {own}; use another \
         directory or prefix. To recover that cluster instead, run `rkubectl cluster restore {location} MACHINE... \
         --passphrase-file FILE` or `rkube backup restore`"
    )]
    Foreign { location: String, example: Name, own: String },
    #[error("this cluster is a rehearsal, which creates no backups")]
    Rehearsal,
}

/// The running cluster.
struct Writer {
    cluster: String,
    /// That of the original, for a restored cluster.
    created: Timestamp,
}

impl Writer {
    async fn read(client: &Client) -> Result<Self> {
        let namespace = Api::<Namespace>::all(client.clone()).get(identity::NAMESPACE).await;
        let metadata = namespace.context("failed to identify the cluster")?.metadata;
        let uid = metadata.uid.context("the namespace kube-system has no UID")?;
        let created =
            metadata.creation_timestamp.context("the namespace kube-system has no age")?;
        Ok(Writer { cluster: identity::cluster_name(&uid), created: created.0 })
    }

    /// A backup that shows that the location belongs to another cluster. `members` has the IDs of this one's members, whose
    /// backups may have an earlier passphrase.
    fn find_foreign<'a>(&self, backups: &'a [Identified], members: &[&str]) -> Option<&'a Name> {
        let is_own = |backup: &&Identified| {
            backup.cluster.as_ref() == Some(&self.cluster)
                || members.contains(&backup.name.creator.as_str())
        };
        let has_own = backups.iter().any(|backup| is_own(&backup));
        let foreign = backups.iter().filter(|backup| !is_own(backup));
        foreign.map(|backup| &backup.name).rfind(|name| !has_own || name.created < self.created)
    }
}

/// A location, and whether this cluster may write to it.
pub struct Ownership {
    pub(super) location: Location,
    identifier: Identifier,
    /// The result of the last check that has reached one.
    may_write: watch::Sender<bool>,
}

impl Ownership {
    pub(super) fn new(location: Location, passphrase: Arc<Passphrase>) -> Self {
        let identifier = Identifier::new(passphrase);
        Ownership { location, identifier, may_write: watch::Sender::new(false) }
    }

    /// Fails unless the cluster may write. Returns the cluster's name, and the backups in the location.
    pub(super) async fn check(&self, client: &Client) -> Result<(String, Vec<Name>)> {
        let result = self.examine(client).await;
        let may_write = match &result {
            Ok(_) => true,
            Err(error) if error.is::<Rejection>() => false,
            Err(_) => return result,
        };
        self.may_write.send_if_modified(|last| std::mem::replace(last, may_write) != may_write);
        result
    }

    /// Waits until it is known whether the cluster may write. The receiver also gets the results of later checks, which the
    /// schedule makes before each backup.
    pub async fn follow(&self, client: &Client) -> watch::Receiver<bool> {
        let start = Instant::now();
        loop {
            match self.check(client).await {
                Err(error) if !error.is::<Rejection>() => {
                    tracing::debug!("failed to check the backup location, will retry: {error:#}")
                }
                _ => return self.may_write.subscribe(),
            }
            let delay = start.elapsed() / 10;
            tokio::time::sleep(delay.clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY)).await;
        }
    }

    async fn examine(&self, client: &Client) -> Result<(String, Vec<Name>)> {
        let writer = Writer::read(client).await?;
        let (namespace, marker) = rehearsal::CONFIG_MAP;
        let maps = Api::<ConfigMap>::namespaced(client.clone(), namespace);
        if maps.get_opt(marker).await?.is_some() {
            return Err(Rejection::Rehearsal.into());
        }
        let names = self.location.backups().await?;
        // A name has the cluster only if that cluster has passed this check.
        let has_passed = names.iter().any(|name| name.cluster.as_ref() == Some(&writer.cluster));
        if has_passed || names.is_empty() {
            return Ok((writer.cluster, names));
        }
        let request = http::Request::get("/apis/rkube.dev/v1/members").body(Vec::new())?;
        let members: Value = client.request(request).await.context("failed to list the members")?;
        let members = list(&members["items"]).iter().map(|member| text(&member["spec"]["id"]));
        let members = Vec::from_iter(members);
        let backups = self.identifier.identify(&self.location, names.clone()).await?;
        match writer.find_foreign(&backups, &members) {
            None => Ok((writer.cluster, names)),
            Some(example) => Err(Rejection::Foreign {
                location: self.location.to_string(),
                example: example.clone(),
                own: writer.cluster,
            }
            .into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_owner_or_a_possible_one_may_write() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let writer = Writer { cluster: "own".into(), created: at(10) };
        let backup = |second, cluster: Option<&str>, creator: &str| Identified {
            name: Name { created: at(second), cluster: None, creator: creator.into() },
            cluster: cluster.map(Into::into),
        };
        let own = backup(20, Some("own"), "former");
        for (case, backups, rejecting_second) in [
            ("restored from it", vec![own.clone()], None),
            ("an earlier passphrase", vec![backup(20, None, "member")], None),
            ("a later intruder", vec![own.clone(), backup(30, Some("other"), "x")], None),
            ("pruned since", vec![backup(15, Some("other"), "manual"), own.clone()], None),
            ("another cluster", vec![backup(30, Some("other"), "x")], Some(30)),
            ("another passphrase", vec![backup(30, None, "x")], Some(30)),
            ("the intruder", vec![backup(5, Some("other"), "x"), own.clone()], Some(5)),
        ] {
            let found = writer.find_foreign(&backups, &["member"]);
            assert_eq!(found.map(|name| name.created.as_second()), rejecting_second, "{case}");
        }
    }
}
