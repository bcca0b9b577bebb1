//! Completes a container's CRI config with its user, and with the groups, devices and limits of its [`ContainerOptions`].
//!
//! The checks repeat those of the API server, because a pod may be older than they are.

use super::actions::Job;
use crate::host::mount_table::MountTable;
use crate::pod::spec::accounts;
use crate::pod::spec::mounted::image_paths;
use crate::pod::spec::security::{must_be_non_root, verify_non_root, with_image_user};
use crate::pod::volumes::image::with_files;
use crate::pod::volumes::{file_owner, tmpfs};
use anyhow::{Context as _, Result, anyhow, bail};
use k8s_openapi::api::core::v1::{Container, Pod};
use rkube_api::accounts::Accounts;
use rkube_api::extensions::docker::{
    self, Account, CONTAINER_OPTIONS, ContainerOptions, MountRestriction,
};
use rkube_cri::Amendments;
use rkube_cri::config::{
    ContainerConfig, Device, Int64Value, LinuxContainerSecurityContext, SupplementalGroupsPolicy,
};
use std::path::PathBuf;
use std::sync::LazyLock;

/// Whether the kernel can make a tree of mounts read-only. If its release is unknown, the OCI runtime finds out.
static HAS_MOUNT_SETATTR: LazyLock<bool> = LazyLock::new(|| {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    rkube_process::programs::parse_version(&release).is_none_or(|version| version >= (5, 12))
});

impl Job {
    pub(crate) async fn apply_options(
        &self,
        spec: &Container,
        image: &str,
        config: &mut ContainerConfig,
    ) -> Result<()> {
        let context = &self.context;
        let uid = self.uid();
        let options = docker::container_options(&self.pod.metadata, &spec.name)?;
        let invalid = || format!("the annotation {CONTAINER_OPTIONS} cannot be applied");
        config.devices.extend(devices(&self.pod, &options).with_context(invalid)?);
        let dir = context.config.pod_dir(&uid);
        for (target, options) in &options.tmpfs {
            tmpfs::apply(&dir, &self.pod, spec, target, *options).with_context(invalid)?;
        }
        for (target, owner) in &options.file_owners {
            file_owner::apply(&dir, &self.pod, spec, target, *owner).with_context(invalid)?;
        }
        check_recursive_read_only(&options, config)?;
        if options.discards_log {
            config.log_path.clear();
        }
        let linux = config.linux.get_or_insert_default();
        let resources = linux.resources.get_or_insert_default();
        resources.cpuset_cpus = options.cpuset.clone().unwrap_or_default();
        resources.memory_swap_limit_in_bytes = options.max_memory_and_swap_bytes.unwrap_or(0);
        let security = linux.security_context.get_or_insert_default();
        security.no_new_privs |= options.no_new_privileges;
        let non_root = must_be_non_root(&self.pod, spec);
        if options.user.is_none() && (non_root || security.run_as_group.is_some()) {
            let found =
                context.images.inspect(image).await.map_err(|error| anyhow!(error.message))?;
            let found = found.unwrap_or_default();
            verify_non_root(&self.pod, spec, &found)?;
            with_image_user(security, &found);
        }
        let accounts = if needs_accounts(&options) {
            let runtime = context.runtime.as_ref();
            with_files(runtime, &dir, &uid, &spec.name, image, accounts::read)
                .await
                .with_context(invalid)?
        } else {
            Accounts::default()
        };
        set_user(security, &options, &accounts, non_root).with_context(invalid)
    }

    /// The log of a container's attempt; `None` if it has none.
    pub(crate) fn kept_log(&self, container: &str, attempt: u32) -> Option<PathBuf> {
        let options = docker::container_options(&self.pod.metadata, container);
        // With a malformed annotation, the container does not start.
        let keeps_log = options.is_ok_and(|options| !options.discards_log);
        keeps_log.then(|| self.log_of(container, attempt))
    }

