//! The checks of the Pod Security Standards, with upstream's order and messages. Pure.
//!
//! Policies and checks are versioned by Kubernetes release (1.N), so a namespace that pins a version is not affected
//! when a later release adds checks. The annotations of [`crate::extensions::docker`] count like the fields that they stand for.

use crate::extensions::docker::{Account, CONTAINER_OPTIONS, ContainerOptions};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;

/// The label of a namespace with the level that its pods must meet.
pub const ENFORCE: &str = "pod-security.kubernetes.io/enforce";
/// A label of a namespace: with `"true"`, its pods may have [ports on localhost](without_loopback_ports) at any level.
pub const LOOPBACK_PORTS: &str = "rkube.dev/loopback-ports";
/// The default ports of the API, of Raft and of the agent. A pod could take one while its process restarts.
const RESERVED_PORTS: [i64; 3] = [6443, 2380, 10250];

/// Workload resources, each with the JSON pointer of its pod template.
pub const POD_TEMPLATE_PATHS: [(&str, &str); 8] = [
    ("daemonsets", "/spec/template"),
    ("deployments", "/spec/template"),
    ("jobs", "/spec/template"),
    ("podtemplates", "/template"),
    ("replicasets", "/spec/template"),
    ("replicationcontrollers", "/spec/template"),
    ("statefulsets", "/spec/template"),
    ("cronjobs", "/spec/jobTemplate/spec/template"),
];

/// Whether a value of [`ENFORCE`] keeps the users of a namespace from its nodes. An invalid one counts as `restricted`.
pub fn confines(level: Option<&str>) -> bool {
    level.is_some_and(|word| Level::parse(word) != Some(Level::Privileged))
}

/// A pod without its host ports on localhost. A node listens on those, so they take no traffic from another process.
pub fn without_loopback_ports(pod: &Value) -> Value {
    let is_harmless = |port: &Value| {
        let is_reserved = RESERVED_PORTS.iter().any(|reserved| port["hostPort"] == *reserved);
        matches!(port["hostIP"].as_str(), Some("127.0.0.1" | "::1")) && !is_reserved
    };
    let mut pod = pod.clone();
    for list in ["/spec/containers", "/spec/initContainers"] {
        for container in pod.pointer_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some(Value::Array(ports)) = container.get_mut("ports") {
                ports.retain(|port| !is_harmless(port));
            }
        }
    }
    pod
}

/// Joins violations as in `host namespaces (hostNetwork=true), …`.
pub fn describe(violations: &[Violation]) -> String {
    Vec::from_iter(violations.iter().map(|(what, how)| format!("{what} ({how})"))).join(", ")
}

/// A Pod Security Standards level, from least to most restrictive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Unrestricted.
    Privileged,
    /// Prevents known privilege escalations.
    Baseline,
    /// Enforces pod hardening best practices.
    Restricted,
}

impl Level {
    /// Parses a label value.
    pub fn parse(word: &str) -> Option<Self> {
        match word {
            "privileged" => Some(Level::Privileged),
            "baseline" => Some(Level::Baseline),
            "restricted" => Some(Level::Restricted),
            _ => None,
        }
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Level::Privileged => "privileged",
            Level::Baseline => "baseline",
            Level::Restricted => "restricted",
        })
    }
}

