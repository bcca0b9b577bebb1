//! The devices allocated to a container, and the container edits that their plugin requires.

use rkube_cri::Map;
use rkube_cri::config::{self as cri, ContainerConfig};
use rkube_proto::devices::{self as wire, ContainerAllocateResponse};
use serde::{Deserialize, Serialize};

/// One container's allocation of one resource.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Grant {
    pub container: String,
    pub resource: String,
    pub ids: Vec<String>,
    /// Whether `PreStartContainer` must be called before each start.
    pub pre_start: bool,
    pub edits: Edits,
}

/// A plugin's Allocate response. It is persisted, so that a container can restart while the plugin is unavailable.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Edits {
    env: Map,
    annotations: Map,
    mounts: Vec<Mount>,
    files: Vec<DeviceFile>,
    cdi: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Mount {
    host: String,
    inside: String,
    readonly: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct DeviceFile {
    host: String,
    inside: String,
    permissions: String,
}

impl Edits {
    /// Whether the devices are available only through CDI. Plugins list device files too in order to support runtimes
    /// without CDI.
    pub fn needs_cdi(&self) -> bool {
        !self.cdi.is_empty() && self.files.is_empty()
    }

    /// Applies the edits to a container. As upstream, existing names and paths are not overridden.
    pub fn apply(self, config: &mut ContainerConfig) {
        for (key, value) in self.env {
            if config.envs.iter().all(|known| known.key != key) {
                config.envs.push(cri::KeyValue { key, value });
            }
        }
        for (key, value) in self.annotations {
            config.annotations.entry(key).or_insert(value);
        }
        for Mount { host: host_path, inside: container_path, readonly } in self.mounts {
            if config.mounts.iter().all(|known| known.container_path != container_path) {
                config.mounts.push(cri::Mount {
                    container_path,
                    host_path,
                    readonly,
                    ..Default::default()
                });
            }
        }
        for DeviceFile { host: host_path, inside: container_path, permissions } in self.files {
            if config.devices.iter().all(|known| known.container_path != container_path) {
                config.devices.push(cri::Device { container_path, host_path, permissions });
            }
        }
        for name in self.cdi {
            if config.cdi_devices.iter().all(|known| known.name != name) {
                config.cdi_devices.push(cri::CdiDevice { name });
            }
        }
    }
}

impl From<ContainerAllocateResponse> for Edits {
    fn from(response: ContainerAllocateResponse) -> Self {
        let mount = |m: wire::Mount| Mount {
            host: m.host_path,
            inside: m.container_path,
            readonly: m.read_only,
        };
        let file = |d: wire::DeviceSpec| DeviceFile {
            host: d.host_path,
            inside: d.container_path,
            permissions: d.permissions,
        };
        Self {
            env: response.envs,
            annotations: response.annotations,
            mounts: response.mounts.into_iter().map(mount).collect(),
            files: response.devices.into_iter().map(file).collect(),
            cdi: response.cdi_devices.into_iter().map(|device| device.name).collect(),
        }
    }
}
