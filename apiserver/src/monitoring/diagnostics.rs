//! Components that live in the same process and show through this server: their metrics stand
//! under its `/metrics`, their faults in its `/readyz`.

use crate::monitoring::health::{COMPONENTS, Check, NODE};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use rkube_process::Tasks;

/// What a component says is wrong with it; None if nothing.
pub type Fault = Box<dyn Fn() -> Option<String> + Send + Sync>;

/// The components that announced themselves, and the tasks of all.
pub struct Diagnostics {
    tasks: Tasks,
    registries: Mutex<Vec<Registry>>,
    checks: Mutex<Vec<(&'static str, Fault)>>,
}

impl Default for Diagnostics {
    fn default() -> Self {
        let (tasks, mut registry) = (Tasks::default(), Registry::default());
        tasks.register(&mut registry);
        Diagnostics { tasks, registries: Mutex::new(vec![registry]), checks: Mutex::default() }
    }
}

impl Diagnostics {
    /// The owner of everything that runs for long in this process. While one of its tasks is down,
    /// the check `components` says which.
    pub fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    /// The owner of what the node beside this server does. The check `node` tells of it, and the
    /// server is ready all the same.
    pub fn node_tasks(&self) -> Tasks {
        self.tasks.group(NODE)
    }

    /// Shows these metrics with the server's own.
    pub fn add_metrics(&self, registry: Registry) {
        self.registries.lock().push(registry);
    }

    /// Makes readiness depend on this check.
    pub fn add_check(&self, name: &'static str, fault: Fault) {
        self.checks.lock().push((name, fault));
    }

    /// Their metrics as text, without an end mark.
    pub(crate) fn metrics(&self) -> Result<String, std::fmt::Error> {
        let mut text = String::new();
        for registry in self.registries.lock().iter() {
            prometheus_client::encoding::text::encode_registry(&mut text, registry)?;
        }
        Ok(text)
    }

    /// Their checks, made now.
    pub(crate) fn checks(&self) -> Vec<Check> {
        let own = [
            Check { name: COMPONENTS, fault: self.tasks.fault() },
            Check { name: NODE, fault: self.node_tasks().fault() },
        ];
        let checks = self.checks.lock();
        let others = checks.iter().map(|(name, fault)| Check { name, fault: fault() });
        own.into_iter().chain(others).collect()
    }
}
