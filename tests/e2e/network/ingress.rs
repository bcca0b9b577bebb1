//! Ingresses, accessed from outside the nodes with curl, WebSockets and gRPC.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::{CommandOutput, eventually, run};
use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use rkube_process::host::address_towards;
use rkube_testing::ca::TestCa;
use std::net::{IpAddr, SocketAddr};
use tokio::net::{TcpListener, TcpStream};

pub const TESTS: &[Test] = &[
    ("every_node_serves_the_demo", demo),
    ("tls_is_served_with_a_ca_issued_certificate_and_http2", certificates),
    ("access_control_is_enforced_or_blocks_its_ingress", annotations),
    ("a_network_policy_has_the_same_effect_at_every_node", policies),
    ("websockets_and_grpc_are_proxied", streams),
    ("tls_backends_are_reached_after_authentication_outside_the_cluster", tls_backends),
    ("occupied_port_is_reported_and_used_once_it_is_free", taken_port),
    ("an_older_load_balancer_keeps_its_port", older_balancer),
];

pub const DEMO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/manifests/deploy.yaml");
const INGRESS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/manifests/ingress.yaml");

/// The addresses of the nodes.
pub fn nodes(cluster: &Cluster) -> Vec<String> {
    let path = "{.items[*].status.addresses[?(@.type=='InternalIP')].address}";
    cluster.get(&["nodes"], path).split_whitespace().map(str::to_owned).collect()
}

/// Runs curl with these options.
pub fn curl(options: &[&str]) -> CommandOutput {
    run("curl", &[&["-sS", "-m", "10"], options].concat())
}

/// Requests the front page of a site from one node, and accepts any certificate. A status of 400 or more is a failure.
pub fn site_page(host: &str, node: &str) -> CommandOutput {
    let resolve = format!("{host}:443:{node}");
    curl(&["-fk", "--noproxy", "*", "--resolve", &resolve, &format!("https://{host}")])
}

fn curl_status(options: &[&str]) -> String {
    curl(&[&["-o", "/dev/null", "-w", "%{http_code}"], options].concat()).stdout
}

/// The status code of a GET request. The timeout exceeds the time for which the proxy tries to connect.
pub fn status(url: &str) -> String {
    curl_status(&["-m", "30", "--noproxy", "*", url])
}

fn demo(cluster: &Cluster) {
    let namespace = cluster.namespace("ingress");
    let ns = namespace.name.as_str();
    cluster.rkubectl(&["-n", ns, "apply", "-f", DEMO, "-f", INGRESS]).ok();
    cluster.rkubectl(&["-n", ns, "rollout", "status", "deploy/web", "--timeout=60s"]).ok();
    let nodes = nodes(cluster);
    assert_eq!(nodes.len(), 3);
    for node in &nodes {
        eventually(&format!("{node} serves the demo"), 20, || {
            curl(&[&format!("http://{node}/")]).stdout.contains("Hello from rkube").then_some(())
        });
    }
    let address = eventually("the Ingress has its addresses", 20, || {
        let path = "{.status.loadBalancer.ingress[*].ip}";
        let addresses = cluster.get(&["-n", ns, "ingress", "web"], path);
        (addresses.split_whitespace().count() == 3).then_some(addresses)
    });
    assert!(nodes.iter().all(|node| address.contains(node)), "{address}: {nodes:?}");

    let why = |name: &str| cluster.rkubectl(&["-n", ns, "why", &format!("ingress/{name}")]).ok();
    assert!(why("web").contains("3 of 3"), "{}", why("web"));
    let rule = "broken.example/x*=none:80,tls=lost";
    cluster.rkubectl(&["-n", ns, "create", "ingress", "broken", "--rule", rule]).ok();
    let report = why("broken");
    assert!(report.contains("service/none") && report.contains("secret/lost"), "{report}");
    eventually("a Service that is not there", 20, || {
        let host = ["-H", "host: broken.example"];
        let url = format!("http://{}/x", nodes[0]);
        let ran = curl(&[&host[..], &["-w", "%{http_code}", &url]].concat());
        ran.stdout.ends_with("503").then_some(())
    });

    cluster.rkubectl(&["-n", ns, "delete", "ingress", "--all"]).ok();
    until_closed(&nodes);
}

