//! Admission of the claims to hosts and shared networks. [`rkube_api::extensions::ownership`] has the guarantees.
//!
//! The write follows the check, and the store applies it only if the check still holds:
//!
//! - A claim that another object of the namespace already makes requires that object to be unchanged.
//! - Any other claim goes through [`intents`].
//! - An exempt request has no precondition, because it would also be admitted after every concurrent one.

mod holders;
mod intents;
mod sources;

pub use holders::network_status;
pub use intents::INTENTS;
pub(super) use sources::Source;

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::{Plugin, PluginFuture};
use super::pod_security::is_confined;
use crate::authz::{self, Authorizer};
use crate::identity::Identity;
use holders::{Holder, Holders};
use intents::Intent;
use rkube_api::ApiError;
use rkube_api::extensions::ownership::Claim;
use rkube_api::object::list;
use rkube_store::{Key, Precondition, Scope, View};
use serde_json::Value;
use std::collections::BTreeMap;

pub struct NameOwnership;

impl Plugin for NameOwnership {
    fn name(&self) -> &'static str {
        "NameOwnership"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        matches!(a.operation, Operation::Create | Operation::Update)
            && Source::of_request(a).is_some()
    }

    fn validate<'a>(
        &'a self,
        context: &'a PluginContext,
        a: &'a Attributes<'_>,
    ) -> PluginFuture<'a> {
        Box::pin(async move {
            let Some(source) = Source::of_request(a) else { return Ok(()) };
            if source == Source::Aliases {
                admit(context, a, Source::ExclusivePort).await?;
            }
            admit(context, a, source).await
        })
    }
}

async fn admit(
    context: &PluginContext,
    a: &Attributes<'_>,
    source: Source,
) -> Result<(), ApiError> {
    let view = context.storage.view();
    let mut claims = source.claims(&view, &a.object);
    if !claims.is_empty() && a.operation == Operation::Update {
        let old = source.claims(&view, a.old);
        let moves = a.object["spec"]["parentRefs"] != a.old["spec"]["parentRefs"];
        claims.retain(|claim| moves || !old.contains(claim));
    }
    if claims.is_empty() {
        return Ok(());
    }
    let request = Request { authorizer: &context.authorizer, a, source };
    if request.is_exempt(&view) {
        return request.warn_about_tenants(&view, &claims);
    }
    // A member that lags must not take a name for free.
    let view = context.storage.fresh_view().await?;
    let basis = request.check(&view, &claims)?;
    // An exclusive port makes its namespace no holder, so a concurrent claim would also be admitted after it.
    if a.dry_run || source == Source::ExclusivePort {
        return Ok(());
    }
    let unchanged =
        basis.holders.into_iter().map(|(key, revision)| Precondition::RevisionIs(key, revision));
    a.guard.lock().preconditions.extend(unchanged);
    if basis.unheld.is_empty() {
        return Ok(());
    }
    let intent = Intent::new(&a.namespace, source, &basis.unheld);
    let (view, of_intent) = intent.announce(&context.storage, a).await?;
    request.check(&view, &basis.unheld)?;
    let mut guard = a.guard.lock();
    guard.preconditions.extend(of_intent.preconditions);
    guard.writes.extend(of_intent.writes);
    Ok(())
}

/// The state on which a successful check depends.
#[derive(Default)]
struct Basis {
    /// The revisions of the namespace's objects that already make some of the claims.
    holders: BTreeMap<Key, u64>,
    /// The other claims.
    unheld: Vec<Claim>,
}

impl Basis {
    fn add_holder(&mut self, holder: &Holder) {
        self.holders.insert(holder.stored.key.clone(), holder.stored.revision);
    }
}

struct Request<'a> {
    authorizer: &'a Authorizer,
    a: &'a Attributes<'a>,
    source: Source,
}

/// The namespace that all parents of a route name.
fn parent_namespace(route: &Value) -> Option<&str> {
    let parents = list(&route["spec"]["parentRefs"]);
    let first = parents.first()?["namespace"].as_str()?;
    parents.iter().all(|parent| parent["namespace"] == first).then_some(first)
}

/// Whether a user may create a resource in a namespace, or in all if it is empty.
pub fn may_create(
    authorizer: &Authorizer,
    identity: &Identity,
    (group, resource): (&str, &str),
    namespace: &str,
) -> bool {
    let access = authz::Attributes {
        is_resource: true,
        verb: "create",
        group,
        resource,
        namespace,
        ..Default::default()
    };
    authorizer.decide(identity, &access).is_ok()
}

