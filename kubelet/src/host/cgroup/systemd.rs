//! Cgroups that are systemd slices. Limits must be set through systemd, which reverts direct writes to cgroupfs at its
//! next reload.

use crate::pod::spec::resources::{CFS_PERIOD_MICROS, PodLimits};
use crate::storage::local::tools;
use std::io;

/// A unit property and its value; `None` means unlimited.
type Property = (&'static str, Option<i64>);

/// Starts a slice and its ancestors, unless they exist.
pub fn start(cgroup: &str) -> io::Result<()> {
    for slice in cgroup.split('/').filter(|name| !name.is_empty()) {
        // By default a shutdown stops a slice at once, and its containers would not get their grace period.
        let arguments = [slice, "replace", "1", "DefaultDependencies", "b", "false", "0"];
        match call("StartTransientUnit", "ssa(sv)a(sa(sv))", arguments) {
            // `busctl` does not print the D-Bus error name.
            Err(error) if error.to_string().contains("already") => {}
            started => started?,
        }
    }
    Ok(())
}

/// Stops a slice, after which systemd unloads it.
pub fn stop(slice: &str) -> io::Result<()> {
    call("StopUnit", "ss", [slice, "replace"])
}

/// Sets properties of a slice.
pub fn set(slice: &str, properties: &[Property]) -> io::Result<()> {
    let array = array(properties);
    let arguments = [slice, "true"].into_iter().chain(array.iter().map(String::as_str));
    call("SetUnitProperties", "sba(sv)", arguments)
}

/// A pod's CPU and memory limits as unit properties.
pub fn limits(limits: &PodLimits) -> [Property; 2] {
    // systemd keeps only whole CPU percents across a reload. Round up, so that the pod's quota does not drop below its
    // containers'.
    let percent = limits.quota.map(|quota| {
        quota.saturating_mul(100).saturating_add(CFS_PERIOD_MICROS - 1) / CFS_PERIOD_MICROS
    });
    [("CPUQuotaPerSecUSec", percent.map(|percent| percent * 10_000)), ("MemoryMax", limits.memory)]
}

fn array(properties: &[Property]) -> Vec<String> {
    let words = properties.iter().flat_map(|(name, value)| {
        [(*name).to_owned(), "t".to_owned(), value.map_or(u64::MAX, i64::unsigned_abs).to_string()]
    });
    [properties.len().to_string()].into_iter().chain(words).collect()
}

/// Uses `busctl`, because `systemctl` cannot create transient slices.
fn call<'a>(
    method: &'a str,
    signature: &'a str,
    arguments: impl IntoIterator<Item = &'a str>,
) -> io::Result<()> {
    let service = "org.freedesktop.systemd1";
    let object = "/org/freedesktop/systemd1";
    let call = ["call", service, object, "org.freedesktop.systemd1.Manager", method, signature];
    tools::run("busctl", call.into_iter().chain(arguments)).map(drop).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_is_rounded_up_and_unlimited_is_the_maximum_value() {
        let arguments =
            |quota, memory| array(&limits(&PodLimits { shares: 2, quota, memory })).join(" ");
        assert_eq!(arguments(Some(50_000), Some(7)), "2 CPUQuotaPerSecUSec t 500000 MemoryMax t 7");
        let rounded = format!("2 CPUQuotaPerSecUSec t 130000 MemoryMax t {}", u64::MAX);
        assert_eq!(arguments(Some(12_100), None), rounded);
    }
}
