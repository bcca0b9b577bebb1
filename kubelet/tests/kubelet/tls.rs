//! Tests of the kubelet's server: authentication, authorization, metrics and logs.

use crate::support::{Api, node_dir, with_own_mounts};
use rkube_cri::FakeRuntime;
use rkube_kubelet::{KubeletConfig, NoPodNetwork, run};
use rkube_process::Tasks;
use rkube_testing::ca::TestCa;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use serde_json::json;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

/// A certificate and its key, for the loopback address and a user in the group `organization`.
pub fn issue(ca: &TestCa, organization: &str) -> (String, String) {
    let (certificate, key) = ca.issue(organization, "user", &["127.0.0.1".to_owned()]);
    (certificate.pem(), key.serialize_pem())
}

async fn get(port: u16, ca: &TestCa, client: Option<(String, String)>, path: &str) -> String {
    get_with(port, ca, client, path, "nobody").await
}

async fn get_with(
    port: u16,
    ca: &TestCa,
    client: Option<(String, String)>,
    path: &str,
    token: &str,
) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nauthorization: Bearer {token}\r\n");
    send_request(port, ca, client, &request, "").await
}

/// Sends a request that starts with `head`.
pub async fn send_request(
    port: u16,
    ca: &TestCa,
    client: Option<(String, String)>,
    head: &str,
    body: &str,
) -> String {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(ca.certificate().der().clone()).unwrap();
    let provider = rkube_transport::crypto::provider();
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    let config = match client {
        None => builder.with_no_client_auth(),
        Some((certificate, key)) => {
            let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()];
            let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
            builder.with_client_auth_cert(chain, key).unwrap()
        }
    };
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let name = ServerName::try_from("127.0.0.1").unwrap();
    let Ok(mut stream) = connector.connect(name, stream).await else { return "refused".into() };
    let length = body.len();
    let request =
        format!("{head}host: n1\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}");
    let mut response = String::new();
    match stream.write_all(request.as_bytes()).await {
        Ok(()) => match stream.read_to_string(&mut response).await {
            Ok(_) => response,
            Err(_) if !response.is_empty() => response,
            Err(_) => "refused".into(),
        },
        Err(_) => "refused".into(),
    }
}

fn write(dir: &Path, name: &str, text: &str) -> std::path::PathBuf {
    let path = dir.join(name);
    std::fs::write(&path, text).unwrap();
    path
}

/// Settings for a node with a server on a free port. Also enters a private mount namespace.
pub async fn served(dir: &Path, ca: &TestCa) -> KubeletConfig {
    with_own_mounts();
    let (certificate, key) = issue(ca, "system:nodes");
    let free = TcpListener::bind("127.0.0.1:0").await.unwrap();
    KubeletConfig {
        node_name: "n1".into(),
        node_ip: Some(IpAddr::from([127, 0, 0, 1]).into()),
        kubelet_address: IpAddr::from([127, 0, 0, 1]),
        kubelet_port: free.local_addr().unwrap().port(),
        data_dir: dir.to_owned(),
        kubelet_root_dir: dir.join("kubelet"),
        cgroup_root: String::new(),
        tls_cert_file: Some(write(dir, "cert", &certificate)),
        tls_private_key_file: Some(write(dir, "key", &key)),
        client_ca_file: Some(write(dir, "ca", &ca.certificate().pem())),
        ..KubeletConfig::default()
    }
}

