//! The Gateway API, installed in a running cluster and accessed from outside the nodes.

use crate::Test;
use crate::cluster::Cluster;
use crate::network::balancers::addresses;
use crate::network::ingress::{Authority, DEMO, curl, nodes};
use crate::run::eventually;
use rkube_api::gateway::Kind;
use rkube_testing::gateway as kinds;

pub const TESTS: &[Test] = &[
    ("every_node_and_localhost_serve_the_demo", demo),
    ("tls_with_reference_grants_coexists_with_an_ingress", granted),
];

const GATEWAY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/manifests/gateway.yaml");
const PAGE: &str = "Hello from rkube";

/// The Gateway API's CRDs, deleted with all their objects on drop.
struct Installed<'a>(&'a Cluster);

impl<'a> Installed<'a> {
    fn new(cluster: &'a Cluster) -> Self {
        cluster.apply(&Kind::ALL.map(|kind| kinds::definition(kind).to_string()).join("\n"));
        cluster.rkubectl(&["wait", "--for=condition=Established", "crd", "--all"]).ok();
        Installed(cluster)
    }
}

impl Drop for Installed<'_> {
    fn drop(&mut self) {
        for kind in Kind::ALL {
            self.0.rkubectl(&["delete", "crd", &kind.definition()]);
        }
    }
}

fn until_response(options: &[&str], wanted: &str) {
    let what = format!("{wanted:?} from {options:?}");
    eventually(&what, 60, || curl(options).stdout.contains(wanted).then_some(()));
}

fn until_why_reports(cluster: &Cluster, ns: &str, object: &str, wanted: &str) {
    eventually(&format!("{wanted:?} of {object}"), 30, || {
        cluster.rkubectl(&["-n", ns, "why", object]).ok().contains(wanted).then_some(())
    });
}

fn demo(cluster: &Cluster) {
    let namespace = cluster.namespace("gateway");
    let installed = Installed::new(cluster);
    let ns = namespace.name.as_str();
    let k = |args: &[&str]| cluster.rkubectl(&[&["-n", ns], args].concat()).ok();
    k(&["apply", "-f", GATEWAY]);
    k(&["wait", "--for=condition=Programmed", "gateway/web"]);
    until_why_reports(cluster, ns, "httproute/web", "service/web, which does not exist");
    k(&["apply", "-f", DEMO]);
    let hosts = nodes(cluster).into_iter().chain(["localhost".to_owned()]);
    let urls: Vec<String> = hosts.map(|host| format!("http://{host}:8080/old")).collect();
    urls.iter().for_each(|url| until_response(&["-L", url], PAGE));
    for line in ["accepted by 1 of 1 parent", "listener http: 1 route", "3 of 3 endpoints ready"] {
        until_why_reports(cluster, ns, "httproute/web", line);
    }
    // A load balancer lists no node while the older Gateway holds its port.
    k(&["create", "service", "loadbalancer", "late", "--tcp=8080:8080"]);
    until_why_reports(cluster, ns, "svc/late", "in use by a process or a Gateway on every node");
    addresses(cluster, ns, "late", 0);
    k(&["delete", "svc/late"]);
    drop(installed);
    eventually("the ports are closed", 30, || {
        urls.iter().all(|url| curl(&[url]).code == 7).then_some(())
    });
}

/// Port 443 terminates TLS for the demo, and port 8443 passes TLS through to the API server. The listener on port 80
/// conflicts with the Ingress.
const EDGE_GATEWAY: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {namespace: gateway-edge, name: edge}
spec:
  gatewayClassName: rkube
  listeners:
  - {name: web, port: 443, protocol: HTTPS, tls: {certificateRefs: [{namespace: gateway-app, name: web}]}}
  - {name: taken, port: 80, protocol: TLS, tls: {mode: Passthrough}}
  - name: api
    port: 8443
    protocol: TLS
    tls: {mode: Passthrough}
    allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {kubernetes.io/metadata.name: default}}}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {namespace: gateway-edge, name: web}
spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{namespace: gateway-app, name: web, port: 80}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {namespace: default, name: api}
spec:
  parentRefs: [{namespace: gateway-edge, name: edge}]
  hostnames: [api.example]
  rules: [{backendRefs: [{name: kubernetes, port: 443}]}]
";

fn grant(cluster: &Cluster, name: &str, from: &str, to: &str) {
    cluster.apply(&format!(
        "apiVersion: gateway.networking.k8s.io/v1beta1\nkind: ReferenceGrant\n\
         metadata: {{namespace: gateway-app, name: {name}}}\nspec:\n  to: [{{group: '', kind: {to}}}]\n  \
         from: [{{group: gateway.networking.k8s.io, kind: {from}, namespace: gateway-edge}}]\n"
    ));
}

fn granted(cluster: &Cluster) {
    let app = cluster.namespace("gateway-app");
    let edge = cluster.namespace("gateway-edge");
    let k = |args: &[&str]| cluster.rkubectl(&[&["-n", &app.name], args].concat()).ok();
    let authority = Authority::new();
    let to_node = format!("::{}:", nodes(cluster)[0]);
    let until = |url: &str, wanted: &str| {
        until_response(&["--connect-to", &to_node, "--cacert", authority.path(), url], wanted);
    };
    authority.certify(cluster, &app.name, "web", "web.example");
    authority.certify(cluster, &app.name, "old", "old.example");
    k(&["apply", "-f", DEMO]);
    k(&["create", "ingress", "old", "--rule", "old.example/*=web:http,tls=old"]);
    until("https://old.example/", PAGE);

    let _installed = Installed::new(cluster);
    cluster.apply(EDGE_GATEWAY);
    until_why_reports(cluster, &edge.name, "gateway/edge", "RefNotPermitted");
    until_why_reports(cluster, &edge.name, "gateway/edge", "cannot listen on port 80");
    until_response(
        &["--connect-to", &to_node, "-k", "https://api.example:8443/version"],
        "gitVersion",
    );
    grant(cluster, "secrets", "Gateway", "Secret");
    grant(cluster, "services", "HTTPRoute", "Service");
    until("https://web.example/", PAGE);
    k(&["delete", "referencegrant", "services"]);
    until("https://web.example/", "no valid backend");
    until("https://old.example/", PAGE);
    k(&["delete", "ingress", "old"]);
}
