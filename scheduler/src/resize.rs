//! Effective requests of a pod during an in-place resize: for each container, the maximum of its desired, allocated and
//! actual requests.

use k8s_openapi::api::core::v1::{Container, ContainerStatus, PodSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use rkube_api::object::typed::container_statuses;
use rkube_api::quantity::Quantity;
use rkube_runtime::Pod;
use std::borrow::Cow;
use std::collections::BTreeMap;

type Amounts = BTreeMap<String, Text>;

/// The pod's spec with its effective requests.
pub fn counted(pod: &Pod) -> Cow<'_, PodSpec> {
    let empty = || Cow::Owned(PodSpec::default());
    let Some(spec) = &pod.spec else { return empty() };
    let mut counted = Cow::Borrowed(&**spec);
    let Some(status) = &pod.status else { return counted };
    let conditions = status.conditions.iter().flatten();
    let infeasible = conditions
        .into_iter()
        .any(|c| c.type_ == "PodResizePending" && c.reason.as_deref() == Some("Infeasible"));
    for known in container_statuses(status) {
        let Some(desired) = find(&counted, &known.name).map(requests_of) else { continue };
        let effective = count(&desired, known, infeasible);
        if effective != desired
            && let Some(container) = find_mut(counted.to_mut(), &known.name)
        {
            container.resources.get_or_insert_default().requests = Some(effective);
        }
    }
    counted
}

fn requests_of(container: &Container) -> Amounts {
    container.resources.as_ref().and_then(|r| r.requests.clone()).unwrap_or_default()
}

/// The maximum of the desired, allocated and actual requests. Desired requests are ignored if the resize is infeasible.
fn count(desired: &Amounts, known: &ContainerStatus, infeasible: bool) -> Amounts {
    let used = known.resources.as_ref().and_then(|r| r.requests.as_ref());
    let others: Vec<&Amounts> = known.allocated_resources.iter().chain(used).collect();
    let (first, rest) = match (infeasible, others.as_slice()) {
        (true, [first, rest @ ..]) => (*first, rest),
        _ => (desired, others.as_slice()),
    };
    let mut largest = first.clone();
    for (name, amount) in rest.iter().flat_map(|amounts| amounts.iter()) {
        let value = |text: &Text| Quantity::parse(&text.0).unwrap_or(Quantity::ZERO);
        let known = largest.get(name).map_or(Quantity::ZERO, value);
        if value(amount) > known {
            largest.insert(name.clone(), amount.clone());
        }
    }
    largest
}

fn find<'a>(spec: &'a PodSpec, name: &str) -> Option<&'a Container> {
    let mut all = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    all.find(|container| container.name == name)
}

fn find_mut<'a>(spec: &'a mut PodSpec, name: &str) -> Option<&'a mut Container> {
    let mut all = spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten());
    all.find(|container| container.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::Resources;
    use serde_json::{Value, json};

    fn cpu(desired: &str, allocated: &str, used: &str, conditions: Value) -> i64 {
        let requests = |cpu: &str| json!({"requests": {"cpu": cpu}});
        let pod: Pod = serde_json::from_value(json!({
            "spec": {"containers": [{"name": "c", "resources": requests(desired)}]},
            "status": {
                "conditions": conditions,
                "containerStatuses": [{
                    "name": "c", "image": "", "imageID": "", "ready": true, "restartCount": 0,
                    "allocatedResources": {"cpu": allocated}, "resources": requests(used),
                }],
            },
        }))
        .unwrap();
        Resources::of_pod(&counted(&pod)).cpu_milli
    }

    #[test]
    fn largest_request_counts_unless_resize_is_infeasible() {
        assert_eq!(cpu("1", "1", "1", json!([])), 1000);
        assert_eq!(cpu("2", "1", "1", json!([])), 2000);
        assert_eq!(cpu("500m", "500m", "1", json!([])), 1000);
        let never = json!([{"type": "PodResizePending", "status": "True", "reason": "Infeasible"}]);
        assert_eq!(cpu("200", "1", "1", never), 1000);
    }
}
