//! The CertificateSigningRequest controller: auto-approves kubelet client certificates and signs approved requests.

use crate::{
    claim::{if_same_version, ignore_not_found},
    common::seconds,
    context::Context,
};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::authorization::v1::{
    ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec,
};
use k8s_openapi::api::certificates::v1::CertificateSigningRequest as Request;
use kube::Api;
use kube::api::{PatchParams, PostParams};
use rkube_api::authority::{Authority, CsrAction};
use rkube_runtime::{ActError, Change, Controller, ObjectKey, Plan, Reconcile, Store, WorkQueue};
use serde_json::{Value, json};
use std::sync::Arc;

const GROUP: &str = "certificates.k8s.io";
const PLURAL: &str = "certificatesigningrequests";

/// Delegates the decision to the signing authority.
#[derive(Clone)]
pub struct Reconciler(Arc<dyn Authority>);

impl Reconcile for Reconciler {
    type View = Arc<Request>;
    type Action = CsrAction;

    fn reconcile(&self, request: &Arc<Request>, _now: Timestamp) -> Plan<CsrAction> {
        match self.0.next_action(&json!(&**request)) {
            CsrAction::Nothing => Plan::none(),
            due => Plan::of(vec![due]),
        }
    }
}

struct Requests {
    ctx: Context,
    reconciler: Reconciler,
    requests: Store<Request>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context, keys: Arc<dyn Authority>) {
    let queue = WorkQueue::new("certificatesigningrequest-controller", &ctx.metrics);
    let requests = ctx.caches.store::<Request>();
    requests.wait_synced().await;
    queue.feed(&requests, |change: &Change<Request>| {
        change.new.iter().map(|request| ObjectKey::of(&request.metadata)).collect()
    });
    let reconciler = Reconciler(keys);
    let controller = Requests { ctx: ctx.clone(), reconciler, requests };
    ctx.run(controller, queue, 1).await;
}

impl Requests {
    /// Whether the requester is authorized to create this subresource of CertificateSigningRequests.
    async fn is_authorized(
        &self,
        request: &Request,
        subresource: &str,
    ) -> Result<bool, kube::Error> {
        let spec = &request.spec;
        let resource = ResourceAttributes {
            group: Some(GROUP.into()),
            resource: Some(PLURAL.into()),
            subresource: Some(subresource.into()),
            verb: Some("create".into()),
            version: Some("*".into()),
            ..ResourceAttributes::default()
        };
        let review = SubjectAccessReview {
            spec: SubjectAccessReviewSpec {
                user: spec.username.clone(),
                groups: spec.groups.clone(),
                uid: spec.uid.clone(),
                extra: spec.extra.clone(),
                resource_attributes: Some(resource),
                non_resource_attributes: None,
            },
            ..SubjectAccessReview::default()
        };
        let api: Api<SubjectAccessReview> = Api::all(self.ctx.client.kube().clone());
        let response = api.create(&PostParams::default(), &review).await?;
        Ok(response.status.is_some_and(|status| status.allowed))
    }

    /// Approves the request through the `approval` subresource.
    async fn approve(&self, request: &Request, own: bool) -> Result<(), ActError> {
        let own = if own { "self " } else { "" };
        let message =
            format!("Auto approving {own}kubelet client certificate after SubjectAccessReview.");
        let status = self.with(request, ("Approved", "AutoApproved", &message));
        let patch = if_same_version(&request.metadata, json!({"status": status}));
        let api: Api<Request> = Api::all(self.ctx.client.kube().clone());
        let name = request.metadata.name.as_deref().unwrap_or("");
        let params =
            PatchParams { field_manager: Some(self.name().into()), ..PatchParams::default() };
        match api.patch_approval(name, &params, &patch).await {
            Err(kube::Error::Api(status)) if status.reason == "NotFound" => Ok(()),
            done => Ok(done.map(drop)?),
        }
    }

    /// A status with the request's conditions and one more.
    fn with(&self, request: &Request, (kind, reason, message): (&str, &str, &str)) -> Value {
        let conditions =
            request.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let mut conditions: Vec<Value> = conditions.map(|condition| json!(condition)).collect();
        let now = seconds(self.ctx.clock.now());
        conditions.push(json!({
            "type": kind, "status": "True", "reason": reason, "message": message,
            "lastUpdateTime": now, "lastTransitionTime": now,
        }));
        json!({"conditions": conditions})
    }

    async fn patch_status(&self, request: &Request, status: Value) -> Result<(), ActError> {
        let key = ObjectKey::of(&request.metadata);
        let patch = if_same_version(&request.metadata, json!({"status": status}));
        Ok(ignore_not_found(self.ctx.client.patch_status::<Request>(&key, patch).await)?)
    }
}

#[async_trait]
impl Controller for Requests {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "certificatesigningrequest-controller"
    }

    fn reconciler(&self) -> &Reconciler {
        &self.reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<Arc<Request>> {
        self.requests.get(key)
    }

    async fn act(
        &self,
        _key: &ObjectKey,
        request: &Arc<Request>,
        due: CsrAction,
    ) -> Result<(), ActError> {
        match due {
            CsrAction::Nothing => Ok(()),
            CsrAction::ApproveIf(subresource) => {
                if self.is_authorized(request, subresource).await? {
                    self.approve(request, subresource == "selfnodeclient").await
                } else {
                    Ok(())
                }
            }
            CsrAction::Fail(why) => {
                let status = self.with(request, ("Failed", "SignerValidationFailure", &why));
                self.patch_status(request, status).await
            }
            CsrAction::Sign => {
                let certificate =
                    ByteString(self.reconciler.0.sign(&json!(&**request))?.into_bytes());
                self.patch_status(request, json!({"certificate": certificate})).await
            }
        }
    }
}
