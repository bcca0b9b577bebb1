//! The addresses at which the user's browser reaches an application.
//!
//! The nodes of `rkube up` may be unreachable from the browser, for example in a VM. Their ports are forwarded from
//! `localhost`, and a ConfigMap lists the local ports.

use super::network::{Network, Parent, Port, Route, Rule, Service};
use crate::app::{App, Pod};
use crate::command::Command;
use crate::icons;
use crate::page::Page;
use crate::route::is_path_segment;
use crate::source::Missing;
use crate::ui::{self, Tone};
use maud::{Html, Output, ToHtml, html};
use rkube_api::extensions::acme::{self, Status, Statuses};
use rkube_api::extensions::docker::{LOCALHOST_PORTS, localhost_key};
use rkube_api::gateway::hostname;
use rkube_api::kinds;
use rkube_api::object::{list, name, text};
use rkube_api::uri::authority;
use rkube_why::ObjectRef;
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::rc::Rc;

const MAX_IN_HEADER: usize = 3;
const MAX_IN_PANEL: usize = 20;
const LOCALHOST: &str = "localhost";

/// The usual ports of servers that do not speak HTTP: SSH, mail, DNS, LDAP, databases and message brokers.
const OTHER_PORTS: [u16; 21] = [
    22, 25, 53, 389, 465, 587, 636, 1025, 1433, 1521, 1883, 2181, 3306, 4222, 5432, 5672, 6379,
    9042, 9092, 11211, 27017,
];

#[derive(Debug, PartialEq)]
pub struct Address {
    /// A URL, or a host and a port.
    text: String,
    is_link: bool,
    source: ObjectRef,
    /// What the address requires in order to work.
    note: String,
    certificate: Option<Certificate>,
}

#[derive(Clone, Debug, PartialEq)]
struct Certificate {
    secret: String,
    /// `None` unless rkube obtains it. The Secret is not read, because it has the key.
    status: Option<Status>,
}

impl Certificate {
    fn new(secret: &str, automatic: &Statuses) -> Self {
        Certificate { secret: secret.into(), status: automatic.get(secret).cloned() }
    }
}

impl ToHtml for Certificate {
    fn append_html_to(&self, output: &mut Output) {
        let Some(Status { issuer, expires, problem, .. }) = &self.status else {
            let own = format!("Certificate from the Secret {}, not renewed by rkube", self.secret);
            output.push(
                html! { (if self.secret.is_empty() { "The default certificate" } else { &own }) },
            );
            return;
        };
        output.push(html! {
            @match issuer.as_ref().zip(*expires) {
                Some((issuer, expires)) => { "Certificate by " (issuer) ", valid until " (expires.strftime("%F")) }
                None => "No certificate yet",
            }
            @if let Some(problem) = problem { " " (ui::badge(Tone::Warning, "Failing")) " " (problem.message) }
        });
    }
}

impl Address {
    /// Only a valid host becomes a link. `scheme` is `None` for protocols other than HTTP.
    fn new(source: &ObjectRef, scheme: Option<&str>, host: &str, port: u16, path: &str) -> Self {
        let is_name = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '.';
        let is_valid = host.parse::<IpAddr>().is_ok() || host.chars().all(is_name);
        let server = authority(host, port);
        let text = match scheme {
            None => server,
            Some(scheme) => {
                let default = if scheme == "https" { ":443" } else { ":80" };
                let server = server.strip_suffix(default).unwrap_or(&server);
                format!("{scheme}://{server}{}", literal_prefix(path))
            }
        };
        let is_link = scheme.is_some() && is_valid && !host.is_empty();
        Address { text, is_link, source: source.clone(), note: String::new(), certificate: None }
    }
}

impl ToHtml for Address {
    fn append_html_to(&self, output: &mut Output) {
        output.push(html! {
            @if self.is_link {
                @let note = Some(&self.note).filter(|note| !note.is_empty());
                a.address href=(self.text) target="_blank" rel="noopener noreferrer" title=[note] {
                    span { (self.text) } (icons::EXTERNAL)
                }
            } @else {
                span.address { span { (self.text) } }
            }
        });
    }
}

