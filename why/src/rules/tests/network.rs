//! Tests of the rules for Services, Ingresses, routes and NetworkPolicies. tests/e2e/tools/why.yaml has the common faults.

use super::{assert_finds, event, with};
use crate::fake::{Fake, ago};
use crate::{Report, Severity};
use base64::{Engine, engine::general_purpose::STANDARD};
use rkube_api::extensions::balancer::CONDITION;
use rkube_api::ingress::CONTROLLER;
use rkube_api::patch::merge;
use serde_json::{Value, json};

fn patched(mut object: Value, patch: Value) -> Value {
    merge(&mut object, &patch);
    object
}

fn codes(report: &Report) -> Vec<&str> {
    report.findings.iter().map(|finding| finding.code.as_str()).collect()
}

#[track_caller]
fn assert_has(report: &Report, parts: &[&str]) {
    let text = report.text();
    parts.iter().for_each(|part| assert!(text.contains(part), "{part:?} is not in:\n{text}"));
}

fn pod(app: &str, running_for: i64) -> Value {
    json!({"kind": "Pod", "metadata": {"name": app, "labels": {"app": app}},
        "spec": {"nodeName": "n", "containers": [{"name": "main"}]},
        "status": {"phase": "Running", "podIP": "10.42.0.2", "conditions": [{"type": "Ready", "status": "True"}],
            "containerStatuses": [{"name": "main", "ready": true, "state": {"running": {"startedAt": ago(running_for)}}}]}})
}

fn service(name: &str, spec: Value) -> Value {
    let base = json!({"selector": {"app": name}, "ports": [{"name": "http", "port": 80, "targetPort": 8080}]});
    json!({"kind": "Service", "metadata": {"name": name}, "spec": patched(base, spec)})
}

fn listening(fake: Fake, ports: &[u16]) -> Fake {
    let socket =
        |port| json!({"protocol": "TCP", "port": port, "address": "::", "container": "main"});
    let report = json!({"uid": "web", "sockets": Vec::from_iter(ports.iter().map(socket))});
    fake.respond("/api/v1/namespaces/ns/pods/web/log/diagnostics", report)
}

#[test]
fn closed_port_is_an_error_only_once_the_container_has_had_time() {
    let explain = |age| {
        listening(Fake::new([pod("web", age), service("web", json!({}))]), &[])
            .explain("Service", "web")
    };
    assert!(explain(5).findings.is_empty());
    assert_has(
        &explain(600),
        &["error: service/web: port 80 forwards to port 8080/TCP", "listens on no port"],
    );
}

#[test]
fn closed_port_beside_an_open_one_is_a_warning() {
    let ports = json!({"ports": [{"port": 80, "targetPort": 8080}, {"port": 9090}]});
    let report = listening(Fake::new([pod("web", 600), service("web", ports)]), &[8080])
        .explain("Service", "web");
    assert_eq!(Vec::from_iter(report.findings.iter().map(|f| f.severity)), [Severity::Warning]);
}

#[test]
fn ports_of_a_headless_service_and_unknown_sockets_are_not_faults() {
    let headless = Fake::new([pod("web", 600), service("web", json!({"clusterIP": "None"}))]);
    assert!(listening(headless, &[1]).explain("Service", "web").findings.is_empty());
    let hidden =
        listening(Fake::new([pod("web", 600), service("web", json!({}))]), &[1]).forbid("log");
    assert!(hidden.explain("Service", "web").findings.is_empty());
}

