//! `post_start` and `pre_stop`. A container has one handler for each event, so several hooks are joined in a script.
//!
//! The variables of a hook are in a mounted Secret, like the container's own: the role `view` reads a pod's spec.

use crate::container::CONTENT_DIGITS;
use crate::model::{Hook, Service};
use crate::planner::{Member, Planner};
use crate::pod::Pod;
use crate::report::Key;
use crate::storage::Mounts;
use crate::{names, security};
use rkube_api::shell::quote_always;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Has a script for each hook with variables, which exports them.
const VARIABLES_DIRECTORY: &str = "/run/rkube-hooks";

impl Planner<'_> {
    /// The handlers `postStart` and `preStop`.
    pub fn hook_handlers(
        &self,
        member: &Member,
        mounts: &mut Mounts,
        pod: &mut Pod,
    ) -> [Option<Value>; 2] {
        let service = member.service;
        let mut files = BTreeMap::new();
        let handlers = [("post_start", &service.post_start), ("pre_stop", &service.pre_stop)]
            .map(|(event, hooks)| handler(member, event, hooks, &mut files));
        if !files.is_empty() {
            let hash = names::digest(json!([&pod.name, &files]).to_string(), CONTENT_DIGITS);
            let secret = names::suffixed(&format!("{}-hooks", pod.name), &hash);
            let body = json!({"immutable": true, "stringData": files});
            pod.objects.push(self.object("Secret", &secret, &pod.object_metadata, body));
            let volume = pod.add_volume("hooks", json!({"secret": {"secretName": secret}}));
            let mount = json!({"name": volume, "mountPath": VARIABLES_DIRECTORY, "readOnly": true});
            mounts.entries.push(mount);
        }
        handlers
    }
}

fn handler(
    member: &Member,
    event: &str,
    hooks: &[Hook],
    files: &mut BTreeMap<String, String>,
) -> Option<Value> {
    for (key, hook) in member.key.items(event, hooks) {
        check_hook(member.service, hook, &key);
    }
    let command = match hooks {
        [] => return None,
        [hook] if hook.working_dir.is_none() && hook.environment.is_empty() => {
            hook.command.clone()?
        }
        _ => {
            let numbered = hooks.iter().zip(1..);
            let scripts =
                numbered.map(|(hook, number)| script(hook, &format!("{event}-{number}"), files));
            vec!["/bin/sh".into(), "-c".into(), Vec::from_iter(scripts).join(" && ")]
        }
    };
    Some(json!({"exec": {"command": command}}))
}

fn check_hook(service: &Service, hook: &Hook, key: &Key) {
    let remedy = "move the command to `pre_start`, or to the entrypoint";
    let both_are_root =
        [&hook.user, &service.user].iter().all(|user| security::is_root(user.as_deref()));
    if hook.user.is_some() && hook.user != service.user {
        if both_are_root {
            key.at("user").warn("the hook runs as the image's user, which may not be root");
        } else {
            key.at("user").reject(format!("hooks run as the container's user; {remedy}"));
        }
    }
    if hook.privileged && !service.privileged {
        key.at("privileged").reject(format!("hooks have the container's privileges; {remedy}"));
    }
    if hook.command.as_ref().is_none_or(Vec::is_empty) {
        key.reject("the hook has no command");
    }
}

/// Adds the file `name` to `files` if the hook has variables.
fn script(hook: &Hook, name: &str, files: &mut BTreeMap<String, String>) -> String {
    let mut steps =
        Vec::from_iter(hook.working_dir.iter().map(|path| format!("cd {}", quote_always(path))));
    let exports = String::from_iter(hook.environment.iter().filter_map(|(name, value)| {
        Some(format!("export {}\n", quote_always(&format!("{name}={}", value.as_ref()?))))
    }));
    if !exports.is_empty() {
        files.insert(name.into(), exports);
        steps.push(format!(". {VARIABLES_DIRECTORY}/{name}"));
    }
    steps.push(
        Vec::from_iter(hook.command.iter().flatten().map(|word| quote_always(word))).join(" "),
    );
    format!("({})", steps.join(" && "))
}
