//! Tests of local volumes with real loop mounts, in a private mount namespace and a temporary directory. They need
//! root.

use super::*;
use nix::mount::{MsFlags, mount};
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use rkube_testing::ErrorText;
use std::assert_matches;
use std::fs::File;
use std::io::Write;

const MIB: u64 = 1 << 20;

fn with_own_mounts(test: impl FnOnce(&KubeletConfig) + Send) {
    crate::host::mounts::with_own_mounts(|dir| {
        test(&KubeletConfig {
            data_dir: dir.to_owned(),
            eviction_disk_enough_mib: 0,
            ..KubeletConfig::default()
        });
    });
}

/// Writes until a write fails or `max_bytes` is reached.
fn fill(file: &Path, max_bytes: u64) -> io::Result<()> {
    let mut file = File::create(file)?;
    for _ in 0..max_bytes / MIB {
        file.write_all(&vec![1; MIB as usize])?;
    }
    file.sync_all()
}

#[test]
fn data_survives_agent_restart_and_reboot() {
    with_own_mounts(|config| {
        let volume = Volumes::new(config).put("pvc-1", 32 * MIB).unwrap();
        assert_eq!((volume.bytes, volume.enforced), (32 * MIB, true));
        assert_eq!(fs::metadata(&volume.path).unwrap().permissions().mode() & 0o7777, 0o777);
        assert_eq!(names(&volume.path).count(), 0, "databases require an empty directory");
        fs::write(volume.path.join("kept"), "1").unwrap();
        assert_eq!(Volumes::new(config).open("pvc-1").unwrap(), volume.path);
        // Simulates a reboot.
        tools::unmount(&config.data_dir.join("volumes/pvc-1/mount")).unwrap();
        assert!(!volume.path.exists());
        let volumes = Volumes::new(config);
        assert_eq!(volumes.open("pvc-1").unwrap(), volume.path);
        assert_eq!(fs::read_to_string(volume.path.join("kept")).unwrap(), "1");
        assert_eq!(volumes.put("pvc-1", 16 * MIB).unwrap(), volume, "a volume never shrinks");
        assert_eq!(fs::read_to_string(volume.path.join("kept")).unwrap(), "1");
    });
}

#[test]
fn unlimited_volume_is_a_plain_directory_that_reserves_nothing() {
    with_own_mounts(|config| {
        let volumes = Volumes::new(config);
        let volume = volumes.put_unlimited("pvc-1").unwrap();
        assert_eq!((volume.bytes, volume.enforced), (0, false));
        assert_eq!(fs::metadata(&volume.path).unwrap().permissions().mode() & 0o7777, 0o755);
        fill(&volume.path.join("large"), 2 * MIN_VOLUME_BYTES).unwrap();
        assert_eq!(volumes.put_unlimited("pvc-1").unwrap(), volume);
        assert_eq!(volumes.put("pvc-1", u64::MAX / 2).unwrap(), volume);
        assert!(volumes.open("pvc-1").unwrap().join("large").exists());
        volumes.remove("pvc-1").unwrap();
        assert!(!volume.path.exists());
    });
}

/// Writes `mib` MiB as an unprivileged user, because quotas do not apply to root. Returns the error output if that
/// fails.
fn fill_as_user(file: &Path, mib: u64) -> String {
    let options = ["--reuid=1000", "--regid=1000", "--clear-groups", "dd", "if=/dev/zero", "bs=1M"];
    let mut write = std::process::Command::new("setpriv");
    write.args(options).arg(format!("count={mib}")).arg(format!("of={}", file.display()));
    let ended = write.output().unwrap();
    if ended.status.success() {
        String::new()
    } else {
        String::from_utf8_lossy(&ended.stderr).into()
    }
}

