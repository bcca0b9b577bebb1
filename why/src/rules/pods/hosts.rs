//! Finds the host names that a pod uses and that do not resolve.

use super::case::{Case, Container};
use super::logs::pattern;
use super::references::suggestion;
use crate::cluster::Cluster;
use crate::finding::{Finding, Log};
use crate::object::shown;
use crate::remedy::Remedy;
use regex::Regex;
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{is_ready, list, name, namespace, text};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Further host names of a container are not checked.
const MAX_HOSTS: usize = 32;

/// A text of a container's configuration.
struct Setting<'a> {
    /// The name of the variable, or `""` for an argument.
    variable: &'a str,
    value: &'a str,
    /// The ConfigMap and key that hold the value.
    source: Option<(&'a Value, &'a str)>,
}

/// Reports each unknown Service in the environment, the arguments or the log of a pod's containers.
pub fn unknown(case: &Case) -> Vec<Finding> {
    let spec = &case.pod["spec"];
    let uses_cluster_dns = match text(&spec["dnsPolicy"]) {
        "ClusterFirstWithHostNet" => true,
        "Default" | "None" => false,
        _ => spec["hostNetwork"] != true,
    };
    // A Compose network and search domains resolve names that are no Services, so only a failed lookup counts.
    let has_other_names = !uses_cluster_dns
        || !case.pod["metadata"]["annotations"][rkube_api::extensions::docker::NETWORKS].is_null()
        || !list(&spec["dnsConfig"]["searches"]).is_empty();
    let mut findings = Vec::new();
    for container in Container::all(case.pod).filter(|c| has_run(*c)) {
        let settings = settings(case, container);
        let mut hosts = BTreeMap::new();
        for setting in &settings {
            for host in hosts_in(setting).into_iter().filter(|host| !is_local(case, host)) {
                hosts.entry(host).or_insert(Some(setting));
            }
        }
        hosts =
            hosts.into_iter().take(MAX_HOSTS).filter(|(host, _)| is_absent(case, host)).collect();
        let is_suspect = !hosts.is_empty() || !container.is_ready() || !case.cluster.is_survey();
        let log = is_suspect.then(|| log(case, container)).flatten().unwrap_or_default();
        let failed = unresolved(log);
        let excerpt = |line: &str| Log {
            pod: name(case.pod).into(),
            container: container.name().into(),
            lines: vec![line.into()],
        };
        for (host, line) in &failed {
            let finding = docker_host(case, container, host).or_else(|| {
                (!uses_cluster_dns).then(|| without_cluster_dns(case, container, host))?
            });
            findings.extend(finding.map(|finding| {
                finding
                    .secret_part(case.workload.object, host)
                    .log(excerpt(line))
                    .warning_if(container.is_ready() && container.restarts() == 0)
            }));
        }
        for host in failed.keys().filter(|host| is_absent(case, host)) {
            let setting = settings.iter().find(|s| word(host).is_some_and(|w| w.is_match(s.value)));
            hosts.entry(host).or_insert(setting);
        }
        for (host, setting) in hosts {
            let line = failed.get(host).map(|line| excerpt(line));
            if line.is_some() || !has_other_names {
                findings.extend(finding(case, container, host, setting, line));
            }
        }
    }
    findings
}

/// Reports a failed lookup of an existing Service by a pod that does not ask the cluster's DNS.
fn without_cluster_dns(case: &Case, container: Container, host: &str) -> Option<Finding> {
    let (service, within) = service_of(host, case.namespace())?;
    let spec = &case.pod["spec"];
    case.cluster.quietly(|| case.cluster.get(kinds::SERVICE, within, service)).found()?;
    let (reason, policy) = match (text(&spec["dnsPolicy"]), spec["hostNetwork"] == true) {
        ("None", _) if !list(&spec["dnsConfig"]["searches"]).is_empty() => return None,
        (_, true) => ("hostNetwork".into(), "ClusterFirstWithHostNet"),
        (policy, false) => (format!("dnsPolicy {policy}"), "ClusterFirst"),
    };
    let cause = format!(
        "{container} cannot resolve the Service {host}, because with {reason} it does not use cluster DNS"
    );
    let remedy = case
        .workload
        .patch_spec(format!("set dnsPolicy to {policy}"), json!({"dnsPolicy": policy}));
    Some(Finding::error("ClusterDnsNotUsed", &case.workload, cause).quoting(host).remedy(remedy))
}

