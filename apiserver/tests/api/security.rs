//! Known classes of attacks on API servers, each with its guard and its test. Each test in this file that covers one of
//! our guards was verified to fail with the guard removed. Where a library rejects the input (old TLS, compressed
//! bodies) there is no guard to remove, so those tests only detect regressions. Tests without a file name are in this
//! file; `src` is `apiserver/src`.
//!
//! | Class | Guard | Test |
//! |---|---|---|
//! | Archive path traversal (CVE-2018-1002100, 2019-11249) | kubectl/src/archive.rs | archive::destination_rejects_paths_outside_the_root, archive::unpack_skips_entries_that_escape_the_destination |
//! | Symlinks in subpaths and logs (2017-1002101, 2021-25741) | kubelet/src/pod/volumes/subpath.rs, server/logs.rs | unit tests of subpath.rs, e2e sub_path_cannot_escape_its_volume |
//! | Redirects and spoofed backends (2018-1002102, 2022-3172) | src/http/forward.rs `reject_redirect`, src/outbound/kubelets.rs `check_peer` | backend_redirects_are_blocked, proxy.rs a_kubelet_with_another_nodes_certificate_is_rejected |
//! | A node that overwrites the standby copy of another node's volume | kubelet/src/storage/standby/receive.rs `update` | e2e standby_volumes.sh is_not_accepted |
//! | Endpoints with loopback or link-local addresses (2020-8555) | api/src/registry/endpoint*.rs | endpoints_with_local_addresses_are_rejected |
//! | Request smuggling after an upgrade (2018-1002105) | src/proxy/kubelet.rs: only a 101 joins two connections | proxy.rs a_rejected_upgrade_is_returned_unchanged |
//! | A tenant that reaches a node, or the images, caches and volumes of another namespace | src/server/tenancy, kubelet/src/tenants.rs | tenancy::route only_the_listed_routes_of_an_agent_are_served_and_only_for_the_own_namespace, e2e tenants |
//! | Two tenants that claim one host or network concurrently | src/admission/ownership/intents.rs | ownership.rs |
//! | exec by GET | src/proxy/kubelet.rs `authorize_create` | get_permission_does_not_allow_exec |
//! | Path injection in the node proxy (`%3F`, `%2F`, `..`) | src/http/request_info.rs `segments`; what follows `proxy` is forwarded unchanged | proxy.rs node_proxy_keeps_escapes_and_rejects_traversal, access.rs ambiguous_and_unknown_paths_are_rejected |
//! | Authorized for one object, given another (2019-11247, 2022-3162) | src/http/request_info.rs | request_info: the_authorizers_input_is_the_storage_key |
//! | Deleted objects, read at an old revision | src/storage/retention.rs | retention.rs |
//! | The history of other users' objects, or of an earlier namespace | src/history/access.rs | history.rs reading_takes_present_access_and_the_history_verb, history_stops_at_the_creation_of_the_namespace |
//! | Values of Secrets in the history | the journal of the store, src/history/state.rs | history.rs secrets_of_the_past_have_keys_but_no_values |
//! | Names that are paths | api/src/registry/names.rs | names_that_are_paths_are_rejected |
//! | Parser bombs (2019-11253, 2019-11254, 2019-1002100) | api/src/yaml, schema/decode.rs, patch/json.rs, schema/protobuf.rs | scenario bad_input, patch::json oversized_patches_are_rejected, fuzz/ |
//! | Compressed bodies | never decompressed | compressed_bodies_are_not_unpacked |
//! | Endless or slow bodies | src/http/body.rs, `request_timeout` | scenario bad_input bodies, a_slow_body_times_out |
//! | Endless headers | src/server/connection.rs `MAX_HEADER_BYTES`, hyper | oversized_headers_get_431 |
//! | HTTP/2 rapid reset and CONTINUATION floods (2023-44487, 2024-24786) | h2 | http2_frame_floods_close_the_connection |
//! | Silent or too many connections | src/server/connection.rs `HANDSHAKE_TIMEOUT`, permits | silent_connections_are_closed, connections_have_a_limit |
//! | One user's flood | src/fairness | its unit tests, limits.rs |
//! | Old TLS | rustls | old_tls_is_rejected |
//! | Wrong, expired, stolen certificates | src/pki/tls.rs | certificates.rs |
//! | Expensive expressions and patterns | api/cel/src/cost.rs, regex' own limit | definitions.rs, cel_policies.rs, expensive_patterns_are_rejected |
//! | Forged front proxy headers (x-remote-user) | not read | scenario bad_input invalid_credentials |
//! | Duplicate headers | src/authn/bearer.rs, hyper | duplicate_headers_are_unambiguous |
//! | Credentials forwarded to backends | src/server/filters.rs `authenticate`, src/aggregation/proxy.rs | credentials_are_not_forwarded |
//! | Impersonation | src/authn/impersonate.rs | rbac.rs impersonation_requires_permission |
//! | Privilege escalation (bind, escalate, aggregation) | src/authz/rbac/escalation.rs | rbac.rs users_cannot_grant_permissions_they_lack, an_aggregation_rule_requires_cluster_admin |
//! | system:masters through a CSR, self-approval | src/admission/certificates.rs | requests.rs certificates_require_authorized_approval_and_signing |
//! | A node accessing objects of other nodes (2025-4563, 2025-5187), mirror pods | src/authz/mod.rs, src/admission/nodes.rs | authz: node_can_access_only_its_own_objects, access.rs a_node_is_restricted_to_its_own_objects, a_node_cannot_create_pods |
//! | Reading arbitrary Secrets as a node that serves Ingresses | src/storage/graph.rs `is_certificate` | access.rs a_node_reads_the_certificates_of_ingresses_that_it_serves |
//! | Secrets of other namespaces through a Gateway | src/storage/graph.rs `is_of_gateway` | gateways.rs node_reads_only_certificates_that_built_in_gateways_may_use |
//! | Request smuggling and forged headers at an Ingress | kubelet/ingress/src/headers.rs, hyper | rkube-ingress: requests_cannot_be_smuggled, hop_by_hop_and_client_forwarding_headers_are_dropped |
//! | Ingresses that reach the node's own processes (similar to 2021-25742) | kubelet/ingress/src/upstream.rs | rkube-ingress: node_local_addresses_are_never_endpoints |
//! | Tokens: other audiences, other keys, `alg: none`, deleted bound objects | src/service_account | tokens.rs |
//! | The same for OIDC tokens; unverified email addresses | src/authn/users | users.rs |
//! | Guessed join tokens | src/authn/join_token.rs, 128 bits, compared in constant time | access.rs joining_requires_a_valid_token |
//! | Webhooks that block their own removal | src/admission/webhook/mod.rs | webhook_configurations_bypass_webhooks |
//! | Using another user's plan; plans of nodes and join tokens | src/plans/mod.rs `find`, src/plans/access.rs `check_may_plan` | plans/access.rs a_plan_belongs_to_the_identity_that_created_it, machines_cannot_plan |
//! | Reading real objects through a binding in a plan, or after a revocation | src/plans/access.rs | plans/access.rs a_binding_in_the_plan_reveals_no_real_object, a_removed_namespace_with_leftovers_is_not_new, real_permissions_count_as_they_are_now |
//! | The same through the message of an admission policy | src/sandbox.rs `policies` | plans/access.rs a_policy_in_the_plan_quotes_no_real_object |
//! | Tokens, exec, proxies and aggregated servers through a plan | src/server/sandboxed.rs, src/aggregation/proxy.rs `connect` | plans/side_effects.rs credentials_nodes_members_and_aggregated_apis_are_out_of_reach |
//! | Connections to webhooks that a plan defines; side effects of real ones | src/admission/webhook/sandboxed.rs, src/crd/conversion.rs `webhook` | plans/side_effects.rs webhooks_that_the_plan_defines_or_redirects_are_not_called, real_webhooks_are_called_as_dry_runs |
//! | Secrets of a plan in the audit log | src/server/filters.rs: the path is parsed without the prefix | plans/side_effects.rs only_the_users_requests_are_audited_and_secrets_stay_out |
//! | Plans that exhaust memory, CPU or all slots | src/plans/limits.rs, src/plans/runtime.rs, store/src/fork.rs | plans/limits.rs, queued_plans_of_one_tenant_do_not_starve_another |
//! | Ephemeral containers that bypass Pod Security (2023-2727) | src/admission/pod_security | policies.rs |
//! | Annotations that bypass Pod Security, also when added by a status update or a Binding | src/admission/pod_security, api/src/extensions/docker.rs `validate_pod_update`, kubelet/src/pod/execution/options.rs | their unit tests, e2e annotations_cannot_bypass_admission |
//! | Secrets in logs (2019-11250, 2020-8563) | nothing logs bodies or headers | scenario secrets |
//! | Credentials in the audit log | src/audit/policy.rs `is_confidential` | audit.rs credentials_are_never_logged_under_any_policy |
//! | Secrets on disk | store: sealed envelopes; files 0600 | store tests, pki.rs |
//! | Profiling, debug pages (2019-11248) | there are none | access.rs anonymous_clients_see_only_health_and_version |
//!
//! Not listed because rkube does not have them: gitRepo volumes, a read-only port, `localhost` host ports, static token
//! files.

