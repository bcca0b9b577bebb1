//! Decides which ResourceClaims a pod may use and which of their devices each container gets. Pure.

use anyhow::{Context as _, Result, anyhow, bail};
use k8s_openapi::api::core::v1::{Container, Pod, PodResourceClaim};
use k8s_openapi::api::resource::v1::ResourceClaim;
use kube::ResourceExt;
use rkube_runtime::resource_claim::{
    allocation, claim_name, entries, is_controlled_by_pod, is_reserved_for, needs_claim, results,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A pod's claim, with everything needed to unprepare it after the object is deleted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Claim {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub drivers: BTreeSet<String>,
    /// The prepared devices; `None` until the claim is known to be prepared.
    pub devices: Option<Vec<Device>>,
}

/// A prepared device.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Device {
    /// The claim's requests that the device satisfies; empty means all.
    pub requests: Vec<String>,
    pub cdi: Vec<String>,
}

impl Claim {
    /// The claim to prepare for an entry of the pod's `resourceClaims`.
    ///
    /// # Errors
    /// The pod may not use the claim, or not yet.
    pub fn of(pod: &Pod, entry: &PodResourceClaim, claim: &ResourceClaim) -> Result<Self> {
        let uid = pod.uid().unwrap_or_default();
        if entry.resource_claim_template_name.is_some()
            && !is_controlled_by_pod(claim, &pod.metadata)
        {
            bail!("not created for this pod");
        }
        let allocation = allocation(claim).context("not allocated")?;
        if !is_reserved_for(claim, &uid) {
            bail!("not reserved for this pod");
        }
        Ok(Self {
            namespace: claim.namespace().unwrap_or_default(),
            name: claim.name_any(),
            uid: claim.uid().unwrap_or_default(),
            drivers: results(allocation).map(|result| result.driver.clone()).collect(),
            devices: None,
        })
    }
}

impl Device {
    /// Whether the device belongs to `request`. A driver may report the chosen subrequest as `request/subrequest`.
    fn serves(&self, request: &str) -> bool {
        let is_it = |own: &String| own == request || own.split('/').next() == Some(request);
        request.is_empty() || self.requests.is_empty() || self.requests.iter().any(is_it)
    }
}

/// Whether the pod has `resourceClaims`, so that DRA drivers take part in starting and stopping it.
pub fn has_claims(pod: &Pod) -> bool {
    entries(pod.spec.as_ref()).next().is_some()
}

/// The pod's `resourceClaims` entries that need a ResourceClaim, each with that claim's name.
///
/// # Errors
/// A claim's name is not known yet.
pub fn names(pod: &Pod) -> Result<Vec<(&PodResourceClaim, &str)>> {
    if pod.status.as_ref().is_some_and(|status| status.extended_resource_claim_status.is_some()) {
        bail!("status.extendedResourceClaimStatus is not supported");
    }
    let named = |entry| match claim_name(pod.status.as_ref(), entry) {
        Some(name) => Ok((entry, name)),
        None => Err(anyhow!("the ResourceClaim for {:?} has not been created yet", entry.name)),
    };
    entries(pod.spec.as_ref())
        .filter(|entry| needs_claim(pod.status.as_ref(), entry))
        .map(named)
        .collect()
}

/// The CDI devices of the claims and requests that a container names.
///
/// # Errors
/// A claim is not among those that the pod has prepared.
pub fn cdi_devices(pod: &Pod, container: &Container, held: &[Claim]) -> Result<Vec<String>> {
    let names = names(pod)?;
    let mut all = Vec::new();
    for used in container.resources.iter().flat_map(|resources| resources.claims.iter().flatten()) {
        if entries(pod.spec.as_ref()).all(|entry| entry.name != used.name) {
            bail!("{:?} is not among the pod's resourceClaims", used.name);
        }
        let Some((_, name)) = names.iter().find(|(entry, _)| entry.name == used.name) else {
            continue;
        };
        let devices = held.iter().filter(|c| c.name == *name).find_map(|c| c.devices.as_ref());
        let devices = devices.with_context(|| format!("ResourceClaim {name} is not prepared"))?;
        let request = used.request.as_deref().unwrap_or("");
        if !devices.is_empty() && !devices.iter().any(|device| device.serves(request)) {
            bail!("ResourceClaim {name} has no device for the request {request:?}");
        }
        // Keep the driver's order, because later edits override earlier ones.
        for id in devices.iter().filter(|device| device.serves(request)).flat_map(|d| &d.cdi) {
            if !all.contains(id) {
                all.push(id.clone());
            }
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;
    use serde_json::{Value, from_value, json};

    fn pod() -> Pod {
        let entries = json!([{"name": "gpu", "resourceClaimTemplateName": "t"}]);
        from_value(json!({"metadata": {"uid": "u"},
            "spec": {"containers": [], "resourceClaims": entries},
            "status": {"resourceClaimStatuses": [{"name": "gpu", "resourceClaimName": "c"}]}}))
        .unwrap()
    }

    fn claim(owner: &str, consumer: &str) -> Result<Claim> {
        let claim = json!({
            "metadata": {"name": "c", "ownerReferences": [{"uid": owner, "controller": true}]},
            "status": {"allocation": {}, "reservedFor": [{"uid": consumer}]}});
        let pod = pod();
        Claim::of(&pod, entries(pod.spec.as_ref()).next().unwrap(), &from_value(claim).unwrap())
    }

    #[test]
    fn pod_cannot_use_another_pods_claim() {
        assert_eq!(claim("other", "u").error_text(), "not created for this pod");
        assert_eq!(claim("u", "other").error_text(), "not reserved for this pod");
    }

    #[test]
    fn container_gets_its_requested_devices_or_fails_to_start() {
        let got = |devices: &Value, used: Value| {
            let held = Claim { devices: from_value(devices.clone()).unwrap(), ..claim("u", "u")? };
            let container = from_value(json!({"resources": {"claims": used}})).unwrap();
            cdi_devices(&pod(), &container, &[held]).map(|all| all.join(" "))
        };
        let two = json!([{"requests": ["a"], "cdi": ["ctl", "0"]},
            {"requests": ["b/small"], "cdi": ["ctl", "1"]}]);
        let request = |name: &str| json!([{"name": "gpu", "request": name}]);
        assert_eq!(got(&two, json!([])).unwrap(), "");
        assert_eq!(got(&two, json!([{"name": "gpu"}])).unwrap(), "ctl 0 1");
        assert_eq!(got(&two, request("b")).unwrap(), "ctl 1");
        assert_eq!(got(&json!([{"requests": [], "cdi": ["0"]}]), request("b")).unwrap(), "0");
        for (devices, used, why) in [
            (&two, request("x"), "ResourceClaim c has no device for the request \"x\""),
            (&two, json!([{"name": "x"}]), "\"x\" is not among the pod's resourceClaims"),
            (&Value::Null, request("a"), "ResourceClaim c is not prepared"),
        ] {
            assert_eq!(got(devices, used).error_text(), why);
        }
    }
}
