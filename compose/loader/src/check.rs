//! Checks that the active services and the resources of a project are consistent with each other.

use crate::defaults::before_colon;
use crate::error::{Error, suggestion};
use crate::tree::{Map, Node};
use std::collections::{HashMap, HashSet};

/// The keys of a service that must agree with a key under `deploy`.
const EQUIVALENT_KEYS: [(&str, &[&str]); 5] = [
    ("scale", &["deploy", "replicas"]),
    ("cpus", &["deploy", "resources", "limits", "cpus"]),
    ("mem_limit", &["deploy", "resources", "limits", "memory"]),
    ("mem_reservation", &["deploy", "resources", "reservations", "memory"]),
    ("pids_limit", &["deploy", "resources", "limits", "pids"]),
];

/// Checks a project from which the `disabled` services have been removed.
pub fn check(project: &Node, disabled: &Map) -> Result<(), Error> {
    for (name, service) in project.entries("services") {
        let checks = || {
            check_references(project, service)?;
            check_dependencies(project, service, disabled)?;
            check_build(project, service)?;
            check_settings(service)?;
            check_mounts(service)
        };
        let path = format!("services.{name}");
        checks().map_err(|error| error.within(&path))?;
    }
    check_resources(project)?;
    check_cycles(project)
}

/// The resources that a service uses, each as its top-level key, its name and the node that names it.
pub fn references(service: &Node) -> Vec<(&'static str, &str, &Node)> {
    let mut found = Vec::new();
    for section in ["networks", "models"] {
        found.extend(service.entries(section).map(|(name, node)| (section, name, node)));
    }
    let is_named =
        |mount: &&Node| mount.text("type") == "volume" && !mount.text("source").is_empty();
    let build_secrets = service.get("build").map_or(&[][..], |build| build.items("secrets"));
    let mounts = (service.items("volumes").iter().filter(is_named).map(|mount| ("volumes", mount)))
        .chain(service.items("secrets").iter().chain(build_secrets).map(|mount| ("secrets", mount)))
        .chain(service.items("configs").iter().map(|mount| ("configs", mount)));
    found.extend(mounts.map(|(section, mount)| (section, mount.text("source"), mount)));
    found
}

fn check_references(project: &Node, service: &Node) -> Result<(), Error> {
    for (section, name, node) in references(service) {
        if project.find(&[section, name]).is_none() {
            let mut hint = suggestion(name, project.entries(section).map(|(name, _)| name));
            if hint.is_empty() && section == "volumes" && name.contains(['/', '.']) {
                hint = "; a relative path must start with ./".into();
            } else if hint.is_empty() {
                hint = format!("; declare it under the top-level key {section:?}");
            }
            let kind = section.trim_end_matches('s');
            return Err(node.error(format!("refers to undefined {kind} {name:?}{hint}")));
        }
    }
    Ok(())
}

fn check_dependencies(project: &Node, service: &Node, disabled: &Map) -> Result<(), Error> {
    for (name, dependency) in service.entries("depends_on") {
        let message = match disabled.get(name) {
            None if project.find(&["services", name]).is_some() => continue,
            Some(_) if dependency.flag("required") == Some(false) => continue,
            Some(other) => {
                let profiles: Vec<_> =
                    other.items("profiles").iter().filter_map(Node::as_str).collect();
                let profiles = profiles.join(" or ");
                format!("depends on service {name:?}, which requires the profile {profiles}")
            }
            None => {
                let hint = suggestion(name, project.entries("services").map(|(name, _)| name));
                format!("depends on undefined service {name:?}{hint}")
            }
        };
        return Err(dependency.error(message));
    }
    Ok(())
}

fn check_build(project: &Node, service: &Node) -> Result<(), Error> {
    let Some(build) = service.get("build") else {
        if service.text("image").is_empty() && service.get("provider").is_none() {
            return Err(service.error("has neither an image nor a build context specified"));
        }
        return Ok(());
    };
    if !build.text("dockerfile").is_empty() && !build.text("dockerfile_inline").is_empty() {
        return Err(build.error("dockerfile and dockerfile_inline are mutually exclusive"));
    }
    for (_, context) in build.entries("additional_contexts") {
        if let Some(name) = context.string()?.strip_prefix("service:")
            && project.find(&["services", name, "build"]).is_none()
        {
            return Err(
                context.error(format!("additional context {name:?} is not a service with a build"))
            );
        }
    }
    let platform = service.text("platform");
    let platforms = build.items("platforms");
    if !platform.is_empty()
        && !platforms.is_empty()
        && platforms.iter().all(|listed| listed.as_str() != Some(platform))
    {
        return Err(build.error(format!("build.platforms must include the platform {platform:?}")));
    }
    Ok(())
}

