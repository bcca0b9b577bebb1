//! What is going to run on this machine, which selects the checks.

use nix::unistd::geteuid;
use rkube_kubelet::host::oci_runtime::OciRuntime;
use std::ffi::{OsStr, OsString};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The directories that Debian omits from the `PATH` of users other than root.
const SYSTEM_DIRS: [&str; 3] = ["/usr/local/sbin", "/usr/sbin", "/sbin"];

pub struct Setup {
    pub nodes: Nodes,
    pub data_dir: PathBuf,
    /// The TCP addresses to listen on, each with the flag that changes its port.
    pub ports: Vec<(SocketAddr, &'static str)>,
    /// The ports of the Ingress proxy, if it listens on this machine's addresses.
    pub proxy_ports: Vec<u16>,
    /// Whether a port may be in use by rkube, because this setup may be running already.
    pub may_be_running: bool,
    /// The `PATH` in which rkube will look for programs.
    pub path: OsString,
    pub oci_runtime: OciRuntime,
}

/// The nodes that are going to run on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nodes {
    /// Only a control plane runs.
    None,
    /// The nodes of `rkube up --simulate`.
    Simulated,
    /// The machine itself is a node.
    Host { has_external_runtime: bool },
    /// The nodes of `rkube up`, each in its own namespaces.
    Namespaces { has_registry: bool },
}

impl Setup {
    /// A setup with this process's `PATH`. For a user other than root, the directories of system programs are added.
    pub fn new(nodes: Nodes, data_dir: &Path, ports: Vec<(SocketAddr, &'static str)>) -> Self {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let path = if geteuid().is_root() { path } else { with_system_dirs(&path) };
        let data_dir = data_dir.to_owned();
        let oci_runtime = OciRuntime::Auto;
        Setup {
            nodes,
            data_dir,
            ports,
            proxy_ports: Vec::new(),
            may_be_running: false,
            path,
            oci_runtime,
        }
    }

    pub(crate) fn runs_containers(&self) -> bool {
        matches!(self.nodes, Nodes::Host { .. } | Nodes::Namespaces { .. })
    }

    /// Whether the nodes will run in a user namespace.
    pub fn is_rootless(&self) -> bool {
        matches!(self.nodes, Nodes::Namespaces { .. }) && !geteuid().is_root()
    }
}

/// `path`, followed by the directories of system programs that it lacks.
fn with_system_dirs(path: &OsStr) -> OsString {
    let lacks = |dir: &&str| !std::env::split_paths(path).any(|other| other == Path::new(dir));
    let mut extended = path.to_owned();
    for dir in SYSTEM_DIRS.into_iter().filter(lacks) {
        extended.push(if extended.is_empty() { dir.into() } else { format!(":{dir}") });
    }
    extended
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_directories_are_appended_once() {
        let path = with_system_dirs("/usr/sbin:/bin".as_ref());
        assert_eq!(path, "/usr/sbin:/bin:/usr/local/sbin:/sbin");
        assert_eq!(with_system_dirs(&path), path);
        assert_eq!(with_system_dirs("".as_ref()), "/usr/local/sbin:/usr/sbin:/sbin");
    }
}
