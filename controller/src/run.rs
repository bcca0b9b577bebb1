//! Runs all controllers while this process is the leader.

use crate::{
    ControllersConfig, Timers, acme, aggregation, attach, autoscaler, balancer, certificates,
    context::Context, cronjob, daemonset, deployment, disruption, endpoints, endpointslice,
    garbage, gateway, ingress, job, mirroring, namespace, node, podgc, policy, protection, quota,
    replicaset, resourceclaim, rootca, service_cidr, serviceaccount, shared_images, statefulset,
    tokens, volume,
};
use futures::future::BoxFuture;
use rkube_api::authority::Authority;
use rkube_runtime::{
    Caches, Client, Clock, LeaderScope, Metrics, Tasks, client::instrument, leader::lead,
};
use std::sync::Arc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The controllers' dependencies, other than the client and the caches.
pub struct Parts {
    pub config: ControllersConfig,
    /// Decides when this process is the leader.
    pub scope: Arc<dyn LeaderScope>,
    /// Supervises the controllers' tasks.
    pub tasks: Tasks,
    pub metrics: Metrics,
    pub clock: Arc<dyn Clock>,
    /// The cluster's keys. If `None`, the controllers that need them do not run.
    pub authority: Option<Arc<dyn Authority>>,
    /// Set by a simulation that decides when rechecks happen.
    pub timers: Option<Timers>,
}