/// A short reason and its details.
pub type Violation = (&'static str, String);

/// The minor version of a policy: the N of `v1.N`.
pub type Minor = u32;
/// The policy version `latest`, which compares as newer than any other.
pub const LATEST: Minor = Minor::MAX;

/// A check of a pod and its containers at a given policy version.
type Check = fn(&Value, &[&Value], Minor) -> Option<Violation>;

/// The baseline checks, each with the first version that has it and the first version in which a restricted check
/// replaces it.
const BASELINE: [(Minor, Minor, Check); 14] = [
    (0, LATEST, app_armor),
    (0, 22, |_, all, _| {
        capabilities(all, &DEFAULT_CAPABILITIES).map(|how| ("non-default capabilities", how))
    }),
    (0, LATEST, host_namespaces),
    (0, 0, host_paths),
    (0, LATEST, host_ports),
    (34, LATEST, probed_hosts),
    (0, LATEST, privileged),
    (0, 35, |pod, all, minor| {
        if minor >= 35 && pod["spec"]["hostUsers"] == false {
            None
        } else {
            proc_mount(pod, all, minor)
        }
    }),
    (0, LATEST, se_linux),
    (0, 19, baseline_seccomp),
    (0, LATEST, sysctls),
    (0, LATEST, host_process),
    (0, LATEST, devices),
    (0, LATEST, ulimits),
];
/// The restricted checks, each with the first version that has it.
const RESTRICTED: [(Minor, Check); 8] = [
    (8, privilege_escalation),
    (22, restricted_capabilities),
    (35, proc_mount),
    (0, restricted_volumes),
    (0, run_as_non_root),
    (23, run_as_user),
    (19, restricted_seccomp),
    (0, root_user),
];

const DEFAULT_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
/// The safe sysctls, each with the first version that allows it.
const SAFE_SYSCTLS: [(Minor, &str); 12] = [
    (0, "kernel.shm_rmid_forced"),
    (0, "net.ipv4.ip_local_port_range"),
    (0, "net.ipv4.ip_unprivileged_port_start"),
    (0, "net.ipv4.ping_group_range"),
    (0, "net.ipv4.tcp_syncookies"),
    (27, "net.ipv4.ip_local_reserved_ports"),
    (29, "net.ipv4.tcp_fin_timeout"),
    (29, "net.ipv4.tcp_keepalive_intvl"),
    (29, "net.ipv4.tcp_keepalive_probes"),
    (29, "net.ipv4.tcp_keepalive_time"),
    (32, "net.ipv4.tcp_rmem"),
    (32, "net.ipv4.tcp_wmem"),
];
const SE_LINUX_TYPES: [(Minor, &str); 5] = [
    (0, ""),
    (0, "container_t"),
    (0, "container_init_t"),
    (0, "container_kvm_t"),
    (31, "container_engine_t"),
];
/// From this version on, Windows pods are exempt from Linux-only checks.
const WINDOWS_EXEMPT_SINCE: Minor = 25;
/// The deprecated annotation that sets a pod's seccomp profile.
pub const SECCOMP_POD_ANNOTATION: &str = "seccomp.security.alpha.kubernetes.io/pod";
/// The prefix of the same annotation for a container; the container name follows.
pub const SECCOMP_CONTAINER_ANNOTATION_PREFIX: &str =
    "container.seccomp.security.alpha.kubernetes.io/";
const ALLOWED_VOLUME_TYPES: [&str; 8] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

/// The violations of a level, at a given version, by a pod or pod template.
pub fn violations(level: Level, minor: Minor, pod: &Value) -> Vec<Violation> {
    let fields = ["containers", "initContainers", "ephemeralContainers"];
    let list = |field: &&str| pod["spec"][*field].as_array().into_iter().flatten();
    let all: Vec<&Value> = fields.iter().flat_map(list).collect();
    let restricted = level == Level::Restricted;
    let baseline = BASELINE.iter().filter(|(since, replaced, _)| {
        level >= Level::Baseline && minor >= *since && !(restricted && minor >= *replaced)
    });
    let more = RESTRICTED.iter().filter(|(since, _)| restricted && minor >= *since);
    let checks = baseline.map(|(.., check)| check).chain(more.map(|(_, check)| check));
    checks.filter_map(|check| check(pod, &all, minor)).collect()
}

fn allows(list: &[(Minor, &str)], word: &str, minor: Minor) -> bool {
    list.iter().any(|(since, known)| *known == word && minor >= *since)
}

fn name(container: &Value) -> &str {
    container["name"].as_str().unwrap_or("")
}

/// Formats container names as `container "a"` or `containers "a", "b"`.
fn containers(names: &[&str]) -> String {
    plural("container", names)
}

fn plural(word: &str, names: &[&str]) -> String {
    let s = if names.len() == 1 { "" } else { "s" };
    format!("{word}{s} {}", quoted(names))
}

fn quoted(words: &[&str]) -> String {
    words.iter().map(|w| format!("{w:?}")).collect::<Vec<_>>().join(", ")
}

fn names_where<'a>(all: &[&'a Value], bad: impl Fn(&Value) -> bool) -> Vec<&'a str> {
    all.iter().filter(|c| bad(c)).map(|c| name(c)).collect()
}

