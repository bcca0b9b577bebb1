//! Validates the annotations of [`crate::extensions::docker`] and [`crate::extensions::kept`].

use super::access::{get, items, text};
use super::field::{ErrorList, Path};
use crate::extensions::docker::{
    Account, CONTAINER_OPTIONS, ContainerOptions, Device, FileOwner, HOST_GATEWAY, MAX_ID,
    MAX_MODE, MAX_NAME_BYTES, NETWORK_ALIASES, NETWORKS, NetworkAliases, PodNetworks,
    REPLICA_NAMES, ReplicaNames, Tmpfs, ULIMITS, is_host_name,
};
use crate::extensions::kept::{self, Control};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::{BTreeMap, HashSet};

/// Validates the annotations of a pod or pod template. `list` is their path.
pub(super) fn pod(errors: &mut ErrorList, list: &Path<'_>, pod: &Value) {
    if let Some(networks) = parse::<PodNetworks>(errors, list, pod, NETWORKS) {
        networks.keys().for_each(|name| network_name(errors, &list.key(NETWORKS), name));
    }
    if let Some(names) = parse::<Vec<String>>(errors, list, pod, HOST_GATEWAY) {
        host_names(errors, &list.key(HOST_GATEWAY), &names);
    }
    controls(errors, list, pod);
    let all = parse::<BTreeMap<String, ContainerOptions>>(errors, list, pod, CONTAINER_OPTIONS);
    let path = list.key(CONTAINER_OPTIONS);
    let spec = &pod["spec"];
    for (name, options) in all.iter().flatten() {
        let mut containers = items(spec, "containers").chain(items(spec, "initContainers"));
        match containers.find(|(_, container)| text(container, "name") == name) {
            Some((_, found)) => container(errors, &path.key(name), options, found, spec),
            None => errors.invalid(&path, name.as_str(), "must be the name of a container"),
        }
    }
}

/// Validates the controls of kept containers, which unlike the other annotations may change.
pub(super) fn controls(errors: &mut ErrorList, list: &Path<'_>, pod: &Value) {
    for key in pod["metadata"]["annotations"].as_object().into_iter().flat_map(|all| all.keys()) {
        let Some(name) = key.strip_prefix(kept::PREFIX) else { continue };
        parse::<Control>(errors, list, pod, key);
        if !items(&pod["spec"], "containers").any(|(_, other)| text(other, "name") == name) {
            errors.invalid(&list.key(key), name, "must end with the name of a container");
        }
    }
}

/// Validates the annotations of a Service.
pub(super) fn service(errors: &mut ErrorList, service: &Value) {
    let metadata = Path::root("metadata");
    let list = metadata.field("annotations");
    let replicas = parse::<Vec<ReplicaNames>>(errors, &list, service, REPLICA_NAMES);
    for replica in replicas.iter().flatten() {
        host_names(errors, &list.key(REPLICA_NAMES), &replica.names);
    }
    let Some(aliases) = parse::<NetworkAliases>(errors, &list, service, NETWORK_ALIASES) else {
        return;
    };
    let path = list.key(NETWORK_ALIASES);
    if text(&service["spec"], "clusterIP") != "None" {
        errors.forbidden(&path, "may only be set when `spec.clusterIP` is 'None'");
    }
    for (network, names) in &aliases {
        network_name(errors, &path, network);
        host_names(errors, &path.key(network), names);
    }
}

fn parse<T: DeserializeOwned>(
    errors: &mut ErrorList,
    list: &Path<'_>,
    object: &Value,
    key: &str,
) -> Option<T> {
    let text = object["metadata"]["annotations"][key].as_str()?;
    let report = |error: serde_json::Error| errors.invalid(&list.key(key), text, error.to_string());
    serde_json::from_str(text).map_err(report).ok()
}

fn network_name(errors: &mut ErrorList, path: &Path<'_>, name: &str) {
    if !(1..=MAX_NAME_BYTES).contains(&name.len()) || name.contains(char::is_control) {
        let detail = format!("a network's name must have 1 to {MAX_NAME_BYTES} printable bytes");
        errors.invalid(path, name, detail);
    }
}

fn host_names(errors: &mut ErrorList, path: &Path<'_>, names: &[String]) {
    for (index, name) in names.iter().enumerate().filter(|(_, name)| !is_host_name(name)) {
        let detail =
            format!("must consist of 1 to {MAX_NAME_BYTES} letters, digits, '-', '_' or '.'");
        errors.invalid(&path.index(index), name.as_str(), detail);
    }
}

