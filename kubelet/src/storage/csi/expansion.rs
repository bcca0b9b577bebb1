//! Node expansion: grows a volume's filesystem on this node after the volume was expanded.

use super::Csi;
use super::driver::{Driver, text};
use super::volume::Volume;
use super::volumes::PublishRequest;
use crate::plugins::calls::CallError;
use anyhow::{Result, anyhow};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use kube::api::{Api, Patch, PatchParams};
use rkube_api::claims::requested;
use rkube_api::quantity::{Format, Quantity};
use rkube_proto::csi::{CapacityRange, NodeExpandVolumeRequest};
use rkube_runtime::EventType;
use serde_json::{Value, json};
use std::path::Path;

const NODE_ERROR: &str = "NodeResizeError";
const CONDITIONS: [&str; 4] =
    ["Resizing", "FileSystemResizePending", "ControllerResizeError", NODE_ERROR];

/// The progress of a claim's expansion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step<'a> {
    Started,
    Done,
    /// The driver has responded with a final error.
    Failed(&'a CallError),
}

/// Builds the PVC status patch after one step of an expansion to `bytes`.
fn status(claim: &PersistentVolumeClaim, bytes: i64, step: Step<'_>, now: Timestamp) -> Value {
    let conditions = || claim.status.iter().flat_map(|s| s.conditions.iter().flatten());
    let size = Quantity::from_i64(bytes).with_format(Format::BinarySi);
    let mut status = json!({"allocatedResourceStatuses": {"storage": "NodeResizeInProgress"}});
    match step {
        Step::Started => {}
        Step::Done => {
            let left: Vec<_> = conditions().filter(|c| !CONDITIONS.contains(&&*c.type_)).collect();
            status["allocatedResourceStatuses"]["storage"] = Value::Null;
            status["capacity"] = json!({"storage": size.to_string()});
            status["conditions"] = if left.is_empty() { Value::Null } else { json!(left) };
        }
        Step::Failed(error) => {
            let has_failed_before = conditions().any(|c| c.type_ == NODE_ERROR);
            // The resizer acts on a changed request only once the current size is infeasible.
            if error.is_permanent() || (has_failed_before && requested(claim) != Some(size)) {
                status["allocatedResourceStatuses"]["storage"] = "NodeResizeInfeasible".into();
            }
            // Every PVC update triggers another attempt, so keep the first message.
            if !has_failed_before {
                let failed = json!({"type": NODE_ERROR, "status": "True",
                    "lastTransitionTime": Time(now),
                    "message": format!("failed to expand pvc with {error}")});
                status["conditions"] = conditions().map(|c| json!(c)).chain([failed]).collect();
            }
        }
    }
    json!({"status": status})
}

/// Why a filesystem must be expanded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpansionReason {
    /// The claim is waiting for node expansion.
    Claim,
    /// Another node has already updated the claim; the filesystem on this node is not expanded yet.
    Node,
}

/// Whether a claim is waiting for node expansion.
fn awaits_node_expansion(claim: &PersistentVolumeClaim) -> bool {
    let Some(status) = &claim.status else { return false };
    let step = status.allocated_resource_statuses.as_ref().and_then(|all| all.get("storage"));
    match step {
        Some(step) => matches!(step.as_str(), "NodeResizePending" | "NodeResizeInProgress"),
        // Resizers that predate `allocatedResourceStatuses`.
        None => {
            let mut conditions = status.conditions.iter().flatten();
            conditions.any(|c| c.type_ == "FileSystemResizePending" && c.status == "True")
        }
    }
}

/// Whether a volume's filesystem must be expanded, given that its last known size is `known` bytes.
fn expansion_reason(
    claim: &PersistentVolumeClaim,
    volume: &Volume,
    known: i64,
) -> Option<ExpansionReason> {
    let is_shared = volume.access_modes.iter().any(|mode| mode == "ReadWriteMany");
    if awaits_node_expansion(claim) {
        Some(ExpansionReason::Claim)
    } else {
        (is_shared && (1..volume.bytes).contains(&known)).then_some(ExpansionReason::Node)
    }
}