fn context(of: &Value) -> &Value {
    &of["securityContext"]
}

fn spec_context(pod: &Value) -> &Value {
    &pod["spec"]["securityContext"]
}

fn is_windows(pod: &Value, minor: Minor) -> bool {
    minor >= WINDOWS_EXEMPT_SINCE && pod["spec"]["os"]["name"] == "windows"
}

fn unique(mut words: Vec<&str>) -> Vec<&str> {
    words.sort_unstable();
    words.dedup();
    words
}

/// Formats the violators of a check as `pod`, `container "a"`, or both.
fn offenders(pod: bool, names: &[&str]) -> Option<String> {
    match (pod, names) {
        (false, []) => None,
        (true, []) => Some("pod".into()),
        (false, names) => Some(containers(names)),
        (true, names) => Some(format!("pod and {}", containers(names))),
    }
}

fn app_armor(pod: &Value, all: &[&Value], _: Minor) -> Option<Violation> {
    let mut how = Vec::new();
    let unconfined = |of: &Value| context(of)["appArmorProfile"]["type"] == "Unconfined";
    let pod_level = unconfined(&pod["spec"]);
    if let Some(who) = offenders(pod_level, &names_where(all, unconfined)) {
        how.push(format!("{who} must not set AppArmor profile type to \"Unconfined\""));
    }
    let annotations = pod["metadata"]["annotations"].as_object().into_iter().flatten();
    let mut bad: Vec<String> = annotations
        .filter(|(key, _)| key.starts_with("container.apparmor.security.beta.kubernetes.io/"))
        .filter_map(|(key, value)| Some((key, value.as_str()?)))
        .filter(|(_, v)| !matches!(*v, "" | "runtime/default") && !v.starts_with("localhost/"))
        .map(|(key, value)| format!("{:?}", format!("{key}={value}")))
        .collect();
    bad.sort();
    if !bad.is_empty() {
        let s = if bad.len() == 1 { "" } else { "s" };
        how.push(format!("annotation{s} {}", bad.join(", ")));
    }
    let what = if how.len() + bad.len() > 2 {
        "forbidden AppArmor profiles"
    } else {
        "forbidden AppArmor profile"
    };
    (!how.is_empty()).then(|| (what, how.join("; ")))
}

/// Describes the added capabilities that are not in `allowed`.
fn capabilities(all: &[&Value], allowed: &[&str]) -> Option<String> {
    fn added(container: &Value) -> impl Iterator<Item = &str> {
        let list = context(container)["capabilities"]["add"].as_array();
        list.into_iter().flatten().filter_map(Value::as_str)
    }
    let bad = |c: &Value| added(c).any(|word| !allowed.contains(&word));
    let names = names_where(all, bad);
    if names.is_empty() {
        return None;
    }
    let words = all.iter().flat_map(|c| added(c)).filter(|word| !allowed.contains(word));
    let words = unique(words.collect());
    Some(format!(
        "{} must not include {} in securityContext.capabilities.add",
        containers(&names),
        quoted(&words)
    ))
}

fn host_namespaces(pod: &Value, _: &[&Value], _: Minor) -> Option<Violation> {
    let set: Vec<String> = ["hostNetwork", "hostPID", "hostIPC"]
        .iter()
        .filter(|field| pod["spec"][**field] == true)
        .map(|field| format!("{field}=true"))
        .collect();
    (!set.is_empty()).then(|| ("host namespaces", set.join(", ")))
}

fn volumes(pod: &Value) -> impl Iterator<Item = &Value> {
    pod["spec"]["volumes"].as_array().into_iter().flatten()
}

fn host_paths(pod: &Value, _: &[&Value], _: Minor) -> Option<Violation> {
    let names: Vec<&str> = volumes(pod).filter(|v| v["hostPath"].is_object()).map(name).collect();
    (!names.is_empty()).then(|| ("hostPath volumes", plural("volume", &names)))
}

