//! The Container Device Interface (CDI): a driver returns device names, and its spec files define the container edits
//! for them.
//!
//! The runtime normally reads the specs, but one without CDI (containerd 1.6) silently ignores the names. For such a
//! runtime the agent applies the edits that CRI can express and rejects all others.

use anyhow::{Context as _, Result, bail};
use rkube_cri::config::{self as cri, ContainerConfig};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// A device defined in both directories is taken from the first.
const SPEC_DIRS: [&str; 2] = ["/var/run/cdi", "/etc/cdi"];
const ANNOTATION: &str = "cdi.k8s.io/resource-claims";
const MOUNT_OPTIONS: [&str; 5] = ["bind", "rbind", "rprivate", "ro", "rw"];

/// One spec file. Edits are parsed only when needed, so a device is not rejected because of another device's edits.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Spec {
    #[serde(skip)]
    dir: &'static str,
    kind: String,
    devices: Vec<Device>,
    container_edits: Value,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Device {
    name: String,
    container_edits: Value,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Edits {
    env: Vec<String>,
    device_nodes: Vec<DeviceNode>,
    mounts: Vec<Mount>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct DeviceNode {
    path: String,
    host_path: Option<String>,
    permissions: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Mount {
    host_path: String,
    container_path: String,
    r#type: Option<String>,
    #[serde(default)]
    options: Vec<String>,
}

/// Passes device names to a runtime that supports CDI. Before 1.7.2, containerd reads only the annotation.
pub fn pass_to_runtime(devices: &[String], config: &mut ContainerConfig) {
    config.annotations.insert(ANNOTATION.into(), devices.join(","));
    config.cdi_devices.extend(devices.iter().cloned().map(|name| cri::CdiDevice { name }));
}

/// The node's specs, in order of precedence. One driver's invalid file does not affect the others.
pub fn read_specs() -> Vec<Spec> {
    let mut specs = Vec::new();
    for dir in SPEC_DIRS {
        let files = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        for file in files.filter(|f| f.extension().is_some_and(|e| e == "json" || e == "yaml")) {
            match read_spec(&file) {
                Ok(spec) => specs.push(Spec { dir, ..spec }),
                Err(error) => {
                    tracing::warn!(%error, file = %file.display(), "failed to read CDI spec")
                }
            }
        }
    }
    specs
}

fn read_spec(file: &Path) -> Result<Spec, Box<dyn std::error::Error>> {
    Ok(serde_json::from_value(rkube_api::yaml::parse_value(&fs::read_to_string(file)?)?)?)
}

/// Applies the devices' edits to a container on behalf of the runtime.
///
/// # Errors
/// A device is undefined, or needs an edit that only a runtime can apply.
pub fn inject(specs: &[Spec], devices: &[String], config: &mut ContainerConfig) -> Result<()> {
    let mut used = BTreeSet::new();
    for name in devices {
        let (spec, device) = find(specs, name)?;
        let common = used.insert(spec).then_some(&specs[spec].container_edits);
        for edits in common.into_iter().chain([&device.container_edits]) {
            apply(edits, config)
                .with_context(|| format!("the agent cannot inject device {name}"))?;
        }
    }
    Ok(())
}

/// The device named `vendor/class=name`, and the index of its spec.
fn find<'a>(specs: &'a [Spec], name: &str) -> Result<(usize, &'a Device)> {
    let all = specs.iter().enumerate().flat_map(|(at, s)| s.devices.iter().map(move |d| (at, d)));
    let mut found = all.filter(|(at, d)| name.split_once('=') == Some((&specs[*at].kind, &d.name)));
    let none = || format!("no CDI spec in {} defines {name}", SPEC_DIRS.join(" or "));
    let (at, device) = found.next().with_context(none)?;
    if found.any(|(other, _)| specs[other].dir == specs[at].dir) {
        bail!("{name} is defined twice in {}", specs[at].dir);
    }
    Ok((at, device))
}

/// Applies CDI edits. As in container runtimes, an edit replaces an existing entry with the same name or path.
fn apply(edits: &Value, config: &mut ContainerConfig) -> Result<()> {
    let edits = Option::<Edits>::deserialize(edits)?.unwrap_or_default();
    for variable in edits.env {
        let (key, value) =
            variable.split_once('=').with_context(|| format!("invalid env entry {variable:?}"))?;
        config.envs.retain(|known| known.key != key);
        config.envs.push(cri::KeyValue { key: key.into(), value: value.into() });
    }
    for node in edits.device_nodes {
        config.devices.retain(|known| known.container_path != node.path);
        config.devices.push(cri::Device {
            host_path: node.host_path.unwrap_or_else(|| node.path.clone()),
            container_path: node.path,
            permissions: node.permissions.unwrap_or_else(|| "rwm".into()),
        });
    }
    for Mount { host_path, container_path, r#type, options } in edits.mounts {
        if let Some(word) =
            r#type.iter().chain(&options).find(|w| !MOUNT_OPTIONS.contains(&w.as_str()))
        {
            bail!("unsupported mount type or option {word:?}");
        }
        let readonly = options.iter().any(|option| option == "ro");
        config.mounts.retain(|known| known.container_path != container_path);
        config.mounts.push(cri::Mount {
            container_path,
            host_path,
            readonly,
            ..Default::default()
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;
    use serde_json::json;

    fn injected(dirs: &[&'static str], names: &[&str]) -> Result<ContainerConfig> {
        let mount =
            |option| json!([{"hostPath": "/lib", "containerPath": "/opt", "options": [option]}]);
        let spec = json!({"cdiVersion": "0.5.0", "kind": "a.b/gpu",
            "containerEdits": {"env": ["GPU=none"], "mounts": mount("ro")},
            "devices": [
                {"name": "0", "containerEdits": {"env": ["GPU=0"]}},
                {"name": "1", "containerEdits": {"deviceNodes": [{"path": "/dev/g1"}]}},
                {"name": "hooked", "containerEdits": {"hooks": [{}]}},
                {"name": "strict", "containerEdits": {"mounts": mount("noexec")}}]});
        let specs = dirs.iter().map(|dir| Spec { dir, ..Spec::deserialize(&spec).unwrap() });
        let names = Vec::from_iter(names.iter().map(|name| format!("a.b/gpu={name}")));
        let mut config = ContainerConfig::default();
        inject(&Vec::from_iter(specs), &names, &mut config).map(|()| config)
    }

    #[test]
    fn spec_edits_are_applied_once_before_device_edits() {
        let config = injected(&SPEC_DIRS, &["0", "1"]).unwrap();
        assert_eq!(config.envs, [cri::KeyValue { key: "GPU".into(), value: "0".into() }]);
        let [container_path, host_path, permissions] =
            ["/dev/g1", "/dev/g1", "rwm"].map(String::from);
        assert_eq!(config.devices, [cri::Device { container_path, host_path, permissions }]);
        let mounts = config.mounts.iter().map(|m| (&*m.host_path, &*m.container_path, m.readonly));
        assert_eq!(Vec::from_iter(mounts), [("/lib", "/opt", true)]);
    }

    #[test]
    fn undefined_devices_and_unsupported_edits_are_reported() {
        for (dirs, name, why) in [
            (SPEC_DIRS, "2", "defines a.b/gpu=2"),
            (SPEC_DIRS, "hooked", "`hooks`"),
            (SPEC_DIRS, "strict", "\"noexec\""),
            (["/etc/cdi"; 2], "0", "twice in /etc/cdi"),
        ] {
            let error = injected(&dirs, &[name]).error_text();
            assert!(error.contains(why), "{error}");
        }
    }
}