use crate::common::hooks::{HookServer, allowed};
use crate::common::kubelet::with_pod;
use crate::common::{self, Client, Harness, MAPS, PODS, config_map, node, pod, roots};
use http::{Method, Response, StatusCode};
use http_body_util::Full;
use rustls::pki_types::ServerName;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Longer than any operation in these tests takes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Opens a raw TLS connection as the administrator.
async fn raw(h: &Harness, protocol: &[u8]) -> TlsStream<TcpStream> {
    let provider = rkube_transport::crypto::provider();
    let (chain, key) = h.server.pki().admin.pair().der().unwrap();
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots(&h.server.ca_pem()))
        .with_client_auth_cert(chain, key)
        .unwrap();
    config.alpn_protocols = vec![protocol.to_vec()];
    let stream = TcpStream::connect(h.address).await.unwrap();
    let name = ServerName::try_from("localhost").unwrap();
    TlsConnector::from(Arc::new(config)).connect(name, stream).await.unwrap()
}

/// Sends the bytes and returns everything received until the server closes the connection.
async fn exchange(mut stream: TlsStream<TcpStream>, bytes: Vec<u8>) -> Vec<u8> {
    let (mut reader, mut writer) = tokio::io::split(&mut stream);
    let work = async {
        let mut received = Vec::new();
        // The server may close before it has read everything.
        let write =
            async { writer.write_all(&bytes).await.is_ok() && writer.flush().await.is_ok() };
        let read = reader.read_to_end(&mut received);
        let _ = tokio::join!(write, read);
        received
    };
    tokio::time::timeout(TIMEOUT, work).await.expect("the server closes the connection")
}

