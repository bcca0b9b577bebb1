//! The fields of API objects on which these commands base their decisions.
//!
//! A field that the API always sets is required here, so that an unexpected response is an error, and is not taken for a
//! cluster without data.

use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Deserialize)]
pub struct List<T> {
    pub items: Vec<T>,
}

#[derive(Debug, Deserialize)]
pub struct Metadata {
    pub name: String,
    #[serde(default)]
    pub annotations: BTreeMap<String, String>,
}

/// A ConfigMap, or a Secret with its values in base64.
#[derive(Deserialize)]
pub struct DataObject {
    #[serde(default)]
    pub data: BTreeMap<String, String>,
}

#[derive(Debug, Deserialize)]
pub struct Member {
    metadata: Metadata,
    pub spec: MemberSpec,
    pub status: MemberStatus,
}

/// The API may omit an empty field, and `voter` for a learner.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MemberSpec {
    pub voter: bool,
    #[serde(rename = "apiURL")]
    pub api_url: String,
    pub peer_address: String,
}

#[derive(Debug, Deserialize)]
pub struct MemberStatus {
    pub role: String,
    pub health: String,
    /// Empty if the member has not reported it.
    #[serde(default)]
    pub version: String,
}

impl Member {
    pub fn name(&self) -> &str {
        &self.metadata.name
    }

    pub fn is_leader(&self) -> bool {
        self.status.role == "leader"
    }

    pub fn is_reachable(&self) -> bool {
        !self.status.health.starts_with("Unreachable")
    }

    pub fn is_healthy(&self) -> bool {
        self.status.health == "Ok"
    }

    pub fn is_healthy_voter(&self) -> bool {
        self.spec.voter && self.is_healthy()
    }
}

/// A PersistentVolume.
#[derive(Debug, Deserialize)]
pub struct Volume {
    pub metadata: Metadata,
    pub spec: VolumeSpec,
    pub status: VolumeStatus,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeSpec {
    pub claim_ref: Option<ClaimRef>,
}

/// Both fields are optional in a volume that a user has written.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct ClaimRef {
    pub namespace: String,
    pub name: String,
}

#[derive(Debug, Deserialize)]
pub struct VolumeStatus {
    pub phase: Phase,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq)]
pub enum Phase {
    Bound,
    Released,
    #[serde(other)]
    Other,
}

impl Volume {
    pub fn annotation(&self, key: &str) -> Option<&str> {
        self.metadata.annotations.get(key).map(String::as_str)
    }

    pub fn bound_claim(&self) -> Option<&ClaimRef> {
        if self.status.phase != Phase::Bound {
            return None;
        }
        self.spec.claim_ref.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn missing_items_or_phase_are_errors() {
        let parse = |list| serde_json::from_value::<List<Volume>>(list);
        let list =
            |status| json!({"items": [{"metadata": {"name": "v"}, "spec": {}, "status": status}]});
        assert_eq!(
            parse(list(json!({"phase": "Available"}))).unwrap().items[0].status.phase,
            Phase::Other
        );
        assert!(parse(list(json!({}))).is_err());
        assert!(parse(json!({"kind": "Status"})).is_err());
    }
}
