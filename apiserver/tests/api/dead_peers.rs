//! Outbound connections recover when the peer's machine dies and its packets are dropped.
//!
//! Each test has a network namespace on its own thread, so it needs root, `ip` and `nft`. Admission stands for
//! conversion, audit, OIDC and token webhooks, which use the same client.

use crate::common::hooks::HookServer;
use crate::common::{ApiResponse, Client, Harness, MAPS, config_map, soon};
use crate::webhooks::{VALIDATING, validating};
use nix::sched::{CloneFlags, unshare};
use rkube_testing::run::sh;
use serde_json::{Value, json};
use std::sync::atomic::Ordering;
use std::time::Duration;

const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
const FIRST_IP: &str = "192.0.2.11";
const SECOND_IP: &str = "192.0.2.12";
const PROTOCOLS: [&str; 2] = ["h2", "http/1.1"];

/// An API server with a webhook behind a Service whose endpoint is `FIRST_IP`, and a pooled connection to it.
struct Fixture {
    harness: Harness,
    admin: Client,
    hook: HookServer,
}

impl Fixture {
    async fn start(protocol: &str, timeout_seconds: u32) -> Self {
        unshare(CloneFlags::CLONE_NEWNET).expect("this test needs root");
        sh("ip link set lo up; ip route add local 192.0.2.0/24 dev lo
            nft 'add table ip test; add chain ip test in { type filter hook input priority 0; }'");
        let harness = Harness::start().await;
        let hook = HookServer::on_all_addresses(protocol).await;
        let admin = harness.admin();
        let service = json!({"metadata": {"name": "hook"}, "spec": {"ports": [{"port": 443}]}});
        admin.post("/api/v1/namespaces/default/services", &service).await.expect(201);
        let slice = json!({"metadata": {"name": "hook", "labels": {"kubernetes.io/service-name": "hook"}},
            "addressType": "IPv4", "ports": [{"port": hook.port()}], "endpoints": [{"addresses": [FIRST_IP]}]});
        admin.post(SLICES, &slice).await.expect(201);
        let service = json!({"name": "hook", "namespace": "default"});
        let settings = json!({"timeoutSeconds": timeout_seconds,
            "clientConfig": {"caBundle": hook.ca_bundle(), "service": service}});
        admin.post(VALIDATING, &validating("hook", &hook, settings)).await.expect(201);
        let fixture = Fixture { harness, admin, hook };
        fixture.write().await.expect(201);
        assert_eq!(fixture.hook.calls(), 1);
        fixture
    }

    async fn write(&self) -> ApiResponse {
        self.admin.post(&format!("{MAPS}?dryRun=All"), &config_map("m")).await
    }

    async fn set_endpoints(&self, addresses: &[&str]) {
        let endpoints: Vec<Value> = addresses.iter().map(|ip| json!({"addresses": [ip]})).collect();
        let path = format!("{SLICES}/hook");
        let patch = json!({"endpoints": endpoints});
        self.admin.patch(&path, "application/merge-patch+json", &patch).await.expect(200);
    }

    /// The local ports of the API server's connections to the webhook.
    fn connections(&self) -> Vec<String> {
        let sockets = sh(&format!("ss -Htn state established dport = :{}", self.hook.port()));
        let port =
            |line: &str| Some(line.split_whitespace().nth(2)?.rsplit(':').next()?.to_owned());
        sockets.lines().filter_map(port).collect()
    }
}

fn drop_packets(matching: &str) {
    sh(&format!("nft add rule ip test in {matching} drop"));
}

#[tokio::test]
async fn replaced_endpoint_is_not_called_again() {
    for protocol in PROTOCOLS {
        let fixture = Fixture::start(protocol, 5).await;
        drop_packets(&format!("ip daddr {FIRST_IP}"));
        fixture.set_endpoints(&[SECOND_IP]).await;
        for _ in 0..3 {
            fixture.write().await.expect(201);
        }
        assert_eq!(fixture.hook.connections.load(Ordering::SeqCst), 2, "{protocol}");
        fixture.harness.stop().await;
    }
}

#[tokio::test]
async fn one_timeout_evicts_all_connections_to_a_dead_endpoint_that_is_still_ready() {
    for protocol in PROTOCOLS {
        let fixture = Fixture::start(protocol, 4).await;
        for response in futures::future::join_all((0..8).map(|_| fixture.write())).await {
            response.expect(201);
        }
        drop_packets(&format!("ip daddr {FIRST_IP}"));
        fixture.set_endpoints(&[FIRST_IP, SECOND_IP]).await;
        let message = fixture.write().await.rejected(500, "InternalError");
        assert!(message.ends_with("context deadline exceeded"), "{protocol}: {message}");
        for _ in 0..8 {
            fixture.write().await.expect(201);
        }
        fixture.harness.stop().await;
    }
}

#[tokio::test]
async fn new_connection_does_not_wait_for_dead_endpoints() {
    let fixture = Fixture::start("h2", 4).await;
    drop_packets(&format!("ip daddr 192.0.2.0/24 ip daddr != {SECOND_IP}"));
    fixture
        .set_endpoints(&["192.0.2.21", "192.0.2.22", "192.0.2.23", "192.0.2.24", SECOND_IP])
        .await;
    fixture.write().await.expect(201);
    fixture.harness.stop().await;
}

/// Pings close an idle HTTP/2 connection after 20 s, and keepalive probes any other one after 30 s.
async fn idle_connection_to_a_dead_peer_is_closed(protocol: &str) {
    let fixture = Fixture::start(protocol, 5).await;
    let [port] = &fixture.connections()[..] else { panic!("expected one connection") };
    drop_packets(&format!("tcp sport {port}"));
    soon(async {
        while fixture.connections().contains(port) {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    })
    .await;
    // The kernel may assign the same local port to a new connection.
    sh("nft flush chain ip test in");
    fixture.write().await.expect(201);
    fixture.harness.stop().await;
}

#[tokio::test]
async fn idle_http2_connection_to_a_dead_peer_is_closed() {
    idle_connection_to_a_dead_peer_is_closed("h2").await;
}

#[tokio::test]
async fn idle_http1_connection_to_a_dead_peer_is_closed() {
    idle_connection_to_a_dead_peer_is_closed("http/1.1").await;
}