/// The part of a route's path before the syntax of a regular expression begins.
fn literal_prefix(path: &str) -> &str {
    let is_literal = |c: char| c.is_ascii_alphanumeric() || "/-_.~%".contains(c);
    let (prefix, rest) = path.split_at(path.find(|c| !is_literal(c)).unwrap_or(path.len()));
    let prefix = if rest.is_empty() { prefix } else { prefix.trim_end_matches('.') };
    if prefix.starts_with('/') { prefix } else { "/" }
}

/// Guesses whether a port serves HTTP. Few manifests declare it, so HTTP is assumed unless something contradicts it.
fn scheme(port: &Port) -> Option<&'static str> {
    let target = port.target_port.as_u64().and_then(|number| number.try_into().ok());
    let numbers = [port.port, target.unwrap_or(port.port)];
    let hints = [port.app_protocol.as_str(), port.name.as_str()];
    let declares = |word| hints.iter().any(|hint| hint.split('-').next() == Some(word));
    if !matches!(port.protocol.as_str(), "" | "TCP") {
        None
    } else if declares("https") {
        Some("https")
    } else if declares("http") {
        Some("http")
    } else if numbers.iter().any(|number| matches!(number, 443 | 8443)) {
        Some("https")
    } else {
        let is_other = numbers.iter().any(|number| OTHER_PORTS.contains(number));
        (!is_other && !declares("grpc") && port.app_protocol.is_empty()).then_some("http")
    }
}

/// How the browser reaches the cluster.
#[derive(Default)]
struct Access {
    /// The data of [`LOCALHOST_PORTS`]; null unless `rkube up` runs on this machine.
    forwarded: Value,
    /// A node that runs a pod of the application, and so serves its node ports under any traffic policy.
    node_ip: Option<String>,
}

impl Access {
    fn local_port(&self, port: u16, protocol: &str) -> Option<u16> {
        let protocol = if protocol.is_empty() { "TCP" } else { protocol };
        text(&self.forwarded[localhost_key(port, protocol)]).parse().ok()
    }

    /// The address of the port `number`, which `host` serves.
    fn of_port(&self, of: &ObjectRef, port: &Port, host: &str, number: u16) -> Address {
        let local = self.local_port(number, &port.protocol);
        let (host, number) = local.map_or((host, number), |local| (LOCALHOST, local));
        let mut address = Address::new(of, scheme(port), host, number, "/");
        if !matches!(port.protocol.as_str(), "" | "TCP") {
            address.text += &format!("/{}", port.protocol);
        }
        if host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) {
            address.is_link = false;
            address.note = "Only on the pod's node".into();
        }
        address
    }

    fn of_service(&self, service: &Service) -> Vec<Address> {
        let address = |port: &Port| {
            let (host, number) = match service.hosts.first() {
                Some(host) => (host, port.port),
                None => (self.node_ip.as_ref()?, port.node_port?),
            };
            Some(self.of_port(&service.object, port, host, number))
        };
        service.ports.iter().filter_map(address).collect()
    }

    fn of_host_port(&self, workload: &ObjectRef, port: &Port, node_ip: &str) -> Option<Address> {
        let is_bound = port.host_ip.parse().is_ok_and(|ip: IpAddr| !ip.is_unspecified());
        let host = if is_bound { &port.host_ip } else { node_ip };
        Some(self.of_port(workload, port, host, port.node_port?))
    }

    /// The address of a rule that `entrance` serves.
    fn of_rule(&self, route: &Route, rule: &Rule, entrance: &Entrance) -> Address {
        let local = self.local_port(entrance.port, "TCP");
        let is_narrower = hostname::covers(&rule.host, &entrance.hostname);
        let named = if is_narrower { &entrance.hostname } else { &rule.host };
        let host = match named.as_str() {
            "" if local.is_some() => LOCALHOST,
            "" => &entrance.address,
            named => named,
        };
        let port = local.unwrap_or(entrance.port);
        let mut address =
            Address::new(&route.object, Some(entrance.scheme), host, port, &rule.path);
        address.certificate = entrance.certificate.clone();
        // Browsers resolve the subdomains of `localhost` themselves.
        if local.is_some() && host.rsplit('.').next() != Some(LOCALHOST) {
            address.note = format!("{host} must resolve to 127.0.0.1");
        }
        address
    }

    fn of_route(&self, route: &Route, service: &Service, listeners: &[Entrance]) -> Vec<Address> {
        let mut addresses = Vec::new();
        for rule in route.rules_for(service) {
            let (scheme, port) = if rule.secret.is_some() { ("https", 443) } else { ("http", 80) };
            let ingress = route.hosts.first().map(|address| Entrance {
                scheme,
                port,
                address: address.clone(),
                hostname: String::new(),
                certificate: rule
                    .secret
                    .as_ref()
                    .map(|secret| Certificate::new(secret, &route.certificates)),
            });
            let matching =
                listeners.iter().filter(|l| hostname::intersect(&l.hostname, &rule.host));
            addresses
                .extend(ingress.iter().chain(matching).map(|at| self.of_rule(route, rule, at)));
        }
        addresses
    }
}