impl Request<'_> {
    /// Controllers create pods for others, so the permissions of a pod's creator mean nothing.
    fn may_write(&self, namespace: &str) -> bool {
        let resource = (self.a.kind.group.as_str(), self.a.kind.plural.as_str());
        self.source != Source::Pod
            && may_create(self.authorizer, self.a.identity(), resource, namespace)
    }

    /// A user who can create pods in a namespace that is not confined controls the nodes anyway.
    fn is_exempt(&self, view: &View) -> bool {
        match self.source {
            Source::Pod => !is_confined(view, &self.a.namespace),
            _ => self.may_write(""),
        }
    }

    fn check(&self, view: &View, claims: &[Claim]) -> Result<Basis, ApiError> {
        let namespace = self.a.namespace.as_str();
        // Reading all pods of the namespace for each new one would take quadratic time.
        let mut sources = Source::of_claims(claims);
        sources.retain(|source| !matches!(source, Source::Pod | Source::Aliases));
        let mut own = Holders::read_from(view, &sources, claims, Some(namespace))?;
        own.retain(|holder| !self.is_held_for_another_gateway(holder));
        let is_admission = self.source == Source::Admissions;
        let needs_more_than_holding = is_admission || self.source == Source::ExclusivePort;
        let mut basis = Basis::default();
        let mut new = Vec::new();
        for claim in claims {
            match own.first_of(namespace, claim) {
                Some(holder) if !needs_more_than_holding => basis.add_holder(holder),
                _ => new.push(claim),
            }
        }
        if new.is_empty() {
            return Ok(basis);
        }
        let mut holders = Holders::read(view, claims, None)?;
        holders.retain(|holder| !self.is_held_for_another_gateway(holder));
        for &claim in &new {
            match holders.first_of(namespace, claim) {
                Some(holder) if self.excludes_no_more_than(holder) => basis.add_holder(holder),
                _ => basis.unheld.push(claim.clone()),
            }
        }
        holders
            .retain(|holder| self.source.competes_with(holder.source) && !self.is_parent(holder));
        let may_write = |owner: &str| self.may_write(owner);
        for claim in new {
            if is_admission
                && let Some(owner) = holders.owner(claim)
                && owner != namespace
                && !may_write(owner)
            {
                return Err(self.a.forbidden(format!(
                    "{claim} belongs to the namespace {owner}, which alone can admit others"
                )));
            }
            if let Some(owner) = holders.objector(namespace, claim, may_write) {
                return Err(self.a.forbidden(claim.rejection(owner, namespace)));
            }
        }
        Ok(basis)
    }

    /// Whether a holder of the same name competes with all that the request would. An alias tolerates other aliases.
    fn excludes_no_more_than(&self, holder: &Holder) -> bool {
        holder.source != Source::Aliases || self.source == Source::Aliases
    }

    /// Whether a holder is a Gateway of the namespace to which a route attaches. Its `allowedRoutes` are its consent.
    fn is_parent(&self, holder: &Holder) -> bool {
        holder.source.is_gateway() && parent_namespace(&self.a.object) == Some(&holder.namespace)
    }

    /// A route that has a host through another namespace's Gateway gives its namespace no right to use it elsewhere.
    fn is_held_for_another_gateway(&self, holder: &Holder) -> bool {
        let parent = parent_namespace(&holder.object).filter(|parent| *parent != holder.namespace);
        holder.namespace == self.a.namespace
            && parent.is_some()
            && parent != parent_namespace(&self.a.object)
    }

    /// Tells a user who needs no consent that a tenant already gets requests for a host.
    fn warn_about_tenants(&self, view: &View, claims: &[Claim]) -> Result<(), ApiError> {
        if self.source == Source::Admissions || !matches!(claims[0], Claim::Host(_)) {
            return Ok(());
        }
        let scope = Scope::all("namespaces");
        let namespaces = view.range(&scope, None).map(|object| object.key.name.to_string());
        for tenant in namespaces.filter(|name| *name != self.a.namespace && is_confined(view, name))
        {
            let holders = Holders::read(view, claims, Some(&tenant))?;
            let shared = claims.iter().filter(|claim| holders.includes(&tenant, claim));
            self.a.cx.warn(shared.map(|claim| {
                format!(
                    "the namespace {tenant} also routes {claim}, and gets its visitors' cookies"
                )
            }));
        }
        Ok(())
    }
}