fn check_settings(service: &Node) -> Result<(), Error> {
    if let Some((_, network)) = service.entries("networks").next()
        && !service.text("network_mode").is_empty()
    {
        return Err(network.error("network_mode and networks are mutually exclusive"));
    }
    if let Some(first) = service.get("healthcheck").and_then(|check| check.items("test").first())
        && !matches!(first.string()?, "CMD" | "CMD-SHELL" | "NONE")
    {
        return Err(first.error(r#"healthcheck.test must start with "CMD", "CMD-SHELL" or "NONE""#));
    }
    for (key, path) in EQUIVALENT_KEYS {
        if let (Some(value), Some(other)) = (service.get(key), service.find(path))
            && value.to_json() != other.to_json()
        {
            return Err(value.error(format!("{key} and {} have different values", path.join("."))));
        }
    }
    if let Some(replicas) = service.get("scale").or_else(|| service.find(&["deploy", "replicas"]))
        && replicas.as_int() > Some(1)
        && service.get("container_name").is_some()
    {
        return Err(
            replicas.error("a service with container_name cannot have more than one replica")
        );
    }
    let reservations = service.find(&["deploy", "resources", "reservations"]);
    for request in reservations.iter().flat_map(|r| r.items("devices")).chain(service.items("gpus"))
    {
        if request.get("count").is_some() && request.get("device_ids").is_some() {
            return Err(request.error("count and device_ids are mutually exclusive"));
        }
    }
    for hook in service.items("post_start").iter().chain(service.items("pre_stop")) {
        if hook.get("command").is_none() {
            return Err(hook.error("a hook requires a command"));
        }
    }
    for rule in service.get("develop").iter().flat_map(|develop| develop.items("watch")) {
        if rule.text("action").starts_with("sync") && rule.text("target").is_empty() {
            return Err(rule.error("a watch rule that syncs files requires a target"));
        }
    }
    Ok(())
}

fn check_mounts(service: &Node) -> Result<(), Error> {
    let tmpfs = service.items("tmpfs").iter().map(|mount| (before_colon(mount), mount));
    let volumes = service.items("volumes").iter().map(|mount| (mount.text("target"), mount));
    let mut targets = HashMap::new();
    for (target, mount) in tmpfs.chain(volumes) {
        if let Some(first) = targets.insert(target, &mount.at) {
            return Err(mount.error(format!("target {target:?} is already mounted at {first}")));
        }
    }
    Ok(())
}

fn check_resources(project: &Node) -> Result<(), Error> {
    for (name, volume) in project.entries("volumes") {
        if volume.flag("external") == Some(true)
            && let Some(key) =
                ["driver", "driver_opts", "labels"].iter().find(|k| volume.get(k).is_some())
        {
            return Err(
                volume.error(format!("volumes.{name}: an external volume cannot have {key}"))
            );
        }
    }
    let origins = ["file", "environment", "content"];
    for (section, keys) in [("secrets", &origins[..2]), ("configs", &origins[..])] {
        for (name, resource) in project.entries(section) {
            let count = keys.iter().filter(|key| resource.get(key).is_some()).count();
            if count > 1 || (count == 0 && resource.flag("external") != Some(true)) {
                let keys = keys.join(", ");
                return Err(
                    resource.error(format!("{section}.{name}: exactly one of {keys} must be set"))
                );
            }
        }
    }
    Ok(())
}

/// Searches depth first, with an explicit stack because a chain of dependencies can be long.
fn check_cycles(project: &Node) -> Result<(), Error> {
    let mut started = HashSet::new();
    let mut finished = HashSet::new();
    for (root, service) in project.entries("services") {
        if !started.insert(root) {
            continue;
        }
        let mut stack = vec![(root, service.entries("depends_on"))];
        while let Some((current, dependencies)) = stack.last_mut() {
            let Some((name, dependency)) = dependencies.next() else {
                finished.insert(*current);
                stack.pop();
                continue;
            };
            let Some(service) = project.find(&["services", name]) else { continue };
            if started.insert(name) {
                stack.push((name, service.entries("depends_on")));
            } else if !finished.contains(name) {
                let names = stack.iter().map(|(name, _)| *name).skip_while(|other| *other != name);
                let cycle = names.chain([name]).collect::<Vec<_>>().join(" -> ");
                return Err(dependency.error(format!("dependency cycle detected: {cycle}")));
            }
        }
    }
    Ok(())
}