impl Csi {
    /// Whether a volume's filesystem on this node must be expanded.
    pub(super) fn needs_expansion(&self, wanted: &PublishRequest<'_>) -> Option<ExpansionReason> {
        let known = self.records.lock().get(&wanted.volume.id()).map_or(0, |record| record.bytes);
        expansion_reason(wanted.claim?, &wanted.volume, known)
    }

    /// Calls NodeExpandVolume if needed and records an event. If expansion fails, the volume is used at its current
    /// size.
    pub(super) async fn expand_if_needed(
        &self,
        driver: &Driver,
        wanted: &PublishRequest<'_>,
        target: &Path,
        staging: Option<&Path>,
    ) {
        let need = if driver.capabilities.expand { self.needs_expansion(wanted) } else { None };
        let grown = match (need, wanted.claim) {
            (Some(need), Some(claim)) => {
                let grown = self.try_expand(driver, wanted, (claim, need), (target, staging)).await;
                self.record_expansion_event(wanted, &grown);
                grown
            }
            _ => Ok(()),
        };
        let recorded = grown.and_then(|()| {
            self.checkpoint(&wanted.volume, |record| record.bytes = wanted.volume.bytes)
        });
        if let Err(error) = recorded {
            tracing::warn!(
                error = format!("{error:#}"),
                volume = wanted.volume.name,
                "failed to expand volume"
            );
        }
    }

    fn record_expansion_event(&self, wanted: &PublishRequest<'_>, grown: &Result<()>) {
        let name = &wanted.volume.name;
        let (kind, reason, message) = match grown {
            Ok(()) => (
                EventType::Normal,
                "FileSystemResizeSuccessful",
                format!("MountVolume.NodeExpandVolume succeeded for volume {name:?} {}", self.node),
            ),
            Err(error) => (
                EventType::Warning,
                "VolumeResizeFailed",
                format!("NodeExpandVolume.NodeExpandVolume failed for volume {name:?} : {error:#}"),
            ),
        };
        self.recorder.pod(wanted.pod, None, kind, reason, message);
    }

