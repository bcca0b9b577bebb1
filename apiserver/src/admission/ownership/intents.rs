//! Orders the concurrent requests in which namespaces begin to hold overlapping names.
//!
//! A precondition cannot state that no other namespace holds a name. So a request first stores an [`Intent`], and then
//! checks its claims in a view that includes the intent. The command that writes the object requires and deletes that
//! intent, and those of its rivals in the view.
//!
//! # Guarantees
//!
//! - If two rivals both write their objects, one has checked its claims against the other's object. The view of the
//!   request with the later intent has either that object or the earlier intent. In the second case, both commands require
//!   and delete the earlier intent, so only one is applied.
//! - An intent reserves nothing. A request that is slow, rejected or abandoned delays no other.

use super::Source;
use crate::admission::attributes::{Attributes, Guard};
use crate::ids;
use crate::storage::Storage;
use rkube_api::ApiError;
use rkube_api::extensions::ownership::Claim;
use rkube_store::{Header, Key, NewObject, Precondition, Scope, View, Write};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The store resource of intents. No API serves it.
pub const INTENTS: &str = "rkube/claim-intents-1";
/// The lifetime of an intent whose request writes nothing. A request that outlasts its intent is retried.
const TTL_SECONDS: i64 = 120;

/// The names that a namespace is about to hold.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Intent {
    namespace: String,
    /// The [keys](Claim::key) of the claims.
    claims: Vec<String>,
    /// Whether the claims are those of [`Source::Aliases`], which do not compete with each other.
    are_aliases: bool,
}

impl Intent {
    pub fn new(namespace: &str, source: Source, claims: &[Claim]) -> Self {
        Intent {
            namespace: namespace.into(),
            claims: claims.iter().map(Claim::key).collect(),
            are_aliases: source == Source::Aliases,
        }
    }

    /// Stores the intent. Returns the view in which to check its claims, and the guard for the write of the object.
    pub async fn announce(
        &self,
        storage: &Storage,
        a: &Attributes<'_>,
    ) -> Result<(View, Guard), ApiError> {
        let key = Key::new(INTENTS, "", &ids::uuid());
        let mut value = json!(self);
        value["metadata"] = json!({"name": &*key.name});
        let expires_at = Some(a.cx.now.as_second() + TTL_SECONDS);
        let header = Header { expires_at, ..Header::default() };
        let object = NewObject::encode(&value, header).map_err(ApiError::internal)?;
        storage.propose(a.cx.origin(), Vec::new(), vec![Write::Put(key.clone(), object)]).await?;
        // A proposal returns after this member has applied it.
        let view = storage.view();
        let intents = self.rivals(&view)?.into_iter().chain([key]);
        let (preconditions, writes) =
            intents.map(|key| (Precondition::Live(key.clone()), Write::Delete(key))).unzip();
        Ok((view, Guard { preconditions, writes }))
    }

    /// The keys of the other namespaces' intents that compete for an overlapping name.
    fn rivals(&self, view: &View) -> Result<Vec<Key>, ApiError> {
        let claims = Vec::from_iter(self.claims());
        let mut rivals = Vec::new();
        for stored in view.range(&Scope::all(INTENTS), None) {
            let other: Intent =
                serde_json::from_slice(&stored.json()).map_err(ApiError::internal)?;
            let are_both_aliases = self.are_aliases && other.are_aliases;
            let competes = other.namespace != self.namespace && !are_both_aliases;
            if competes && other.claims().any(|name| claims.iter().any(|own| own.overlaps(&name))) {
                rivals.push(stored.key.clone());
            }
        }
        Ok(rivals)
    }

    fn claims(&self) -> impl Iterator<Item = Claim> {
        self.claims.iter().filter_map(|key| Claim::of_key(key))
    }
}
