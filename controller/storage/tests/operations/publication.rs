//! Whether `--backup-to` alone includes the volumes.

use crate::site::{self, LOCATION, Site, create};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use rkube_storage::{Intent, confirm, publish};
use rkube_wire::backups::CONFIG_MAP;
use rkube_wire::volumes::settings::Settings;
use rkube_wire::volumes::{Action, Row};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const NOT_ENABLED: &str = "backups of volumes are not enabled";
const TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster with one claim, and without settings.
async fn start() -> Site {
    let site = Site::open(tempfile::tempdir().unwrap(), Arc::default()).await;
    for node in ["a", "b"] {
        site.add_node(node, "True").await;
    }
    site.application("a").await;
    site
}

/// Why the claim is not covered; empty if it is.
async fn obstacle(site: &Site) -> String {
    let everywhere = site::Application { site, namespace: String::new() };
    everywhere.call::<Vec<Row>>("", Action::List).await.remove(0).not_covered.unwrap_or_default()
}

async fn publish_default(site: &Site, member: &str) -> Option<Settings> {
    let settings = Settings { member: member.into(), ..site::settings(LOCATION) };
    publish(&site.cluster, member, &Intent::Default(settings)).await
}

#[tokio::test]
async fn new_configuration_includes_volumes_once_all_nodes_reach_the_location() {
    let site = start().await;
    site.nodes.state.lock().off.insert("b".into());
    let unconfirmed = publish_default(&site, "a").await.unwrap();
    assert!(obstacle(&site).await.contains("have yet to show"));
    let repair = async {
        while !obstacle(&site).await.contains("node b is unreachable") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        site.nodes.state.lock().off.clear();
    };
    let both = async { tokio::join!(confirm(&site.cluster, &unconfirmed), repair) };
    tokio::time::timeout(TIMEOUT, both).await.unwrap();
    assert_eq!(obstacle(&site).await, "");

    // A restart needs no new check, and another member changes nothing.
    site.nodes.state.lock().off.insert("b".into());
    for member in ["a", "b"] {
        assert!(publish_default(&site, member).await.is_none());
        assert_eq!(obstacle(&site).await, "");
    }

    publish(&site.cluster, "a", &Intent::Disabled).await;
    assert!(publish_default(&site, "a").await.is_none());
    assert_eq!(obstacle(&site).await, NOT_ENABLED);
}

#[tokio::test]
async fn member_that_backed_up_only_the_objects_continues_so() {
    let site = start().await;
    let status = json!({"due": "2027-01-01T00:00:00Z", "failure": null}).to_string();
    let maps = Api::<ConfigMap>::namespaced(site.client.clone(), CONFIG_MAP.0);
    create(maps, json!({"metadata": {"name": CONFIG_MAP.1}, "data": {"a": status}})).await;
    assert!(publish_default(&site, "a").await.is_none());
    assert_eq!(obstacle(&site).await, NOT_ENABLED);
}

#[tokio::test]
async fn rejected_location_gets_no_manual_backup() {
    let site = start().await;
    site.publish(LOCATION).await;
    publish(&site.cluster, "a", &Intent::Rejected).await;
    let rejection = "the backup location belongs to another cluster";
    assert_eq!(obstacle(&site).await, rejection);
    let application = site.application("a").await;
    assert!(application.output("data", Action::Backup).await.contains(rejection));
    assert!(site.nodes.state.lock().repositories.is_empty());
    assert!(publish_default(&site, "a").await.is_some());
}
