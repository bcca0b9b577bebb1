//! Built-in volumes that have a copy on a second node: the parameters of their class, and the roles of their nodes.

use crate::claims::{LOCAL_PROVISIONER, LOCAL_UNLIMITED};
use crate::duration;
use crate::object::typed::annotation;
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::api::storage::v1::StorageClass;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// The name of the predefined StorageClass.
pub const CLASS: &str = "standby";
/// On a node, `"true"` if it can store such volumes.
pub const NODE_LABEL: &str = "local.rkube.io/standby";
/// On a volume: its [`Roles`].
pub const ROLES: &str = "rkube.dev/standby.v1";

const MIN_INTERVAL: Duration = Duration::from_secs(5);
/// A copy ages while the failure is being detected.
const MIN_LOSS_MARGIN: Duration = Duration::from_secs(60);
const DEFAULT_LOSS_MARGIN: Duration = Duration::from_secs(240);
const METADATA_BYTES: u64 = 256 << 20;

/// The size of each copy's image. Snapshots keep overwritten data, so it has capacity for two complete versions.
pub fn image_size(bytes: u64) -> u64 {
    bytes.saturating_mul(2).saturating_add(METADATA_BYTES)
}

/// The parameters of a class.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Policy {
    pub interval_seconds: u64,
    pub automatic: bool,
    pub max_data_loss_seconds: u64,
}

impl Policy {
    /// `None` for a class without standby copies.
    ///
    /// # Errors
    /// The name of an invalid parameter, and what it must be.
    pub fn parse<'a>(
        parameter: impl Fn(&str) -> Option<&'a str>,
    ) -> Result<Option<Self>, (&'static str, &'static str)> {
        match parameter("standby") {
            None | Some("false") => return Ok(None),
            Some("true") if parameter(LOCAL_UNLIMITED) == Some("true") => {
                return Err((LOCAL_UNLIMITED, "a volume with a standby copy needs a size"));
            }
            Some("true") => {}
            Some(_) => return Err(("standby", r#"must be "true" or "false""#)),
        }
        let time = |key, default: Duration, min: Duration, expected| {
            let value = parameter(key).map_or(Some(default), duration::parse_with_days);
            value.filter(|value| *value >= min).ok_or((key, expected))
        };
        let expected = "must be a duration of at least 5s";
        let interval = time("interval", Duration::from_secs(60), MIN_INTERVAL, expected)?;
        let max_data_loss = time(
            "maxDataLoss",
            interval.saturating_add(DEFAULT_LOSS_MARGIN),
            interval.saturating_add(MIN_LOSS_MARGIN),
            "must be a duration that exceeds the interval by at least 1m, for the detection of a failure",
        )?;
        Ok(Some(Policy {
            interval_seconds: interval.as_secs(),
            max_data_loss_seconds: max_data_loss.as_secs(),
            automatic: match parameter("failover") {
                None | Some("automatic") => true,
                Some("manual") => false,
                Some(_) => return Err(("failover", "must be automatic or manual")),
            },
        }))
    }

    pub fn of(class: &StorageClass) -> Option<Self> {
        if class.provisioner != LOCAL_PROVISIONER {
            return None;
        }
        let parameters = class.parameters.as_ref()?;
        Self::parse(|key| parameters.get(key).map(String::as_str)).ok()?
    }

    pub fn interval(self) -> Duration {
        Duration::from_secs(self.interval_seconds)
    }

    pub fn max_data_loss(self) -> Duration {
        Duration::from_secs(self.max_data_loss_seconds)
    }
}

/// Which nodes have a volume's copies. The PersistentVolume has the current roles, and each of the nodes has the
/// newest that it has received.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Roles {
    /// Increases whenever `primary`, `standby` or `armed` changes, and when the data is replaced.
    pub epoch: u64,
    /// The node on which pods use the volume.
    pub primary: String,
    pub standby: Option<String>,
    /// Whether the standby may be promoted automatically. The primary then runs pods only while it reaches the standby.
    pub armed: bool,
    /// Other nodes that may still have data of the volume.
    pub former: BTreeSet<String>,
    /// That of the class, which may be deleted.
    pub policy: Policy,
    /// The epoch in which lost data was last replaced. What a node has from an earlier epoch may be newer than that
    /// replacement, so the node sets it aside.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered_in: Option<u64>,
}