#[test]
fn selector_is_not_blamed_if_workloads_are_hidden_or_scaled_to_zero() {
    let idle = json!({"kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"replicas": 0, "selector": {"matchLabels": {"app": "web"}}, "template": {"metadata": {"labels": {"app": "web"}}}}});
    let explain = |fake: Fake| fake.explain("Service", "web");
    assert!(explain(Fake::new([idle, service("web", json!({}))])).findings.is_empty());
    assert!(
        explain(Fake::new([service("web", json!({}))]).forbid("deployments")).findings.is_empty()
    );
    assert_has(
        &explain(Fake::new([service("web", json!({}))])),
        &["warning: service/web: its selector app=web matches no pod"],
    );
}

fn balancer(status: Value, events: &[(&str, &str, i64)]) -> Report {
    let service =
        patched(service("web", json!({"type": "LoadBalancer"})), json!({"status": status}));
    let events = events.iter().map(|(reason, message, age)| {
        json!({"kind": "Event", "reason": reason, "message": message, "lastTimestamp": ago(*age),
            "involvedObject": {"kind": "Service", "name": "web"}})
    });
    Fake::new([service, pod("web", 600)].into_iter().chain(events)).explain("Service", "web")
}

#[test]
fn load_balancer_without_an_address_has_the_controllers_cause_and_remedy() {
    let condition = json!({"type": CONDITION, "status": "False", "reason": "NoAddress", "message": "all are in use; add some"});
    let report = balancer(json!({"conditions": [condition]}), &[]);
    assert_has(
        &report,
        &["no external address: all are in use", "Fix: add some", "edit configmap load-balancer"],
    );
    assert_has(&balancer(json!({}), &[]), &["no controller has assigned one"]);
}

#[test]
fn latest_events_of_a_load_balancer_win() {
    let report = balancer(
        json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.7"}]}}),
        &[
            ("AddressTaken", "10.0.0.7 is now announced by node n1", 9),
            ("AddressTaken", "10.0.0.7 is now announced by node n2", 5),
            ("PortTakenOnNode", "port 80/TCP of n1 is in use", 9),
            ("PortServedOnNode", "port 80/TCP of n1 is available", 5),
            ("PortTakenOnNode", "port 80/TCP of n2 is in use", 5),
        ],
    );
    assert_eq!(codes(&report), ["PortTakenOnNode"]);
    assert_has(
        &report,
        &["80/TCP of n2 is in use", "external: 80/TCP at 10.0.0.7", "announced by node n2"],
    );
}

fn ingress(name: &str, age: i64, backends: &[(&str, Value)]) -> Value {
    let paths = backends.iter().enumerate().map(|(i, (service, port))| {
        json!({"path": format!("/{i}"), "pathType": "Prefix", "backend": {"service": {"name": service, "port": port}}})
    });
    json!({"kind": "Ingress", "metadata": {"name": name, "creationTimestamp": ago(age)},
        "spec": {"ingressClassName": "rkube", "rules": [{"host": "a.example", "http": {"paths": Vec::from_iter(paths)}}]},
        "status": {"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}}})
}

fn site(name: &str, age: i64, patch: Value) -> Value {
    patched(ingress(name, age, &[("web", json!({"name": "http"}))]), patch)
}

fn cluster(more: impl IntoIterator<Item = Value>) -> Fake {
    let class = json!({"kind": "IngressClass", "metadata": {"name": "rkube"}, "spec": {"controller": CONTROLLER}});
    let slice = json!({"kind": "EndpointSlice", "metadata": {"labels": {"kubernetes.io/service-name": "web"}},
        "ports": [{"name": "http"}],
        "endpoints": [{"addresses": ["10.42.0.2"]}, {"addresses": ["10.42.0.3"], "conditions": {"ready": false}}]});
    Fake::new([class, slice, pod("web", 600), service("web", json!({}))].into_iter().chain(more))
}

#[test]
fn each_backend_and_conflict_of_an_ingress_is_reported() {
    let port = || json!({"number": 80});
    let backends =
        [("web", port()), ("web", json!({"number": 81})), ("none", port()), ("alias", port())];
    let alias = service("alias", json!({"type": "ExternalName", "externalName": "x.example"}));
    let report = cluster([ingress("i", 10, &backends), site("old", 20, json!({})), alias])
        .explain("Ingress", "i");
    assert_eq!(
        codes(&report),
        ["IngressConflict", "BackendPortNotFound", "BackendNotFound", "BackendUnsupported"]
    );
    assert_has(
        &report,
        &["a.example/0/ goes to ingress ns/old", "service/web port 80: 1 of 2 endpoints ready"],
    );
}

#[test]
fn secrets_of_the_past_are_not_examined() {
    let annotations = json!({"nginx.ingress.kubernetes.io/auth-type": "basic", "nginx.ingress.kubernetes.io/auth-secret": "s",
        "nginx.ingress.kubernetes.io/ssl-redirect": "true"});
    let tls = json!([{"hosts": ["a.example"], "secretName": "s"}]);
    let ingress =
        site("i", 10, json!({"metadata": {"annotations": annotations}, "spec": {"tls": tls}}));
    let secret = json!({"kind": "Secret", "data": {"tls.crt": "", "tls.key": "", "auth": ""},
        "metadata": {"name": "s", "annotations": {rkube_wire::history::REDACTED_ANNOTATION: "true"}}});
    let report = cluster([ingress, secret]).past().explain("Ingress", "i");
    assert!(report.findings.is_empty(), "{}", report.text());
    assert_has(
        &report,
        &["Not examined: failed to check certificates and passwords: the history has no values"],
    );
}

#[test]
fn certificate_is_checked_for_validity_and_hosts() {
    let explain = |host: &str, secret: &str, (from, to): (i32, i32)| {
        let mut params = rcgen::CertificateParams::new(vec!["*.example".to_owned()]).unwrap();
        params.not_before = rcgen::date_time_ymd(from, 1, 1);
        params.not_after = rcgen::date_time_ymd(to, 1, 1);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let data = json!({"tls.crt": STANDARD.encode(params.self_signed(&key).unwrap().pem()), "tls.key": "eA=="});
        let site =
            site("i", 10, json!({"spec": {"tls": [{"hosts": [host], "secretName": secret}]}}));
        cluster([site, json!({"kind": "Secret", "metadata": {"name": "site-tls"}, "data": data})])
            .explain("Ingress", "i")
    };
    assert!(explain("a.example", "site-tls", (2020, 2030)).findings.is_empty());
    assert_has(
        &explain("a.test", "site-tls", (2020, 2030)),
        &["is for *.example and not for a.test"],
    );
    assert_has(&explain("a.example", "site-tls", (2020, 2021)), &["expired at 2021-01-01"]);
    assert_has(&explain("a.example", "site-tls", (2029, 2030)), &["is not valid before 2029"]);
    assert_has(
        &explain("a.example", "site-tsl", (2020, 2030)),
        &["does not exist", "nearest existing Secret, site-tls"],
    );
}

#[test]
fn expiry_and_failed_renewal_are_reported_in_time() {
    let explain = |days_left: u64, status: Value| {
        let now = std::time::SystemTime::from(crate::fake::NOW.parse::<jiff::Timestamp>().unwrap());
        let days = |n| std::time::Duration::from_secs(n * 86_400);
        let mut params = rcgen::CertificateParams::default();
        params.not_before = (now - days(90 - days_left)).into();
        params.not_after = (now + days(days_left)).into();
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let data = json!({"tls.crt": STANDARD.encode(params.self_signed(&key).unwrap().pem()), "tls.key": "eA=="});
        let metadata = json!({"annotations": {rkube_api::extensions::acme::STATUS: json!({"tls": status}).to_string()}});
        let site =
            site("i", 10, json!({"metadata": metadata, "spec": {"tls": [{"secretName": "tls"}]}}));
        cluster([site, json!({"kind": "Secret", "metadata": {"name": "tls"}, "data": data})])
            .explain("Ingress", "i")
    };
    let failing = |cause: &str| json!({"expires": "2099-01-01T00:00:00Z", "problem": {"cause": cause, "message": ""}});
    assert!(explain(20, Value::Null).findings.is_empty());
    assert_eq!(codes(&explain(17, Value::Null)), ["CertificateExpiring"]);
    assert_eq!(codes(&explain(17, failing("ForeignSecret"))), ["CertificateExpiring"]);
    assert_eq!(codes(&explain(29, failing("Caa"))), ["CertificateNotRenewed"]);
    assert_has(&explain(29, failing("Wildcard")), &["add the domain to dns-domains"]);
}

fn annotated(pairs: &[(&str, &str)]) -> Value {
    let pairs =
        pairs.iter().map(|(key, value)| (format!("nginx.ingress.kubernetes.io/{key}"), *value));
    json!({"metadata": {"annotations": Value::from_iter(pairs)}})
}

#[test]
fn annotations_are_reported_only_for_ingresses_that_the_nodes_serve() {
    let blocked = site("mtls", 10, annotated(&[("auth-tls-secret", "other/ca")]));
    let fake = cluster([blocked.clone(), site("i", 20, json!({}))]);
    assert_has(&fake.explain("Ingress", "mtls"), &["the access control of nginx"]);
    assert_has(&fake.explain("Ingress", "i"), &["ingress ns/mtls blocks the same host"]);
    let other = json!({"kind": "IngressClass", "metadata": {"name": "other"}, "spec": {"controller": "k8s.io/nginx"}});
    let report = cluster([other, patched(blocked, json!({"spec": {"ingressClassName": "other"}}))])
        .explain("Ingress", "mtls");
    assert!(report.findings.is_empty());
    assert_has(&report, &["its class other is served by k8s.io/nginx, not by the nodes"]);
}

#[test]
fn unusable_credentials_and_canaries_without_primary_are_reported() {
    let users = json!({"kind": "Secret", "metadata": {"name": "users"}, "data": {"auth": STANDARD.encode("ann:$6$salt$x\nbob:{PLAIN}x")}});
    let site = site(
        "i",
        10,
        annotated(&[("auth-secret", "users"), ("auth-tls-secret", "users"), ("canary", "true")]),
    );
    let report = cluster([users, site]).explain("Ingress", "i");
    assert_has(
        &report,
        &[
            "hash for the user \"ann\"",
            "has no certificate in ca.crt",
            "a.example/0/ is not served",
        ],
    );
    assert!(!report.text().contains("bob"));
}

#[test]
fn route_names_its_missing_gateway_and_backend_once() {
    let condition = json!({"type": "ResolvedRefs", "status": "False", "reason": "BackendNotFound"});
    let route = json!({"kind": "HTTPRoute", "metadata": {"name": "r"}, "status": {"parents": [{"conditions": [condition]}]},
        "spec": {"parentRefs": [{"name": "egde"}], "rules": [{"backendRefs": [{"name": "wbe", "port": 80}]}]}});
    let report = cluster([route, json!({"kind": "Gateway", "metadata": {"name": "edge"}})])
        .explain("HTTPRoute", "r");
    assert_eq!(codes(&report), ["GatewayNotFound", "BackendNotFound"]);
    assert_has(&report, &["Gateway, edge", "/spec/rules/0/backendRefs/0/name"]);
}

fn egress(rule: Value) -> Fake {
    let policy = json!({"kind": "NetworkPolicy", "metadata": {"name": "out"},
        "spec": {"podSelector": {}, "policyTypes": ["Egress"], "egress": [rule]}});
    let dns = json!({"kind": "Service", "metadata": {"name": "kube-dns", "namespace": "kube-system"}, "spec": {"clusterIP": "10.43.0.10"}});
    Fake::new([
        policy,
        dns,
        pod("web", 600),
        json!({"kind": "Namespace", "metadata": {"name": "kube-system"}}),
    ])
}

#[test]
fn dns_is_allowed_by_each_rule_that_the_nodes_accept() {
    let kube_dns = json!({"matchLabels": {"k8s-app": "kube-dns"}});
    let allowing = [
        json!({}),
        json!({"ports": [{"port": "dns", "protocol": "UDP"}]}),
        json!({"ports": [{"port": 1, "endPort": 100, "protocol": "UDP"}]}),
        json!({"to": [{"ipBlock": {"cidr": "0.0.0.0/0"}}]}),
        json!({"to": [{"namespaceSelector": {}, "podSelector": kube_dns}]}),
    ];
    for rule in allowing {
        assert!(egress(rule.clone()).explain("Pod", "web").findings.is_empty(), "{rule}");
    }
    let by_unset_label =
        json!({"to": [{"namespaceSelector": {"matchLabels": {"name": "kube-system"}}}]});
    let blocking = [
        json!({"ports": [{"port": 53, "protocol": "TCP"}]}),
        json!({"to": [{"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}}]}),
        json!({"to": [{"podSelector": kube_dns}]}),
        by_unset_label,
    ];
    for rule in blocking {
        assert_eq!(
            codes(&egress(rule.clone()).explain("Pod", "web")),
            ["PolicyBlocksDns"],
            "{rule}"
        );
    }
}

#[test]
fn blocked_client_is_reported_without_the_password_in_its_variable() {
    let policy = json!({"kind": "NetworkPolicy", "metadata": {"name": "in"},
        "spec": {"podSelector": {}, "policyTypes": ["Ingress"], "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "web"}}}]}]}});
    let mut client = pod("client", 600);
    client["spec"]["containers"][0]["env"] =
        json!([{"name": "DB", "value": "jdbc:pg://ann:hunter2@web.ns.svc:80/x"}]);
    let report = cluster([policy, client]).explain("Pod", "client");
    assert_eq!(codes(&report), ["PolicyBlocksClient"]);
    assert!(!report.json().contains("hunter2"));
}

#[test]
fn failing_requests_are_reported_until_their_node_recovers() {
    let of_node = |node: &str, reason: &str, age: i64| {
        let event = event("Ingress", "shop", reason, &format!("requests through node {node}"));
        let name = format!("{node}.{reason}");
        with(
            event,
            json!({"metadata": {"name": name}, "source": {"host": node}, "lastTimestamp": ago(age)}),
        )
    };
    let explain = |events: Vec<Value>| {
        cluster([site("shop", 600, json!({}))].into_iter().chain(events)).explain("Ingress", "shop")
    };
    let failing = of_node("a", "RequestsFailing", 60);
    let report = explain(vec![failing.clone(), of_node("b", "RequestsSucceeding", 5)]);
    assert_finds(&report, "RequestsFailing", &["through node a", "logs ingress/shop"]);
    assert!(explain(vec![failing, of_node("a", "RequestsSucceeding", 5)]).findings.is_empty());
    assert!(explain(vec![of_node("a", "RequestsFailing", 500)]).findings.is_empty());
}
