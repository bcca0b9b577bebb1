//! Describes PersistentVolumes and their claims, storage, priority and ingress classes, ResourceQuotas, LimitRanges,
//! roles, bindings, Ingresses and NetworkPolicies.

use super::{Page, date};
use rkube_api::object::{list, number, text};
use rkube_cli::printers::table::labels_text;
use rkube_cli::printers::text::{or_none, plain, selector_text, sorted_pairs};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

fn access_modes(value: &Value) -> String {
    let short = |m: &Value| match text(m) {
        "ReadWriteOnce" => "RWO",
        "ReadOnlyMany" => "ROX",
        "ReadWriteMany" => "RWX",
        "ReadWriteOncePod" => "RWOP",
        _ => "?",
    };
    list(value).iter().map(short).collect::<Vec<_>>().join(",")
}

fn finalizers(page: &mut Page, metadata: &Value) {
    let finalizers: Vec<&str> = list(&metadata["finalizers"]).iter().map(text).collect();
    page.field(0, "Finalizers", format!("[{}]", finalizers.join(" ")));
}

/// Describes a PersistentVolumeClaim and lists the pods that use it.
pub fn claim(page: &mut Page, c: &Value, pods: &[Value], events: Option<&[Value]>) {
    let metadata = &c["metadata"];
    let spec = &c["spec"];
    let status = &c["status"];
    page.field(0, "Name", text(&metadata["name"]));
    page.field(0, "Namespace", text(&metadata["namespace"]));
    page.field(0, "StorageClass", text(&spec["storageClassName"]));
    page.field(
        0,
        "Status",
        if metadata["deletionTimestamp"].is_string() {
            format!("Terminating (lasts {})", page.age(&metadata["deletionTimestamp"]))
        } else {
            text(&status["phase"]).to_owned()
        },
    );
    page.field(0, "Volume", text(&spec["volumeName"]));
    page.labels("Labels", &metadata["labels"]);
    page.annotations("Annotations", &metadata["annotations"]);
    finalizers(page, metadata);
    let bound = !text(&spec["volumeName"]).is_empty();
    page.field(0, "Capacity", if bound { text(&status["capacity"]["storage"]) } else { "" });
    page.field(
        0,
        "Access Modes",
        if bound { access_modes(&status["accessModes"]) } else { String::new() },
    );
    page.field(
        0,
        "VolumeMode",
        if text(&spec["volumeMode"]).is_empty() { "Filesystem" } else { text(&spec["volumeMode"]) },
    );
    if spec["dataSource"].is_object() {
        page.line(0, "DataSource:");
        for (title, field) in [("APIGroup", "apiGroup"), ("Kind", "kind"), ("Name", "name")] {
            page.field(1, title, text(&spec["dataSource"][field]));
        }
    }
    let mut users: Vec<String> = pods
        .iter()
        .filter(|p| {
            list(&p["spec"]["volumes"])
                .iter()
                .any(|v| v["persistentVolumeClaim"]["claimName"] == metadata["name"])
        })
        .map(|p| text(&p["metadata"]["name"]).to_owned())
        .collect();
    users.sort();
    page.lines("Used By", users);
    page.events(events);
}

/// Describes a PersistentVolume.
pub fn volume(page: &mut Page, v: &Value, events: Option<&[Value]>) {
    let metadata = &v["metadata"];
    let spec = &v["spec"];
    let status = &v["status"];
    page.field(0, "Name", text(&metadata["name"]));
    page.labels("Labels", &metadata["labels"]);
    page.annotations("Annotations", &metadata["annotations"]);
    finalizers(page, metadata);
    page.field(0, "StorageClass", text(&spec["storageClassName"]));
    page.field(0, "Status", text(&status["phase"]));
    let claim = &spec["claimRef"];
    page.field(
        0,
        "Claim",
        if claim.is_object() {
            format!("{}/{}", text(&claim["namespace"]), text(&claim["name"]))
        } else {
            String::new()
        },
    );
    page.field(0, "Reclaim Policy", text(&spec["persistentVolumeReclaimPolicy"]));
    page.field(0, "Access Modes", access_modes(&spec["accessModes"]));
    page.field(0, "VolumeMode", text(&spec["volumeMode"]));
    page.field(0, "Capacity", text(&spec["capacity"]["storage"]));
    affinity(page, &spec["nodeAffinity"]);
    page.field(0, "Message", text(&status["message"]));
    page.line(0, "Source:");
    super::pod::volume(page, spec);
    page.events(events);
}

