//! The recorded releases of a Compose project, and the lock of the command that changes it.
//!
//! Each release is a ConfigMap with the labels [`PROJECT`](super::PROJECT) and [`LABEL`]. Its annotation [`SUMMARY`] has all
//! that readers other than a rollback need, and no value of a Secret.

use crate::object::{find_annotation, text};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeSet;

/// On the ConfigMap of a release: its number.
pub const LABEL: &str = "compose.rkube.dev/release";
/// On the ConfigMap of a release: its [`Summary`].
pub const SUMMARY: &str = "compose.rkube.dev/release.v1";

/// On a project's Lease: the user and the command that hold it.
pub const HOLDER: &str = "compose.rkube.dev/holder";
/// How long a project's Lease must stay unchanged before another command may break it.
pub const LOCK_DURATION: SignedDuration = SignedDuration::from_secs(15);
/// How far the clock of a Lease's holder may differ from that of a program that only reports the Lease's state.
const CLOCK_TOLERANCE: SignedDuration = SignedDuration::from_secs(15);

/// The name of the Lease of the project with this label.
pub fn lock_name(project_label: &str) -> String {
    format!("compose.{project_label}")
}

/// The name of the ConfigMap of a release of the project with this label.
pub fn object_name(project_label: &str, number: u32) -> String {
    format!("release.{project_label}.{number}")
}

#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Summary {
    /// Counts from 1.
    pub number: u32,
    /// When the release began.
    pub time: Timestamp,
    /// Empty for the state that the project had before its first recorded release.
    pub user: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// The release to which this one has returned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollback_to: Option<u32>,
    pub outcome: Outcome,
    /// The `holderIdentity` with which the release's command held the project's Lease.
    pub holder: String,
    /// What the release has changed, such as `web: image, variable FLAG`.
    pub changes: Vec<String>,
    /// The images that a return to the release needs, as pods name them.
    pub images: BTreeSet<String>,
    /// The names of the Secrets that a return to the release needs.
    pub secrets: BTreeSet<String>,
    /// The same for ConfigMaps.
    pub config_maps: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Outcome {
    #[default]
    InProgress,
    Deployed,
    Failed,
    /// Its command was interrupted or has died.
    Unfinished,
}

impl Outcome {
    pub fn as_str(self) -> &'static str {
        match self {
            Outcome::InProgress => "in progress",
            Outcome::Deployed => "deployed",
            Outcome::Failed => "failed",
            Outcome::Unfinished => "unfinished",
        }
    }
}

impl Summary {
    /// The summary of a release's ConfigMap; `None` for any other object.
    ///
    /// # Errors
    /// The annotation is malformed.
    pub fn of(object: &Value) -> Option<serde_json::Result<Self>> {
        find_annotation(object, SUMMARY).map(serde_json::from_str)
    }

    /// What the release has done, in one line.
    pub fn description(&self) -> String {
        let rollback = self.rollback_to.map(|number| format!("rollback to {number}"));
        let parts = Vec::from_iter(rollback.into_iter().chain(self.changes.iter().cloned()));
        if parts.is_empty() { "no changes".into() } else { parts.join("; ") }
    }

    /// The outcome, given the project's Lease. A command that has died has recorded none.
    pub fn outcome_with(&self, lease: Option<&Value>, now: Timestamp) -> Outcome {
        let is_held = lease.is_some_and(|lease| {
            let renewed = text(&lease["spec"]["renewTime"]).parse::<Timestamp>();
            let is_current =
                renewed.is_ok_and(|at| now.duration_since(at) < LOCK_DURATION + CLOCK_TOLERANCE);
            is_current && lease["spec"]["holderIdentity"] == self.holder
        });
        match self.outcome {
            Outcome::InProgress if !is_held => Outcome::Unfinished,
            outcome => outcome,
        }
    }
}

/// The release to which a rollback returns by default: the last deployed one before the latest. After a rollback, it is the
/// one before that rollback's target, so that a second rollback does not bring back what the first has removed.
pub fn previous(releases: &[Summary]) -> Option<&Summary> {
    let is_deployed = |release: &&Summary| release.outcome == Outcome::Deployed;
    let latest = releases.iter().max_by_key(|release| release.number)?;
    let mut limit = latest.number;
    if latest.outcome == Outcome::Deployed {
        let target_of = |number: u32| {
            let release = releases.iter().find(|release| release.number == number)?;
            release.rollback_to.filter(|target| *target < number)
        };
        while let Some(target) = target_of(limit) {
            limit = target;
        }
    }
    let earlier = releases.iter().filter(|release| release.number < limit);
    earlier.filter(is_deployed).max_by_key(|release| release.number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use Outcome::{Deployed, Failed, InProgress, Unfinished};
    use serde_json::json;

    #[test]
    fn default_rollback_skips_failed_releases_and_those_that_were_rolled_back() {
        for (history, expected) in [
            (vec![(Deployed, None)], None),
            (vec![(Deployed, None), (Deployed, None)], Some(1)),
            (vec![(Deployed, None), (Failed, None), (Deployed, None)], Some(1)),
            (vec![(Deployed, None), (Deployed, None), (InProgress, None)], Some(2)),
            (
                vec![(Deployed, None), (Deployed, None), (Deployed, None), (Deployed, Some(2))],
                Some(1),
            ),
            (vec![(Deployed, None), (Deployed, None), (Deployed, Some(1))], None),
            (
                vec![(Deployed, None), (Deployed, None), (Deployed, Some(1)), (Failed, None)],
                Some(3),
            ),
        ] {
            let releases = Vec::from_iter(history.iter().zip(1..).map(|(release, number)| {
                Summary { number, outcome: release.0, rollback_to: release.1, ..Summary::default() }
            }));
            assert_eq!(previous(&releases).map(|release| release.number), expected, "{history:?}");
        }
    }

    #[test]
    fn release_is_in_progress_only_while_its_command_renews_the_lease() {
        let release = Summary { holder: "a".into(), ..Summary::default() };
        let lease = |holder: &str| json!({"spec": {"holderIdentity": holder, "renewTime": "1970-01-01T00:00:00.000000Z"}});
        for (lease, second, expected) in [
            (Some(lease("a")), 5, InProgress),
            (Some(lease("a")), 60, Unfinished),
            (Some(lease("b")), 5, Unfinished),
            (None, 5, Unfinished),
        ] {
            let now = Timestamp::from_second(second).unwrap();
            assert_eq!(release.outcome_with(lease.as_ref(), now), expected);
        }
    }
}