/// Reports a failed lookup of Docker's name for the machine.
fn docker_host(case: &Case, container: Container, host: &str) -> Option<Finding> {
    (host == "host.docker.internal").then(|| {
        let cause = format!("{container} uses the host {host}, which only Docker defines");
        let action = format!(
            "give the pod the annotation {}: '[\"{host}\"]'",
            rkube_api::extensions::docker::HOST_GATEWAY
        );
        Finding::error("UnknownHost", &case.workload, cause).remedy(case.workload.edit(action))
    })
}

/// Whether the log of one of the pod's containers shows a failed lookup.
pub fn has_failed_lookup(case: &Case) -> bool {
    let failing = Container::all(case.pod).filter(|c| has_run(*c) && !c.is_ready());
    failing.filter_map(|container| log(case, container)).any(|log| !unresolved(log).is_empty())
}

fn has_run(container: Container) -> bool {
    (container.is_running() || !container.last_exit().is_null())
        && !(container.is_init && container.has_succeeded())
}

fn log<'a>(case: &Case<'_, 'a>, container: Container<'a>) -> Option<&'a str> {
    let is_stable = container.is_running()
        && (container.restarts() == 0 || super::crash::is_serving(case, container));
    // The log of a ready container is a bonus, so the report does not mention a missing permission.
    if is_stable { case.cluster.quietly(|| container.log(case)) } else { container.exit_log(case) }
}

fn settings<'a>(case: &Case<'_, 'a>, container: Container<'a>) -> Vec<Setting<'a>> {
    let config_map = |reference: &Value| {
        let name = reference["name"].as_str()?;
        case.cluster.quietly(|| case.cluster.get(kinds::CONFIG_MAP, case.namespace(), name)).found()
    };
    let mut settings = Vec::new();
    for entry in list(&container.spec["env"]) {
        let variable = text(&entry["name"]);
        let reference = &entry["valueFrom"]["configMapKeyRef"];
        let source = config_map(reference).map(|map| (map, text(&reference["key"])));
        let value = text(source.map_or(&entry["value"], |(map, key)| &map["data"][key]));
        settings.push(Setting { variable, value, source });
    }
    for map in
        list(&container.spec["envFrom"]).iter().filter_map(|from| config_map(&from["configMapRef"]))
    {
        for (key, value) in map["data"].as_object().into_iter().flatten() {
            if !settings.iter().any(|setting| setting.variable == key) {
                settings.push(Setting {
                    variable: key,
                    value: text(value),
                    source: Some((map, key)),
                });
            }
        }
    }
    let arguments = list(&container.spec["command"]).iter().chain(list(&container.spec["args"]));
    settings.extend(arguments.map(|value| Setting {
        variable: "",
        value: text(value),
        source: None,
    }));
    settings
}