async fn http1(h: &Harness, text: impl Into<Vec<u8>>) -> String {
    let received = exchange(raw(h, b"http/1.1").await, text.into()).await;
    String::from_utf8_lossy(&received).into_owned()
}

/// Builds an HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    let head = [&length[1..], &[kind, flags], &stream.to_be_bytes()].concat();
    [head, payload.to_vec()].concat()
}

const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn preface() -> Vec<u8> {
    [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(SETTINGS, 0, 0, &[])].concat()
}

/// The error codes of the GOAWAY frames that the server sent.
fn goaway_codes(mut received: &[u8]) -> Vec<u32> {
    let mut found = Vec::new();
    while let Some((head, rest)) = received.split_first_chunk::<9>() {
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        let Some((payload, rest)) = rest.split_at_checked(length) else { break };
        if head[3] == 7 {
            found.push(u32::from_be_bytes(payload[4..8].try_into().unwrap()));
        }
        received = rest;
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn http2_frame_floods_close_the_connection() {
    const ENHANCE_YOUR_CALM: u32 = 11;
    let h = Harness::start().await;
    // GET https://a/version
    let request = [&[0x82, 0x87, 0x01, 1, b'a', 0x04, 8][..], b"/version"].concat();
    let reset_at_once = (0..20_000).flat_map(|n| {
        let stream = 2 * n + 1;
        let head = frame(HEADERS, END_STREAM | END_HEADERS, stream, &request);
        [head, frame(RESET, 0, stream, &8u32.to_be_bytes())].concat()
    });
    let received =
        exchange(raw(&h, b"h2").await, preface().into_iter().chain(reset_at_once).collect()).await;
    assert_eq!(
        goaway_codes(&received).last(),
        Some(&ENHANCE_YOUR_CALM),
        "{} bytes",
        received.len()
    );
    // An endless header block, in empty and in large CONTINUATION frames.
    for piece in [Vec::new(), [0x40, 1, b'x', 1, b'y'].repeat(3000)] {
        let mut flood = preface();
        flood.extend(frame(HEADERS, END_STREAM, 1, &request));
        (0..500).for_each(|_| flood.extend(frame(CONTINUATION, 0, 1, &piece)));
        let received = exchange(raw(&h, b"h2").await, flood).await;
        assert!(!goaway_codes(&received).is_empty(), "{} bytes received", received.len());
    }
    h.admin().get("/version").await.expect(200);
    h.stop().await;
}

#[tokio::test]
async fn oversized_headers_get_431() {
    let h = Harness::start().await;
    let long = format!("GET /version HTTP/1.1\r\nhost: a\r\nx: {}\r\n\r\n", "y".repeat(1 << 20));
    let many = format!("GET /version HTTP/1.1\r\nhost: a\r\n{}\r\n", "x: y\r\n".repeat(1000));
    for text in [long, many] {
        let received = http1(&h, text).await;
        assert!(received.starts_with("HTTP/1.1 431 "), "{received:?}");
    }
    h.stop().await;
}

#[tokio::test]
async fn duplicate_headers_are_unambiguous() {
    let h = Harness::start().await;
    // Two content lengths: a proxy in front of this server might use the other one.
    let body = config_map("a").to_string();
    let text = format!(
        "POST {MAPS} HTTP/1.1\r\nhost: a\r\ncontent-length: {}\r\ncontent-length: 5\r\n\r\n{body}",
        body.len()
    );
    let received = http1(&h, text).await;
    assert!(received.starts_with("HTTP/1.1 400 "), "{received:?}");
    // With two tokens or two impersonated users, only the first is used.
    let anonymous = h.anonymous();
    let token = h.server.create_token(Duration::from_secs(60)).await.unwrap();
    let good = format!("Bearer {}", token.split(':').next().unwrap());
    for (tokens, code) in [([&*good, "Bearer x"], 403), (["Bearer x", &*good], 401)] {
        let headers = tokens.map(|t| ("authorization", t));
        let response = anonymous.send(Method::GET, MAPS, &headers, "").await;
        assert_eq!(response.status.as_u16(), code, "{tokens:?}");
    }
    let users = [("impersonate-user", "jane"), ("impersonate-user", "kubernetes-admin")];
    let why = h.admin().send(Method::GET, MAPS, &users, "").await.rejected(403, "Forbidden");
    assert!(why.contains("User \"jane\""), "{why}");
    h.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_connections_are_closed() {
    let h = Harness::with(|config| config.max_connections = 2).await;
    let _silent = [
        TcpStream::connect(h.address).await.unwrap(),
        TcpStream::connect(h.address).await.unwrap(),
    ];
    let admin = h.admin();
    let response = tokio::time::timeout(TIMEOUT, admin.get("/version")).await;
    response.expect("the silent connections are closed").expect(200);
    h.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_have_a_limit() {
    let h = Harness::with(|config| config.max_connections = 1).await;
    let admin = h.admin();
    let first = admin.open().await.unwrap();
    let waits = tokio::time::timeout(Duration::from_millis(500), admin.open()).await;
    assert!(waits.is_err(), "a second connection waits");
    drop(first);
    let second = tokio::time::timeout(TIMEOUT, admin.open()).await;
    second.expect("the second connection is accepted").unwrap();
    h.stop().await;
}

#[tokio::test]
async fn old_tls_is_rejected() {
    let h = Harness::start().await;
    for minor in [0, 1, 2] {
        let version = [3, minor];
        // A ClientHello with one cipher suite of that era.
        let body = [&version[..], &[7; 32], &[0, 0, 2, 0, 0x2f, 1, 0]].concat();
        let length = u8::try_from(body.len()).unwrap();
        let hello = [&[1, 0, 0, length][..], &body].concat();
        let record = [&[22, 3, 0, 0, length + 4][..], &hello].concat();
        let mut stream = TcpStream::connect(h.address).await.unwrap();
        stream.write_all(&record).await.unwrap();
        let mut received = [0; 7];
        tokio::time::timeout(TIMEOUT, stream.read_exact(&mut received)).await.unwrap().unwrap();
        // A fatal alert: `protocol_version` or `handshake_failure`.
        assert_eq!((received[0], received[5]), (21, 2), "{received:?}");
    }
    h.stop().await;
}

#[tokio::test]
async fn a_slow_body_times_out() {
    let h = Harness::with(|config| config.request_timeout = Duration::from_millis(300)).await;
    let text = format!(
        "POST {MAPS} HTTP/1.1\r\nhost: a\r\ncontent-type: application/json\r\nconnection: close\r\ncontent-length: 1000\r\n\r\n{{"
    );
    let received = http1(&h, text).await;
    assert!(received.starts_with("HTTP/1.1 504 "), "{received:?}");
    h.stop().await;
}

#[tokio::test]
async fn compressed_bodies_are_not_unpacked() {
    let h = Harness::start().await;
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
    std::io::Write::write_all(&mut encoder, &vec![b' '; 64 << 20]).unwrap();
    let headers = [("content-encoding", "gzip"), ("content-type", "application/json")];
    let bomb = encoder.finish().unwrap();
    let response = h.admin().send(Method::POST, MAPS, &headers, bomb).await;
    assert!(matches!(response.status.as_u16(), 400 | 415), "{}", response.text());
    h.stop().await;
}

fn role(name: &str, rules: Value) -> Value {
    json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
        "metadata": {"name": name}, "rules": rules})
}

/// A user who has only these verbs on these resources, cluster-wide.
async fn user_who_may(h: &Harness, verbs: &[&str], resources: &[&str]) -> Client {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
    let rules = json!([{"apiGroups": [""], "resources": resources, "verbs": verbs}]);
    let name = format!("{}-{}", verbs[0], resources[0].replace('/', "-"));
    h.admin().post(&format!("{RBAC}/clusterroles"), &role(&name, rules)).await.expect(201);
    let binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
        "metadata": {"name": &name},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": &name},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "mallory"}]});
    h.admin().post(&format!("{RBAC}/clusterrolebindings"), &binding).await.expect(201);
    h.user("mallory", None)
}

#[tokio::test]
async fn get_permission_does_not_allow_exec() {
    let h = Harness::start().await;
    with_pod(&h, 1).await;
    let reads = ["pods/exec", "pods/attach", "pods/portforward", "nodes/proxy"];
    let mallory = user_who_may(&h, &["get"], &reads).await;
    let upgrade = [("connection", "Upgrade"), ("upgrade", "websocket")];
    let of_pod = ["exec?command=sh", "attach", "portforward"].map(|sub| format!("{PODS}/p/{sub}"));
    let of_node = "/api/v1/nodes/n1/proxy/exec/default/p/c?command=sh".to_owned();
    for path in of_pod.into_iter().chain([of_node]) {
        let why = mallory.send(Method::GET, &path, &upgrade, "").await.rejected(403, "Forbidden");
        assert!(why.contains("cannot create resource"), "{path}: {why}");
    }
    h.stop().await;
}

#[tokio::test]
async fn endpoints_with_local_addresses_are_rejected() {
    let h = Harness::start().await;
    let admin = h.admin();
    for ip in ["127.0.0.1", "169.254.169.254", "::1", "0.0.0.0", "224.0.0.1"] {
        let endpoints = json!({"metadata": {"name": "e"}, "subsets": [
            {"addresses": [{"ip": ip}], "ports": [{"port": 6443}]}]});
        let path = "/api/v1/namespaces/default/endpoints";
        admin.post(path, &endpoints).await.rejected(422, "Invalid");
        let family = if ip.contains(':') { "IPv6" } else { "IPv4" };
        let slice = json!({"metadata": {"name": "e"}, "addressType": family,
            "endpoints": [{"addresses": [ip]}], "ports": [{"port": 6443}]});
        let path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
        admin.post(path, &slice).await.rejected(422, "Invalid");
    }
    h.stop().await;
}

#[tokio::test]
async fn names_that_are_paths_are_rejected() {
    let h = Harness::start().await;
    let admin = h.admin();
    for name in [".", "..", "a/b", "a%2fb", "a%b", "../../secrets/x"] {
        let kinds = [
            ("/apis/rbac.authorization.k8s.io/v1/clusterroles", role(name, json!([]))),
            (
                "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles",
                json!({"metadata": {"name": name}}),
            ),
            (MAPS, config_map(name)),
            ("/api/v1/namespaces", json!({"metadata": {"name": name}})),
            (PODS, pod(name)),
        ];
        for (path, object) in kinds {
            admin.post(path, &object).await.rejected(422, "Invalid");
        }
    }
    // The same goes for ConfigMap keys, which become file names.
    for key in ["..", ".", "a/b", "..data", "x\0y"] {
        let mut map = config_map("m");
        map["data"] = json!({key: "x"});
        let response = admin.post(MAPS, &map).await;
        // Upstream rejects keys that begin with two dots.
        assert_eq!(response.status, 422, "{key:?}: {}", response.text());
    }
    h.stop().await;
}

#[tokio::test]
async fn a_node_cannot_create_pods() {
    let h = Harness::start().await;
    let n1 = h.node("n1");
    n1.post("/api/v1/nodes", &node("n1")).await.expect(201);
    let mut mirror = pod("mirror");
    mirror["spec"]["nodeName"] = "n1".into();
    mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
    n1.post(PODS, &mirror).await.rejected(403, "Forbidden");
    // Owner references would let the node delete objects through the garbage collector.
    let merge = "application/merge-patch+json";
    let owner = json!({"metadata": {"ownerReferences": [
        {"apiVersion": "v1", "kind": "ConfigMap", "name": "x", "uid": "u"}]}});
    n1.patch("/api/v1/nodes/n1", merge, &owner).await.rejected(403, "Forbidden");
    h.stop().await;
}

#[tokio::test]
async fn expensive_patterns_are_rejected() {
    let h = Harness::start().await;
    let definition = |check: Value| {
        json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "foos.a.test"},
        "spec": {"group": "a.test", "scope": "Namespaced", "names": {"plural": "foos", "kind": "Foo"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema":
                {"type": "object", "properties": {"spec": check}}}}]}})
    };
    let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let started = Instant::now();
    for check in [
        json!({"type": "string", "pattern": "((((a{100}){100}){100}){100}){100}"}),
        json!({"type": "array", "items": {"type": "array", "items": {"type": "string",
            "x-kubernetes-validations": [{"rule": "self.matches('(a+)+$')"}]}}}),
    ] {
        h.admin().post(path, &definition(check)).await.rejected(422, "Invalid");
    }
    assert!(started.elapsed() < TIMEOUT, "{:?}", started.elapsed());
    h.stop().await;
}