    /// What the CRI cannot express. The OCI runtime replaces the flags of the node's mount with the options of the
    /// container's mount.
    pub(crate) fn amendments<'a>(
        &self,
        spec: &'a Container,
        options: &'a ContainerOptions,
    ) -> Amendments<'a> {
        let of_images = image_paths(&self.pod, spec).into_iter().map(|path| (path, "noexec"));
        let in_memory = options.tmpfs.iter().flat_map(|(path, tmpfs)| {
            tmpfs.restrictions().map(move |restriction| (path.as_str(), restriction.option()))
        });
        let is_supported = |restriction: &&MountRestriction| {
            **restriction != MountRestriction::RecursiveReadOnly || *HAS_MOUNT_SETATTR
        };
        let restricted = options.mount_restrictions.iter().flat_map(|(path, restrictions)| {
            let supported = restrictions.iter().filter(is_supported);
            supported.map(move |restriction| (path.as_str(), restriction.option()))
        });
        Amendments {
            mount_options: of_images.chain(in_memory).chain(restricted).collect(),
            max_processes: options.max_processes,
            has_cgroup_namespace: options.private_cgroups,
            rlimits: self.rlimits(spec, options),
        }
    }

    /// A container's resource limits, lowered to what the node can grant, because it would not start otherwise.
    fn rlimits(&self, spec: &Container, options: &ContainerOptions) -> Vec<(String, u64, u64)> {
        let lowered = |(name, limit): (String, docker::Ulimit)| {
            let (soft, hard) = limit.values();
            let most = max_limit(&name).unwrap_or(u64::MAX);
            if hard > most {
                let message = format!(
                    "The ulimit {name} of {} is {most}, the most that the node allows",
                    spec.name
                );
                self.warn("UlimitLowered", message);
            }
            (name, soft.min(most), hard.min(most))
        };
        options.ulimits.clone().into_iter().map(lowered).collect()
    }
}

/// On an older kernel, a mount is recursively read-only only if there is no mount below it.
fn check_recursive_read_only(options: &ContainerOptions, config: &ContainerConfig) -> Result<()> {
    if *HAS_MOUNT_SETATTR {
        return Ok(());
    }
    for mount in &config.mounts {
        let target = &mount.container_path;
        let restrictions = options.mount_restrictions.get(target);
        if !restrictions.is_some_and(|all| all.contains(&MountRestriction::RecursiveReadOnly)) {
            continue;
        }
        // The runtime creates a missing source.
        let source = std::fs::canonicalize(&mount.host_path).unwrap_or((&mount.host_path).into());
        if MountTable::read()?.below(&source).any(|other| other.target != source) {
            bail!(
                "the mounts below {target} cannot be read-only before Linux 5.12; upgrade the kernel, or set `bind.recursive: writable`"
            );
        }
    }
    Ok(())
}

/// The highest hard limit that the runtime can set; `None` if there is no bound.
fn max_limit(name: &str) -> Option<u64> {
    const CAP_SYS_RESOURCE: u32 = 24;
    let read = |path: &str| std::fs::read_to_string(path).ok();
    let capabilities = rkube_process::host::effective_capabilities(&read("/proc/self/status")?)?;
    let may_raise = capabilities >> CAP_SYS_RESOURCE & 1 == 1;
    if may_raise && !rkube_process::host::in_user_namespace() {
        if name != "nofile" {
            return None;
        }
        return read("/proc/sys/fs/nr_open")?.trim().parse().ok();
    }
    // After the heading, each line has a label of 26 characters, the soft limit and the hard limit.
    let limits = read("/proc/self/limits")?;
    let row = docker::ULIMITS.iter().position(|n| *n == name)?;
    limits.lines().nth(row + 1)?.get(26..)?.split_whitespace().nth(1)?.parse().ok()
}

/// Whether the user or a group depends on the image's files.
fn needs_accounts(options: &ContainerOptions) -> bool {
    let is_numeric =
        |user| matches!(Account::parse_user(user), Ok((Account::Id(_), Some(Account::Id(_)))));
    options.user.as_deref().is_some_and(|user| !is_numeric(user))
        || options.groups.iter().any(|group| matches!(Account::parse(group), Ok(Account::Name(_))))
}

