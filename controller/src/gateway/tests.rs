//! Tests of the statuses that the Gateway controller writes.

use super::*;
use crate::testing::at;
use rkube_api::gateway::GROUP;
use rkube_api::yaml::parse_value;
use serde_json::json;

const PLAIN: &str = "{name: http, port: 80, protocol: HTTP}";

/// A cluster with rkube's GatewayClass, a node, and a Service `web` in the namespaces `shop` and `far`.
struct Cluster(View);

impl Cluster {
    fn new() -> Self {
        let mut view = View { addresses: ["fd00::1".into()].into(), ..View::default() };
        for name in ["shop", "far"] {
            let service = json!({"metadata": {"namespace": name, "name": "web"},
                "spec": {"ports": [{"port": 80}]}});
            view.services.apply(serde_json::from_value(service).unwrap());
            view.objects.namespaces.insert(name.into(), [("team".into(), name.into())].into());
        }
        let mut cluster = Cluster(view);
        cluster.put("GatewayClass", "/rkube", "controllerName: rkube.dev/gateway");
        cluster
    }

    /// Writes an object's spec and returns its status after reconciling. Longer names are younger.
    fn put(&mut self, kind: &str, name: &str, spec: &str) -> Value {
        let (namespace, name) = name.split_once('/').unwrap();
        let spec = parse_value(&format!("spec: {{{spec}}}")).unwrap()["spec"].take();
        let metadata = json!({"namespace": namespace, "name": name, "generation": 3,
            "creationTimestamp": format!("2026-01-01T00:00:0{}Z", name.len())});
        let object = json!({"kind": kind, "metadata": metadata, "spec": spec});
        let mut object: Object = serde_json::from_value(object).unwrap();
        let kind = object.kind;
        let name = object.name();
        object.status = self.0.objects.get(kind, &name).map_or(Value::Null, |o| o.status.clone());
        self.0.objects.insert(object);
        for action in Reconciler.reconcile(&self.0, at(0)).actions {
            let Action::Report(statuses) = action else { panic!("{action:?}") };
            for (object, status) in statuses {
                self.0.objects.insert(Object { status, ..Object::clone(&object) });
            }
        }
        assert_eq!(
            Reconciler.reconcile(&self.0, at(60)).actions,
            [],
            "a second reconcile changes nothing"
        );
        self.0.objects.get(kind, &name).unwrap().status.clone()
    }

    fn gateway(&mut self, name: &str, listeners: &str) -> Value {
        self.put("Gateway", name, &format!("gatewayClassName: rkube, listeners: [{listeners}]"))
    }

    fn route(&mut self, rules: &str) -> Value {
        let spec = format!("parentRefs: [{{name: g}}], rules: [{rules}]");
        self.put("HTTPRoute", "shop/r", &spec)["parents"][0].clone()
    }

    fn grant(&mut self, from: &str, to: &str) {
        let spec = format!("from: [{{group: {GROUP}, {from}}}], to: [{{group: '', {to}}}]");
        self.put("ReferenceGrant", "far/g", &spec);
    }
}

/// The conditions whose reason is not the default; `!` marks false ones.
fn summary(part: &Value) -> String {
    let all = part["conditions"].as_array().expect("conditions").iter();
    let describe = |c: &Value| {
        let not = if c["status"] == "True" { "" } else { "!" };
        format!("{not}{}:{}", c["type"], c["reason"]).replace('"', "")
    };
    all.filter(|c| c["type"] != c["reason"]).map(describe).collect::<Vec<_>>().join(" ")
}

#[test]
fn own_class_is_created_and_others_are_left_alone() {
    assert_eq!(Reconciler.reconcile(&View::default(), at(0)).actions, [Action::CreateClass]);
    let mut cluster = Cluster::new();
    assert!(cluster.put("GatewayClass", "/x", "controllerName: example.com/x").is_null());
    assert!(cluster.put("Gateway", "shop/g", "gatewayClassName: x").is_null());
    assert!(cluster.route("").is_null());
    let spec = "controllerName: rkube.dev/gateway, parametersRef: {name: p}";
    let status = cluster.put("GatewayClass", "/y", spec);
    assert_eq!(summary(&status), "!Accepted:InvalidParameters");
    assert!(list(&status["supportedFeatures"]).is_sorted_by_key(|f| f["name"].as_str()));
}

