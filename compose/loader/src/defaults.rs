//! Adds what a project leaves implicit: default values, the default network, dependencies and resource names.

use crate::context::Context;
use crate::error::Error;
use crate::merge::file_target;
use crate::paths::Scope;
use crate::tree::{Kind, Node};

/// The top-level keys of the resources that services refer to.
pub const RESOURCES: [&str; 4] = ["networks", "volumes", "secrets", "configs"];

/// Applies the defaults that depend on the directory of the project, which may be an included one.
pub fn apply_local(project: &mut Node, scope: Scope) -> Result<(), Error> {
    for (_, service) in project.entries_mut("services") {
        if let Some(build) = service.get_mut("build") {
            build.set_default("context", scope.resolve(".")?);
        }
    }
    for (_, volume) in project.entries_mut("volumes") {
        if volume.text("driver") == "local"
            && let Some(options) = volume.get_mut("driver_opts")
            && options.text("o") == "bind"
            && let Some(device) = options.get_mut("device")
        {
            device.kind = scope.resolve(device.string()?).map_err(|e| e.or_at(&device.at))?.into();
        }
    }
    Ok(())
}

/// Applies the defaults that depend on the whole project.
pub fn apply(context: &mut Context, project: &mut Node, name: &str) -> Result<(), Error> {
    let mut uses_default_network = false;
    for (_, service) in project.entries_mut("services") {
        complete_service(context, service)?;
        add_implied_dependencies(service);
        if service.get("network_mode").is_none() && service.get("provider").is_none() {
            let networks = service.set_default("networks", Kind::Null);
            if networks.fields().is_empty() {
                networks.set_default("default", Kind::Null);
            }
            uses_default_network |= networks.get("default").is_some();
        }
    }
    if uses_default_network {
        project.set_default("networks", Kind::Null).set_default("default", Kind::Null);
    }
    for section in RESOURCES {
        for (key, resource) in project.entries_mut(section) {
            context.charge(name.len())?;
            let is_external = resource.flag("external") == Some(true);
            resource.set_default(
                "name",
                if is_external { key.into() } else { format!("{name}_{key}") },
            );
        }
    }
    Ok(())
}

fn complete_service(context: &mut Context, service: &mut Node) -> Result<(), Error> {
    if let Some(build) = service.get_mut("build")
        && build.get("dockerfile_inline").is_none()
    {
        build.set_default("dockerfile", "Dockerfile");
    }
    if let Some(policy) = service.get_mut("pull_policy")
        && policy.as_str() == Some("if_not_present")
    {
        policy.kind = "missing".into();
    }
    if let Some(key) = service.get("pull_refresh_after") {
        context.warn(&key.at, "pull_refresh_after is ignored");
    }
    for port in service.items_mut("ports") {
        port.set_default("protocol", "tcp");
        port.set_default("mode", "ingress");
    }
    for secret in service.items_mut("secrets") {
        secret.set_default("target", file_target(secret, "/run/secrets"));
    }
    if let Some(image) = service.get("image").cloned() {
        for hook in service.items_mut("pre_start") {
            context.charge(image.size())?;
            hook.set_default("image", image.kind.clone());
        }
    }
    request_all_devices(service.items_mut("gpus"));
    let scale = service.get("scale").cloned();
    if let Some(deploy) = service.get_mut("deploy").filter(|deploy| !deploy.is_null()) {
        if let Some(scale) = scale {
            deploy.fields().entry("replicas".into()).or_insert(scale);
        }
        if let Some(reserved) = deploy.get_mut("resources").and_then(|r| r.get_mut("reservations"))
        {
            request_all_devices(reserved.items_mut("devices"));
        }
    }
    Ok(())
}

fn request_all_devices(requests: &mut [Node]) {
    for request in requests.iter_mut().filter(|request| request.get("device_ids").is_none()) {
        request.set_default("count", Kind::Int(-1));
    }
}

/// A service depends on those that it links to, or whose namespaces or volumes it shares.
fn add_implied_dependencies(service: &mut Node) {
    let mut implied = Vec::new();
    let mut add = |reference: &Node, name: &str, restart: bool| {
        let fields = [("condition", "service_started".into()), ("restart", Kind::Bool(restart))];
        implied.push((name.to_owned(), Node::map(fields, &reference.at)));
    };
    for link in service.items("links") {
        add(link, before_colon(link), true);
    }
    for mode in ["network_mode", "ipc", "pid", "uts"].iter().filter_map(|key| service.get(key)) {
        if let Some(name) = mode.as_str().and_then(|mode| mode.strip_prefix("service:")) {
            add(mode, name, true);
        }
    }
    for source in service.items("volumes_from") {
        if !source.as_str().is_some_and(|source| source.starts_with("container:")) {
            add(source, before_colon(source), false);
        }
    }
    for (name, dependency) in implied {
        service.section("depends_on").entry(name).or_insert(dependency);
    }
    for (_, dependency) in service.entries_mut("depends_on") {
        dependency.set_default("required", Kind::Bool(true));
    }
}

pub fn before_colon(node: &Node) -> &str {
    node.as_str().and_then(|text| text.split(':').next()).unwrap_or_default()
}
