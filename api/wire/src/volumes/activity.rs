//! The backups, restores and verifications of a claim that users have requested, so that others see them too.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// On a claim: its [`Activities`].
pub const ACTIVITIES: &str = "rkube.dev/activities.v1";
/// How often the member that executes an activity records that it still does.
pub const RENEW_INTERVAL: SignedDuration = SignedDuration::from_secs(15);

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct Activities {
    /// The claim's UID, because a copy of a claim does not have its history.
    pub uid: String,
    pub latest: BTreeMap<Kind, Activity>,
}

impl Activities {
    /// Parses the annotation of the claim with this UID. An invalid one counts as no activity.
    pub fn parse(annotation: &str, uid: &str) -> Self {
        match serde_json::from_str::<Self>(annotation) {
            Ok(activities) if activities.uid == uid => activities,
            _ => Activities { uid: uid.to_owned(), ..Activities::default() },
        }
    }
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Kind {
    Backup,
    /// Also an import.
    Restore,
    Verification,
}

impl Kind {
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Backup => "backup",
            Kind::Restore => "restore",
            Kind::Verification => "verification",
        }
    }
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Activity {
    /// `None` for a scheduled backup.
    pub user: Option<String>,
    /// The ID of the backup or of the previous data, if the request names one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// When it ended, or was last known to run.
    pub time: Timestamp,
    pub state: State,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum State {
    Running,
    Succeeded,
    Failed(String),
}