fn annotations(cluster: &Cluster) {
    const AUTH: &str = "nginx.ingress.kubernetes.io/auth-type";
    const USERS: &str = "nginx.ingress.kubernetes.io/auth-secret";
    const BUFFERS: &str = "nginx.ingress.kubernetes.io/proxy-buffering";
    let namespace = cluster.namespace("ingress-annotations");
    let rkubectl = |line: &str| {
        let words = ["-n", &namespace.name].into_iter().chain(line.split(' '));
        cluster.rkubectl(&Vec::from_iter(words))
    };
    cluster.rkubectl(&["-n", &namespace.name, "apply", "-f", DEMO]).ok();
    let nodes = nodes(cluster);
    let until_status = |expected: &str| {
        let has_status = |node: &String| {
            let url = format!("http://{node}/");
            curl_status(&["-H", "host: a.example", &url]) == expected
        };
        eventually(expected, 60, || nodes.iter().all(has_status).then_some(()));
    };

    let create = format!(
        "create ingress web --class=nginx --rule=a.example/*=web:http --annotation={BUFFERS}=on"
    );
    let ignored = format!("rkube does not support and ignores {BUFFERS} (rkube supports only off)");
    assert_eq!(rkubectl(&create).stderr, format!("Warning: {ignored}\n"));
    until_status("200");

    let blocked = format!("get 503, because rkube cannot enforce the access control of {AUTH}");
    let warnings = rkubectl(&format!("annotate ingress web {AUTH}=basic")).stderr;
    assert!(warnings.contains(&blocked), "{warnings}");
    until_status("503");
    eventually("an event for each annotation", 20, || {
        let events = rkubectl("get events --field-selector=involvedObject.kind=Ingress").ok();
        (events.contains(&blocked) && events.contains(&ignored)).then_some(())
    });
    assert_eq!(rkubectl("why ingress/web").ok().matches(&blocked).count(), 1);

    rkubectl(&format!("annotate ingress web {USERS}=users")).ok();
    let why = rkubectl("why ingress/web").ok();
    assert!(why.contains("requests get 503, because secret/users does not exist"), "{why}");
    rkubectl(
        "create secret generic users --from-literal=auth=ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=",
    )
    .ok();
    until_status("401");
    let page =
        curl(&["-u", "ann:secret", "-H", "host: a.example", &format!("http://{}/", nodes[0])]);
    assert!(page.ok().contains("Hello from rkube"));
    rkubectl("delete secret users").ok();
    until_status("503");

    rkubectl(&format!("annotate ingress web {AUTH}- {USERS}-")).ok();
    until_status("200");
    assert!(!rkubectl("why ingress/web").ok().contains(AUTH));

    let other = format!(
        "create ingress other --class=other --rule=b.example/*=web:http --annotation={AUTH}=basic"
    );
    assert_eq!(rkubectl(&other).stderr, "", "another controller's Ingress gets no warning");
    rkubectl("delete ingress web other").ok();
    until_closed(&nodes);
}

