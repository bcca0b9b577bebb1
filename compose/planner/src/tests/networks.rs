//! Names, networks and published ports.

use super::*;
use crate::model::Protocol;
use rkube_api::extensions::docker::{HOST_GATEWAY, NETWORK_ALIASES, NETWORKS};
use serde_json::json;

const NETWORKED: &str = "services:
  proxy: {image: a, networks: [front, edge], links: ['My_App:backend']}
  My_App: {image: a, hostname: app1, networks: {front: {aliases: [api]}, back: null}}
  db: {image: a, container_name: main.db, networks: [back], ports: ['5432:5432']}
  batch: {image: a, network_mode: none}
networks: {front: null, back: {internal: true}, edge: {name: Edge_Net}}
";

/// Whether the plan's NetworkPolicies let one service connect to another on a port that is not published.
fn reaches(plan: &Plan, from: &str, to: &str) -> bool {
    let selects = |selector: &Value, service: &str| {
        let labels = &template(plan, service)["metadata"]["labels"];
        selector["podSelector"]["matchLabels"]
            .as_object()
            .unwrap()
            .iter()
            .all(|(k, v)| labels[k] == *v)
    };
    let allows = |direction: &str, peers: &str, own: &str, other: &str| {
        let specs = plan.all_objects().into_iter().map(|object| &object["spec"]);
        let is_directed = |spec: &&Value| spec["policyTypes"].to_string().contains(direction);
        let specs = Vec::from_iter(specs.filter(is_directed).filter(|spec| selects(spec, own)));
        let rules =
            specs.iter().filter_map(|spec| spec[direction.to_lowercase()].as_array()).flatten();
        specs.is_empty()
            || rules
                .filter_map(|rule| rule[peers].as_array())
                .flatten()
                .any(|peer| selects(peer, other))
    };
    allows("Egress", "to", from, to) && allows("Ingress", "from", to, from)
}

#[test]
fn only_services_on_a_common_network_reach_each_other() {
    let plan = planned(NETWORKED);
    let all = ["proxy", "My_App", "db", "batch"];
    let pairs =
        all.iter().flat_map(|from| all.map(|to| (*from, to))).filter(|(from, to)| from != to);
    let open = Vec::from_iter(pairs.filter(|(from, to)| reaches(&plan, from, to)));
    assert_eq!(
        open,
        [("proxy", "My_App"), ("My_App", "proxy"), ("My_App", "db"), ("db", "My_App")]
    );
}

#[test]
fn service_with_only_internal_networks_has_no_egress_and_no_published_ports() {
    let plan = planned(NETWORKED);
    let isolation =
        |service| template(&plan, service)["metadata"]["labels"][crate::labels::ISOLATION].as_str();
    assert_eq!(["My_App", "db", "batch"].map(isolation), [None, Some("internal"), Some("none")]);
    assert!(find(&plan, "Service", "db-published").is_none());
    assert!(warnings(NETWORKED)[0].contains("services.db.ports: ignored"));
}

#[test]
fn only_a_named_network_admits_other_namespaces() {
    let plan = planned(NETWORKED);
    let scopes = annotation(template(&plan, "proxy"), NETWORKS);
    assert_eq!(scopes, json!({"Edge_Net": "Cluster", "shop_front": "Namespace"}));
    let peer = |name| &find(&plan, "NetworkPolicy", name).unwrap()["spec"]["ingress"][0]["from"][0];
    assert_eq!(peer("network.front")["namespaceSelector"], Value::Null);
    assert_eq!(peer("network.edge")["namespaceSelector"], json!({}));

    let other = planned(
        &(web("networks: [outer]")
            + "name: blog\nnetworks: {outer: {external: true, name: Edge_Net}}"),
    );
    let policy = find(&other, "NetworkPolicy", "network.outer").unwrap();
    assert_eq!(&policy["spec"]["ingress"][0]["from"][0], peer("network.edge"));
}

#[test]
fn names_of_a_service_are_aliases_on_its_networks() {
    let plan = planned(NETWORKED);
    let service = find(&plan, "Service", "my-app").unwrap();
    let expected = json!({
        "shop_back": ["My_App", "app1", "shop-My_App-1"],
        "shop_front": ["My_App", "api", "app1", "backend", "shop-My_App-1"],
    });
    assert_eq!(annotation(service, NETWORK_ALIASES), expected);
    assert_eq!(service["spec"]["publishNotReadyAddresses"], true);
    assert_eq!(template(&plan, "My_App")["spec"]["hostnameOverride"], "app1");
    let aliases = annotation(find(&plan, "Service", "db").unwrap(), NETWORK_ALIASES);
    assert_eq!(aliases, json!({"shop_back": ["db", "main.db"]}));
}

#[test]
fn extra_hosts_become_aliases_or_the_gateway() {
    let plan = planned(&web(
        "extra_hosts: ['NAS=10.0.0.9', 'six=[::1]', 'host.docker.internal:host-gateway']",
    ));
    let pod = template(&plan, "web");
    let expected =
        json!([{"ip": "10.0.0.9", "hostnames": ["nas"]}, {"ip": "::1", "hostnames": ["six"]}]);
    assert_eq!(pod["spec"]["hostAliases"], expected);
    assert_eq!(annotation(pod, HOST_GATEWAY), json!(["host.docker.internal"]));
}

