//! The kernel's settings by which a machine passes packets on.

use crate::command::{NetError, sysctl};
use rkube_api::family::{Dual, Family};

const DEVICES: &str = "net/ipv6/conf";

/// Settings that were changed, with the values that they had.
#[derive(Debug, Default)]
pub struct Changed(Vec<(String, &'static str)>);

/// Has the machine pass on packets of these families.
///
/// # Errors
/// The kernel's: it has no IPv6, say.
pub fn enable(families: Dual<Family>) -> Result<Changed, NetError> {
    let mut changed = Changed::default();
    if families.has(Family::V4) {
        changed.change("net/ipv4/ip_forward", "0", "1")?;
    }
    let forwarding = format!("{DEVICES}/all/forwarding");
    if families.has(Family::V6) && read(&forwarding)? == "0" {
        // Who forwards stops listening to routers unless told to go on, and would lose the default route.
        for device in devices() {
            // It may be gone by now.
            let _ = changed.change(&format!("{DEVICES}/{device}/accept_ra"), "1", "2");
        }
        changed.change(&forwarding, "0", "1")?;
    }
    Ok(changed)
}

impl Changed {
    fn change(&mut self, name: &str, from: &'static str, to: &str) -> Result<(), NetError> {
        if read(name)? == from {
            sysctl(name, to)?;
            self.0.push((name.to_owned(), from));
        }
        Ok(())
    }

    /// Puts them back, as far as their devices are still there.
    pub fn undo(self) {
        for (name, value) in self.0.iter().rev() {
            if let Err(error) = sysctl(name, value) {
                tracing::warn!(%error, "failed to restore a sysctl");
            }
        }
    }
}

fn read(name: &str) -> Result<String, NetError> {
    let path = format!("/proc/sys/{name}");
    let value = std::fs::read_to_string(&path).map_err(|source| NetError::File { path, source })?;
    Ok(value.trim().to_owned())
}

/// Those behind which a router may be: no pod is to pass for one.
fn devices() -> impl Iterator<Item = String> {
    let all = std::fs::read_dir(format!("/proc/sys/{DEVICES}")).into_iter().flatten().flatten();
    let names = all.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| {
        !["all", "default"].contains(&name.as_str()) && !crate::devices::is_inner(name)
    })
}
