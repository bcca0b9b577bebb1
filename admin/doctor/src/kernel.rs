//! Checks the kernel's version, modules and limits.

use crate::finding::Finding;
use crate::programs;
use crate::setup::{Nodes, Setup};
use rkube_process::programs::{Version, parse_version};
use std::fs::read_to_string;

/// The first release with overlayfs in user namespaces and mature cgroup v2 delegation.
const MIN_ROOTLESS_VERSION: Version = (5, 11);
/// The oldest release that Kubernetes supports.
const MIN_VERSION: Version = (4, 19);
/// The kernel's default. containerd's shim uses an instance for each container on cgroup v2.
const MIN_INOTIFY_INSTANCES: u32 = 128;

/// The kernel's modules, each with a command that uses them, and whether some clusters can run without them.
const FEATURES: [(&str, &[&str], bool); 5] = [
    ("veth", &["ip", "link", "add", "probe0", "type", "veth", "peer", "name", "probe1"], false),
    ("bridge", &["ip", "link", "add", "probe0", "type", "bridge"], false),
    (
        "vxlan",
        &["ip", "link", "add", "probe0", "type", "vxlan", "id", "1", "dstport", "8472"],
        true,
    ),
    ("nf_tables", &["nft", NAT_RULE], false),
    ("nft_fib_ipv4 nft_numgen nft_socket", &["nft", SERVICE_RULES], true),
];
const SERVICE_RULES: &str = "table ip t { chain c { fib daddr type local return; \
    numgen random mod 2 == 0 return; socket wildcard <= 1 return; }; }";
const NAT_RULE: &str =
    "table ip t { chain c { type nat hook postrouting priority 100; ct state new masquerade; }; }";

pub fn version(setup: &Setup) -> Finding {
    let release = read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    judge_version(
        release.trim(),
        if setup.is_rootless() { MIN_ROOTLESS_VERSION } else { MIN_VERSION },
    )
}

/// An old version is only a warning, because distributions backport features.
fn judge_version(release: &str, min: Version) -> Finding {
    match parse_version(release) {
        Some(version) if version < min => Finding::warning(
            "kernel",
            format!("Linux {release} may lack features that nodes need"),
            format!("upgrade to Linux {}.{} or later", min.0, min.1),
        ),
        _ => Finding::ok("kernel", format!("Linux {release}")),
    }
}

/// Uses each feature in a new network namespace, which also loads its module.
pub async fn features(setup: &Setup) -> Vec<Finding> {
    let needs_bridge = matches!(setup.nodes, Nodes::Namespaces { .. });
    // The check of the programs reports a missing one.
    let can_try = |program| ["unshare", program].iter().all(|p| programs::find(setup, p).is_some());
    let features = FEATURES.into_iter().filter(|(module, command, _)| {
        (needs_bridge || *module != "bridge") && can_try(command[0])
    });
    let trials = features.map(async |(module, command, is_optional)| {
        let user = if setup.is_rootless() { &["--map-root-user"][..] } else { &[] };
        let outcome = programs::run(setup, "unshare", &[user, &["--net"], command].concat()).await;
        (module, is_optional, outcome)
    });
    let mut working = Vec::new();
    let mut findings = Vec::new();
    for (module, is_optional, outcome) in futures::future::join_all(trials).await {
        let Err(error) = outcome else {
            working.push(module);
            continue;
        };
        let remedy = format!(
            "as root, run `modprobe --all {module}`; if that fails, install the modules of the running \
             kernel, or reboot after a kernel upgrade"
        );
        let finding = if is_optional { Finding::warning } else { Finding::error };
        findings.push(finding("modules", format!("{module} does not work: {error}"), remedy));
    }
    if !working.is_empty() {
        findings.insert(0, Finding::ok("modules", working.join(" ")));
    }
    findings
}

pub fn inotify() -> Option<Finding> {
    let limit = read_to_string("/proc/sys/fs/inotify/max_user_instances").ok()?;
    let limit: u32 = limit.trim().parse().ok()?;
    let detail = format!("{limit} inotify instances for each user");
    let remedy = "as root, run `sysctl fs.inotify.max_user_instances=1024`";
    Some(if limit < MIN_INOTIFY_INSTANCES {
        Finding::warning("limits", format!("{detail}, and each container uses one"), remedy)
    } else {
        Finding::ok("limits", detail)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::Severity;

    #[test]
    fn an_old_kernel_is_a_warning() {
        let severity = |release| judge_version(release, MIN_ROOTLESS_VERSION).severity;
        assert_eq!(severity("5.4.0-216-generic"), Severity::Warning);
        assert_eq!(severity("5.15.167.4-microsoft-standard-WSL2"), Severity::Ok);
    }
}
