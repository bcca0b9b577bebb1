//! The decisions of the reconciler. `tests/e2e/network/acme.rs` tests the jobs against a CA.

use super::reachability::Reachability;
use super::record::{Advice, Failure, PendingOrder};
use super::*;
use serde_json::{Value, json};

const DAY: i64 = 24 * 3600;

fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + seconds).unwrap()
}

/// An Ingress whose age follows from the length of its namespace's name: the shorter, the older.
fn ingress(namespace: &str, host: &str, annotations: &Value) -> Arc<Ingress> {
    let created = at(namespace.len() as i64);
    let metadata = json!({"namespace": namespace, "name": "web", "creationTimestamp": created, "annotations": annotations});
    let spec = json!({"ingressClassName": "nginx", "tls": [{"hosts": Vec::from_iter(host.split(' ')), "secretName": "web"}]});
    Arc::new(serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap())
}

fn requesting(namespace: &str, host: &str) -> Arc<Ingress> {
    ingress(namespace, host, &json!({acme::REQUEST: "true"}))
}

fn view(ingresses: impl Into<Vec<Arc<Ingress>>>) -> View {
    let (running, classes, gateways, secrets, records, hosts) = Default::default();
    let settings = Ok(Settings {
        domains: Some(vec!["shop.example".into()]),
        issuers: vec!["public".into()],
        ..Settings::default()
    });
    View {
        running,
        ingresses: ingresses.into(),
        classes,
        gateways,
        has_cert_manager: false,
        settings,
        dns_credentials: None,
        secrets,
        records,
        hosts,
    }
}

/// Reconciles, and returns the records of the started jobs and the causes of the problems.
fn step(view: &mut View, seconds: i64) -> (Vec<IssuanceRecord>, Vec<Cause>) {
    let mut started = Vec::new();
    let mut causes = Vec::new();
    for action in Reconciler.reconcile(view, at(seconds)).actions {
        match action {
            Action::SetMetrics(statuses) => {
                causes.extend(statuses.into_iter().flat_map(|(_, s)| s.problem).map(|p| p.cause))
            }
            Action::PublishHosts(hosts) => view.hosts = hosts,
            Action::Start(job) => started.push(job.record),
            Action::Cancel(id) => _ = view.running.remove(&id),
            Action::Save(record) => _ = view.records.insert(record.request.id(), *record),
            Action::DeleteRecord(id) => _ = view.records.remove(&id),
            Action::Report(_) | Action::Withdraw(_) => {}
        }
    }
    (started, causes)
}

/// The namespace and the issuer of each order, and the causes.
fn outcome(view: &mut View) -> String {
    let (started, causes) = step(view, 0);
    let orders = started.iter().map(|IssuanceRecord { request, .. }| {
        format!(
            "{} {}",
            request.namespace,
            request.issuer.trim_start_matches("https://").split("-v").next().unwrap()
        )
    });
    Vec::from_iter(orders.chain(causes.iter().map(|cause| format!("{cause:?}")))).join(", ")
}

#[test]
fn annotations_and_hosts_select_the_issuer() {
    const ISSUER: &str = "cert-manager.io/cluster-issuer";
    for (annotations, alone, beside_cert_manager) in [
        (json!({}), "", ""),
        (json!({acme::REQUEST: "true"}), "a acme", "a acme"),
        (json!({acme::REQUEST: "yes"}), "InvalidRequest", "InvalidRequest"),
        (json!({"kubernetes.io/tls-acme": "true"}), "a acme", ""),
        (json!({ISSUER: "letsencrypt-staging"}), "a acme-staging", ""),
        (json!({"cert-manager.io/issuer": "public"}), "a acme", ""),
        (json!({ISSUER: "vault"}), "NotPermitted", ""),
        (json!({ISSUER: "vault", acme::REQUEST: "true"}), "a acme", ""),
        (json!({ISSUER: "letsencrypt", acme::REQUEST: "false"}), "", ""),
    ] {
        let mut view = view([ingress("a", "shop.example", &annotations)]);
        assert_eq!(outcome(&mut view), alone, "{annotations}");
        assert_eq!(outcome(&mut View { has_cert_manager: true, ..view }), beside_cert_manager);
    }
    for (hosts, expected) in [
        ("myshop.example", "NotPermitted"),
        ("*.shop.example", "Wildcard"),
        ("localhost *.shop.localhost", "a localhost"),
        ("shop.localhost shop.example", "InvalidRequest"),
        ("", "InvalidRequest"),
    ] {
        assert_eq!(outcome(&mut view([requesting("a", hosts)])), expected, "{hosts}");
    }
}

