//! Finds the namespaces that hold a name, and its owner among them.

use super::Source;
use crate::admission::pod_security::is_confined;
use rkube_api::ApiError;
use rkube_api::extensions::compose::PROJECT;
use rkube_api::extensions::ownership::{
    Claim, HOST_BINDING, INTERNAL_PREFIX, NetworkStatus, Restrictions, STORED_NETWORK_KEY, admitted,
};
use rkube_api::object::{annotation, name, text};
use rkube_store::{Object, Scope, View};
use serde_json::Value;
use std::sync::Arc;

/// An object's claim.
pub struct Holder {
    pub namespace: String,
    pub source: Source,
    claim: Claim,
    pub object: Arc<Value>,
    pub stored: Arc<Object>,
}

/// The holders of some names. The owner of each precedes its other holders.
pub struct Holders(Vec<Holder>);

impl Holders {
    /// The holders of the names that overlap `claims`, in one namespace or in all.
    pub fn read(view: &View, claims: &[Claim], namespace: Option<&str>) -> Result<Self, ApiError> {
        Self::read_from(view, &Source::of_claims(claims), claims, namespace)
    }

    /// The same among some kinds.
    pub fn read_from(
        view: &View,
        sources: &[Source],
        claims: &[Claim],
        namespace: Option<&str>,
    ) -> Result<Self, ApiError> {
        let mut holders = Vec::new();
        for &source in sources {
            let resource = source.resource();
            let scope = namespace
                .map_or_else(|| Scope::all(&resource), |name| Scope::namespace(&resource, name));
            for stored in view.range(&scope, None).filter(|stored| source.may_claim(stored)) {
                let object: Arc<Value> =
                    Arc::new(serde_json::from_slice(&stored.json()).map_err(ApiError::internal)?);
                let held = source.claims(view, &object).into_iter();
                for claim in held.filter(|held| claims.iter().any(|claim| claim.overlaps(held))) {
                    holders.push(Holder {
                        namespace: stored.key.namespace.to_string(),
                        source,
                        claim,
                        object: Arc::clone(&object),
                        stored: Arc::clone(&stored),
                    });
                }
            }
        }
        holders.sort_by_cached_key(|holder| {
            let created = text(&holder.object["metadata"]["creationTimestamp"]).to_owned();
            (holder.source != Source::Admissions, holder.source == Source::Aliases, created)
        });
        Ok(Holders(holders))
    }

    pub fn retain(&mut self, is_kept: impl Fn(&Holder) -> bool) {
        self.0.retain(is_kept);
    }

    /// Whether a namespace holds exactly this name.
    pub fn includes(&self, namespace: &str, claim: &Claim) -> bool {
        self.members().any(|holder| holder.namespace == namespace && holder.claim == *claim)
    }

    /// A namespace's first holder of exactly this name. It is an alias only if the namespace has no other holder.
    pub fn first_of(&self, namespace: &str, claim: &Claim) -> Option<&Holder> {
        self.0.iter().find(|holder| holder.namespace == namespace && holder.claim == *claim)
    }

    fn members(&self) -> impl Iterator<Item = &Holder> {
        self.0.iter().filter(|holder| holder.source != Source::Aliases)
    }

    pub fn owner(&self, claim: &Claim) -> Option<&str> {
        self.0.iter().find(|holder| holder.claim == *claim).map(|holder| holder.namespace.as_str())
    }

    fn has_admitted(&self, owner: &str, namespace: &str, claim: &Claim) -> bool {
        self.0.iter().any(|holder| {
            let is_about = holder.source == Source::Admissions
                && holder.namespace == owner
                && holder.claim.covers(claim);
            is_about
                && admitted(text(&holder.object["data"][holder.claim.key()]))
                    .any(|name| name == namespace)
        })
    }

    /// An owner of an overlapping name whose consent `namespace` lacks.
    pub fn objector(
        &self,
        namespace: &str,
        claim: &Claim,
        may_write: impl Fn(&str) -> bool,
    ) -> Option<&str> {
        let mut names = Vec::from_iter(
            self.0.iter().map(|holder| &holder.claim).filter(|held| held.overlaps(claim)),
        );
        names.sort_unstable();
        names.dedup();
        names.retain(|held| !self.includes(namespace, held));
        // The owner of a host had the consent of the owner of its wildcard.
        if names.contains(&claim) {
            names.retain(|held| claim.covers(held));
        }
        names.into_iter().find_map(|held| {
            // Aliases can be those of a private network, so they give a namespace no right to a shared one.
            let first = self
                .0
                .iter()
                .find(|holder| holder.claim == *held && holder.namespace != namespace)?;
            let owner = first.namespace.as_str();
            let consents = self.has_admitted(owner, namespace, claim) || may_write(owner);
            (!consents).then_some(owner)
        })
    }
}

/// Describes a network to a project. `project` is the value of its label.
///
/// # Errors
/// 500 if a stored object is malformed.
pub fn network_status(
    view: &View,
    network: &str,
    (namespace, project): (&str, &str),
    may_write: impl Fn(&str) -> bool,
) -> Result<NetworkStatus, ApiError> {
    let claim = Claim::network(network);
    let holders = Holders::read(view, std::slice::from_ref(&claim), None)?;
    let mut status = NetworkStatus {
        exists: holders.members().any(|holder| holder.source != Source::Admissions),
        rejected_by: holders.objector(namespace, &claim, may_write).map(Into::into),
        ..NetworkStatus::default()
    };
    if holders.objector(namespace, &claim, |_| false).is_some() {
        let mut others =
            holders.0.iter().map(|holder| &holder.namespace).filter(|other| *other != namespace);
        status.unexpected_tenant = others.find(|other| is_confined(view, other)).cloned();
    }
    let Restrictions { internal, host_binding } = &mut status.restrictions;
    for Holder { object, source, namespace: within, .. } in holders.members() {
        if within == namespace && object["metadata"]["labels"][PROJECT] == project {
            continue;
        }
        if *source == Source::StoredNetwork {
            let entry: Value = serde_json::from_str(text(&object["data"][STORED_NETWORK_KEY]))
                .map_err(ApiError::internal)?;
            *internal |= entry["internal"] == true;
        } else if *source == Source::Policy {
            *internal |= name(object).starts_with(INTERNAL_PREFIX);
            *host_binding = host_binding.or(annotation(object, HOST_BINDING).parse().ok());
        }
    }
    Ok(status)
}