#[test]
fn gateway_status_lists_addresses_and_attached_routes() {
    let mut cluster = Cluster::new();
    cluster.put("GRPCRoute", "shop/r", "parentRefs: [{name: g}, {name: g, port: 80}]");
    let holds = |kind: &str| {
        json!({"type": kind, "status": "True", "reason": kind, "message": "",
            "observedGeneration": 3, "lastTransitionTime": at(0)})
    };
    let kinds = ["HTTPRoute", "GRPCRoute"].map(|kind| json!({"group": GROUP, "kind": kind}));
    let wanted = json!({
        "addresses": [{"type": "IPAddress", "value": "fd00::1"}],
        "conditions": [holds("Accepted"), holds("Programmed")],
        "listeners": [{"name": "http", "attachedRoutes": 1, "supportedKinds": kinds,
            "conditions": [holds("Accepted"), holds("ResolvedRefs"), holds("Programmed")]}],
    });
    assert_eq!(cluster.gateway("shop/g", PLAIN), wanted);
    cluster.0.addresses.clear();
    assert_eq!(summary(&cluster.gateway("shop/g", PLAIN)), "!Programmed:AddressNotAssigned");
}

#[test]
fn gateway_with_unsupported_fields_is_rejected() {
    let status = |more: &str| {
        let spec = format!("gatewayClassName: rkube, listeners: [{PLAIN}], {more}");
        summary(&Cluster::new().put("Gateway", "shop/g", &spec))
    };
    assert_eq!(status("addresses: [{type: IPAddress}]"), "");
    for (more, reason) in [
        ("addresses: [{value: 192.0.2.1}]", "UnsupportedAddress"),
        ("infrastructure: {parametersRef: {name: p}}", "InvalidParameters"),
        ("tls: {frontend: {}}", "Invalid"),
        ("allowedListeners: {namespaces: {from: All}}", "Invalid"),
    ] {
        assert_eq!(status(more), format!("!Accepted:{reason} !Programmed:Invalid"));
    }
}

#[test]
fn invalid_listener_is_reported_in_its_conditions() {
    let mut cluster = Cluster::new();
    let empty = json!({"metadata": {"namespace": "shop", "name": "empty"}});
    cluster.0.secrets.apply(serde_json::from_value(empty).unwrap());
    let mut status = |more: &str| {
        let listener = format!("{{name: l, port: 1, protocol: {more}}}");
        summary(&cluster.gateway("shop/g", &listener)["listeners"][0])
    };
    assert_eq!(status("UDP"), "!Accepted:UnsupportedProtocol !Programmed:Invalid");
    assert_eq!(status("TLS"), "!Accepted:UnsupportedValue !Programmed:Invalid");
    let kinds = "HTTP, allowedRoutes: {kinds: [{kind: TLSRoute}]}";
    assert_eq!(status(kinds), "!ResolvedRefs:InvalidRouteKinds");
    for (reference, reason) in [
        ("name: none", "InvalidCertificateRef"),
        ("name: empty", "InvalidCertificateRef"),
        ("name: c, kind: ConfigMap", "InvalidCertificateRef"),
        ("name: c, namespace: far", "RefNotPermitted"),
    ] {
        let status = status(&format!("HTTPS, tls: {{certificateRefs: [{{{reference}}}]}}"));
        assert_eq!(status, format!("!ResolvedRefs:{reason} !Programmed:Invalid"));
    }
}

#[test]
fn listener_conflict_favors_older_gateway_and_rejects_both_within_one() {
    let mut cluster = Cluster::new();
    let lost = |reason| format!("!Accepted:{reason} !Programmed:Invalid Conflicted:{reason}");
    let both = format!("{PLAIN}, {{name: own, port: 80, protocol: HTTP, hostname: a}}");
    cluster.gateway("far/gg", &both);
    assert_eq!(summary(&cluster.gateway("shop/g", PLAIN)), "");
    let young = cluster.gateway("far/gg", &both);
    assert_eq!(summary(&young), "Accepted:ListenersNotValid");
    assert_eq!(summary(&young["listeners"][0]), lost("HostnameConflict"));
    assert_eq!(summary(&young["listeners"][1]), "");
    let mixed =
        format!("{PLAIN}, {{name: t, port: 80, protocol: TLS, tls: {{mode: Passthrough}}}}");
    let old = cluster.gateway("shop/g", &mixed);
    assert_eq!(summary(&old), "!Accepted:ListenersNotValid !Programmed:Invalid");
    assert_eq!(summary(&old["listeners"][0]), lost("ProtocolConflict"));
    assert_eq!(summary(&cluster.gateway("far/gg", &both)["listeners"][0]), "");
}

#[test]
fn overlapping_https_listeners_are_reported() {
    let listeners = ["*.a", "b.a", "b"].map(|host| {
        let tls = "{certificateRefs: [{name: c}]}";
        format!("{{name: '{host}', hostname: '{host}', port: 1, protocol: HTTPS, tls: {tls}}}")
    });
    let status = Cluster::new().gateway("shop/g", &listeners.join(", "));
    let overlaps = |at: usize| summary(&status["listeners"][at]).contains("OverlappingHostnames");
    assert_eq!([0, 1, 2].map(overlaps), [true, true, false]);
}

