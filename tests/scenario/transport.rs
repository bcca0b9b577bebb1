//! Tests how the binaries use HTTP proxies and certificates.
//!
//! The address 0.0.0.0 simulates a remote host: it is not exempt from proxies, but connects to loopback.

use crate::server::{self, Server, within};
use parking_lot::Mutex;
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

pub const TESTS: &[(&str, fn())] = &[
    ("rkubectl_selects_a_proxy_as_kubectl_does", rkubectl_selects_a_proxy_as_kubectl_does),
    (
        "only_traffic_that_leaves_the_cluster_is_proxied",
        only_traffic_that_leaves_the_cluster_is_proxied,
    ),
    ("certificates_made_by_openssl_are_accepted", certificates_made_by_openssl_are_accepted),
];

const MANIFEST: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: fetched}}";

/// An HTTP proxy that requires `user:p@ss`. It tunnels to loopback and responds to all other requests with a manifest.
struct Proxy {
    port: u16,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Proxy {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Proxy { port: listener.local_addr().unwrap().port(), requests: Arc::default() };
        let requests = proxy.requests.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let requests = requests.clone();
                std::thread::spawn(move || serve(client, &requests));
            }
        });
        proxy
    }

    fn url(&self) -> String {
        format!("http://user:p%40ss@127.0.0.1:{}", self.port)
    }

    /// Returns the distinct methods and targets that the proxy received since the last call.
    fn take(&self) -> Vec<String> {
        let mut requests = std::mem::take(&mut *self.requests.lock());
        requests.dedup();
        requests
    }
}

fn serve(mut client: TcpStream, requests: &Mutex<Vec<String>>) -> std::io::Result<()> {
    let lines = BufReader::new(&client).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    if !head.iter().any(|line| line.ends_with("uthorization: Basic dXNlcjpwQHNz")) {
        return client.write_all(b"HTTP/1.1 407 Denied\r\ncontent-length: 0\r\n\r\n");
    }
    let request = head[0].trim_end_matches(" HTTP/1.1");
    requests.lock().push(request.to_owned());
    let Some(port) = request.strip_prefix("CONNECT 0.0.0.0:") else {
        return write!(client, "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{MANIFEST}");
    };
    let server = TcpStream::connect(format!("127.0.0.1:{port}"))?;
    client.write_all(b"HTTP/1.1 200 Connection established\r\n\r\n")?;
    std::thread::scope(|scope| {
        for (mut from, mut to) in [(&client, &server), (&server, &client)] {
            scope.spawn(move || (std::io::copy(&mut from, &mut to), to.shutdown(Shutdown::Write)));
        }
    });
    Ok(())
}

