//! The role bindings that name a user, also those that `user create` has not made.

use rkube_api::kinds::{CLUSTER_ROLE_BINDING, Kind, ROLE_BINDING};
use rkube_api::object::{list, name, namespace, text};
use rkube_cli::client::Http;
use rkube_cli::error::Result;
use rkube_wire::users::{LABEL, is_subject};
use serde_json::{Value, json};

pub struct Binding {
    kind: Kind,
    pub object: Value,
}

impl Binding {
    pub fn names(&self, user: &str) -> bool {
        list(&self.object["subjects"]).iter().any(|subject| is_subject(subject, user))
    }

    /// Whether `user create` has made it.
    pub fn is_of(&self, user: &str) -> bool {
        self.object["metadata"]["labels"][LABEL] == user
    }

    /// Such as `edit in shop`.
    pub fn role(&self) -> String {
        role_text(text(&self.object["roleRef"]["name"]), namespace(&self.object))
    }

    /// Removes a user, and the binding with its last subject.
    pub async fn remove(mut self, http: &Http, user: &str) -> Result<()> {
        let path = self.kind.path(namespace(&self.object), name(&self.object));
        let others =
            list(&self.object["subjects"]).iter().filter(|subject| !is_subject(subject, user));
        let others = Vec::from_iter(others.cloned());
        if others.is_empty() {
            let preconditions =
                json!({"resourceVersion": self.object["metadata"]["resourceVersion"]});
            return http.delete(&path, &json!({"preconditions": preconditions})).await.map(drop);
        }
        self.object["subjects"] = others.into();
        http.put(&path, &self.object).await.map(drop)
    }
}

pub fn role_text(role: &str, namespace: &str) -> String {
    format!("{role} in {}", if namespace.is_empty() { "all namespaces" } else { namespace })
}

pub async fn all_bindings(http: &Http) -> Result<Vec<Binding>> {
    let mut all = Vec::new();
    for kind in [CLUSTER_ROLE_BINDING, ROLE_BINDING] {
        let items = kind.items(http.get(&kind.collection("")).await?);
        all.extend(items.into_iter().map(|object| Binding { kind, object }));
    }
    Ok(all)
}

pub async fn bindings_of(http: &Http, user: &str) -> Result<Vec<Binding>> {
    let mut bindings = all_bindings(http).await?;
    bindings.retain(|binding| binding.names(user));
    Ok(bindings)
}

/// Removes a user from all bindings. Returns whether there was one.
pub async fn unbind(http: &Http, user: &str) -> Result<bool> {
    let bindings = bindings_of(http, user).await?;
    let was_bound = !bindings.is_empty();
    for binding in bindings {
        binding.remove(http, user).await?;
    }
    Ok(was_bound)
}