/// A port of the ingress controller, or a listener of a Gateway.
struct Entrance {
    scheme: &'static str,
    port: u16,
    address: String,
    /// Empty for all hosts.
    hostname: String,
    certificate: Option<Certificate>,
}

/// The HTTP and HTTPS listeners of a Gateway to which a route attaches.
fn listeners(gateway: &Value, parent: &Parent) -> Vec<Entrance> {
    let entrance = |listener: &Value| {
        let scheme = match text(&listener["protocol"]) {
            "HTTP" => "http",
            "HTTPS" => "https",
            _ => return None,
        };
        let port = listener["port"].as_u64()?.try_into().ok()?;
        let address = gateway["status"]["addresses"][0]["value"].as_str()?.into();
        let is_selected = parent.port.is_none_or(|wanted| wanted == port)
            && parent.section_name.as_ref().is_none_or(|wanted| listener["name"] == *wanted);
        let hostname = text(&listener["hostname"]).into();
        let secret = listener["tls"]["certificateRefs"][0]["name"].as_str();
        let certificate = secret.map(|secret| Certificate::new(secret, &acme::automatic(gateway)));
        is_selected.then_some(Entrance { scheme, port, address, hostname, certificate })
    };
    list(&gateway["spec"]["listeners"]).iter().filter_map(entrance).collect()
}

/// Whether a server's URL leads to this machine, on which the browser runs too.
fn is_local(server: &str) -> bool {
    let uri = server.parse::<http::Uri>().unwrap_or_default();
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    host == LOCALHOST || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

fn forwarded_ports(page: &Page) -> Result<Value, Missing> {
    if !is_local(&page.console.http.server) {
        return Ok(Value::Null);
    }
    match page.object(&page.resource("configmaps")?, LOCALHOST_PORTS.0, LOCALHOST_PORTS.1) {
        Ok(map) => Ok(map.as_ref().as_ref().map_or(Value::Null, |map| map["data"].clone())),
        Err(Missing::Loading) => Err(Missing::Loading),
        // The addresses of the nodes remain.
        Err(Missing::Failed(_)) => Ok(Value::Null),
    }
}

/// The address of a node that runs one of the pods, preferably a ready one.
fn node_ip<'a>(pods: impl Iterator<Item = &'a Rc<Pod>>) -> Option<String> {
    let placed = pods.filter(|pod| !pod.is_finished && !pod.node_ip.is_empty());
    placed.min_by_key(|pod| !pod.is_ready).map(|pod| pod.node_ip.clone())
}

pub struct Addresses {
    all: Vec<Address>,
    /// The kinds that could not be read, and may have further addresses.
    unread: BTreeSet<&'static str>,
}

