//! Explains why an Ingress does not serve traffic: its class, annotations, backend Services, certificates, and
//! conflicts with older Ingresses.

use super::{Evidence, Finding, chain, counted, policy, shown, warnings};
use crate::describe::{list, text};
use base64::{Engine, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::{Ingress, IngressBackend, IngressClass};
use rkube_api::ingress::annotations::{BLOCKED_REASON, IGNORED_REASON, Scope};
use rkube_api::ingress::{
    Annotations, CONTROLLER, Classes, IMPLICIT_CLASSES, class_of, htpasswd, is_canary, lost,
    name_of, rules,
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use x509_parser::pem::Pem;
use x509_parser::prelude::{GeneralName, X509Certificate};

/// The objects needed to explain an Ingress or a route.
#[derive(Default)]
pub struct IngressEvidence {
    /// The Services of the namespace.
    pub services: Vec<Value>,
    /// The EndpointSlices of those Services.
    pub slices: Vec<Value>,
    /// The IngressClasses; `None` if listing them is forbidden.
    pub classes: Option<Vec<Value>>,
    /// The Ingresses of all namespaces that the user is allowed to list.
    pub ingresses: Vec<Value>,
    /// The Secrets that the Ingress references. Missing ones are null; unreadable ones are omitted.
    pub secrets: BTreeMap<String, Value>,
    /// The Gateways that a route references, by namespace and name. Missing ones are null; unreadable ones are omitted.
    pub gateways: BTreeMap<(String, String), Value>,
    /// Namespace labels, by which NetworkPolicies may select the Ingress proxy.
    pub namespaces: BTreeMap<String, BTreeMap<String, String>>,
    pub now: Timestamp,
}

/// Explains where traffic is routed and what prevents it.
pub fn explain(object: &Value, evidence: &Evidence) -> Finding {
    let ingress_evidence = &evidence.ingress;
    let points = list(&object["status"]["loadBalancer"]["ingress"]).iter();
    let addresses =
        points.map(|p| if p["ip"].is_string() { text(&p["ip"]) } else { text(&p["hostname"]) });
    let addresses: Vec<&str> = addresses.collect();
    let state = match addresses.is_empty() {
        true => "no address yet".to_owned(),
        false => format!("reachable at {}", addresses.join(", ")),
    };
    let mut finding = Finding::new(format!("{}: {state}", shown(object)));
    let Ok(ingress) = serde_json::from_value::<Ingress>(object.clone()) else { return finding };
    let served = served(ingress_evidence);
    match class(&ingress, ingress_evidence) {
        Some(other_class) => finding.below.push(other_class),
        None => {
            finding.below.extend(annotations(&ingress, &served));
            finding.below.extend(credentials(&ingress, ingress_evidence));
            finding.below.extend(canary_without_primary(&ingress, &served));
        }
    }
    finding.below.extend(backends(&ingress, evidence));
    finding.below.extend(certificates(&ingress, ingress_evidence));
    finding.below.extend(conflicts(&ingress, &served));
    finding.below.extend(warnings(object, evidence));
    finding
}

/// Reports which controller serves the Ingress, if the nodes do not.
fn class(ingress: &Ingress, evidence: &IngressEvidence) -> Option<Finding> {
    let classes = evidence.classes.as_ref()?;
    let named = |name: &str| classes.iter().find(|class| class["metadata"]["name"] == name);
    let text = match class_of(ingress).map(|name| (name, named(name))) {
        None => "it has no class, so no controller serves it: set spec.ingressClassName".to_owned(),
        Some((name, None)) if IMPLICIT_CLASSES.contains(&name) => return None,
        Some((name, None)) => {
            format!("its class {name} does not exist, so no controller serves it")
        }
        Some((_, Some(class))) if class["spec"]["controller"] == CONTROLLER => return None,
        Some((name, Some(class))) => {
            format!(
                "its class {name} is served by {}, not by the nodes",
                text(&class["spec"]["controller"])
            )
        }
    };
    Some(Finding::new(text))
}

/// Explains each backend Service port and its endpoints.
fn backends(ingress: &Ingress, evidence: &Evidence) -> Vec<Finding> {
    let mut targets: Vec<(&IngressBackend, String)> = Vec::new();
    for rule in rules(ingress) {
        if !targets.iter().any(|(backend, _)| *backend == rule.backend) {
            targets.push((rule.backend, format!("{}{}", rule.host, rule.path)));
        }
    }
    targets.into_iter().map(|(to, from)| backend(to, &from, evidence)).collect()
}

pub(super) fn backend(backend: &IngressBackend, from: &str, evidence: &Evidence) -> Finding {
    let ingress_evidence = &evidence.ingress;
    let Some(wanted) = &backend.service else {
        return Finding::new(format!("{from} has a resource backend, which the nodes can't serve"));
    };
    let name = &wanted.name;
    let service = ingress_evidence.services.iter().find(|s| s["metadata"]["name"] == **name);
    let Some(service) = service else {
        return Finding::new(format!("service/{name} does not exist, but {from} routes to it"));
    };
    if service["spec"]["type"] == "ExternalName" {
        let to = text(&service["spec"]["externalName"]);
        let why = format!(
            "service/{name} is an ExternalName for {to}: {from} needs a Service with endpoints"
        );
        return Finding::new(why);
    }
    let port = wanted.port.as_ref();
    let (number, word) = (port.and_then(|p| p.number), port.and_then(|p| p.name.as_deref()));
    let ports = list(&service["spec"]["ports"]);
    let fits = |p: &&Value| match number {
        Some(number) => p["port"] == number,
        None => word.is_some_and(|word| p["name"] == word),
    };
    let requested =
        number.map_or_else(|| word.unwrap_or("").to_owned(), |number| number.to_string());
    let Some(port) = ports.iter().find(fits) else {
        let has: Vec<String> =
            ports.iter().map(|p| format!("{} {}", p["port"], text(&p["name"]))).collect();
        let has = has.join(", ");
        return Finding::new(format!(
            "service/{name} has no port {requested}, only {}",
            has.trim_end()
        ));
    };
    let (ready, all) = endpoints(service, text(&port["name"]), &ingress_evidence.slices);
    let mut finding = Finding::new(match all {
        0 => format!("service/{name} port {requested}: it has no endpoints"),
        _ => format!(
            "service/{name} port {requested}: {ready} of {} ready",
            counted(all, "endpoint")
        ),
    });
    finding.below.extend(policy::of_proxy(service, port, evidence));
    if ready == 0 {
        finding.below.push(chain(service, evidence));
    }
    finding
}

/// Counts the ready endpoints and all endpoints of a Service port. Like the proxy, it uses only the primary IP family.
fn endpoints(service: &Value, port: &str, slices: &[Value]) -> (usize, usize) {
    let (mut ready, mut all) = (BTreeSet::new(), BTreeSet::new());
    let of = |slice: &&Value| {
        slice["metadata"]["labels"]["kubernetes.io/service-name"] == service["metadata"]["name"]
            && slice["addressType"] == service["spec"]["ipFamilies"][0]
            && list(&slice["ports"]).iter().any(|p| text(&p["name"]) == port)
    };
    for endpoint in slices.iter().filter(of).flat_map(|slice| list(&slice["endpoints"])) {
        let address = list(&endpoint["addresses"]).first().map(text);
        all.insert(address);
        if endpoint["conditions"]["ready"] != false {
            ready.insert(address);
        }
    }
    (ready.len(), all.len())
}

/// Reports problems with the Ingress's TLS certificates.
fn certificates(ingress: &Ingress, evidence: &IngressEvidence) -> Vec<Finding> {
    let mut findings = Vec::new();
    for tls in ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten()) {
        let name = tls.secret_name.as_deref().unwrap_or("");
        let Some(secret) = evidence.secrets.get(name) else { continue };
        let hosts = tls.hosts.as_deref().unwrap_or(&[]);
        if let Err(why) = certificate(secret, hosts, evidence.now) {
            let text =
                format!("secret/{name} {why}: browsers will reject the certificate that is served");
            findings.push(Finding::new(text));
        }
    }
    findings
}

fn certificate(secret: &Value, hosts: &[String], now: Timestamp) -> Result<(), String> {
    if secret.is_null() {
        return Err("does not exist".into());
    }
    for part in ["tls.crt", "tls.key"] {
        if text(&secret["data"][part]).is_empty() {
            return Err(format!("has no {part}"));
        }
    }
    let pem = STANDARD.decode(text(&secret["data"]["tls.crt"])).unwrap_or_default();
    let Some(Ok(pem)) = Pem::iter_from_buffer(&pem).next() else {
        return Err("has no certificate in tls.crt".into());
    };
    let certificate = pem.parse_x509().map_err(|_| "has a certificate that cannot be parsed")?;
    let validity = certificate.validity();
    let time =
        |seconds: i64| Timestamp::from_second(seconds).map_or(String::new(), |t| t.to_string());
    if validity.not_after.timestamp() < now.as_second() {
        return Err(format!("expired at {}", time(validity.not_after.timestamp())));
    }
    if validity.not_before.timestamp() > now.as_second() {
        return Err(format!("is not valid before {}", time(validity.not_before.timestamp())));
    }
    let names = names(&certificate);
    let covers = |host: &String| {
        let wildcard = host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
        names.iter().any(|name| name == host || Some(name) == wildcard.as_ref())
    };
    match hosts.iter().find(|host| !covers(host)) {
        Some(host) => Err(format!("is for {} and not for {host}", names.join(", "))),
        None => Ok(()),
    }
}

fn names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let names = certificate.subject_alternative_name().ok().flatten();
    let names = names.into_iter().flat_map(|names| &names.value.general_names);
    let names = names.filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        _ => None,
    });
    names.collect()
}

