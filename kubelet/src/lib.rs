//! The node agent: pod workers, probes, volumes, node status, and the log/exec/port-forward server.
//!
//! [`run`] is one node's kubelet. It needs a client of any Kubernetes API server and a container runtime. It stops when
//! its shutdown token is cancelled and leaves all containers running, unless the host is shutting down or a halt
//! is requested ([`shutdown`]).

mod build_node;
mod builds;
mod caller;
pub mod config;
pub mod context;
mod diagnostics;
mod egress;
mod eviction;
pub mod host;
pub mod images;
mod keyed_locks;
pub mod leftovers;
pub mod logs;
mod metrics;
pub mod node;
mod plugins;
pub mod pod;
mod pods;
mod poll_delays;
mod recorder;
pub mod server;
pub mod shutdown;
mod space;
pub mod storage;
mod streams;
mod tenants;
mod usage;
mod user_namespaces;

pub use config::KubeletConfig;
pub use context::{NoPodNetwork, PodNetwork};
pub use host::cgroup::Cgroups;
pub use host::cgroup::names::as_slice;
pub use host::files::directory_id;

use context::Context;
use futures::future::BoxFuture;
use images::{gc, sharing};
use kube::Client;
use logs::deleted_logs;
use node::machine::Machine;
use plugins::{devices, dra, watcher};
use pod::spec::env::Placement;
use pods::manager;
use pods::objects::Objects;
use rkube_cri::Runtime;
use rkube_process::Tasks;
use std::sync::Arc;
use std::time::Duration;
use storage::standby;
use thiserror::Error;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// The capacity of the channels for changed object keys and for worker messages.
const CHANNEL_CAPACITY: usize = 64;
/// How often a runtime that is still starting is polled.
const RUNTIME_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Why a kubelet could not start.
#[derive(Debug, Error)]
pub enum KubeletError {
    /// A directory or file of the node is unusable.
    #[error("{what}: {source}")]
    Io {
        /// The path and its purpose.
        what: String,
        /// The underlying error.
        source: std::io::Error,
    },
    /// A setting is invalid.
    #[error("{0}")]
    Setting(String),
    /// The server's certificate is unusable.
    #[error("kubelet server: {0}")]
    Tls(String),
}

/// Runs a node's kubelet until `shutdown`. The runtime may start later; containers outlive the kubelet. Long-running
/// tasks belong to `tasks`. It may be restarted after a panic: everything ends with the future, and the next run adopts
/// the running containers.
///
/// # Errors
/// Its directories cannot be created, its state cannot be read, or its server cannot listen.
pub fn run(
    config: KubeletConfig,
    client: Client,
    runtime: Arc<dyn Runtime>,
    network: Arc<dyn PodNetwork>,
    tasks: Tasks,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), KubeletError>> {
    // Boxed, because a crate that awaits it unboxed would compile all of it again.
    Box::pin(run_node(config, client, runtime, network, tasks, shutdown))
}

