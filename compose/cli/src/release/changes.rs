//! Describes how two versions of a project differ, without the values of variables and files. Pure.

use super::contents::{Contents, values_of};
use crate::applied::APPLIED_HASH;
use crate::rollout::data::writable_mounts;
use crate::rollout::decide::{config_hash, reference};
use crate::session::label;
use crate::state::OwnedWorkload;
use rkube_api::extensions::images::digest_of;
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{fields, find_annotation, list, text};
use rkube_compose_planner::labels::{self, ServiceRecord};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// How many digits of a digest identify an image.
const DIGEST_DIGITS: usize = 12;

/// One line for each service and route that differs, such as `web: image shop-web@1a2b3c4d5e6f, variable FLAG`.
pub fn between(old: &Contents, new: &Contents) -> Vec<String> {
    let old = Version::new(old);
    let new = Version::new(new);
    let mut lines = compare(&old.services(), &new.services(), Service::differences);
    lines.extend(compare(&old.routes(), &new.routes(), |old, new| {
        if old == new { Vec::new() } else { vec!["changed".into()] }
    }));
    if lines.is_empty() && old.network_hashes() != new.network_hashes() {
        lines.push("networks: changed".into());
    }
    lines
}

fn compare<T>(
    old: &BTreeMap<&str, T>,
    new: &BTreeMap<&str, T>,
    differences: impl Fn(&T, &T) -> Vec<String>,
) -> Vec<String> {
    let names = BTreeSet::from_iter(old.keys().chain(new.keys()));
    let line = |name: &&str| {
        let parts = match (old.get(name), new.get(name)) {
            (Some(old), Some(new)) => differences(old, new).join(", "),
            (Some(_), None) => "removed".into(),
            (None, _) => "added".into(),
        };
        (!parts.is_empty()).then(|| format!("{name}: {parts}"))
    };
    names.into_iter().filter_map(line).collect()
}

/// The keys whose values differ between two maps, or that only one has.
fn changed_keys<'a, V: PartialEq>(
    old: &'a BTreeMap<&str, V>,
    new: &'a BTreeMap<&str, V>,
) -> BTreeSet<&'a str> {
    old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key)).copied().collect()
}

struct Version<'a> {
    contents: &'a Contents,
    objects: BTreeMap<(String, String), &'a Value>,
}

/// What is compared of a service.
struct Service<'a> {
    record: &'a ServiceRecord,
    image: &'a str,
    replicas: u32,
    schedule: [&'a Value; 2],
    variables: BTreeMap<&'a str, String>,
    /// The content of each secret and config, by its path in the container.
    files: BTreeMap<&'a str, String>,
    /// The volume or the path of a node at each path to which the container writes.
    data: BTreeMap<&'a str, &'a str>,
    config_hash: Option<&'a str>,
}

impl<'a> Version<'a> {
    fn new(contents: &'a Contents) -> Self {
        Version {
            contents,
            objects: contents.supporting.iter().map(|object| (reference(object), object)).collect(),
        }
    }

