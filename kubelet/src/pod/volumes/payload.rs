//! Collects the files of ConfigMap, Secret, downward API and projected volumes.

use super::trust_bundles;
use super::writer::{Payload, PayloadFile};
use crate::pod::spec::env::{Placement, field_value, optional, resource_value};
use crate::pods::objects::{Key, Objects};
use anyhow::{Result, bail};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{
    ConfigMap, Container, DownwardAPIVolumeFile, KeyToPath, Pod, Secret,
    ServiceAccountTokenProjection, Volume, VolumeProjection,
};
use kube::ResourceExt;
use std::collections::BTreeMap;

const DEFAULT_MODE: i32 = 0o644;
/// The lifetime of a token without `expirationSeconds`.
const DEFAULT_TOKEN_SECONDS: i64 = 3600;

/// The objects that back one volume.
pub fn objects_of(volume: &Volume, namespace: &str) -> Vec<Key> {
    let map = |name: &str| Key::ConfigMap(namespace.to_owned(), name.to_owned());
    let secret = |name: &str| Key::Secret(namespace.to_owned(), name.to_owned());
    let mut keys = Vec::new();
    keys.extend(volume.config_map.iter().map(|source| map(&source.name)));
    keys.extend(volume.secret.iter().filter_map(|s| s.secret_name.as_deref()).map(secret));
    let sources = volume.projected.iter().flat_map(|p| p.sources.iter().flatten());
    for source in sources {
        keys.extend(source.config_map.iter().map(|s| map(&s.name)));
        keys.extend(source.secret.iter().map(|s| secret(&s.name)));
        keys.extend(source.cluster_trust_bundle.iter().map(|_| Key::TrustBundles));
    }
    keys
}

/// The shortest token lifetime among a pod's volumes; `None` without tokens.
pub fn token_seconds(pod: &Pod) -> Option<i64> {
    let projected =
        crate::pod::spec::mounted::volumes(pod).filter_map(|volume| volume.projected.as_ref());
    let sources = projected.flat_map(|projected| projected.sources.iter().flatten());
    let tokens = sources.filter_map(|source| source.service_account_token.as_ref());
    tokens.map(|token| token.expiration_seconds.unwrap_or(DEFAULT_TOKEN_SECONDS)).min()
}

/// Whether the volume's files must never be written to disk.
pub fn is_secret(volume: &Volume) -> bool {
    let mut sources = volume.projected.iter().flat_map(|p| p.sources.iter().flatten());
    volume.secret.is_some()
        || sources.any(|s| s.secret.is_some() || s.service_account_token.is_some())
}

/// The volume's files; `None` for other volume types.
pub async fn collect(
    pod: &Pod,
    volume: &Volume,
    place: &Placement,
    objects: &Objects,
) -> Result<Option<Payload>> {
    let namespace = pod.namespace().unwrap_or_default();
    let mut files = Payload::new();
    if let Some(source) = &volume.config_map {
        let found = optional(objects.config_map(&namespace, &source.name).await, source.optional)?;
        let data = found.map(map_data).unwrap_or_default();
        let items = Items::new(source.items.as_deref(), source.default_mode, source.optional);
        items.pick(&data, "configmap", &mut files)?;
    } else if let Some(source) = &volume.secret {
        let name = source.secret_name.as_deref().unwrap_or_default();
        let found = optional(objects.secret(&namespace, name).await, source.optional)?;
        let data = found.map(secret_data).unwrap_or_default();
        let items = Items::new(source.items.as_deref(), source.default_mode, source.optional);
        items.pick(&data, "secret", &mut files)?;
    } else if let Some(source) = &volume.downward_api {
        downward(pod, source.items.iter().flatten(), source.default_mode, place, &mut files)?;
    } else if let Some(source) = &volume.projected {
        for each in source.sources.iter().flatten() {
            project(pod, each, source.default_mode, place, objects, &mut files).await?;
        }
    } else {
        return Ok(None);
    }
    Ok(Some(files))
}

