//! The Compose file of a model, and the scripts that change and read its containers. Pure.

use super::model::{Container, Model, Service};
use serde_json::Value;
use std::collections::BTreeMap;

pub const SERVER: &str = "trap exit TERM; echo release $$RELEASE >/www/index.html; httpd -p $$PORT -h /www; sleep 86400 & wait";
pub const BROKEN_SERVER: &str = "httpd -p $$PORT -h /www; sleep 0.5; exit 3";
/// Prints what [`compare_container`] expects.
pub const READ_SCRIPT: &str = "echo $RELEASE; cat /file || echo; cat /data/value || echo";

pub fn write_script(value: u32) -> String {
    format!("mkdir -p /data; echo {value} | tee /file >/data/value")
}

/// The volumes and services, with the domain of the project `owner` and a script for the site.
pub fn definitions(model: &Model, owner: &str, site: &str) -> String {
    let port = |service: Service| 8000 + model.release_in_file(service);
    let service = |service: Service, script: &str, keys: &str| {
        format!(
            "  {}: {{<<: *once, command: ['{script}'], environment: {{RELEASE: {}, PORT: {}}}, \
             stop_grace_period: 1s, {keys}}}\n",
            service.name(),
            model.release_in_file(service),
            port(service),
        )
    };
    let site_keys = format!(
        "restart: always, x-rkube: {{domains: [{owner}.localhost], port: {}}}, \
         deploy: {{update_config: {{monitor: 4s}}}}",
        port(Service::Web)
    );
    let services = [
        service(Service::Web, site, &site_keys),
        service(Service::Db, SERVER, "restart: always, volumes: ['data:/data']"),
        service(Service::Job, SERVER, ""),
    ];
    format!("volumes: {{data: {{}}}}\nservices:\n{}", services.concat())
}

/// Whether each container of `ps --format json` runs.
pub fn states(containers: &[Value]) -> BTreeMap<Service, bool> {
    let state = |service: Service| {
        let container = containers.iter().find(|c| c["Service"] == service.name())?;
        Some((service, container["State"] == "running"))
    };
    Service::ALL.into_iter().filter_map(state).collect()
}

/// Asserts that the output of [`READ_SCRIPT`] is what the model has for a running container.
pub fn compare_container(model: &Model, service: Service, container: &Container, output: &str) {
    let values = Vec::from_iter(output.lines().map(|line| line.parse::<u32>().ok()));
    assert_eq!(values[0], Some(container.release), "the release of {service:?}");
    let has_moved = container.may_have_moved && values[1].is_none();
    assert!(
        values[1] == container.file || has_moved,
        "{service:?} has {values:?}, not {container:?}"
    );
    if service == Service::Db {
        assert_eq!(values[2], model.data, "the volume's data");
    }
}
