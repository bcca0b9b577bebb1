//! IPAddress objects: every cluster IP has one, and those of other owners are left alone.

use crate::common::{Client, Harness};
use serde_json::{Value, json};
use std::time::Duration;

const SERVICES: &str = "/api/v1/namespaces/default/services";
const ADDRESSES: &str = "/apis/networking.k8s.io/v1/ipaddresses";

fn service(name: &str, address: Option<&str>) -> Value {
    json!({"metadata": {"name": name}, "spec": {"clusterIP": address, "ports": [{"port": 80}]}})
}

/// Waits until the IPAddress has this parent, or does not exist if `service` is `None`.
async fn wait_for_parent(admin: &Client, address: &str, service: Option<&str>) {
    let name = service.map(Value::from);
    let poll = async {
        loop {
            let response = admin.get(&format!("{ADDRESSES}/{address}")).await;
            let parent =
                (response.status == 200).then(|| response.json()["spec"]["parentRef"].clone());
            if parent.as_ref().map(|parent| &parent["name"]) == name.as_ref() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let result = tokio::time::timeout(Duration::from_secs(60), poll).await;
    result.unwrap_or_else(|_| panic!("{address} does not have the parent {service:?}"));
}

#[tokio::test]
async fn cluster_ips_have_ip_address_objects() {
    let h = Harness::start().await;
    let admin = h.admin();
    let created = admin.post(SERVICES, &service("web", None)).await.expect(201);
    let address = created["spec"]["clusterIP"].as_str().unwrap().to_owned();
    wait_for_parent(&admin, &address, Some("web")).await;
    let object = admin.get(&format!("{ADDRESSES}/{address}")).await.expect(200);
    let labels = &object["metadata"]["labels"];
    assert_eq!(labels["ipaddress.kubernetes.io/managed-by"], "ipallocator.k8s.io");
    assert_eq!(labels["ipaddress.kubernetes.io/ip-family"], "IPv4");
    assert_eq!(object["spec"]["parentRef"]["resource"], "services");
    assert_eq!(object["spec"]["parentRef"]["namespace"], "default");

    // The IPAddress is recreated if deleted, and passes to the next Service that gets the address.
    admin.delete(&format!("{ADDRESSES}/{address}")).await.expect(200);
    wait_for_parent(&admin, &address, Some("web")).await;
    admin.delete(&format!("{SERVICES}/web")).await.expect(200);
    admin.post(SERVICES, &service("next", Some(&address))).await.expect(201);
    wait_for_parent(&admin, &address, Some("next")).await;
    admin.delete(&format!("{SERVICES}/next")).await.expect(200);
    wait_for_parent(&admin, &address, None).await;
}

#[tokio::test]
async fn a_reserved_address_is_not_allocated() {
    let h = Harness::start().await;
    let admin = h.admin();
    let created = admin.post(SERVICES, &service("web", None)).await.expect(201);
    let address = created["spec"]["clusterIP"].as_str().unwrap().to_owned();
    wait_for_parent(&admin, &address, Some("web")).await;
    admin.delete(&format!("{SERVICES}/web")).await.expect(200);
    wait_for_parent(&admin, &address, None).await;
    let aside = json!({
        "metadata": {"name": address},
        "spec": {"parentRef": {"group": "example.com", "resource": "gateways", "name": "g"}},
    });
    admin.post(ADDRESSES, &aside).await.expect(201);
    let rejected = admin.post(SERVICES, &service("other", Some(&address))).await;
    let message = rejected.rejected(422, "Invalid");
    assert!(message.contains("provided IP is already allocated"), "{message}");
    // The reservation is not deleted either.
    let created = admin.post(SERVICES, &service("last", None)).await.expect(201);
    wait_for_parent(&admin, created["spec"]["clusterIP"].as_str().unwrap(), Some("last")).await;
    wait_for_parent(&admin, &address, Some("g")).await;
}

#[tokio::test]
async fn the_service_kube_dns_has_the_dns_address_and_is_recreated() {
    let h = Harness::start().await;
    let admin = h.admin();
    let path = "/api/v1/namespaces/kube-system/services/kube-dns";
    assert_eq!(admin.get(path).await.expect(200)["spec"]["clusterIP"], "10.43.0.10");
    admin.delete(path).await.expect(200);
    let recreated = async {
        while admin.get(path).await.status != 200 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), recreated).await.unwrap();
}