#[test]
fn route_attaches_if_name_kind_namespace_and_hostname_match() {
    let mut cluster = Cluster::new();
    let listeners = "{name: same, port: 1, protocol: HTTP, hostname: '*.a'},
        {name: all, port: 2, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}},
        {name: some, port: 3, protocol: HTTP,
         allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {team: far}}}}}";
    cluster.gateway("shop/g", listeners);
    for (kind, name, parent, host, wanted) in [
        ("HTTPRoute", "shop/r", "sectionName: same", "c.b.a", ""),
        ("HTTPRoute", "shop/r", "port: 1", "a", "!Accepted:NoMatchingListenerHostname"),
        ("HTTPRoute", "shop/r", "sectionName: same, port: 2", "b.a", "!Accepted:NoMatchingParent"),
        ("HTTPRoute", "far/r", "port: 1", "b.a", "!Accepted:NotAllowedByListeners"),
        ("HTTPRoute", "far/r", "port: 2", "a", ""),
        ("TLSRoute", "far/r", "port: 2", "a", "!Accepted:NotAllowedByListeners"),
        ("GRPCRoute", "far/r", "port: 3", "a", ""),
        ("GRPCRoute", "shop/r", "port: 3", "a", "!Accepted:NotAllowedByListeners"),
    ] {
        let spec =
            format!("parentRefs: [{{namespace: shop, name: g, {parent}}}], hostnames: [{host}]");
        assert_eq!(summary(&cluster.put(kind, name, &spec)["parents"][0]), wanted, "{name} {spec}");
    }
}

#[test]
fn invalid_route_rules_are_reported() {
    let mut cluster = Cluster::new();
    cluster.gateway("shop/g", PLAIN);
    let good = "{name: named, backendRefs: [{name: web, port: 80}]}";
    for (rules, wanted) in [
        ("{backendRefs: [{name: none, port: 80}]}", "!ResolvedRefs:BackendNotFound"),
        ("{backendRefs: [{name: web, port: 81}]}", "!ResolvedRefs:BackendNotFound"),
        ("{backendRefs: [{name: web, kind: Bucket}]}", "!ResolvedRefs:InvalidKind"),
        ("{filters: [{type: ExtensionRef}]}", "!ResolvedRefs:InvalidKind"),
        ("{retry: {}}", "!Accepted:UnsupportedValue"),
        ("{}, {retry: {}}", "PartiallyInvalid:UnsupportedValue"),
        (good, ""),
    ] {
        assert_eq!(summary(&cluster.route(rules)), wanted, "{rules}");
    }
    cluster.put("BackendTLSPolicy", "shop/p", "targetRefs: [{kind: Service, name: web}]");
    assert_eq!(summary(&cluster.route(good)), "!ResolvedRefs:UnsupportedProtocol");
}

#[test]
fn reference_grant_must_match_every_field() {
    let mut cluster = Cluster::new();
    cluster.gateway("shop/g", PLAIN);
    let ours = "kind: HTTPRoute, namespace: shop";
    let denied = "!ResolvedRefs:RefNotPermitted";
    for (from, to, wanted) in [
        (ours, "kind: Service", ""),
        (ours, "kind: Service, name: web", ""),
        (ours, "kind: Service, name: other", denied),
        (ours, "kind: Secret", denied),
        ("kind: GRPCRoute, namespace: shop", "kind: Service", denied),
        ("kind: HTTPRoute, namespace: far", "kind: Service", denied),
    ] {
        cluster.grant(from, to);
        let status = cluster.route("{backendRefs: [{namespace: far, name: web, port: 80}]}");
        assert_eq!(summary(&status), wanted, "{from}; {to}");
    }
}

#[test]
fn foreign_status_entries_are_kept_and_own_are_removed_with_parent() {
    let mut cluster = Cluster::new();
    cluster.gateway("shop/g", PLAIN);
    let mut ours = cluster.route("");
    let note = json!({"type": "example.com/Seen", "status": "True"});
    ours["conditions"].as_array_mut().unwrap().insert(0, note);
    let theirs = json!({"parentRef": {"name": "g"}, "controllerName": "example.com/x"});
    let status = json!({"parents": [ours, theirs]});
    let route = Object::clone(cluster.0.objects.of(Kind::HTTPRoute).next().unwrap());
    cluster.0.objects.insert(Object { status: status.clone(), ..route });
    assert_eq!(cluster.put("HTTPRoute", "shop/r", "parentRefs: [{name: g}]"), status);
    assert_eq!(cluster.put("HTTPRoute", "shop/r", "parentRefs: []"), json!({"parents": [theirs]}));
}
