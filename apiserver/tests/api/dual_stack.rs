//! Services in IPv4, IPv6 and dual-stack clusters.

use crate::common::{ApiResponse, Client, Harness};
use serde_json::{Value, json};

const SERVICES: &str = "/api/v1/namespaces/default/services";
const V4: &str = "10.43.0.0/16";
const V6: &str = "fd00:43::/112";
const DUAL_STACK: &str = "10.43.0.0/16,fd00:43::/112";

async fn cluster(ranges: &str) -> Harness {
    Harness::with(|config| config.service_cidr = ranges.parse().unwrap()).await
}

fn service(name: &str, mut spec: Value) -> Value {
    spec["ports"] = json!([{"port": 80}]);
    json!({"metadata": {"name": name}, "spec": spec})
}

/// Formats a Service's IP families and the prefixes of its cluster IPs, or returns the validation error.
fn outcome(response: ApiResponse) -> String {
    if response.status == 422 {
        return response.rejected(422, "Invalid");
    }
    let spec = &response.json()["spec"];
    assert_eq!(spec["clusterIP"], spec["clusterIPs"][0]);
    let texts = |key: &str| spec[key].as_array().unwrap().iter().map(|one| one.as_str().unwrap());
    let addresses = texts("clusterIPs").map(|ip| &ip[..4]);
    format!("[{}]", texts("ipFamilies").chain(addresses).collect::<Vec<_>>().join(" "))
}

async fn check(ranges: &str, cases: &[(Value, &str)]) {
    let h = cluster(ranges).await;
    for (index, (spec, wanted)) in cases.iter().enumerate() {
        let found =
            outcome(h.admin().post(SERVICES, &service(&format!("s{index}"), spec.clone())).await);
        assert!(found.contains(wanted), "{ranges}, {spec}: {found}");
    }
}

fn policy(name: &str) -> Value {
    json!({"ipFamilyPolicy": name})
}

#[tokio::test]
async fn a_single_stack_cluster_allocates_only_its_ip_family() {
    let of_v4 = [
        (json!({}), "[IPv4 10.4]"),
        (policy("PreferDualStack"), "[IPv4 10.4]"),
        (policy("RequireDualStack"), "not configured for dual-stack services"),
        (
            json!({"ipFamilies": ["IPv6"]}),
            "spec.ipFamilies[0]: Invalid value: \"IPv6\": not configured",
        ),
        (json!({"clusterIP": "fd00:43::5"}), "IPv6 is not configured on this cluster"),
        (json!({"clusterIP": "None"}), "[IPv4 IPv6 None]"),
    ];
    check(V4, &of_v4).await;
    let of_v6 = [
        (json!({}), "[IPv6 fd00]"),
        (json!({"clusterIP": "None"}), "[IPv6 IPv4 None]"),
        (json!({"clusterIP": "None", "selector": {"a": "b"}}), "[IPv6 None]"),
        // The address of the `kubernetes` Service in a different notation.
        (json!({"clusterIP": "FD00:43:0::01"}), "already allocated"),
        (json!({"clusterIP": "fd00:44::5"}), "The range of valid IPs is fd00:43::/112"),
    ];
    check(V6, &of_v6).await;
}

#[tokio::test]
async fn a_dual_stack_cluster_honors_the_requested_ip_families() {
    let dual = |key: &str, list: Value| json!({"ipFamilyPolicy": "RequireDualStack", key: list});
    let cases = [
        (json!({}), "[IPv4 10.4]"),
        (json!({"ipFamilies": ["IPv6"]}), "[IPv6 fd00]"),
        (policy("PreferDualStack"), "[IPv4 IPv6 10.4 fd00]"),
        (dual("clusterIPs", json!(["fd00:43::5"])), "[IPv6 IPv4 fd00 10.4]"),
        (dual("clusterIPs", json!(["10.43.0.5", "fd00:43::5"])), "already allocated"),
        (
            dual("clusterIPs", json!(["10.43.0.5", "10.43.0.6"])),
            "no more than one IP for each IP family",
        ),
        (
            dual("clusterIPs", json!(["None", "10.43.0.6"])),
            "'None' must be the first and only value",
        ),
        (dual("clusterIPs", json!(["10.43.0.5", "x"])), "spec.clusterIPs[1]: Invalid value"),
        (dual("ipFamilies", json!(["IPv6", "IPv6"])), "spec.ipFamilies[1]: Duplicate value"),
        (dual("ipFamilies", json!(["IPv5"])), "Unsupported value"),
        (json!({"ipFamilies": ["IPv4", "IPv6"]}), "when multiple IP families are specified"),
        (json!({"ipFamilies": ["IPv6"], "clusterIP": "10.43.0.5"}), "expected an IPv6 address"),
    ];
    check(DUAL_STACK, &cases).await;
}