fn affinity(page: &mut Page, affinity: &Value) {
    let terms = list(&affinity["required"]["nodeSelectorTerms"]);
    if terms.is_empty() {
        return page.line(0, "Node Affinity:\t<none>");
    }
    page.line(0, "Node Affinity:\t");
    page.line(1, "Required Terms:\t");
    for (i, term) in terms.iter().enumerate() {
        let expressions: Vec<String> = list(&term["matchExpressions"])
            .iter()
            .map(|e| {
                let values: Vec<&str> = list(&e["values"]).iter().map(text).collect();
                format!(
                    "{} {} [{}]",
                    text(&e["key"]),
                    text(&e["operator"]).to_lowercase(),
                    values.join(", ")
                )
            })
            .collect();
        page.line(2, format!("Term {i}:\t{}", or_none(&expressions.join("\n\t\t\t"))));
    }
}

/// Describes a StorageClass.
pub fn storage_class(page: &mut Page, c: &Value, events: Option<&[Value]>) {
    let metadata = &c["metadata"];
    page.field(0, "Name", text(&metadata["name"]));
    let default =
        text(&metadata["annotations"]["storageclass.kubernetes.io/is-default-class"]) == "true";
    page.field(0, "IsDefaultClass", if default { "Yes" } else { "No" });
    page.field(0, "Annotations", labels_text(&metadata["annotations"]));
    page.field(0, "Provisioner", text(&c["provisioner"]));
    page.field(0, "Parameters", labels_text(&c["parameters"]));
    let expands = if c["allowVolumeExpansion"].is_null() {
        "<unset>"
    } else if c["allowVolumeExpansion"] == true {
        "True"
    } else {
        "False"
    };
    page.field(0, "AllowVolumeExpansion", expands);
    let options: Vec<&str> = list(&c["mountOptions"]).iter().map(text).collect();
    match options.as_slice() {
        [] => page.line(0, "MountOptions:\t<none>"),
        some => {
            page.line(0, "MountOptions:");
            some.iter().for_each(|o| page.line(1, *o));
        }
    }
    page.field(0, "ReclaimPolicy", text(&c["reclaimPolicy"]));
    page.field(0, "VolumeBindingMode", text(&c["volumeBindingMode"]));
    page.events(events);
}

/// Describes a ResourceQuota and its usage.
pub fn quota(page: &mut Page, q: &Value) {
    page.field(0, "Name", text(&q["metadata"]["name"]));
    page.field(0, "Namespace", text(&q["metadata"]["namespace"]));
    let scopes: Vec<&str> = list(&q["spec"]["scopes"]).iter().map(text).collect();
    if !scopes.is_empty() {
        page.field(0, "Scopes", scopes.join(", "));
        for scope in scopes {
            let help = match scope {
                "Terminating" => {
                    "Matches all pods that have an active deadline. These pods have a limited lifespan on a node before being actively terminated by the system."
                }
                "NotTerminating" => {
                    "Matches all pods that do not have an active deadline. These pods usually include long running pods whose container command is not expected to terminate."
                }
                "BestEffort" => {
                    "Matches all pods that do not have resource requirements set. These pods have a best effort quality of service."
                }
                "NotBestEffort" => {
                    "Matches all pods that have at least one resource requirement set. These pods have a burstable or guaranteed quality of service."
                }
                _ => continue,
            };
            page.line(0, format!(" * {help}"));
        }
    }
    page.line(0, "Resource\tUsed\tHard");
    page.line(0, "--------\t----\t----");
    quota_rows(page, 0, q);
}