    /// The values of one of the project's Secrets or ConfigMaps.
    fn values(&self, kind: Kind, name: &Value) -> BTreeMap<&'a str, String> {
        let object = self.objects.get(&(kind.name.to_lowercase(), text(name).to_owned()));
        object.map(|object| values_of(object)).unwrap_or_default()
    }

    fn services(&self) -> BTreeMap<&'a str, Service<'a>> {
        let mut workloads = Vec::from_iter(&self.contents.workloads);
        workloads.sort_by_key(|workload| workload.record.offset);
        let mut services = BTreeMap::<_, Service<'a>>::new();
        for workload in workloads {
            for record in &workload.record.services {
                let service = services
                    .entry(record.name.as_str())
                    .or_insert_with(|| self.service(workload, record));
                service.replicas += workload.record.replicas;
            }
        }
        services
    }

    fn service(&self, workload: &'a OwnedWorkload, record: &'a ServiceRecord) -> Service<'a> {
        let pod = workload.pod_spec();
        let mut containers = list(&pod["containers"]).iter();
        let container = containers
            .find(|container| container["name"] == record.container)
            .unwrap_or(&Value::Null);
        let mounts =
            writable_mounts(pod).into_iter().filter(|mount| mount.container == record.container);
        let spec = &workload.value()["spec"];
        Service {
            record,
            image: text(&container["image"]),
            replicas: 0,
            schedule: [&spec["schedule"], &spec["timeZone"]],
            variables: self.variables(container),
            files: self.files(pod, container),
            data: mounts.filter_map(|mount| Some((mount.path, mount.source()?))).collect(),
            config_hash: config_hash(workload.value()),
        }
    }

    fn variables(&self, container: &'a Value) -> BTreeMap<&'a str, String> {
        let sources = list(&container["envFrom"]).iter();
        let mut variables = BTreeMap::from_iter(
            sources.flat_map(|source| self.values(kinds::SECRET, &source["secretRef"]["name"])),
        );
        for variable in list(&container["env"]) {
            let source = &variable["valueFrom"]["secretKeyRef"];
            let value = self.values(kinds::SECRET, &source["name"]).remove(text(&source["key"]));
            variables.insert(
                text(&variable["name"]),
                value.unwrap_or_else(|| variable["value"].to_string()),
            );
        }
        variables
    }

    fn files(&self, pod: &'a Value, container: &'a Value) -> BTreeMap<&'a str, String> {
        let file = |mount: &'a Value| {
            let volume =
                list(&pod["volumes"]).iter().find(|volume| volume["name"] == mount["name"])?;
            let mut values = self.values(kinds::SECRET, &volume["secret"]["secretName"]);
            values.extend(self.values(kinds::CONFIG_MAP, &volume["configMap"]["name"]));
            Some((text(&mount["mountPath"]), values.remove(text(&mount["subPath"]))?))
        };
        list(&container["volumeMounts"]).iter().filter_map(file).collect()
    }

    /// What defines each route, by its URL.
    fn routes(&self) -> BTreeMap<&'a str, BTreeSet<String>> {
        let mut routes = BTreeMap::<_, BTreeSet<_>>::new();
        for object in &self.contents.supporting {
            let Some(url) = find_annotation(object, labels::URL) else { continue };
            let annotations =
                fields(&object["metadata"]["annotations"]).filter(|(key, _)| *key != APPLIED_HASH);
            let definition =
                json!([object["spec"], BTreeMap::from_iter(annotations), values_of(object)]);
            routes.entry(url).or_default().insert(definition.to_string());
        }
        routes
    }

    /// The hashes of the objects that implement networks and names.
    fn network_hashes(&self) -> BTreeSet<Option<&'a str>> {
        let is_for_network = |object: &&Value| {
            let is_policy = object["kind"] == kinds::NETWORK_POLICY.name
                && label(object, labels::SERVICE).is_none();
            is_policy || object["spec"]["clusterIP"] == "None"
        };
        let objects = self.contents.supporting.iter().filter(is_for_network);
        objects.map(|object| find_annotation(object, APPLIED_HASH)).collect()
    }
}

impl Service<'_> {
    fn differences(&self, new: &Self) -> Vec<String> {
        let mut parts = Vec::new();
        if self.image != new.image {
            parts.push(format!("image {}", new.shown_image()));
        }
        if self.record.command != new.record.command {
            parts.push("command".into());
        }
        parts.extend(
            changed_keys(&self.variables, &new.variables)
                .into_iter()
                .map(|name| format!("variable {name}")),
        );
        parts.extend(
            changed_keys(&self.files, &new.files).into_iter().map(|path| format!("file {path}")),
        );
        for path in changed_keys(&self.data, &new.data) {
            parts.push(match (self.data.get(path), new.data.get(path)) {
                (Some(old), Some(new)) => format!("the data of {new} instead of {old} at {path}"),
                (None, _) => format!("a volume at {path}"),
                (_, None) => format!("no volume at {path}"),
            });
        }
        if self.record.ports != new.record.ports {
            parts.push("ports".into());
        }
        if self.schedule != new.schedule {
            parts.push("schedule".into());
        }
        let has_other_settings = self.config_hash != new.config_hash || self.record != new.record;
        if parts.is_empty() && has_other_settings {
            parts.push("settings".into());
        }
        if self.replicas != new.replicas {
            parts.push(format!("replicas {}", new.replicas));
        }
        parts
    }

    /// The name in the project, with the start of the digest.
    fn shown_image(&self) -> String {
        let Some(digest) = digest_of(self.image) else { return self.image.to_owned() };
        let name = self.record.image.split('@').next().unwrap_or_default();
        let digits = digest.trim_start_matches("sha256:").chars().take(DIGEST_DIGITS);
        format!("{name}@{}", String::from_iter(digits))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::contents;

    #[test]
    fn changes_name_what_differs_and_no_value() {
        let old = "services:
          web: {image: a, environment: {A: secret, B: b}, x-rkube: {domains: [a.test], port: 80}}
          db: {image: a, volumes: [one:/data], configs: [conf]}
          gone: {image: a}
          same: {image: a}
volumes: {one: , two: }
configs: {conf: {content: x}}";
        let edits = [
            ("image: a, environment: {A: secret", "image: b, scale: 2, environment: {A: other"),
            ("port: 80", "port: 81"),
            ("[one:", "[two:"),
            ("content: x", "content: y"),
            ("gone:", "new:"),
        ];
        let new = edits.iter().fold(old.to_owned(), |file, (from, to)| file.replace(from, to));
        let expected = [
            "db: file /conf, the data of two instead of one at /data",
            "gone: removed",
            "new: added",
            "web: image b, variable A, replicas 2",
            "https://a.test: changed",
        ];
        assert_eq!(between(&contents(old), &contents(&new)), expected);
        assert!(between(&contents(old), &contents(old)).is_empty());
        let limited = old.replace("same: {", "same: {mem_limit: 1g, ");
        assert_eq!(between(&contents(old), &contents(&limited)), ["same: settings"]);
    }
}
