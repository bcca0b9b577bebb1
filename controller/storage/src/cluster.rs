//! The clients that operations use, and the user to whom they report.

use crate::member::Member;
use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use kube::api::{Api, Patch, PatchParams};
use rkube_runtime::list_watch::{Event, ListWatch};
use rkube_runtime::{EventType, Recorder};
use rkube_streaming::link::{Frame, Sender};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::error::Elapsed;

#[derive(Clone)]
pub struct Cluster {
    pub(crate) client: kube::Client,
    pub(crate) member: Arc<dyn Member>,
    events: Recorder,
    /// `None` for the leader's own operations.
    user: Option<User>,
}

#[derive(Clone)]
pub(crate) struct User {
    pub name: String,
    pub is_administrator: bool,
    pub link: Sender,
}

/// Identifies a claim, and no later one of the same name.
#[derive(Clone, Copy)]
pub struct ClaimId<'a> {
    pub namespace: &'a str,
    pub name: &'a str,
    pub uid: &'a str,
}

impl<'a> ClaimId<'a> {
    pub fn of(claim: &'a PersistentVolumeClaim) -> Self {
        let metadata = &claim.metadata;
        ClaimId {
            namespace: metadata.namespace.as_deref().unwrap_or_default(),
            name: metadata.name.as_deref().unwrap_or_default(),
            uid: metadata.uid.as_deref().unwrap_or_default(),
        }
    }

    /// `None` if the volume is not bound to a claim.
    pub fn bound_to(volume: &'a PersistentVolume) -> Option<Self> {
        let reference = volume.spec.as_ref()?.claim_ref.as_ref()?;
        Some(ClaimId {
            namespace: reference.namespace.as_deref()?,
            name: reference.name.as_deref()?,
            uid: reference.uid.as_deref()?,
        })
    }
}

impl Cluster {
    pub fn new(client: kube::Client, member: Arc<dyn Member>) -> Self {
        let events = Recorder::alone(client.clone(), "rkube-volumes", "");
        Cluster { client, member, events, user: None }
    }

    pub(crate) fn id(&self) -> String {
        self.member.cluster_id()
    }

    pub(crate) fn for_user(self, user: User) -> Self {
        Cluster { user: Some(user), ..self }
    }

    pub(crate) fn has_user(&self) -> bool {
        self.user.is_some()
    }

    pub(crate) fn user_name(&self) -> Option<&str> {
        self.user.as_ref().map(|user| user.name.as_str())
    }

    pub(crate) fn is_administrator(&self) -> bool {
        self.user.as_ref().is_some_and(|user| user.is_administrator)
    }

    /// Whether the user has closed the connection.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.user.as_ref().is_some_and(|user| user.link.closed.is_cancelled())
    }

    /// Returns when the user has closed the connection.
    pub(crate) async fn cancelled(&self) {
        match &self.user {
            Some(user) => user.link.closed.cancelled().await,
            None => std::future::pending().await,
        }
    }

    /// Sends a frame to the user, if there is one.
    pub(crate) async fn report(&self, frame: Frame) -> Result<()> {
        match &self.user {
            Some(user) => user.link.send(frame).await,
            None => Ok(()),
        }
    }

    pub(crate) async fn progress(&self, step: impl Into<String>) -> Result<()> {
        self.report(Frame::Progress(step.into())).await
    }

    pub(crate) async fn warn(&self, text: String) -> Result<()> {
        self.report(Frame::Warning(text)).await
    }

    pub(crate) fn event(
        &self,
        claim: &PersistentVolumeClaim,
        kind: EventType,
        reason: &str,
        message: &str,
    ) {
        let message = match &self.user {
            Some(user) => format!("{message} (requested by {})", user.name),
            None => message.to_owned(),
        };
        self.events.event(claim, kind, reason, &message);
    }

    pub(crate) fn volumes(&self) -> Api<PersistentVolume> {
        Api::all(self.client.clone())
    }

    pub(crate) fn claims(&self, namespace: &str) -> Api<PersistentVolumeClaim> {
        Api::namespaced(self.client.clone(), namespace)
    }

    pub(crate) fn pods(&self, namespace: &str) -> Api<Pod> {
        Api::namespaced(self.client.clone(), namespace)
    }

    /// Sets an annotation to the value that `value` computes from the latest version of a claim, if that still exists.
    /// Null removes the annotation.
    pub(crate) async fn annotate<V: Into<Value>>(
        &self,
        id: ClaimId<'_>,
        key: &str,
        value: impl Fn(&PersistentVolumeClaim) -> V,
    ) -> Result<()> {
        let patch = |claim: &PersistentVolumeClaim| {
            let is_same_claim = ClaimId::of(claim).uid == id.uid;
            if !is_same_claim {
                return Ok(None);
            }
            let value: Value = value(claim).into();
            Ok(Some(json!({"metadata": {"annotations": {key: value}}})))
        };
        update(&self.claims(id.namespace), id.name, patch).await?;
        Ok(())
    }
}

#[derive(PartialEq)]
pub enum Update {
    Applied,
    /// There was no patch.
    Skipped,
    /// The object does not exist.
    Missing,
}

/// Applies the merge patch that `change` computes from an object's latest version.
pub async fn update<K>(
    api: &Api<K>,
    name: &str,
    change: impl Fn(&K) -> Result<Option<Value>>,
) -> Result<Update>
where
    K: kube::Resource + Clone + DeserializeOwned + Debug,
{
    loop {
        let Some(object) = api.get_opt(name).await? else { return Ok(Update::Missing) };
        let Some(mut patch) = change(&object)? else { return Ok(Update::Skipped) };
        patch["metadata"]["resourceVersion"] = object.resource_version().into();
        match api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Ok(_) => return Ok(Update::Applied),
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Waits while an object exists and satisfies a condition.
pub async fn wait_while<K>(
    api: Api<K>,
    name: &str,
    limit: Duration,
    holds: impl Fn(&K) -> bool,
) -> Result<(), Elapsed>
where
    K: kube::Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let mut watch = ListWatch::new(api).fields(&format!("metadata.name={name}"));
    let deadline = tokio::time::Instant::now() + limit;
    loop {
        match tokio::time::timeout_at(deadline, watch.next()).await? {
            Event::Listed { items, .. } if !items.iter().any(&holds) => return Ok(()),
            Event::Applied(object) if !holds(&object) => return Ok(()),
            Event::Deleted(_) => return Ok(()),
            _ => {}
        }
    }
}

/// For a request with a precondition: an object that was deleted or replaced meanwhile is no error.
pub fn unless_outdated<T>(result: kube::Result<T>) -> kube::Result<()> {
    match result {
        Ok(_) => Ok(()),
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Parses the `resourceVersion` of a response.
pub fn parse_revision(text: Option<String>) -> Result<u64> {
    Ok(text.context("the response has no resourceVersion")?.parse()?)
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
