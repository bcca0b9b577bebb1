//! `rkube server`: the control plane in one process, with an embedded node unless `--no-agent`.
//!
//! The controllers and the scheduler run while this member is the leader ([`Components`]). They
//! call the API server in-process through the same client type that they would use over HTTPS
//! ([`local_client`]), and each of their writes carries the leader's term.

use crate::cli::{LoadBalancer, ServerArgs};
use crate::{api_address, member_join, peers, scheduler_file, shutdown, storage};
use anyhow::{Context, Result, bail, ensure};
use futures::{FutureExt, StreamExt};
use prometheus_client::registry::Registry;
use rkube_admin::{backup, election};
use rkube_api::family::{Family, OfFamily};
use rkube_apiserver::membership::requests::two_voters_warning;
use rkube_apiserver::membership::store_setup::Role;
use rkube_apiserver::plans::PlanLimits;
use rkube_apiserver::{ApiServer, ApiServerConfig, Identity};
use rkube_controller::{ControllersConfig, Parts, SERVICE_LB};
use rkube_net::devices;
use rkube_plan::Planner;
use rkube_process::{dir, host};
use rkube_runtime::client::instrument;
use rkube_runtime::leader::lead;
use rkube_runtime::{
    Caches, HeldTerm, LeaderScope, Metrics, Recorder, SystemClock, Tasks, TermScope,
};
use rkube_scheduler::{DEFAULT_SCHEDULER, Scheduler, SchedulerConfig};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// How long the node may take to stop, beyond the grace periods of its pods.
const NODE_STOP_MARGIN: Duration = Duration::from_secs(5);

/// How long backups and operations on volumes wait for this member's settings of volume backups.
const PUBLICATION_TIMEOUT: Duration = Duration::from_secs(15);