fn container(
    errors: &mut ErrorList,
    path: &Path<'_>,
    options: &ContainerOptions,
    container: &Value,
    spec: &Value,
) {
    if let Some(user) = &options.user {
        let path = path.field("user");
        if let Err(detail) = Account::parse_user(user) {
            errors.invalid(&path, user.as_str(), detail);
        }
        for key in ["runAsUser", "runAsGroup"] {
            if [container, spec].iter().any(|of| get(&of["securityContext"], key).is_some()) {
                errors.forbidden(&path, format!("may not be set together with `{key}`"));
            }
        }
    }
    for (index, group) in options.groups.iter().enumerate() {
        if let Err(detail) = Account::parse(group) {
            errors.invalid(&path.field("groups").index(index), group.as_str(), detail);
        }
    }
    devices(errors, &path.field("devices"), &options.devices, spec);
    for (name, limit) in &options.ulimits {
        let list = path.field("ulimits");
        if !ULIMITS.contains(&name.as_str()) {
            errors.invalid(&list, name.as_str(), format!("must be one of {}", ULIMITS.join(", ")));
        } else if limit.soft.min(limit.hard) < -1 || limit.values().0 > limit.values().1 {
            let detail =
                "must have `soft` at most `hard`, each -1 or a number that is not negative";
            errors.invalid(&list, name.as_str(), detail);
        }
    }
    if let Some(count @ ..=0) = options.max_processes {
        errors.invalid(&path.field("maxProcesses"), count, "must be greater than 0");
    }
    for (target, options) in &options.tmpfs {
        tmpfs(errors, &path.field("tmpfs"), target, *options, container, spec);
    }
    if let Some(bytes @ ..=0) = options.max_memory_and_swap_bytes {
        errors.invalid(&path.field("maxMemoryAndSwapBytes"), bytes, "must be greater than 0");
    }
    if let Some(cpuset) = options.cpuset.as_deref().filter(|text| !is_cpuset(text)) {
        errors.invalid(&path.field("cpuset"), cpuset, "must be a list such as '0-2,5'");
    }
    for (target, owner) in &options.file_owners {
        file_owner(errors, &path.field("fileOwners"), target, *owner, container, spec);
    }
    let detail = "must be the `mountPath` of one of the container's volume mounts";
    for target in options.mount_restrictions.keys() {
        if mount_at(container, target).is_none() {
            errors.invalid(&path.field("mountRestrictions"), target.as_str(), detail);
        }
    }
    for (index, target) in options.populate.iter().enumerate() {
        if mount_at(container, target).is_none() {
            errors.invalid(&path.field("populate").index(index), target.as_str(), detail);
        } else {
            absolute_path(errors, &path.field("populate").index(index), target);
        }
    }
}

fn is_cpuset(text: &str) -> bool {
    text.split(',').all(|part| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        first.parse::<u16>().is_ok_and(|first| last.parse().is_ok_and(|last| first <= last))
    })
}

fn mount_at<'a>(container: &'a Value, target: &str) -> Option<&'a Value> {
    let mut mounts = items(container, "volumeMounts").map(|(_, mount)| mount);
    mounts.find(|mount| text(mount, "mountPath") == target)
}

fn volume_at<'a>(container: &Value, target: &str, spec: &'a Value) -> Option<&'a Value> {
    let mount = mount_at(container, target)?;
    items(spec, "volumes").map(|(_, volume)| volume).find(|volume| volume["name"] == mount["name"])
}

fn file_owner(
    errors: &mut ErrorList,
    path: &Path<'_>,
    target: &str,
    owner: FileOwner,
    container: &Value,
    spec: &Value,
) {
    let has_keys = |volume: &Value| volume["secret"].is_object() || volume["configMap"].is_object();
    let is_part = mount_at(container, target).is_some_and(|m| !text(m, "subPath").is_empty());
    if !is_part || !volume_at(container, target, spec).is_some_and(has_keys) {
        let detail = "must be the `mountPath` of a `subPath` of a `secret` or `configMap` volume";
        errors.invalid(path, target, detail);
    } else if owner.uid.max(owner.gid) > MAX_ID {
        errors.invalid(path, target, format!("must have IDs of at most {MAX_ID}"));
    }
}

