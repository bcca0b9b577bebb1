//! The legacy token controller: fills Secrets of type `kubernetes.io/service-account-token` with a token that does not
//! expire, refills them when the keys change, and deletes them with their ServiceAccount.

use crate::{
    claim::{if_same_version, ignore_not_found, this_object},
    context::Context,
};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use kube::api::{DeleteParams, Patch};
use rkube_api::authority::{Account, Authority};
use rkube_api::object::typed::find_annotation;
use rkube_runtime::{
    ActError, Change, ClientError, Controller, ObjectKey, Plan, Reconcile, Store, WorkQueue,
};
use serde_json::{Map, Value, json};
use std::sync::Arc;

/// The type of service account token Secrets.
const TYPE: &str = "kubernetes.io/service-account-token";
const ACCOUNT_NAME_ANNOTATION: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID_ANNOTATION: &str = "kubernetes.io/service-account.uid";
/// The data keys of a token Secret.
const DATA_KEYS: [&str; 3] = ["token", "ca.crt", "namespace"];

/// A token Secret and the uid of its ServiceAccount, if that exists.
#[derive(Clone, Debug)]
pub struct View {
    pub secret: Arc<Secret>,
    /// The ServiceAccount's uid.
    pub account: Option<String>,
    /// Whether its token or CA certificate comes from retired keys.
    pub is_outdated: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Delete the Secret: its ServiceAccount is gone or has been recreated.
    Delete,
    /// Fill in missing or outdated entries; holds the ServiceAccount's uid.
    Fill(String),
}

#[derive(Clone, Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, _now: Timestamp) -> Plan<Action> {
        let known = find_annotation(&view.secret.metadata, ACCOUNT_UID_ANNOTATION).unwrap_or("");
        let uid = view.account.as_ref().filter(|uid| known.is_empty() || **uid == known);
        let Some(uid) = uid else { return Plan::of(vec![Action::Delete]) };
        let data = view.secret.data.as_ref();
        let is_full = DATA_KEYS.iter().all(|key| data.is_some_and(|data| data.contains_key(*key)));
        if is_full && !view.is_outdated && known == uid {
            Plan::none()
        } else {
            Plan::of(vec![Action::Fill(uid.clone())])
        }
    }
}

struct Tokens {
    ctx: Context,
    keys: Arc<dyn Authority>,
    secrets: Store<Secret>,
    accounts: Store<ServiceAccount>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context, keys: Arc<dyn Authority>) {
    let queue = WorkQueue::new("serviceaccount-token-controller", &ctx.metrics);
    let secrets = ctx.caches.selected::<Secret>(&format!("type={TYPE}"));
    let accounts = ctx.caches.store::<ServiceAccount>();
    secrets.wait_synced().await;
    accounts.wait_synced().await;
    queue.feed(&secrets, |change: &Change<Secret>| vec![change.key.clone()]);
    let all = secrets.clone();
    queue.feed(&accounts, move |change: &Change<ServiceAccount>| {
        let of_account = |secret: &Arc<Secret>| {
            find_annotation(&secret.metadata, ACCOUNT_NAME_ANNOTATION)
                == Some(change.key.name.as_str())
        };
        let own = all.in_namespace(&change.key.namespace).into_iter().filter(of_account);
        own.map(|secret| ObjectKey::of(&secret.metadata)).collect()
    });
    let controller = Tokens { ctx: ctx.clone(), keys, secrets, accounts };
    ctx.run(controller, queue, 1).await;
}

impl Tokens {
    /// Checks with a live read whether the Secret's ServiceAccount exists.
    async fn has_account(&self, key: &ObjectKey, secret: &Secret) -> Result<bool, ClientError> {
        let name = find_annotation(&secret.metadata, ACCOUNT_NAME_ANNOTATION).unwrap_or("");
        let known = find_annotation(&secret.metadata, ACCOUNT_UID_ANNOTATION).unwrap_or("");
        let account = ObjectKey::new(key.namespace.clone(), name);
        let found = self.ctx.client.get_live::<ServiceAccount>(&account).await?;
        let uid = found.and_then(|account| account.metadata.uid);
        Ok(uid.is_some_and(|uid| known.is_empty() || known == uid))
    }