/// Runs until SIGTERM or SIGINT.
pub async fn run(args: ServerArgs) -> Result<()> {
    let stop = shutdown::token()?;
    let scheduler = scheduler_file::read(args.scheduler.scheduler_config.as_deref())?;
    args.network.check()?;
    if !args.no_agent {
        // A clone would also vote as the original's member.
        let check = rkube_node::ensure_original(&args.node, &args.data.data_dir, true);
        let Some(checked) = stop.run_until_cancelled(check).await else { return Ok(()) };
        checked?;
    }
    let config = api_config(&args, advertise_address(&args).await?);
    if let Err(error) = args.network.check_disjoint(Family::V4) {
        let is_new_cluster = !config.store_dir().exists() && args.peers.join.is_none();
        ensure!(!is_new_cluster, error);
        tracing::warn!(%error, "cannot prevent that a pod gets the address of a Service");
    }
    let backups = backup::Scheduled::of(&args.backup)?;
    let member = config.member_name.clone();
    let volume_backups = storage::intent(&args.backup, &member)?;
    rkube_admin::data_dir::adopt(&args.data.data_dir)?;
    member_join::ensure_member(&args.peers, &config).await?;
    dir::make_private(&config.store_dir())?;
    let server = ApiServer::start(config).await.context("failed to start the API server")?;
    let families = args.network.families();
    if let Some(original) = server.families().filter(|original| *original != families) {
        server.shutdown().await;
        bail!(
            "cannot change the cluster's IP families from {original} to {families}; start it with \
             its original --ip-family or CIDRs, or create a new cluster"
        );
    }
    let listener = server.listen().await?;
    let stop_peers = CancellationToken::new();
    let peers = tokio::spawn(peers::start(&server, stop_peers.clone()).await?);
    tracing::info!(address = %listener.local_addr()?, "serving the API");
    warn_if_two_voters(&server);

    // Components stop before the API server, so that their last writes succeed.
    let components = CancellationToken::new();
    let tasks = TaskTracker::new();
    start_components(&args, scheduler, &server, &components, &tasks);
    let node_stop = components.child_token();
    let node = (!args.no_agent)
        .then(|| tasks.spawn(crate::agent::run_embedded(&args, &server, node_stop.clone())));
    if let Some(task) = api_address::maintain(&args, &server, components.clone()) {
        tasks.spawn(task);
    }
    if let Some(timeout) = args.peers.election_timeout {
        let publish = election::publish(local_client(&server, "rkube"), timeout);
        tasks.spawn(components.clone().run_until_cancelled_owned(publish));
    }
    let statuses =
        backup::Statuses { client: local_client(&server, "rkube-status"), member: member.clone() };
    let client = local_client(&server, "rkube-backup");
    let published = CancellationToken::new();
    tasks.spawn(components.clone().run_until_cancelled_owned(storage::publish_settings(
        storage::cluster(&server, client.clone()),
        client.clone(),
        member,
        volume_backups,
        backups.as_ref().map(backup::Scheduled::ownership),
        published.clone(),
    )));
    let published = published.cancelled_owned();
    let published = tokio::time::timeout(PUBLICATION_TIMEOUT, published).map(drop).shared();
    let source = Arc::clone(&server);
    let before_backups = published.clone();
    tasks.spawn(components.clone().run_until_cancelled_owned(async move {
        match backups {
            Some(backups) => {
                // A restored cluster's first backup must record under which name it backs up volumes.
                before_backups.await;
                backups.run(source, client, statuses).await
            }
            None => statuses.publish(None).await,
        }
    }));
    let operations =
        rkube_storage::serve(volume_clients(&server), storage::sessions(&server).boxed());
    tasks.spawn(components.clone().run_until_cancelled_owned(async {
        // A command that follows `rkube install` should find the new settings.
        published.await;
        operations.await;
    }));
    let serving = CancellationToken::new();
    let serve = tokio::spawn({
        let server = server.clone();
        let serving = serving.clone();
        async move { server.serve(listener, serving).await }
    });
    let outcome = tokio::select! {
        () = stop.cancelled() => Ok(()),
        error = server.failed() => Err(error),
    };
    tracing::info!("stopping");
    if let Some(node) = node {
        // On a machine shutdown, pods terminate while the controllers can still replace them.
        let needed = rkube_kubelet::shutdown::time_needed(&args.node.kubelet).await;
        node_stop.cancel();
        let _ = tokio::time::timeout(needed.saturating_add(NODE_STOP_MARGIN), node).await;
    }
    components.cancel();
    tasks.close();
    if tokio::time::timeout(Duration::from_secs(5), tasks.wait()).await.is_err() {
        tracing::warn!(left = tasks.len(), "failed to stop all components before the timeout");
    }
    serving.cancel();
    serve.await.context("the API server's accept loop")?;
    // A leader transfers leadership while its peer connections are still open.
    server.shutdown().await;
    stop_peers.cancel();
    peers.await.context("the peers' accept loop")?;
    outcome.map_err(Into::into)
}

fn warn_if_two_voters(server: &ApiServer) {
    let members = server.store().members();
    let voters = members.iter().filter(|m| m.role == Role::Voter).count();
    if let Some(warning) = two_voters_warning(voters) {
        tracing::warn!("{warning}");
    }
}

/// The address at which nodes and pods reach this server. It is an endpoint of the `kubernetes`
/// Service, so it must be in that Service's IP family.
async fn advertise_address(args: &ServerArgs) -> Result<IpAddr> {
    let families = args.network.families();
    let own = args.advertise_address.unwrap_or_else(host::address);
    let family = families.primary();
    // Members may communicate over IPv6 even if pods use only IPv4.
    if own.family() == family || !families.has(Family::V6) {
        return Ok(own);
    }
    ensure!(
        args.advertise_address.is_none(),
        "--advertise-address {own} is not in the cluster's primary IP family; use an {family} address"
    );
    let other = devices::with_other_family(own).await?.get(family);
    other.with_context(|| {
        format!(
            "the interface with {own} has no {family} address to advertise; set --advertise-address"
        )
    })
}

