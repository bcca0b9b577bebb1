//! A flood of idle unauthenticated connections, more than the server has file descriptors.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::eventually;
use futures::future::join_all;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

pub const TESTS: &[Test] = &[(
    "idle unauthenticated connections do not slow down an admin",
    flood_does_not_slow_down_an_admin,
)];

/// The server's file descriptor limit.
const MAX_OPEN_FILES: usize = 400;
/// Connections to each of the API port and the peer port.
const IDLE_CONNECTIONS: usize = 640;
/// Below the connection limit, or they would evict each other before their handshakes complete.
const CONCURRENT_HANDSHAKES: usize = 16;
const REQUESTS: usize = 100;
/// Timeout of a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);
/// In total more than one log segment, so that the store must open a new file.
const WRITES: usize = 24;

fn flood_does_not_slow_down_an_admin() {
    let cluster = Cluster::machines(1);
    cluster.spawn_limited(0, MAX_OPEN_FILES);
    cluster.await_ready(0);
    let calm = slowest(&cluster);
    let accepted = cluster.block_on(flood(&cluster));
    assert!(accepted >= IDLE_CONNECTIONS, "only {accepted} connections were accepted");

    let flooded = eventually("requests take less than twice their time", 60, || {
        let flooded = slowest(&cluster);
        (flooded < 2 * calm).then_some(flooded)
    });
    eprintln!(
        "99 of 100 requests within {calm:.1?}, among {accepted} idle connections {flooded:.1?}"
    );
    let file = cluster.path("large");
    std::fs::write(&file, "x".repeat(900_000)).unwrap();
    for n in 0..WRITES {
        let name = format!("m{n}");
        let from = format!("--from-file=a={file}");
        cluster.rkubectl(0, &["create", "configmap", &name, &from]).ok();
    }
    assert!(cluster.runs(0), "{}", cluster.log(0));
}

/// The p99 latency of an admin's requests, each on a new connection.
fn slowest(cluster: &Cluster) -> Duration {
    let mut took: Vec<Duration> = (0..REQUESTS)
        .map(|_| {
            let client = cluster.client(0, &[0]);
            let began = Instant::now();
            let response =
                cluster.get(&client, "/api/v1/namespaces/default", Duration::from_secs(5));
            assert_eq!(response.expect("a response").code, 200);
            began.elapsed()
        })
        .collect();
    took.sort();
    took[REQUESTS * 99 / 100 - 1]
}

/// Opens connections that stay idle until the process exits. Returns how many completed the handshake.
async fn flood(cluster: &Cluster) -> usize {
    let mut roots = RootCertStore::empty();
    let ca = std::fs::read(cluster.data_dir(0).join("server/pki/ca.crt")).unwrap();
    roots.add(CertificateDer::from_pem_slice(&ca).unwrap()).unwrap();
    let tls = rustls::ClientConfig::builder_with_provider(rkube_transport::crypto::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let tls = TlsConnector::from(Arc::new(tls));
    let host = cluster.net.address(0);
    let name = ServerName::from(host.parse::<IpAddr>().unwrap());
    let greet = async |port: u16| {
        let stream = TcpStream::connect((host.as_str(), port)).await.ok()?;
        tls.connect(name.clone(), stream).await.ok()
    };
    let mut greeted = 0;
    for port in [6443, 2380] {
        for _ in 0..IDLE_CONNECTIONS / CONCURRENT_HANDSHAKES {
            let greetings = (0..CONCURRENT_HANDSHAKES)
                .map(|_| tokio::time::timeout(HANDSHAKE_TIMEOUT, greet(port)));
            for stream in join_all(greetings).await.into_iter().filter_map(|g| g.ok().flatten()) {
                // Closing the connection would free its slot.
                std::mem::forget(stream);
                greeted += 1;
            }
        }
    }
    greeted
}