async fn project(
    pod: &Pod,
    source: &VolumeProjection,
    mode: Option<i32>,
    place: &Placement,
    objects: &Objects,
    files: &mut Payload,
) -> Result<()> {
    if source.pod_certificate.is_some() {
        bail!("projected.sources.podCertificate is not supported");
    }
    if let Some(from) = &source.cluster_trust_bundle {
        let data = trust_bundles::certificates(from, &objects.trust_bundles().await?)?.into_bytes();
        files.insert(from.path.clone(), identity_file(pod, data, mode));
    }
    let namespace = pod.namespace().unwrap_or_default();
    if let Some(from) = &source.config_map {
        let found = optional(objects.config_map(&namespace, &from.name).await, from.optional)?;
        let data = found.map(map_data).unwrap_or_default();
        Items::new(from.items.as_deref(), mode, from.optional).pick(&data, "configmap", files)?;
    }
    if let Some(from) = &source.secret {
        let found = optional(objects.secret(&namespace, &from.name).await, from.optional)?;
        let data = found.map(secret_data).unwrap_or_default();
        Items::new(from.items.as_deref(), mode, from.optional).pick(&data, "secret", files)?;
    }
    if let Some(from) = &source.downward_api {
        downward(pod, from.items.iter().flatten(), mode, place, files)?;
    }
    if let Some(from) = &source.service_account_token {
        let data = token(pod, from, objects).await?.into_bytes();
        files.insert(from.path.clone(), identity_file(pod, data, mode));
    }
    Ok(())
}

/// The file of a token or a trust bundle. As upstream, it is restricted to the pod's `fsGroup` or its only user, if the
/// pod has either.
fn identity_file(pod: &Pod, data: Vec<u8>, mode: Option<i32>) -> PayloadFile {
    let context = pod.spec.as_ref().and_then(|s| s.security_context.as_ref());
    let owner = only_user(pod);
    match (context.and_then(|c| c.fs_group), owner) {
        (None, None) => PayloadFile { data, mode: bits(mode, None), owner },
        _ => PayloadFile { data, mode: 0o600, owner },
    }
}

/// The user that all of a pod's containers run as; `None` if one does not specify a user, or they differ.
fn only_user(pod: &Pod) -> Option<u32> {
    let spec = pod.spec.as_ref()?;
    let usual = spec.security_context.as_ref().and_then(|c| c.run_as_user);
    let all = spec.init_containers.iter().flatten().chain(&spec.containers);
    let mut users =
        all.map(|c| c.security_context.as_ref().and_then(|own| own.run_as_user).or(usual));
    let first = users.next()??;
    users.all(|user| user == Some(first)).then(|| u32::try_from(first).ok()).flatten()
}

async fn token(
    pod: &Pod,
    source: &ServiceAccountTokenProjection,
    objects: &Objects,
) -> Result<String> {
    let audiences = source.audience.clone().map(|audience| vec![audience]);
    let seconds = source.expiration_seconds.unwrap_or(DEFAULT_TOKEN_SECONDS);
    let status = objects.token(pod, audiences, Some(seconds)).await?;
    Ok(status.token.unwrap_or_default())
}

type Data = BTreeMap<String, Vec<u8>>;

fn map_data(map: ConfigMap) -> Data {
    let text = map.data.into_iter().flatten().map(|(key, value)| (key, value.into_bytes()));
    let binary = map.binary_data.into_iter().flatten().map(|(key, ByteString(value))| (key, value));
    text.chain(binary).collect()
}

fn secret_data(secret: Secret) -> Data {
    secret.data.into_iter().flatten().map(|(key, ByteString(value))| (key, value)).collect()
}

fn bits(default: Option<i32>, own: Option<i32>) -> u32 {
    u32::try_from(own.or(default).unwrap_or(DEFAULT_MODE)).unwrap_or(0o644) & 0o7777
}

/// The mapping from keys to file paths.
struct Items<'a> {
    list: Option<&'a [KeyToPath]>,
    mode: Option<i32>,
    optional: bool,
}

