//! The files in which a node persists its credentials and its cluster's settings.

use anyhow::{Context, Result};
use ipnet::IpNet;
use rkube_api::authority::ca_hashes;
use rkube_api::family::Dual;
use rkube_process::file;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// The server's response to a joining node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Membership {
    /// The node's certificate, PEM.
    pub certificate: String,
    /// The cluster's CAs, PEM: two during a rotation.
    pub ca: String,
    /// The pod CIDRs.
    #[serde(rename = "clusterCIDR")]
    pub cluster_cidr: Dual<IpNet>,
    /// The Service CIDRs.
    #[serde(rename = "serviceCIDR")]
    pub service_cidr: Dual<IpNet>,
    /// The cluster's DNS server.
    #[serde(rename = "clusterDNS")]
    pub cluster_dns: IpAddr,
    /// The cluster's DNS domain.
    pub cluster_domain: String,
    /// The cluster ID, which is stable across certificate rotations.
    #[serde(rename = "clusterID")]
    pub cluster_id: String,
}

impl Membership {
    /// Whether this is the cluster whose CA has this hash.
    pub fn is_of(&self, ca_hash: &str) -> bool {
        ca_hashes(&self.ca).split(',').any(|own| own == ca_hash)
    }
}

/// A node's files in `pki/`: `node.key`; `cluster.json` with the join response; `node.crt` and `ca.crt`, copied from
/// that response for the kubelet's server; `token-id.json`; `address.json`; and `hardware.json`.
pub struct NodeFiles {
    dir: PathBuf,
}

impl NodeFiles {
    pub fn new(data_dir: &Path) -> Self {
        NodeFiles { dir: data_dir.join("pki") }
    }

    /// The path of the private key.
    pub fn key(&self) -> PathBuf {
        self.dir.join("node.key")
    }

    /// The path of the certificate.
    pub fn certificate(&self) -> PathBuf {
        self.dir.join("node.crt")
    }

    /// The path of the cluster's CA bundle.
    pub fn ca(&self) -> PathBuf {
        self.dir.join("ca.crt")
    }

    /// The node's private key, PEM.
    pub fn read_key(&self) -> Result<String> {
        std::fs::read_to_string(self.key())
            .with_context(|| format!("failed to read {}", self.key().display()))
    }

    /// The saved join response; `None` if the node has never joined.
    pub fn membership(&self) -> Result<Option<Membership>> {
        read_json(&self.dir.join("cluster.json"))
    }

    /// The API servers that this node has discovered; empty if none were saved.
    pub fn servers(&self) -> Result<Vec<String>> {
        Ok(read_json(&self.dir.join("servers.json"))?.unwrap_or_default())
    }

    /// Saves the API servers for the next start.
    pub fn save_servers(&self, servers: &[String]) -> Result<()> {
        write_private(&self.dir.join("servers.json"), &serde_json::to_vec_pretty(servers)?)
    }

    /// The ID of the last token that belonged to this node's cluster.
    pub fn token_id(&self) -> Result<Option<String>> {
        read_json(&self.dir.join("token-id.json"))
    }

    /// Saves the token ID for the next start.
    pub fn save_token_id(&self, id: &str) -> Result<()> {
        write_private(&self.dir.join("token-id.json"), &serde_json::to_vec(id)?)
    }

    /// The primary node IP of the last start.
    pub fn address(&self) -> Result<Option<IpAddr>> {
        read_json(&self.dir.join("address.json"))
    }

    pub fn save_address(&self, address: IpAddr) -> Result<()> {
        save_if_changed(&self.dir.join("address.json"), address)
    }

    /// The hardware's UUID at the last start.
    pub fn hardware_uuid(&self) -> Result<Option<String>> {
        read_json(&self.dir.join("hardware.json"))
    }

    pub fn save_hardware_uuid(&self, uuid: &str) -> Result<()> {
        save_if_changed(&self.dir.join("hardware.json"), uuid.to_owned())
    }

    /// Saves the node's credentials and membership, the key first. Only the owner can read the files.
    pub fn save(&self, key: &str, membership: &Membership) -> Result<()> {
        std::fs::create_dir_all(&self.dir)?;
        write_private(&self.key(), key.as_bytes())?;
        write_private(&self.certificate(), membership.certificate.as_bytes())?;
        write_private(&self.ca(), membership.ca.as_bytes())?;
        write_private(&self.dir.join("cluster.json"), &serde_json::to_vec_pretty(membership)?)
    }
}

/// Parses a JSON file; `None` if it does not exist.
fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let read = || -> Result<Option<T>> {
        match std::fs::read(path) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
            text => Ok(Some(serde_json::from_slice(&text?)?)),
        }
    };
    read().with_context(|| format!("failed to read {}", path.display()))
}

/// Atomically writes a file that only its owner can read.
/// Writes a JSON file, unless it has this value. A file that cannot be parsed is an error, and is not replaced.
fn save_if_changed<T: DeserializeOwned + PartialEq + Serialize>(
    path: &Path,
    value: T,
) -> Result<()> {
    if read_json::<T>(path)?.as_ref() == Some(&value) {
        return Ok(());
    }
    write_private(path, &serde_json::to_vec(&value)?)
}

fn write_private(path: &Path, content: &[u8]) -> Result<()> {
    file::write(path, content, file::PRIVATE)
        .with_context(|| format!("failed to write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_files_are_private_and_round_trip() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let files = NodeFiles::new(dir.path());
        assert!(files.membership().unwrap().is_none());
        let membership = Membership {
            certificate: "c".into(),
            ca: "a".into(),
            cluster_cidr: "10.42.0.0/16".parse().unwrap(),
            service_cidr: "10.43.0.0/16".parse().unwrap(),
            cluster_dns: "10.43.0.10".parse().unwrap(),
            cluster_domain: "cluster.local".into(),
            cluster_id: "x".into(),
        };
        files.save("key", &membership).unwrap();
        assert_eq!(files.membership().unwrap().unwrap().cluster_id, "x");
        assert!(files.servers().unwrap().is_empty());
        files.save_servers(&["https://h:6443".into()]).unwrap();
        assert_eq!(files.servers().unwrap(), ["https://h:6443"]);
        let mode = std::fs::metadata(files.key()).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