/// The Ingresses that the nodes serve.
fn served(evidence: &IngressEvidence) -> Vec<Ingress> {
    let read = |object: &Value| serde_json::from_value::<Ingress>(object.clone()).ok();
    let classes = evidence.classes.iter().flatten();
    let classes = classes.filter_map(|c| serde_json::from_value::<IngressClass>(c.clone()).ok());
    let mut known = Classes::default();
    classes.for_each(|class| known.insert(&class));
    evidence.ingresses.iter().filter_map(read).filter(|ingress| known.serve(ingress)).collect()
}

/// Whether an event repeats what [`annotations`] reports. The event would outlive the annotation.
pub fn is_about_annotations(event: &Value) -> bool {
    [BLOCKED_REASON, IGNORED_REASON].contains(&text(&event["reason"]))
}

/// Reports the Ingress's unsupported annotations, and other Ingresses that block one of its hosts.
fn annotations(ingress: &Ingress, served: &[Ingress]) -> Vec<Finding> {
    let own = Annotations::of(ingress).warnings().into_iter().map(|(_, text)| text);
    let hosts = |ingress: &Ingress| -> BTreeSet<Option<String>> {
        let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
        rules.map(|rule| rule.host.clone()).collect()
    };
    let blocks_host = |other: &&Ingress| {
        Annotations::of(other).blocked == Some(Scope::Hosts)
            && name_of(other) != name_of(ingress)
            && !hosts(other).is_disjoint(&hosts(ingress))
    };
    let others = served.iter().filter(blocks_host).map(name_of).map(|(namespace, name)| {
        format!("requests get 503, because an annotation of ingress {namespace}/{name} blocks the same host")
    });
    own.chain(others).map(Finding::new).collect()
}