async fn run_node(
    config: KubeletConfig,
    client: Client,
    runtime: Arc<dyn Runtime>,
    network: Arc<dyn PodNetwork>,
    tasks: Tasks,
    stop: CancellationToken,
) -> Result<(), KubeletError> {
    let config = config.with_defaults_of_host();
    eviction::thresholds::thresholds(&config).map_err(KubeletError::Setting)?;
    node::reservation::mark_if_new(&config).map_err(|source| KubeletError::Io {
        what: config.data_dir.display().to_string(),
        source,
    })?;
    for dir in [config.pods_dir(), config.log_root(), config.log_links_dir()] {
        std::fs::create_dir_all(&dir)
            .map_err(|source| KubeletError::Io { what: dir.display().to_string(), source })?;
    }
    rkube_cri::OBSERVER.get_or_init(|| metrics::observe_runtime_call);
    let unreadable = |source| KubeletError::Io { what: "the state of the node".into(), source };
    let machine = Machine::detect(&config).map_err(unreadable)?;
    let place = Placement {
        node: config.node_name.clone(),
        host_ips: config.node_ips().collect(),
        pod_ips: Vec::new(),
        node_cpu_milli: machine.cpu_milli,
        node_memory: machine.allocatable_memory(),
        node_storage: machine.storage,
    };
    let (changed, changes) = mpsc::channel(CHANNEL_CAPACITY);
    let objects = Objects::start(client.clone(), changed, tasks.clone());
    let context = Arc::new(
        Context::new(config, client, runtime.clone(), objects, network, place, tasks.clone())
            .map_err(unreadable)?,
    );
    // The previous agent may have died in a backup, together with the process that thaws the pods.
    context.cgroups.thaw_all(&context.config.cgroup_root);
    let shutdown = CancellationToken::new();
    let (order, orders) = mpsc::channel(CHANNEL_CAPACITY);
    let day = Arc::new(usage::day::Day::load(&context));
    let served =
        server::start(context.clone(), day.clone(), order.clone(), shutdown.clone()).await?;
    let sampled = context.clone();
    let measured = context.clone();
    let _day = tasks.spawn("usage", move || day.clone().run(sampled.clone()));
    let _almost_full =
        tasks.spawn("full-volumes", move || usage::almost_full::run(measured.clone()));
    let counted = context.clone();
    let _limits =
        tasks.spawn("process-limits", move || usage::process_limits::run(counted.clone()));
    let tested = context.clone();
    let _health = tasks.spawn("failed-volumes", move || storage::health::run(tested.clone()));
    let observed = context.clone();
    let _disks = tasks.spawn("full-disks", move || space::warning::run(observed.clone()));
    let tokens = (stop, shutdown.clone());
    let last = shutdown::handle_stop(tokens, context.clone(), order.clone());
    let _last = AbortOnDropHandle::new(tokio::spawn(last));
    let watched = context.clone();
    let _drivers = context.csi.start(&tasks);
    let found = context.clone();
    let _plugins = tasks.spawn("plugins", move || watcher::follow(found.clone()));
    let offered = context.devices.clone();
    let root = context.config.kubelet_root_dir.clone();
    let _devices = tasks
        .spawn("device-plugins", move || devices::socket::serve(offered.clone(), root.clone()));
    let of = context.clone();
    let _slices = tasks.spawn("resource-slices", move || {
        let node = of.config.node_name.clone();
        let drivers = of.dra.drivers.watch();
        dra::slices::withdraw(of.client.clone(), node, drivers, dra::slices::WIPING_DELAY)
    });
    let _eviction = tasks.spawn("eviction", move || eviction::run(watched.clone(), order.clone()));
    let followed = context.clone();
    let shared = context.clone();
    let _catalog = tasks.spawn("image-catalog", move || sharing::upkeep::watch(followed.clone()));
    let deleted_logs = deleted_logs::DeletedLogs::new(&context.config);
    let _deleted_logs = tasks.spawn("deleted-logs", move || deleted_logs.clone().run());
    let replicated = context.clone();
    let _standby = tasks.spawn("standby-volumes", move || standby::upkeep::run(replicated.clone()));
    let status_context = context.clone();
    let _node = tasks
        .spawn("node-status", move || node::register::run(status_context.clone(), machine.clone()));
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = await_runtime(runtime.as_ref()) => {
            let tidied = context.clone();
            let compared = context.clone();
            let _housekeeping = [
                tasks.spawn("housekeeping", move || gc::run(tidied.clone())),
                tasks.spawn("shared-images", move || sharing::upkeep::run(shared.clone())),
                tasks.spawn("leftovers", move || {
                    leftovers::run(compared.clone())
                }),
            ];
            let pods = manager::run(context.clone(), (changes, orders), shutdown.clone());
            tokio::join!(pods, context.builds.recover());
        }
    }
    drop(served);
    Ok(())
}

async fn await_runtime(runtime: &dyn Runtime) {
    while runtime.version().await.is_err() {
        tokio::time::sleep(RUNTIME_POLL_INTERVAL).await;
    }
}