    async fn try_expand(
        &self,
        driver: &Driver,
        wanted: &PublishRequest<'_>,
        (claim, need): (&PersistentVolumeClaim, ExpansionReason),
        (target, staging): (&Path, Option<&Path>),
    ) -> Result<()> {
        let volume = &wanted.volume;
        let api: Api<PersistentVolumeClaim> =
            Api::namespaced(self.client.clone(), &claim.namespace().unwrap_or_default());
        let report = async |step: Step<'_>| {
            if need == ExpansionReason::Node {
                return Ok(());
            }
            let patch = Patch::Merge(status(claim, volume.bytes, step, Timestamp::now()));
            let patched =
                api.patch_status(&claim.name_any(), &PatchParams::default(), &patch).await;
            let failed = |error| {
                anyhow!(
                    "failed to patch the status of PersistentVolumeClaim {:?}: {error}",
                    claim.name_any()
                )
            };
            patched.map(drop).map_err(failed)
        };
        report(Step::Started).await?;
        let request = NodeExpandVolumeRequest {
            volume_id: volume.handle.clone(),
            volume_path: text(target),
            capacity_range: Some(CapacityRange { required_bytes: volume.bytes, limit_bytes: 0 }),
            staging_target_path: staging.map(text).unwrap_or_default(),
            volume_capability: Some(volume.capability(&driver.capabilities, None)),
            secrets: self.secret(volume.expand_secret.as_ref()).await?,
        };
        match driver.expand(request).await {
            Ok(()) => report(Step::Done).await,
            Err(error) => {
                if error.is_final() {
                    report(Step::Failed(&error)).await?;
                }
                Err(error.into())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Code;

    const NOW: Timestamp = Timestamp::UNIX_EPOCH;

    #[test]
    fn a_failed_expansion_is_reported_and_yields_to_a_changed_request() {
        let after = |code: Code, request: &str, conditions: Value| {
            let claim = json!({"spec": {"resources": {"requests": {"storage": request}}},
                "status": {"conditions": conditions}});
            let error = CallError { call: "NodeExpandVolume", code, message: "no".into() };
            let claim = serde_json::from_value(claim).unwrap();
            let mut status = status(&claim, 2 << 30, Step::Failed(&error), NOW)["status"].take();
            (status["allocatedResourceStatuses"]["storage"].take(), status["conditions"].take())
        };
        let resizing = json!({"type": "Resizing", "status": "True"});
        let failed = json!({"type": "NodeResizeError", "status": "True",
            "lastTransitionTime": "1970-01-01T00:00:00Z",
            "message": "failed to expand pvc with NodeExpandVolume: rpc error: code = Internal desc = no"});
        let ongoing = json!("NodeResizeInProgress");
        let infeasible = json!("NodeResizeInfeasible");
        let first = after(Code::Internal, "2Gi", json!([resizing]));
        assert_eq!(first, (ongoing.clone(), json!([resizing, failed])));
        assert_eq!(after(Code::Internal, "2Gi", json!([failed])), (ongoing, Value::Null));
        assert_eq!(after(Code::Internal, "1Gi", json!([failed])).0, infeasible);
        assert_eq!(after(Code::OutOfRange, "2Gi", json!([])).0, infeasible);
    }

    #[test]
    fn finished_expansion_clears_the_resize_status_and_conditions() {
        let condition = |kind: &str| json!({"type": kind, "status": "True"});
        let claim = |conditions: Value| -> PersistentVolumeClaim {
            serde_json::from_value(json!({"status": {"conditions": conditions}})).unwrap()
        };
        let waiting = claim(json!([condition("FileSystemResizePending"), condition(NODE_ERROR)]));
        let done = json!({"status": {"allocatedResourceStatuses": {"storage": null},
            "capacity": {"storage": "2Gi"}, "conditions": null}});
        assert_eq!(status(&waiting, 2 << 30, Step::Done, NOW), done);
        let other = claim(json!([condition("Resizing"), condition("ModifyingVolume")]));
        let left = status(&other, 2 << 30, Step::Done, NOW)["status"]["conditions"].take();
        assert_eq!(left, json!([condition("ModifyingVolume")]));
        let begun =
            json!({"status": {"allocatedResourceStatuses": {"storage": "NodeResizeInProgress"}}});
        assert_eq!(status(&waiting, 2 << 30, Step::Started, NOW), begun);
    }

    #[test]
    fn pending_node_expansion_is_detected_from_status_or_condition() {
        let waits = |status: Value| {
            awaits_node_expansion(&serde_json::from_value(json!({"status": status})).unwrap())
        };
        let pending = json!([{"type": "FileSystemResizePending", "status": "True"}]);
        let step = |step: &str| json!({"allocatedResourceStatuses": {"storage": step}});
        assert!(waits(json!({"conditions": pending})) && waits(step("NodeResizePending")));
        assert!(!waits(step("ControllerResizeInProgress")) && !waits(json!({})));
        assert!(!waits(step("NodeResizeInfeasible")));
    }

    #[test]
    fn shared_volume_is_expanded_on_each_node() {
        let claim = PersistentVolumeClaim::default();
        let volume = |mode: &str| Volume {
            access_modes: vec![mode.to_owned()],
            bytes: 2,
            ..Volume::default()
        };
        assert_eq!(
            expansion_reason(&claim, &volume("ReadWriteMany"), 1),
            Some(ExpansionReason::Node)
        );
        assert_eq!(expansion_reason(&claim, &volume("ReadWriteMany"), 2), None);
        assert_eq!(
            expansion_reason(&claim, &volume("ReadWriteMany"), 0),
            None,
            "a new volume already has its full size"
        );
        assert_eq!(expansion_reason(&claim, &volume("ReadWriteOnce"), 1), None);
    }
}
