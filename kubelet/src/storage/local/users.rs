//! Detects whether a pod has a volume mounted, by any means.

use super::{data, device};
use crate::host::mounts::device_of;
use std::fs;
use std::path::Path;

/// Whether the volume in `home` is mounted below a pod's directory or is visible to one of its processes.
pub fn is_used(home: &Path, pod_dir: &Path, processes: &[i32]) -> bool {
    let read = |process: &str| {
        fs::read_to_string(format!("/proc/{process}/mountinfo")).unwrap_or_default()
    };
    let on_node = read("thread-self");
    let sign = MountSignature::of(home, &on_node);
    // A recursive hostPath mount of a parent, such as `/`, repeats the node's mounts below another prefix.
    let is_own = |target: &str| !sign.is_in(&on_node, |original| is_copy(target, original));
    sign.is_in(&on_node, |target| Path::new(target).starts_with(pod_dir))
        || processes.iter().any(|pid| sign.is_in(&read(&pid.to_string()), is_own))
}

/// Whether two mount points end in the same two components, such as `pvc-1/mount`.
fn is_copy(target: &str, original: &str) -> bool {
    target.rsplit('/').take(2).eq(original.rsplit('/').take(2))
}

/// Identifies the mounts of a volume in `mountinfo`.
enum MountSignature {
    /// The volume's dedicated device, as `major:minor`.
    Device(String),
    /// The directory's path on the node's filesystem, starting at `/volumes/`.
    Directory(String),
    /// The name of a block device node, which is bind-mounted for pods.
    Node(String),
}

impl MountSignature {
    fn of(home: &Path, mounts: &str) -> Self {
        if let Some(device) = device::attached(home) {
            let name = device.file_name().unwrap_or_default();
            return Self::Node(format!("/{}", name.display()));
        }
        // `stat` would report a separate device for each btrfs subvolume.
        match home.join("mount").canonicalize().ok().and_then(|mount| device_of(mounts, &mount)) {
            Some(device) => Self::Device(device.to_owned()),
            None => {
                let name = home.file_name().unwrap_or_default();
                let dir = data(Path::new(name));
                Self::Directory(format!("/volumes/{}", dir.display()))
            }
        }
    }

    /// Whether one of these mounts is of the volume and has a target that `counts` accepts.
    fn is_in(&self, mounts: &str, counts: impl Fn(&str) -> bool) -> bool {
        mounts.lines().any(|line| {
            let mut fields = line.split(' ').skip(2);
            let (Some(device), Some(root), Some(target)) =
                (fields.next(), fields.next(), fields.next())
            else {
                return false;
            };
            let is_it = match self {
                Self::Device(own) => device == own,
                Self::Node(own) => root.ends_with(own.as_str()),
                Self::Directory(own) => root.find(own.as_str()).is_some_and(|at| {
                    matches!(root.as_bytes().get(at + own.len()), None | Some(b'/'))
                }),
            };
            is_it && counts(target)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_is_identified_by_its_device_or_directory() {
        let mounts = "30 22 7:3 /data /pods/u1/volumes/d rw - ext4 /dev/loop3 rw\n\
            31 22 8:1 /lib/volumes/pvc-1/mount/data/sub /pods/u2/d rw - ext4 /dev/sda1 rw\n";
        let device = |name: &str| MountSignature::Device(name.to_owned());
        assert!(device("7:3").is_in(mounts, |target| target.starts_with("/pods/u1")));
        assert!(!device("7:3").is_in(mounts, |target| target.starts_with("/pods/u2")));
        assert!(!device("7:30").is_in(mounts, |_| true));
        let node = "40 22 0:5 /loop3 /pods/u1/devices/d rw - devtmpfs udev rw\n";
        assert!(
            MountSignature::Node("/loop3".to_owned())
                .is_in(node, |target| target.starts_with("/pods/u1"))
        );
        assert!(!MountSignature::Node("/loop33".to_owned()).is_in(node, |_| true));
        assert!(MountSignature::of(Path::new("/none/pvc-1"), mounts).is_in(mounts, |_| true));
        assert!(!MountSignature::of(Path::new("/none/pvc-10"), mounts).is_in(mounts, |_| true));
    }
}
