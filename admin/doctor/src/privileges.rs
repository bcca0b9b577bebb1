//! Checks that this process may create namespaces: as root with its capabilities, or in a user namespace.

use crate::finding::Finding;
use crate::programs;
use crate::setup::Setup;
use nix::unistd::{AccessFlags, access, geteuid};
use std::fs::{File, read_to_string};

const SUBJECT: &str = "privileges";
/// The required capabilities, with their bits.
const CAPABILITIES: [(&str, u32); 2] = [("CAP_NET_ADMIN", 12), ("CAP_SYS_ADMIN", 21)];
const CONTAINER_REMEDY: &str = "start the container in which rkube runs with --privileged";

pub async fn check(setup: &Setup) -> Finding {
    if setup.is_rootless() {
        return check_user_namespaces(setup).await;
    }
    if !geteuid().is_root() {
        return Finding::error(SUBJECT, "a node needs root", "run this command as root");
    }
    let missing = missing_capabilities(&read_to_string("/proc/self/status").unwrap_or_default());
    if !missing.is_empty() {
        let detail = format!("the user is root, but lacks {}", missing.join(" and "));
        return Finding::error(SUBJECT, detail, CONTAINER_REMEDY);
    }
    match access("/proc/sys/net/ipv4/ip_forward", AccessFlags::W_OK) {
        Ok(()) => Finding::ok(SUBJECT, "root"),
        Err(error) => {
            Finding::error(SUBJECT, format!("/proc/sys is not writable: {error}"), CONTAINER_REMEDY)
        }
    }
}

fn missing_capabilities(status: &str) -> Vec<&'static str> {
    let mask = rkube_process::host::effective_capabilities(status).unwrap_or(0);
    CAPABILITIES.iter().filter(|(_, bit)| mask & (1 << bit) == 0).map(|(name, _)| *name).collect()
}

async fn check_user_namespaces(setup: &Setup) -> Finding {
    let trial = ["--map-root-user", "--net", "--pid", "--fork", "--mount-proc", "true"];
    if let Err(error) = programs::run(setup, "unshare", &trial).await {
        let sysctl = |name: &str| read_to_string(format!("/proc/sys/{name}")).unwrap_or_default();
        let program = std::env::current_exe().unwrap_or_default();
        let remedy = user_namespace_remedy(sysctl, &program.display().to_string());
        let detail = format!("this user cannot create the namespaces of a node: {error}");
        return Finding::error(SUBJECT, detail, remedy);
    }
    match File::options().read(true).write(true).open("/dev/net/tun") {
        Ok(_) => Finding::ok(SUBJECT, "rootless, in a user namespace"),
        Err(error) => Finding::error(
            SUBJECT,
            format!("failed to open /dev/net/tun, which outbound traffic needs: {error}"),
            "as root, run `modprobe tun && chmod 666 /dev/net/tun`",
        ),
    }
}

fn user_namespace_remedy(sysctl: impl Fn(&str) -> String, program: &str) -> String {
    let is = |name: &str, value: &str| sysctl(name).trim() == value;
    if is("user/max_user_namespaces", "0") {
        "as root, run `sysctl user.max_user_namespaces=15000`".into()
    } else if is("kernel/unprivileged_userns_clone", "0") {
        "as root, run `sysctl kernel.unprivileged_userns_clone=1`".into()
    } else if is("kernel/apparmor_restrict_unprivileged_userns", "1") {
        format!(
            "as root, write this profile to /etc/apparmor.d/rkube, and run `systemctl reload \
             apparmor`:\n  abi <abi/4.0>,\n  profile rkube {program:?} flags=(unconfined) {{ userns, }}"
        )
    } else {
        format!("run rkube as root, or {CONTAINER_REMEDY}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_container_lacks_both_capabilities() {
        let missing = |mask: &str| missing_capabilities(&format!("CapInh:\t0\nCapEff:\t{mask}\n"));
        assert_eq!(missing("00000000a80425fb"), ["CAP_NET_ADMIN", "CAP_SYS_ADMIN"]);
        assert_eq!(missing("00000000a80435fb"), ["CAP_SYS_ADMIN"]);
        assert!(missing("000001ffffffffff").is_empty());
    }

    #[test]
    fn remedy_names_the_setting_that_forbids_user_namespaces() {
        for (name, value, expected) in [
            ("user/max_user_namespaces", "0\n", "max_user_namespaces=15000"),
            ("kernel/unprivileged_userns_clone", "0\n", "unprivileged_userns_clone=1"),
            ("kernel/apparmor_restrict_unprivileged_userns", "1\n", "rkube \"/opt/rkube\" flags"),
            ("kernel/apparmor_restrict_unprivileged_userns", "0\n", "--privileged"),
        ] {
            let sysctl = |read: &str| if read == name { value.into() } else { String::new() };
            let remedy = user_namespace_remedy(sysctl, "/opt/rkube");
            assert!(remedy.contains(expected), "{name}: {remedy}");
        }
    }
}
