//! The sysctls that enable IP forwarding.

use crate::command::{NetError, sysctl};
use crate::devices::is_inner;
use rkube_api::family::{Dual, Family};

const DEVICES: &str = "net/ipv6/conf";

/// The sysctls that were changed, with their previous values.
#[derive(Debug, Default)]
pub struct Changed(Vec<(String, &'static str)>);

/// Enables forwarding for these IP families.
///
/// # Errors
///
/// Fails if a sysctl is not accessible, for example on a kernel without IPv6.
pub fn enable(families: Dual<Family>) -> Result<Changed, NetError> {
    let mut changed = Changed::default();
    if families.has(Family::V4) {
        changed.change("net/ipv4/ip_forward", "0", "1")?;
    }
    let forwarding = format!("{DEVICES}/all/forwarding");
    if families.has(Family::V6) && read(&forwarding)? == "0" {
        // A forwarding host ignores router advertisements unless `accept_ra` is 2, and would lose its default route.
        for device in devices() {
            // The interface may be gone by now.
            let _ = changed.change(&format!("{DEVICES}/{device}/accept_ra"), "1", "2");
        }
        changed.change(&forwarding, "0", "1")?;
    }
    Ok(changed)
}

/// The sysctls that keep the host from forwarding packets that arrive from pods or on the interfaces `outer`. IPv6 has no
/// such setting for single interfaces.
pub fn disabled(families: Dual<Family>, outer: &[String]) -> Vec<String> {
    let mut names = Vec::new();
    if families.has(Family::V4) {
        names.push("net/ipv4/ip_forward".to_owned());
        let is_used = |name: &String| name == "default" || outer.contains(name) || is_inner(name);
        let used = interfaces("net/ipv4/conf").filter(is_used);
        names.extend(used.map(|name| format!("net/ipv4/conf/{name}/forwarding")));
    }
    if families.has(Family::V6) {
        names.push(format!("{DEVICES}/all/forwarding"));
    }
    // An interface may be gone by now.
    names.retain(|name| read(name).is_ok_and(|value| value == "0"));
    names
}

impl Changed {
    fn change(&mut self, name: &str, from: &'static str, to: &str) -> Result<(), NetError> {
        if read(name)? == from {
            sysctl(name, to)?;
            self.0.push((name.to_owned(), from));
        }
        Ok(())
    }

    /// Restores the previous values, where the interfaces still exist.
    pub fn undo(self) {
        for (name, value) in self.0.iter().rev() {
            if let Err(error) = sysctl(name, value) {
                tracing::warn!(%error, "failed to restore a sysctl");
            }
        }
    }
}

pub(crate) fn read(name: &str) -> Result<String, NetError> {
    let path = format!("/proc/sys/{name}");
    let value = std::fs::read_to_string(&path).map_err(|source| NetError::File { path, source })?;
    Ok(value.trim().to_owned())
}

/// The interfaces that may lead to a router. Pods must not be able to pose as one.
fn devices() -> impl Iterator<Item = String> {
    interfaces(DEVICES)
        .filter(|name| !["all", "default"].contains(&name.as_str()) && !is_inner(name))
}

/// The entries of a directory with a subdirectory of sysctls for each interface.
fn interfaces(dir: &str) -> impl Iterator<Item = String> + use<> {
    let all = std::fs::read_dir(format!("/proc/sys/{dir}")).into_iter().flatten().flatten();
    all.filter_map(|entry| entry.file_name().into_string().ok())
}
