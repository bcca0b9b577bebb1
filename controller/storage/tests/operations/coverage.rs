//! Backups that disappear, or that cannot be reached or restored.

use crate::site::{Application, CLAIMS, Site, restore};
use jiff::{SignedDuration, Timestamp};
use kube::api::{Patch, PatchParams};
use rkube_wire::volumes::{Action, Row, STATUS, Status};
use serde_json::json;
use std::time::Duration;

const LEADER_TIMEOUT: Duration = Duration::from_secs(60);

impl Application<'_> {
    pub async fn status(&self, claim: &str) -> Status {
        Status::of(&json!(self.claims().get(claim).await.unwrap()))
    }

    /// Makes the next listing of both repositories due.
    pub async fn pass_hour(&self) {
        for claim in CLAIMS {
            let listed = Some(Timestamp::now() - SignedDuration::from_mins(61));
            let status = json!(Status { listed, ..self.status(claim).await }).to_string();
            let patch = Patch::Merge(json!({"metadata": {"annotations": {STATUS: status}}}));
            self.claims().patch(claim, &PatchParams::default(), &patch).await.unwrap();
        }
    }

    /// Waits until the statuses of both claims satisfy a condition.
    pub async fn until(&self, holds: impl Fn(&Status) -> bool) {
        for claim in CLAIMS {
            while !holds(&self.status(claim).await) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    }

    async fn row(&self) -> Row {
        self.call::<Vec<Row>>("", Action::List).await.remove(0)
    }
}

/// Whether a loss was noticed, and a backup has followed.
pub fn has_recovered(status: &Status) -> bool {
    status.loss.as_ref().is_some_and(|loss| status.last_time() >= Some(loss.time))
}

#[tokio::test]
async fn loss_that_a_verification_finds_is_reported_until_it_is_accepted() {
    let site = Site::start().await;
    let application = site.application("a").await;
    application.back_up("saved").await;
    application.run("data", Action::Verify(None)).await;
    site.nodes.state.lock().repositories.clear();

    assert!(application.output("data", Action::Verify(None)).await.contains("no complete backup"));
    let lost = application.row().await;
    assert_eq!((lost.last_backup, lost.last_verified), (None, None));
    assert!(lost.problem.unwrap().starts_with("all its backups"));

    site.lead_during(LEADER_TIMEOUT, application.until(has_recovered)).await;
    application.run("data", Action::Verify(None)).await;
    assert!(application.row().await.problem.unwrap().starts_with("all its backups"));
    application.run("data", Action::AcceptLoss).await;
    application.back_up("later").await;
    assert_eq!(application.row().await.problem, None);
}

#[tokio::test]
async fn next_backup_reports_the_loss_of_an_earlier_one() {
    let site = Site::start().await;
    let application = site.application("a").await;
    for data in ["displaced", "older", "newer"] {
        application.back_up(data).await;
    }
    assert_eq!(application.row().await.problem, None);
    for snapshots in site.nodes.state.lock().repositories.values_mut() {
        snapshots.remove(0);
    }
    let output = application.output("data", Action::Backup).await;
    assert!(output.contains("claim log: 1 of its earlier backups disappeared"), "{output}");
    assert!(application.row().await.problem.unwrap().contains("disappeared"));
}

#[tokio::test]
async fn hourly_listing_notices_a_revoked_key_and_an_emptied_bucket() {
    let site = Site::start().await;
    let application = site.application("a").await;
    application.back_up("saved").await;
    let steps = async {
        site.nodes.state.lock().is_key_revoked = true;
        application.pass_hour().await;
        let is_recent = |time: Timestamp| Timestamp::now().duration_since(time).as_mins() < 1;
        application.until(|status| status.listed.is_some_and(is_recent)).await;
        assert!(application.row().await.problem.unwrap().ends_with("Access Denied"));

        site.nodes.state.lock().is_key_revoked = false;
        site.nodes.state.lock().repositories.clear();
        application.pass_hour().await;
        application.until(has_recovered).await;
        assert!(application.row().await.problem.unwrap().starts_with("all its backups"));
    };
    site.lead_during(LEADER_TIMEOUT, steps).await;
}

#[tokio::test]
async fn failed_listings_and_restores_count_at_once() {
    let site = Site::start().await;
    let application = site.application("a").await;
    let backup = application.back_up("saved").await;
    site.nodes.state.lock().is_key_revoked = true;
    assert!(application.output("data", Action::Verify(None)).await.starts_with("error"));
    assert!(application.row().await.problem.unwrap().contains("cannot be listed"));
    site.nodes.state.lock().is_key_revoked = false;

    {
        let mut state = site.nodes.state.lock();
        let packs = state.repositories.keys().map(|location| (location.clone(), "saved".into()));
        state.missing_packs = packs.collect();
    }
    assert!(application.output("data", restore(&backup)).await.starts_with("error"));
    assert!(application.row().await.problem.unwrap().contains("could not be restored"));
    site.nodes.state.lock().missing_packs.clear();
    application.run("data", restore(&backup)).await;
    assert_eq!(application.row().await.problem, None);
}