fn api_config(args: &ServerArgs, advertise_address: IpAddr) -> ApiServerConfig {
    let mut config = ApiServerConfig::new(&args.data.data_dir);
    config.member_name = host::name(&args.node.kubelet.node_name);
    config.peer_port = args.peers.peer_port;
    config.election_timeout = args.peers.election_timeout;
    config.encryption_key = args.peers.encryption_key_file.clone();
    config.bind_address = args.network.families().listen_address(args.bind_address);
    config.secure_port = args.secure_port;
    config.advertise_address = advertise_address;
    config.api_address = args.api_address;
    config.extra_sans = args.tls_san.clone();
    config.watch_history = Duration::from_secs(args.watch_history);
    config.history_max_age = args.history.history_max_age;
    config.history_max_bytes = args.history.history_max_size;
    config.default_not_ready_toleration_seconds =
        args.node_failure.default_not_ready_toleration_seconds;
    config.default_unreachable_toleration_seconds = args
        .node_failure
        .default_unreachable_toleration_seconds
        .unwrap_or(rkube_api::toleration::DEFAULT_SECONDS);
    config.node_grace = args.node_failure.grace_period();
    config.cluster_cidr = args.network.cluster_cidr;
    config.service_cidr = args.network.service_cidr;
    args.access.apply(&mut config);
    config
}

/// An in-process client that authenticates as a control plane component.
fn local_client(server: &Arc<ApiServer>, name: &str) -> kube::Client {
    kube::Client::new(server.local(Identity::component(name)), "default")
}

fn volume_clients(server: &Arc<ApiServer>) -> rkube_storage::Cluster {
    storage::cluster(server, local_client(server, "rkube-volumes"))
}

/// The controllers to enable.
fn controllers(load_balancer: LoadBalancer) -> Vec<String> {
    match load_balancer {
        LoadBalancer::Nodes => vec!["*".into()],
        LoadBalancer::None => vec!["*".into(), format!("-{SERVICE_LB}")],
    }
}

/// Starts the controllers and the scheduler, which run while this member is the leader, and
/// lets plans use their settings on any member.
fn start_components(
    args: &ServerArgs,
    scheduler: SchedulerConfig,
    server: &Arc<ApiServer>,
    stop: &CancellationToken,
    tasks: &TaskTracker,
) {
    let mut registry = Registry::default();
    let metrics = Metrics::register(&mut registry);
    let scheduler_metrics = rkube_scheduler::Metrics::register(&mut registry);
    let claim_metrics = rkube_storage::ClaimMetrics::register(&mut registry);
    server.diagnostics().add_metrics(registry);
    let failures = &args.node_failure;
    let uses_probes = !args.node.upstream_timings;
    let components = Components {
        server: Arc::clone(server),
        controllers: ControllersConfig {
            controllers: controllers(args.load_balancer),
            node_monitor_grace_period: failures.grace_period(),
            marks_nodes_early: uses_probes && failures.node_monitor_grace_period.is_none(),
            replaces_pods_early: uses_probes
                && failures.default_unreachable_toleration_seconds.is_none(),
            cluster_cidr: args.network.cluster_cidr.to_string(),
            ..ControllersConfig::default()
        },
        scheduler,
        tasks: server.diagnostics().tasks().clone(),
        metrics,
        scheduler_metrics,
        claim_metrics,
    };
    if !args.disable_plans {
        let Components { controllers, scheduler, .. } = components.clone();
        server.enable_plans(Arc::new(Planner { controllers, scheduler }), PlanLimits::default());
    }
    let scope = TermScope::new(server.terms());
    let stop = stop.clone();
    let owner = components.tasks.clone();
    tasks.spawn(async move {
        owner.finish("control-plane", || components.lead(&scope, &stop)).await;
    });
}

/// The control plane's components and their shared state.
#[derive(Clone)]
struct Components {
    server: Arc<ApiServer>,
    controllers: ControllersConfig,
    scheduler: SchedulerConfig,
    tasks: Tasks,
    metrics: Metrics,
    scheduler_metrics: rkube_scheduler::Metrics,
    claim_metrics: rkube_storage::ClaimMetrics,
}

impl Components {
    /// Runs the components whenever this member is the leader, until `stop`.
    async fn lead(&self, scope: &dyn LeaderScope, stop: &CancellationToken) {
        let work = |number, lost| self.clone().run(HeldTerm { number, lost });
        lead("control-plane", scope, &self.metrics, stop, work).await;
    }