/// How a controller is started.
#[derive(Clone, Copy)]
enum Start {
    Plain(fn(Context) -> BoxFuture<'static, ()>),
    WithKeys(StartWithKeys),
}

type StartWithKeys = fn(Context, Arc<dyn Authority>) -> BoxFuture<'static, ()>;
use Start::{Plain, WithKeys};

/// The name of the built-in load balancer controller, which can be disabled in favour of another.
pub const SERVICE_LB: &str = "service-lb";

/// Every controller with its name.
const CONTROLLERS: &[(&str, Start)] = &[
    ("deployment", Plain(|ctx| Box::pin(deployment::start(ctx)))),
    ("replicaset", Plain(|ctx| Box::pin(replicaset::start_replica_sets(ctx)))),
    (
        "replicationcontroller",
        Plain(|ctx| Box::pin(replicaset::start_replication_controllers(ctx))),
    ),
    ("daemonset", Plain(|ctx| Box::pin(daemonset::start(ctx)))),
    ("statefulset", Plain(|ctx| Box::pin(statefulset::start(ctx)))),
    ("job", Plain(|ctx| Box::pin(job::start(ctx)))),
    ("cronjob", Plain(|ctx| Box::pin(cronjob::start(ctx)))),
    ("ttl-after-finished", Plain(|ctx| Box::pin(job::ttl::start(ctx)))),
    (crate::temporary::NAME, Plain(|ctx| Box::pin(crate::temporary::start(ctx)))),
    ("disruption", Plain(|ctx| Box::pin(disruption::start(ctx)))),
    ("horizontal-pod-autoscaler", Plain(|ctx| Box::pin(autoscaler::start(ctx)))),
    ("stale-pod-disruption", Plain(|ctx| Box::pin(disruption::start_stale(ctx)))),
    (SERVICE_LB, Plain(|ctx| Box::pin(balancer::start(ctx)))),
    ("service-cidr", Plain(|ctx| Box::pin(service_cidr::start(ctx)))),
    ("endpoints", Plain(|ctx| Box::pin(endpoints::start(ctx)))),
    ("endpointslice", Plain(|ctx| Box::pin(endpointslice::start(ctx)))),
    ("endpointslice-mirroring", Plain(|ctx| Box::pin(mirroring::start(ctx)))),
    ("ingress", Plain(|ctx| Box::pin(ingress::start(ctx)))),
    ("gateway", Plain(|ctx| Box::pin(gateway::start(ctx)))),
    ("acme", Plain(|ctx| Box::pin(acme::start(ctx)))),
    ("node-lifecycle", Plain(|ctx| Box::pin(node::start(ctx)))),
    ("node-ipam", Plain(|ctx| Box::pin(node::ipam::start(ctx)))),
    ("pod-garbage-collector", Plain(|ctx| Box::pin(podgc::start(ctx)))),
    ("namespace", Plain(|ctx| Box::pin(namespace::start(ctx)))),
    ("garbage-collector", Plain(|ctx| Box::pin(garbage::start(ctx)))),
    ("serviceaccount", Plain(|ctx| Box::pin(serviceaccount::start(ctx)))),
    ("serviceaccount-token", WithKeys(|ctx, keys| Box::pin(tokens::start(ctx, keys)))),
    ("root-ca-certificate-publisher", WithKeys(|ctx, keys| Box::pin(rootca::start(ctx, keys)))),
    ("clusterrole-aggregation", Plain(|ctx| Box::pin(aggregation::start(ctx)))),
    ("resourceclaim", Plain(|ctx| Box::pin(resourceclaim::start(ctx)))),
    ("resourcequota", Plain(|ctx| Box::pin(quota::start(ctx)))),
    ("persistentvolume-binder", Plain(|ctx| Box::pin(volume::start_binder(ctx)))),
    ("persistentvolume-attach-detach", Plain(|ctx| Box::pin(attach::start(ctx)))),
    ("persistentvolume-expander", Plain(|ctx| Box::pin(volume::start_expander(ctx)))),
    ("ephemeral-volume", Plain(|ctx| Box::pin(volume::start_ephemeral(ctx)))),
    ("local-volume-provisioner", Plain(|ctx| Box::pin(volume::start_provisioner(ctx)))),
    ("persistentvolumeclaim-protection", Plain(|ctx| Box::pin(protection::start_claims(ctx)))),
    ("persistentvolume-protection", Plain(|ctx| Box::pin(protection::start_volumes(ctx)))),
    ("certificatesigningrequest", WithKeys(|ctx, keys| Box::pin(certificates::start(ctx, keys)))),
    ("validating-admission-policy-status", Plain(|ctx| Box::pin(policy::start(ctx)))),
    ("shared-image", Plain(|ctx| Box::pin(shared_images::start(ctx)))),
];

/// Runs the controllers whenever this process is the leader, until `shutdown`. A controller that exits or panics is
/// restarted. Losing leadership drops all of them, and their client sends no more requests.
///
/// Boxed, since a crate that awaits it would otherwise compile all controllers again.
pub fn run(
    client: kube::Client,
    caches: Caches,
    parts: Parts,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(lead_all(client, caches, parts, shutdown))
}

async fn lead_all(client: kube::Client, caches: Caches, parts: Parts, shutdown: CancellationToken) {
    let tasks = parts.tasks;
    let metrics = parts.metrics;
    let config = Arc::new(parts.config);
    let work = |term: u64, lost: CancellationToken| {
        let client = instrument(client.clone(), metrics.clone(), Some(term), lost);
        let client = Client::new(client, caches.clone(), "kube-controller-manager");
        let ctx = Context {
            client,
            caches: caches.clone(),
            metrics: metrics.clone(),
            clock: parts.clock.clone(),
            config: config.clone(),
            timers: parts.timers.clone(),
        };
        run_all(ctx, parts.authority.clone(), tasks.clone())
    };
    lead("kube-controller-manager", parts.scope.as_ref(), &metrics, &shutdown, work).await;
}

/// Restarts a controller whenever the keys change, so that it resyncs everything.
async fn restart_on_key_change(start: StartWithKeys, ctx: Context, keys: Arc<dyn Authority>) {
    loop {
        tokio::select! {
            () = keys.changed() => {}
            () = start(ctx.clone(), keys.clone()) => return,
        }
    }
}

async fn run_all(ctx: Context, keys: Option<Arc<dyn Authority>>, owner: Tasks) {
    let mut tasks = JoinSet::new();
    let wanted = CONTROLLERS.iter().copied().filter(|(name, _)| ctx.config.runs(name));
    for (name, start) in wanted {
        let ctx = ctx.clone();
        let owner = owner.clone();
        match (start, keys.clone()) {
            (Plain(start), _) => {
                tasks.spawn(async move { owner.supervise(name, || start(ctx.clone())).await });
            }
            (WithKeys(start), Some(keys)) => {
                let start = move || restart_on_key_change(start, ctx.clone(), keys.clone());
                tasks.spawn(async move { owner.supervise(name, start).await });
            }
            (WithKeys(_), None) => {
                tracing::info!(name, "controller not started: it needs the cluster's signing keys")
            }
        }
    }
    // Dropping this future at the end of the term aborts the remaining tasks.
    while tasks.join_next().await.is_some() {}
}
