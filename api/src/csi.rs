//! The names of CSI volumes that the scheduler, controllers, kubelets and CSI sidecars must agree on.

use sha2::{Digest, Sha256};

/// On a node: its node ID for each driver, as a JSON object.
pub const NODE_IDS: &str = "csi.volume.kubernetes.io/nodeid";

/// The name of a volume in a node's `volumesInUse` and `volumesAttached`.
pub fn unique_name(driver: &str, handle: &str) -> String {
    format!("kubernetes.io/csi/{driver}^{handle}")
}

/// The name of the VolumeAttachment for a volume on a node.
pub fn attachment_name(driver: &str, handle: &str, node: &str) -> String {
    format!("csi-{}", hash(&[handle, driver, node]))
}

/// The handle of an inline ephemeral volume, which the driver creates for one pod.
pub fn inline_handle(pod_uid: &str, volume: &str) -> String {
    format!("csi-{}", hash(&[pod_uid, volume]))
}

/// The hexadecimal SHA-256 of the concatenated parts.
pub fn hash(parts: &[&str]) -> String {
    let mut digest = Sha256::new();
    parts.iter().for_each(|part| digest.update(part));
    crate::hex(&digest.finalize())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_upstream() {
        assert_eq!(unique_name("d", "h"), "kubernetes.io/csi/d^h");
        // sha256sum of "hdn1" and of "u1v".
        let attachment = "csi-8e3bb36fda804646cae96ea9b03b4b77d9b692e45ea0ddda23cccc30a6b1c3fe";
        assert_eq!(attachment_name("d", "h", "n1"), attachment);
        let inline = "csi-3df5ffc60026e8207ea59c1564beebc5d9845fde03ed041b10fa368ddd17875f";
        assert_eq!(inline_handle("u1", "v"), inline);
    }
}
