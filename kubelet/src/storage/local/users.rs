//! Detects whether a pod has a volume mounted, by any means. A failed read is an error, and never counts as "unused".

use super::{Volumes, check_name, data, device};
use crate::host::mount_table::{Mount, MountTable};
use crate::host::rooted::if_exists;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

impl Volumes {
    /// The UIDs of the pods that have a volume mounted below their directories.
    pub fn users(&self, name: &str) -> io::Result<BTreeSet<String>> {
        check_name(name).map_err(io::Error::other)?;
        let on_node = MountTable::read()?;
        let signature = MountSignature::of(&self.dir.join(name), &on_node)?;
        // The table has no symbolic links.
        let Some(pods_dir) = if_exists(self.config.pods_dir().canonicalize())? else {
            return Ok(BTreeSet::new());
        };
        let pod_of = |target: &Path| {
            let uid = target.strip_prefix(&pods_dir).ok()?.iter().next()?;
            Some(uid.to_string_lossy().into_owned())
        };
        Ok(signature.targets(&on_node).filter_map(pod_of).collect())
    }

    /// Whether a volume is mounted for the pod with this UID, or is visible to one of its processes.
    pub fn is_used_by(&self, name: &str, uid: &str, processes: &[i32]) -> io::Result<bool> {
        if check_name(name).is_err() {
            return Ok(false);
        }
        if self.users(name)?.contains(uid) {
            return Ok(true);
        }
        let on_node = MountTable::read()?;
        let signature = MountSignature::of(&self.dir.join(name), &on_node)?;
        // A recursive hostPath mount of a parent, such as `/`, repeats the node's mounts below another prefix.
        let is_own =
            |target: &Path| !signature.targets(&on_node).any(|original| is_copy(target, original));
        for pid in processes {
            let in_process = MountTable::of_process(*pid)?;
            if signature.targets(&in_process).any(is_own) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Whether two mount points end in the same two components, such as `pvc-1/mount`.
fn is_copy(target: &Path, original: &Path) -> bool {
    target.iter().rev().take(2).eq(original.iter().rev().take(2))
}

/// Identifies the mounts of a volume in `mountinfo`.
enum MountSignature {
    /// The volume's dedicated device, as `major:minor`.
    Device(String),
    /// The end of the directory's path, from the volume's name on. Any of its parents may be the root of a disk.
    Directory(PathBuf),
    /// The name of a block device node, which is bind-mounted for pods.
    Node(OsString),
}

impl MountSignature {
    fn of(home: &Path, mounts: &MountTable) -> io::Result<Self> {
        if let Some(device) = device::attached(home)? {
            return Ok(Self::Node(device.file_name().unwrap_or_default().to_owned()));
        }
        // `stat` would report a separate device for each btrfs subvolume.
        let mount_point = if_exists(home.canonicalize())?.map(|home| home.join("mount"));
        Ok(match mount_point.and_then(|path| mounts.at(&path)) {
            Some(mount) => Self::Device(mount.device.clone()),
            None => Self::Directory(data(Path::new(home.file_name().unwrap_or_default()))),
        })
    }

    fn matches(&self, mount: &Mount) -> bool {
        match self {
            Self::Device(device) => mount.device == *device,
            Self::Node(name) => mount.root.ends_with(name),
            Self::Directory(path) => mount.root.ancestors().any(|dir| dir.ends_with(path)),
        }
    }

    /// Where the volume, or a part of it, is mounted.
    fn targets<'a>(&self, table: &'a MountTable) -> impl Iterator<Item = &'a Path> {
        let own = table.mounts().iter().filter(move |mount| self.matches(mount));
        own.map(|mount| mount.target.as_path())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::KubeletConfig;
    use crate::host::mounts::{unmount_below, while_proc_is_unreadable, with_own_mounts};
    use nix::mount::{MsFlags, mount};
    use std::fs;
    use std::os::unix::ffi::OsStringExt;

    #[test]
    fn mount_is_identified_by_its_device_or_directory() {
        let mounts = b"30 22 7:3 /data /image rw - ext4 /dev/loop3 rw\n\
            31 22 8:1 /lib/volumes/pvc-1/mount/data/sub /sub-path rw - ext4 /dev/sda1 rw\n\
            32 22 8:2 /pvc-2/mount/data /own-disk rw - ext4 /dev/sda2 rw\n\
            40 22 0:5 /loop3 /block rw - devtmpfs udev rw\n";
        let table = MountTable::parse(mounts).unwrap();
        let directory = |home: &str| MountSignature::of(Path::new(home), &table).unwrap();
        for (signature, expected) in [
            (MountSignature::Device("7:3".into()), Some("/image")),
            (MountSignature::Device("7:30".into()), None),
            (MountSignature::Node("loop3".into()), Some("/block")),
            (MountSignature::Node("loop33".into()), None),
            (directory("/none/pvc-1"), Some("/sub-path")),
            (directory("/none/pvc-2"), Some("/own-disk")),
            (directory("/none/pvc-10"), None),
        ] {
            let targets = Vec::from_iter(signature.targets(&table));
            assert_eq!(targets, Vec::from_iter(expected.map(Path::new)));
        }
    }

    fn bind(source: &Path, target: &Path) {
        fs::create_dir_all(target).unwrap();
        mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
    }

    #[test]
    fn used_volume_is_kept_with_unusual_paths_and_failing_reads() {
        with_own_mounts(|dir| {
            let config = KubeletConfig {
                data_dir: dir.join("a b"),
                eviction_disk_enough_mib: 0,
                ..KubeletConfig::default()
            };
            fs::create_dir(&config.data_dir).unwrap();
            bind(&config.data_dir, &dir.join(OsString::from_vec(b"caf\xe9".into())));
            let volumes = Volumes::new(&config);
            let created = [
                ("limited", volumes.put("limited", 16 << 20).unwrap()),
                ("unlimited", volumes.put_unlimited("unlimited").unwrap()),
            ];
            for (name, volume) in created {
                bind(&volume.path, &config.pod_dir("u1").join("volumes/data"));
                assert_eq!(volumes.users(name).unwrap(), ["u1".to_owned()].into());
                assert!(volumes.retire(name).is_err());
                while_proc_is_unreadable(|| {
                    assert!(volumes.users(name).is_err());
                    assert!(volumes.retire(name).is_err());
                });
                assert_eq!(unmount_below(&config.pod_dir("u1")).unwrap(), 1);
                assert!(volume.path.is_dir());
                volumes.retire(name).unwrap();
            }
        });
    }
}