#[test]
#[ignore = "needs a filesystem with project quotas: make vm"]
fn quota_enforces_the_volume_size() {
    with_own_mounts(|config| {
        fs::set_permissions(&config.data_dir, fs::Permissions::from_mode(0o755)).unwrap();
        let volumes = Volumes::new(config);
        let volume = volumes.put("pvc-1", 16 * MIB).unwrap();
        let other = volumes.put("pvc-2", 16 * MIB).unwrap();
        let home = config.data_dir.join("volumes/pvc-1");
        assert_eq!(VolumeMetadata::read(&home).unwrap().unwrap().kept, BackendKind::Quota);
        let size = nix::sys::statvfs::statvfs(&volume.path).unwrap();
        assert_eq!(size.blocks() * size.fragment_size(), 16 * MIB, "a pod sees its size");
        let error = fill_as_user(&volume.path.join("a"), 17);
        assert!(error.contains("quota exceeded") || error.contains("No space left"), "{error}");
        assert_eq!(fill_as_user(&other.path.join("a"), 8), "");
        assert_eq!(volumes.put("pvc-1", 64 * MIB).unwrap().bytes, 64 * MIB);
        assert_eq!(fill_as_user(&volume.path.join("b"), 32), "");
        volumes.remove("pvc-1").unwrap();
        // A volume recreated under the same name has a new limit and no usage.
        let again = volumes.put("pvc-1", 16 * MIB).unwrap();
        assert_eq!(fill_as_user(&again.path.join("a"), 12), "");
        assert_ne!(fill_as_user(&again.path.join("b"), 8), "");
    });
}

#[test]
fn full_volume_rejects_writes_until_it_is_expanded() {
    with_own_mounts(|config| {
        let volumes = Volumes::new(config);
        let volume = volumes.put("pvc-1", 16 * MIB).unwrap();
        let other = volumes.put("pvc-2", 16 * MIB).unwrap();
        let full = fill(&volume.path.join("a"), 19 * MIB).unwrap_err();
        assert_eq!(full.kind(), io::ErrorKind::StorageFull);
        fill(&other.path.join("a"), 8 * MIB).unwrap();
        assert_eq!(volumes.put("pvc-1", 64 * MIB).unwrap().bytes, 64 * MIB);
        fill(&volume.path.join("b"), 32 * MIB).unwrap();
        assert_eq!(
            VolumeMetadata::read(&config.data_dir.join("volumes/pvc-1")).unwrap().unwrap().bytes,
            64 * MIB
        );
    });
}

#[test]
fn an_image_holds_the_requested_bytes_and_one_file_per_4_kib() {
    with_own_mounts(|config| {
        let volumes = Volumes::new(config);
        // A repeated name expands the existing volume.
        for (name, mib) in [("a", 4), ("b", 100), ("b", 300), ("c", 1024)] {
            let volume = volumes.put_as(name, mib * MIB, &[BackendKind::Image]).unwrap();
            let stat = nix::sys::statvfs::statvfs(&volume.path).unwrap();
            let available = stat.blocks_available() * stat.fragment_size();
            let expected = mib * MIB..mib * MIB * 11 / 10 + 2 * MIB;
            assert!(expected.contains(&available), "{mib} MiB: {available} bytes");
            assert!(stat.files_free() >= mib * 256, "{mib} MiB: {} inodes", stat.files_free());
        }
        fill(&volumes.open("b").unwrap().join("data"), 300 * MIB).unwrap();
    });
}

#[test]
fn offline_expansion_waits_for_a_program_that_probes_the_device() {
    with_own_mounts(|config| {
        let volume = Volumes::new(config).put_as("a", 4 * MIB, &[BackendKind::Image]).unwrap();
        let home = config.data_dir.join("volumes/a");
        let device = File::open(image::device(&image::file(&home)).unwrap()).unwrap();
        let mut probe = std::process::Command::new("sleep").arg("1").stdin(device).spawn().unwrap();
        let grown = image::grow_offline(&home);
        probe.wait().unwrap();
        grown.unwrap();
        assert!(volume.path.is_dir());
    });
}

#[test]
fn the_reported_free_space_fits_a_claim_with_its_metadata() {
    for free in [7 * MIB, 100 * MIB, 4097 * MIB, 1 << 40] {
        let needed = image::size_for(image::capacity_of(free));
        assert!((free - free / 100..=free).contains(&needed), "{free}: {needed}");
    }
}