fn host_ports(_: &Value, all: &[&Value], _: Minor) -> Option<Violation> {
    fn used(container: &Value) -> impl Iterator<Item = i64> + '_ {
        let ports = container["ports"].as_array().into_iter().flatten();
        ports.filter_map(|p| p["hostPort"].as_i64()).filter(|port| *port != 0)
    }
    let names = names_where(all, |c| used(c).next().is_some());
    let mut ports: Vec<i64> = all.iter().flat_map(|c| used(c)).collect();
    ports.sort_unstable();
    ports.dedup();
    let shown: Vec<String> = ports.iter().map(i64::to_string).collect();
    let verb = if names.len() == 1 { "uses" } else { "use" };
    let s = if shown.len() == 1 { "" } else { "s" };
    (!names.is_empty()).then(|| {
        ("hostPort", format!("{} {verb} hostPort{s} {}", containers(&names), shown.join(", ")))
    })
}

/// Forbids `host` in probes and lifecycle hooks, because the kubelet would connect there on the pod's behalf.
fn probed_hosts(_: &Value, all: &[&Value], _: Minor) -> Option<Violation> {
    fn hosts(container: &Value) -> impl Iterator<Item = &str> {
        let probes = ["livenessProbe", "readinessProbe", "startupProbe"].map(|p| &container[p]);
        let hooks = ["postStart", "preStop"].map(|hook| &container["lifecycle"][hook]);
        let handlers = probes.into_iter().chain(hooks);
        let hosts = handlers.flat_map(|h| [&h["httpGet"]["host"], &h["tcpSocket"]["host"]]);
        hosts.filter_map(Value::as_str).filter(|host| !host.is_empty())
    }
    let names = unique(names_where(all, |c| hosts(c).next().is_some()));
    let found = unique(all.iter().flat_map(|c| hosts(c)).collect());
    let verb = if names.len() == 1 { "uses" } else { "use" };
    (!names.is_empty()).then(|| {
        let what = "probe or lifecycle host";
        (what, format!("{} {verb} {}", containers(&names), plural(what, &found)))
    })
}

fn privileged(_: &Value, all: &[&Value], _: Minor) -> Option<Violation> {
    let names = names_where(all, |c| context(c)["privileged"] == true);
    let how = || format!("{} must not set securityContext.privileged=true", containers(&names));
    (!names.is_empty()).then(|| ("privileged", how()))
}

fn proc_mount(_: &Value, all: &[&Value], _: Minor) -> Option<Violation> {
    let mount = |c: &Value| context(c)["procMount"].as_str().map(str::to_owned);
    let bad = |c: &Value| mount(c).is_some_and(|m| m != "Default");
    let names = names_where(all, bad);
    let found: Vec<String> = all.iter().filter(|c| bad(c)).filter_map(|c| mount(c)).collect();
    let words = unique(found.iter().map(String::as_str).collect());
    (!names.is_empty()).then(|| {
        let how = format!(
            "{} must not set securityContext.procMount to {}",
            containers(&names),
            quoted(&words)
        );
        ("procMount", how)
    })
}

fn se_linux(pod: &Value, all: &[&Value], minor: Minor) -> Option<Violation> {
    let text = |of: &Value, key: &str| {
        context(of)["seLinuxOptions"][key].as_str().unwrap_or("").to_owned()
    };
    let bad_type = |of: &Value| !allows(&SE_LINUX_TYPES, &text(of, "type"), minor);
    let bad =
        |of: &Value| bad_type(of) || !text(of, "user").is_empty() || !text(of, "role").is_empty();
    let pod_level = bad(&pod["spec"]);
    let who = offenders(pod_level, &names_where(all, bad))?;
    let everyone = || std::iter::once(&pod["spec"]).chain(all.iter().copied());
    let found: Vec<String> =
        everyone().filter(|of| bad_type(of)).map(|of| text(of, "type")).collect();
    let words = unique(found.iter().map(String::as_str).collect());
    let mut how = Vec::new();
    if !words.is_empty() {
        how.push(plural("type", &words));
    }
    for key in ["user", "role"] {
        if everyone().any(|of| !text(of, key).is_empty()) {
            how.push(format!("{key} may not be set"));
        }
    }
    let how = how.join("; ");
    Some(("seLinuxOptions", format!("{who} set forbidden securityContext.seLinuxOptions: {how}")))
}