fn with_dns(mut view: View) -> View {
    view.settings.as_mut().unwrap().dns_domains = vec!["shop.example".into()];
    let secret = json!({"data": {"cloudflare-token": "dG9rZW4="}});
    View { dns_credentials: Some(Arc::new(serde_json::from_value(secret).unwrap())), ..view }
}

#[test]
fn wildcard_needs_credentials_and_covers_no_host_of_another_namespace() {
    let wildcard = "*.shop.example";
    let host = "www.shop.example";
    let without_secret =
        View { dns_credentials: None, ..with_dns(view([requesting("a", wildcard)])) };
    assert_eq!(outcome(&mut { without_secret }), "DnsCredentials");
    for (older, younger, expected) in [
        (host, wildcard, "a acme, HostTaken"),
        (wildcard, host, "a acme, HostTaken"),
        (wildcard, "*.eu.shop.example", "a acme, HostTaken"),
        ("shop.example", wildcard, "a acme, bb acme"),
        ("www.eu.shop.example", wildcard, "a acme, bb acme"),
    ] {
        let mut view = with_dns(view([requesting("a", older), requesting("bb", younger)]));
        assert_eq!(outcome(&mut view), expected, "{older} {younger}");
    }

    // An older Ingress cannot take a host from a wildcard that has been ordered.
    let mut view = with_dns(view([requesting("bb", wildcard)]));
    assert_eq!(outcome(&mut view), "bb acme");
    view.ingresses.push(requesting("a", host));
    assert_eq!(outcome(&mut view), "bb acme, HostTaken");
}

#[test]
fn host_stays_with_its_first_namespace() {
    let host = "www.shop.example";
    for claim in [host, "*.shop.example"] {
        assert_eq!(
            outcome(&mut view([ingress("a", claim, &json!({})), requesting("bb", host)])),
            "HostTaken"
        );
    }
    let route = json!({"kind": "HTTPRoute", "metadata": {"namespace": "a", "name": "web"}, "spec": {"hostnames": [host]}});
    let gateways = Objects::from_iter(serde_json::from_value(route));
    assert_eq!(outcome(&mut View { gateways, ..view([requesting("bb", host)]) }), "HostTaken");

    let mut view = view([requesting("bb", host)]);
    assert_eq!(outcome(&mut view), "bb acme");
    view.ingresses.push(requesting("a", host));
    assert_eq!(outcome(&mut view), "bb acme, HostTaken");
    view.ingresses.remove(0);
    assert_eq!(outcome(&mut view), "a acme");
}

/// The minutes in which orders start, if each ends as `end` decides.
fn order_minutes(
    total: i64,
    hosts: fn(i64) -> String,
    end: impl Fn(&mut IssuanceRecord, Timestamp),
) -> Vec<i64> {
    let mut view = view([]);
    Vec::from_iter((0..total).filter(|minute| {
        view.ingresses = vec![requesting("a", &hosts(*minute))];
        let Some(mut record) = step(&mut view, minute * 60).0.pop() else { return false };
        record.order = Some(PendingOrder::default());
        end(&mut record, at(minute * 60));
        view.records.insert(record.request.id(), serde_json::from_value(json!(record)).unwrap());
        true
    }))
}