impl Roles {
    pub fn new(primary: &str, policy: Policy) -> Self {
        Roles {
            epoch: 1,
            primary: primary.into(),
            standby: None,
            armed: false,
            former: BTreeSet::new(),
            policy,
            recovered_in: None,
        }
    }

    /// `None` for a volume without standby copies. Validation rejects an annotation that does not parse.
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        serde_json::from_str(annotation(&volume.metadata, ROLES)).ok()
    }

    /// The value of [`ROLES`].
    pub fn text(&self) -> String {
        serde_json::json!(self).to_string()
    }

    /// All nodes that may have data: the primary, then the standby, then the others.
    pub fn holders(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.primary).chain(&self.standby).chain(&self.former)
    }

    /// The next epoch with these roles, which is not armed.
    pub fn with_roles(&self, primary: &str, standby: Option<&str>) -> Self {
        let is_former = |node: &&String| *node != primary && Some(node.as_str()) != standby;
        Roles {
            epoch: self.epoch.saturating_add(1),
            primary: primary.into(),
            standby: standby.map(String::from),
            armed: false,
            former: self.holders().filter(is_former).cloned().collect(),
            policy: self.policy,
            recovered_in: self.recovered_in,
        }
    }

    /// The roles once `node` has the current data. Replication reverses if that is another node.
    pub fn switched_to(&self, node: &str) -> Self {
        if node == self.primary { self.clone() } else { self.with_roles(node, Some(&self.primary)) }
    }

    /// The roles once data on `node` has replaced the primary's. They are not armed, because the standby lacks that data.
    pub fn replaced_on(&self, node: &str, min_epoch: u64) -> Self {
        let standby =
            if node == self.primary { self.standby.as_ref() } else { Some(&self.primary) };
        let next = self.with_roles(node, standby.map(String::as_str));
        Roles { epoch: next.epoch.max(min_epoch), ..next }
    }

    /// The roles once data on `node` has replaced data that was missing. They have no standby, because the former one must
    /// set its copy aside before a transfer overwrites it.
    pub fn recovered_on(&self, node: &str, min_epoch: u64) -> Self {
        let next = self.with_roles(node, None);
        let epoch = next.epoch.max(min_epoch);
        Roles { epoch, recovered_in: Some(epoch), ..next }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_have_defaults_and_limits() {
        let parse = |text: &'static str| {
            let pairs = || text.split(' ').filter_map(|pair| pair.split_once('='));
            let policy = Policy::parse(|key| Some(pairs().find(|pair| pair.0 == key)?.1));
            let policy = policy.map_err(|(key, _)| key)?;
            Ok(policy.map(|p| (p.interval_seconds, p.automatic, p.max_data_loss_seconds)))
        };
        for (text, expected) in [
            ("interval=often", Ok(None)),
            ("standby=true", Ok(Some((60, true, 300)))),
            (
                "standby=true interval=5s failover=manual maxDataLoss=1d",
                Ok(Some((5, false, 86400))),
            ),
            ("standby=yes", Err("standby")),
            ("standby=true unlimited=true", Err("unlimited")),
            ("standby=true interval=4s", Err("interval")),
            ("standby=true interval=60", Err("interval")),
            ("standby=true maxDataLoss=119s", Err("maxDataLoss")),
            ("standby=true failover=off", Err("failover")),
        ] {
            assert_eq!(parse(text), expected, "{text}");
        }
    }

    #[test]
    fn record_of_version_1_is_read_and_forgets_no_node() {
        let stored = r#"{"epoch":3,"primary":"a","standby":"b","armed":true,"former":["c"],
            "policy":{"intervalSeconds":60,"automatic":true,"maxDataLossSeconds":300}}"#;
        let record: Roles = serde_json::from_str(stored).unwrap();
        assert_eq!(record.switched_to("a"), record);
        let next = record.switched_to("c");
        assert_eq!(Vec::from_iter(next.holders()), ["c", "a", "b"]);
        assert_eq!((next.epoch, next.armed), (4, false));
    }
}
