//! The kinds that components read as typed structs.

use super::{Caches, Index, Store, Stored};
use crate::ObjectKey;
use k8s_openapi::{
    api::{
        admissionregistration::v1::ValidatingAdmissionPolicy,
        apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet},
        autoscaling::v2::HorizontalPodAutoscaler,
        batch::v1::{CronJob, Job},
        certificates::v1::CertificateSigningRequest,
        coordination::v1::Lease,
        core::v1::{
            ConfigMap, Container, Endpoints, Event, Namespace, Node, PersistentVolume,
            PersistentVolumeClaim, Pod, ReplicationController, ResourceQuota, Secret, Service,
            ServiceAccount,
        },
        discovery::v1::EndpointSlice,
        networking::v1::{Ingress, IngressClass},
        policy::v1::PodDisruptionBudget,
        rbac::v1::ClusterRole,
        resource::v1::{
            DeviceClass, DeviceTaintRule, ResourceClaim, ResourceClaimTemplate, ResourceSlice,
        },
        storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kube::{Api, Resource};
use rkube_api::{claims::claim_name, csi::unique_name};
use serde::{Serialize, de::DeserializeOwned};
use std::fmt::Debug;

/// A kind that has a typed store and can be written through [`Client`](crate::Client).
pub trait Cached:
    Stored + Resource<DynamicType = ()> + DeserializeOwned + Serialize + Debug
{
    /// The kind's API in a namespace; the namespace is ignored for kinds of the cluster.
    fn api(client: kube::Client, namespace: &str) -> Api<Self>;

    /// Feeds a store with those objects that a field selector chooses. Each kind has this function of its
    /// own, so that reading it from JSON, which is a lot of code, is compiled here once and not again in
    /// every crate that has a cache of it.
    fn watch(caches: &Caches, store: &Store<Self>, field_selector: &str);
}

macro_rules! cached {
    ($kind:ty, namespaced $(, |$o:ident| $terms:expr)? $(, trim: $trim:path)?) => {
        cached!(@stored $kind $(, |$o| $terms)? $(, trim: $trim)?);
        impl Cached for $kind {
            fn api(client: kube::Client, namespace: &str) -> Api<Self> {
                Api::namespaced(client, namespace)
            }

            cached!(@watch);
        }
    };
    ($kind:ty, cluster $(, |$o:ident| $terms:expr)?) => {
        cached!(@stored $kind $(, |$o| $terms)?);
        impl Cached for $kind {
            fn api(client: kube::Client, _namespace: &str) -> Api<Self> {
                Api::all(client)
            }

            cached!(@watch);
        }
    };
    (@watch) => {
        fn watch(caches: &Caches, store: &Store<Self>, field_selector: &str) {
            caches.watch_typed(store, field_selector);
        }
    };
    (@stored $kind:ty $(, |$o:ident| $terms:expr)? $(, trim: $trim:path)?) => {
        impl Stored for $kind {
            fn object_meta(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn object_meta_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
            $(
                fn terms(&self) -> Vec<(Index, String)> {
                    let $o = self;
                    $terms
                }
            )?
            $(
                fn trim(&mut self) {
                    $trim(self);
                }
            )?
        }
    };
}

cached!(
    Pod,
    namespaced,
    |pod| terms_of_pod(pod),
    trim: trim_pod
);
cached!(EndpointSlice, namespaced, |slice| slice
    .metadata
    .labels
    .iter()
    .filter_map(|labels| Some((Index::Service, labels.get("kubernetes.io/service-name")?.clone())))
    .collect());
cached!(CSIDriver, cluster);
cached!(CSINode, cluster);
cached!(CSIStorageCapacity, namespaced);
cached!(CertificateSigningRequest, cluster);
cached!(ClusterRole, cluster);
cached!(ConfigMap, namespaced);
cached!(ControllerRevision, namespaced);
cached!(DaemonSet, namespaced);
cached!(CronJob, namespaced);
cached!(Deployment, namespaced);
cached!(DeviceClass, cluster);
cached!(DeviceTaintRule, cluster);
cached!(Endpoints, namespaced);
cached!(Event, namespaced);
cached!(Job, namespaced);
cached!(HorizontalPodAutoscaler, namespaced);
cached!(Ingress, namespaced);
cached!(IngressClass, cluster);
cached!(Lease, namespaced);
cached!(Namespace, cluster);
cached!(Node, cluster);
cached!(PersistentVolume, cluster, |volume| terms_of_volume(volume));
cached!(PersistentVolumeClaim, namespaced);
cached!(PodDisruptionBudget, namespaced);
cached!(ReplicaSet, namespaced);
cached!(ReplicationController, namespaced);
cached!(ResourceClaim, namespaced);
cached!(ResourceClaimTemplate, namespaced);
cached!(ResourceQuota, namespaced);
cached!(ResourceSlice, cluster);
cached!(Secret, namespaced);
cached!(Service, namespaced);
cached!(ServiceAccount, namespaced);
cached!(StatefulSet, namespaced);
cached!(StorageClass, cluster);
cached!(ValidatingAdmissionPolicy, cluster);
cached!(VolumeAttachment, cluster, |attachment| {
    let spec = &attachment.spec;
    let volume = spec.source.persistent_volume_name.clone();
    let node = (Index::Node, spec.node_name.clone());
    volume.map(|volume| (Index::Volume, volume)).into_iter().chain([node]).collect()
});

fn terms_of_pod(pod: &Pod) -> Vec<(Index, String)> {
    let Some(spec) = &pod.spec else { return Vec::new() };
    let namespace = pod.metadata.namespace.as_deref().unwrap_or("");
    let claims = spec.volumes.iter().flatten().filter_map(|volume| claim_name(pod, volume));
    let claims = claims.map(|claim| (Index::Claim, ObjectKey::new(namespace, claim).to_string()));
    let node = spec.node_name.clone().map(|node| (Index::Node, node));
    node.into_iter().chain(claims).collect()
}

fn terms_of_volume(volume: &PersistentVolume) -> Vec<(Index, String)> {
    let csi = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
    let name = csi.map(|csi| (Index::Volume, unique_name(&csi.driver, &csi.volume_handle)));
    name.into_iter().chain([(Index::Claim, claim_of(volume))]).collect()
}

/// The key of the claim that a volume is for; empty for a volume that nobody has.
fn claim_of(volume: &PersistentVolume) -> String {
    let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    let part = |text: &Option<String>| text.clone().unwrap_or_default();
    claim.map_or(String::new(), |claim| {
        ObjectKey::new(part(&claim.namespace), part(&claim.name)).to_string()
    })
}

/// Drops what only nodes read: a volume's struct alone takes 3 KiB, and every pod has one for its
/// token. Whoever writes a pod from here must patch it, never replace it.
fn trim_pod(pod: &mut Pod) {
    let Some(spec) = &mut pod.spec else { return };
    if let Some(volumes) = &mut spec.volumes {
        volumes.retain(|v| v.persistent_volume_claim.is_some() || v.ephemeral.is_some());
        volumes.shrink_to_fit();
    }
    spec.ephemeral_containers = None;
    let init = spec.init_containers.iter_mut().flatten();
    for container in init.chain(&mut spec.containers) {
        *container = Container {
            image: container.image.take(),
            name: std::mem::take(&mut container.name),
            ports: container.ports.take(),
            resize_policy: container.resize_policy.take(),
            resources: container.resources.take(),
            restart_policy: container.restart_policy.take(),
            ..Container::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn pods_are_kept_without_what_only_nodes_read() {
        let container = |more: bool| {
            let mut container = json!({
                "name": "c", "image": "i", "ports": [{"containerPort": 80}],
                "resources": {"requests": {"cpu": "1"}}, "restartPolicy": "Always",
            });
            if more {
                container["env"] = json!([{"name": "a", "value": "b"}]);
                container["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
                container["livenessProbe"] = json!({"exec": {"command": ["true"]}});
            }
            container
        };
        let claim = json!({"name": "d", "persistentVolumeClaim": {"claimName": "e"}});
        let pod = |more: bool| -> Pod {
            let mut volumes = vec![claim.clone()];
            if more {
                volumes.push(json!({"name": "v", "emptyDir": {}}));
            }
            let containers = json!([container(more)]);
            from_value(json!({"spec": {"nodeName": "n", "priority": 7, "volumes": volumes,
                "containers": containers, "initContainers": containers}}))
            .unwrap()
        };
        let mut trimmed = pod(true);
        trim_pod(&mut trimmed);
        assert_eq!(trimmed, pod(false));
    }
}
