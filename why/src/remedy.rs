//! Remedies, and the commands in them. Commands are quoted for a POSIX shell.

use crate::cluster::{Cluster, Read};
use crate::object::ObjectRef;
use rkube_api::kinds::Kind;
use rkube_api::object::{controller, list, name, namespace, text};
use rkube_api::shell::quote;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A part of a patch of a pod spec, the key of a Compose service that sets it, and the flag of `docker run` if there is
/// one. The first match counts.
const COMPOSE_KEYS: [(&str, &str, &str); 15] = [
    (r#""limits":{"memory""#, "mem_limit", "--memory"),
    (r#""requests":{"memory""#, "mem_reservation", "--memory-reservation"),
    (r#""resources""#, "deploy.resources", ""),
    (r#""image""#, "image", "IMAGE"),
    (r#""/dev/shm""#, "shm_size", "--shm-size"),
    (r#""emptyDir""#, "tmpfs", "--tmpfs"),
    (r#""defaultMode""#, "mode", ""),
    (r#"Probe""#, "healthcheck", "--health-cmd"),
    (r#""postStart""#, "post_start", ""),
    (r#""command""#, "entrypoint", "--entrypoint"),
    (r#""env""#, "environment", "--env"),
    (r#""runAsUser""#, "user", "--user"),
    (r#""readOnlyRootFilesystem""#, "read_only", "--read-only"),
    (r#""sysctls""#, "sysctls", "--sysctl"),
    (r#""nodeSelector""#, "deploy.placement", ""),
];

/// One way to fix a fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Remedy {
    /// What to do, as an imperative phrase: `raise the memory limit to 256Mi`.
    pub action: String,
    /// The commands that do it, in order. A word in capitals stands for a value that only the user knows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub commands: Vec<String>,
}

impl Remedy {
    /// Creates a remedy without a command.
    pub fn new(action: impl Into<String>) -> Self {
        Remedy { action: action.into(), commands: Vec::new() }
    }

    /// Adds a [`command`].
    pub fn run(mut self, namespace: &str, template: &'static str, values: &[&str]) -> Self {
        self.commands.push(command(namespace, template, values));
        self
    }

    /// Adds a command that patches an object: with a JSON patch if `patch` is an array, and otherwise with a strategic
    /// merge patch, or a merge patch for a custom resource.
    pub fn patch(mut self, object: impl Into<ObjectRef>, patch: &Value) -> Self {
        self.commands.push(patch_command(&object.into(), patch));
        self
    }

    /// Adds a command that deletes an object and creates it with a patch applied, for fields that are immutable.
    pub fn recreate(mut self, object: impl Into<ObjectRef>, patch: &Value) -> Self {
        let object = object.into();
        let replace = command(&object.namespace, "replace --force -f -", &[]);
        let patched = patch_command(&object, patch);
        self.commands.push(format!("{patched} --dry-run=client -o json | {replace}"));
        self
    }
}

/// The remedy for a container of `docker run`, whose flags cannot change.
fn run_new_container(action: &str, difference: &str) -> Remedy {
    Remedy::new(format!(
        "{action}: remove the container, which deletes its files outside volumes, and repeat `docker run` with {difference}"
    ))
}

pub(crate) fn patch_command(object: &ObjectRef, patch: &Value) -> String {
    let is_custom = Kind::find(&object.api_version, &object.kind).is_none()
        || object.api_version.starts_with(rkube_api::gateway::GROUP);
    let template = match patch {
        Value::Array(_) => "patch {} --type=json -p {}",
        _ if is_custom => "patch {} --type=merge -p {}",
        _ => "patch {} -p {}",
    };
    command(&object.namespace, template, &[&object.to_string(), &patch.to_string()])
}

/// Formats `rkubectl -n NAMESPACE ARGUMENTS`. The namespace may be empty.
///
/// Each `{}` in the template takes the next value, and a word that ends in `...` is repeated for the remaining values.
/// Values come from the cluster, so only the template can add a flag: a value that would be one becomes `NAME`.
pub fn command(namespace: &str, template: &'static str, values: &[&str]) -> String {
    let mut template_words = Vec::from_iter(template.split(' '));
    let mut values = values.to_vec();
    if !namespace.is_empty() {
        template_words.splice(..0, ["-n", "{}"]);
        values.insert(0, namespace);
    }
    let mut values = values.into_iter().peekable();
    let mut words = vec!["rkubectl".to_owned()];
    for word in template_words {
        let Some(repeated) = word.strip_suffix("...") else {
            words.push(fill(word, &mut values));
            continue;
        };
        while values.peek().is_some() {
            words.push(fill(repeated, &mut values));
        }
    }
    #[cfg(test)]
    assert!(values.peek().is_none(), "too many values for {template:?}");
    words.join(" ")
}

fn fill<'v>(word: &str, values: &mut impl Iterator<Item = &'v str>) -> String {
    let mut parts = word.split("{}");
    let mut filled = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        filled.extend([values.next().unwrap_or_default(), part]);
    }
    if filled.starts_with('-') && !word.starts_with('-') { "NAME".into() } else { quote(&filled) }
}

/// The object that the user edits in order to change a pod: its topmost built-in controller, or the pod itself.
#[derive(Clone, Debug)]
pub struct Workload<'a> {
    pub reference: ObjectRef,
    /// The object, or the nearest dependent that the user may read.
    pub object: &'a Value,
    /// The pod or controller from which the search began.
    origin: &'a Value,
}

impl<'a> Workload<'a> {
    /// Follows the owner references of a pod or a controller.
    pub fn of(cluster: &Cluster<'a>, origin: &'a Value) -> Self {
        let mut workload = Workload { reference: origin.into(), object: origin, origin };
        // The longest chains have two owners, and the bound ends a cycle.
        for _ in 0..2 {
            let Some(owner) = controller(workload.object) else { break };
            let kind = Kind::find(text(&owner["apiVersion"]), text(&owner["kind"]));
            let Some(kind) = kind.filter(|kind| kind.namespaced) else { break };
            let reference = ObjectRef::new(kind, namespace(origin), text(&owner["name"]));
            match cluster.get(kind, &reference.namespace, &reference.name) {
                Read::Found(object) => workload = Workload { reference, object, origin },
                Read::Absent => break,
                Read::Unknown => return Workload { reference, ..workload },
            }
        }
        workload
    }

    pub fn namespace(&self) -> &str {
        &self.reference.namespace
    }

    /// The pod spec of [`Workload::object`].
    pub fn pod_spec(&self) -> &'a Value {
        let spec = &self.object["spec"];
        match text(&self.object["kind"]) {
            "Pod" => spec,
            "CronJob" => &spec["jobTemplate"]["spec"]["template"]["spec"],
            _ => &spec["template"]["spec"],
        }
    }

    /// Whether a Compose file defines the workload. A direct change would not last.
    pub fn is_compose(&self) -> bool {
        self.object["metadata"]["labels"][rkube_api::extensions::compose::PROJECT].is_string()
    }

    /// The Compose service that a container runs, or else the one that owns the pod.
    pub fn compose_service(&self, container: Option<&str>) -> Option<String> {
        if self.reference.kind == "Pod" {
            return None;
        }
        let record = self.object["metadata"]["annotations"][rkube_api::extensions::compose::RECORD]
            .as_str()?;
        let record: Value = serde_json::from_str(record).ok()?;
        let mut services = list(&record["services"]).iter();
        let service = services.find(|s| container.is_none_or(|name| s["container"] == name))?;
        Some(text(&service["name"]).into())
    }

    /// Whether `rkubectl docker run` has created the workload, so that no file defines it.
    pub fn is_docker(&self) -> bool {
        self.object["metadata"]["annotations"][rkube_api::extensions::compose::DEFINITION]
            .is_string()
    }

    /// Adds the command that starts the containers of a Compose service or of `docker run` again.
    pub fn start_service(&self, remedy: Remedy, compose_command: &'static str) -> Remedy {
        match self.compose_service(None) {
            Some(name) if self.is_docker() => {
                remedy.run(self.namespace(), "docker start {}", &[&name])
            }
            _ => remedy.run(self.namespace(), compose_command, &[]),
        }
    }

    /// A remedy that changes the Compose file. It names the key that corresponds to a patch, if there is one.
    fn edit_compose_file(&self, action: &str, patch: &Value) -> Remedy {
        let patch = patch.to_string();
        let row = COMPOSE_KEYS.iter().find(|(part, ..)| patch.contains(part));
        if self.is_docker() {
            let flag = row.map(|(.., flag)| *flag).filter(|flag| !flag.is_empty());
            return run_new_container(
                action,
                &flag.map_or("other flags".into(), |flag| format!("another `{flag}`")),
            );
        }
        let place = row.map_or_else(String::new, |(_, key, _)| format!("`{key}` in "));
        self.apply_compose_file(&format!("{action}: change {place}the Compose file"))
    }

    fn apply_compose_file(&self, change: &str) -> Remedy {
        Remedy::new(format!("{change}, and apply it")).run(self.namespace(), "compose up -d", &[])
    }

    /// A remedy that corrects the port of a Compose service: that of its route, or else a published one.
    pub fn correct_compose_port(&self, is_routed: bool, port: u16) -> Remedy {
        if self.is_docker() && !is_routed {
            return run_new_container(
                &format!("publish the container's port {port}"),
                "another `--publish`",
            );
        }
        let change = if is_routed {
            format!(
                "set `x-rkube.port` to {port} in the Compose file, or the port in a proxy's labels"
            )
        } else {
            format!("change the container's port in `ports` to {port} in the Compose file")
        };
        self.apply_compose_file(&change)
    }

    /// A remedy that applies a strategic merge patch to the pod spec, in the way that the kind requires.
    pub fn patch_spec(&self, action: impl Into<String>, spec: Value) -> Remedy {
        let remedy = Remedy::new(action);
        let target = &self.reference;
        let patch = json!({"template": {"spec": spec}});
        match target.kind.as_str() {
            _ if self.is_compose() => self.edit_compose_file(&remedy.action, &patch),
            "Pod" => remedy.recreate(target, &patch["template"]),
            "Job" | "CronJob" => self.patch_job(remedy.action, patch),
            _ => self.replacing_pod(remedy.patch(target, &json!({"spec": patch}))),
        }
    }

    /// A remedy that patches the spec of a Job, which then runs again, or of a CronJob's future Jobs.
    pub fn patch_job(&self, action: impl Into<String>, mut spec: Value) -> Remedy {
        let remedy = Remedy::new(action);
        let target = &self.reference;
        if self.is_compose() {
            return self.edit_compose_file(&remedy.action, &spec);
        }
        if target.kind == "CronJob" {
            return remedy.patch(target, &json!({"spec": {"jobTemplate": {"spec": spec}}}));
        }
        if self.object["spec"]["manualSelector"] != true {
            // The server generates these from the UID, and rejects those of the previous Job.
            spec["selector"] = Value::Null;
            spec["template"]["metadata"]["labels"] =
                json!({"controller-uid": null, "batch.kubernetes.io/controller-uid": null});
        }
        remedy.recreate(target, &json!({"spec": spec}))
    }

    /// A remedy that applies what `change` does to the pod spec. `None` if that is nothing.
    pub fn rewrite(
        &self,
        action: impl Into<String>,
        change: impl FnOnce(&mut Value),
    ) -> Option<Remedy> {
        let old = self.pod_spec();
        let mut new = self.pod_spec().clone();
        change(&mut new);
        (new != *old).then(|| self.patch_spec(action, difference("", old, &new)))
    }

    /// A remedy that applies a strategic merge patch to one container or init container.
    pub fn patch_container(
        &self,
        action: impl Into<String>,
        container: &str,
        mut fields: Value,
    ) -> Remedy {
        fields["name"] = container.into();
        self.patch_spec(action, json!({self.field_of(container): [fields]}))
    }

    /// A remedy that mounts a new `emptyDir` volume in a container. `source` has the fields of the `emptyDir`.
    pub fn mount_empty_dir(
        &self,
        action: impl Into<String>,
        container: &str,
        volume: &str,
        path: &str,
        source: Value,
    ) -> Remedy {
        let mounts =
            json!([{"name": container, "volumeMounts": [{"name": volume, "mountPath": path}]}]);
        let volumes = json!([{"name": volume, "emptyDir": source}]);
        self.patch_spec(action, json!({"volumes": volumes, self.field_of(container): mounts}))
    }

    /// The list of the pod spec that has a container.
    fn field_of(&self, container: &str) -> &'static str {
        let is_init =
            list(&self.pod_spec()["initContainers"]).iter().any(|c| c["name"] == container);
        if is_init { "initContainers" } else { "containers" }
    }

    /// Whether all pods of the workload use the same claim.
    pub fn shares_claim(&self) -> bool {
        let mut volumes = list(&self.pod_spec()["volumes"]).iter();
        volumes.any(|volume| volume["persistentVolumeClaim"].is_object())
    }

    /// A remedy that changes the image of a container.
    pub fn set_image(&self, action: impl Into<String>, container: &str, image: &str) -> Remedy {
        if self.reference.kind == "Job" || self.is_compose() {
            return self.patch_container(action, container, json!({"image": image}));
        }
        let target = self.reference.to_string();
        let assignment = format!("{container}={image}");
        self.replacing_pod(Remedy::new(action).run(
            self.namespace(),
            "set image {} {}",
            &[&target, &assignment],
        ))
    }

    /// A remedy for a change that only the user can specify.
    pub fn edit(&self, action: impl Into<String>) -> Remedy {
        let action = action.into();
        let target = self.reference.to_string();
        match self.reference.kind.as_str() {
            _ if self.is_compose() => self.edit_compose_file(&action, &Value::Null),
            "Pod" | "Job" => Remedy::new(format!(
                "{action} in the manifest, and recreate {target}"
            ))
            .run(self.namespace(), "replace --force -f FILE", &[]),
            _ => {
                self.replacing_pod(Remedy::new(action).run(self.namespace(), "edit {}", &[&target]))
            }
        }
    }

    /// Adds the command that restarts the pods, so that they read their configuration again.
    pub fn restart(&self, remedy: Remedy) -> Remedy {
        if let Some(service) = self.compose_service(None) {
            let restart = if self.is_docker() { "docker restart {}" } else { "compose restart {}" };
            return remedy.run(self.namespace(), restart, &[&service]);
        }
        match self.reference.kind.as_str() {
            _ if self.is_compose() => remedy,
            "Deployment" | "DaemonSet" => {
                remedy.run(self.namespace(), "rollout restart {}", &[&self.reference.to_string()])
            }
            "Job" => {
                let again = self.patch_job("", json!({}));
                Remedy { commands: [remedy.commands, again.commands].concat(), ..remedy }
            }
            "Pod" => remedy.recreate(&self.reference, &json!({})),
            "CronJob" => remedy,
            _ => self.replacing_pod(remedy),
        }
    }

    /// Adds the deletion of the pod if its controller would not replace it after a change of the template.
    fn replacing_pod(&self, remedy: Remedy) -> Remedy {
        let keeps_pod = match self.reference.kind.as_str() {
            "StatefulSet" | "ReplicaSet" | "ReplicationController" => true,
            _ => self.object["spec"]["updateStrategy"]["type"] == "OnDelete",
        };
        if keeps_pod && self.origin["kind"] == "Pod" {
            remedy.run(self.namespace(), "delete pod {}", &[name(self.origin)])
        } else {
            remedy
        }
    }
}

impl From<&Workload<'_>> for ObjectRef {
    fn from(workload: &Workload<'_>) -> Self {
        workload.reference.clone()
    }
}

/// The strategic merge patch between two values of a field that differ in scalars only.
fn difference(field: &str, old: &Value, new: &Value) -> Value {
    match new {
        Value::Object(fields) => {
            let changed = fields.iter().filter(|(key, value)| old[key] != **value);
            changed.map(|(key, value)| (key.clone(), difference(key, &old[key], value))).collect()
        }
        Value::Array(items)
            if matches!(field, "containers" | "initContainers" | "volumes" | "env") =>
        {
            let changed = list(old).iter().zip(items).filter(|(old, new)| old != new);
            let item = |(old, new): (&Value, &Value)| {
                let mut patch = difference("", old, new);
                patch["name"] = new["name"].clone();
                patch
            };
            changed.map(item).collect()
        }
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_never_become_flags_or_shell_syntax() {
        let label = |node, label| command("", "label node {} {} --overwrite", &[node, label]);
        assert_eq!(label("n1", "a=b"), "rkubectl label node n1 a=b --overwrite");
        assert_eq!(label("--all", "-A"), "rkubectl label node NAME NAME --overwrite");
        assert_eq!(label("{}", "a'; b"), r"rkubectl label node '{}' 'a'\''; b' --overwrite");
        assert_eq!(command("-A", "taint {}{}-", &["", ""]), "rkubectl -n NAME taint NAME");
        let keys = command("a", "create cm {} --from-literal={}=V...", &["c", "-k", "l"]);
        assert_eq!(keys, "rkubectl -n a create cm c --from-literal=-k=V --from-literal=l=V");
    }
}
