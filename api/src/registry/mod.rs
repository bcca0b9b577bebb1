//! The registry of kinds. Each entry has a kind's names, scope, columns, selectable fields, subresources, and the rules
//! that the type table cannot express.
//!
//! Each kind (or small group of kinds) has one module here, whose `entries` function declares it; [`builtin`] lists
//! them. All rules are pure.

mod access;
mod age;
mod api_service;
mod autoscaler;
mod builder;
pub mod certificate;
mod component;
mod conditions;
mod config;
pub mod crd;
mod cron_job;
pub mod custom;
mod daemon_set;
mod device;
mod device_taint;
mod disruption;
mod docker;
mod endpoint_slice;
mod endpoints;
mod event;
mod field;
mod flow;
mod index;
mod ingress;
mod job;
mod kind;
#[cfg(test)]
mod kinds_tests;
mod limit_range;
mod member;
mod metadata;
mod migration;
mod names;
mod namespace;
mod network;
mod node;
mod pod;
mod pod_peer;
mod policy;
mod print;
mod priority_class;
mod quota;
pub mod rbac;
mod rules;
mod runtime_class;
mod service;
mod stateful_set;
mod storage;
mod template;
#[cfg(test)]
mod tests;
mod trust_bundle;
pub mod usage;
#[cfg(test)]
mod validation_tests;
mod volume;
mod webhook;
mod workload;

pub use age::human_duration;
pub use index::{bump_generation, index_terms};
pub use kind::{Column, Conversion, Kind, Strategy, Subresource, Target};
pub use names::path_segment as path_segment_errors;
pub use priority_class::SYSTEM_PRIORITY_CLASSES;

use std::cmp::Reverse;
use std::sync::{Arc, LazyLock};

/// All kinds that are served, in discovery order.
pub struct Registry {
    /// Core group first, then by group and plural.
    pub kinds: Vec<Arc<Kind>>,
}

/// The built-in kinds.
pub fn builtin() -> &'static Registry {
    static BUILTIN: LazyLock<Registry> = LazyLock::new(|| {
        let entries = [
            api_service::entries(),
            autoscaler::entries(),
            component::entries(),
            certificate::entries(),
            config::entries(),
            cron_job::entries(),
            daemon_set::entries(),
            device::entries(),
            device_taint::entries(),
            disruption::entries(),
            crd::entries(),
            endpoint_slice::entries(),
            endpoints::entries(),
            event::entries(),
            flow::entries(),
            ingress::entries(),
            job::entries(),
            limit_range::entries(),
            member::entries(),
            migration::entries(),
            namespace::entries(),
            network::entries(),
            node::entries(),
            pod::entries(),
            pod_peer::entries(),
            priority_class::entries(),
            quota::entries(),
            runtime_class::entries(),
            rbac::entries(),
            service::entries(),
            stateful_set::entries(),
            storage::entries(),
            template::entries(),
            trust_bundle::entries(),
            usage::entries(),
            volume::entries(),
            webhook::entries(),
            policy::entries(),
            workload::entries(),
        ];
        Registry::new(entries.into_iter().flatten().map(Arc::new).collect())
    });
    &BUILTIN
}

impl Registry {
    /// Creates a registry of these kinds, sorted in discovery order.
    pub fn new(mut kinds: Vec<Arc<Kind>>) -> Self {
        kinds.sort_by(|a, b| {
            let place = |k: &'_ Kind| (k.group.clone(), version_rank(&k.version));
            (place(a), &a.plural).cmp(&(place(b), &b.plural))
        });
        Registry { kinds }
    }

    /// Looks up a kind by group, version and resource.
    pub fn resource(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<Kind>> {
        self.kinds.iter().find(|k| k.plural == plural && k.group == group && k.version == version)
    }

    /// Looks up a kind by group, version and kind.
    pub fn kind(&self, group: &str, version: &str, kind: &str) -> Option<&Arc<Kind>> {
        self.kinds.iter().find(|k| k.kind == kind && k.group == group && k.version == version)
    }

    /// The first kind whose short name, singular, plural or kind matches, case-insensitively. `name.group` selects the
    /// group.
    pub fn by_short_name(&self, name: &str) -> Option<&Arc<Kind>> {
        let name = name.to_lowercase();
        let (word, group) = match name.split_once('.') {
            Some((word, group)) => (word, Some(group)),
            None => (name.as_str(), None),
        };
        self.kinds.iter().find(|k| {
            let known = k.plural == word
                || k.singular == word
                || k.kind.to_lowercase() == word
                || k.short_names.iter().any(|s| s == word);
            known && group.is_none_or(|g| k.group == g)
        })
    }
}

/// The sort key of a version in discovery, as upstream: GA, then beta, then alpha, each with the highest numbers first,
/// then all other names alphabetically.
pub fn version_rank(version: &str) -> (u8, Reverse<(u64, u64)>, String) {
    let ranked = || {
        let rest = version.strip_prefix('v')?;
        let (stage, major, minor) = match (rest.split_once("beta"), rest.split_once("alpha")) {
            (Some((major, minor)), _) => (1, major, minor),
            (_, Some((major, minor))) => (2, major, minor),
            _ => (0, rest, "0"),
        };
        Some((stage, Reverse((major.parse().ok()?, minor.parse().ok()?)), String::new()))
    };
    ranked().unwrap_or_else(|| (3, Reverse((0, 0)), version.into()))
}
