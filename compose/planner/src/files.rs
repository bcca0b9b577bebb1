//! Secrets and configs: single files from a Secret or a ConfigMap.

use crate::container::CONTENT_DIGITS;
use crate::model::{FileReference, FileSource};
use crate::object::flag;
use crate::planner::{Member, Planner};
use crate::pod::Pod;
use crate::report::Key;
use crate::storage::{Mounts, Needs};
use crate::{External, FileAccess, names};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rkube_api::extensions::docker::{FileOwner, MAX_ID};
use serde_json::json;
use std::collections::BTreeMap;

/// The limit of Kubernetes for the data of a Secret or ConfigMap.
const MAX_FILE_BYTES: usize = 1 << 20;

/// The default mode of a file.
const READABLE: u32 = 0o444;

/// The differences between secrets and configs.
struct Category<'a> {
    /// The key in the project and in a service.
    section: &'static str,
    kind: &'static str,
    /// The directory of a relative target.
    directory: &'static str,
    sources: &'a BTreeMap<String, FileSource>,
    contents: &'a BTreeMap<String, Vec<u8>>,
}

impl Planner<'_> {
    /// Adds the mounts of a service's secrets and configs.
    pub fn add_files(
        &self,
        member: &Member,
        mounts: &mut Mounts,
        pod: &mut Pod,
        needs: &mut Needs,
    ) {
        let secrets = Category {
            section: "secrets",
            kind: "Secret",
            directory: FileReference::SECRETS_DIRECTORY,
            sources: &self.model.secrets,
            contents: &self.inputs.secrets,
        };
        let configs = Category {
            section: "configs",
            kind: "ConfigMap",
            directory: FileReference::CONFIGS_DIRECTORY,
            sources: &self.model.configs,
            contents: &self.inputs.configs,
        };
        for (category, files) in
            [(secrets, &member.service.secrets), (configs, &member.service.configs)]
        {
            for (key, file) in member.key.items(category.section, files) {
                let path = category.sources.get(&file.source).and_then(|s| s.file.as_ref());
                let of_source = path.and_then(|path| self.inputs.file_access.get(path));
                let FileAccess { mode, owner } = access(file, of_source.copied(), &key);
                let Some((name, data_key)) = self.file_object(&category, &file.source, pod, needs)
                else {
                    continue;
                };
                let volume = match category.kind {
                    "Secret" => json!({"secret": {"secretName": name, "defaultMode": mode}}),
                    _ => json!({"configMap": {"name": name, "defaultMode": mode}}),
                };
                let target = file.path(category.directory);
                let volume_name = if owner == FileOwner::default() {
                    pod.add_volume(&file.source, volume)
                } else {
                    mounts.file_owners.insert(target.clone(), owner);
                    pod.add_own_volume(&file.source, volume)
                };
                mounts.entries.push(json!({
                    "name": volume_name,
                    "mountPath": target,
                    "subPath": data_key,
                    "readOnly": true,
                }));
            }
        }
    }

    /// Adds the object that holds a file, and returns its name and the file's key.
    fn file_object(
        &self,
        category: &Category,
        name: &str,
        pod: &mut Pod,
        needs: &mut Needs,
    ) -> Option<(String, String)> {
        let key = self.root.at(category.section).at(name);
        let Some(source) = category.sources.get(name) else {
            key.reject("a service uses this file, but the project does not define it");
            return None;
        };
        if source.external {
            let name = names::external(&source.name);
            let data_key = data_key(&source.name);
            let external =
                External { kind: category.kind, name: name.clone(), key: Some(data_key.clone()) };
            needs.external.insert(external);
            return Some((name, data_key));
        }
        let inline = source.content.as_ref().map(String::as_bytes);
        let Some(content) = inline.or(category.contents.get(name).map(Vec::as_slice)) else {
            key.reject("the content was not read");
            return None;
        };
        if content.len() > MAX_FILE_BYTES {
            key.reject(format!("a {} holds at most 1 MiB; use a bind mount", category.kind));
            return None;
        }
        let hash = names::digest([name.as_bytes(), b"\0", content].concat(), CONTENT_DIGITS);
        // A restart reads a file again, so its object keeps its name and changes.
        let is_file = source.file.is_some() && !pod.keeps_versions;
        let object_name = if is_file {
            names::hashed(&format!("{name} file"))
        } else {
            names::suffixed(name, &hash)
        };
        pod.hashed_facts.extend(is_file.then_some(hash));
        let data_key = data_key(name);
        let (field, text) = match (category.kind, str::from_utf8(content)) {
            ("Secret", Ok(text)) => ("stringData", text.to_owned()),
            ("Secret", Err(_)) => ("data", STANDARD.encode(content)),
            (_, Ok(text)) => ("data", text.to_owned()),
            (_, Err(_)) => ("binaryData", STANDARD.encode(content)),
        };
        let metadata = self.metadata().with_user_labels(&source.labels, &key.at("labels"));
        let body = json!({"immutable": flag(!is_file), field: {&data_key: text}});
        pod.shared_objects.push(self.object(category.kind, &object_name, &metadata, body));
        Some((object_name, data_key))
    }
}

fn data_key(name: &str) -> String {
    if names::is_data_key(name) { name.into() } else { names::hashed(name) }
}

/// What a service's entry gives, and otherwise what the source has, which Docker would mount.
fn access(file: &FileReference, of_source: Option<FileAccess>, key: &Key) -> FileAccess {
    let public = |mode: u32| FileAccess { mode, owner: FileOwner::default() };
    let default = match of_source {
        None => public(READABLE),
        // Its owner and the umask make no difference in a read-only mount, and would replace the container.
        Some(source) if source.mode & READABLE == READABLE => public(source.mode & 0o555),
        Some(source) => source,
    };
    let id = |name: &str, text: &Option<String>| {
        let id = text.as_deref().filter(|text| !text.is_empty())?.parse().ok();
        if id.is_none_or(|id| id > MAX_ID) {
            key.at(name).reject(format!("expected a number of at most {MAX_ID}"));
        }
        id
    };
    let uid = id("uid", &file.uid).unwrap_or(default.owner.uid);
    let gid = id("gid", &file.gid).unwrap_or(default.owner.gid);
    FileAccess { mode: file.mode.unwrap_or(default.mode), owner: FileOwner { uid, gid } }
}
