//! Exposes the other components of this process through the API server: their metrics in `/metrics` and their health
//! checks in `/readyz`.

use crate::monitoring::health::{COMPONENTS_CHECK, Check, NODE_CHECK};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use rkube_process::Tasks;

/// A component's health check. Returns the failure, or `None` if it is healthy.
pub type HealthCheck = Box<dyn Fn() -> Option<String> + Send + Sync>;

/// The registered metrics and health checks, and the supervised tasks of all components.
pub struct Diagnostics {
    tasks: Tasks,
    registries: Mutex<Vec<Registry>>,
    checks: Mutex<Vec<(&'static str, HealthCheck)>>,
}

impl Default for Diagnostics {
    fn default() -> Self {
        let tasks = Tasks::default();
        let mut registry = Registry::default();
        tasks.register(&mut registry);
        Diagnostics { tasks, registries: Mutex::new(vec![registry]), checks: Mutex::default() }
    }
}

impl Diagnostics {
    /// The supervisor of this process's long-running tasks. While one is down, the `components` check fails and names
    /// it.
    pub fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    /// The supervisor of the tasks of the node that runs in this process. The `node` check reports their failures, but
    /// does not affect the server's readiness.
    pub fn node_tasks(&self) -> Tasks {
        self.tasks.group(NODE_CHECK)
    }

    /// Serves these metrics along with the server's own.
    pub fn add_metrics(&self, registry: Registry) {
        self.registries.lock().push(registry);
    }

    /// Makes readiness depend on this check.
    pub fn add_check(&self, name: &'static str, check: HealthCheck) {
        self.checks.lock().push((name, check));
    }

    /// The components' metrics as text, without the EOF marker.
    pub(crate) fn metrics(&self) -> Result<String, std::fmt::Error> {
        let mut text = String::new();
        for registry in self.registries.lock().iter() {
            prometheus_client::encoding::text::encode_registry(&mut text, registry)?;
        }
        Ok(text)
    }

    /// Runs the components' checks.
    pub(crate) fn checks(&self) -> Vec<Check> {
        let task_checks = [
            Check { name: COMPONENTS_CHECK, failure: self.tasks.failure() },
            Check { name: NODE_CHECK, failure: self.node_tasks().failure() },
        ];
        let checks = self.checks.lock();
        let others = checks.iter().map(|(name, check)| Check { name, failure: check() });
        task_checks.into_iter().chain(others).collect()
    }
}
