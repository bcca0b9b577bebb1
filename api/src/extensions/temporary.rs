//! The containers of `run --rm`, which the cluster removes even if their client has disappeared.

use crate::object::typed::find_annotation;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// An annotation with the value `true`. A Job that has it, or a pod without a controller, is deleted with its dependents once
/// its containers have exited. The log of a pod that has it is not kept.
pub const TEMPORARY: &str = "rkube.dev/temporary";

pub fn is_temporary(metadata: &ObjectMeta) -> bool {
    find_annotation(metadata, TEMPORARY) == Some("true")
}
