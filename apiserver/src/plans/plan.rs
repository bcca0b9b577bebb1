//! One plan: its copy of the API server, its components, and the requests that its user sends to them.

use super::access::Access;
use super::fork::{Fork, Simulation, Simulator};
use super::limits::PlanLimits;
use super::runtime::Runtime;
use crate::audit::AuditContext;
use crate::authn::users::Users;
use crate::config::ApiServerConfig;
use crate::config::access::UsersConfig;
use crate::core::Core;
use crate::crd::served;
use crate::http::body::{self, Body, RequestBody};
use crate::http::query::Query;
use crate::http::request_info::RequestInfo;
use crate::identity::Identity;
use crate::leader;
use crate::outbound::webhook_client::WebhookClient;
use crate::sandbox::{self, Sandbox};
use crate::server::{ApiServer, Parts, routes};
use crate::storage::retention::Retention;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use rkube_api::{ApiError, Reason};
use rkube_store::ForkLimits;
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The resources on whose controllers later requests depend: for the default ServiceAccount, for a served kind, and for
/// aggregated rules.
const AWAITED_RESOURCES: [&str; 3] = ["namespaces", "customresourcedefinitions", "clusterroles"];
/// How long the response to a write of such a resource waits for the controllers.
const CONTROLLERS_TIMEOUT: Duration = Duration::from_secs(5);

/// A running plan. It ends when it is dropped.
pub struct Plan {
    pub fork: Fork,
    pub runtime: Runtime,
    pub created: Instant,
    simulation: Arc<dyn Simulation>,
}

impl Plan {
    /// Copies the current state and starts the components. `held` is dropped after the plan's last task.
    pub async fn start(
        real: &Core,
        user: &Identity,
        simulator: Arc<dyn Simulator>,
        limits: PlanLimits,
        held: impl Send + 'static,
    ) -> Result<Self, ApiError> {
        real.storage.fresh_view().await?;
        // Before the store, so that it has no revision that the copy will reuse.
        let served = Arc::new(real.served.fork());
        let fork_limits = ForkLimits { writes: limits.writes, bytes: limits.bytes };
        let reads_all = real.authorizer.allows_everywhere(user, "get");
        let sandbox = Arc::new(Sandbox::new(&real.storage, fork_limits, reads_all));
        let ended = real.stopping.child_token();
        let core = Arc::new(ApiServer::assemble(Parts {
            config: Arc::clone(&real.config),
            storage: sandbox.storage().clone(),
            retention: Retention::starting_at(sandbox.base().revision()),
            served,
            keys: real.keys.clone(),
            users: Users::open(&UsersConfig::default()).map_err(ApiError::internal)?,
            audit: None,
            // These look up addresses in the real store, so a plan cannot redirect a connection.
            kubelets: real.kubelets.clone(),
            dialer: real.dialer.clone(),
            webhooks: Arc::new(WebhookClient::sandboxed(real.dialer.clone(), Arc::clone(&sandbox))),
            stopping: ended.clone(),
        }));
        let access = Arc::new(Access::new(real, user.clone(), Arc::clone(&sandbox)));
        let runtime = Runtime::start(Arc::downgrade(&sandbox), limits, ended, held).await?;
        let fork = Fork { core, sandbox, access };
        let started = fork.clone();
        let start = async move {
            let core = Arc::clone(&started.core);
            tokio::spawn(async move {
                tokio::join!(
                    served::follow(&core.served, &core.storage),
                    leader::run_in_plan(&core)
                )
            });
            simulator.start(started).await
        };
        let simulation = runtime.run(start).await?;
        Ok(Plan { fork, runtime, created: Instant::now(), simulation })
    }

    pub async fn settle(&self) -> Result<Value, ApiError> {
        let simulation = Arc::clone(&self.simulation);
        self.runtime.run(async move { simulation.settle().await }).await
    }

    pub async fn report(&self) -> Result<Value, ApiError> {
        let simulation = Arc::clone(&self.simulation);
        self.runtime.run(async move { simulation.report().await }).await
    }

    /// Handles a request of the user in the copy.
    pub async fn forward(
        &self,
        info: RequestInfo,
        query: Query,
        request: Request<RequestBody>,
    ) -> Result<Response<Body>, ApiError> {
        let response = self.runtime.run(handle(self.fork.clone(), info, query, request)).await?;
        Ok(response.map(|body| self.runtime.relay(body)))
    }
}

/// Receives the whole request, and removes the extensions that give access to its connection.
async fn receive(
    config: &ApiServerConfig,
    request: Request<RequestBody>,
) -> Result<Request<RequestBody>, ApiError> {
    let (mut head, body) = request.into_parts();
    let body = body::read_up_to(body, config.limits.body_bytes);
    let body = tokio::time::timeout(config.request_timeout, body).await.map_err(|_| {
        ApiError::new(Reason::Timeout, "Timeout: the request body was not received in time")
    })??;
    let audit: AuditContext = head.extensions.remove().unwrap_or_default();
    head.extensions.clear();
    head.extensions.insert(audit);
    Ok(Request::from_parts(head, Full::new(body).map_err(|never| match never {}).boxed_unsync()))
}

async fn handle(
    fork: Fork,
    info: RequestInfo,
    query: Query,
    request: Request<RequestBody>,
) -> Result<Response<Body>, ApiError> {
    // First, so that a client cannot stall between the check and the handler.
    let request = receive(fork.config(), request).await?;
    let selector = query.get("fieldSelector").unwrap_or("").to_owned();
    let check = || fork.access.check(&fork.core, &info, &selector);
    check().inspect_err(|_| {
        if let Some(audit) = request.extensions().get::<AuditContext>() {
            audit.annotate("authorization.k8s.io/decision", "forbid");
        }
    })?;
    let may_write = !request.method().is_safe();
    let routed = routes::route(&fork.core, fork.user(), info.clone(), query, request);
    let response = sandbox::as_user(Box::pin(routed)).await;
    // A controller may have created the requested object in the meantime.
    check()?;
    if may_write && AWAITED_RESOURCES.contains(&&*info.resource) {
        // If the controllers take longer, the next request meets the same state as in a busy cluster.
        let _ = tokio::time::timeout(CONTROLLERS_TIMEOUT, fork.idle()).await;
    }
    Ok(response)
}