/// Adds a row with the usage and hard limit of each resource of a quota.
pub fn quota_rows(page: &mut Page, level: usize, q: &Value) {
    for (name, hard) in sorted_pairs(&q["status"]["hard"]) {
        let used = plain(&q["status"]["used"][&name]);
        page.line(level, format!("{name}\t{}\t{hard}", if used.is_empty() { "0" } else { &used }));
    }
}

/// The header lines of a LimitRange table.
pub const LIMIT_RANGE_HEADER: [&str; 2] = [
    "Type\tResource\tMin\tMax\tDefault Request\tDefault Limit\tMax Limit/Request Ratio",
    "----\t--------\t---\t---\t---------------\t-------------\t-----------------------",
];

/// Describes a LimitRange.
pub fn limit_range(page: &mut Page, l: &Value) {
    page.field(0, "Name", text(&l["metadata"]["name"]));
    page.field(0, "Namespace", text(&l["metadata"]["namespace"]));
    LIMIT_RANGE_HEADER.iter().for_each(|line| page.line(0, line));
    limit_rows(l).iter().for_each(|row| page.line(0, row));
}

/// Returns a table row for each type and resource of a LimitRange.
pub fn limit_rows(l: &Value) -> Vec<String> {
    let mut rows = Vec::new();
    for item in list(&l["spec"]["limits"]) {
        let columns = ["min", "max", "defaultRequest", "default", "maxLimitRequestRatio"];
        let mut names: Vec<String> =
            columns.iter().flat_map(|c| sorted_pairs(&item[*c])).map(|(k, _)| k).collect();
        names.sort();
        names.dedup();
        for name in names {
            let cells = columns.map(|c| match plain(&item[c][&name]) {
                v if v.is_empty() => "-".to_owned(),
                v => v,
            });
            rows.push(format!("{}\t{name}\t{}", text(&item["type"]), cells.join("\t")));
        }
    }
    rows
}

/// Describes a Role or ClusterRole.
pub fn role(page: &mut Page, r: &Value) {
    page.field(0, "Name", text(&r["metadata"]["name"]));
    page.labels("Labels", &r["metadata"]["labels"]);
    page.annotations("Annotations", &r["metadata"]["annotations"]);
    page.line(0, "PolicyRule:");
    page.line(1, "Resources\tNon-Resource URLs\tResource Names\tVerbs");
    page.line(1, "---------\t-----------------\t--------------\t-----");
    super::rules::rows(list(&r["rules"])).into_iter().for_each(|row| page.line(1, row));
}

/// Describes a RoleBinding or ClusterRoleBinding.
pub fn binding(page: &mut Page, b: &Value) {
    page.field(0, "Name", text(&b["metadata"]["name"]));
    page.labels("Labels", &b["metadata"]["labels"]);
    page.annotations("Annotations", &b["metadata"]["annotations"]);
    page.line(0, "Role:");
    page.field(1, "Kind", text(&b["roleRef"]["kind"]));
    page.field(1, "Name", text(&b["roleRef"]["name"]));
    page.line(0, "Subjects:");
    page.line(1, "Kind\tName\tNamespace");
    page.line(1, "----\t----\t---------");
    for s in list(&b["subjects"]) {
        page.line(
            1,
            format!("{}\t{}\t{}", text(&s["kind"]), text(&s["name"]), text(&s["namespace"])),
        );
    }
}

/// Services by name, each with its EndpointSlices or the error from fetching it.
pub type Services = BTreeMap<String, Result<(Value, Vec<Value>), String>>;

/// The names of an Ingress's backend Services.
pub fn services_of(i: &Value) -> BTreeSet<String> {
    let rules = list(&i["spec"]["rules"]).iter().flat_map(|r| list(&r["http"]["paths"]));
    let backends = rules.map(|p| &p["backend"]).chain([&i["spec"]["defaultBackend"]]);
    let names = backends.map(|b| text(&b["service"]["name"]).to_owned());
    names.filter(|name| !name.is_empty()).collect()
}

