//! Plans: short-lived copies of the cluster in which a user tries requests.
//!
//! | Request | Effect |
//! | --- | --- |
//! | `POST /rkube/v1/plans` | Copies the state for the user, and starts the components of a [`Simulator`] on it. |
//! | `/rkube/v1/plans/ID/api/...`, `/apis/...`, `/openapi/...`, `/version` | An ordinary request to the copy. |
//! | `POST /rkube/v1/plans/ID/settle` | Runs the copy until it is at rest. |
//! | `GET /rkube/v1/plans/ID/report` | Does the same, and describes the outcome. |
//! | `DELETE /rkube/v1/plans/ID` | Ends the plan. |
//!
//! The real server authenticates, audits and throttles these requests. They need no permission of their own, because a
//! plan changes nothing and shows only what its user may read (`access.rs`).

mod access;
mod fork;
mod limits;
mod plan;
mod runtime;

pub use crate::sandbox::{Change, Skipped};
pub use fork::{Fork, Simulation, Simulator};
pub use limits::PlanLimits;
pub use rkube_store::{Key, Object, Scope, View};

use crate::audit::AuditContext;
use crate::core::{Core, PlanRequest, PlanRoutes};
use crate::fairness::turns::{Turn, Turns};
use crate::http::body::Body;
use crate::http::plan_path::PlanPath;
use crate::http::response;
use crate::identity::Identity;
use crate::ids;
use crate::server::ApiServer;
use futures::future::BoxFuture;
use http::{Method, Response, StatusCode};
use parking_lot::Mutex;
use plan::Plan;
use rkube_api::{ApiError, Reason};
use rkube_wire::plan::Created;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::task::TaskTracker;

/// The annotation of audit events that holds the ID of the plan.
const AUDIT_ANNOTATION: &str = "rkube.dev/plan";
/// How often a waiting plan looks for a running plan to preempt.
const PREEMPTION_INTERVAL: Duration = Duration::from_secs(1);

impl ApiServer {
    /// Starts to serve plans. Until then, their requests get 403. Call it once.
    pub fn enable_plans(&self, simulator: Arc<dyn Simulator>, limits: PlanLimits) {
        let slots = Turns::new(limits.concurrent);
        let tasks = self.tasks.clone();
        let plans = Plans { simulator, limits, slots, tasks, running: Arc::default() };
        if self.core.plans.set(Box::new(plans)).is_err() {
            tracing::warn!("plans are already enabled, ignoring the new simulator");
        }
    }
}

/// The running plans by ID.
type Running = Arc<Mutex<HashMap<String, Arc<Plan>>>>;

/// The plans of one member.
struct Plans {
    simulator: Arc<dyn Simulator>,
    limits: PlanLimits,
    slots: Turns,
    /// The server's shutdown waits for these.
    tasks: TaskTracker,
    running: Running,
}

impl PlanRoutes for Plans {
    fn handle<'a>(
        &'a self,
        api: &'a Core,
        user: &'a Identity,
        request: PlanRequest,
    ) -> BoxFuture<'a, Result<Response<Body>, ApiError>> {
        Box::pin(self.route(api, user, request))
    }
}

impl Plans {
    async fn route(
        &self,
        api: &Core,
        user: &Identity,
        PlanRequest { path, info, query, request }: PlanRequest,
    ) -> Result<Response<Body>, ApiError> {
        let audit: AuditContext = request.extensions().get().cloned().unwrap_or_default();
        let find = |id: &str| {
            audit.annotate(AUDIT_ANNOTATION, id);
            self.find(api, user, id)
        };
        let ok = |value: Value| response::json(StatusCode::OK, &value);
        match (path, request.method().clone()) {
            (PlanPath::Collection, Method::POST) => self.create(api, user, &audit).await,
            (PlanPath::Copy(id), _) => find(&id)?.forward(info, query, request).await,
            (PlanPath::Settle(id), Method::POST) => find(&id)?.settle().await.map(ok),
            (PlanPath::Report(id), Method::GET) => find(&id)?.report().await.map(ok),
            (PlanPath::Plan(id), Method::DELETE) => {
                find(&id)?.runtime.end();
                Ok(ok(response::deleted("rkube.dev", "plans", &id, &id)))
            }
            _ => Err(response::method_not_allowed()),
        }
    }

