//! Descriptions of types and fields, from `k8s-openapi`. They are built for the requested kinds with each document and
//! dropped with it, so an idle server holds none.

use crate::registry::Kind;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, Status};
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Map, Value};
use std::sync::Arc;

/// The type whose descriptions of the common fields are reused for custom kinds.
pub(super) const COMMON: &str = "core.v1.ConfigMap";

/// Descriptions by definition name.
pub(super) struct Descriptions(Map<String, Value>);

impl Descriptions {
    /// The descriptions of these kinds and all types that they refer to.
    pub fn of(kinds: &[Arc<Kind>]) -> Self {
        let mut generator = SchemaGenerator::default();
        describe::<Status>(&mut generator);
        describe::<DeleteOptions>(&mut generator);
        for kind in kinds {
            match kind.describe {
                Some(describe) => describe(&mut generator),
                None if kind.custom.is_some() => describe::<ConfigMap>(&mut generator),
                None => {}
            }
        }
        Descriptions(generator.take_definitions(false))
    }

    /// A type's description; empty if unknown.
    pub fn of_type(&self, definition: &str) -> &str {
        let found = self.0.get(definition).and_then(|d| d.get("description"));
        found.and_then(Value::as_str).unwrap_or_default()
    }

    /// A field's description; empty if unknown.
    pub fn of_field(&self, definition: &str, field: &str) -> &str {
        self.0
            .get(definition)
            .and_then(|d| d.get("properties")?.get(field)?.get("description")?.as_str())
            .unwrap_or_default()
    }
}

fn describe<T: JsonSchema>(generator: &mut SchemaGenerator) {
    generator.subschema_for::<T>();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::builtin;

    #[test]
    fn descriptions_cover_the_types_and_fields_of_a_kind() {
        let pod = builtin().kind("", "v1", "Pod").unwrap();
        let texts = Descriptions::of(std::slice::from_ref(pod));
        assert!(texts.of_type("io.k8s.api.core.v1.PodSpec").contains("pod"));
        assert!(texts.of_field("io.k8s.api.core.v1.Container", "image").contains("image"));
        assert_eq!(texts.of_type("io.k8s.api.apps.v1.Deployment"), "");
    }

    /// Fields that are not supported. Upstream drops them too unless feature gates are enabled.
    /// `runningInUserNamespace` has no gate, but its protobuf number is not known yet.
    const GATED: &str = "
        batch.v1.JobSpec scheduling
        core.v1.ClusterTrustBundleProjection user
        core.v1.ConfigMapVolumeSource defaultUser
        core.v1.DownwardAPIVolumeFile user
        core.v1.DownwardAPIVolumeSource defaultUser
        core.v1.EmptyDirVolumeSource mode
        core.v1.GRPCAction mode
        core.v1.HTTPGetAction protocol
        core.v1.KeyToPath user
        core.v1.NodeAllocatableResourceClaimStatus mapping overhead
        core.v1.NodeSystemInfo runningInUserNamespace
        core.v1.PersistentVolumeClaimStatus healthStatus
        core.v1.PodCertificateProjection user
        core.v1.PodSpec evictionResponders
        core.v1.PodStatus volumeHealth
        core.v1.ProjectedVolumeSource defaultUser
        core.v1.SecretVolumeSource defaultUser
        core.v1.ServiceAccountTokenProjection user
        core.v1.VolumeMount bindMountOptions
        resource.v1.Device nodeAllocatableResources
        resource.v1.DeviceCounterConsumption compatibilityGroups
        resource.v1.DeviceRequestAllocationResult skipNodeOperations
        resource.v1.DeviceSubRequest derivedAttributes
        resource.v1.ExactDeviceRequest derivedAttributes
        resource.v1.ResourceSliceSpec partitionTypeAttribute skipNodeOperations
        storage.v1.CSINode status
    ";

    #[test]
    fn the_table_has_every_field_of_every_kind() {
        let texts = Descriptions::of(&builtin().kinds);
        let mut missing = Vec::new();
        for (_, known) in crate::schema::builtin().iter() {
            let definition = super::super::definition_name(&known.name);
            let type_ = texts.0.get(&definition).and_then(|d| d["properties"].as_object());
            for field in type_.into_iter().flat_map(Map::keys) {
                let mut gated = GATED.lines().map(str::split_whitespace);
                let is_gated = gated.any(|mut words| {
                    words.next() == Some(&known.name) && words.any(|word| word == field)
                });
                if known.fields.contains_key(field) == is_gated {
                    missing.push(format!("{} {field}", known.name));
                }
            }
        }
        let hint =
            "either types.tbl has them, with the numbers of upstream's generated.proto, or GATED";
        assert_eq!(missing, Vec::<String>::new(), "{hint}");
    }
}