/// Before 1.19, the seccomp profile was set by annotations.
fn baseline_seccomp(pod: &Value, all: &[&Value], minor: Minor) -> Option<Violation> {
    if minor >= 19 {
        return unconfined(pod, all).map(|how| ("seccompProfile", how));
    }
    let good = |value: &str| {
        matches!(value, "runtime/default" | "docker/default") || value.starts_with("localhost/")
    };
    let of_container = |c: &&Value| format!("{SECCOMP_CONTAINER_ANNOTATION_PREFIX}{}", name(c));
    let keys =
        std::iter::once(SECCOMP_POD_ANNOTATION.to_owned()).chain(all.iter().map(of_container));
    let bad = keys.filter_map(|key| {
        let value = pod["metadata"]["annotations"][&key].as_str().filter(|value| !good(value))?;
        Some(format!("{key}={value:?}"))
    });
    let mut bad: Vec<String> = bad.collect();
    bad.sort();
    let s = if bad.len() == 1 { "" } else { "s" };
    let how = format!("forbidden annotation{s} {}", bad.join(", "));
    (!bad.is_empty()).then_some(("seccompProfile", how))
}

fn unconfined(pod: &Value, all: &[&Value]) -> Option<String> {
    let bad = |of: &Value| context(of)["seccompProfile"]["type"] == "Unconfined";
    let pod_level = bad(&pod["spec"]);
    let who = offenders(pod_level, &names_where(all, bad))?;
    Some(format!("{who} must not set securityContext.seccompProfile.type to \"Unconfined\""))
}

fn sysctls(pod: &Value, _: &[&Value], minor: Minor) -> Option<Violation> {
    let list = spec_context(pod)["sysctls"].as_array().into_iter().flatten();
    let names = list.map(name).filter(|n| !allows(&SAFE_SYSCTLS, n, minor));
    let names: Vec<&str> = names.collect();
    (!names.is_empty()).then(|| ("forbidden sysctls", names.join(", ")))
}

fn host_process(pod: &Value, all: &[&Value], _: Minor) -> Option<Violation> {
    let bad = |of: &Value| context(of)["windowsOptions"]["hostProcess"] == true;
    let pod_level = bad(&pod["spec"]);
    let who = offenders(pod_level, &names_where(all, bad))?;
    Some((
        "hostProcess",
        format!("{who} must not set securityContext.windowsOptions.hostProcess=true"),
    ))
}

fn privilege_escalation(pod: &Value, all: &[&Value], minor: Minor) -> Option<Violation> {
    let names = names_where(all, |c| context(c)["allowPrivilegeEscalation"] != Value::Bool(false));
    let how = || {
        format!("{} must set securityContext.allowPrivilegeEscalation=false", containers(&names))
    };
    (!names.is_empty() && !is_windows(pod, minor))
        .then(|| ("allowPrivilegeEscalation != false", how()))
}

fn restricted_capabilities(pod: &Value, all: &[&Value], minor: Minor) -> Option<Violation> {
    if is_windows(pod, minor) {
        return None;
    }
    let drops = |c: &Value| {
        let list = context(c)["capabilities"]["drop"].as_array();
        list.is_some_and(|l| l.iter().any(|word| word == "ALL"))
    };
    let names = names_where(all, |c| !drops(c));
    let mut how = Vec::new();
    if !names.is_empty() {
        let who = containers(&names);
        how.push(format!("{who} must set securityContext.capabilities.drop=[\"ALL\"]"));
    }
    how.extend(capabilities(all, &["NET_BIND_SERVICE"]));
    (!how.is_empty()).then(|| ("unrestricted capabilities", how.join("; ")))
}