/// Some sandboxes drop `CAP_SYS_RESOURCE` from root, without which a mounted filesystem cannot be resized.
fn may_resize_mounted() -> bool {
    let status = fs::read_to_string("/proc/thread-self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("CapEff:")).unwrap();
    u64::from_str_radix(line.trim(), 16).unwrap() & (1 << 24) != 0
}

#[test]
fn volume_expands_online() {
    with_own_mounts(|config| {
        let volumes = Volumes::new(config);
        let volume = volumes.put("pvc-1", 16 * MIB).unwrap();
        let mut open = File::create(volume.path.join("open")).unwrap();
        let grown = volumes.put("pvc-1", 64 * MIB);
        open.write_all(b"1").unwrap();
        if may_resize_mounted() {
            fill(&volume.path.join("b"), 32 * MIB).unwrap();
        } else {
            let error = grown.unwrap_err().to_string();
            assert!(error.contains("can be expanded only when it is not in use"), "{error}");
            drop(open);
            assert_eq!(volumes.put("pvc-1", 64 * MIB).unwrap().bytes, 64 * MIB);
        }
        assert_eq!(fs::read_to_string(volume.path.join("open")).unwrap(), "1");
    });
}

#[test]
#[ignore = "needs CAP_SYS_RESOURCE to resize a mounted filesystem: make vm"]
fn mounted_filesystem_is_expanded_online() {
    with_own_mounts(|config| {
        assert!(may_resize_mounted());
        let volumes = Volumes::new(config);
        // Force an image: a filesystem with quotas would not use one.
        let volume = volumes.put_as("pvc-1", 16 * MIB, &[BackendKind::Image]).unwrap();
        let mut open = File::create(volume.path.join("open")).unwrap();
        assert_eq!(volumes.put("pvc-1", 64 * MIB).unwrap().bytes, 64 * MIB);
        open.write_all(b"1").unwrap();
        fill(&volume.path.join("b"), 32 * MIB).unwrap();
        assert_eq!(fs::read_to_string(volume.path.join("open")).unwrap(), "1");
    });
}

#[test]
fn deleted_data_frees_disk_space() {
    with_own_mounts(|config| {
        let volumes = Volumes::new(config);
        let volume = volumes.put("pvc-1", 64 * MIB).unwrap();
        let home = config.data_dir.join("volumes/pvc-1");
        fill(&volume.path.join("a"), 32 * MIB).unwrap();
        assert!(volumes.image.used(&home) > 32 * MIB);
        fs::remove_file(volume.path.join("a")).unwrap();
        sync_directory(&volume.path).unwrap();
        while volumes.image.used(&home) > 16 * MIB {
            std::thread::yield_now();
        }
        let image = home.join("image");
        volumes.remove("pvc-1").unwrap();
        volumes.remove("pvc-1").unwrap();
        assert!(!home.exists());
        let left =
            tools::run("losetup", ["--list", "--noheadings", "--output", "BACK-FILE"]).unwrap();
        assert!(!left.contains(image.to_str().unwrap()), "{left}");
        let error = volumes.open("pvc-1").error_text();
        assert!(error.starts_with("volume pvc-1 is not on this node"), "{error}");
    });
}

#[test]
fn lost_data_is_an_error_instead_of_an_empty_directory() {
    with_own_mounts(|config| {
        let volumes = Volumes::new(config);
        let home = config.data_dir.join("volumes/pvc-1");
        volumes.put("pvc-1", 16 * MIB).unwrap();
        tools::unmount(&home.join("mount")).unwrap();
        fs::remove_file(home.join("image")).unwrap();
        for error in
            [volumes.open("pvc-1").error_text(), volumes.put("pvc-1", 32 * MIB).error_text()]
        {
            assert!(error.contains("pvc-1/image no longer exists"), "{error}");
        }
        fs::remove_file(home.join("volume.json")).unwrap();
        let record_error = volumes.put("pvc-1", 16 * MIB).unwrap_err().to_string();
        assert!(record_error.contains("volume.json: No such file or directory"), "{record_error}");
        volumes.remove("pvc-1").unwrap();
        assert!(!home.exists());
    });
}

#[test]
fn plain_directory_volume_is_expanded_and_reports_lost_data() {
    with_own_mounts(|config| {
        let volumes = Volumes::new(config);
        let home = config.data_dir.join("volumes/pvc-1");
        fs::create_dir_all(&home).unwrap();
        assert!(volumes.directory.create(&home, MIB).is_ok());
        VolumeMetadata::new(MIB, BackendKind::Directory).write(&home).unwrap();
        let volume = volumes.put("pvc-1", 8 * MIB).unwrap();
        assert_eq!((volume.bytes, volume.enforced), (8 * MIB, false));
        fs::remove_dir_all(&volume.path).unwrap();
        let error = volumes.open("pvc-1").error_text();
        assert!(error.starts_with("the data of volume pvc-1 is lost"), "{error}");
    });
}

#[test]
fn plain_directory_is_the_fallback_without_loop_devices() {
    with_own_mounts(|config| {
        for name in names(Path::new("/dev")).filter(|name| name.starts_with("loop")) {
            let device = Path::new("/dev").join(name);
            mount(Some("/dev/null"), &device, None::<&str>, MsFlags::MS_BIND, None::<&str>)
                .unwrap();
        }
        let volume = Volumes::new(config).put("pvc-1", 16 * MIB).unwrap();
        assert!(!volume.enforced && volume.path.is_dir());
        let home = config.data_dir.join("volumes/pvc-1");
        assert!(!home.join("image").exists());
        assert_eq!(Volumes::new(config).open("pvc-1").unwrap(), volume.path);
    });
}

/// A container's `/dev` lacks the loop devices that the kernel added after its start.
#[test]
fn missing_nodes_of_loop_devices_are_created() {
    with_own_mounts(|config| {
        mount(Some("own"), "/dev", Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
        for (node, major, minor) in [("/dev/null", 1, 3), ("/dev/loop-control", 10, 237)] {
            mknod(node, SFlag::S_IFCHR, Mode::S_IRWXU, makedev(major, minor)).unwrap();
        }
        let volumes = Volumes::new(config);
        assert!(volumes.put("pvc-1", 16 * MIB).unwrap().enforced);

        for device in loop_devices::LoopDevice::all()
            .unwrap()
            .into_iter()
            .filter(|device| device.node().exists())
        {
            fs::remove_file(device.node()).unwrap();
        }
        volumes.put_device("pvc-2", MIB).unwrap();
        volumes.attach_device("pvc-2", |device| Ok(fs::write(device, "text")?)).unwrap();
        volumes.detach_unused_devices().unwrap();
        assert!(fs::read(config.data_dir.join("volumes/pvc-2/disk")).unwrap().starts_with(b"text"));
    });
}

#[test]
fn volume_in_use_is_detected_and_not_removed() {
    with_own_mounts(|config| {
        let volumes = Volumes::new(config);
        let volume = volumes.put("pvc-1", 16 * MIB).unwrap();
        let target = config.pod_dir("u1").join("volumes/data");
        fs::create_dir_all(&target).unwrap();
        assert!(!volumes.is_used_by("pvc-1", "u1", &[]).unwrap());
        mount(Some(&volume.path), &target, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
        assert!(
            volumes.is_used_by("pvc-1", "u1", &[]).unwrap()
                && !volumes.is_used_by("pvc-1", "u2", &[]).unwrap()
        );
        let file = File::create(volume.path.join("open")).unwrap();
        assert_matches!(volumes.remove("pvc-1"), Err(VolumeError::Busy(_)));
        assert!(volume.path.join("open").exists());
        drop(file);
    });
}

#[test]
fn sweep_removes_interrupted_creations_and_removals() {
    with_own_mounts(|config| {
        let volumes = Volumes::new(config);
        let dir = config.data_dir.join("volumes");
        let half = dir.join(CREATING_DIR).join("pvc-1");
        fs::create_dir_all(&half).unwrap();
        assert!(volumes.image.create(&half, 16 * MIB).is_ok());
        volumes.image.open(&half).unwrap();
        fs::create_dir_all(dir.join(REMOVING_DIR).join("pvc-2/mount/data")).unwrap();
        volumes.sweep().unwrap();
        assert_eq!(names(&dir.join(CREATING_DIR)).chain(names(&dir.join(REMOVING_DIR))).count(), 0);
    });
}

#[test]
fn only_valid_object_names_are_accepted() {
    let good = ["pvc-1", "a.b-c", "0"];
    assert!(good.iter().all(|name| check_name(name).is_ok()));
    let long = "a".repeat(254);
    for bad in ["", ".", "..", ".new", "a/b", "../a", "A", "a..b", "-a", "a-", "a\n", &long] {
        assert!(matches!(check_name(bad), Err(VolumeError::Invalid(_))), "{bad:?}");
    }
}

#[test]
fn volume_larger_than_the_disk_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let config = KubeletConfig { data_dir: dir.path().to_owned(), ..KubeletConfig::default() };
    let volumes = Volumes::new(&config);
    let error = volumes.put("pvc-1", 1 << 60).unwrap_err();
    assert!(matches!(error, VolumeError::NoSpace(_)), "{error}");
    assert_eq!(names(&dir.path().join("volumes")).count(), 0);
}

#[test]
fn deferred_expansion_is_applied_at_the_next_open() {
    with_own_mounts(|config| {
        let volumes = Volumes::new(config);
        let volume = volumes.put("pvc-1", 16 * MIB).unwrap();
        let of_pod = config.data_dir.join("pod");
        fs::create_dir(&of_pod).unwrap();
        let bind = MsFlags::MS_BIND;
        mount(Some(&volume.path), &of_pod, None::<&str>, bind, None::<&str>).unwrap();
        // With `CAP_SYS_RESOURCE`, a volume in use is expanded at once.
        if let Err(error) = volumes.put("pvc-1", 64 * MIB) {
            assert!(error.to_string().ends_with("only when no pod uses it"), "{error}");
        }
        tools::unmount(&of_pod).unwrap();
        volumes.open("pvc-1").unwrap();
        fill(&volume.path.join("a"), 40 * MIB).unwrap();
        assert_eq!(volumes.put("pvc-1", 64 * MIB).unwrap().bytes, 64 * MIB);
    });
}

fn unmount(place: &Path) {
    nix::mount::umount(place).unwrap();
}

/// Bind-mounts a volume's device at a path, as in a pod's directory.
fn bind_device(volumes: &Volumes, name: &str, place: &Path) {
    fs::create_dir_all(place.parent().unwrap()).unwrap();
    fs::write(place, "").unwrap();
    let bind = |device: &Path| {
        let bound = mount(Some(device), place, None::<&str>, MsFlags::MS_BIND, None::<&str>);
        Ok(bound?)
    };
    volumes.attach_device(name, bind).unwrap();
}

fn size_of_device(device: &Path) -> u64 {
    let size = tools::run("blockdev", ["--getsize64".as_ref(), device.as_os_str()]);
    size.unwrap().parse().unwrap()
}

#[test]
fn block_device_stays_attached_while_in_use_and_expands_online() {
    with_own_mounts(|config| {
        let volumes = Volumes::new(config);
        let home = config.data_dir.join("volumes/pvc-1");
        let volume = volumes.put_device("pvc-1", 16 * MIB).unwrap();
        assert_eq!(volume, Volume { path: home.join("disk"), bytes: 16 * MIB, enforced: true });
        assert!(volumes.device.used(&home) >= 16 * MIB, "its space is preallocated");
        assert_eq!(device::attached(&home).unwrap(), None);

        let places = ["u1", "u2"].map(|uid| config.pod_dir(uid).join("devices/data"));
        places.iter().for_each(|place| bind_device(&volumes, "pvc-1", place));
        fs::write(&places[0], "kept").unwrap();
        assert!(
            volumes.is_used_by("pvc-1", "u1", &[]).unwrap()
                && !volumes.is_used_by("pvc-1", "u3", &[]).unwrap()
        );
        assert_matches!(volumes.remove("pvc-1"), Err(VolumeError::Busy(_)));
        assert_eq!(volumes.put_device("pvc-1", 32 * MIB).unwrap().bytes, 32 * MIB);
        assert_eq!(places.each_ref().map(|place| size_of_device(place)), [32 * MIB; 2]);

        // One pod is removed, then the other, which only the next agent process notices.
        unmount(&places[0]);
        volumes.detach_unused_devices().unwrap();
        assert!(device::attached(&home).unwrap().is_some());
        unmount(&places[1]);
        let volumes = Volumes::new(config);
        volumes.detach_unused_devices().unwrap();
        assert_eq!(device::attached(&home).unwrap(), None);
        assert!(fs::read(home.join("disk")).unwrap().starts_with(b"kept"));

        bind_device(&volumes, "pvc-1", &places[0]);
        assert_eq!(detach_below(&config.data_dir).unwrap(), 1);
        unmount(&places[0]);
        let error = volumes.put("pvc-1", 16 * MIB).unwrap_err().to_string();
        assert_eq!(error, "volume pvc-1 already exists with a different volumeMode");
        volumes.remove("pvc-1").unwrap();
        assert!(!home.exists());
    });
}

#[test]
fn replaced_data_stays_for_a_day_and_abandoned_data_is_removed() {
    with_own_mounts(|config| {
        let volumes = Volumes::new(config);
        let now = jiff::Timestamp::now();
        let file = volumes.put("pvc-1", 8 * MIB).unwrap().path.join("file");
        fs::write(&file, "old").unwrap();
        let new = volumes.prepare("pvc-1", Some(8 * MIB), false).unwrap();
        fs::write(new.open().unwrap().join("file"), "new").unwrap();
        volumes.expire(now);
        volumes.activate(&[new]).unwrap();
        // Simulates a crash.
        std::mem::forget((
            volumes.prepare("pvc-1", None, false).unwrap(),
            volumes.scratch().unwrap(),
        ));

        let volumes = Volumes::new(config);
        let after = |hours| {
            volumes.expire(now + jiff::SignedDuration::from_hours(hours));
            volumes.open("pvc-1").unwrap();
            let count = names(&volumes.dir).filter(|name| name.contains('-')).count();
            (count, fs::read_to_string(&file).unwrap())
        };
        assert_eq!(after(23), (2, "new".into()));
        volumes.activate(&[volumes.recall("pvc-1", Some(8 * MIB), None).unwrap()]).unwrap();
        assert_eq!([after(23), after(25)], [(2, "old".into()), (1, "old".into())]);
    });
}

/// An unlimited replacement with one file.
fn replacement_with<'a>(volumes: &'a Volumes, volume: &str, text: &str) -> Replacement<'a> {
    let replacement = volumes.prepare(volume, None, false).unwrap();
    fs::write(replacement.open().unwrap().join("file"), text).unwrap();
    replacement
}

