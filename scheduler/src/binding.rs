//! Sends a Binding and determines its outcome.
//!
//! The response is success, a rejection, or inconclusive: a timeout, a broken connection, a 5xx. In the last case the
//! pod may already be bound, or may be bound later. Over a network the request can sit in a socket or in a running
//! handler. In the API server's own process, a request that is dropped, times out or panics takes its handler with it,
//! but not a command already proposed to the store; that is applied after everything ahead of it in the store's queue,
//! and a read does not wait for that queue. So a live read can prove that a pod is bound, but not that it stays
//! unbound. No precondition helps: the uid only distinguishes pods of the same name; a Binding's `resourceVersion` is a
//! precondition upstream (rkube's API server ignores it), but fences an older request only once the pod has changed.
//!
//! Therefore a binding whose response was lost is resent with backoff, to the same node, and the pod stays assumed
//! there. The first copy to be applied wins, the others are conflicts, and all of them put the pod where its resources
//! are reserved. This ends when
//! - a response or a live read shows the pod bound;
//! - the pod is deleted, recreated or terminating, so that no copy can bind it any more;
//! - a copy is rejected: all copies are equal, so a late one is rejected too. Known gap: the permission or policy that
//!   caused the rejection changes while an old copy is in flight;
//! - the node is no longer feasible (deleted, cordoned, tainted): the pod is rescheduled, so that it does not end up on
//!   an unsuitable node. A late copy makes the new binding a conflict, which a live read resolves. Known gap: another
//!   pod that fits the node takes the freed resources first;
//! - the scheduler exits: the next one does not know about copies in flight. In the API server's process both exit
//!   together, and the log is applied before any list is served. Known gap: a scheduler that restarts alone while an
//!   old copy is in flight, in the store's queue or, over a network, for as long as the network and the API server (a
//!   minute) allow.

use crate::pod::PodInfo;
use kube::Api;
use kube::api::PostParams;
use rkube_runtime::backoff::RECONNECT;
use rkube_runtime::{Client, ClientError, Pod, is_terminal};
use serde::de::IgnoredAny;
use serde_json::json;
use std::sync::Arc;

/// A binding in progress.
#[derive(Clone, Debug)]
pub(crate) struct Attempt {
    pub pod: Arc<PodInfo>,
    /// The node on which the pod is assumed.
    pub node: Arc<str>,
    /// The response to this request or to an earlier copy was lost, so a copy may be applied later.
    pub lost: bool,
    /// How many live reads have failed since the request.
    pub failed_reads: u32,
}

impl Attempt {
    /// An attempt that has not been sent yet; `lost` if the response to an earlier copy was lost.
    pub fn new(pod: Arc<PodInfo>, node: Arc<str>, lost: bool) -> Self {
        Attempt { pod, node, lost, failed_reads: 0 }
    }
}

/// The meaning of a failed binding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteFailure {
    /// The API server rejected it.
    Rejected,
    /// This request has not bound the pod, but an earlier copy or another client may have.
    Contested,
    /// The request may have bound the pod, or may still do so.
    Unknown,
}

/// Classifies a failed binding. Only a 4xx is conclusive, except 408 and 429: those mean that the API server (or a
/// proxy) timed out or did not process the request.
pub(crate) fn classify_write_failure(error: &ClientError) -> WriteFailure {
    let code = match error.source.as_ref() {
        kube::Error::Api(status) => status.code,
        _ => return WriteFailure::Unknown,
    };
    match code {
        409 => WriteFailure::Contested,
        408 | 429 => WriteFailure::Unknown,
        400..=499 => WriteFailure::Rejected,
        _ => WriteFailure::Unknown,
    }
}

/// The state of a pod that was being bound, according to a live read.
#[derive(Clone, Debug)]
pub(crate) enum LiveState {
    /// It is bound to this node.
    Bound(Arc<PodInfo>, Arc<str>),
    /// It is not bound and still can be.
    Unbound,
    /// It will never use a node: it is deleted, recreated or terminal, or is terminating without a node (the API server
    /// does not bind such a pod).
    Gone,
}

/// Classifies the result of a live read for the pod with this uid.
pub(crate) fn found(live: Option<&Pod>, uid: &str) -> LiveState {
    let Some(pod) = live.filter(|p| p.metadata.uid.as_deref() == Some(uid)) else {
        return LiveState::Gone;
    };
    if is_terminal(pod) {
        return LiveState::Gone;
    }
    let info = PodInfo::of(pod);
    match info.node.clone() {
        Some(node) => LiveState::Bound(Arc::new(info), node),
        None if info.terminating => LiveState::Gone,
        None => LiveState::Unbound,
    }
}