#[test]
fn host_network_has_none_of_the_settings_that_kubernetes_forbids_there() {
    let plan = planned(&web("network_mode: host, hostname: web1, ports: ['81:80']"));
    let pod = template(&plan, "web");
    assert_eq!(pod["spec"]["hostNetwork"], true);
    assert_eq!(pod["spec"]["securityContext"]["sysctls"], Value::Null);
    assert_eq!(Vec::from_iter(plan.all_objects().iter().map(|o| &o["kind"])), ["Namespace", "Job"]);
}

#[test]
fn loopback_port_is_never_widened() {
    let plan =
        planned(&web("ports: ['127.0.0.1:81:80', '0.0.0.0:53:5353/udp', '[::]:53:5353/udp']"));
    let ports = &find(&plan, "Service", "web-published").unwrap()["spec"]["ports"];
    assert_eq!(
        *ports,
        json!([{"name": "udp-53", "port": 53, "targetPort": 5353, "protocol": "UDP"}])
    );
    let ingress = &find(&plan, "NetworkPolicy", "web-published").unwrap()["spec"]["ingress"];
    assert_eq!(*ingress, json!([{"ports": [{"port": 5353, "protocol": "UDP"}]}]));
    let expected =
        json!({"containerPort": 80, "protocol": "TCP", "hostPort": 81, "hostIP": "127.0.0.1"});
    assert_eq!(container(&plan, "web")["ports"][0], expected);
}

#[test]
fn chosen_ports_avoid_others_and_are_kept() {
    let text = web("ports: [80, '9000-9002:90']") + "  zoo: {image: a, ports: ['9000:1']}\n";
    let ports = |inputs: &Inputs| planned_with(&text, inputs).services.remove(0).record.ports;
    let first = ports(&Inputs::default());
    assert_eq!(first[1].published, 9001);
    let mut inputs = Inputs::default();
    inputs.taken_ports.extend(first.iter().map(|port| (port.published, Protocol::Tcp)));
    let second = ports(&inputs);
    assert_ne!(second[0].published, first[0].published);
    assert_eq!(second[1].published, 9002);
    let allocated_ports = [("web".to_owned(), second.clone())].into();
    assert_eq!(ports(&Inputs { allocated_ports, ..Inputs::default() }), second);
}

#[test]
fn overlapping_ports_are_rejected() {
    let text = |port: &str| {
        web("ports: ['127.0.0.1:80:80']") + &format!("  zoo: {{image: a, ports: ['{port}']}}\n")
    };
    let together = crate::plan(&load(&text("80:81")), &Inputs::default()).unwrap_err();
    let expected = "zoo.ports.0: the service \"web\" also publishes port 80/tcp";
    assert!(together.to_string().contains(expected), "{together}");
    let alone = Inputs { services: Some(["zoo".into()].into()), ..Inputs::default() };
    assert_eq!(planned_with(&text("80:81"), &alone).services[0].record.ports.len(), 1);
    planned(&text("80:81/udp"));
    planned(&text("127.0.0.2:80:81"));
}

#[test]
fn only_the_problems_of_selected_services_and_of_routes_are_rejected() {
    let plan = |other: &str, selected: &[&str]| {
        let text = web("container_name: one") + &format!("  zoo: {{image: a, {other}}}\n");
        let services = Some(selected.iter().map(ToString::to_string).collect());
        crate::plan(&load(&text), &Inputs { services, ..Inputs::default() }).map(drop)
    };
    for other in ["container_name: one", "storage_opt: {size: 1G}"] {
        assert_eq!(plan(other, &["web"]), Ok(()));
        assert!(plan(other, &["web", "zoo"]).is_err(), "{other}");
    }
    assert!(plan("x-rkube: {domains: ['not a host'], port: 80}", &["web"]).is_err());
}

fn with_network_option(option: &str) -> String {
    web("ports: ['5433:80', '0.0.0.0:5434:81']")
        + &format!("networks: {{default: {{driver_opts: {{{option}}}}}}}")
}

#[test]
fn host_binding_is_the_default_address_of_ports() {
    let text = with_network_option("com.docker.network.bridge.host_binding_ipv4: 127.0.0.1");
    let plan = planned(&text);
    let bound =
        json!({"containerPort": 80, "protocol": "TCP", "hostPort": 5433, "hostIP": "127.0.0.1"});
    assert_eq!(container(&plan, "web")["ports"][0], bound);
    let balancer = find(&plan, "Service", &crate::names::published("web")).unwrap();
    let ports = balancer["spec"]["ports"].as_array().unwrap();
    assert_eq!(Vec::from_iter(ports.iter().map(|port| &port["port"])), [5434]);
    assert_eq!(warnings(&text), [""; 0]);
}

#[test]
fn network_option_that_may_restrict_traffic_is_rejected() {
    for (option, remedy) in [
        ("com.docker.network.bridge.enable_icc: 'false'", "its own network"),
        ("com.docker.network.bridge.enable_ip_masquerade: 0", "`internal: true`"),
        ("com.docker.network.bridge.gateway_mode_ipv4: isolated", "remove it"),
        ("com.docker.network.bridge.host_binding_ipv4: localhost", "an IPv4 address"),
        ("encrypted: ''", "wireguard"),
    ] {
        let found = rejections(&with_network_option(option));
        assert!(matches!(&found[..], [only] if only.contains(remedy)), "{found:?}");
    }
    let harmless =
        "com.docker.network.bridge.enable_icc: 'true', com.docker.network.driver.mtu: 1400";
    assert_eq!(warnings(&with_network_option(harmless)).len(), 1);
}
