//! Records on claims which backups, restores and verifications run, and how they have ended.

use crate::backup::shortened;
use crate::cluster::{ClaimId, Cluster, describe};
use crate::inventory::Inventory;
use crate::operation::is_held_by;
use anyhow::Result;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use rkube_api::object::typed::annotation;
use rkube_runtime::EventType;
use rkube_wire::volumes::activity::{
    ACTIVITIES, Activities, Activity, Kind, RENEW_INTERVAL, State,
};
use rkube_wire::volumes::{Action, Request, Source};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// An activity that was not renewed for this long has lost its member.
const RENEW_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);
const LOST: &str = "its member has stopped, so its outcome is unknown";

fn stored(claim: &PersistentVolumeClaim) -> Activities {
    Activities::parse(annotation(&claim.metadata, ACTIVITIES), ClaimId::of(claim).uid)
}

/// The activities of a claim, for a list.
pub fn of_claim(
    claim: &PersistentVolumeClaim,
    volume: Option<&PersistentVolume>,
    now: Timestamp,
) -> BTreeMap<Kind, Activity> {
    let mut latest = stored(claim).latest;
    for activity in latest.values_mut() {
        if activity.state == State::Running && now.duration_since(activity.time) > RENEW_TIMEOUT {
            activity.state = State::Failed(LOST.into());
        }
    }
    let is_requested =
        latest.get(&Kind::Backup).is_some_and(|backup| backup.state == State::Running);
    if !is_requested && volume.is_some_and(|volume| is_held_by(volume, "backup")) {
        let scheduled = Activity { user: None, source: None, time: now, state: State::Running };
        latest.insert(Kind::Backup, scheduled);
    }
    latest
}

/// A request whose progress is recorded.
pub struct Recorded<'a> {
    cluster: &'a Cluster,
    kind: Kind,
    source: Option<String>,
    claims: Vec<&'a PersistentVolumeClaim>,
}

impl<'a> Recorded<'a> {
    pub fn of(cluster: &'a Cluster, inventory: &'a Inventory, request: &Request) -> Option<Self> {
        let mut names = vec![&request.claim];
        let (kind, source) = match &request.action {
            Action::Backup => (Kind::Backup, None),
            Action::Verify(id) => (Kind::Verification, id.as_ref()),
            Action::Replace(Source::BackupSet { id, with } | Source::PreviousSet { id, with }) => {
                names.extend(with);
                (Kind::Restore, Some(id))
            }
            Action::Replace(Source::Backup { id, .. } | Source::Deleted { id, .. }) => {
                (Kind::Restore, Some(id))
            }
            Action::Replace(Source::Previous | Source::Archive) => (Kind::Restore, None),
            // `BackupIfLost` is requested for all claims, and leaves most as they are.
            _ => return None,
        };
        let claims = names.into_iter().filter_map(|name| inventory.claim(name).ok()).collect();
        Some(Recorded { cluster, kind, source: source.map(|id| shortened(id)), claims })
    }

    /// Executes `work`. A failure to record it is only logged, because it must not prevent a restore.
    pub async fn during(self, work: impl Future<Output = Result<Value>>) -> Result<Value> {
        self.record(State::Running).await;
        let renewals = async {
            loop {
                tokio::time::sleep(RENEW_INTERVAL.unsigned_abs()).await;
                self.record(State::Running).await;
            }
        };
        let result = tokio::select! {
            result = work => result,
            never = renewals => never,
        };
        let Err(error) = &result else {
            self.record(State::Succeeded).await;
            return result;
        };
        let cause = shortened(&describe(error));
        if self.kind == Kind::Restore {
            for claim in &self.claims {
                self.cluster.event(claim, EventType::Warning, "RestoreFailed", &cause);
            }
        }
        self.record(State::Failed(cause)).await;
        result
    }

    async fn record(&self, state: State) {
        let user = self.cluster.user_name().map(String::from);
        let activity =
            Activity { user, source: self.source.clone(), time: Timestamp::now(), state };
        let annotation = |latest: &PersistentVolumeClaim| {
            let mut activities = stored(latest);
            activities.latest.insert(self.kind, activity.clone());
            json!(activities).to_string()
        };
        for claim in &self.claims {
            let id = ClaimId::of(claim);
            if let Err(error) = self.cluster.annotate(id, ACTIVITIES, annotation).await {
                let error = describe(&error);
                tracing::warn!(
                    id.namespace,
                    id.name,
                    error,
                    "failed to record an operation on a claim"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn activity_that_is_not_renewed_has_failed() {
        let time = Timestamp::UNIX_EPOCH;
        let running =
            Activity { user: Some("ada".into()), source: None, time, state: State::Running };
        let activities = Activities { uid: "1".into(), latest: [(Kind::Restore, running)].into() };
        let metadata =
            json!({"uid": "1", "annotations": {ACTIVITIES: json!(activities).to_string()}});
        let claim = serde_json::from_value(json!({"metadata": metadata})).unwrap();
        let state = |elapsed| of_claim(&claim, None, time + elapsed)[&Kind::Restore].state.clone();
        assert_eq!(state(RENEW_INTERVAL), State::Running);
        assert_eq!(state(RENEW_TIMEOUT * 2), State::Failed(LOST.into()));
    }
}
