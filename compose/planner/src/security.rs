//! The user, privileges, devices, sysctls and namespaces of a pod and its containers.

use crate::model::{self, NetworkMode};
use crate::object::{compact, flag};
use crate::planner::Member;
use crate::pod::Pod;
use crate::report::Key;
use crate::resources;
use rkube_api::extensions::docker::{ContainerOptions, Device, Ulimit};
use rkube_api::sysctl;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Docker's defaults, with which every user can listen on any port and can ping.
const NETWORK_SYSCTLS: [(&str, &str); 2] =
    [("net.ipv4.ip_unprivileged_port_start", "0"), ("net.ipv4.ping_group_range", "0 2147483647")];

/// Whether `USER[:GROUP]` is root. An absent user is.
pub(crate) fn is_root(user: Option<&str>) -> bool {
    matches!(user.and_then(|user| user.split(':').next()), None | Some("" | "0" | "root"))
}

/// A container's `securityContext`, and the options that have no field there.
pub(crate) fn of_container(member: &Member, pod: &mut Pod) -> (Value, ContainerOptions) {
    let service = member.service;
    let capabilities = |names: &[String]| {
        let plain = |name: &String| name.to_ascii_uppercase().trim_start_matches("CAP_").to_owned();
        Vec::from_iter(names.iter().map(plain))
    };
    let mut context = json!({
        "privileged": flag(service.privileged),
        "readOnlyRootFilesystem": flag(service.read_only),
        "capabilities": compact(json!({
            "add": capabilities(&service.cap_add),
            "drop": capabilities(&service.cap_drop),
        })),
    });
    let mut options = ContainerOptions {
        groups: service.group_add.clone(),
        devices: devices(member, pod),
        ulimits: service
            .ulimits
            .iter()
            .map(|(name, limit)| (name.clone(), ulimit(*limit)))
            .collect(),
        max_processes: service.max_processes(),
        cpuset: service.cpuset.clone().filter(|cpuset| !cpuset.is_empty()),
        max_memory_and_swap_bytes: resources::max_memory_and_swap(member),
        discards_log: discards_log(member),
        private_cgroups: has_private_cgroups(member),
        ..ContainerOptions::default()
    };
    for (key, option) in member.key.items("security_opt", &service.security_opt) {
        apply_option(option, &mut context, &mut options, &key);
    }
    set_user(service.user.as_deref().unwrap_or_default(), &mut context, &mut options);
    (compact(context), options)
}

fn discards_log(member: &Member) -> bool {
    let driver = member.service.logging.driver.as_deref();
    if !matches!(driver, None | Some("" | "none" | "json-file" | "local")) {
        let key = member.key.at("logging").at("driver");
        key.warn("ignored: the node stores the log, and sends it nowhere");
    }
    driver == Some("none")
}

fn has_private_cgroups(member: &Member) -> bool {
    let mode = member.service.cgroup.as_deref();
    if mode == Some("host") {
        let key = member.key.at("cgroup");
        key.warn("ignored: with cgroup v2, only a privileged container sees the node's cgroups");
    }
    mode == Some("private")
}

fn ulimit(limit: model::Ulimit) -> Ulimit {
    match limit {
        model::Ulimit::Both(both) => Ulimit { soft: both.0, hard: both.0 },
        model::Ulimit::Each { soft, hard } => Ulimit { soft: soft.0, hard: hard.0 },
    }
}

/// Fields suffice only for `UID:GID`. In every other form, the group or both come from the image's `/etc/passwd`.
fn set_user(text: &str, context: &mut Value, options: &mut ContainerOptions) {
    let (user, group) = text.split_once(':').unwrap_or((text, ""));
    match (user, group) {
        ("", "") => {}
        (_, "") => options.user = Some(user.into()),
        _ => {
            let user = if user.is_empty() { "0" } else { user };
            if let (Ok(user), Ok(group)) = (user.parse::<u32>(), group.parse::<u32>()) {
                context["runAsUser"] = json!(user);
                context["runAsGroup"] = json!(group);
            } else {
                options.user = Some(format!("{user}:{group}"));
            }
        }
    }
}

