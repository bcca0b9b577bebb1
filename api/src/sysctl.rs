//! Names of sysctls, and the kernel namespaces that they belong to.

use serde::{Deserialize, Serialize};
use std::str::FromStr;

/// The sysctls that cannot affect other pods or the node.
const SAFE: [&str; 12] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

const IPC: [&str; 11] = [
    "kernel.msg",
    "kernel.msgmax",
    "kernel.msgmnb",
    "kernel.msgmni",
    "kernel.sem",
    "kernel.shm",
    "kernel.shm_rmid_forced",
    "kernel.shmall",
    "kernel.shmmax",
    "kernel.shmmni",
    "fs.mqueue.",
];

/// Converts a name with `/` as its separator to the form with `.`, as sysctl.d(5) describes.
pub fn normalize(name: &str) -> String {
    let swap = |c| match c {
        '/' => '.',
        '.' => '/',
        c => c,
    };
    match name.chars().find(|c| matches!(c, '.' | '/')) {
        Some('/') => name.chars().map(swap).collect(),
        _ => name.into(),
    }
}

/// The field of a pod's spec that shares the sysctl's namespace with the host: `hostNetwork` or
/// `hostIPC`. None if the sysctl is not namespaced.
pub fn host_field(name: &str) -> Option<&'static str> {
    let name = normalize(name);
    let matches = |known: &str| name == known || known.ends_with('.') && name.starts_with(known);
    if matches("net.") {
        Some("hostNetwork")
    } else {
        IPC.into_iter().any(matches).then_some("hostIPC")
    }
}

/// The name of a namespaced sysctl, or a prefix of such names that ends in `*`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Pattern(String);

impl FromStr for Pattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = text.strip_suffix('*').unwrap_or(text);
        if name.contains('*') || host_field(name).is_none() {
            return Err(format!(
                "{text:?} is not a namespaced sysctl; pods can set only net.*, fs.mqueue.*, \
                 kernel.msg*, kernel.sem and kernel.shm*"
            ));
        }
        Ok(Self(normalize(text)))
    }
}

impl TryFrom<String> for Pattern {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

/// Whether a sysctl is safe or matches one of `patterns`.
pub fn is_allowed(name: &str, patterns: &[Pattern]) -> bool {
    let name = normalize(name);
    let matches = |Pattern(pattern): &Pattern| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == *pattern,
    };
    SAFE.contains(&name.as_str()) || patterns.iter().any(matches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsafe_sysctls_need_a_pattern() {
        let patterns = ["kernel.msg*", "net/core/somaxconn"].map(|text| text.parse().unwrap());
        let names = ["kernel/shm_rmid_forced", "kernel.msgmni", "net.core.somaxconn", "kernel.sem"];
        assert_eq!(names.map(|name| is_allowed(name, &[])), [true, false, false, false]);
        assert_eq!(names.map(|name| is_allowed(name, &patterns)), [true, true, true, false]);
        for invalid in ["*", "kernel.*", "vm.swappiness", "net.*.forwarding", ""] {
            assert!(invalid.parse::<Pattern>().is_err(), "{invalid}");
        }
    }
}
