//! The kinds that components read as typed structs.

use super::{Caches, Index, Selectors, Store, Stored, Trimmed, pods};
use crate::{ObjectKey, Pod};
use k8s_openapi::{
    api::{
        admissionregistration::v1::ValidatingAdmissionPolicy,
        apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet},
        autoscaling::v2::HorizontalPodAutoscaler,
        batch::v1::{CronJob, Job},
        certificates::v1::CertificateSigningRequest,
        coordination::v1::Lease,
        core::v1::{
            ConfigMap, Endpoints, Event, Namespace, Node, PersistentVolume, PersistentVolumeClaim,
            ReplicationController, ResourceQuota, Secret, Service, ServiceAccount,
        },
        discovery::v1::EndpointSlice,
        networking::v1::{Ingress, IngressClass, ServiceCIDR},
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
use rkube_api::{csi::unique_name, json_scan::Scanner, typed};
use serde::{Serialize, de::DeserializeOwned};
use std::{fmt::Debug, sync::Arc};

/// A kind that has a typed store and can be written through [`Client`](crate::Client).
pub trait Cached:
    Stored + Resource<DynamicType = ()> + DeserializeOwned + Serialize + Debug
{
    /// The kind's API in a namespace; the namespace is ignored for cluster-scoped kinds.
    fn api(client: kube::Client, namespace: &str) -> Api<Self>;

    /// Feeds a store with the objects that match the selectors. Implemented per kind so that the large JSON decoder
    /// is compiled once, here, and not in every crate that caches the kind.
    fn watch(caches: &Caches, store: &Store<Self>, selectors: Selectors);

    /// Decodes a response into its trimmed, cached form. Implemented per kind for the same reason.
    fn read_trimmed(json: &str) -> serde_json::Result<Arc<Self>>;
}

macro_rules! cached {
    ($kind:ty, namespaced $(, |$o:ident| $terms:expr)? $(, trim: $trim:path, read: $read:path)?) => {
        cached!(@stored $kind $(, |$o| $terms)? $(, trim: $trim, read: $read)?);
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
        fn watch(caches: &Caches, store: &Store<Self>, selectors: Selectors) {
            caches.watch_typed(store, selectors);
        }

        fn read_trimmed(json: &str) -> serde_json::Result<Arc<Self>> {
            typed::decode_with(Trimmed::read, json, None).map(|Trimmed(object)| object)
        }
    };
    (@stored $kind:ty $(, |$o:ident| $terms:expr)? $(, trim: $trim:path, read: $read:path)?) => {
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
                fn read(json: &mut Scanner<'_>) -> serde_json::Result<Self> {
                    $read(json)
                }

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
    |pod| pods::terms(pod),
    trim: pods::trim,
    read: pods::read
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
cached!(ServiceCIDR, cluster);
cached!(Lease, namespaced);
cached!(Namespace, cluster);
cached!(Node, cluster, |node| {
    rkube_api::extensions::reachability::reported_by(node)
        .map(|name| (Index::Node, name.into()))
        .collect()
});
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

fn terms_of_volume(volume: &PersistentVolume) -> Vec<(Index, String)> {
    let csi = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
    let name = csi.map(|csi| (Index::Volume, unique_name(&csi.driver, &csi.volume_handle)));
    name.into_iter().chain([(Index::Claim, claim_of(volume))]).collect()
}

/// The key of the volume's `claimRef`; empty for an unclaimed volume.
fn claim_of(volume: &PersistentVolume) -> String {
    let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    let part = |text: &Option<String>| text.clone().unwrap_or_default();
    claim.map_or(String::new(), |claim| {
        ObjectKey::new(part(&claim.namespace), part(&claim.name)).to_string()
    })
}
