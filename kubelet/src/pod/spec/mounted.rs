//! Derives from the spec which of a pod's volumes a container mounts, and their status entries.

use super::containers::specs;
use k8s_openapi::api::core::v1::{
    Container, ImageVolumeSource, ImageVolumeStatus, Pod, Volume, VolumeMount, VolumeMountStatus,
    VolumeStatus,
};
use rkube_api::extensions::linked_paths;
use std::collections::{BTreeMap, BTreeSet};

/// The volumes that a container of the pod mounts or uses as a device, and the claims of its linked paths. As upstream,
/// the node ignores the others, so the objects that they name need not exist.
pub fn volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
    let regular = specs(pod).map(|(c, _)| (&c.volume_mounts, &c.volume_devices));
    let ephemeral = pod.spec.iter().flat_map(|spec| spec.ephemeral_containers.iter().flatten());
    let mut used: BTreeSet<&str> = BTreeSet::new();
    for (mounts, devices) in regular.chain(ephemeral.map(|c| (&c.volume_mounts, &c.volume_devices)))
    {
        used.extend(mounts.iter().flatten().map(|mount| mount.name.as_str()));
        used.extend(devices.iter().flatten().map(|device| device.name.as_str()));
    }
    let declared = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let linked = linked_paths::of_pod(pod);
    declared.filter(move |volume| {
        used.contains(volume.name.as_str()) || linked.contains_key(&volume.name)
    })
}

/// A container's mount at a path, with its volume.
pub fn mount_at<'a>(
    pod: &'a Pod,
    container: &'a Container,
    path: &str,
) -> Option<(&'a VolumeMount, &'a Volume)> {
    let mount = container.volume_mounts.iter().flatten().find(|mount| mount.mount_path == path)?;
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    Some((mount, volumes.find(|volume| volume.name == mount.name)?))
}

/// The image volumes that a container mounts, by name.
pub fn images<'a>(pod: &'a Pod, container: &Container) -> BTreeMap<&'a str, &'a ImageVolumeSource> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let is_mounted =
        |name: &str| container.volume_mounts.iter().flatten().any(|mount| mount.name == name);
    volumes
        .filter(|volume| is_mounted(&volume.name))
        .filter_map(|volume| Some((volume.name.as_str(), volume.image.as_ref()?)))
        .collect()
}

/// The paths at which a container mounts image volumes.
pub fn image_paths<'a>(pod: &Pod, container: &'a Container) -> Vec<&'a str> {
    let images = images(pod, container);
    let mounts = container.volume_mounts.iter().flatten();
    mounts.filter(|m| images.contains_key(&*m.name)).map(|m| m.mount_path.as_str()).collect()
}

/// The `volumeMounts` of a container's status. `images` has the references of its image volumes; `can_recurse` is
/// whether this node supports recursive read-only mounts.
pub fn mount_statuses(
    container: &Container,
    images: &BTreeMap<String, String>,
    can_recurse: bool,
) -> Vec<VolumeMountStatus> {
    let mounts = container.volume_mounts.iter().flatten();
    let to_status = |mount: &VolumeMount| {
        let is_recursive = match mount.recursive_read_only.as_deref() {
            Some("Enabled") => true,
            Some("IfPossible") => can_recurse,
            _ => false,
        };
        let recursive = if is_recursive { "Enabled" } else { "Disabled" };
        let image = images.get(&mount.name).map(|reference| VolumeStatus {
            image: Some(ImageVolumeStatus { image_ref: reference.clone() }),
        });
        let is_read_only = mount.read_only == Some(true);
        VolumeMountStatus {
            mount_path: mount.mount_path.clone(),
            name: mount.name.clone(),
            read_only: is_read_only.then_some(true),
            recursive_read_only: is_read_only.then(|| recursive.to_owned()),
            volume_status: image,
        }
    };
    mounts.map(to_status).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_volume_is_used_if_any_container_names_it() {
        let mounts = |name: &str| json!([{"name": "c", "volumeMounts": [{"name": name, "mountPath": "/v"}]}]);
        let names = ["init", "unused", "device", "ephemeral"];
        let pod = json!({"spec": {"volumes": names.map(|name| json!({"name": name})),
            "initContainers": mounts("init"), "ephemeralContainers": mounts("ephemeral"),
            "containers": [{"name": "c", "volumeDevices": [{"name": "device", "devicePath": "/d"}]}]}});
        let pod: Pod = serde_json::from_value(pod).unwrap();
        let used: Vec<&str> = volumes(&pod).map(|volume| volume.name.as_str()).collect();
        assert_eq!(used, ["init", "device", "ephemeral"]);
    }

    #[test]
    fn mount_statuses_report_image_refs_and_recursive_read_only() {
        let mount = |name: &str, more: serde_json::Value| {
            let mut mount = json!({"name": name, "mountPath": format!("/{name}")});
            mount.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            mount
        };
        let container = serde_json::from_value(json!({"name": "c", "volumeMounts": [
            mount("data", json!({})),
            mount("tools", json!({"readOnly": true})),
            mount("tree", json!({"readOnly": true, "recursiveReadOnly": "IfPossible"}))]}));
        let images = BTreeMap::from([("tools".to_owned(), "a/b@sha256:12".to_owned())]);
        let statuses = mount_statuses(&container.unwrap(), &images, true);
        let image = json!({"image": {"imageRef": "a/b@sha256:12"}});
        let recursive = |mode: &str| json!({"readOnly": true, "recursiveReadOnly": mode});
        let mut tools = mount("tools", recursive("Disabled"));
        tools["volumeStatus"] = image;
        let expected =
            json!([mount("data", json!({})), tools, mount("tree", recursive("Enabled"))]);
        assert_eq!(serde_json::to_value(statuses).unwrap(), expected);
    }
}