fn policies(cluster: &Cluster) {
    let namespace = cluster.namespace("ingress-policies");
    let ns = namespace.name.as_str();
    cluster.rkubectl(&["-n", ns, "apply", "-f", DEMO, "-f", INGRESS]).ok();
    cluster.rkubectl(&["-n", ns, "scale", "deploy/web", "--replicas=1"]).ok();
    let nodes = nodes(cluster);
    let until_status = |expected: &str| {
        let has_status = |node: &String| status(&format!("http://{node}/")) == expected;
        eventually(expected, 90, || {
            let all = std::thread::scope(|scope| {
                let requests =
                    Vec::from_iter(nodes.iter().map(|node| scope.spawn(|| has_status(node))));
                requests.into_iter().all(|request| request.join().unwrap())
            });
            all.then_some(())
        });
    };
    let allow = |peer: &str| {
        let spec = format!("{{podSelector: {{}}, ingress: [{{from: [{peer}]}}]}}");
        let kind = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy";
        cluster.apply(&format!("{kind}\nmetadata: {{name: only, namespace: {ns}}}\nspec: {spec}"));
        cluster.rkubectl(&["-n", ns, "why", "ingress/web"]).ok()
    };
    until_status("200");
    let by_name =
        "{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: ingress-nginx}}}";
    let home = cluster.get(&["-n", ns, "pods"], "{.items[*].status.hostIP}");
    let by_address = home.split(' ').map(|ip| format!("{{ipBlock: {{cidr: {ip}/32}}}}"));
    for peer in [by_name, &Vec::from_iter(by_address).join(", ")] {
        let why = allow("{podSelector: {}}");
        assert!(why.contains("networkpolicy/only: it does not admit the ingress proxy"), "{why}");
        until_status("502");
        assert!(allow(peer).contains("NetworkPolicy only has a rule for the proxy"));
        until_status("200");
    }
    cluster.rkubectl(&["-n", ns, "delete", "ingress,networkpolicy", "--all"]).ok();
    until_closed(&nodes);
}

/// Waits for the ports to close, as they do when the last Ingress is deleted.
fn until_closed(nodes: &[String]) {
    let is_closed =
        |port: &str, node: &String| curl(&[&format!("http://{node}:{port}/")]).code == 7;
    eventually("the ports are closed", 30, || {
        nodes.iter().all(|node| is_closed("80", node) && is_closed("443", node)).then_some(())
    });
}

/// A CA with its certificate in a file.
pub struct Authority {
    file: tempfile::NamedTempFile,
    ca: TestCa,
}

impl Authority {
    pub fn new() -> Self {
        let ca = TestCa::default();
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), ca.certificate().pem()).expect("a file");
        Authority { file, ca }
    }

    pub fn path(&self) -> &str {
        self.file.path().to_str().expect("a path")
    }

    /// Issues a certificate for a host and stores it in a Secret.
    pub fn certify(&self, cluster: &Cluster, ns: &str, secret: &str, host: &str) {
        let (certificate, key) = self.ca.issue("test", host, &[host.to_owned()]);
        let secret = serde_json::json!({
            "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls",
            "metadata": {"namespace": ns, "name": secret},
            "stringData": {"tls.crt": certificate.pem(), "tls.key": key.serialize_pem()},
        });
        cluster.apply(&secret.to_string());
    }
}

fn certificates(cluster: &Cluster) {
    let namespace = cluster.namespace("ingress-tls");
    let ns = namespace.name.as_str();
    let first = Authority::new();
    let second = Authority::new();
    first.certify(cluster, ns, "web", "*.web.example");
    cluster.rkubectl(&["-n", ns, "apply", "-f", DEMO]).ok();
    let rule = "*.web.example/*=web:http,tls=web";
    cluster.rkubectl(&["-n", ns, "create", "ingress", "web", "--rule", rule]).ok();
    cluster.rkubectl(&["-n", ns, "rollout", "status", "deploy/web", "--timeout=60s"]).ok();
    let node = &nodes(cluster)[0];
    let resolve = format!("a.web.example:443:{node}");
    let fetch_with = |authority: &Authority| {
        let options =
            ["--cacert", authority.path(), "--resolve", &resolve, "-w", " %{http_version}"];
        curl(&[&options[..], &["https://a.web.example/"]].concat())
    };
    let served = |authority: &Authority| {
        let response = fetch_with(authority).stdout;
        (response.contains("Hello from rkube") && response.ends_with(" 2")).then_some(())
    };
    eventually("HTTPS by HTTP/2", 20, || served(&first));
    assert_ne!(fetch_with(&second).code, 0, "a certificate from another CA is not trusted");
    second.certify(cluster, ns, "web", "*.web.example");
    eventually("the new certificate", 20, || served(&second));
    let report = cluster.rkubectl(&["-n", ns, "why", "ingress/web"]).ok();
    assert!(!report.contains("certificate"), "{report}");
    first.certify(cluster, ns, "web", "other.example");
    let report = cluster.rkubectl(&["-n", ns, "why", "ingress/web"]).ok();
    assert!(report.contains("other.example"), "{report}");
}