async fn change(admin: &Client, spec: Value, wanted: &str) {
    let path = format!("{SERVICES}/web");
    let patch = json!({"spec": spec});
    let found = outcome(admin.patch(&path, "application/merge-patch+json", &patch).await);
    assert!(found.contains(wanted), "{patch}: {found}");
}

#[tokio::test]
async fn ip_family_policy_adds_and_removes_the_secondary_ip() {
    let h = cluster(DUAL_STACK).await;
    let admin = h.admin();
    let path = format!("{SERVICES}/web");
    let plain = service("web", json!({"clusterIP": "10.43.0.5"}));
    admin.post(SERVICES, &plain).await.expect(201);
    change(&admin, policy("PreferDualStack"), "[IPv4 IPv6 10.4 fd00]").await;
    let both = admin.get(&path).await.expect(200)["spec"]["clusterIPs"].clone();
    assert_eq!(admin.put(&path, &plain).await.expect(200)["spec"]["clusterIPs"], both);
    change(&admin, json!({"clusterIPs": ["10.43.0.5"]}), "release the secondary cluster IP").await;
    change(&admin, json!({"clusterIPs": ["10.43.0.5", "fd00:43::9"]}), "may not change once set")
        .await;
    change(&admin, json!({"ipFamilies": ["IPv6", "IPv4"]}), "expected an IPv6 address").await;
    change(&admin, policy("SingleStack"), "[IPv4 10.4]").await;
    change(&admin, json!({"clusterIP": "10.43.0.6"}), "may not change once set").await;
    admin.post(SERVICES, &service("heir", json!({"clusterIP": both[1]}))).await.expect(201);
}

#[tokio::test(flavor = "multi_thread")]
async fn additional_service_cidr_is_not_deleted_while_in_use() {
    let h = Harness::with_controllers(&["service-cidr"]).await;
    let admin = h.admin();
    let cidrs = "/apis/networking.k8s.io/v1/servicecidrs";
    let create =
        async |name, ip: &str| admin.post(SERVICES, &service(name, json!({"clusterIP": ip}))).await;
    let ready = |all: &[Value]| {
        Vec::from_iter(all.iter().map(|cidr| cidr["status"]["conditions"][0]["status"].clone()))
    };
    create("a", "10.77.0.9").await.rejected(422, "Invalid");
    let more = json!({"metadata": {"name": "more"}, "spec": {"cidrs": ["10.77.0.0/24"]}});
    admin.post(cidrs, &more).await.expect(201);
    admin.until(cidrs, |all| ready(all) == ["True", "True"]).await;
    create("a", "10.77.0.9").await.expect(201);

    admin.delete(&format!("{cidrs}/more")).await.expect(200);
    admin.until(cidrs, |all| ready(all) == ["True", "False"]).await;
    create("b", "10.77.0.10").await.rejected(422, "Invalid");
    admin.get(&format!("{cidrs}/more")).await.expect(200);
    admin.delete(&format!("{SERVICES}/a")).await.expect(200);
    admin.until(cidrs, |all| all.len() == 1).await;
}

#[tokio::test]
async fn allocation_uses_an_additional_service_cidr_when_the_range_is_full() {
    let h = cluster("10.43.0.0/28").await;
    let more = json!({"metadata": {"name": "more"}, "spec": {"cidrs": ["10.77.0.0/28"]}});
    h.admin().post("/apis/networking.k8s.io/v1/servicecidrs", &more).await.expect(201);
    let mut outcomes = Vec::new();
    while outcomes.last().is_none_or(|outcome| outcome != "[IPv4 10.7]") {
        let service = service(&format!("s{}", outcomes.len()), json!({}));
        outcomes.push(outcome(h.admin().post(SERVICES, &service).await));
        assert!(outcomes.len() <= 14, "{outcomes:?}");
    }
    assert!(outcomes.len() >= 13, "{outcomes:?}");
}

#[tokio::test]
async fn kube_dns_points_to_the_dns_address_outside_the_service_cidr() {
    let h = cluster("10.96.0.0/16").await;
    let get = async |path: &str| h.admin().get(path).await.expect(200);
    let service = get("/api/v1/namespaces/kube-system/services/kube-dns").await;
    assert!(service["spec"]["clusterIP"].as_str().unwrap().starts_with("10.96."));
    let slice =
        get("/apis/discovery.k8s.io/v1/namespaces/kube-system/endpointslices/kube-dns").await;
    assert_eq!(slice["endpoints"][0]["addresses"][0], "10.43.0.10");
}
