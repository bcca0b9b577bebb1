//! Selects devices for a pod's containers. Pure.
//!
//! An init container has exited when the next container starts, so its devices are reused first. A pod therefore takes
//! no more than the scheduler counted for it.

use crate::pod::spec::containers::{Role, specs};
use crate::pod::spec::resources::whole;
use anyhow::{Result, anyhow};
use k8s_openapi::api::core::v1::Pod;
use rkube_api::selector::qualified_name_error;
use rkube_proto::devices::ContainerPreferredAllocationRequest as Question;
use std::collections::{BTreeMap, BTreeSet};

/// One container's request for one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceRequest<'a> {
    pub container: &'a str,
    role: Role,
    count: usize,
}

/// Whether a name is a valid extended resource name.
pub fn is_extended(name: &str) -> bool {
    let is_reserved = name.contains("kubernetes.io/") || name.starts_with("requests.");
    name.contains('/') && !is_reserved && qualified_name_error(name).is_none()
}

/// The pod's requests by extended resource, in the order in which the containers start.
pub fn device_requests(pod: &Pod) -> BTreeMap<&str, Vec<DeviceRequest<'_>>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for (spec, role) in specs(pod) {
        let limits = spec.resources.iter().flat_map(|amounts| amounts.limits.iter().flatten());
        for (name, amount) in limits.filter(|(name, _)| is_extended(name)) {
            if let Some(Ok(count @ 1..)) = whole(&amount.0).map(usize::try_from) {
                let want = DeviceRequest { container: &spec.name, role, count };
                all.entry(name.as_str()).or_default().push(want);
            }
        }
    }
    all
}

/// Whether a pod requests an extended resource, which a plugin may provide.
pub fn requests_extended_resources(pod: &Pod) -> bool {
    !device_requests(pod).is_empty()
}

/// The devices of one resource that a pod's next container can get.
#[derive(Debug)]
pub struct Pool {
    free: BTreeSet<String>,
    /// The devices of earlier init containers.
    reusable: BTreeSet<String>,
}

impl Pool {
    /// Creates a pool that can satisfy all of `wants`.
    ///
    /// # Errors
    /// Too few devices are free.
    pub fn new(free: BTreeSet<String>, wants: &[DeviceRequest]) -> Result<Self> {
        let mut kept = 0;
        let mut most = 0;
        for want in wants {
            let at_once = want.count.saturating_add(kept);
            most = most.max(at_once);
            if want.role != Role::Init {
                kept = at_once;
            }
        }
        if most <= free.len() {
            Ok(Self { free, reusable: BTreeSet::new() })
        } else {
            Err(anyhow!("not enough devices, requested: {most}, healthy and free: {}", free.len()))
        }
    }

    /// The GetPreferredAllocation request for a container; `None` if reusable devices suffice.
    pub fn preference_request(&self, want: DeviceRequest) -> Option<Question> {
        (want.count > self.reusable.len()).then(|| Question {
            available_device_ids: self.free.union(&self.reusable).cloned().collect(),
            must_include_device_ids: self.reusable.iter().cloned().collect(),
            allocation_size: i32::try_from(want.count).unwrap_or(i32::MAX),
        })
    }

    /// Takes a container's devices. Preferred devices are used if they are free.
    pub fn take(&mut self, want: DeviceRequest, preferred: &[String]) -> Vec<String> {
        let mut preferred = preferred.iter();
        let next = || {
            let reused = self.reusable.pop_first();
            let chosen = reused.or_else(|| preferred.find_map(|id| self.free.take(id)));
            chosen.or_else(|| self.free.pop_first())
        };
        let ids: Vec<_> = std::iter::from_fn(next).take(want.count).collect();
        if want.role == Role::Init {
            self.reusable.extend(ids.iter().cloned());
        }
        ids
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Role::{Init, Main, Sidecar};

    /// Runs the allocation, with each device ID written as one letter.
    fn given(free: &str, preferred: &str, wants: &[(Role, usize)]) -> String {
        let wants = Vec::from_iter(wants.iter().map(|&(role, count)| DeviceRequest {
            container: "",
            role,
            count,
        }));
        let preferred = Vec::from_iter(preferred.chars().map(String::from));
        match Pool::new(free.chars().map(String::from).collect(), &wants) {
            Ok(mut pool) => {
                Vec::from_iter(wants.iter().map(|want| pool.take(*want, &preferred).concat()))
                    .join(" ")
            }
            Err(why) => why.to_string(),
        }
    }

    #[test]
    fn init_container_devices_are_reused_but_sidecar_devices_are_not() {
        assert_eq!(given("abcd", "", &[(Init, 2), (Main, 1), (Main, 2)]), "ab a bc");
        let wants = [(Init, 1), (Sidecar, 1), (Init, 2), (Main, 1)];
        assert_eq!(given("abc", "", &wants), "a a bc b");
        assert_eq!(
            given("ab", "", &wants),
            "not enough devices, requested: 3, healthy and free: 2"
        );
    }

    #[test]
    fn duplicate_and_unavailable_preferred_devices_are_ignored() {
        assert_eq!(given("abcd", "xdd", &[(Main, 2), (Main, 1)]), "da b");
    }

    #[test]
    fn native_and_invalid_names_are_not_extended_resources() {
        assert!(is_extended("example.com/gpu"));
        for name in ["cpu", "kubernetes.io/x", "a.kubernetes.io/x", "requests.a.b/c", "a/b/c", ""] {
            assert!(!is_extended(name), "{name}");
        }
    }
}
