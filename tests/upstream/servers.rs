//! The two API servers. Neither runs controllers, so only the test's requests change objects.

use rkube_apiserver::{ApiServer, ApiServerConfig, Identity};
use serde_json::{Value, json};
use std::any::Any;
use std::fs::{self, File};
use std::net::TcpListener;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const TOKEN: &str = "test";

/// Features that are off by default in Kubernetes 1.34 and on in the version that rkube implements.
const FEATURE_GATES: [&str; 15] = [
    "ContainerRestartRules",
    "DRAConsumableCapacity",
    "DRADeviceBindingConditions",
    "DRADeviceTaints",
    "DRAExtendedResource",
    "DRAPartitionableDevices",
    "DeploymentReplicaSetTerminatingReplicas",
    "EnvFiles",
    "HPAConfigurableTolerance",
    "HPAScaleToZero",
    "HostnameOverride",
    "ImageVolume",
    "MutableCSINodeAllocatableCount",
    "RelaxedServiceNameValidation",
    "ResourceHealthStatus",
];

/// A running API server and an administrator's client. Dropping it stops the server.
pub struct Server {
    client: kube::Client,
    _resources: Box<dyn Any + Send + Sync>,
}

/// A status code and a JSON body.
#[derive(Clone, Debug)]
pub struct Response {
    pub code: u16,
    pub body: Value,
}

impl Response {
    pub fn is_success(&self) -> bool {
        self.code < 300
    }
}

impl Server {
    /// Starts rkube's API server in this process.
    pub async fn rkube() -> Server {
        let directory = tempfile::tempdir().unwrap();
        let server = ApiServer::start(ApiServerConfig::new(directory.path())).await.unwrap();
        let admin = Identity::new("admin", ["system:masters".to_owned()]);
        let client = kube::Client::new(server.local(admin), "default");
        let server = Server { client, _resources: Box::new((server, directory)) };
        server.wait_for("/api/v1/namespaces/default").await;
        server
    }

    /// Starts `etcd` and `kube-apiserver` from `binaries`, with their logs in `logs`.
    pub async fn upstream(binaries: &Path, logs: &Path) -> Server {
        let directory = tempfile::tempdir().unwrap();
        let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [etcd, peers, port] = listeners.map(|listener| listener.local_addr().unwrap().port());
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        fs::write(directory.path().join("key"), key.serialize_pem()).unwrap();
        fs::write(directory.path().join("key.pub"), key.public_key_pem()).unwrap();
        fs::write(directory.path().join("tokens"), format!("{TOKEN},admin,,system:masters"))
            .unwrap();
        let start = |name: &str, arguments: String| -> Child {
            Command::new(binaries.join(name))
                .args(arguments.split_whitespace())
                .current_dir(directory.path())
                .env("GOGC", "400")
                .stdout(Stdio::null())
                .stderr(File::create(logs.join(format!("{name}.log"))).unwrap())
                .kill_on_drop(true)
                .spawn()
                .unwrap_or_else(|error| panic!("failed to start {name}: {error}"))
        };
        let gates = FEATURE_GATES.map(|gate| format!("{gate}=true")).join(",");
        let children = [
            start(
                "etcd",
                format!(
                    "--unsafe-no-fsync --log-level=error --listen-peer-urls=http://127.0.0.1:{peers} \
                     --listen-client-urls=http://127.0.0.1:{etcd} \
                     --advertise-client-urls=http://127.0.0.1:{etcd}"
                ),
            ),
            start(
                "kube-apiserver",
                format!(
                    "--etcd-servers=http://127.0.0.1:{etcd} --etcd-compaction-interval=1m --cert-dir=. \
                     --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={port} \
                     --endpoint-reconciler-type=none --token-auth-file=tokens --authorization-mode=RBAC \
                     --service-account-issuer=test --service-account-key-file=key.pub \
                     --service-account-signing-key-file=key --service-cluster-ip-range=10.43.0.0/16 \
                     --allow-privileged --enable-priority-and-fairness=false --watch-cache=false \
                     --feature-gates={gates}"
                ),
            ),
        ];
        let mut config = kube::Config::new(format!("https://127.0.0.1:{port}").parse().unwrap());
        config.accept_invalid_certs = true;
        config.disable_compression = true;
        config.auth_info.token = Some(TOKEN.to_owned().into());
        let client = config.try_into().unwrap();
        let server = Server { client, _resources: Box::new((children, directory)) };
        server.wait_for("/api/v1/namespaces/default").await;
        server.wait_for("/readyz").await;
        server
    }

    /// Waits until a GET of the path succeeds.
    pub async fn wait_for(&self, path: &str) {
        let request = || http::Request::get(path).body(Vec::new()).unwrap();
        let poll = async {
            while self.client.request_text(request()).await.is_err() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let outcome = tokio::time::timeout(START_TIMEOUT, poll).await;
        outcome.unwrap_or_else(|_| panic!("GET {path} did not succeed within {START_TIMEOUT:?}"));
    }

    pub async fn get(&self, path: &str) -> Response {
        self.send("GET", path, "application/json", &Value::Null).await
    }

    /// Sends a request. A null body is sent as no body.
    pub async fn send(&self, method: &str, path: &str, media_type: &str, body: &Value) -> Response {
        let bytes = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        let request = http::Request::builder().method(method).uri(path);
        let request = request.header("content-type", media_type).body(bytes.into()).unwrap();
        let response = match self.client.send(request).await {
            Ok(response) => response,
            // kube-apiserver closes the connection when a handler panics.
            Err(error) => {
                return Response { code: 500, body: json!({"message": error.to_string()}) };
            }
        };
        let code = response.status().as_u16();
        let bytes = response.into_body().collect_bytes().await.unwrap();
        let text = || String::from_utf8_lossy(&bytes).into();
        Response { code, body: serde_json::from_slice(&bytes).unwrap_or_else(|_| text()) }
    }
}