/// The host names in a setting: in URLs, before a port, after a network command, or as the value of a variable whose
/// name says so.
fn hosts_in<'a>(setting: &Setting<'a>) -> Vec<&'a str> {
    let Setting { variable, value, .. } = *setting;
    let mut patterns = Vec::new();
    if value.contains("://") {
        patterns.push(pattern!(r#"://(?:[^/@\s]*@)?([a-z][a-z0-9.-]*)(?:[:/?,;'"\s]|$)"#));
    }
    let words =
        ["HOST", "ADDR", "SERVER", "ENDPOINT", "SERVICE", "BROKER", "UPSTREAM", "BACKEND", "URL"];
    let upper = variable.to_uppercase();
    if upper.ends_with("HOST") || upper.ends_with("HOSTNAME") {
        patterns.push(pattern!(r"^([a-z][a-z0-9.-]*)(?::[0-9]+)?$"));
    } else if words.iter().any(|word| upper.contains(word)) || value.contains(".svc") {
        patterns.push(pattern!(r"(?:^|[,=\s])([a-z][a-z0-9.-]*):[0-9]{2,5}\b"));
    } else if variable.is_empty() && value.contains([' ', '=']) {
        patterns.push(pattern!(r"(?:\b(?:nslookup|ping|nc)(?: -\w+(?: [0-9]+)?)* |--host[= ])([a-z][a-z0-9.-]*)(?:[;\s]|$)"));
    }
    let found = patterns.into_iter().flat_map(|pattern| pattern.captures_iter(value));
    found.filter_map(|found| Some(found.get(1)?.as_str())).collect()
}

/// The names that a log reports as unresolved, each with its last line.
fn unresolved(log: &str) -> BTreeMap<&str, &str> {
    let failure = |line| {
        let found = pattern!(concat!(
            r#"(?:bad address|dial \w+: lookup|translate host name|resolve host:?|ENOTFOUND|EAI_AGAIN|UnknownHostException:"#,
            r#"|host not found in upstream|can't resolve|server can't find|Failed to resolve|server host|getaddrinfo for)"#,
            r#" \\?['"]?([a-z][a-z0-9.-]*[a-z0-9])"#
        ));
        let host = found.captures(line)?.get(1)?;
        // The application has taken a whole URL for a host.
        (!line[host.end()..].starts_with("://")).then_some((host.as_str(), line))
    };
    // A resolver reports each search domain that it tries, even if a later one succeeds.
    log.lines()
        .filter_map(failure)
        .filter(|(host, line)| !(line.contains("server can't find") && host.contains('.')))
        .collect()
}

fn is_local(case: &Case, host: &str) -> bool {
    let spec = &case.pod["spec"];
    let mut aliases = list(&spec["hostAliases"]).iter().flat_map(|alias| list(&alias["hostnames"]));
    host == name(case.pod) || spec["hostname"] == host || aliases.any(|alias| alias == host)
}

/// The Service and namespace that a host name stands for. `None` for a name outside the cluster.
fn service_of<'h>(host: &'h str, home: &'h str) -> Option<(&'h str, &'h str)> {
    match Vec::from_iter(host.split('.'))[..] {
        ["localhost"] => None,
        [service] => Some((service, home)),
        [service, within] if within == home => Some((service, home)),
        // The namespace is missing, so the name never resolves.
        [service, "svc", "cluster", "local"] => Some((service, "")),
        [service, within, "svc", ..] | [_, service, within, "svc", ..] => Some((service, within)),
        _ => None,
    }
}

fn is_absent(case: &Case, host: &str) -> bool {
    let cluster = case.cluster;
    service_of(host, case.namespace()).is_some_and(|(service, within)| {
        within.is_empty()
            || cluster.quietly(|| cluster.get(kinds::SERVICE, within, service)).is_absent()
    })
}

/// Matches a host name that is not part of a longer one, nor the scheme, user or path of a URL.
fn word(host: &str) -> Option<Regex> {
    Regex::new(&format!(r"(^|://|[^\w./-]){}($|:[0-9]|[^\w.:@-])", regex::escape(host))).ok()
}

