//! What `rkube machine-facts` reports to `rkubectl cluster`.
//!
//! The two programs may have different versions. Keep the existing fields, and give each new field a default.

use crate::backups::{Changes, Description};
use crate::rehearsal::Permits;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The subcommand of `rkube` that prints [`Facts`] as JSON.
pub const FACTS_COMMAND: &str = "machine-facts";

/// Flags that take one comma-separated value per IP family. If they were repeated, only the last would count.
pub const PER_FAMILY_FLAGS: [&str; 4] = ["cluster-cidr", "service-cidr", "node-ip", "node-subnet"];

/// The installation of rkube on one machine.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Facts {
    /// The name of the machine's node and member.
    pub name: String,
    /// `None` unless the service is installed. It need not be running.
    #[serde(deserialize_with = "Option::deserialize")]
    pub service: Option<Service>,
    pub data_dir: String,
    /// The CAs of the cluster whose data the machine has, in PEM format. Empty if it has no such data.
    pub authority: String,
    /// `None` unless the machine's cluster stems from `rkubectl cluster restore`.
    #[serde(deserialize_with = "Option::deserialize")]
    pub restore: Option<RestoreRecord>,
    /// The content of the configuration file, which the service may reject. Null if there is none.
    pub settings: Value,
    /// Empty if the machine has no rkube.
    pub setting_rules: SettingRules,
}

/// The installed system service.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Service {
    pub role: Role,
    /// The directory of the service's `rkube`, which also has `rkubectl`.
    pub directory: String,
}

/// The subcommand that a service runs.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Role {
    Server,
    Agent,
}

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Role::Server => "server",
            Role::Agent => "agent",
        }
    }
}

/// Which settings a new machine takes from a member or from a backup. A setting that is not named belongs to one machine.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SettingRules {
    pub shared_by_all: BTreeSet<String>,
    pub shared_by_members: BTreeSet<String>,
    /// The shared settings that cannot be taken from a backup, each with the reason.
    pub not_restored: BTreeMap<String, String>,
    /// The settings that `rkubectl cluster` or the installer determines for each machine, so that a restore loses nothing
    /// by dropping them.
    pub assigned: BTreeSet<String>,
}

impl SettingRules {
    /// Whether all machines with this role should have the same value for a setting.
    pub fn is_shared(&self, key: &str, role: Role) -> bool {
        if self.shared_by_all.contains(key) {
            return true;
        }
        role == Role::Server && self.shared_by_members.contains(key)
    }
}

/// What `rkubectl cluster restore` writes to [`crate::backups::RESTORE_RECORD`] on each machine, before it installs the
/// service there.
///
/// A restored cluster has the CA of its original, so only this record distinguishes their machines.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreRecord {
    /// Random, and the same on all machines of one restore.
    pub id: String,
    /// The path or URL of the backup of the objects.
    pub backup: String,
    pub is_rehearsal: bool,
    #[serde(default)]
    pub permits: Permits,
    pub description: Description,
    #[serde(flatten)]
    pub changes: Changes,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn missing_field_is_an_error_and_not_an_absence() {
        let rules =
            json!({"sharedByAll": [], "sharedByMembers": [], "notRestored": {}, "assigned": []});
        let facts = json!({"name": "a", "service": {"role": "server", "directory": "/usr/bin"}, "dataDir": "/d",
            "authority": "", "restore": null, "settings": null, "settingRules": rules});
        assert_eq!(json!(Facts::deserialize(&facts).unwrap()), facts);
        for field in ["service", "authority", "restore"] {
            let mut incomplete = facts.clone();
            incomplete.as_object_mut().unwrap().remove(field);
            assert!(Facts::deserialize(&incomplete).is_err(), "{field}");
        }
    }
}