    /// Runs the components for one term; dropping the future stops them. Each term has new caches.
    /// This leader confirms their first list, so they contain every write of earlier leaders, and a
    /// follower keeps no decoded objects.
    async fn run(self, term: HeldTerm) {
        let caches = Caches::owned_by(
            &self.tasks,
            local_client(&self.server, "system:kube-controller-manager"),
        );
        let _end = caches.end_on_drop();
        let volumes = || {
            rkube_storage::lead(
                volume_clients(&self.server),
                &caches,
                &self.metrics,
                &self.claim_metrics,
            )
        };
        let volumes =
            term.lost.run_until_cancelled(self.tasks.supervise("volume-backups", volumes));
        let notify = || {
            let client = local_client(&self.server, "rkube-status");
            rkube_notify::lead(instrument(
                client,
                self.metrics.clone(),
                Some(term.number),
                term.lost.clone(),
            ))
        };
        tokio::join!(
            term.lost.run_until_cancelled(self.tasks.supervise("notifications", notify)),
            self.run_controllers(&term, &caches),
            self.run_scheduler(&term, &caches),
            volumes
        );
    }

    async fn run_controllers(&self, term: &HeldTerm, caches: &Caches) {
        let parts = Parts {
            config: self.controllers.clone(),
            scope: Arc::new(term.clone()),
            tasks: self.tasks.clone(),
            metrics: self.metrics.clone(),
            clock: Arc::new(SystemClock),
            authority: Some(self.server.authority()),
            timers: None,
        };
        let client = local_client(&self.server, "system:kube-controller-manager");
        rkube_controller::run(client, caches.clone(), parts, term.lost.clone()).await;
    }

    async fn run_scheduler(&self, term: &HeldTerm, caches: &Caches) {
        let work = |number, lost| {
            let client = local_client(&self.server, "system:kube-scheduler");
            let client = instrument(client, self.metrics.clone(), Some(number), lost);
            let client = rkube_runtime::Client::new(client, caches.clone(), "kube-scheduler");
            let recorder =
                Recorder::new(client.clone(), DEFAULT_SCHEDULER, "", self.metrics.clone());
            let scheduler = Scheduler {
                recorder,
                caches: caches.clone(),
                client,
                metrics: self.scheduler_metrics.clone(),
                config: self.scheduler.clone(),
            };
            let tasks = self.tasks.clone();
            async move {
                let run = || scheduler.clone().run(CancellationToken::new());
                tasks.supervise("scheduler", run).await;
            }
        };
        lead("kube-scheduler", term, &self.metrics, &term.lost, work).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Cli, Command};
    use clap::Parser;
    use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
    use k8s_openapi::api::core::v1::Pod;
    use kube::api::{Api, ListParams, Patch, PatchParams, PostParams};
    use serde_json::json;
    use std::time::Instant;
    use tokio::sync::watch;

    /// A control plane whose leadership the test controls through a channel.
    struct ControlPlane {
        server: Arc<ApiServer>,
        client: kube::Client,
        terms: watch::Sender<Option<u64>>,
        tasks: Tasks,
        stop: CancellationToken,
        _dir: tempfile::TempDir,
    }

    impl ControlPlane {
        async fn start() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let server = ApiServer::start(ApiServerConfig::new(dir.path())).await.unwrap();
            let (terms, receiver) = watch::channel(None);
            let scope = TermScope::new(receiver);
            let stop = CancellationToken::new();
            let components = Components {
                server: server.clone(),
                controllers: ControllersConfig::default(),
                scheduler: SchedulerConfig::default(),
                tasks: Tasks::default(),
                metrics: Metrics::default(),
                scheduler_metrics: rkube_scheduler::Metrics::default(),
                claim_metrics: rkube_storage::ClaimMetrics::default(),
            };
            let ended = stop.clone();
            let tasks = components.tasks.clone();
            tokio::spawn(async move { components.lead(&scope, &ended).await });
            let client = local_client(&server, "test");
            ControlPlane { server, client, terms, tasks, stop, _dir: dir }
        }

        async fn count<K>(&self) -> usize
        where
            K: kube::Resource<Scope = k8s_openapi::NamespaceResourceScope, DynamicType = ()>
                + Clone
                + std::fmt::Debug
                + serde::de::DeserializeOwned,
        {
            let api = Api::<K>::namespaced(self.client.clone(), "default");
            api.list(&ListParams::default()).await.unwrap().items.len()
        }

