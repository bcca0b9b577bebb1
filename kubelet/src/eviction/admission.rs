//! Decides which new pods a node under pressure still admits. Pure.

use super::signal::Pressure;
use crate::pod::rules::admission::Rejection;
use crate::pod::spec::resources::{CRITICAL_PRIORITY, qos_class};
use k8s_openapi::api::core::v1::{Pod, Taint};
use rkube_api::toleration::tolerates;
use std::collections::BTreeMap;

/// Checks a new pod against the node's pressure conditions.
///
/// # Errors
/// Lists the conditions, if the pod would worsen them.
pub fn admit(pod: &Pod, pressures: &BTreeMap<Pressure, String>) -> Result<(), Rejection> {
    let is_critical = pod.spec.as_ref().and_then(|spec| spec.priority) >= Some(CRITICAL_PRIORITY);
    if pressures.is_empty() || is_critical {
        return Ok(());
    }
    let is_bearable = |pressure: &Pressure| match pressure {
        Pressure::Memory => qos_class(pod) != "BestEffort" || has_toleration(pod, "memory"),
        // Such a pod can delete files. A DaemonSet's would be evicted and replaced without end.
        Pressure::Disk => runs_once(pod) && has_toleration(pod, "disk"),
        Pressure::Pids => false,
    };
    if pressures.keys().all(is_bearable) {
        return Ok(());
    }
    let names: Vec<&str> = pressures.keys().map(|pressure| pressure.condition()).collect();
    let message = format!("The node had condition: [{}]. ", names.join(" "));
    Err(Rejection { reason: "Evicted".to_owned(), message })
}

fn has_toleration(pod: &Pod, resource: &str) -> bool {
    let key = format!("node.kubernetes.io/{resource}-pressure");
    let taint = Taint { key, effect: "NoSchedule".to_owned(), ..Taint::default() };
    let mut tolerations = pod.spec.iter().flat_map(|spec| spec.tolerations.iter().flatten());
    tolerations.any(|toleration| tolerates(toleration, &taint))
}

fn runs_once(pod: &Pod) -> bool {
    pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref()) == Some("Never")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn pressure_rejects_the_pods_that_would_worsen_it() {
        let admit = |spec: Value, pressures: &[Pressure]| {
            let pod: Pod = serde_json::from_value(json!({ "spec": spec })).unwrap();
            let pressures = pressures.iter().map(|pressure| (*pressure, String::new())).collect();
            super::admit(&pod, &pressures).map_err(|rejection| rejection.message)
        };
        let plain = json!({"containers": [{"name": "a"}]});
        let requests = json!({"requests": {"memory": "1Mi"}});
        let sized = json!({"containers": [{"name": "a", "resources": requests}]});
        let tolerations =
            json!([{"key": "node.kubernetes.io/memory-pressure", "operator": "Exists"}]);
        let tolerant = json!({"containers": [{"name": "a"}], "tolerations": tolerations});
        let critical = json!({"containers": [{"name": "a"}], "priority": 2_000_001_000});
        assert_eq!(admit(plain.clone(), &[]), Ok(()));
        let expected = Err("The node had condition: [MemoryPressure]. ".to_owned());
        assert_eq!(admit(plain, &[Pressure::Memory]), expected);
        for fine in [&sized, &tolerant, &critical] {
            assert_eq!(admit(fine.clone(), &[Pressure::Memory]), Ok(()));
        }
        let both = [Pressure::Memory, Pressure::Disk];
        let rejected = Err("The node had condition: [MemoryPressure DiskPressure]. ".to_owned());
        assert_eq!([admit(sized, &both), admit(tolerant, &both)], [rejected.clone(), rejected]);
        assert_eq!(admit(critical, &both), Ok(()));
        let tolerates_all = |policy: &str| {
            let tolerations = json!([{"operator": "Exists"}]);
            json!({"containers": [], "tolerations": tolerations, "restartPolicy": policy})
        };
        assert_eq!(admit(tolerates_all("Never"), &both), Ok(()));
        assert!(admit(tolerates_all("Always"), &both).is_err());
    }
}
