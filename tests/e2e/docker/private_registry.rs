//! A registry with TLS and a password, at an address that the nodes reach.

use crate::cluster::Cluster;
use crate::run::eventually;
use rkube_testing::process::KillOnDrop;
use serde_json::json;
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};

/// The user `ann` with the password `secret`.
const HTPASSWD: &str = "ann:$2b$04$NrMkdUfJ/TkCk9GrPMt.LuGfXRYoi2/YTE/ov57sfURgP/Js.vI2a";

/// Stops when dropped.
pub struct PrivateRegistry {
    pub address: String,
    _process: KillOnDrop,
    dir: tempfile::TempDir,
}

impl PrivateRegistry {
    pub fn start(cluster: &Cluster) -> Self {
        let host = cluster.get(&["endpointslice", "kubernetes"], "{.endpoints[0].addresses[0]}");
        let address =
            TcpListener::bind((host.as_str(), 0)).unwrap().local_addr().unwrap().to_string();
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let identity = rcgen::generate_simple_self_signed([host]).unwrap();
        let config = json!({
            "version": "0.1",
            "storage": {"filesystem": {"rootdirectory": path("registry")}},
            "auth": {"htpasswd": {"realm": "test", "path": path("htpasswd")}},
            "http": {"addr": address, "tls": {"certificate": path("tls.crt"), "key": path("tls.key")}},
        });
        for (file, text) in [
            ("tls.crt", identity.cert.pem()),
            ("tls.key", identity.signing_key.serialize_pem()),
            ("htpasswd", HTPASSWD.to_owned()),
            ("registry.yml", config.to_string()),
        ] {
            std::fs::write(path(file), text).unwrap();
        }
        let mut command = Command::new("docker-registry");
        command.arg("serve").arg(path("registry.yml")).stdout(Stdio::null()).stderr(Stdio::null());
        let process = KillOnDrop(command.spawn().unwrap());
        eventually("the registry listens", 30, || TcpStream::connect(&address).ok());
        PrivateRegistry { address, _process: process, dir }
    }

    /// Gives every node the registry's certificate.
    pub fn trust(&self, cluster: &Cluster) {
        let address = &self.address;
        for node in cluster.get(&["nodes"], "{.items[*].metadata.name}").split(' ') {
            let hosts =
                cluster.data_dir().join(format!("nodes/{node}/agent/containerd/certs.d/{address}"));
            std::fs::create_dir_all(&hosts).unwrap();
            std::fs::copy(self.dir.path().join("tls.crt"), hosts.join("ca.crt")).unwrap();
            let text = format!("[host.\"https://{address}\"]\nca = \"ca.crt\"\n");
            std::fs::write(hosts.join("hosts.toml"), text).unwrap();
        }
    }
}