/// Reports problems with the Secrets that access control needs.
fn credentials(ingress: &Ingress, evidence: &IngressEvidence) -> Vec<Finding> {
    let (options, mut findings) = (Annotations::of(ingress).options, Vec::new());
    let basic = &options.access.basic;
    for name in BTreeSet::from_iter(options.secrets()) {
        let Some(object) = evidence.secrets.get(name) else { continue };
        let mut report = |why: &str, effect: &str| {
            findings.push(Finding::new(format!("secret/{name} {why}: {effect}")))
        };
        let Ok(secret) = serde_json::from_value::<Secret>(object.clone()) else {
            report("does not exist", "requests get 503");
            continue;
        };
        if basic.secret.as_deref() == Some(name) {
            let users = htpasswd::users(&secret, basic.is_map)
                .inspect_err(|why| report(why, "requests get 503"));
            for (user, _) in
                users.iter().flatten().filter(|(_, hash)| htpasswd::scheme(hash).is_none())
            {
                report(
                    &format!("has an unsupported hash for the user {user:?}"),
                    "create one with `htpasswd -B`",
                );
            }
        }
        if options.client_auth.secret.as_deref() == Some(name) {
            let bundle = secret.data.as_ref().and_then(|data| data.get("ca.crt"));
            if !bundle.is_some_and(|bundle| {
                matches!(Pem::iter_from_buffer(&bundle.0).next(), Some(Ok(_)))
            }) {
                report("has no certificate in ca.crt", "requests get 503");
            } else if object["data"]["ca.crl"].is_string() {
                report("has a revocation list, which rkube does not support", "requests get 503");
            }
        }
    }
    findings
}