        async fn pods(&self, wanted: usize) -> Duration {
            let start = Instant::now();
            while self.count::<Pod>().await != wanted {
                assert!(
                    start.elapsed() < Duration::from_secs(20),
                    "timed out waiting for {wanted} pods"
                );
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            start.elapsed()
        }

        /// Whether a write to `resource` was rejected with 409.
        async fn was_rejected(&self, resource: &str) -> bool {
            let request = http::Request::get("/metrics").body(Vec::new()).unwrap();
            let text = self.client.request_text(request).await.unwrap();
            text.lines().any(|line| {
                line.contains(&format!("resource=\"{resource}\"")) && line.contains("code=\"409\"")
            })
        }
    }

    fn deployment() -> Deployment {
        serde_json::from_value(json!({
            "metadata": {"name": "web"},
            "spec": {
                "replicas": 3, "selector": {"matchLabels": {"app": "web"}},
                "template": {
                    "metadata": {"labels": {"app": "web"}},
                    "spec": {"containers": [{"name": "c", "image": "a:1"}]},
                },
            },
        }))
        .unwrap()
    }

    #[tokio::test]
    async fn served_metrics_are_in_the_reference() {
        let dir = tempfile::tempdir().unwrap();
        let server = ApiServer::start(ApiServerConfig::new(dir.path())).await.unwrap();
        let Command::Server(args) = Cli::parse_from(["rkube", "server"]).command else { panic!() };
        let stop = CancellationToken::new();
        let tasks = TaskTracker::new();
        start_components(&args, SchedulerConfig::default(), &server, &stop, &tasks);
        let client = local_client(&server, "test");
        let deployments = Api::<Deployment>::namespaced(client.clone(), "default");
        deployments.create(&PostParams::default(), &deployment()).await.unwrap();
        // Once the scheduler has seen a pod, the controllers' metrics have series too.
        let mut response = String::new();
        let start = Instant::now();
        while !response.contains("scheduler_schedule_attempts_total{") {
            assert!(start.elapsed() < Duration::from_secs(20), "no scheduling attempt: {response}");
            tokio::time::sleep(Duration::from_millis(5)).await;
            let request = http::Request::get("/metrics").body(Vec::new()).unwrap();
            response = client.request_text(request).await.unwrap();
        }
        crate::reference::metrics::assert_documented(&response);
        stop.cancel();
        server.shutdown().await;
    }

    #[tokio::test]
    async fn caches_stop_when_leadership_is_lost() {
        let plane = ControlPlane::start().await;
        let deployments = Api::<Deployment>::namespaced(plane.client.clone(), "default");
        deployments.create(&PostParams::default(), &deployment()).await.unwrap();
        plane.terms.send_replace(Some(plane.server.store().status().term));
        plane.pods(3).await;
        // The handlers of the attach/detach controller hold references to the caches.
        let watches = || plane.tasks.get("cache of volumeattachments").is_some();
        assert!(watches());
        plane.terms.send_replace(None);
        let start = Instant::now();
        while watches() {
            assert!(start.elapsed() < Duration::from_secs(20), "the caches still watch");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        plane.stop.cancel();
        plane.server.shutdown().await;
    }

    #[tokio::test]
    async fn stale_term_writes_are_rejected_and_failover_creates_no_duplicates() {
        let plane = ControlPlane::start().await;
        let term = plane.server.store().status().term;
        let deployments = Api::<Deployment>::namespaced(plane.client.clone(), "default");
        deployments.create(&PostParams::default(), &deployment()).await.unwrap();

        // A deposed leader that has not noticed yet: its writes are rejected.
        plane.terms.send_replace(Some(term + 7));
        while !plane.was_rejected("replicasets").await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_eq!((plane.count::<ReplicaSet>().await, plane.count::<Pod>().await), (0, 0));

        plane.terms.send_replace(Some(term));
        let took = plane.pods(3).await;
        eprintln!("three pods {took:?} after the term began");
        plane.terms.send_replace(None);
        let patch = Patch::Merge(json!({"spec": {"replicas": 5}}));
        deployments.patch("web", &PatchParams::default(), &patch).await.unwrap();
        plane.terms.send_replace(Some(term));
        plane.pods(5).await;
        assert_eq!(plane.count::<ReplicaSet>().await, 1);
        plane.stop.cancel();
        plane.server.shutdown().await;
    }
}