fn tmpfs(
    errors: &mut ErrorList,
    path: &Path<'_>,
    target: &str,
    options: Tmpfs,
    container: &Value,
    spec: &Value,
) {
    let is_in_memory = |volume: &Value| volume["emptyDir"]["medium"] == "Memory";
    if !volume_at(container, target, spec).is_some_and(is_in_memory) {
        errors.invalid(path, target, "must be the `mountPath` of an `emptyDir` in memory");
    } else if options.mode > Some(MAX_MODE) || options.uid.max(options.gid) > Some(MAX_ID) {
        let detail = format!("must have a mode of at most {MAX_MODE}, and IDs of at most {MAX_ID}");
        errors.invalid(path, target, detail);
    }
}

fn devices(errors: &mut ErrorList, list: &Path<'_>, devices: &[Device], spec: &Value) {
    let volumes: HashSet<&str> =
        items(spec, "volumes").map(|(_, volume)| text(&volume["hostPath"], "path")).collect();
    let mut seen = HashSet::new();
    for (index, Device { host_path, container_path, permissions }) in devices.iter().enumerate() {
        let path = list.index(index);
        absolute_path(errors, &path.field("hostPath"), host_path);
        if !volumes.contains(host_path.as_str()) {
            let detail = "must be the path of a `hostPath` volume of the pod";
            errors.invalid(&path.field("hostPath"), host_path.as_str(), detail);
        }
        absolute_path(errors, &path.field("containerPath"), container_path);
        if !seen.insert(container_path) {
            errors.duplicate(&path.field("containerPath"), container_path.as_str());
        }
        let known = "rwm".chars().filter(|letter| permissions.contains(*letter)).count();
        if known == 0 || known != permissions.len() {
            let detail = "must be a combination of 'r', 'w' and 'm'";
            errors.invalid(&path.field("permissions"), permissions.as_str(), detail);
        }
    }
}

