//! The ServiceAccount and DefaultTolerationSeconds admission plugins.

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::Plugin;
use crate::config::ApiServerConfig;
use rkube_api::ApiError;
use rkube_api::authority::ROOT_CA;
use rkube_api::object::{self, text};
use rkube_store::{Key, View};
use serde_json::{Value, json};

/// The mount path of the service account token.
const TOKEN_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The name prefix of the token volume.
const TOKEN_VOLUME_PREFIX: &str = "kube-api-access-";
/// As in upstream: an hour plus seven seconds, which distinguishes injected tokens from others.
const TOKEN_EXPIRATION_SECONDS: i64 = 3607;

/// Sets the service account of a new pod, checks that it exists, and applies its settings.
pub struct ServiceAccount;

impl Plugin for ServiceAccount {
    fn name(&self) -> &'static str {
        "ServiceAccount"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        a.operation == Operation::Create && a.is_main("", "pods")
    }

    fn admit_now(&self, context: &PluginContext, a: &mut Attributes<'_>) -> Result<(), ApiError> {
        set_account(&mut a.object);
        use_service_account(&context.storage.view(), &a.namespace, &mut a.object)
    }
}

/// Adds the default time-limited tolerations for not-ready and unreachable nodes.
pub struct DefaultTolerationSeconds;

impl Plugin for DefaultTolerationSeconds {
    fn name(&self) -> &'static str {
        "DefaultTolerationSeconds"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        matches!(a.operation, Operation::Create | Operation::Update) && a.is_main("", "pods")
    }

    fn admit_now(&self, context: &PluginContext, a: &mut Attributes<'_>) -> Result<(), ApiError> {
        add_default_tolerations(&context.config, &mut a.object);
        Ok(())
    }
}

/// Defaults the service account of a new pod.
fn set_account(pod: &mut Value) {
    let Some(spec) = pod.get_mut("spec").and_then(Value::as_object_mut) else { return };
    if spec.get("serviceAccountName").and_then(Value::as_str).unwrap_or("").is_empty() {
        spec.insert("serviceAccountName".into(), "default".into());
    }
    // Keep the deprecated alias in sync, as upstream does.
    let account = spec["serviceAccountName"].clone();
    spec.insert("serviceAccount".into(), account);
}

fn add_default_tolerations(config: &ApiServerConfig, pod: &mut Value) {
    let Some(spec) = pod.get_mut("spec").and_then(Value::as_object_mut) else { return };
    tolerate(spec, "node.kubernetes.io/not-ready", config.default_not_ready_toleration_seconds);
    tolerate(spec, "node.kubernetes.io/unreachable", config.default_unreachable_toleration_seconds);
}

/// Adds a `NoExecute` toleration with `tolerationSeconds`, unless the pod already has one for this key or for all keys.
fn tolerate(spec: &mut serde_json::Map<String, Value>, key: &str, seconds: i64) {
    let list = spec.entry("tolerations").or_insert_with(|| json!([]));
    let Some(list) = list.as_array_mut() else { return };
    let tolerated = list.iter().any(|t| {
        let tolerated_key = text(&t["key"]);
        let effect = text(&t["effect"]);
        (tolerated_key == key || tolerated_key.is_empty()) && matches!(effect, "" | "NoExecute")
    });
    if !tolerated {
        list.push(json!({
            "key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds,
        }));
    }
}

/// Applies a service account's token mount and image pull secrets to a pod. The account must exist, except for
/// `default`: it is created with every namespace, and a pod created right after its namespace must not be rejected.
///
/// # Errors
///
/// 403 with upstream's message.
pub fn use_service_account(view: &View, namespace: &str, pod: &mut Value) -> Result<(), ApiError> {
    let account = text(&pod["spec"]["serviceAccountName"]);
    let found = view.get(&Key::new("serviceaccounts", namespace, account));
    if found.is_none() && account != "default" {
        return Err(ApiError::forbidden(
            "",
            "pods",
            object::name(pod),
            format!(
                "error looking up service account {namespace}/{account}: serviceaccount {account:?} not found"
            ),
        ));
    }
    let account = found.map(|object| serde_json::from_slice(&object.json()).unwrap_or_default());
    apply_account(&account.unwrap_or_default(), pod, &crate::ids::name_suffix());
    Ok(())
}

fn apply_account(account: &Value, pod: &mut Value, suffix: &str) {
    let spec = &mut pod["spec"];
    let mounts = spec["automountServiceAccountToken"].as_bool();
    if mounts.or(account["automountServiceAccountToken"].as_bool()).unwrap_or(true) {
        mount_token(spec, suffix);
    }
    let pulls = |v: &Value| v["imagePullSecrets"].as_array().is_some_and(|l| !l.is_empty());
    if !pulls(spec) && pulls(account) {
        spec["imagePullSecrets"] = account["imagePullSecrets"].clone();
    }
}

