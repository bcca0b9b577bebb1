//! The test harness, which gives each test the cluster, a client and its own namespace.

use crate::cluster::{Cluster, Namespace};
use anyhow::{Context, Result};
use futures::future::LocalBoxFuture;
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use libtest_mimic::{Failed, Trial};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::RwLock;

/// How long a test may take. Upstream's timeouts are longer.
const TEST_TIMEOUT: Duration = Duration::from_secs(300);

type Run = for<'a> fn(&'a TestContext<'a>) -> LocalBoxFuture<'a, Result<()>>;

/// A test with its upstream name.
pub struct Test {
    pub name: &'static str,
    run: Run,
    alone: bool,
}

impl Test {
    pub const fn new(name: &'static str, run: Run) -> Self {
        Self { name, run, alone: false }
    }

    /// A test that changes shared state and must run alone.
    pub const fn serial(name: &'static str, run: Run) -> Self {
        Self { name, run, alone: true }
    }

    pub fn trial(&self, world: Option<SharedState>) -> Trial {
        let run = self.run;
        let alone = self.alone;
        Trial::test(self.name, move || {
            let world = world.ok_or_else(|| Failed::from("no cluster"))?;
            world.run(run, alone).map_err(|error| Failed::from(format!("{error:?}")))
        })
    }
}

/// Defines tests by their titles. Each upstream name is the title between a common prefix and suffix.
macro_rules! tests {
    ($before:literal, $behind:literal; $($title:literal => $run:expr;)*) => {
        &[$($crate::world::Test::new(
            concat!($before, " ", $title, " ", $behind),
            |ctx| Box::pin(async move { $run(ctx).await }),
        )),*]
    };
}
pub(crate) use tests;

/// The state that all tests share.
#[derive(Clone)]
pub struct SharedState {
    cluster: Arc<Cluster>,
    runtime: Arc<Runtime>,
    /// Serial tests hold this lock for writing, and all others for reading.
    turn: Arc<RwLock<()>>,
    number: Arc<AtomicUsize>,
}

impl SharedState {
    pub fn new(cluster: Arc<Cluster>) -> Self {
        Self {
            cluster,
            runtime: Arc::new(Runtime::new().expect("a runtime")),
            turn: Arc::default(),
            number: Arc::default(),
        }
    }

    fn run(&self, run: Run, alone: bool) -> Result<()> {
        let name = format!("conformance-{}", self.number.fetch_add(1, Ordering::Relaxed));
        let work = async {
            let (_shared, _alone) = if alone {
                (None, Some(self.turn.write().await))
            } else {
                (Some(self.turn.read().await), None)
            };
            let kubeconfig = Kubeconfig::read_from(self.cluster.kubeconfig())?;
            let config =
                Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?;
            let ctx = TestContext {
                cluster: &self.cluster,
                config: config.clone(),
                client: Client::try_from(config)?,
                namespace: self.cluster.namespace(&name),
            };
            tokio::time::timeout(TEST_TIMEOUT, run(&ctx))
                .await
                .context("not within the time limit")?
        };
        self.runtime.block_on(work)
    }
}

/// The context of one test.
pub struct TestContext<'a> {
    /// The cluster, for kubectl and rkubectl.
    pub cluster: &'a Cluster,
    /// The administrator's client configuration.
    pub config: Config,
    /// A client that authenticates as the administrator.
    pub client: Client,
    namespace: Namespace<'a>,
}

impl TestContext<'_> {
    /// The test's namespace.
    pub fn namespace(&self) -> &str {
        &self.namespace.name
    }
}
