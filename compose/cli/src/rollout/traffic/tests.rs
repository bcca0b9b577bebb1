//! Tests of the order in which routes and ports change, on objects from the real planner.

use super::*;
use crate::rollout::decide::{Recreate, steps};
use crate::tests::{contents, model, running};
use crate::urls::backend;
use rkube_api::extensions::compose::{TARGET_PORTS, TargetPorts};
use rkube_api::object::{annotation, list, name};
use serde_json::json;

fn file(services: &str) -> String {
    format!("x-app: &app {{image: a, restart: always}}\nservices: {{{services}}}")
}

/// The traffic and the steps of a release that finds the services `old` running.
fn release(old: &str, new: &str) -> (Traffic, Vec<Step>) {
    let live = contents(&file(old));
    let mut planned = contents(&file(new));
    let mut cluster = Vec::new();
    for workload in &live.workloads {
        let mut pod = running(true);
        pod["metadata"] = workload.value()["spec"]["template"]["metadata"].clone();
        pod["status"]["containerStatuses"][0]["name"] = workload.name().into();
        cluster.extend([workload.value().clone(), pod]);
    }
    let snapshot = Snapshot::new(&cluster).unwrap();
    let starts = model(&file(new)).services.into_keys().collect();
    let mut steps = steps(&snapshot, &planned.workloads, |_| Recreate::IfChanged, &starts);
    keep_balancers(&mut planned.supporting, &live.supporting, |_| true);
    let current = planned.workloads.iter().map(|workload| workload.name()).collect();
    let removed = Vec::from_iter(
        live.workloads.iter().filter(|old| !old.is_among(&planned.workloads)).cloned(),
    );
    let traffic =
        Traffic::plan(&snapshot, &live.supporting, &planned.supporting, &steps, &current, &removed);
    traffic.order(&mut steps);
    (traffic, steps)
}

fn routes(objects: &[Value]) -> Vec<&str> {
    objects
        .iter()
        .filter(|object| object["kind"] == "Ingress")
        .map(|route| annotation(route, labels::URL))
        .collect()
}

/// The ports of the first Service with target ports by version, each as its number, its old and its new target.
fn bridged(traffic: &Traffic) -> Value {
    let service =
        traffic.first.iter().find(|object| !annotation(object, TARGET_PORTS).is_empty()).unwrap();
    let by_version: TargetPorts = serde_json::from_str(annotation(service, TARGET_PORTS)).unwrap();
    let targets = by_version.values().next().unwrap();
    let row = |entry: &Value| {
        json!([
            entry["port"],
            entry.get("targetPort").unwrap_or(&entry["port"]),
            targets[text(&entry["name"])]
        ])
    };
    list(&service["spec"]["ports"]).iter().map(row).collect()
}

#[test]
fn old_route_serves_both_versions_of_a_service_whose_port_changes() {
    let web = |port| format!("web: {{<<: *app, x-rkube: {{domains: [a.test], port: {port}}}}}");
    let (traffic, _) = release(&web(80), &web(81));
    assert!(routes(&traffic.first).is_empty());
    assert_eq!(bridged(&traffic), json!([[80, 80, 81], [81, 80, 81]]));
    assert_eq!(backend(&traffic.handovers["web"].routes[0]).1, 81);
    assert_eq!(
        Vec::from_iter(traffic.last.iter().map(|object| text(&object["kind"]))),
        ["Service", "NetworkPolicy"]
    );
}

#[test]
fn published_port_follows_its_target_and_a_removed_one_reaches_no_new_container() {
    let (traffic, _) =
        release("db: {<<: *app, ports: ['1:80', '2:90']}", "db: {<<: *app, ports: ['1:81']}");
    assert_eq!(bridged(&traffic), json!([[1, 80, 81], [2, 90, null]]));
    let (traffic, _) = release("db: {<<: *app, ports: ['2:90']}", "db: {<<: *app}");
    assert_eq!(bridged(&traffic), json!([[2, 90, null]]));
}

#[test]
fn renamed_service_takes_over_the_route_and_the_balancer_when_it_is_ready() {
    let service = |name| {
        format!("{name}: {{<<: *app, ports: ['1:80'], x-rkube: {{domains: [a.test], port: 80}}}}")
    };
    let (traffic, _) = release(&service("web"), &service("site"));
    assert!(routes(&traffic.first).is_empty() && !traffic.first.iter().any(ports::is_balancer));
    let handover = &traffic.handovers["site"];
    assert_eq!(name(handover.balancer.as_ref().unwrap()), "web-published");
    assert_eq!(
        (routes(&handover.routes), &handover.route_ports),
        (vec!["https://a.test"], &[80].into())
    );
}

#[test]
fn dropped_path_goes_when_the_wider_route_can_serve_it() {
    let web =
        |keys: &str| format!("web: {{<<: *app, x-rkube: {{domains: [a.test], port: 80, {keys}}}}}");
    let api = "api: {<<: *app, x-rkube: {domains: [a.test], port: 90, path: /api}}";
    let (traffic, _) = release(&format!("{}, {api}", web("")), &web(""));
    let handover = &traffic.handovers["web"];
    assert_eq!((handover.dropped_routes.len(), &handover.route_ports), (1, &[80].into()));

    let changed = web("").replace("*app,", "*app, environment: [A=1],");
    let (traffic, _) = release(&web("routes: [{path: /api, port: 90}]"), &changed);
    assert_eq!(traffic.handovers["web"].dropped_routes.len(), 1);
    let ports = traffic.first.iter().filter_map(|object| find_annotation(object, TARGET_PORTS));
    assert!(ports.into_iter().any(|ports| ports.contains(r#""tcp-90":80"#)), "{:?}", traffic.first);
}

#[test]
fn service_that_takes_a_path_goes_first_unless_it_depends_on_the_other() {
    let web = "web: {<<: *app, x-rkube: {domains: [a.test], port: 80}}";
    for (keys, successors) in [("", vec!["api"]), ("depends_on: [web],", vec![])] {
        let api = format!(
            "api: {{<<: *app, {keys} x-rkube: {{domains: [a.test], port: 80, path: /api}}}}"
        );
        let (traffic, steps) = release(web, &format!("{web}, {api}"));
        assert_eq!(routes(&traffic.handovers["api"].routes), ["https://a.test/api"]);
        let step = steps.iter().find(|step| step.workload.name() == "web").unwrap();
        assert_eq!(Vec::from_iter(&step.successors), successors);
    }
}

#[test]
fn guard_comes_before_the_new_container_and_goes_after_it() {
    let web = |keys| format!("web: {{<<: *app, x-rkube: {{domains: [a.test], {keys}}}}}");
    let is_guarded = |route: &Value| route.to_string().contains("10.0.0.0/8");
    let (traffic, _) = release(&web("port: 80"), &web("port: 81, allow: [10.0.0.0/8]"));
    let early = traffic.first.iter().find(|object| object["kind"] == "Ingress").unwrap();
    assert!(is_guarded(early) && backend(early).1 == 80);

    let (traffic, _) =
        release(&web("port: 80"), &web("port: 80, routes: [{path: /admin, allow: [10.0.0.0/8]}]"));
    assert!(routes(&traffic.first).contains(&"https://a.test/admin"));

    let (traffic, _) = release(&web("port: 80, allow: [10.0.0.0/8]"), &web("port: 80"));
    assert!(routes(&traffic.first).is_empty() && !is_guarded(&traffic.handovers["web"].routes[0]));
}