impl<'a> Items<'a> {
    fn new(list: Option<&'a [KeyToPath]>, mode: Option<i32>, optional: Option<bool>) -> Self {
        let list = list.filter(|list| !list.is_empty());
        Self { list, mode, optional: optional == Some(true) }
    }

    fn pick(&self, data: &Data, what: &str, into: &mut Payload) -> Result<()> {
        let Some(list) = self.list else {
            let file = |data: &Vec<u8>| PayloadFile {
                data: data.clone(),
                mode: bits(self.mode, None),
                owner: None,
            };
            into.extend(data.iter().map(|(key, value)| (key.clone(), file(value))));
            return Ok(());
        };
        for item in list {
            match data.get(&item.key) {
                Some(value) => {
                    let mode = bits(self.mode, item.mode);
                    into.insert(
                        item.path.clone(),
                        PayloadFile { data: value.clone(), mode, owner: None },
                    );
                }
                None if self.optional => {}
                None => bail!("references non-existent {what} key: {}", item.key),
            }
        }
        Ok(())
    }
}

fn downward<'a>(
    pod: &Pod,
    items: impl Iterator<Item = &'a DownwardAPIVolumeFile>,
    mode: Option<i32>,
    place: &Placement,
    into: &mut Payload,
) -> Result<()> {
    for item in items {
        let value = match (&item.field_ref, &item.resource_field_ref) {
            (Some(field), _) => field_value(pod, field, place)?,
            (None, Some(field)) => {
                let divisor = field.divisor.as_ref().map(|q| q.0.as_str());
                let name = field.container_name.as_deref();
                resource_value(pod, &Container::default(), name, &field.resource, divisor, place)?
            }
            (None, None) => continue,
        };
        let file =
            PayloadFile { data: value.into_bytes(), mode: bits(mode, item.mode), owner: None };
        into.insert(item.path.clone(), file);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;

    #[test]
    fn identity_files_are_readable_by_the_pod_user_or_group() {
        let pod = |context: serde_json::Value, own: serde_json::Value| -> Pod {
            serde_json::from_value(serde_json::json!({"spec": {"securityContext": context,
                "containers": [{"name": "a", "securityContext": own}, {"name": "b"}]}}))
            .unwrap()
        };
        let file = |pod: &Pod| {
            let file = identity_file(pod, Vec::new(), Some(0o644));
            (file.mode, file.owner)
        };
        use serde_json::json;
        assert_eq!(file(&pod(json!({}), json!({}))), (0o644, None));
        assert_eq!(file(&pod(json!({"fsGroup": 5}), json!({}))), (0o600, None));
        assert_eq!(file(&pod(json!({"runAsUser": 7}), json!({}))), (0o600, Some(7)));
        assert_eq!(file(&pod(json!({"runAsUser": 7}), json!({"runAsUser": 8}))), (0o644, None));
        assert_eq!(file(&pod(json!({}), json!({"runAsUser": 8}))), (0o644, None));
    }

    #[test]
    fn items_select_keys_and_map_them_to_paths() {
        let data = Data::from([("a".into(), b"1".to_vec()), ("b".into(), b"2".to_vec())]);
        let item = |key: &str, mode| KeyToPath {
            key: key.into(),
            path: format!("x/{key}"),
            mode,
            ..KeyToPath::default()
        };
        let list = [item("a", Some(0o400))];
        let mut files = Payload::new();
        Items::new(Some(&list), Some(0o600), None).pick(&data, "configmap", &mut files).unwrap();
        assert_eq!(
            files,
            Payload::from([(
                "x/a".into(),
                PayloadFile { data: b"1".to_vec(), mode: 0o400, owner: None }
            )])
        );
        let missing = [item("z", None)];
        let pick = |optional| {
            Items::new(Some(&missing), None, optional).pick(&data, "secret", &mut Payload::new())
        };
        assert_eq!(pick(None).error_text(), "references non-existent secret key: z");
        pick(Some(true)).unwrap();
        let mut all = Payload::new();
        Items::new(None, None, None).pick(&data, "configmap", &mut all).unwrap();
        assert_eq!(all.len(), 2);
        assert_eq!(all["a"].mode, 0o644);
    }
}
