//! Test restores, and the scheduled reading of all data.

use crate::site::{Application, Site};
use rkube_wire::volumes::{Action, Row, Status, Verification};
use serde_json::json;
use std::time::Duration;

async fn row(application: &Application<'_>) -> Row {
    application.call::<Vec<Row>>("", Action::List).await.remove(0)
}

#[tokio::test]
async fn failed_test_restore_lasts_until_the_newest_backup_passes() {
    let site = Site::start().await;
    let application = site.application("a").await;
    let older = application.back_up("older").await;
    application.back_up("newer").await;
    site.nodes.state.lock().damage = Some("a pack is missing".into());
    assert!(
        application
            .output("data", Action::Verify(None))
            .await
            .ends_with("restored: a pack is missing")
    );

    site.nodes.state.lock().damage = None;
    application.run("data", Action::Verify(Some(older.id))).await;
    application.back_up("newest").await;
    let failed = row(&application).await;
    assert!(
        failed.problem.unwrap().ends_with("a pack is missing") && failed.last_verified.is_none()
    );

    application.run("data", Action::Verify(None)).await;
    let passed = row(&application).await;
    assert!(passed.problem.is_none() && passed.last_verified.is_some());
}

#[tokio::test]
async fn claim_is_verified_once_all_parts_have_been_read() {
    let site = Site::start().await;
    let application = site.application("a").await;
    application.back_up("saved").await;
    let until = async |holds: fn(&Verification) -> bool| loop {
        let Status { verification, .. } =
            Status::of(&json!(application.claims().get("data").await.unwrap()));
        if holds(&verification) {
            return verification;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    let steps = async {
        until(|verification| verification.parts_read > 0).await;
        site.nodes.state.lock().damage = Some("a pack is damaged".into());
        let failed = until(|verification| verification.read_failure.is_some()).await;
        let part = format!("part {} of 10", failed.parts_read + 1);
        assert!(row(&application).await.problem.unwrap().contains(&part));
        assert_eq!(failed.verified, None);

        site.nodes.state.lock().damage = None;
        assert_eq!(until(|verification| verification.verified.is_some()).await.read_failure, None);
    };
    site.lead_during(Duration::from_secs(120), steps).await;
}

#[tokio::test]
async fn check_of_the_location_names_the_nodes_that_cannot_use_it() {
    let site = Site::start().await;
    let output = site.application("a").await.output("", Action::CheckLocation).await;
    assert!(output.ends_with("cannot be backed up: node down is not ready"), "{output}");
}