/// Runs a shell command and returns its output, or its errors if it fails.
fn sh(server: &Server, line: &str) -> Result<String, String> {
    let mut command = Command::new("sh");
    server.configure_env(command.args(["-ec", line]));
    let output = within(Duration::from_secs(60), &mut command);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

fn rkubectl_selects_a_proxy_as_kubectl_does() {
    let server = Server::start();
    let proxy = Proxy::start();
    let url = proxy.url();
    let port = server.port;
    let local = "rkubectl get namespace default -o name";
    let remote = format!("{local} --server=https://0.0.0.0:{port} --tls-server-name=kubernetes");
    let configure = format!(
        "cp $KUBECONFIG own; export KUBECONFIG=own; rkubectl config set-cluster rkube --proxy-url={url} >&2"
    );
    for (line, is_proxied) in [
        (format!("HTTPS_PROXY={url} {remote}"), true),
        (format!("HTTPS_PROXY={url} NO_PROXY=a.test,0.0.0.0/8 {remote}"), false),
        (format!("HTTP_PROXY={url} {remote}"), false),
        (format!("HTTPS_PROXY={url} {local}"), false),
        (format!("HTTPS_PROXY='not a URL' {local}"), false),
        (format!("{configure}; NO_PROXY='*' {remote}"), true),
    ] {
        assert_eq!(sh(&server, &line).as_deref(), Ok("namespace/default"), "{line}");
        let expected = Vec::from_iter(is_proxied.then(|| format!("CONNECT 0.0.0.0:{port}")));
        assert_eq!(proxy.take(), expected, "{line}");
    }
    let error = sh(&server, &format!("HTTPS_PROXY=user:secret@127.0.0.1:{} {remote}", proxy.port));
    let error = error.unwrap_err();
    assert!(
        error.contains("proxyconnect") && error.contains("407") && !error.contains("secret"),
        "{error}"
    );

    let applied =
        sh(&server, &format!("http_proxy={url} rkubectl apply -f http://0.0.0.0:1/a.yaml"));
    assert_eq!(applied.as_deref(), Ok("configmap/fetched created"));
    assert_eq!(proxy.take(), ["GET http://0.0.0.0:1/a.yaml"]);
}

fn only_traffic_that_leaves_the_cluster_is_proxied() {
    let proxy = Proxy::start();
    let url = proxy.url();
    let server = Server::start_with(|data, port| {
        let mut command = server::command(data, port);
        command.env("HTTPS_PROXY", &url).env_remove("NO_PROXY").env_remove("no_proxy");
        command
    });
    let port = server.port;
    let data = server.data();
    let list =
        format!("rkube member list --data-dir {} --server https://0.0.0.0:{port}", data.display());
    sh(&server, &format!("HTTPS_PROXY={url} {list}")).unwrap();
    assert_eq!(proxy.take(), [""; 0]);

    let bucket = "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b rkube backup list http://0.0.0.0:1/b";
    assert!(sh(&server, &format!("HTTP_PROXY={url} {bucket}")).unwrap_err().contains("no backups"));
    assert_eq!(proxy.take(), ["GET http://0.0.0.0:1/b?delimiter=%2F&list-type=2&prefix="]);

    // The webhook URL points to the API server, so a call that reaches it fails certificate verification.
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["secrets"]});
    let webhook = json!({"name": "a.b.test", "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "rules": [rule], "clientConfig": {"url": format!("https://0.0.0.0:{port}/")}});
    let configuration = json!({"apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "ValidatingWebhookConfiguration", "metadata": {"name": "a"}, "webhooks": [webhook]});
    sh(&server, &format!("echo '{configuration}' | rkubectl create -f -")).unwrap();
    let call = || {
        let error = sh(&server, "rkubectl create secret generic s").unwrap_err();
        assert!(error.contains("unknown authority"), "{error}");
        proxy.take()
    };
    assert_eq!(call(), [format!("CONNECT 0.0.0.0:{port}")]);
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"},
        "status": {"addresses": [{"type": "InternalIP", "address": "0.0.0.0"}]}});
    sh(&server, &format!("echo '{node}' | rkubectl create -f -")).unwrap();
    assert_eq!(call(), [""; 0]);
}

fn certificates_made_by_openssl_are_accepted() {
    let made = concat!(env!("CARGO_MANIFEST_DIR"), "/lib/transport/tests/certificates");
    let server = Server::start_with(|data, port| {
        let pem = std::fs::read_to_string(format!("{made}/ca.pem")).unwrap();
        let (key, certificate) = pem.split_at(pem.find("-----BEGIN CERTIFICATE").unwrap());
        let pki = data.join("server/pki");
        std::fs::create_dir_all(&pki).unwrap();
        std::fs::write(pki.join("ca.crt"), certificate).unwrap();
        std::fs::write(pki.join("ca.key"), key).unwrap();
        server::command(data, port)
    });
    let whoami = |certificate: &str, key: &str| {
        let user = format!("--client-certificate={certificate} --client-key={made}/{key}.pem");
        sh(
            &server,
            &format!("rkubectl auth whoami -o jsonpath={{.status.userInfo.username}} {user}"),
        )
    };
    for name in ["version-1", "ca-leaf"] {
        assert_eq!(whoami(&format!("{made}/{name}.pem"), name).as_deref(), Ok(name));
    }
    assert!(whoami(&format!("{made}/p521.pem"), "p521").unwrap_err().contains("Unauthorized"));

    let request = json!({"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest",
        "metadata": {"name": "p521"},
        "spec": {"signerName": "kubernetes.io/kube-apiserver-client", "usages": ["client auth"], "request": "PEM"}});
    let issue = format!(
        "echo '{request}' | sed \"s|PEM|$(base64 -w0 {made}/p521.csr)|\" | rkubectl create -f -
        rkubectl certificate approve p521
        rkubectl wait csr/p521 --for=jsonpath={{.status.certificate}}
        rkubectl get csr/p521 -o jsonpath={{.status.certificate}} | base64 -d > issued"
    );
    sh(&server, &issue).unwrap();
    assert_eq!(whoami("issued", "p521").as_deref(), Ok("p521"));
}
