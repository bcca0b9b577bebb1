//! The clients that operations use, and the user to whom they report.

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt;
use kube::api::{Api, Patch, PatchParams};
use rkube_admin::backup::volumes::Settings;
use rkube_apiserver::{HexId, Kubelets};
use rkube_runtime::{EventType, Recorder};
use rkube_streaming::link::{Frame, Sender};
use serde_json::{Value, json};

#[derive(Clone)]
pub struct Cluster {
    /// The store's cluster ID, which a restore changes.
    pub(crate) id: HexId,
    pub(crate) client: kube::Client,
    pub(crate) kubelets: Kubelets,
    events: Recorder,
    /// `None` for the leader's own operations.
    user: Option<User>,
}

#[derive(Clone)]
struct User {
    name: String,
    is_administrator: bool,
    link: Sender,
}

impl Cluster {
    pub fn new(id: HexId, client: kube::Client, kubelets: Kubelets) -> Self {
        Cluster {
            id,
            events: Recorder::alone(client.clone(), "rkube-volumes", ""),
            client,
            kubelets,
            user: None,
        }
    }

    pub(crate) fn for_user(self, name: String, is_administrator: bool, link: Sender) -> Self {
        Cluster { user: Some(User { name, is_administrator, link }), ..self }
    }

    pub(crate) fn has_user(&self) -> bool {
        self.user.is_some()
    }

    pub(crate) fn is_administrator(&self) -> bool {
        self.user.as_ref().is_some_and(|user| user.is_administrator)
    }

    /// Returns when the user has closed the connection.
    pub(crate) async fn cancelled(&self) {
        match &self.user {
            Some(user) => user.link.closed.cancelled().await,
            None => std::future::pending().await,
        }
    }

    pub(crate) async fn report(&self, frame: Frame) -> Result<()> {
        match &self.user {
            Some(user) => user.link.send(frame).await,
            None => Ok(()),
        }
    }

    pub(crate) fn event(
        &self,
        claim: &PersistentVolumeClaim,
        kind: EventType,
        reason: &str,
        message: &str,
    ) {
        let by = self.user.as_ref().map(|user| format!(" (requested by {})", user.name));
        self.events.event(claim, kind, reason, &format!("{message}{}", by.unwrap_or_default()));
    }

    pub(crate) async fn settings(&self) -> Result<Settings> {
        let disabled = "backups of volumes are not enabled; start a member with --backup-volumes, as docs/volume-backup.md describes";
        Settings::read(&self.client, self.id).await?.context(disabled)
    }

    pub(crate) fn volumes(&self) -> Api<PersistentVolume> {
        Api::all(self.client.clone())
    }

    pub(crate) fn claims(&self, namespace: &str) -> Api<PersistentVolumeClaim> {
        Api::namespaced(self.client.clone(), namespace)
    }

    /// Sets an annotation to the value that `value` computes from the latest version of a claim, if that still exists.
    pub(crate) async fn annotate(
        &self,
        (namespace, name, uid): (&str, &str, &str),
        key: &str,
        value: impl Fn(&PersistentVolumeClaim) -> String,
    ) -> Result<()> {
        update(&self.claims(namespace), name, |claim| {
            let is_same = claim.uid().is_some_and(|own| own == uid);
            Ok(is_same.then(|| json!({"metadata": {"annotations": {key: value(claim)}}})))
        })
        .await
        .map(drop)
    }
}

/// Applies the merge patch that `change` computes from an object's latest version. Returns whether there was one.
pub async fn update<K>(
    api: &Api<K>,
    name: &str,
    change: impl Fn(&K) -> Result<Option<Value>>,
) -> Result<bool>
where
    K: kube::Resource + Clone + serde::de::DeserializeOwned + std::fmt::Debug,
{
    loop {
        let Some(object) = api.get_opt(name).await? else { return Ok(false) };
        let Some(mut patch) = change(&object)? else { return Ok(false) };
        patch["metadata"]["resourceVersion"] = object.resource_version().into();
        match api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            result => return Ok(result.map(|_| true)?),
        }
    }
}

/// An error with its causes, and only the message of an API error.
pub fn describe(error: &anyhow::Error) -> String {
    let mut parts = Vec::new();
    for cause in error.chain() {
        if let Some(kube::Error::Api(status)) = cause.downcast_ref() {
            parts.push(status.message.clone());
            break;
        }
        parts.push(cause.to_string());
    }
    parts.join(": ")
}