/// Mounts the token into every container that has no mount at that path.
fn mount_token(spec: &mut Value, suffix: &str) {
    let had = object::list(&spec["volumes"]).iter().filter_map(|v| v["name"].as_str());
    let had = had.filter(|n| n.starts_with(TOKEN_VOLUME_PREFIX)).map(str::to_owned).next();
    let name = had.clone().unwrap_or_else(|| format!("{TOKEN_VOLUME_PREFIX}{suffix}"));
    let mut needed = false;
    for key in ["initContainers", "containers"] {
        let containers = spec.get_mut(key).and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten() {
            if object::list(&container["volumeMounts"]).iter().any(|m| m["mountPath"] == TOKEN_PATH)
            {
                continue;
            }
            needed = true;
            append(
                container,
                "volumeMounts",
                json!({"name": name, "readOnly": true, "mountPath": TOKEN_PATH}),
            );
        }
    }
    if needed && had.is_none() {
        append(spec, "volumes", token_volume(&name));
    }
}

fn append(object: &mut Value, key: &str, item: Value) {
    match object[key].as_array_mut() {
        Some(list) => list.push(item),
        None => object[key] = Value::Array(vec![item]),
    }
}

fn token_volume(name: &str) -> Value {
    json!({
        "name": name,
        "projected": {"defaultMode": 420, "sources": [
            {"serviceAccountToken": {"expirationSeconds": TOKEN_EXPIRATION_SECONDS, "path": "token"}},
            {"configMap": {"name": ROOT_CA,
                "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
            {"downwardAPI": {"items": [{"path": "namespace",
                "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}}]}},
        ]},
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_pod_gets_default_account_and_tolerations() {
        let config = ApiServerConfig::new("/nowhere");
        let complete = |pod: &mut Value| {
            set_account(pod);
            add_default_tolerations(&config, pod);
        };
        let mut pod = json!({"spec": {"containers": []}});
        complete(&mut pod);
        assert_eq!(pod["spec"]["serviceAccountName"], "default");
        assert_eq!(pod["spec"]["tolerations"].as_array().unwrap().len(), 2);
        assert_eq!(pod["spec"]["tolerations"][0]["tolerationSeconds"], 300);
        let done = pod.clone();
        complete(&mut pod);
        assert_eq!(pod, done);
    }

    #[test]
    fn existing_tolerations_are_kept() {
        let config = ApiServerConfig::new("/nowhere");
        let mut pod = json!({"spec": {"tolerations": [{"operator": "Exists"}]}});
        add_default_tolerations(&config, &mut pod);
        assert_eq!(pod["spec"]["tolerations"].as_array().unwrap().len(), 1);
        let own = json!({"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 5});
        let mut pod = json!({"spec": {"tolerations": [own]}});
        add_default_tolerations(&config, &mut pod);
        let list = pod["spec"]["tolerations"].as_array().unwrap();
        assert_eq!((list.len(), &list[0]["tolerationSeconds"]), (2, &json!(5)));
    }

    #[test]
    fn token_is_mounted_once_unless_automount_is_disabled() {
        let pod = |spec: Value| {
            let mut pod = json!({"spec": {"containers": [{"name": "a"}, {"name": "b"}]}});
            pod["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
            pod
        };
        let mut plain = pod(json!({"initContainers": [{"name": "i"}]}));
        apply_account(&json!({"imagePullSecrets": [{"name": "p"}]}), &mut plain, "12345");
        let mount =
            json!([{"name": "kube-api-access-12345", "readOnly": true, "mountPath": TOKEN_PATH}]);
        for pointer in ["/spec/initContainers/0", "/spec/containers/0", "/spec/containers/1"] {
            assert_eq!(plain.pointer(pointer).unwrap()["volumeMounts"], mount, "{pointer}");
        }
        assert_eq!(plain["spec"]["volumes"], json!([token_volume("kube-api-access-12345")]));
        assert_eq!(plain["spec"]["imagePullSecrets"], json!([{"name": "p"}]));
        let done = plain.clone();
        apply_account(&Value::Null, &mut plain, "67890");
        assert_eq!(plain, done);
        for (account, spec, mounted) in [
            (json!({"automountServiceAccountToken": false}), json!({}), false),
            (json!({}), json!({"automountServiceAccountToken": false}), false),
            (
                json!({"automountServiceAccountToken": false}),
                json!({"automountServiceAccountToken": true}),
                true,
            ),
        ] {
            let mut pod = pod(spec);
            apply_account(&account, &mut pod, "12345");
            assert_eq!(pod["spec"]["volumes"].is_array(), mounted, "{account} {pod}");
        }
        let own = json!([{"name": "own", "mountPath": TOKEN_PATH}]);
        let mut kept = json!({"spec": {"containers": [{"name": "a", "volumeMounts": own}]}});
        apply_account(&Value::Null, &mut kept, "12345");
        assert!(
            kept["spec"]["volumes"].is_null()
                && kept["spec"]["containers"][0]["volumeMounts"] == own
        );
    }
}