impl Addresses {
    pub fn load(
        page: &Page,
        app: &App,
        network: &Network,
        pods: &[Rc<Pod>],
    ) -> Result<Self, Missing> {
        let access = Access { forwarded: forwarded_ports(page)?, node_ip: node_ip(pods.iter()) };
        let mut unread = BTreeSet::from_iter(network.failures.iter().map(|(kind, _)| *kind));
        let mut all = Vec::new();
        for route in &network.routes {
            let mut entrances = Vec::new();
            for parent in &route.parents {
                let within = parent.namespace.as_ref().unwrap_or(&app.id.namespace);
                if !is_path_segment(within) {
                    continue;
                }
                match page.watch(&kinds::GATEWAY.collection(within), Some::<Value>) {
                    Ok(gateways) => {
                        let found = gateways.iter().filter(|gateway| name(gateway) == parent.name);
                        entrances.extend(found.flat_map(|gateway| listeners(gateway, parent)));
                    }
                    Err(Missing::Loading) => {}
                    Err(Missing::Failed(_)) => _ = unread.insert("Gateways"),
                }
            }
            all.extend(network.services.iter().flat_map(|s| access.of_route(route, s, &entrances)));
        }
        all.extend(network.services.iter().flat_map(|service| access.of_service(service)));
        for workload in &app.workloads {
            let own = pods.iter().filter(|pod| app.runs_in(pod, workload));
            let Some(node_ip) = node_ip(own) else { continue };
            let containers = list(&workload.template()["spec"]["containers"]).iter();
            let ports = containers.flat_map(|container| Port::all(&container["ports"]));
            all.extend(ports.filter_map(|p| access.of_host_port(&workload.object, &p, &node_ip)));
        }
        let mut seen = BTreeSet::new();
        all.retain(|address| seen.insert(address.text.clone()));
        all.sort_by_key(|address| (!address.is_link, !address.note.is_empty()));
        Ok(Addresses { all, unread })
    }

    /// The first links, for the header.
    pub fn links(&self) -> Html {
        let links = self.all.iter().filter(|address| address.is_link);
        html! { @for link in links.take(MAX_IN_HEADER) { (link) } }
    }

    pub fn list(&self, page: &Page, app: &App, network: &Network) -> Html {
        let unread = Vec::from_iter(self.unread.iter().copied()).join(", ");
        html! {
            div.stack.tight {
                @for address in self.all.iter().take(MAX_IN_PANEL) {
                    div.address-row {
                        (address)
                        a.muted href=(page.route.link_to(&address.source)) { (address.source) }
                        @if !address.note.is_empty() { div.muted { (address.note) } }
                        @if let Some(certificate) = &address.certificate { div.muted { (certificate) } }
                    }
                }
                @if self.all.len() > MAX_IN_PANEL {
                    p.muted { (self.all.len() - MAX_IN_PANEL) " more not shown" }
                }
                @if !unread.is_empty() {
                    p.muted { "Failed to read " (unread) ", which may add addresses." }
                } @else if self.all.is_empty() {
                    p.muted { "No address outside the cluster leads to this application." }
                }
                @if self.all.is_empty() && let Some(command) = port_forward(app, network) {
                    (ui::command(page, command))
                }
            }
        }
    }
}

