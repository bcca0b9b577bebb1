//! PodDisruptionBudgets, which preemption respects where possible.

use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use rkube_api::selector::LabelSelector;

/// The fields of a PodDisruptionBudget that preemption reads.
#[derive(Clone, Debug)]
pub struct Budget {
    pub selector: LabelSelector,
    /// `status.disruptionsAllowed`
    pub allowed: i32,
    /// The names of the pods whose eviction the budget has already allowed.
    pub disrupted: Vec<String>,
}

impl Budget {
    /// Reads a budget. One without a selector covers no pod, as in Kubernetes.
    pub fn of(budget: &PodDisruptionBudget) -> Self {
        let selector = budget.spec.as_ref().and_then(|s| s.selector.as_ref());
        let selector = selector.map(LabelSelector::from_typed).and_then(Result::ok);
        let status = budget.status.as_ref();
        let disrupted = status.and_then(|s| s.disrupted_pods.as_ref());
        Budget {
            selector: selector.unwrap_or(LabelSelector::nothing()),
            allowed: status.and_then(|s| s.disruptions_allowed).unwrap_or(0),
            disrupted: disrupted.into_iter().flat_map(|pods| pods.keys().cloned()).collect(),
        }
    }
}
