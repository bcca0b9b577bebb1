//! How far the removal of a terminating pod from its Services has come.

use super::{Endpoint, Name, Services};

/// The state of a terminating pod. For several Services, the greatest value counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Departure {
    /// Waiting moves no traffic: the pod is no endpoint, is the last one, or stays published.
    Unneeded,
    /// Other endpoints have taken over.
    Replaced,
    /// An EndpointSlice does not show the termination yet.
    Pending,
}

impl Services {
    /// The state of a pod of this node.
    pub fn departure(&self, namespace: &str, pod_uid: &str) -> Departure {
        let of_service = |name: &Name| {
            let endpoints = || self.slices(name).flat_map(|slice| &slice.endpoints);
            Some(match endpoints().find(|e| e.local_pod.as_deref() == Some(pod_uid))? {
                Endpoint { ready: true, terminating: false, .. } => Departure::Pending,
                Endpoint { ready: false, .. } if endpoints().any(|e| e.ready) => {
                    Departure::Replaced
                }
                _ => Departure::Unneeded,
            })
        };
        let all = self.in_namespace(namespace).filter_map(|(name, _)| of_service(name));
        all.max().unwrap_or(Departure::Unneeded)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{services, spec};
    use super::*;
    use serde_json::json;

    #[test]
    fn pod_waits_only_while_other_endpoints_can_take_over() {
        let departure = |endpoints: &[(&str, &str)]| {
            let web = ("web", spec(json!({"clusterIP": "10.43.0.7"})), endpoints);
            services(&[web]).departure("shop", "10.42.0.5")
        };
        let ending = ("local-ending", "10.42.0.5");
        let other = "10.42.1.5";
        assert_eq!(departure(&[("local", "10.42.0.5")]), Departure::Pending);
        assert_eq!(departure(&[ending, ("ready", other)]), Departure::Replaced);
        assert_eq!(departure(&[ending, ("ending", other)]), Departure::Unneeded);
        assert_eq!(departure(&[("local", other)]), Departure::Unneeded);
    }
}