fn finding(
    case: &Case,
    container: Container,
    host: &str,
    setting: Option<&Setting>,
    line: Option<Log>,
) -> Option<Finding> {
    let cluster = case.cluster;
    let workload = &case.workload;
    let (service, within) = service_of(host, case.namespace())?;
    let is_confirmed = line.is_some();
    let mut better = (!within.is_empty()).then(|| similar(case, host, service, within)).flatten();
    let mut unexposed = None;
    if better.is_none() && (is_confirmed || host.contains(".svc")) {
        // A Service of another namespace is not meant if this one has a workload of that name.
        unexposed = workload_named(cluster, within, service);
        if unexposed.is_none() {
            better = in_any_namespace(case, service);
        }
    }
    // Many settings are never used, so an unconfirmed name counts only if it is clearly meant to be a Service.
    if !is_confirmed && better.is_none() && !host.contains(".svc") {
        return None;
    }
    let replace = better.as_deref().zip(word(host)).and_then(|(better, word)| {
        let action = format!("use {better}");
        let replacement = format!("${{1}}{better}${{2}}");
        if let Some(Setting { value, source: Some((map, key)), .. }) = setting {
            let patch = json!({"data": {*key: word.replace_all(value, &replacement)}});
            let remedy = Remedy::new(format!("{action}, and restart the pods")).patch(*map, &patch);
            return Some(workload.restart(remedy));
        }
        workload.rewrite(action, |spec| rewrite(spec, container.name(), &word, &replacement))
    });
    let place = setting.map(|setting| match (setting.source, setting.variable) {
        (Some((map, key)), _) => format!("the name is in key {key} of {}", shown(map)),
        (None, "") => "the name is in the container's arguments".into(),
        (None, variable) => format!("the name is in variable {variable}"),
    });
    let otherwise = || match &better {
        Some(better) => Remedy::new(format!("use {better} in the application's configuration")),
        None if unexposed == Some(kinds::DEPLOYMENT) => Remedy::new("create the Service").run(
            within,
            "expose deployment/{} --port=PORT",
            &[service],
        ),
        None => Remedy::new("create the Service, or correct the name").run(
            within,
            "expose deployment/NAME --name={} --port=PORT",
            &[service],
        ),
    };
    let fault = match within {
        "" => "that name lacks the namespace".into(),
        _ => format!("namespace {within} has no Service {service}"),
    };
    let cause =
        format!("{container} uses the host {host}, but {fault}{}", suggestion(better.as_deref()));
    // What looks like a host may be a piece of a password, and the suggestion resembles it.
    let finding = Finding::error("UnknownHost", workload, cause)
        .secret_part(workload.object, host)
        .quoting(host)
        .quoting(service)
        .quoting(if within == case.namespace() { "" } else { within })
        .quoting(better.as_deref().unwrap_or_default())
        .all_evidence(place)
        .log(line);
    let is_mild = !is_confirmed || is_ready(case.pod) && better.is_none();
    Some(finding.remedy(replace.unwrap_or_else(otherwise)).warning_if(is_mild))
}

/// The host name that was probably meant: that of a StatefulSet's pod, or of a Service with a similar name.
fn similar(case: &Case, host: &str, service: &str, within: &str) -> Option<String> {
    let cluster = case.cluster;
    let has_ordinal = pattern!("-[0-9]+$").is_match(service);
    let pod =
        has_ordinal.then(|| cluster.quietly(|| cluster.get(kinds::POD, within, service)).found());
    let meant = match pod.flatten().and_then(|pod| pod["spec"]["subdomain"].as_str()) {
        // The Service's name alone would reach any replica.
        Some(subdomain) => format!("{service}.{subdomain}"),
        None => cluster.quietly(|| cluster.nearest(kinds::SERVICE, within, service))?.into(),
    };
    Some(host.replacen(service, &meant, 1))
}

/// The kind of the workload that has a name.
fn workload_named(cluster: &Cluster, within: &str, wanted: &str) -> Option<Kind> {
    let exists =
        |kind: &Kind| cluster.quietly(|| cluster.get(*kind, within, wanted)).found().is_some();
    if within.is_empty() {
        None
    } else {
        [kinds::DEPLOYMENT, kinds::STATEFUL_SET].into_iter().find(exists)
    }
}

/// The full host name of a Service with this name, preferably of the pod's namespace.
fn in_any_namespace(case: &Case, service: &str) -> Option<String> {
    let cluster = case.cluster;
    if cluster.is_loading() {
        return None;
    }
    let found = cluster
        .quietly(|| cluster.list_where(kinds::SERVICE, "", &format!("metadata.name={service}")))?;
    let nearest = found.iter().min_by_key(|other| namespace(other) != case.namespace())?;
    Some(format!("{service}.{}.svc", namespace(nearest)))
}

/// Replaces a host name in the arguments and variables of a container.
fn rewrite(spec: &mut Value, container: &str, word: &Regex, replacement: &str) {
    let lists = spec
        .as_object_mut()
        .into_iter()
        .flatten()
        .filter(|(field, _)| field.ends_with("ontainers"));
    let containers = lists.filter_map(|(_, list)| list.as_array_mut()).flatten();
    let fields = containers
        .filter(|spec| spec["name"] == container)
        .filter_map(Value::as_object_mut)
        .flatten();
    for (field, items) in
        fields.filter(|(field, _)| matches!(field.as_str(), "command" | "args" | "env"))
    {
        for item in items.as_array_mut().into_iter().flatten() {
            let value = if field == "env" { item.get_mut("value") } else { Some(item) };
            if let Some(Value::String(value)) = value {
                *value = word.replace_all(value, replacement).into_owned();
            }
        }
    }
}