/// Describes an Ingress and the endpoints of its backend Services.
pub fn ingress(page: &mut Page, i: &Value, services: &Services, events: Option<&[Value]>) {
    let backend = |b: &Value| backend(b, services);
    let metadata = &i["metadata"];
    let spec = &i["spec"];
    page.field(0, "Name", text(&metadata["name"]));
    page.labels("Labels", &metadata["labels"]);
    page.field(0, "Namespace", text(&metadata["namespace"]));
    let addresses: Vec<&str> = list(&i["status"]["loadBalancer"]["ingress"])
        .iter()
        .map(|a| if text(&a["ip"]).is_empty() { text(&a["hostname"]) } else { text(&a["ip"]) })
        .collect();
    page.field(0, "Address", addresses.join(","));
    page.field(0, "Ingress Class", or_none(text(&spec["ingressClassName"])));
    let default = if spec["defaultBackend"].is_object() {
        backend(&spec["defaultBackend"])
    } else {
        "<default>".into()
    };
    page.field(0, "Default backend", default);
    let tls = list(&spec["tls"]);
    if !tls.is_empty() {
        page.line(0, "TLS:");
        for t in tls {
            let hosts: Vec<&str> = list(&t["hosts"]).iter().map(text).collect();
            match text(&t["secretName"]) {
                "" => page.line(1, format!("SNI routes {}", hosts.join(","))),
                secret => page.line(1, format!("{secret} terminates {}", hosts.join(","))),
            }
        }
    }
    page.line(0, "Rules:");
    page.line(1, "Host\tPath\tBackends");
    page.line(1, "----\t----\t--------");
    for rule in list(&spec["rules"]).iter().filter(|r| r["http"].is_object()) {
        let host = if text(&rule["host"]).is_empty() { "*" } else { text(&rule["host"]) };
        page.line(1, format!("{host}\t"));
        for path in list(&rule["http"]["paths"]) {
            page.line(1, format!("\t{} \t{}", text(&path["path"]), backend(&path["backend"])));
        }
    }
    if list(&spec["rules"]).is_empty() {
        page.line(1, format!("*\t*\t{}", backend(&spec["defaultBackend"])));
    }
    page.annotations("Annotations", &metadata["annotations"]);
    page.events(events);
}

fn backend(b: &Value, services: &Services) -> String {
    if b["resource"].is_object() {
        let r = &b["resource"];
        return format!(
            "APIGroup: {}, Kind: {}, Name: {}",
            text(&r["apiGroup"]),
            text(&r["kind"]),
            text(&r["name"])
        );
    }
    let s = &b["service"];
    let port = if text(&s["port"]["name"]).is_empty() {
        number(&s["port"]["number"]).to_string()
    } else {
        text(&s["port"]["name"]).to_owned()
    };
    let name = text(&s["name"]);
    let endpoints = match services.get(name) {
        Some(Ok((service, slices))) => {
            let ports = list(&service["spec"]["ports"]).iter();
            let is_backend_port =
                |p: &&Value| plain(&p["port"]) == port || text(&p["name"]) == port;
            let port_name =
                ports.filter(is_backend_port).map(|p| text(&p["name"])).next().unwrap_or("");
            super::simple::endpoints(port_name, slices)
        }
        Some(Err(why)) => format!("<error: {why}>"),
        None => String::new(),
    };
    format!("{name}:{port} ({endpoints})")
}

/// Describes a PriorityClass.
pub fn priority_class(page: &mut Page, c: &Value, events: Option<&[Value]>) {
    page.field(0, "Name", text(&c["metadata"]["name"]));
    page.field(0, "Value", number(&c["value"]).to_string());
    page.field(0, "GlobalDefault", (c["globalDefault"] == true).to_string());
    page.field(0, "PreemptionPolicy", text(&c["preemptionPolicy"]));
    page.field(0, "Description", text(&c["description"]));
    page.annotations("Annotations", &c["metadata"]["annotations"]);
    page.events(events);
}

/// Describes an IngressClass.
pub fn ingress_class(page: &mut Page, c: &Value, events: Option<&[Value]>) {
    page.header(c, false);
    page.field(0, "Controller", text(&c["spec"]["controller"]));
    let parameters = &c["spec"]["parameters"];
    if parameters.is_object() {
        page.line(0, "Parameters:");
        for (title, field) in [
            ("APIGroup", "apiGroup"),
            ("Kind", "kind"),
            ("Namespace", "namespace"),
            ("Name", "name"),
        ] {
            if !text(&parameters[field]).is_empty() {
                page.field(1, title, text(&parameters[field]));
            }
        }
    }
    page.events(events);
}

