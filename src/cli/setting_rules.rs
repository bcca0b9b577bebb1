//! Which flags of `rkube server` and `rkube agent` a new machine takes from a member or from a backup.
//!
//! `rkube machine-facts` reports these rules to `rkubectl cluster`. Each flag is in exactly one list, which a test checks.

use rkube_wire::machine::SettingRules;
use std::collections::{BTreeMap, BTreeSet};

/// Every new machine takes these.
const SHARED_BY_ALL: &[&str] = &[
    "allowed-unsafe-sysctls",
    "ingress-access-log",
    "ingress-http-port",
    "ingress-https-port",
    "ingress-proxy-protocol",
    "ingress-trusted-proxies",
    "pod-mtu",
    "pod-network",
    "pod-network-clients",
    "registry-mirror",
    "upstream-timings",
];

/// A new member takes these.
const SHARED_BY_MEMBERS: &[&str] = &[
    "cluster-cidr",
    "default-not-ready-toleration-seconds",
    "default-unreachable-toleration-seconds",
    "disable-plans",
    "history-max-age",
    "history-max-size",
    "ip-family",
    "load-balancer",
    "node-monitor-grace-period",
    "secure-port",
    "service-cidr",
    "tls-san",
];

/// A new member takes these from a member, but not from a backup, which lacks the files that they depend on.
const SHARED_WITH_FILES: &[&str] = &[
    "audit-log-maxage",
    "audit-log-maxbackup",
    "audit-log-maxsize",
    "audit-log-path",
    "audit-policy-file",
    "audit-webhook-config-file",
    "authentication-config",
    "authentication-token-webhook-cache-ttl",
    "authentication-token-webhook-config-file",
    "authentication-token-webhook-version",
    "scheduler-config",
];

/// A new member takes these from a member, but not from a backup, which may be restored in another network.
const SHARED_ADDRESSES: &[&str] = &["api-address"];

/// `rkubectl cluster` or the installer determines these for each machine.
const ASSIGNED: &[&str] = &[
    "advertise-address",
    "backup-keep",
    "backup-passphrase-file",
    "backup-schedule",
    "backup-to",
    "backup-verify-interval",
    "backup-volumes",
    "join",
    "node-ip",
    "node-name",
    "seccomp-default",
    "token",
];

/// The user sets these on each machine. A restore reports that it has omitted them.
#[cfg(test)]
const PER_MACHINE: &[&str] = &[
    "bind-address",
    "build-cache-mib",
    "cgroup-root",
    "container-log-max-files",
    "container-log-max-size",
    "container-runtime-endpoint",
    "data-dir",
    "deleted-pod-log-max-age",
    "deleted-pod-log-max-size",
    "election-timeout",
    "encryption-key-file",
    "eviction-disk-enough-mib",
    "eviction-disk-percent",
    "eviction-hard",
    "eviction-max-pod-grace-period",
    "eviction-memory-mib",
    "eviction-minimum-reclaim",
    "eviction-soft",
    "eviction-soft-grace-period",
    "eviction-transition-seconds",
    "host-gateway-ip",
    "http2-max-streams-per-connection",
    "image-gc-high-percent",
    "image-gc-low-percent",
    "kubelet-address",
    "kubelet-port",
    "kubelet-root-dir",
    "lease-renew-seconds",
    "log",
    "log-format",
    "max-pods",
    "max-request-body-bytes",
    "max-requests-inflight",
    "max-requests-per-user",
    "no-agent",
    "no-log-mounts",
    "node-cpu",
    "node-label",
    "node-memory",
    "oci-runtime",
    "peer-port",
    "pod-max-pids",
    "reserved-memory-mib",
    "selinux",
    "server",
    "shutdown-check",
    "shutdown-grace",
    "watch-history",
    "wireguard-endpoint",
];

pub fn current() -> SettingRules {
    let mut not_restored = BTreeMap::new();
    for key in set_of(SHARED_WITH_FILES) {
        not_restored.insert(key, "their files are in no backup".into());
    }
    for key in set_of(SHARED_ADDRESSES) {
        not_restored.insert(key, "the address belongs to the former network".into());
    }
    SettingRules {
        shared_by_all: set_of(SHARED_BY_ALL),
        shared_by_members: set_of(
            &[SHARED_BY_MEMBERS, SHARED_WITH_FILES, SHARED_ADDRESSES].concat(),
        ),
        not_restored,
        assigned: set_of(ASSIGNED),
    }
}

fn set_of(keys: &[&str]) -> BTreeSet<String> {
    keys.iter().copied().map(String::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::CommandFactory;

    /// The keys that the configuration file of a role accepts.
    fn flags_of(role: &str) -> BTreeSet<String> {
        let root = Cli::command();
        let subcommand = root.find_subcommand(role).unwrap();
        let arguments = root.get_arguments().chain(subcommand.get_arguments());
        let names = arguments.filter_map(clap::Arg::get_long);
        names
            .filter(|name| !["config", "help", "version"].contains(name))
            .map(String::from)
            .collect()
    }

    #[test]
    fn each_flag_is_in_exactly_one_list() {
        let lists = [
            SHARED_BY_ALL,
            SHARED_BY_MEMBERS,
            SHARED_WITH_FILES,
            SHARED_ADDRESSES,
            ASSIGNED,
            PER_MACHINE,
        ];
        let mut undecided = &flags_of("server") | &flags_of("agent");
        for key in lists.concat() {
            assert!(undecided.remove(key), "{key} is listed twice, or is not a flag");
        }
        assert!(
            undecided.is_empty(),
            "decide whether machines share these flags, and add them to src/cli/setting_rules.rs: {undecided:?}"
        );
    }

    #[test]
    fn roles_accept_the_flags_that_they_inherit() {
        let rules = current();
        assert!(rules.shared_by_all.is_subset(&flags_of("agent")));
        assert!(rules.shared_by_all.is_subset(&flags_of("server")));
        assert!(rules.shared_by_members.is_subset(&flags_of("server")));
    }
}
