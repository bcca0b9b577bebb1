//! Makes a pod with [kept containers](rkube_api::extensions::kept) prefer the node of a deleted pod that it replaces, where the
//! agent gives it the same address. Each deleted pod attracts one new pod, so further replicas spread as usual.

use rkube_api::affinity::{NODE_NAME, NodeTerm};
use rkube_api::selector::{Operator, Requirement};
use rkube_runtime::Pod;
use std::collections::VecDeque;

/// The oldest entries are dropped beyond this number.
const MAX_ENTRIES: usize = 1024;
/// The greatest weight of a preferred term.
const WEIGHT: i64 = 100;

/// Deleted pods, oldest first. A new leader begins without any.
#[derive(Default)]
pub struct Vacancies(VecDeque<Vacancy>);

struct Vacancy {
    service: String,
    node: String,
    /// The UID of the pod that replaces it.
    successor: Option<String>,
}

fn service_of(pod: &Pod) -> Option<String> {
    rkube_api::extensions::kept::lineage(
        &pod.metadata,
        &pod.spec.as_ref()?.containers.first()?.name,
    )
}

impl Vacancies {
    pub fn add(&mut self, deleted: &Pod) {
        let Some((service, node)) = service_of(deleted).zip(deleted.node()) else { return };
        if self.0.len() == MAX_ENTRIES {
            self.0.pop_front();
        }
        self.0.push_back(Vacancy { service, node: node.into(), successor: None });
    }

    /// The preferred node affinity of a waiting pod.
    pub fn preference(&mut self, pod: &Pod) -> Option<(i64, NodeTerm)> {
        let service = service_of(pod)?;
        let uid = &pod.metadata.uid;
        let latest = |successor: &Option<String>| {
            self.0.iter().rposition(|v| v.service == service && v.successor == *successor)
        };
        let position = latest(uid).or_else(|| latest(&None))?;
        let vacancy = &mut self.0[position];
        vacancy.successor.clone_from(uid);
        let values = vec![vacancy.node.clone()];
        let name = Requirement { key: NODE_NAME.into(), operator: Operator::In, values };
        Some((WEIGHT, NodeTerm { labels: Vec::new(), name: vec![name] }))
    }
}