/// Describes a NetworkPolicy.
pub fn network_policy(page: &mut Page, p: &Value) {
    let metadata = &p["metadata"];
    let spec = &p["spec"];
    page.field(0, "Name", text(&metadata["name"]));
    page.field(0, "Namespace", text(&metadata["namespace"]));
    page.field(0, "Created on", created(&metadata["creationTimestamp"]));
    page.labels("Labels", &metadata["labels"]);
    page.annotations("Annotations", &metadata["annotations"]);
    page.line(0, "Spec:");
    let everything = spec["podSelector"].as_object().is_none_or(serde_json::Map::is_empty);
    let selector = if everything {
        "<none> (Allowing the specific traffic to all pods in this namespace)".to_owned()
    } else {
        selector_text(&spec["podSelector"])
    };
    page.line(1, format!("PodSelector:     {selector}"));
    let types: Vec<&str> = list(&spec["policyTypes"]).iter().map(text).collect();
    for (direction, title, field, peers) in
        [("ingress", "Ingress", "ingress", "from"), ("egress", "Egress", "egress", "to")]
    {
        if types.contains(&title) {
            page.line(1, format!("Allowing {direction} traffic:"));
            traffic(page, direction, list(&spec[field]), peers);
        } else {
            page.line(1, format!("Not affecting {direction} traffic"))
        }
    }
    page.line(1, format!("Policy Types: {}", types.join(", ")));
}

fn created(time: &Value) -> String {
    let parsed = time.as_str().and_then(|t| t.parse::<jiff::Timestamp>().ok());
    match parsed {
        Some(t) => {
            t.to_zoned(jiff::tz::TimeZone::system()).strftime("%Y-%m-%d %H:%M:%S %z %Z").to_string()
        }
        None => date(time),
    }
}

fn traffic(page: &mut Page, direction: &str, rules: &[Value], peers: &str) {
    if rules.is_empty() {
        let what = if direction == "ingress" {
            "Selected pods are isolated for ingress connectivity"
        } else {
            "Selected pods are isolated for egress connectivity"
        };
        return page.line(2, format!("<none> ({what})"));
    }
    let title = if direction == "ingress" { "From" } else { "To" };
    for (i, rule) in rules.iter().enumerate() {
        let ports = list(&rule["ports"]);
        if ports.is_empty() {
            page.line(2, "To Port: <any> (traffic allowed to all ports)");
        }
        for port in ports {
            let protocol =
                if text(&port["protocol"]).is_empty() { "TCP" } else { text(&port["protocol"]) };
            let last = match &port["endPort"] {
                Value::Null => String::new(),
                last => format!("-{last}"),
            };
            page.line(2, format!("To Port: {}{last}/{protocol}", plain(&port["port"])));
        }
        let all = list(&rule[peers]);
        if all.is_empty() {
            let note = if direction == "ingress" {
                "traffic not restricted by source"
            } else {
                "traffic not restricted by destination"
            };
            page.line(2, format!("{title}: <any> ({note})"));
        }
        for peer in all {
            page.line(2, format!("{title}:"));
            if peer["ipBlock"].is_object() {
                page.line(3, "IPBlock:");
                page.line(4, format!("CIDR: {}", text(&peer["ipBlock"]["cidr"])));
                let except: Vec<&str> = list(&peer["ipBlock"]["except"]).iter().map(text).collect();
                page.line(4, format!("Except: {}", except.join(", ")));
            }
            for (name, field) in
                [("NamespaceSelector", "namespaceSelector"), ("PodSelector", "podSelector")]
            {
                if peer[field].is_object() {
                    page.line(3, format!("{name}: {}", selector_text(&peer[field])));
                }
            }
        }
        if i + 1 < rules.len() {
            page.line(2, "----------");
        }
    }
}