fn restricted_volumes(pod: &Value, _: &[&Value], _: Minor) -> Option<Violation> {
    fn kind(volume: &Value) -> &str {
        let mut keys = volume.as_object().into_iter().flatten().map(|(key, _)| key.as_str());
        keys.find(|key| *key != "name").unwrap_or("unknown")
    }
    let bad: Vec<&Value> =
        volumes(pod).filter(|v| !ALLOWED_VOLUME_TYPES.contains(&kind(v))).collect();
    let names: Vec<&str> = bad.iter().map(|v| name(v)).collect();
    let kinds = unique(bad.iter().map(|v| kind(v)).collect());
    let verb = if names.len() == 1 { "uses" } else { "use" };
    (!bad.is_empty()).then(|| {
        let types = plural("restricted volume type", &kinds);
        ("restricted volume types", format!("{} {verb} {types}", plural("volume", &names)))
    })
}

fn run_as_non_root(pod: &Value, all: &[&Value], _: Minor) -> Option<Violation> {
    const FORBIDDEN_REASON: &str = "runAsNonRoot != true";
    let pod_level = &spec_context(pod)["runAsNonRoot"];
    let setting = |c: &Value| context(c)["runAsNonRoot"].clone();
    let wrong = names_where(all, |c| setting(c) == false);
    if !wrong.is_empty() {
        let who = containers(&wrong);
        return Some((
            FORBIDDEN_REASON,
            format!("{who} must not set securityContext.runAsNonRoot=false"),
        ));
    }
    let unset = names_where(all, |c| setting(c).is_null());
    if unset.is_empty() || *pod_level == true {
        return None;
    }
    if *pod_level == false {
        return Some((
            FORBIDDEN_REASON,
            "pod must not set securityContext.runAsNonRoot=false".into(),
        ));
    }
    let who = containers(&unset);
    Some((FORBIDDEN_REASON, format!("pod or {who} must set securityContext.runAsNonRoot=true")))
}

fn run_as_user(pod: &Value, all: &[&Value], _: Minor) -> Option<Violation> {
    let root = |of: &Value| context(of)["runAsUser"] == 0;
    let who = offenders(root(&pod["spec"]), &names_where(all, root))?;
    Some(("runAsUser=0", format!("{who} must not set runAsUser=0")))
}

fn restricted_seccomp(pod: &Value, all: &[&Value], minor: Minor) -> Option<Violation> {
    if is_windows(pod, minor) {
        return None;
    }
    let kind = |of: &Value| context(of)["seccompProfile"]["type"].clone();
    let good = |kind: &Value| kind == "RuntimeDefault" || kind == "Localhost";
    let wrong = names_where(all, |c| !kind(c).is_null() && !good(&kind(c)));
    if !wrong.is_empty() {
        return unconfined(pod, all).map(|how| ("seccompProfile", how));
    }
    let unset = names_where(all, |c| kind(c).is_null());
    let pod_level = kind(&pod["spec"]);
    if unset.is_empty() || good(&pod_level) {
        return None;
    }
    if !pod_level.is_null() {
        return unconfined(pod, all).map(|how| ("seccompProfile", how));
    }
    let who = containers(&unset);
    let how = "must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\"";
    Some(("seccompProfile", format!("pod or {who} {how}")))
}

/// Describes the containers whose options are `bad`. A malformed annotation is a violation too.
fn options_where(pod: &Value, what: &str, bad: fn(&ContainerOptions) -> bool) -> Option<String> {
    let text = pod["metadata"]["annotations"][CONTAINER_OPTIONS].as_str()?;
    let Ok(all) = serde_json::from_str::<BTreeMap<String, ContainerOptions>>(text) else {
        return Some(format!("annotation {CONTAINER_OPTIONS} is malformed"));
    };
    let names: Vec<&str> = all.iter().filter(|(_, o)| bad(o)).map(|(n, _)| n.as_str()).collect();
    let who = offenders(false, &names)?;
    Some(format!("{who} must not set {what} in annotation {CONTAINER_OPTIONS}"))
}