/// Reports the paths of a canary Ingress that have no matching primary Ingress.
fn canary_without_primary(ingress: &Ingress, served: &[Ingress]) -> Vec<Finding> {
    let main = Vec::from_iter(served.iter().filter(|other| !is_canary(other)).flat_map(rules));
    let own = rules(ingress).into_iter().filter(|_| is_canary(ingress));
    let lone =
        own.filter(|own| !main.iter().any(|rule| (rule.host, &rule.path) == (own.host, &own.path)));
    let why = "is not served: a canary needs another Ingress with the same host and path";
    lone.map(|rule| Finding::new(format!("{}{} {why}", rule.host, rule.path))).collect()
}

/// Reports the paths that older Ingresses already serve.
fn conflicts(ingress: &Ingress, served: &[Ingress]) -> Vec<Finding> {
    let mut lost = lost(served);
    let own = lost.remove(&name_of(ingress)).unwrap_or_default();
    let to_finding = |lost: rkube_api::ingress::PathConflict| {
        let (namespace, name) = lost.to;
        let text = format!(
            "{}{} goes to ingress {namespace}/{name}, which is older",
            lost.host, lost.path
        );
        Finding::new(text)
    };
    own.into_iter().map(to_finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// A certificate for `a.example`, valid from 2020 to 2030.
    fn certificate() -> String {
        let mut params = rcgen::CertificateParams::new(vec!["a.example".to_owned()]).unwrap();
        params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        params.not_after = rcgen::date_time_ymd(2030, 1, 1);
        params
            .self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
            .unwrap()
            .pem()
    }

    fn ingress(name: &str, created: &str) -> Value {
        let to = |service: &str, port: Value| json!({"service": {"name": service, "port": port}});
        let path = |path: &str, backend: Value| json!({"path": path, "pathType": "Prefix", "backend": backend});
        json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": {"namespace": "shop", "name": name, "creationTimestamp": created},
            "spec": {"ingressClassName": "rkube",
                "tls": [{"hosts": ["a.example"], "secretName": "good"},
                    {"hosts": ["b.example"], "secretName": "good"},
                    {"hosts": ["a.example"], "secretName": "lost"}],
                "rules": [{"host": "a.example", "http": {"paths": [
                    path("/", to("web", json!({"name": "http"}))),
                    path("/a", to("web", json!({"number": 81}))),
                    path("/b", to("none", json!({"number": 80}))),
                    path("/c", to("idle", json!({"number": 80}))),
                    path("/d", to("named", json!({"number": 80}))),
                ]}}]},
            "status": {"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}},
        })
    }

    fn evidence(now: &str) -> Evidence {
        let service = |name: &str, more: Value| {
            let mut spec =
                json!({"ports": [{"name": "http", "port": 80}], "selector": {"app": name}});
            spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
        };
        let secret =
            json!({"data": {"tls.crt": STANDARD.encode(certificate()), "tls.key": "eA=="}});
        let ingress_evidence = IngressEvidence {
            services: vec![
                service("web", json!({})),
                service("idle", json!({})),
                service("named", json!({"type": "ExternalName", "externalName": "x.example"})),
            ],
            slices: vec![json!({
                "metadata": {"labels": {"kubernetes.io/service-name": "web"}},
                "ports": [{"name": "http", "port": 8080}],
                "endpoints": [{"addresses": ["10.42.0.2"], "conditions": {"ready": true}},
                    {"addresses": ["10.42.0.3"], "conditions": {"ready": false}}],
            })],
            gateways: BTreeMap::new(),
            namespaces: BTreeMap::new(),
            classes: Some(vec![
                json!({"metadata": {"name": "rkube"}, "spec": {"controller": CONTROLLER}}),
            ]),
            ingresses: vec![ingress("i", "2026-01-02T00:00:00Z")],
            secrets: BTreeMap::from([("good".into(), secret), ("lost".into(), Value::Null)]),
            now: now.parse().unwrap(),
        };
        Evidence { ingress: ingress_evidence, ..Evidence::default() }
    }

    #[test]
    fn backend_certificate_and_conflict_problems_are_reported() {
        let mut evidence = evidence("2026-01-01T00:00:00Z");
        let object = ingress("i", "2026-01-02T00:00:00Z");
        let wanted = "ingress.networking.k8s.io/i: reachable at 10.0.0.1
├─ service/web port http: 1 of 2 endpoints ready
├─ service/web has no port 81, only 80 http
├─ service/none does not exist, but a.example/b/ routes to it
├─ service/idle port 80: it has no endpoints
│  └─ service/idle: no pod has the labels app=idle
├─ service/named is an ExternalName for x.example: a.example/d/ needs a Service with endpoints
├─ secret/good is for a.example and not for b.example: browsers will reject the certificate that is served
└─ secret/lost does not exist: browsers will reject the certificate that is served";
        assert_eq!(explain(&object, &evidence).lines().join("\n"), wanted);
        evidence.ingress.ingresses.push(ingress("old", "2026-01-01T00:00:00Z"));
        let output = explain(&object, &evidence).lines().join("\n");
        assert!(
            output.contains("a.example/a/ goes to ingress shop/old, which is older"),
            "{output}"
        );
    }

    #[test]
    fn annotations_are_reported_only_for_ingresses_that_the_nodes_serve() {
        let mut evidence = evidence("2026-01-01T00:00:00Z");
        let key = "nginx.ingress.kubernetes.io/auth-tls-secret";
        let mut blocked = ingress("mtls", "2026-01-03T00:00:00Z");
        blocked["metadata"]["annotations"] = json!({key: "other/ca"});
        evidence.ingress.ingresses.push(blocked.clone());
        let first_reason = |object: &Value| explain(object, &evidence).lines()[1].clone();
        assert!(first_reason(&blocked).contains(&format!("the access control of {key}")));
        let neighbour = first_reason(&ingress("i", "2026-01-02T00:00:00Z"));
        assert!(neighbour.ends_with("ingress shop/mtls blocks the same host"), "{neighbour}");
        blocked["spec"]["ingressClassName"] = "other".into();
        assert!(!explain(&blocked, &evidence).lines().concat().contains("503"));
    }

    #[test]
    fn unusable_credentials_and_canaries_without_primary_are_reported() {
        let mut evidence = evidence("2026-06-01T00:00:00Z");
        let data = json!({"auth": STANDARD.encode("ann:$6$salt$x\nbob:{PLAIN}x")});
        evidence.ingress.secrets.insert("users".into(), json!({"data": data}));
        let mut object = ingress("i", "2026-01-02T00:00:00Z");
        object["spec"]["rules"][0]["host"] = "new.example".into();
        for (name, value) in
            [("auth-secret", "users"), ("auth-tls-secret", "users"), ("canary", "true")]
        {
            object["metadata"]["annotations"][format!("nginx.ingress.kubernetes.io/{name}")] =
                value.into();
        }
        let text = explain(&object, &evidence).lines().join("\n");
        for expected in [
            "hash for the user \"ann\"",
            "has no certificate in ca.crt",
            "new.example/a/ is not served",
        ] {
            assert!(text.contains(expected) && !text.contains("bob"), "{expected}: {text}");
        }
    }

    #[test]
    fn certificate_validity_and_class_controller_are_checked() {
        let object = ingress("i", "2026-01-02T00:00:00Z");
        let output = |evidence: &Evidence| explain(&object, evidence).lines().join("\n");
        assert!(
            output(&evidence("2031-01-01T00:00:00Z"))
                .contains("secret/good expired at 2030-01-01T00:00:00Z")
        );
        assert!(
            output(&evidence("2019-01-01T00:00:00Z"))
                .contains("secret/good is not valid before 2020")
        );
        let mut other = evidence("2026-01-01T00:00:00Z");
        other.ingress.classes = Some(Vec::new());
        assert!(
            output(&other).contains("its class rkube does not exist, so no controller serves it")
        );
        let nginx = json!({"metadata": {"name": "rkube"}, "spec": {"controller": "k8s.io/nginx"}});
        other.ingress.classes = Some(vec![nginx]);
        assert!(
            output(&other).contains("its class rkube is served by k8s.io/nginx, not by the nodes")
        );
    }
}