/// A command that forwards the first port of a Service.
fn port_forward(app: &App, network: &Network) -> Option<Command> {
    let (service, port) = network.services.iter().find_map(|service| {
        Some((service, service.ports.iter().find(|port| port.protocol == "TCP")?.port))
    })?;
    // Binding a lower port needs privileges.
    let ports = if port < 1024 { format!("{}:{port}", 8000 + port) } else { port.to_string() };
    Some(Command::new(
        &app.id.namespace,
        ["port-forward".into(), service.object.to_string(), ports],
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn remote() -> Access {
        Access { forwarded: Value::Null, node_ip: Some("fd00::7".into()) }
    }

    fn local() -> Access {
        Access { forwarded: json!({"80.TCP": "8080", "30001.TCP": "30001"}), ..remote() }
    }

    fn service(port: Value, balancer: Value) -> Service {
        Service::new(&json!({"metadata": {"name": "web"}, "spec": {"ports": [port]},
            "status": {"loadBalancer": {"ingress": [balancer]}}}))
    }

    /// A link is in angle brackets.
    fn shown(addresses: Vec<Address>) -> String {
        let show = |a: Address| if a.is_link { format!("<{}>", a.text) } else { a.text };
        Vec::from_iter(addresses.into_iter().map(show)).join(" ")
    }

    #[test]
    fn service_is_at_its_balancer_or_a_node_or_localhost() {
        let ip = || json!({"ip": "10.0.0.1"});
        let none = || Value::Null;
        let http = || json!({"port": 80, "nodePort": 30001});
        for (access, port, balancer, expected) in [
            (remote(), http(), ip(), "<http://10.0.0.1/>"),
            (local(), http(), ip(), "<http://localhost:8080/>"),
            (remote(), http(), none(), "<http://[fd00::7]:30001/>"),
            (local(), http(), none(), "<http://localhost:30001/>"),
            (local(), json!({"port": 80}), none(), ""),
            (remote(), json!({"port": 9, "name": "https"}), ip(), "<https://10.0.0.1:9/>"),
            (remote(), json!({"port": 9, "targetPort": 5432}), ip(), "10.0.0.1:9"),
            (local(), json!({"port": 80, "protocol": "UDP"}), ip(), "10.0.0.1:80/UDP"),
            (remote(), http(), json!({"hostname": "a@b/"}), "http://a@b//"),
        ] {
            assert_eq!(shown(access.of_service(&service(port, balancer))), expected);
        }
    }

    #[test]
    fn host_port_on_loopback_is_a_link_only_if_it_is_forwarded() {
        let ports =
            Port::all(&json!([{"containerPort": 3000, "hostPort": 80, "hostIP": "127.0.0.1"}]));
        let at = |access: Access| {
            shown(Vec::from_iter(access.of_host_port(&ObjectRef::default(), &ports[0], "10.0.0.2")))
        };
        assert_eq!(at(local()), "<http://localhost:8080/>");
        assert_eq!(at(remote()), "http://127.0.0.1/");
    }

    #[test]
    fn ingress_has_a_url_for_each_rule_of_the_service() {
        let rule = |host: &str, path: &str, service: &str| {
            let path = json!({"path": path, "backend": {"service": {"name": service}}});
            json!({"host": host, "http": {"paths": [path]}})
        };
        let rules = [
            rule("", "/api(/|$)(.*)", "web"),
            rule("a.test", "/.*", "web"),
            rule("*.b.test", "/", "web"),
            rule("c.test", "/", "other"),
        ];
        let route =
            Route::of_ingress(&json!({"spec": {"rules": rules, "tls": [{"hosts": ["a.test"]}]},
            "status": {"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}}}));
        let web = service(Value::Null, Value::Null);
        assert_eq!(
            shown(remote().of_route(&route, &web, &[])),
            "<http://10.0.0.1/api> <https://a.test/> http://*.b.test/"
        );
        let forwarded = local().of_route(&route, &web, &[]);
        assert_eq!((&*forwarded[0].text, &*forwarded[0].note), ("http://localhost:8080/api", ""));
        assert_eq!(forwarded[2].note, "*.b.test must resolve to 127.0.0.1");
    }

    #[test]
    fn http_route_uses_the_listeners_that_it_selects() {
        let route = Route::of_http_route(&json!({"spec": {
            "parentRefs": [{"name": "edge", "port": 8443}], "hostnames": ["*.a.test"],
            "rules": [{"backendRefs": [{"name": "web"}]}]}}));
        let listener = |port, host| json!({"protocol": "HTTPS", "port": port, "hostname": host});
        let all = [listener(8443, "x.a.test"), listener(8443, "b.test"), listener(443, "y.a.test")];
        let gateway =
            json!({"spec": {"listeners": all}, "status": {"addresses": [{"value": "10.0.0.1"}]}});
        let web = service(Value::Null, Value::Null);
        let found = listeners(&gateway, &route.parents[0]);
        assert_eq!(shown(remote().of_route(&route, &web, &found)), "<https://x.a.test:8443/>");
    }

    #[test]
    fn forwarded_ports_apply_only_to_a_server_on_this_machine() {
        let servers =
            ["https://127.0.0.1:6443", "https://[::1]:1", "https://10.0.0.1", "not a URL"];
        assert_eq!(servers.map(is_local), [true, true, false, false]);
    }
}