fn text_of(volumes: &Volumes, volume: &str) -> String {
    fs::read_to_string(volumes.open(volume).unwrap().join("file")).unwrap()
}

#[test]
fn committed_activation_is_completed_after_a_crash_at_any_rename() {
    for completed_renames in 0..=4 {
        with_own_mounts(move |config| {
            let volumes = Volumes::new(config);
            let with =
                |text| ["data", "log"].map(|volume| replacement_with(&volumes, volume, text));
            volumes.activate(&with("old")).unwrap();
            let new = with("new");
            volumes.commit_activation(&new).unwrap();
            let journal = fs::read(volumes.dir.join(".activation.json")).unwrap();
            let journal: serde_json::Value = serde_json::from_slice(&journal).unwrap();
            let time = journal["time"].as_str().unwrap().parse().unwrap();
            let renames = new.iter().flat_map(|Replacement { name, volume, .. }| {
                [
                    (volume.clone(), replace::previous_name(volume, time)),
                    (name.clone(), volume.clone()),
                ]
            });
            for (from, to) in renames.take(completed_renames) {
                fs::rename(volumes.dir.join(from), volumes.dir.join(to)).unwrap();
            }
            std::mem::forget(new);

            let volumes = Volumes::new(config);
            volumes.expire(jiff::Timestamp::now());
            for volume in ["data", "log"] {
                assert_eq!(text_of(&volumes, volume), "new");
                assert_eq!(volumes.previous(volume).unwrap(), [time]);
                assert_eq!(text_of(&volumes, &replace::previous_name(volume, time)), "old");
            }
        });
    }
}

#[test]
fn any_previous_data_can_be_recalled() {
    with_own_mounts(|config| {
        let volumes = Volumes::new(config);
        for text in ["first", "second", "third"] {
            volumes.activate(&[replacement_with(&volumes, "data", text)]).unwrap();
        }
        let oldest = volumes.previous("data").unwrap()[0];
        volumes.activate(&[volumes.recall("data", None, Some(oldest)).unwrap()]).unwrap();
        assert_eq!(text_of(&volumes, "data"), "first");
        assert!(volumes.recall("data", None, Some(oldest)).is_err());
        assert_eq!(volumes.previous("data").unwrap().len(), 2);
    });
}

#[test]
fn large_replacement_gets_small_blocks_on_request() {
    with_own_mounts(|config| {
        let volumes = Volumes::new(config);
        for small_blocks in [false, true] {
            let replacement = volumes.prepare("data", Some(600 * MIB), small_blocks).unwrap();
            assert_eq!(volumes.inspect(&replacement.name).unwrap().has_small_blocks, small_blocks);
            assert!(storage(&replacement.open().unwrap()).unwrap().1 >= 600 * MIB);
        }
    });
}
