//! The Services that select an application's pods, and the Ingresses and HTTPRoutes that lead to those Services.

use crate::app::{App, AppType, Workload};
use crate::page::Page;
use crate::source::{Loaded, Missing};
use crate::ui::Tone;
use crate::watch::Objects;
use rkube_api::extensions::acme::{self, Statuses};
use rkube_api::gateway::hostname;
use rkube_api::kinds;
use rkube_api::object::{list, name, namespace, text};
use rkube_why::ObjectRef;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::rc::Rc;

const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";

#[derive(Default)]
pub struct Network {
    pub services: Vec<Rc<Service>>,
    pub routes: Vec<Rc<Route>>,
    /// The kinds that could not be read, in the plural.
    pub failures: Vec<(&'static str, Missing)>,
}

impl Network {
    /// Fails only while a part is loading.
    pub fn load(page: &Page, app: &App) -> Result<Self, Missing> {
        let within = &app.id.namespace;
        let services = page.watch(&kinds::SERVICE.collection(within), |service: Value| {
            Some(Rc::new(Service::new(&service)))
        });
        let ingresses = page.watch(&kinds::INGRESS.collection(within), |ingress: Value| {
            Some(Rc::new(Route::of_ingress(&ingress)))
        });
        // The server denies a request before it tells whether the Gateway API is installed.
        let routes = page.resource(kinds::HTTP_ROUTE.plural).is_ok().then(|| {
            page.watch(&kinds::HTTP_ROUTE.collection(within), |route: Value| {
                Some(Rc::new(Route::of_http_route(&route)))
            })
        });
        let mut network = Network::default();
        let mut services = network.accept("Services", services)?;
        services.retain(|service| app.workloads.iter().any(|workload| service.selects(workload)));
        let http_routes = routes.map(|routes| network.accept("HTTPRoutes", routes)).transpose()?;
        let mut routes = network.accept("Ingresses", ingresses)?;
        routes.extend(http_routes.unwrap_or_default());
        routes.retain(|route| services.iter().any(|service| route.leads_to(service)));
        Ok(Network { services, routes, ..network })
    }

    fn accept<T: Clone>(
        &mut self,
        kind: &'static str,
        objects: Loaded<Objects<T>>,
    ) -> Result<Vec<T>, Missing> {
        match objects {
            Ok(objects) => return Ok(objects.iter().cloned().collect()),
            Err(Missing::Loading) => return Err(Missing::Loading),
            Err(failure) => self.failures.push((kind, failure)),
        }
        Ok(Vec::new())
    }

    pub fn objects(&self) -> impl Iterator<Item = &ObjectRef> {
        let services = self.services.iter().map(|service| &service.object);
        services.chain(self.routes.iter().map(|route| &route.object))
    }
}

#[derive(Debug, PartialEq)]
pub struct Service {
    pub object: ObjectRef,
    /// `spec.type`, or `Headless`.
    pub ty: String,
    pub ports: Vec<Port>,
    /// The addresses of its load balancer.
    pub hosts: Vec<String>,
    selector: BTreeMap<String, String>,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Port {
    pub name: String,
    #[serde(alias = "containerPort")]
    pub port: u16,
    /// A number or a name.
    pub target_port: Value,
    /// The port on the nodes.
    #[serde(alias = "hostPort")]
    pub node_port: Option<u16>,
    #[serde(rename = "hostIP")]
    pub host_ip: String,
    pub protocol: String,
    pub app_protocol: String,
}

impl Port {
    /// Reads the ports of a Service or a container.
    pub fn all(ports: &Value) -> Vec<Port> {
        list(ports).iter().filter_map(|port| Port::deserialize(port).ok()).collect()
    }
}

impl Service {
    pub fn new(service: &Value) -> Self {
        let spec = &service["spec"];
        let ty = if spec["clusterIP"] == "None" { "Headless" } else { text(&spec["type"]) };
        Service {
            object: ObjectRef::new(kinds::SERVICE, namespace(service), name(service)),
            ty: ty.into(),
            ports: Port::all(&spec["ports"]),
            hosts: balancer_hosts(service),
            selector: BTreeMap::deserialize(&spec["selector"]).unwrap_or_default(),
        }
    }