/// Sends the Binding.
pub(crate) async fn bind(client: &Client, pod: &PodInfo, node: &str) -> Result<(), ClientError> {
    let body = json!({
        "apiVersion": "v1",
        "kind": "Binding",
        "metadata": {"name": pod.key.name, "namespace": pod.key.namespace, "uid": &*pod.uid},
        "target": {"apiVersion": "v1", "kind": "Node", "name": node},
    });
    let api = Api::<Pod>::namespaced(client.kube().clone(), &pod.key.namespace);
    let params =
        PostParams { field_manager: Some(client.manager().into()), ..PostParams::default() };
    let done = api.create_subresource::<_, IgnoredAny>("binding", &pod.key.name, &params, &body);
    done.await.map(drop).map_err(ClientError::of::<Pod>("bind", &pod.key))
}

/// Reads the pod from the API server, backing off first if earlier reads failed.
pub(crate) async fn read_live(
    client: &Client,
    attempt: &Attempt,
) -> Result<LiveState, ClientError> {
    if attempt.failed_reads > 0 {
        tokio::time::sleep(RECONNECT.delay(attempt.failed_reads)).await;
    }
    let live = client.get_live::<Pod>(&attempt.pod.key).await?;
    Ok(found(live.as_ref(), &attempt.pod.uid))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::core::Status;
    use rkube_runtime::ObjectKey;
    use serde_json::Value;
    use std::assert_matches;

    fn failure(source: kube::Error) -> ClientError {
        ClientError::of::<Pod>("bind", &ObjectKey::new("default", "a"))(source)
    }

    #[test]
    fn only_conclusive_4xx_is_a_rejection() {
        for (code, expected) in [
            (400, WriteFailure::Rejected),
            (401, WriteFailure::Rejected),
            (403, WriteFailure::Rejected),
            (404, WriteFailure::Rejected),
            (408, WriteFailure::Unknown),
            (409, WriteFailure::Contested),
            (422, WriteFailure::Rejected),
            (429, WriteFailure::Unknown),
            (500, WriteFailure::Unknown),
            (503, WriteFailure::Unknown),
            (504, WriteFailure::Unknown),
            (0, WriteFailure::Unknown),
        ] {
            let status = Status::failure("no", "Because").with_code(code);
            assert_eq!(
                classify_write_failure(&failure(kube::Error::Api(status.boxed()))),
                expected,
                "{code}"
            );
        }
        let broken = kube::Error::Service("connection reset".into());
        assert_eq!(classify_write_failure(&failure(broken)), WriteFailure::Unknown);
        let cut_short = serde_json::from_str::<Value>("{\"kind\":").unwrap_err();
        assert_eq!(
            classify_write_failure(&failure(kube::Error::SerdeError(cut_short))),
            WriteFailure::Unknown
        );
    }

    #[test]
    fn live_read_is_classified_as_bound_unbound_or_gone() {
        let shown = |value: Value| {
            let pod: Pod = serde_json::from_value(value).unwrap();
            match found(Some(&pod), "a") {
                LiveState::Bound(pod, node) => format!("{} on {node}", pod.key),
                other => format!("{other:?}"),
            }
        };
        let meta = json!({"name": "a", "namespace": "default", "uid": "a"});
        let mut leaving = meta.clone();
        leaving["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        let containers = json!([{"name": "c"}]);
        let free = json!({"containers": containers});
        let placed = json!({"containers": containers, "nodeName": "n"});
        let other = json!({"name": "a", "namespace": "default", "uid": "b"});
        for (value, expected) in [
            (json!({"metadata": meta, "spec": free}), "Unbound"),
            (json!({"metadata": meta, "spec": placed}), "default/a on n"),
            (json!({"metadata": leaving, "spec": placed}), "default/a on n"),
            (json!({"metadata": leaving, "spec": free}), "Gone"),
            (json!({"metadata": other, "spec": placed}), "Gone"),
            (json!({"metadata": meta, "spec": placed, "status": {"phase": "Succeeded"}}), "Gone"),
        ] {
            assert_eq!(shown(value.clone()), expected, "{value}");
        }
        assert_matches!(found(None, "a"), LiveState::Gone);
    }
}