/// Passes only numbers to the runtime, so that the user that was checked is the one that runs. The runtime derives
/// `HOME` from that number.
fn set_user(
    security: &mut LinuxContainerSecurityContext,
    options: &ContainerOptions,
    accounts: &Accounts,
    non_root: bool,
) -> Result<()> {
    if let Some(text) = &options.user {
        if security.run_as_user.is_some() || security.run_as_group.is_some() {
            bail!("the user conflicts with runAsUser or runAsGroup");
        }
        let (user, group) =
            Account::parse_user(text).map_err(|why| anyhow!("user {text:?} {why}"))?;
        let user = accounts.user(user, group)?;
        if non_root && user.uid == 0 {
            bail!("user {text:?} is root, which breaks non-root policy");
        }
        security.run_as_user = Some(Int64Value { value: user.uid.into() });
        security.run_as_group = Some(Int64Value { value: user.gid.into() });
        if security.supplemental_groups_policy() == SupplementalGroupsPolicy::Merge {
            security.supplemental_groups.extend(user.groups.into_iter().map(i64::from));
        }
        // The list is complete. containerd 1 ignores the policy, and always adds the user's groups from the image.
        security.set_supplemental_groups_policy(SupplementalGroupsPolicy::Strict);
    }
    for group in &options.groups {
        let group = Account::parse(group).map_err(|why| anyhow!("group {group:?} {why}"))?;
        security.supplemental_groups.push(accounts.gid(group)?.into());
    }
    Ok(())
}

fn devices(pod: &Pod, options: &ContainerOptions) -> Result<Vec<Device>> {
    let device = |device: &docker::Device| {
        let docker::Device { host_path, container_path, permissions } = device.clone();
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        if volumes.filter_map(|volume| volume.host_path.as_ref()).any(|v| v.path == host_path) {
            Ok(Device { host_path, container_path, permissions })
        } else {
            Err(anyhow!("device {host_path:?} is not a hostPath volume of the pod"))
        }
    };
    options.devices.iter().map(device).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;
    use serde_json::{Value, json};

    fn accounts() -> Accounts {
        Accounts {
            passwd: "toor:x:0:0\napp:x:1000:100".into(),
            group: "video:x:44:app\napps:x:45:".into(),
        }
    }

    fn options(options: Value) -> ContainerOptions {
        serde_json::from_value(options).unwrap()
    }

    #[test]
    fn groups_are_added_to_those_of_the_pod_and_the_image() {
        let groups = |policy: SupplementalGroupsPolicy| {
            let mut security = LinuxContainerSecurityContext {
                supplemental_groups: vec![1],
                supplemental_groups_policy: policy.into(),
                ..Default::default()
            };
            let options = options(json!({"user": "app", "groups": ["apps", "7"]}));
            set_user(&mut security, &options, &accounts(), true).unwrap();
            security.supplemental_groups
        };
        assert_eq!(groups(SupplementalGroupsPolicy::Merge), [1, 44, 45, 7]);
        assert_eq!(groups(SupplementalGroupsPolicy::Strict), [1, 45, 7]);
    }

    #[test]
    fn a_user_cannot_override_the_security_context() {
        let set = |run_as_user, non_root| {
            let mut security = LinuxContainerSecurityContext { run_as_user, ..Default::default() };
            set_user(&mut security, &options(json!({"user": "toor"})), &accounts(), non_root)
        };
        set(None, false).unwrap();
        assert!(set(None, true).error_text().contains("non-root policy"));
        assert!(set(Some(Int64Value { value: 1000 }), false).error_text().contains("runAsUser"));
    }

    #[test]
    fn a_device_needs_a_host_path_volume() {
        let device = json!({"hostPath": "/dev/fuse", "containerPath": "/d", "permissions": "r"});
        let with_volume = |path: &str| {
            let spec =
                json!({"containers": [], "volumes": [{"name": "v", "hostPath": {"path": path}}]});
            let pod = serde_json::from_value(json!({"spec": spec})).unwrap();
            devices(&pod, &options(json!({"devices": [device]}))).map(|devices| devices.len())
        };
        assert_eq!(with_volume("/dev/fuse").unwrap(), 1);
        assert!(with_volume("/dev").is_err());
    }
}
