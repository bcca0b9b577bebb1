//! What a node keeps of the cluster that it has joined.

use anyhow::{Context, Result};
use ipnet::IpNet;
use rkube_api::authority::ca_hashes;
use rkube_api::family::Dual;
use rkube_process::file;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// What the server tells a node that joins.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Membership {
    /// The node's certificate, PEM.
    pub certificate: String,
    /// The cluster's CAs, PEM: two during a rotation.
    pub ca: String,
    /// Pods' addresses.
    #[serde(rename = "clusterCIDR")]
    pub cluster_cidr: Dual<IpNet>,
    /// Services' addresses.
    #[serde(rename = "serviceCIDR")]
    pub service_cidr: Dual<IpNet>,
    /// The cluster's DNS server.
    #[serde(rename = "clusterDNS")]
    pub cluster_dns: IpAddr,
    /// The cluster's DNS domain.
    pub cluster_domain: String,
    /// The cluster's identity, which outlives every certificate.
    #[serde(rename = "clusterID")]
    pub cluster_id: String,
}

impl Membership {
    /// Whether this is the cluster whose CA has this hash.
    pub fn is_of(&self, ca_hash: &str) -> bool {
        ca_hashes(&self.ca).split(',').any(|own| own == ca_hash)
    }
}

/// A node's own files, below `pki/`: `node.key`, `cluster.json` with all that the cluster told it,
/// from that `node.crt` and `ca.crt` for the kubelet's server, and `token-id.json`.
pub struct NodeFiles {
    dir: PathBuf,
}

impl NodeFiles {
    /// Below the node's data directory.
    pub fn new(data_dir: &Path) -> Self {
        NodeFiles { dir: data_dir.join("pki") }
    }

    /// The file of the private key.
    pub fn key(&self) -> PathBuf {
        self.dir.join("node.key")
    }

    /// The file of the certificate.
    pub fn certificate(&self) -> PathBuf {
        self.dir.join("node.crt")
    }

    /// The file of the cluster's CA.
    pub fn ca(&self) -> PathBuf {
        self.dir.join("ca.crt")
    }

    /// The node's private key, PEM.
    pub fn read_key(&self) -> Result<String> {
        std::fs::read_to_string(self.key())
            .with_context(|| format!("failed to read {}", self.key().display()))
    }

    /// What the cluster told this node when it joined; None if it never did.
    pub fn membership(&self) -> Result<Option<Membership>> {
        read_json(&self.dir.join("cluster.json"))
    }

    /// The API servers that this node has learned of; none if it never did.
    pub fn servers(&self) -> Result<Vec<String>> {
        Ok(read_json(&self.dir.join("servers.json"))?.unwrap_or_default())
    }

    /// Keeps the API servers for the next start.
    pub fn save_servers(&self, servers: &[String]) -> Result<()> {
        write_private(&self.dir.join("servers.json"), &serde_json::to_vec_pretty(servers)?)
    }

    /// The id of the last token that was of this node's own cluster.
    pub fn token_id(&self) -> Result<Option<String>> {
        read_json(&self.dir.join("token-id.json"))
    }

    /// Keeps it for the next start.
    pub fn save_token_id(&self, id: &str) -> Result<()> {
        write_private(&self.dir.join("token-id.json"), &serde_json::to_vec(id)?)
    }

    /// Keeps what makes this a node of the cluster; the key first, for nobody else to read.
    pub fn save(&self, key: &str, membership: &Membership) -> Result<()> {
        std::fs::create_dir_all(&self.dir)?;
        write_private(&self.key(), key.as_bytes())?;
        write_private(&self.certificate(), membership.certificate.as_bytes())?;
        write_private(&self.ca(), membership.ca.as_bytes())?;
        write_private(&self.dir.join("cluster.json"), &serde_json::to_vec_pretty(membership)?)
    }
}

/// What a file holds; None if there is none.
fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let read = || -> Result<Option<T>> {
        match std::fs::read(path) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
            text => Ok(Some(serde_json::from_slice(&text?)?)),
        }
    };
    read().with_context(|| format!("failed to read {}", path.display()))
}

/// Writes a file that appears whole and that only its owner may read.
fn write_private(path: &Path, content: &[u8]) -> Result<()> {
    file::write(path, content, file::PRIVATE)
        .with_context(|| format!("failed to write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_private_and_read_back() {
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