fn absolute_path(errors: &mut ErrorList, path: &Path<'_>, value: &str) {
    if !value.starts_with('/') || value.contains('\0') || value.split('/').any(|part| part == "..")
    {
        errors.invalid(path, value, "must be an absolute path without '..'");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::{Target, builtin};
    use crate::schema;
    use serde_json::json;

    const OPTIONS: &str = "metadata.annotations[rkube.dev/container-options]";

    /// The paths of the errors of a new object.
    fn error_paths(kind: &str, mut object: Value) -> Vec<String> {
        let kind = builtin().kind("", "v1", kind).unwrap();
        let types = schema::builtin();
        object["metadata"]["name"] = "x".into();
        schema::apply_defaults(types, types.id(&kind.type_name).unwrap(), &mut object);
        kind.strategy.default(&mut object);
        kind.strategy.prepare_create(&mut object);
        let errors = kind.strategy.validate(&object);
        errors.iter().map(|error| error.to_string().split(": ").next().unwrap().into()).collect()
    }

    fn annotated(key: &str, value: Value) -> Value {
        json!({"metadata": {"annotations": {key: value.to_string()}}, "spec": {
            "volumes": [{"name": "v", "hostPath": {"path": "/dev/fuse"}}],
            "containers": [{"name": "c", "image": "a:1",
                "volumeMounts": [{"name": "v", "mountPath": "/data"}]}]}})
    }

    #[test]
    fn container_options_are_rejected_with_their_paths() {
        let device = |host: &str, inside: &str, permissions: &str| json!({"devices": [{"hostPath": host, "containerPath": inside, "permissions": permissions}]});
        for (options, field) in [
            (json!({"user": "www-data:33", "groups": ["0", "a"], "populate": ["/data"]}), ""),
            (device("/dev/fuse", "/dev/x", "mr"), ""),
            (json!({"ulimits": {"nofile": {"soft": 1, "hard": -1}}}), ""),
            (json!({"ulimits": {"nofile": {"soft": -1, "hard": 1}}}), ".ulimits"),
            (json!({"ulimits": {"files": {"soft": 1, "hard": 1}}}), ".ulimits"),
            (json!({"maxProcesses": 1}), ""),
            (json!({"maxProcesses": -1}), ".maxProcesses"),
            (json!({"tmpfs": {"/data": {"mode": 448}}}), ".tmpfs"),
            (json!({"cpuset": "0-2,5", "mountRestrictions": {"/data": ["rro", "noexec"]}}), ""),
            (json!({"cpuset": "0,"}), ".cpuset"),
            (json!({"mountRestrictions": {"/proc": ["nodev"]}}), ".mountRestrictions"),
            (json!({"fileOwners": {"/data": {"uid": 1}}}), ".fileOwners"),
            (json!({"maxMemoryAndSwapBytes": 0}), ".maxMemoryAndSwapBytes"),
            (json!({"user": ""}), ".user"),
            (json!({"user": "a:b:c"}), ".user"),
            (json!({"user": "4294967296"}), ".user"),
            (json!({"groups": ["a", "-1"]}), ".groups[1]"),
            (json!({"populate": ["/etc"]}), ".populate[0]"),
            (device("/dev/sda", "/dev/x", "r"), ".devices[0].hostPath"),
            (device("/dev/fuse", "/dev/../x", "r"), ".devices[0].containerPath"),
            (device("/dev/fuse", "/dev/x", "rx"), ".devices[0].permissions"),
            (device("/dev/fuse", "/dev/x", ""), ".devices[0].permissions"),
        ] {
            let found = error_paths("Pod", annotated(CONTAINER_OPTIONS, json!({"c": options})));
            let expected = (!field.is_empty()).then(|| format!("{OPTIONS}[c]{field}"));
            assert_eq!(found, Vec::from_iter(expected), "{options}");
        }
        for all in [json!({"other": {}}), json!({"c": {"usr": "a"}}), json!("c")] {
            assert_eq!(error_paths("Pod", annotated(CONTAINER_OPTIONS, all)), [OPTIONS]);
        }
    }

    #[test]
    fn control_must_be_well_formed_and_name_a_container() {
        let errors = |name, control| error_paths("Pod", annotated(&kept::key(name), control)).len();
        assert_eq!(errors("c", json!({"stopped": true, "from": 2})), 0);
        assert_eq!([errors("c", json!({"stop": true})), errors("other", json!({}))], [1, 1]);
    }

    #[test]
    fn user_excludes_run_as_user_and_run_as_group() {
        let mut pod = annotated(CONTAINER_OPTIONS, json!({"c": {"user": "root"}}));
        pod["spec"]["securityContext"] = json!({"runAsUser": 1000});
        pod["spec"]["containers"][0]["securityContext"] = json!({"runAsGroup": 1000});
        assert_eq!(error_paths("Pod", pod), vec![format!("{OPTIONS}[c].user"); 2]);
    }

    #[test]
    fn templates_are_validated_like_pods() {
        let errors =
            |key, value| error_paths("PodTemplate", json!({"template": annotated(key, value)}));
        assert!(errors(NETWORKS, json!({"App_default": "Cluster"})).is_empty());
        assert_eq!(
            errors(NETWORKS, json!({"a": "World"})),
            ["template.metadata.annotations[rkube.dev/networks]"]
        );
        assert_eq!(
            errors(HOST_GATEWAY, json!(["host.docker.internal", "a\n1.2.3.4 b"])),
            ["template.metadata.annotations[rkube.dev/host-gateway][1]"]
        );
    }

    #[test]
    fn aliases_need_a_headless_service_and_valid_names() {
        let errors = |cluster_ip: &str, alias: &str| {
            let aliases = json!({"front": [alias]}).to_string();
            let service = json!({"metadata": {"annotations": {NETWORK_ALIASES: aliases}},
                "spec": {"clusterIP": cluster_ip, "ports": [{"port": 80}]}});
            error_paths("Service", service)
        };
        let path = "metadata.annotations[rkube.dev/network-aliases]";
        assert!(errors("None", "My_db.local").is_empty());
        assert_eq!(errors("None", "a b"), [format!("{path}[front][0]")]);
        assert_eq!(errors("10.43.0.9", "db"), [path]);
    }

    #[test]
    fn a_pods_annotations_are_immutable_also_through_its_status() {
        let pods = builtin().kind("", "v1", "Pod").unwrap();
        let with = |user: &str| annotated(CONTAINER_OPTIONS, json!({"c": {"user": user}}));
        let plain = annotated("other", json!(1));
        for target in [Target::Main, Target::Status] {
            let is_rejected = |new: &Value, old: &Value| {
                let errors = pods.validate_update(target, new, old);
                errors.iter().any(|error| error.to_string().starts_with(OPTIONS))
            };
            assert!(is_rejected(&with("root"), &with("app")));
            assert!(is_rejected(&with("root"), &plain));
            assert!(is_rejected(&plain, &with("app")));
            assert!(!is_rejected(&with("app"), &with("app")));
        }
    }
}
