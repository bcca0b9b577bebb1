//! The one check of rkube's versions.
//!
//! During a rolling upgrade, some nodes still run the previous release. A command that depends on what a later release
//! added calls [`require`] before it changes anything. Members and `rkubectl cluster` reject a program that is older than
//! the previous release ([`require_previous`]). No feature has a probe, a fallback or a warning of its own.

use crate::terminal;
use k8s_openapi::api::core::v1::Node;
use serde_json::Value;
use std::fmt;

/// A release of rkube. Its patch releases and development builds have the same features.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    major: u32,
    minor: u32,
}

impl Release {
    pub const V0_4: Release = Release { major: 0, minor: 4 };

    /// The release in a version such as `0.4.0-dev+85ef82b7c0de`.
    pub fn of_version(version: &str) -> Option<Release> {
        let mut numbers = version.split('.');
        let major = numbers.next()?.parse().ok()?;
        let minor = numbers.next()?.parse().ok()?;
        Some(Release { major, minor })
    }

    /// The release in the version of a kubelet or an API server, such as `v1.37.0+rkube.0.3.0.85ef82b7c0de`.
    pub fn of_kubelet(version: &str) -> Option<Release> {
        Release::of_version(rkube_version_of_kubelet(version)?)
    }

    /// The oldest release that can run beside this one.
    fn previous(self) -> Release {
        Release { minor: self.minor.saturating_sub(1), ..self }
    }
}

impl fmt::Display for Release {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.major, self.minor)
    }
}

/// The part of a kubelet's version that is rkube's: `0.3.0.85ef82b7c0de`.
pub fn rkube_version_of_kubelet(version: &str) -> Option<&str> {
    Some(version.split_once("+rkube.")?.1)
}

/// A node or a member, and the release that it reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Machine {
    pub name: String,
    /// `None` if the machine reports no version of rkube.
    pub release: Option<Release>,
}

impl From<&Node> for Machine {
    fn from(node: &Node) -> Machine {
        let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
        Machine {
            name: node.metadata.name.clone().unwrap_or_default(),
            release: info.and_then(|info| Release::of_kubelet(&info.kubelet_version)),
        }
    }
}

/// From a Node object.
impl From<&Value> for Machine {
    fn from(node: &Value) -> Machine {
        let version = node["status"]["nodeInfo"]["kubeletVersion"].as_str();
        Machine {
            name: node["metadata"]["name"].as_str().unwrap_or_default().into(),
            release: version.and_then(Release::of_kubelet),
        }
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = terminal::escape(&self.name);
        match self.release {
            Some(release) => write!(formatter, "{name} ({release})"),
            None => write!(formatter, "{name} (no version of rkube)"),
        }
    }
}

/// Some machines are too old for an operation.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{operation} needs rkube {required} or later; upgrade {}, for example with `rkubectl cluster upgrade`",
    machines.iter().map(Machine::to_string).collect::<Vec<_>>().join(", ")
)]
pub struct Outdated {
    pub operation: String,
    pub required: Release,
    pub machines: Vec<Machine>,
}

/// Checks that each of `machines` runs `required` or a later release. A machine of an unknown release fails the check.
/// `operation` is the subject of the error's sentence, such as "restoring a deleted volume".
pub fn require(
    required: Release,
    operation: &str,
    machines: impl IntoIterator<Item = impl Into<Machine>>,
) -> Result<(), Outdated> {
    let machines = machines.into_iter().map(Into::<Machine>::into);
    let outdated: Vec<Machine> =
        machines.filter(|machine| machine.release.is_none_or(|own| own < required)).collect();
    if outdated.is_empty() {
        return Ok(());
    }
    Err(Outdated { operation: operation.into(), required, machines: outdated })
}

/// A program is more than one release behind another.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "rkube {} is too old for {}, because a rolling upgrade works only from the previous release; stop all machines, \
     upgrade them, and start them",
    terminal::escape(peer),
    terminal::escape(own)
)]
pub struct TooOld {
    pub own: String,
    pub peer: String,
}

/// Checks that the version `peer` is at most one release behind the version `own`. An unknown version fails the check. A
/// later one passes, because that program knows which releases it supports.
pub fn require_previous(own: &str, peer: &str) -> Result<(), TooOld> {
    let oldest = Release::of_version(own).map(Release::previous);
    if Release::of_version(peer) >= oldest {
        return Ok(());
    }
    Err(TooOld { own: own.into(), peer: peer.into() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn node(name: &str, version: &str) -> Value {
        json!({"metadata": {"name": name}, "status": {"nodeInfo": {"kubeletVersion": version}}})
    }

    #[test]
    fn development_builds_and_later_releases_pass() {
        let own = format!("v1.37.0+rkube.{}", env!("CARGO_PKG_VERSION"));
        let nodes = [
            node("a", &own),
            node("b", "v1.37.0+rkube.0.4.0-dev.85ef82b7c0de"),
            node("c", "v1.37.0+rkube.0.10.2"),
            node("d", "v1.38.0+rkube.1.0.0"),
        ];
        assert_eq!(require(Release::V0_4, "this", &nodes), Ok(()));
    }

    #[test]
    fn error_names_the_older_and_the_unknown_nodes() {
        let nodes = [
            node("a", "v1.37.0+rkube.0.3.0.4a4d09ce0000"),
            node("b", "v1.37.0+rkube.0.4.0"),
            node("c", "v1.37.0"),
            json!({"metadata": {"name": "d"}}),
        ];
        assert_eq!(
            require(Release::V0_4, "restoring a deleted volume", &nodes).unwrap_err().to_string(),
            "restoring a deleted volume needs rkube 0.4 or later; upgrade a (0.3), c (no version of rkube), \
             d (no version of rkube), for example with `rkubectl cluster upgrade`"
        );
    }

    /// A new major version must name its predecessor in [`Release::previous`].
    #[test]
    fn peer_may_be_one_release_behind() {
        let own = env!("CARGO_PKG_VERSION");
        for peer in [own, "0.3.0+4a4d09ce0000", "0.3.7", "0.10.0", "1.0.0"] {
            assert_eq!(require_previous(own, peer), Ok(()), "{peer}");
        }
        for peer in ["0.2.9+4c84ab520000", "0.1.0", "", "unknown"] {
            assert!(require_previous(own, peer).is_err(), "{peer}");
        }
    }

    #[test]
    fn typed_and_untyped_nodes_agree() {
        let mut untyped = node("a", "v1.37.0+rkube.0.3.0");
        untyped["apiVersion"] = "v1".into();
        untyped["kind"] = "Node".into();
        let typed: Node = serde_json::from_value(untyped.clone()).unwrap();
        assert_eq!(Machine::from(&typed), Machine::from(&untyped));
    }
}
