//! The desired replicas of the controllers of a budget's pods.

use crate::common::name;
use k8s_openapi::{
    apimachinery::pkg::apis::meta::v1::OwnerReference, apimachinery::pkg::util::intstr::IntOrString,
};
use rkube_api::object::typed::controller_of;
use rkube_api::percent;
use rkube_runtime::Pod;
use std::{collections::BTreeMap, sync::Arc};

/// The known scales of the pods' controllers, by the uid in the pods' owner references.
#[derive(Clone, Debug, Default)]
pub struct Scales {
    /// The uid of the object whose scale counts (for a ReplicaSet, possibly its Deployment), and that scale.
    pub known: BTreeMap<String, (String, i32)>,
}

/// The expected pod count of a budget.
#[derive(Debug, PartialEq)]
pub(super) struct Expected {
    /// The sum over all controllers.
    pub count: i32,
    /// Whether there are pods without a controller, whose expected number is unknown.
    pub unmanaged: bool,
}

impl Scales {
    /// The distinct controllers of these pods whose scale is unknown.
    pub(super) fn unknown(&self, pods: &[Arc<Pod>]) -> Vec<OwnerReference> {
        let mut unknown = BTreeMap::new();
        for owner in pods.iter().filter_map(|pod| controller_of(&pod.metadata)) {
            if !self.known.contains_key(&owner.uid) {
                unknown.insert(owner.uid.clone(), owner.clone());
            }
        }
        unknown.into_values().collect()
    }

    /// The sum of the scales of the pods' controllers.
    ///
    /// # Errors
    /// If a pod's controller does not exist.
    pub(super) fn expected(&self, pods: &[Arc<Pod>]) -> Result<Expected, String> {
        let mut each = BTreeMap::new();
        let mut unmanaged = false;
        for pod in pods {
            let Some(owner) = controller_of(&pod.metadata) else {
                unmanaged = true;
                continue;
            };
            let missing = || format!("found no controllers for pod {:?}", name(&pod.metadata));
            let (uid, scale) = self.known.get(&owner.uid).ok_or_else(missing)?;
            each.insert(uid, *scale);
        }
        Ok(Expected { count: each.values().sum(), unmanaged })
    }
}

/// A number, or a percentage of `total` rounded up.
pub(super) fn scaled(value: &IntOrString, total: i32) -> Result<i32, String> {
    match value {
        IntOrString::Int(number) => Ok(*number),
        IntOrString::String(text) => {
            let percent = percent::parse(text)
                .ok_or_else(|| format!("invalid value for IntOrString: {text:?}"))?;
            Ok(percent::share(percent, total, true))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentages_round_up() {
        let share = |text: &str, total| scaled(&IntOrString::String(text.into()), total);
        assert_eq!(share("90%", 10), Ok(9));
        assert_eq!(share("91%", 10), Ok(10));
        assert_eq!(share("1%", 0), Ok(0));
        assert_eq!(scaled(&IntOrString::Int(3), 1), Ok(3));
        assert!(share("x", 1).is_err());
    }
}