#[test]
fn no_change_lifts_the_rate_limits() {
    let same = |_| "shop.example".into();
    let edited = |minute| format!("shop.example {minute}.shop.example");
    let reject = |record: &mut IssuanceRecord, now| {
        record.fail(Failure::Rejected(Cause::Dns.with("")), None, now)
    };
    assert_eq!(order_minutes(3000, same, reject), [0, 1, 11, 111, 1551, 2991]);
    assert_eq!(order_minutes(100, edited, reject), [0, 1, 2, 3, 60, 61, 62, 63]);
    let limit = |record: &mut IssuanceRecord, now| {
        record.fail(
            Failure::Interrupted(Cause::RateLimited.with("")),
            http::parse_retry_after("7200", now),
            now,
        );
    };
    assert_eq!(order_minutes(200, edited, limit), [0, 120]);
    // Something deletes the Secret again and again.
    assert_eq!(
        order_minutes(60, same, |record, now| record.succeed(&leaf(90), now)),
        [0, 1, 2, 3, 4]
    );
    assert_eq!(http::parse_retry_after("Fri, 15 Jan 2027 08:01:00 GMT", at(0)), Some(at(60)));
}

#[test]
fn abandoned_order_leaves_nothing() {
    let mut view = view([requesting("a", "shop.example")]);
    let mut record = step(&mut view, 0).0.remove(0);
    let challenges = [("shop.example".into(), ("token".into(), "response".into()))].into();
    record.order = Some(PendingOrder { challenges, ..PendingOrder::default() });
    view.running.insert(record.request.id(), record.request.clone());
    view.records.insert(record.request.id(), record);
    assert_eq!(step(&mut view, 1).0, []);
    assert_eq!(view.hosts["shop.example"].responses["token"], "response");
    view.ingresses.clear();
    for (seconds, records) in [(2, 1), (3000, 1), (4000, 0)] {
        step(&mut view, seconds);
        assert_eq!((view.running.len(), view.hosts.len(), view.records.len()), (0, 0, records));
    }
}

fn leaf(days: i64) -> Leaf {
    Leaf { not_before: at(0), not_after: at(days * DAY), ..Leaf::default() }
}

#[test]
fn renewal_follows_the_lifetime_or_a_plausible_window() {
    let renewal = |days, window: Option<[i64; 2]>| {
        let window = window.map(|days| days.map(|day| at(day * DAY)));
        let advice = Advice { certificate: digest(&leaf(days).der), window, ..Advice::default() };
        IssuanceRecord { advice, ..IssuanceRecord::default() }
            .renewal_at(&leaf(days))
            .duration_since(at(0))
            .as_secs()
            / DAY
    };
    assert_eq!([renewal(90, None), renewal(45, None), renewal(6, None)], [60, 30, 3]);
    assert_eq!([[5, 6], [89, 95], [6, 5]].map(|window| renewal(90, Some(window))), [5, 60, 60]);
}

#[test]
fn errors_of_the_ca_are_explained() {
    let [node, other] = ["192.0.2.1", "2001:db8::1"].map(|ip| ip.parse().unwrap());
    let resolved = [("right".into(), [node].into()), ("stale".into(), [node, other].into())].into();
    let reachability = Reachability { resolved, nodes: vec![node], published: Vec::new() };
    for (kind, host, cause) in [
        ("connection", "right", Cause::PortClosed),
        ("connection", "stale", Cause::Dns),
        ("unauthorized", "stale", Cause::Dns),
        ("caa", "stale", Cause::Caa),
        ("badCSR", "right", Cause::Other),
    ] {
        let error =
            serde_json::from_value(json!({"type": format!("urn:ietf:params:acme:error:{kind}")}))
                .unwrap();
        assert_eq!(reachability.explain(&error, Some(host)).cause, cause, "{kind} {host}");
    }
}