/// Listens on a port of this host, and returns the address at which the nodes reach it.
async fn listen(node: &str) -> (TcpListener, SocketAddr) {
    let node: IpAddr = node.parse().expect("an address");
    let ip = address_towards((node, 80).into()).expect("a route");
    let listener = TcpListener::bind((ip, 0)).await.expect("a port");
    let address = listener.local_addr().expect("an address");
    (listener, address)
}

/// Exposes a server outside the cluster through a Service and an Ingress.
fn publish(cluster: &Cluster, ns: &str, name: &str, at: SocketAddr, protocol: &str) {
    let port = format!("{{name: p, port: 80, appProtocol: {protocol}}}");
    cluster.apply(&format!(
        "apiVersion: v1\nkind: Service\nmetadata: {{name: {name}, namespace: {ns}}}\n\
         spec: {{ports: [{port}]}}\n---\n\
         apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata:\n  name: {name}\n  \
         namespace: {ns}\n  labels: {{kubernetes.io/service-name: {name}}}\naddressType: IPv4\n\
         endpoints: [{{addresses: [{}]}}]\nports: [{{name: p, port: {}, appProtocol: {protocol}}}]\n",
        at.ip(),
        at.port()
    ));
    let rule = format!("{name}.example/*={name}:80");
    cluster.rkubectl(&["-n", ns, "create", "ingress", name, "--rule", &rule]).ok();
}

/// Serves HTTPS with a self-signed certificate, and responds with the request's HTTP version.
async fn serve_tls(listener: TcpListener) {
    let own = rcgen::generate_simple_self_signed(["backend".to_owned()]).unwrap();
    let provider = rkube_transport::crypto::provider();
    let config = rustls::ServerConfig::builder_with_provider(provider);
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let mut config =
        config.with_single_cert(vec![own.cert.into()], own.signing_key.into()).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let acceptor = tokio_rustls::TlsAcceptor::from(std::sync::Arc::new(config));
    while let Ok((stream, _)) = listener.accept().await {
        // A proxy sends plain HTTP until it has received the annotation.
        let Ok(stream) = acceptor.accept(stream).await else { continue };
        let stream = TokioIo::new(stream);
        let version = service_fn(|request: Request<Incoming>| async move {
            Ok::<_, !>(Response::new(format!("{:?}", request.version())))
        });
        tokio::spawn(async move {
            auto::Builder::new(TokioExecutor::new()).serve_connection(stream, version).await
        });
    }
}

/// An authentication service that admits the requests with an `authorization` header.
async fn serve_authentication(listener: TcpListener) {
    while let Ok((stream, _)) = listener.accept().await {
        let check = service_fn(|request: Request<Incoming>| async move {
            let status = if request.headers().contains_key("authorization") { 200 } else { 401 };
            Response::builder().status(status).body(String::new())
        });
        let server = hyper::server::conn::http1::Builder::new();
        tokio::spawn(server.serve_connection(TokioIo::new(stream), check));
    }
}

