//! The leader's work while a node is starting, and after one was removed.

use crate::coverage::has_recovered;
use crate::nodes::Response;
use crate::site::{Application, LOCATION, Site, settings};
use rkube_api::extensions::standby::Roles;
use rkube_wire::volumes::{Action, Row, standby};
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time from the start of a member to that of its node.
const NODE_START_DELAY: Duration = Duration::from_millis(1500);

async fn problem(application: &Application<'_>) -> Option<String> {
    application.call::<Vec<Row>>("", Action::List).await.remove(0).problem
}

#[tokio::test]
async fn work_that_is_due_waits_for_a_starting_node() {
    let site = Site::start().await;
    site.publish_settings(settings(LOCATION)).await;
    let backed_up = site.application("a").await;
    backed_up.back_up("saved").await;
    // A loss makes a backup due.
    site.nodes.state.lock().repositories.clear();
    backed_up.output("data", Action::Verify(None)).await;
    let listed = site.application("b").await;
    listed.back_up("saved").await;
    listed.pass_hour().await;
    let last_listing = listed.status("data").await.listed;

    site.nodes.state.lock().off = ["a".into(), "b".into()].into();
    let steps = async {
        sleep(NODE_START_DELAY).await;
        assert_eq!(backed_up.status("data").await.failure, None);
        assert_eq!(listed.status("data").await.listing_failure, None);
        site.nodes.state.lock().off.clear();
        backed_up.until(has_recovered).await;
        while listed.status("data").await.listed == last_listing {
            sleep(POLL_INTERVAL).await;
        }
    };
    site.lead_during(LEADER_TIMEOUT, steps).await;
    assert_eq!(problem(&listed).await, None);
}

#[tokio::test]
async fn lost_connection_is_no_damage_of_the_backups() {
    let site = Site::start().await;
    let application = site.application("a").await;
    application.back_up("saved").await;
    let first_read = site.nodes.intercept(0);
    let steps = async {
        let first_read = first_read.await.unwrap();
        let second_read = site.nodes.intercept(0);
        first_read.send(Response::CloseBeforeEffect).unwrap();
        let _held = second_read.await.unwrap();
        application
            .until(|status| {
                assert_eq!(status.verification.read_failure, None);
                status.verification.parts_read == 0
            })
            .await;
    };
    site.lead_during(LEADER_TIMEOUT, steps).await;
}

#[tokio::test]
async fn removed_standby_is_forgotten_until_another_node_joins() {
    let site = Site::start().await;
    let application = site.application("a").await;
    application.replicate("copied").await;
    let roles = async || {
        Roles::of(&site.volumes().get(&application.volume_name("data")).await.unwrap()).unwrap()
    };
    let message = async || {
        let claim = json!(application.claims().get("data").await.unwrap());
        standby::Status::of(&claim).map(|status| status.message).unwrap_or_default()
    };
    site.node_objects().delete("b", &Default::default()).await.unwrap();
    let steps = async {
        while !message().await.starts_with("no other node can take a copy") {
            sleep(POLL_INTERVAL).await;
        }
        assert_eq!(roles().await.standby, None);

        site.add_node("b", "True").await;
        while roles().await.standby.as_deref() != Some("b") {
            sleep(POLL_INTERVAL).await;
        }
    };
    site.lead_during(LEADER_TIMEOUT, steps).await;
}

#[tokio::test]
async fn volume_becomes_plain_once_its_standby_is_removed() {
    let site = Site::start().await;
    let application = site.application("a").await;
    application.write("old").await;
    application.replicate("copied").await;
    let set_class = async || {
        let action = Action::SetClass { class: "local".into(), size: None };
        application.output("data", action).await
    };
    let roles =
        async || Roles::of(&site.volumes().get(&application.volume_name("data")).await.unwrap());
    let has_status = async || {
        standby::Status::of(&json!(application.claims().get("data").await.unwrap())).is_some()
    };
    let rejection = set_class().await;
    assert!(rejection.contains("while node b has a copy"), "{rejection}");

    site.node_objects().delete("b", &Default::default()).await.unwrap();
    let steps = async {
        while roles().await.unwrap().standby.is_some() || !has_status().await {
            sleep(POLL_INTERVAL).await;
        }
        let output = set_class().await;
        assert!(output.contains("has the class local; the previous data stays"), "{output}");
        while has_status().await {
            sleep(POLL_INTERVAL).await;
        }
    };
    site.lead_during(LEADER_TIMEOUT, steps).await;
    assert_eq!(roles().await, None);
    assert_eq!(application.read().await, "a:old a:old");
}