/// Polls until an APIService is available.
async fn available(admin: &Client, name: &str) {
    let path = format!("/apis/apiregistration.k8s.io/v1/apiservices/{name}");
    let started = Instant::now();
    while admin.get(&path).await.expect(200)["status"]["conditions"][0]["status"] != "True" {
        assert!(started.elapsed() < TIMEOUT, "not available");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Starts a server for the group `sample.rkube.test`. It redirects requests for `/away`, and otherwise returns the
/// request's headers.
async fn aggregated(h: &Harness) -> HookServer {
    let admin = h.admin();
    available(&admin, "v1.apps").await;
    let path = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";
    let map = admin.get(path).await.expect(200);
    let ca = map["data"]["requestheader-client-ca-file"].as_str().unwrap();
    let server = HookServer::serving(ca, |request| {
        let path = request.uri().path();
        if path.ends_with("/away") {
            let sent = Response::builder().status(StatusCode::FOUND);
            let sent = sent.header("location", "https://192.0.2.9/steal");
            return sent.body(Full::default()).unwrap();
        }
        let list = |(name, value): (&http::HeaderName, &http::HeaderValue)| {
            format!("{name}: {}", value.to_str().unwrap())
        };
        let headers: Vec<String> = request.headers().iter().map(list).collect();
        Response::new(Full::new(json!(headers).to_string().into()))
    });
    let server = server.await;
    let external = json!({"metadata": {"name": "hook"}, "spec": {"type": "ExternalName",
        "externalName": "localhost", "ports": [{"port": server.port()}]}});
    admin.post("/api/v1/namespaces/default/services", &external).await.expect(201);
    let service = json!({"metadata": {"name": "v1.sample.rkube.test"},
        "spec": {"group": "sample.rkube.test", "version": "v1", "caBundle": server.ca_bundle(),
            "groupPriorityMinimum": 2000, "versionPriority": 200,
            "service": {"namespace": "default", "name": "hook", "port": server.port()}}});
    admin.post("/apis/apiregistration.k8s.io/v1/apiservices", &service).await.expect(201);
    available(&admin, "v1.sample.rkube.test").await;
    server
}

const SAMPLE: &str = "/apis/sample.rkube.test/v1";

#[tokio::test(flavor = "multi_thread")]
async fn backend_redirects_are_blocked() {
    let h = Harness::start().await;
    let _server = aggregated(&h).await;
    let response = h.admin().get(&format!("{SAMPLE}/away")).await;
    assert_eq!(response.status, 502, "{}", response.text());
    assert!(!response.headers.contains_key("location"));
    let why = "the backend attempted to redirect this request, which is not permitted";
    assert_eq!(response.text(), why);
    h.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_are_not_forwarded() {
    let h = Harness::start().await;
    let _server = aggregated(&h).await;
    let headers = [
        ("authorization", "Bearer hunter2"),
        ("sec-websocket-protocol", "base64url.bearer.authorization.k8s.io.aHVudGVyMg, v4"),
        ("impersonate-user", "jane"),
        ("impersonate-group", "system:masters"),
        ("impersonate-uid", "u7"),
        ("impersonate-extra-example.org%2fscope", "s"),
        ("x-remote-user", "root"),
        ("x-remote-extra-scope", "all"),
        ("x-remote-uid", "0"),
    ];
    let path = format!("{SAMPLE}/flunders");
    let seen = h.admin().send(Method::GET, &path, &headers, "").await.expect(200);
    let seen: Vec<&str> = seen.as_array().unwrap().iter().filter_map(Value::as_str).collect();
    let of = |prefix: &str| -> Vec<&str> {
        seen.iter().copied().filter(|line| line.starts_with(prefix)).collect()
    };
    assert_eq!(of("x-remote-user"), ["x-remote-user: jane"]);
    assert_eq!(of("x-remote-uid"), ["x-remote-uid: u7"]);
    assert_eq!(of("x-remote-extra"), ["x-remote-extra-example.org%2fscope: s"]);
    assert!(of("impersonate").is_empty() && of("authorization").is_empty(), "{seen:?}");
    assert!(!seen.join("\n").contains("aHVudGVyMg"), "{seen:?}");
    h.stop().await;
}

#[tokio::test]
async fn webhook_configurations_bypass_webhooks() {
    let h = Harness::start().await;
    let server = HookServer::start(|review| {
        let denial = json!({"code": 403, "message": "nothing is allowed"});
        if review["request"]["kind"]["kind"] == "ConfigMap" {
            common::hooks::denied(&review, denial)
        } else {
            allowed(&review, &[])
        }
    })
    .await;
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    let hook = |client: Value| {
        json!({"metadata": {"name": "all"}, "webhooks": [{"name": "a.b.c", "clientConfig": client,
            "admissionReviewVersions": ["v1"], "sideEffects": "None", "failurePolicy": "Fail",
            "rules": [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"]}]}]})
    };
    h.admin().post(path, &hook(server.by_url("/"))).await.expect(201);
    h.admin().post(MAPS, &config_map("a")).await.expect(403);
    // Recovery: a webhook that denies everything or is unreachable can still be removed.
    drop(server);
    h.admin().post(MAPS, &config_map("a")).await.rejected(500, "InternalError");
    h.admin().delete(&format!("{path}/all")).await.expect(200);
    h.admin().post(MAPS, &config_map("a")).await.expect(201);
    h.stop().await;
}