    fn is_outdated(&self, secret: &Secret, entry: &str) -> bool {
        let Some(held) = secret.data.as_ref().and_then(|data| data.get(entry)) else {
            return false;
        };
        let held = String::from_utf8_lossy(&held.0);
        match entry {
            // A token that is not a JWT was set by the user.
            "token" => held.starts_with("eyJ") && !self.keys.is_current(&held),
            "ca.crt" => held != self.keys.certificate(),
            _ => false,
        }
    }

    fn filled(
        &self,
        key: &ObjectKey,
        secret: &Secret,
        uid: &str,
    ) -> Result<Patch<Value>, ActError> {
        let account = Account {
            namespace: key.namespace.clone(),
            name: find_annotation(&secret.metadata, ACCOUNT_NAME_ANNOTATION)
                .unwrap_or("")
                .to_owned(),
            uid: uid.to_owned(),
        };
        let wanted =
            [self.keys.token(&account, &key.name)?, self.keys.certificate(), key.namespace.clone()];
        let there = |name: &str| secret.data.as_ref().is_some_and(|data| data.contains_key(name));
        let missing = DATA_KEYS
            .into_iter()
            .zip(wanted)
            .filter(|(name, _)| !there(name) || self.is_outdated(secret, name));
        let data: Map<String, Value> = missing
            .map(|(name, text)| (name.to_owned(), json!(ByteString(text.into_bytes()))))
            .collect();
        let patch =
            json!({"metadata": {"annotations": {ACCOUNT_UID_ANNOTATION: uid}}, "data": data});
        Ok(if_same_version(&secret.metadata, patch))
    }
}

#[async_trait]
impl Controller for Tokens {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "serviceaccount-token-controller"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        let secret = self.secrets.get(key)?;
        let name = find_annotation(&secret.metadata, ACCOUNT_NAME_ANNOTATION).unwrap_or("");
        let account = self.accounts.named(&key.namespace, name);
        let account = account.and_then(|account| account.metadata.uid.clone());
        let is_outdated = DATA_KEYS.iter().any(|name| self.is_outdated(&secret, name));
        Some(View { secret, account, is_outdated })
    }

    async fn act(&self, key: &ObjectKey, view: &View, action: Action) -> Result<(), ActError> {
        let client = &self.ctx.client;
        match action {
            // The ServiceAccount cache may lag behind the Secret cache.
            Action::Delete if self.has_account(key, &view.secret).await? => {}
            Action::Delete => {
                let seen = this_object(&view.secret.metadata);
                let params = DeleteParams::default().preconditions(seen);
                ignore_not_found(client.delete::<Secret>(key, &params).await)?;
            }
            Action::Fill(uid) => {
                let patch = self.filled(key, &view.secret, &uid)?;
                ignore_not_found(client.patch::<Secret>(key, patch).await)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    #[test]
    fn token_secrets_are_populated_or_deleted_with_their_service_account() {
        let actions = |uid: Option<&str>, entries: &[&str], account: Option<&str>| {
            let data: Map<String, Value> =
                entries.iter().map(|name| ((*name).to_owned(), "eA==".into())).collect();
            let mut secret =
                json!({"metadata": {"annotations": {ACCOUNT_NAME_ANNOTATION: "a"}}, "data": data});
            if let Some(uid) = uid {
                secret["metadata"]["annotations"][ACCOUNT_UID_ANNOTATION] = uid.into();
            }
            let secret = Arc::new(serde_json::from_value(secret).unwrap());
            let view = View { secret, account: account.map(str::to_owned), is_outdated: false };
            Reconciler.reconcile(&view, at(0)).actions
        };
        assert_eq!(actions(None, &[], None), [Action::Delete]);
        assert_eq!(actions(None, &[], Some("u")), [Action::Fill("u".into())]);
        assert_eq!(actions(Some("u"), &DATA_KEYS, Some("u")), []);
        assert_eq!(actions(Some("u"), &["token"], Some("u")), [Action::Fill("u".into())]);
        assert_eq!(actions(Some("u"), &DATA_KEYS, Some("other")), [Action::Delete]);
    }
}