fn apply_option(option: &str, context: &mut Value, options: &mut ContainerOptions, key: &Key) {
    match option.split_once(['=', ':']).unwrap_or((option, "")) {
        ("no-new-privileges", "false")
        | ("seccomp", "builtin")
        | ("apparmor", "docker-default") => {}
        ("no-new-privileges", "" | "true") if context["privileged"] == true => {
            options.no_new_privileges = true;
        }
        ("no-new-privileges", "" | "true") => context["allowPrivilegeEscalation"] = json!(false),
        ("seccomp", "unconfined") => context["seccompProfile"] = json!({"type": "Unconfined"}),
        ("seccomp", _) => {
            key.reject("seccomp files are not sent to nodes; remove the option, or use `seccomp=unconfined`");
        }
        ("apparmor", "unconfined") => context["appArmorProfile"] = json!({"type": "Unconfined"}),
        ("apparmor", name) => {
            context["appArmorProfile"] = json!({"type": "Localhost", "localhostProfile": name});
        }
        ("label", "disable") => context["seLinuxOptions"]["type"] = json!("spc_t"),
        ("label", label) => match label.split_once(':') {
            Some((part @ ("user" | "role" | "type" | "level"), value)) => {
                context["seLinuxOptions"][part] = json!(value);
            }
            _ => key.reject("expected `label=disable`, or a `user`, `role`, `type` or `level`"),
        },
        _ => key.reject(format!("the option {option:?} is not supported; remove it")),
    }
}

fn devices(member: &Member, pod: &mut Pod) -> Vec<Device> {
    let mut devices = Vec::new();
    for (key, device) in member.key.items("devices", &member.service.devices) {
        if !device.source.starts_with('/') {
            key.reject("CDI devices are not supported; give the path of the device, or use `gpus`");
            continue;
        }
        // Admission requires the volume, so that policies that read only fields see the access to the node.
        pod.add_volume(&device.source, json!({"hostPath": {"path": device.source}}));
        let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        devices.push(Device {
            host_path: device.source.clone(),
            container_path: given(&device.target).unwrap_or_else(|| device.source.clone()),
            permissions: given(&device.permissions).unwrap_or_else(|| "rwm".into()),
        });
    }
    devices
}

/// The fields of a pod's spec for its namespaces and its `securityContext`.
pub(crate) fn of_pod(members: &[Member]) -> Value {
    let is_host_network = members[0].service.network_mode() == NetworkMode::Host;
    let is_member =
        |mode: &str| members.iter().any(|m| mode.strip_prefix("service:") == Some(m.name));
    let elsewhere = "only `host` and a service in the same pod are supported; also set `network_mode: service:NAME`";
    let mut is_host_pid = false;
    let mut is_host_ipc = false;
    let mut shares_processes = false;
    for Member { service, key, .. } in members {
        shares_processes |= service.init;
        match service.pid.as_deref() {
            None | Some("") => {}
            Some("host") => is_host_pid = true,
            Some(mode) if is_member(mode) => shares_processes = true,
            Some(_) => key.at("pid").reject(elsewhere),
        }
        match service.ipc.as_deref() {
            None | Some("" | "private" | "shareable") => {}
            Some("host") => is_host_ipc = true,
            Some(mode) if is_member(mode) => {}
            Some(_) => key.at("ipc").reject(elsewhere),
        }
        if service.uts.as_deref().is_some_and(|mode| mode != "host" || !is_host_network) {
            key.at("uts").reject(
                "a pod shares the host name only with the network; set `network_mode: host`",
            );
        }
        if service.userns_mode.as_deref().is_some_and(|mode| mode != "host") {
            key.at("userns_mode").reject("user namespaces are not supported; remove the key");
        }
    }
    for Member { service, key, .. } in members {
        for (name, mode, is_host) in
            [("pid", &service.pid, is_host_pid), ("ipc", &service.ipc, is_host_ipc)]
        {
            if is_host && mode.as_deref() != Some("host") {
                key.at("network_mode").reject(format!(
                    "services that share a pod also share `{name}: host`; set it for all of them, or for none"
                ));
            }
        }
    }
    json!({
        "hostPID": flag(is_host_pid),
        "hostIPC": flag(is_host_ipc),
        "shareProcessNamespace": flag(shares_processes && !is_host_pid),
        "securityContext": compact(json!({
            "seccompProfile": {"type": "RuntimeDefault"},
            "sysctls": sysctls(members, is_host_network),
        })),
    })
}

fn sysctls(members: &[Member], is_host_network: bool) -> Vec<Value> {
    let mut values = BTreeMap::new();
    if !is_host_network {
        values.extend(NETWORK_SYSCTLS.map(|(name, value)| (name.to_owned(), value)));
    }
    for member in members {
        for (name, value) in &member.service.sysctls {
            let key = member.key.at("sysctls").at(name);
            match sysctl::host_field(name) {
                None => key.reject("the sysctl applies to the whole node; set it there"),
                Some("hostNetwork") if is_host_network => {
                    key.reject("with `network_mode: host` the sysctl applies to the whole node; set it there");
                }
                Some(_) if sysctl::is_allowed(name, &[]) => {}
                Some(_) => key.warn(
                    "the pod starts only on nodes with this sysctl in --allowed-unsafe-sysctls; `rkube up` allows net.*",
                ),
            }
            values.insert(sysctl::normalize(name), value);
        }
    }
    values.into_iter().map(|(name, value)| json!({"name": name, "value": value})).collect()
}
