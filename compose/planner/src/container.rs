//! The container of a service: its image, command and environment, and its `pre_start` hooks.

use crate::health::Health;
use crate::model::{Hook, PullPolicy, Service};
use crate::object::{compact, flag};
use crate::planner::{Member, Planner};
use crate::pod::Pod;
use crate::storage::{Mounts, Needs};
use crate::{names, resources, security};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The names of the signals 1 to 31 on Linux, without `SIG`.
const SIGNALS: &str = "HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD CONT STOP \
                       TSTP TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS";

/// The number of hexadecimal digits of the hash in the name of a Secret or ConfigMap.
pub(crate) const CONTENT_DIGITS: usize = 10;

impl Planner<'_> {
    /// Adds a service's container to a pod, after one init container for each of its `pre_start` hooks.
    pub fn add_containers(&self, member: &Member, pod: &mut Pod, needs: &mut Needs) {
        let service = member.service;
        let mut mounts = self.volume_mounts(member, pod, needs);
        self.add_files(member, &mut mounts, pod, needs);
        self.add_init_containers(member, &mounts, pod);
        let [post_start, pre_stop] = self.hook_handlers(member, &mut mounts, pod);

        let mut container = self.container(member, member.object_name, &mounts, pod);
        let health = Health::of(member);
        container["readinessProbe"] = json!(health.as_ref().map(Health::readiness_probe));
        container["startupProbe"] = json!(health.as_ref().and_then(Health::startup_probe));
        container["stdin"] = json!(flag(service.stdin_open));
        container["tty"] = json!(flag(service.tty));
        container["lifecycle"] = compact(json!({
            "postStart": post_start,
            "preStop": pre_stop,
            "stopSignal": stop_signal(member),
        }));
        pod.containers.push(compact(container));
    }

    fn add_init_containers(&self, member: &Member, mounts: &Mounts, pod: &mut Pod) {
        let hooks = member.key.items("pre_start", &member.service.pre_start);
        let has_replicas =
            !member.is_one_off && self.replicas(self.model.pod_owner(member.name)) > 1;
        for ((key, hook), number) in hooks.into_iter().zip(1..) {
            if has_replicas && !hook.per_replica {
                key.reject(
                    "the hook would run for every replica at once; permit that with `per_replica: true`, or make it a \
                     service on which this one depends with `service_completed_successfully`",
                );
            }
            // The loader fills in the service's image where the hook has none.
            let has_service_image = hook.image == member.service.image;
            let other_image = if has_service_image { None } else { hook.image.as_ref() };
            let service = hook_service(member.service, hook, other_image.is_some());
            let image = member.image.clone();
            let key = member.key.clone();
            let step = Member { service: &service, image, key, ..*member };
            let name = format!("{}-pre-start-{number}", member.object_name);
            let mut mounts = mounts.clone();
            if other_image.is_some() {
                mounts.populate.clear();
            }
            let mut container = self.container(&step, &name, &mounts, pod);
            if let Some(image) = other_image {
                container["image"] = json!(image);
            }
            pod.init_containers.push(container);
        }
    }

    fn container(&self, member: &Member, name: &str, mounts: &Mounts, pod: &mut Pod) -> Value {
        let service = member.service;
        let image = self.inputs.images.get(member.name);
        let (context, mut options) = security::of_container(member, pod);
        options.populate.clone_from(&mounts.populate);
        options.tmpfs.clone_from(&mounts.tmpfs);
        options.mount_restrictions.clone_from(&mounts.restrictions);
        options.file_owners.clone_from(&mounts.file_owners);
        if options != Default::default() {
            pod.options.insert(name.into(), options);
        }
        pod.hashed_facts.extend(image.map(|image| image.digest.clone()));
        let (command, args) = self.command(member);
        let (env_from, env) = self.environment(service, pod);
        compact(json!({
            "name": name,
            "image": image.map_or_else(|| self.model.image_name(member.name), |i| i.reference.clone()),
            // The client has applied the policy to an image that it resolved.
            "imagePullPolicy": match (image, service.pull_policy) {
                (None, Some(PullPolicy::Always)) => "Always",
                (None, Some(PullPolicy::Never)) => "Never",
                _ => "IfNotPresent",
            },
            "command": literal(&command),
            "args": literal(&args),
            "workingDir": service.working_dir,
            "envFrom": env_from,
            "env": env,
            "volumeMounts": mounts.entries,
            "resources": resources::of(member),
            "securityContext": context,
        }))
    }

    /// `command` and `args`. Kubernetes reads an empty list as absent, so to clear one part of the image's command
    /// line, the other part becomes the whole `command`.
    fn command(&self, member: &Member) -> (Vec<String>, Vec<String>) {
        let Member { service, image, .. } = member;
        let arguments = service.command.clone().unwrap_or_default();
        match service.entrypoint.as_deref() {
            None if service.command == Some(Vec::new()) => {
                (image.entrypoint.clone().unwrap_or_default(), arguments)
            }
            None => (Vec::new(), arguments),
            Some(entrypoint) if entrypoint.iter().any(|word| !word.is_empty()) => {
                (entrypoint.to_vec(), arguments)
            }
            Some(_) if !arguments.is_empty() => (arguments, Vec::new()),
            Some(_) => {
                let command = image.cmd.clone().unwrap_or_default();
                if command.is_empty() {
                    let problem = "the entrypoint is empty, and no command is known from the image; set `command`";
                    member.key.at("entrypoint").reject(problem);
                }
                (command, Vec::new())
            }
        }
    }

    /// The command line that the runtime derives from `command`, `args` and the image.
    pub fn command_line(&self, member: &Member) -> Vec<String> {
        let (mut command, mut arguments) = self.command(member);
        if command.is_empty() {
            command = member.image.entrypoint.clone().unwrap_or_default();
            if arguments.is_empty() {
                arguments = member.image.cmd.clone().unwrap_or_default();
            }
        }
        [command, arguments].concat()
    }

    /// `envFrom` and `env`. Values are in a Secret, because they often are passwords, and because Kubernetes expands
    /// nothing that it reads from there.
    fn environment(&self, service: &Service, pod: &mut Pod) -> (Value, Value) {
        let set =
            service.environment.iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
        let variables = BTreeMap::from_iter(set);
        if variables.is_empty() {
            return (Value::Null, Value::Null);
        }
        let hash = names::digest(json!([&pod.name, &variables]).to_string(), CONTENT_DIGITS);
        let secret = names::suffixed(&format!("{}-env", pod.name), &hash);
        let (data, env_from, env) = if variables.keys().all(|name| names::is_data_key(name)) {
            (json!(variables), json!([{"secretRef": {"name": secret}}]), Value::Null)
        } else {
            // Some names, such as `Logging:Level`, cannot be keys of a Secret.
            let keyed =
                variables.iter().zip(1..).map(|(entry, n)| (format!("variable-{n}"), entry));
            let data = keyed.clone().map(|(key, (_, value))| (key, json!(value)));
            let env = keyed.map(|(key, (name, _))| {
                json!({"name": name, "valueFrom": {"secretKeyRef": {"name": secret, "key": key}}})
            });
            (Value::from_iter(data), Value::Null, Value::from_iter(env))
        };
        let body = json!({"immutable": true, "stringData": data});
        pod.objects.push(self.object("Secret", &secret, &pod.object_metadata, body));
        (env_from, env)
    }
}