fn tls_backends(cluster: &Cluster) {
    let namespace = cluster.namespace("ingress-tls-backends");
    let ns = namespace.name.as_str();
    let nodes = nodes(cluster);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let (listener, backend) = runtime.block_on(listen(&nodes[0]));
    runtime.spawn(serve_tls(listener));
    let (listener, authentication) = runtime.block_on(listen(&nodes[0]));
    runtime.spawn(serve_authentication(listener));
    let annotate = |name: &str, value: &str| {
        let annotation = format!("nginx.ingress.kubernetes.io/{name}={value}");
        cluster.rkubectl(&["-n", ns, "annotate", "--overwrite", "ingress/app", &annotation]).ok();
    };
    let url = format!("http://{}/", nodes[0]);
    let until_response = |credentials: &[&str], expected: &str| {
        let options =
            [credentials, &["-H", "host: app.example", "-w", " %{http_code}", &url]].concat();
        eventually(expected, 30, || curl(&options).stdout.ends_with(expected).then_some(()));
    };
    publish(cluster, ns, "app", backend, "http");
    annotate("auth-url", &format!("http://{authentication}/check"));
    until_response(&[], " 401");
    for (protocol, expected) in [("HTTPS", "HTTP/1.1 200"), ("GRPCS", "HTTP/2.0 200")] {
        annotate("backend-protocol", protocol);
        until_response(&["-u", "ann:secret"], expected);
    }
    cluster.rkubectl(&["-n", ns, "delete", "ingress", "--all"]).ok();
    until_closed(&nodes);
}

fn streams(cluster: &Cluster) {
    let namespace = cluster.namespace("ingress-streams");
    let ns = namespace.name.as_str();
    let node = nodes(cluster)[0].clone();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let (chat, at) = runtime.block_on(listen(&node));
    publish(cluster, ns, "chat", at, "kubernetes.io/ws");
    let (calls, at) = runtime.block_on(listen(&node));
    publish(cluster, ns, "calls", at, "grpc");
    runtime.spawn(async move {
        while let Ok((stream, _)) = chat.accept().await {
            tokio::spawn(async move {
                let (write, read) = tokio_tungstenite::accept_async(stream).await?.split();
                read.take_while(|m| std::future::ready(m.is_ok())).forward(write).await
            });
        }
    });
    runtime.spawn(async move {
        while let Ok((stream, _)) = calls.accept().await {
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(TokioIo::new(stream), service_fn(grpc_echo)));
        }
    });
    for host in ["chat.example", "calls.example"] {
        eventually(host, 20, || {
            let header = format!("host: {host}");
            let code = curl_status(&["-H", &header, &format!("http://{node}/")]);
            (!["000", "404", "503"].contains(&code.as_str())).then_some(())
        });
    }
    runtime.block_on(async {
        let stream = TcpStream::connect((node.as_str(), 80)).await.expect("the port");
        let client = tokio_tungstenite::client_async("ws://chat.example/", stream).await;
        let (mut client, _) = client.expect("a WebSocket");
        for word in ["one", "two"] {
            client.send(word.into()).await.expect("a connection");
            assert_eq!(client.next().await.expect("an echo").expect("an echo"), word.into());
        }
        let stream = TcpStream::connect((node.as_str(), 80)).await.expect("the port");
        let executor = TokioExecutor::new();
        let greeted = hyper::client::conn::http2::handshake(executor, TokioIo::new(stream)).await;
        let (mut client, connection) = greeted.expect("HTTP/2");
        tokio::spawn(connection);
        let call = Request::post("http://calls.example/p.S/M").header("te", "trailers");
        let call = call.body(Full::new(Bytes::from("question"))).expect("a request");
        let response = client.send_request(call).await.expect("a response").into_body().collect();
        let response = response.await.expect("a body");
        assert_eq!(response.trailers().expect("trailers")["grpc-status"], "0");
        assert_eq!(response.to_bytes(), "question");
    });
}

/// Responds as gRPC does, with the status in the trailers.
async fn grpc_echo(
    request: Request<Incoming>,
) -> Result<Response<StreamBody<impl futures::Stream<Item = Result<Frame<Bytes>, !>>>>, hyper::Error>
{
    let payload = request.into_body().collect().await?.to_bytes();
    let mut status = HeaderMap::new();
    status.insert("grpc-status", http::HeaderValue::from_static("0"));
    let frames = [Ok(Frame::data(payload)), Ok(Frame::trailers(status))];
    Ok(Response::new(StreamBody::new(futures::stream::iter(frames))))
}