    async fn create(
        &self,
        api: &Core,
        user: &Identity,
        audit: &AuditContext,
    ) -> Result<Response<Body>, ApiError> {
        access::check_may_plan(user)?;
        let held = (self.wait_for_slot(api, user).await?, self.tasks.token());
        let simulator = Arc::clone(&self.simulator);
        let plan = Arc::new(Plan::start(api, user, simulator, self.limits, held).await?);
        let id = ids::uuid();
        audit.annotate(AUDIT_ANNOTATION, &id);
        let created = json!(Created { id: id.clone(), revision: plan.fork.base().revision() });
        self.running.lock().insert(id.clone(), Arc::clone(&plan));
        plan.runtime.keep(Registration { running: Arc::clone(&self.running), id });
        Ok(response::json(StatusCode::CREATED, &created))
    }

    /// The waiting requests keep their seats in flow control, which bounds their number.
    ///
    /// # Errors
    /// 429 after the queue timeout.
    async fn wait_for_slot(&self, api: &Core, user: &Identity) -> Result<Turn, ApiError> {
        let wait = async {
            let place = self.slots.queue(user).await;
            let mut turn = pin!(place.turn(api.authorizer.is_administrator(user)));
            loop {
                match tokio::time::timeout(PREEMPTION_INTERVAL, &mut turn).await {
                    Ok(turn) => return turn,
                    Err(_) => self.preempt(api),
                }
            }
        };
        tokio::time::timeout(self.limits.queue_timeout, wait).await.map_err(|_| {
            let message = format!(
                "too many plans: a server runs at most {} at once, and one for each user; try again later",
                self.limits.concurrent
            );
            let error = ApiError::new(Reason::TooManyRequests, message);
            ApiError { retry_after_seconds: Some(1), ..error }
        })
    }

    /// Stops the oldest plan that exceeds `contended_lifetime`, unless it is an administrator's. One tenant can be
    /// several users, so the limit for each user does not keep a slot free.
    fn preempt(&self, api: &Core) {
        let mut plans = Vec::from_iter(self.running.lock().values().cloned());
        plans.retain(|plan| {
            plan.created.elapsed() >= self.limits.contended_lifetime
                && !api.authorizer.is_administrator(plan.fork.user())
        });
        if let Some(oldest) = plans.iter().min_by_key(|plan| plan.created) {
            oldest.runtime.end();
        }
    }

    /// Looks up a plan of the user.
    ///
    /// # Errors
    /// 410, also for another user's plan. A client would take 404 for the absence of the object that it requested.
    fn find(&self, api: &Core, user: &Identity, id: &str) -> Result<Arc<Plan>, ApiError> {
        let plan = self.running.lock().get(id).cloned();
        let plan = plan.filter(|plan| plan.fork.access.is_owner(user) && !plan.runtime.has_ended());
        plan.ok_or_else(|| {
            let PlanLimits { idle_timeout, contended_lifetime, lifetime, .. } = self.limits;
            let message = format!(
                "member {:?} has no plan {id:?} of user {:?}: a plan exists only on the member that created it, and \
                 expires after {idle_timeout:?} without a request, {contended_lifetime:?} if others wait, or {lifetime:?} in total",
                api.config.member_name, user.user
            );
            ApiError::new(Reason::Gone, message)
        })
    }
}

/// Removes a plan from the running ones when it is dropped.
struct Registration {
    running: Running,
    id: String,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let plan = self.running.lock().remove(&self.id);
        // Freeing a copy takes a while, so the lock is released first.
        drop(plan);
    }
}