/// With fields alone, only a privileged container can open a device of the node.
fn devices(pod: &Value, _: &[&Value], _: Minor) -> Option<Violation> {
    let how = options_where(pod, "devices", |options| !options.devices.is_empty())?;
    Some(("host devices", how))
}

/// These limits guard the node's scheduler and memory.
fn ulimits(pod: &Value, _: &[&Value], _: Minor) -> Option<Violation> {
    const GUARDS: [&str; 5] = ["memlock", "msgqueue", "nice", "rtprio", "sigpending"];
    let text = pod["metadata"]["annotations"][CONTAINER_OPTIONS].as_str()?;
    // The check of devices reports a malformed annotation.
    serde_json::from_str::<BTreeMap<String, ContainerOptions>>(text).ok()?;
    let how = options_where(pod, &format!("the ulimits {}", GUARDS.join(", ")), |options| {
        GUARDS.iter().any(|name| options.ulimits.contains_key(*name))
    })?;
    Some(("ulimits", how))
}

/// Any other name of user 0 is rejected by the agent, because this level requires `runAsNonRoot`.
fn root_user(pod: &Value, _: &[&Value], _: Minor) -> Option<Violation> {
    let how = options_where(pod, "the user root", |options| {
        let user = options.user.as_deref().map(Account::parse_user);
        matches!(user, Some(Ok((Account::Id(0) | Account::Name("root"), _))))
    })?;
    Some(("user=root", how))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn describe(level: Level, pod: Value) -> String {
        describe_as_of(LATEST, level, pod)
    }

    fn describe_as_of(minor: Minor, level: Level, pod: Value) -> String {
        let found = violations(level, minor, &pod);
        found.iter().map(|(a, b)| format!("{a} ({b})")).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn plain_pod_passes_baseline_but_not_restricted() {
        let pod = json!({"spec": {"containers": [{"name": "nginx"}]}});
        assert_eq!(describe(Level::Baseline, pod.clone()), "");
        assert_eq!(
            describe(Level::Restricted, pod),
            "allowPrivilegeEscalation != false (container \"nginx\" must set securityContext.allowPrivilegeEscalation=false), unrestricted capabilities (container \"nginx\" must set securityContext.capabilities.drop=[\"ALL\"]), runAsNonRoot != true (pod or container \"nginx\" must set securityContext.runAsNonRoot=true), seccompProfile (pod or container \"nginx\" must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\")"
        );
    }

    #[test]
    fn hardened_pod_passes_restricted() {
        let pod = json!({"spec": {
            "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
            "volumes": [{"name": "v", "emptyDir": {}}],
            "containers": [{"name": "c", "securityContext": {"allowPrivilegeEscalation": false,
                "capabilities": {"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]}}}]}});
        assert_eq!(describe(Level::Restricted, pod), "");
    }

    #[test]
    fn baseline_rejects_host_access() {
        let pod = json!({"spec": {"hostNetwork": true, "hostPID": true,
            "volumes": [{"name": "v", "hostPath": {"path": "/"}}],
            "securityContext": {"sysctls": [{"name": "kernel.msgmax"}], "seLinuxOptions": {"user": "u"}},
            "containers": [
                {"name": "a", "ports": [{"hostPort": 80}], "securityContext": {"privileged": true}},
                {"name": "b", "securityContext": {"privileged": true, "procMount": "Unmasked",
                    "capabilities": {"add": ["NET_ADMIN"]}}}]}});
        assert_eq!(
            describe(Level::Baseline, pod.clone()),
            "non-default capabilities (container \"b\" must not include \"NET_ADMIN\" in securityContext.capabilities.add), host namespaces (hostNetwork=true, hostPID=true), hostPath volumes (volume \"v\"), hostPort (container \"a\" uses hostPort 80), privileged (containers \"a\", \"b\" must not set securityContext.privileged=true), procMount (container \"b\" must not set securityContext.procMount to \"Unmasked\"), seLinuxOptions (pod set forbidden securityContext.seLinuxOptions: user may not be set), forbidden sysctls (kernel.msgmax)"
        );
        assert!(describe(Level::Restricted, pod.clone()).contains(
            "restricted volume types (volume \"v\" uses restricted volume type \"hostPath\")"
        ));
        assert_eq!(describe(Level::Privileged, pod), "");
    }

    #[test]
    fn container_options_count_like_fields() {
        let reasons = |level, options: Value| {
            let annotations = json!({CONTAINER_OPTIONS: json!({"c": options}).to_string()});
            let pod = json!({"metadata": {"annotations": annotations}, "spec": {}});
            Vec::from_iter(violations(level, 0, &pod).into_iter().map(|(what, _)| what))
        };
        let device = json!({"hostPath": "/dev/sda", "containerPath": "/d", "permissions": "r"});
        assert_eq!(reasons(Level::Baseline, json!({"devices": [device]})), ["host devices"]);
        assert_eq!(reasons(Level::Baseline, json!({"devices": 1})), ["host devices"]);
        assert!(reasons(Level::Privileged, json!({"devices": [device]})).is_empty());
        let limited = |name: &str| json!({"ulimits": {name: {"soft": -1, "hard": -1}}});
        assert_eq!(reasons(Level::Baseline, limited("rtprio")), ["ulimits"]);
        assert!(reasons(Level::Restricted, limited("nofile")).is_empty());
        assert!(reasons(Level::Baseline, json!({"user": "root"})).is_empty());
        assert!(reasons(Level::Restricted, json!({"user": "app:0"})).is_empty());
        for user in ["root", "0", "00:staff"] {
            assert_eq!(reasons(Level::Restricted, json!({"user": user})), ["user=root"]);
        }
    }

    #[test]
    fn pinned_version_applies_only_its_own_checks() {
        let plain = json!({"spec": {"containers": [{"name": "c"}]}});
        for (minor, checks) in [(0, 1), (8, 2), (19, 3), (22, 4), (LATEST, 4)] {
            let found = violations(Level::Restricted, minor, &plain);
            assert_eq!(found.len(), checks, "1.{minor}: {found:?}");
        }
        let sysctl =
            |name: &str| json!({"spec": {"securityContext": {"sysctls": [{"name": name}]}}});
        let baseline = |minor, pod: &Value| describe_as_of(minor, Level::Baseline, pod.clone());
        let reserved = sysctl("net.ipv4.ip_local_reserved_ports");
        assert_eq!(baseline(26, &reserved), "forbidden sysctls (net.ipv4.ip_local_reserved_ports)");
        assert_eq!(baseline(27, &reserved), "");
        let probe = json!({"spec": {"containers": [
            {"name": "a", "livenessProbe": {"httpGet": {"host": "10.0.0.1"}}},
            {"name": "b", "lifecycle": {"preStop": {"tcpSocket": {"host": "10.0.0.2"}}}}]}});
        assert_eq!(baseline(33, &probe), "");
        assert_eq!(
            baseline(34, &probe),
            "probe or lifecycle host (containers \"a\", \"b\" use probe or lifecycle hosts \"10.0.0.1\", \"10.0.0.2\")"
        );
        let unmasked = json!({"spec": {"hostUsers": false, "containers": [
            {"name": "c", "securityContext": {"procMount": "Unmasked"}}]}});
        let why =
            "procMount (container \"c\" must not set securityContext.procMount to \"Unmasked\")";
        assert_eq!(baseline(34, &unmasked), why);
        assert_eq!(baseline(35, &unmasked), "");
        assert_eq!(describe_as_of(35, Level::Restricted, unmasked).matches(why).count(), 1);
    }

    #[test]
    fn versions_before_1_19_check_seccomp_annotations() {
        let pod = json!({"metadata": {"annotations": {SECCOMP_POD_ANNOTATION: "unconfined"}},
            "spec": {"securityContext": {"seccompProfile": {"type": "Unconfined"}}}});
        assert_eq!(
            describe_as_of(18, Level::Baseline, pod.clone()),
            "seccompProfile (forbidden annotation seccomp.security.alpha.kubernetes.io/pod=\"unconfined\")"
        );
        assert_eq!(
            describe_as_of(19, Level::Baseline, pod),
            "seccompProfile (pod must not set securityContext.seccompProfile.type to \"Unconfined\")"
        );
    }
}