fn taken_port(cluster: &Cluster) {
    let namespace = cluster.namespace("ingress-port");
    let ns = namespace.name.as_str();
    until_closed(&nodes(cluster));
    let squatter = "apiVersion: v1\nkind: Pod\nmetadata: {name: squatter}\nspec:\n  \
        hostNetwork: true\n  terminationGracePeriodSeconds: 0\n  containers:\n  \
        - {name: c, image: 'registry.rkube.local/web:1', command: [httpd, -f, -p, '80']}\n";
    let apply = ["-n", ns, "apply", "-f", "-"];
    cluster.kubectl_with(env!("CARGO_BIN_EXE_rkubectl"), &apply, squatter).ok();
    cluster
        .rkubectl(&["-n", ns, "wait", "--for=condition=Ready", "pod/squatter", "--timeout=60s"])
        .ok();
    let node = cluster.get(&["-n", ns, "pod", "squatter"], "{.status.hostIP}");
    let options = ["-n", ns, "create", "ingress", "web", "--rule", "/*=web:80"];
    cluster.rkubectl(&options).ok();
    let report = eventually("the Ingress reports the occupied port", 30, || {
        let report = cluster.rkubectl(&["-n", ns, "why", "ingress/web"]).ok();
        report.contains("PortClosed").then_some(report)
    });
    assert!(report.contains("port 80") && report.contains("--ingress-http-port"), "{report}");
    let until_addresses = |count: usize| {
        eventually("the status lists the nodes that have the port", 30, || {
            let all =
                cluster.get(&["-n", ns, "ingress", "web"], "{.status.loadBalancer.ingress[*].ip}");
            Some(Vec::from_iter(all.split_whitespace().map(str::to_owned)))
                .filter(|all| all.len() == count)
        })
    };
    assert!(!until_addresses(2).contains(&node));
    cluster.rkubectl(&["-n", ns, "delete", "pod", "squatter"]).ok();
    until_addresses(3);
    eventually("the port is taken over", 30, || {
        let response = curl(&[&format!("http://{node}/")]).stdout;
        response.contains("no instance that is ready").then_some(())
    });
}

fn older_balancer(cluster: &Cluster) {
    let namespace = cluster.namespace("ingress-balancer");
    let ns = namespace.name.as_str();
    let nodes = nodes(cluster);
    until_closed(&nodes);
    let k = |args: &[&str]| cluster.rkubectl(&[&["-n", ns], args].concat()).ok();
    k(&["apply", "-f", DEMO]);
    k(&["patch", "service", "web", "-p", r#"{"spec":{"type":"LoadBalancer"}}"#]);
    let page = || curl(&[&format!("http://{}/", nodes[0])]).stdout;
    eventually("the load balancer", 60, || page().contains("Hello from rkube").then_some(()));
    // Creation timestamps have a resolution of one second.
    let born = cluster.get(&["-n", ns, "service", "web"], "{.metadata.creationTimestamp}");
    eventually("a younger Ingress", 30, || {
        k(&["create", "ingress", "late", "--rule", "/*=none:80"]);
        let late = cluster.get(&["-n", ns, "ingress", "late"], "{.metadata.creationTimestamp}");
        let is_younger = late > born;
        if !is_younger {
            k(&["delete", "ingress", "late"]);
        }
        is_younger.then_some(())
    });
    let report = eventually("the Ingress reports the port's owner", 30, || {
        let report = k(&["why", "ingress/late"]);
        report.contains("PortClosed").then_some(report)
    });
    assert!(
        report.contains(&format!("in use by the older LoadBalancer Service {ns}/web")),
        "{report}"
    );
    assert!(page().contains("Hello from rkube"), "{}", page());
    k(&["delete", "service", "web"]);
    eventually("the Ingress takes over", 30, || {
        page().contains("no instance that is ready").then_some(())
    });
}