/// Protects words from the expansion of `$(NAME)` and `$$` in a container's `command` and `args`.
fn literal(words: &[String]) -> Vec<String> {
    words.iter().map(|word| word.replace('$', "$$")).collect()
}

/// The service as which a `pre_start` hook runs.
fn hook_service(service: &Service, hook: &Hook, has_other_image: bool) -> Service {
    let mut service = service.clone();
    service.command = hook.command.clone();
    if has_other_image {
        service.entrypoint = None;
        service.user = None;
    }
    service.environment.extend(hook.environment.clone());
    service.user = hook.user.clone().or(service.user);
    service.working_dir = hook.working_dir.clone().or(service.working_dir);
    service.privileged |= hook.privileged;
    service
}

/// The name of the stop signal, which Compose also accepts as a number or without `SIG`.
fn stop_signal(member: &Member) -> Option<String> {
    let text = member.service.stop_signal.as_ref()?.to_ascii_uppercase();
    let name = text.strip_prefix("SIG").unwrap_or(&text);
    let known =
        signal_number(name).and_then(|number| SIGNALS.split(' ').nth(usize::from(number) - 1));
    let name = known.or((name.starts_with("RTMIN") || name.starts_with("RTMAX")).then_some(name));
    if name.is_none() {
        member.key.at("stop_signal").reject(format!("unknown signal {text:?}"));
    }
    name.map(|name| format!("SIG{name}"))
}

/// The number of a signal on Linux, given as a number or as a name with or without `SIG`.
pub fn signal_number(text: &str) -> Option<u8> {
    let text = text.to_ascii_uppercase();
    let name = text.strip_prefix("SIG").unwrap_or(&text);
    let named = SIGNALS.split(' ').zip(1..).find(|(known, _)| *known == name);
    named.map(|(_, number)| number).or(name.parse().ok().filter(|number| (1..=64).contains(number)))
}