    /// Whether the selector matches the workload's pod template, or one pod of a StatefulSet.
    pub fn selects(&self, workload: &Workload) -> bool {
        let labels = &workload.template()["metadata"]["labels"];
        let is_own_pod = |pod: &str| {
            workload.ty == AppType::StatefulSet
                && pod.rsplit_once('-').is_some_and(|(set, _)| set == workload.object.name)
        };
        let matches = |(key, value): (&String, &String)| {
            labels[key] == *value || (key == POD_NAME && is_own_pod(value))
        };
        !self.selector.is_empty() && self.ty != "ExternalName" && self.selector.iter().all(matches)
    }
}

fn balancer_hosts(object: &Value) -> Vec<String> {
    let entries = list(&object["status"]["loadBalancer"]["ingress"]).iter();
    let hosts = entries.filter_map(|entry| entry["ip"].as_str().or(entry["hostname"].as_str()));
    hosts.map(Into::into).collect()
}

/// An Ingress or an HTTPRoute.
#[derive(Debug, PartialEq)]
pub struct Route {
    pub object: ObjectRef,
    pub rules: Vec<Rule>,
    /// The addresses of an Ingress.
    pub hosts: Vec<String>,
    /// The Gateways of an HTTPRoute.
    pub parents: Vec<Parent>,
    /// Those that rkube obtains for an Ingress.
    pub certificates: Statuses,
    /// Why the route is not served.
    pub problem: Option<(Tone, String)>,
}

#[derive(Debug, PartialEq)]
pub struct Rule {
    /// Empty for all hosts.
    pub host: String,
    pub path: String,
    pub service: String,
    /// The Secret with the host's certificate, if an Ingress serves it with TLS.
    pub secret: Option<String>,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Parent {
    pub namespace: Option<String>,
    pub name: String,
    pub section_name: Option<String>,
    pub port: Option<u16>,
}

impl Route {
    pub fn of_ingress(ingress: &Value) -> Self {
        let spec = &ingress["spec"];
        let secret = |host: &str| {
            let tls = list(&spec["tls"]).iter().find(|tls| {
                let hosts = list(&tls["hosts"]);
                hosts.is_empty() || hosts.iter().any(|h| hostname::covers(text(h), host))
            });
            tls.map(|tls| text(&tls["secretName"]).to_owned())
        };
        let rule = |host: &str, path: &str, backend: &Value| {
            let service = backend["service"]["name"].as_str()?.into();
            Some(Rule { host: host.into(), path: path.into(), service, secret: secret(host) })
        };
        let mut rules = Vec::new();
        for entry in list(&spec["rules"]) {
            for path in list(&entry["http"]["paths"]) {
                rules.extend(rule(text(&entry["host"]), text(&path["path"]), &path["backend"]));
            }
        }
        rules.extend(rule("", "/", &spec["defaultBackend"]));
        let hosts = balancer_hosts(ingress);
        Route {
            object: ObjectRef::new(kinds::INGRESS, namespace(ingress), name(ingress)),
            problem: hosts.is_empty().then(|| (Tone::Warning, "No address".into())),
            rules,
            hosts,
            parents: Vec::new(),
            certificates: acme::automatic(ingress),
        }
    }

    pub fn of_http_route(route: &Value) -> Self {
        let spec = &route["spec"];
        let or_any = |items| match list(items) {
            [] => std::slice::from_ref(&Value::Null),
            items => items,
        };
        let is_local_service = |backend: &&Value| {
            backend["kind"].as_str().is_none_or(|kind| kind == "Service")
                && backend["namespace"].as_str().is_none_or(|other| other == namespace(route))
        };
        let mut rules = Vec::new();
        for entry in list(&spec["rules"]) {
            for backend in list(&entry["backendRefs"]).iter().filter(is_local_service) {
                for host in or_any(&spec["hostnames"]) {
                    rules.extend(or_any(&entry["matches"]).iter().map(|matched| Rule {
                        host: text(host).into(),
                        path: text(&matched["path"]["value"]).into(),
                        service: text(&backend["name"]).into(),
                        secret: None,
                    }));
                }
            }
        }
        let statuses = list(&route["status"]["parents"]);
        let mut conditions = statuses.iter().flat_map(|status| list(&status["conditions"]));
        let problem = match conditions.find(|condition| condition["status"] == "False") {
            Some(condition) => Some((Tone::Error, text(&condition["reason"]).into())),
            None => statuses.is_empty().then(|| (Tone::Warning, "Not accepted".into())),
        };
        let parents = list(&spec["parentRefs"]).iter();
        let parents =
            parents.filter(|parent| parent["kind"].as_str().is_none_or(|k| k == "Gateway"));
        Route {
            certificates: Statuses::new(),
            object: ObjectRef::new(kinds::HTTP_ROUTE, namespace(route), name(route)),
            rules,
            hosts: Vec::new(),
            parents: parents.filter_map(|parent| Parent::deserialize(parent).ok()).collect(),
            problem,
        }
    }

    pub fn rules_for<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = &'a Rule> {
        self.rules.iter().filter(|rule| rule.service == service.object.name)
    }

    pub fn leads_to(&self, service: &Service) -> bool {
        self.rules_for(service).next().is_some()
    }
}