#[tokio::test]
async fn server_admits_masters_of_its_ca_and_authorized_monitors() {
    let ca = TestCa::default();
    let other = TestCa::default();
    let dir = node_dir();
    let config = served(&dir, &ca).await;
    let port = config.kubelet_port;
    let api = Api::new();
    let runtime = Arc::new(FakeRuntime::default());
    runtime.add_image("web:1");
    let stop = CancellationToken::new();
    let task = tokio::spawn(run(
        config,
        api.client(),
        runtime,
        Arc::new(NoPodNetwork),
        Tasks::default(),
        stop.clone(),
    ));
    let path = "/api/v1/namespaces/default/pods/web";
    api.put(
        path,
        json!({"metadata": {"uid": "u1"}, "status": {"phase": "Pending"},
        "spec": {"nodeName": "n1", "containers": [{"name": "app", "image": "web:1"}]}}),
    );
    api.until(path, "running", |pod| pod.is_some_and(|p| p["status"]["phase"] == "Running")).await;

    let masters = Some(issue(&ca, "system:masters"));
    assert!(get(port, &ca, masters.clone(), "/healthz").await.ends_with("ok"));
    assert!(get(port, &ca, Some(issue(&ca, "system:nodes")), "/pods").await.contains(" 403 "));
    assert_eq!(get(port, &ca, Some(issue(&other, "system:masters")), "/pods").await, "refused");
    assert!(get(port, &ca, None, "/pods").await.contains(" 401 "));
    assert!(get(port, &ca, None, "/images").await.contains(" 403 "));
    for (path, subresources) in [("/healthz", "[healthz proxy]"), ("/logs/", "[log]")] {
        let denied = get(port, &ca, Some(issue(&ca, "system:nodes")), path).await;
        assert!(denied.contains(subresources), "{denied}");
    }
    let running = get(port, &ca, masters.clone(), "/runningpods/").await;
    assert!(
        running.contains(r#""name":"web""#) && running.contains(r#""name":"app""#),
        "{running}"
    );
    assert!(get(port, &ca, masters.clone(), "/pods").await.contains("\"name\":\"web\""));

    let resource = get(port, &ca, masters.clone(), "/metrics/resource").await;
    let names = r#"{container="app",namespace="default",pod="web"}"#;
    for line in [
        &format!("container_cpu_usage_seconds_total{names} 1.5 "),
        &format!("container_memory_working_set_bytes{names} 3145728 "),
        r#"pod_cpu_usage_seconds_total{namespace="default",pod="web"} 1.5 "#,
        "\nnode_cpu_usage_seconds_total ",
        "\nresource_scrape_error 0",
    ] {
        assert!(resource.contains(line), "{line} in {resource}");
    }
    let cadvisor = get(port, &ca, masters.clone(), "/metrics/cadvisor").await;
    for part in [r#",image="web:1",name="c"#, r#"pod="web",cpu="total"} 1.5 "#] {
        assert!(cadvisor.contains(part), "{part} in {cadvisor}");
    }
    let summary = get(port, &ca, masters.clone(), "/stats/summary").await;
    assert!(
        summary.contains(r#""nodeName":"n1""#) && summary.contains(r#""workingSetBytes":3145728"#)
    );

    // Metrics scrapers authenticate with a token and are authorized by a role.
    for (token, path, code) in [
        ("monitor", "/metrics/cadvisor", " 200 "),
        ("monitor", "/stats/summary", " 403 "),
        ("monitor", "/pods", " 403 "),
        ("monitor", "/metricsx", " 403 "),
        ("other-user", "/metrics", " 403 "),
        ("nobody", "/metrics", " 401 "),
    ] {
        let response = get_with(port, &ca, None, path, token).await;
        assert!(
            response.lines().next().is_some_and(|l| l.contains(code)),
            "{token} {path}: {response}"
        );
    }

    // Bytes are proxied only on an upgraded connection.
    let dial = get(port, &ca, masters.clone(), "/dial/default/web/80").await;
    assert!(dial.contains(" 400 ") && dial.contains("Upgrade request required"), "{dial}");

    let logs = dir.join("logs/default_web_u1/app");
    std::fs::create_dir_all(&logs).unwrap();
    write(&logs, "0.log", "2026-01-01T00:00:00Z stdout F hello\n");
    let log = get(port, &ca, masters.clone(), "/containerLogs/default/web/app?tailLines=5").await;
    assert!(log.contains("hello\n"), "{log}");
    let none = get(port, &ca, masters, "/containerLogs/default/web/app?previous=true").await;
    assert!(none.contains(" 400 ") && none.contains("previous terminated container"), "{none}");
    stop.cancel();
    task.await.unwrap().unwrap();
}
