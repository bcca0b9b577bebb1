//! Tests of one member's cluster behaviour: writes in a leader term, stale reads, watches without a leader, and the
//! `members` resource.

use crate::server::filters;
use crate::{
    ApiServer, ApiServerConfig, Identity, LEADER_TERM, LocalService, PeerStatus, PeerStatuses,
};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use rkube_store::Member;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tower::Service;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const MEMBERS: &str = "/apis/rkube.dev/v1/members";

struct TestServer {
    api: Arc<ApiServer>,
    _dir: tempfile::TempDir,
}

struct Reply {
    code: u16,
    headers: http::HeaderMap,
    body: Value,
}

async fn start() -> TestServer {
    let dir = tempfile::tempdir().unwrap();
    let api = ApiServer::start(ApiServerConfig::new(dir.path())).await.unwrap();
    TestServer { api, _dir: dir }
}

fn request(method: Method, path: &str, body: &Value) -> Request<Full<Bytes>> {
    let bytes = if body.is_null() { Bytes::new() } else { body.to_string().into() };
    Request::builder()
        .method(method)
        .uri(path)
        .header("content-type", "application/json")
        .body(Full::new(bytes))
        .unwrap()
}

async fn call(mut service: LocalService, request: Request<Full<Bytes>>) -> Reply {
    let (head, body) = service.call(request).await.unwrap().into_parts();
    let bytes = body.collect().await.unwrap().to_bytes();
    let body = serde_json::from_slice(&bytes).unwrap_or(Value::Null);
    Reply { code: head.status.as_u16(), headers: head.headers, body }
}

impl TestServer {
    fn admin(&self) -> LocalService {
        self.api.local(Identity::component("test"))
    }

    async fn get(&self, path: &str) -> Reply {
        call(self.admin(), request(Method::GET, path, &Value::Null)).await
    }

    fn term(&self) -> u64 {
        self.api.core.storage.status().term
    }
}

fn map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}})
}

#[tokio::test]
async fn write_from_an_old_leader_term_has_no_effect() {
    let host = start().await;
    let term = host.term();
    let create = |name: &str| request(Method::POST, MAPS, &map(name));
    let now = call(host.admin().with_term(term), create("now")).await;
    assert_eq!(now.code, 201, "{}", now.body);

    let one = format!("{MAPS}/now");
    let late = host.admin().with_term(term - 1);
    let patch = json!({"data": {"a": "b"}});
    let mut merge = request(Method::PATCH, &one, &patch);
    merge.headers_mut().insert("content-type", "application/merge-patch+json".parse().unwrap());
    let delete = request(Method::DELETE, &one, &Value::Null);
    for stale in [create("late"), merge, delete] {
        let reply = call(late.clone(), stale).await;
        assert_eq!((reply.code, &reply.body["reason"]), (409, &json!("Conflict")));
        let message = reply.body["message"].as_str().unwrap();
        assert!(message.contains("term") && message.contains("has ended"), "{message}");
    }
    assert_eq!(host.get(&one).await.body, now.body);
    assert_eq!(host.get(&format!("{MAPS}/late")).await.code, 404);
}

#[tokio::test]
async fn term_header_is_honoured_only_in_process() {
    let host = start().await;
    let with = |name: &str, term: &str| {
        let mut request = request(Method::POST, MAPS, &map(name));
        request.headers_mut().insert(LEADER_TERM, term.parse().unwrap());
        request
    };
    let good = host.term().to_string();
    assert_eq!(call(host.admin(), with("a", &good)).await.code, 201);
    assert_eq!(call(host.admin(), with("b", "0")).await.code, 409);
    assert_eq!(call(host.admin(), with("c", "no number")).await.code, 409);
    // The header takes precedence over the service's term.
    assert_eq!(call(host.admin().with_term(99), with("d", &good)).await.code, 201);
    // A request from the network.
    let outside = with("e", "0").map(|body| body.map_err(Into::into).boxed_unsync());
    let response = filters::handle(&host.api.core, Identity::component("test"), outside).await;
    assert_eq!(response.status(), StatusCode::CREATED);
}

#[tokio::test]
async fn stale_read_returns_a_warning() {
    let host = start().await;
    for path in [MAPS.to_owned(), format!("{MAPS}/kube-root-ca.crt")] {
        let fresh = host.get(&path).await;
        assert_eq!((fresh.code, fresh.headers.get("warning")), (200, None));
        let stale = host.get(&format!("{path}?allowStale=true")).await;
        let warning = stale.headers["warning"].to_str().unwrap();
        assert!(warning.starts_with("299 - \"may be stale: member "), "{warning}");
        assert_eq!(stale.body, fresh.body);
    }
    assert_eq!(host.get(&format!("{MAPS}?allowStale=maybe")).await.code, 400);
}

#[tokio::test]
async fn read_waits_for_a_future_revision() {
    let host = start().await;
    let next = host.api.core.storage.view().revision() + 1;
    let path = format!("{MAPS}?resourceVersion={next}&resourceVersionMatch=NotOlderThan");
    let (create, read) = tokio::join!(
        async {
            tokio::task::yield_now().await;
            call(host.admin(), request(Method::POST, MAPS, &map("next"))).await
        },
        host.get(&path),
    );
    assert_eq!((create.code, read.code), (201, 200));
    // Another write may get the next revision, because the server creates ConfigMaps too.
    let read_at = &read.body["metadata"]["resourceVersion"];
    assert!(read_at.as_str().unwrap().parse::<u64>().unwrap() >= next, "{read_at} {next}");
    let never = host.get(&format!("{MAPS}?resourceVersion=99999&resourceVersionMatch=Exact")).await;
    assert_eq!((never.code, &never.body["reason"]), (504, &json!("Timeout")));
    let cause = &never.body["details"]["causes"][0]["reason"];
    assert_eq!(cause, "ResourceVersionTooLarge");
}

#[tokio::test]
async fn watches_end_without_a_leader_unless_they_may_be_stale() {
    let host = start().await;
    let open = |query: &str| {
        let mut service = host.admin();
        let request = request(Method::GET, &format!("{MAPS}?watch=1{query}"), &Value::Null);
        async move { service.call(request).await.unwrap() }
    };
    let ending = open("").await.into_body();
    let mut staying = open("&allowStale=true").await.into_body();
    host.api.core.contact.set_lost(true);
    let whole = tokio::time::timeout(Duration::from_secs(5), ending.collect()).await;
    let first = String::from_utf8(whole.unwrap().unwrap().to_bytes().to_vec()).unwrap();
    assert!(first.ends_with('\n') && !first.contains("ERROR"), "it ended cleanly: {first}");
    let made = call(host.admin(), request(Method::POST, MAPS, &map("later"))).await;
    assert_eq!(made.code, 201);
    loop {
        let frame = staying.frame().await.expect("the stale watch continues").unwrap();
        if String::from_utf8_lossy(&frame.into_data().unwrap()).contains("\"later\"") {
            break;
        }
    }
}

struct FakePeerStatuses;

impl PeerStatuses for FakePeerStatuses {
    fn statuses(
        &self,
        members: Vec<Member>,
        _: Duration,
    ) -> BoxFuture<'static, Vec<anyhow::Result<PeerStatus>>> {
        Box::pin(async move { members.iter().map(|_| Err(anyhow::anyhow!("gone"))).collect() })
    }

    fn drain(&self, _: Member) -> BoxFuture<'static, anyhow::Result<()>> {
        Box::pin(async { Err(anyhow::anyhow!("gone")) })
    }
}

#[tokio::test]
async fn members_are_computed_and_read_only() {
    let host = start().await;
    host.api.set_peer_statuses(Arc::new(FakePeerStatuses));
    let list = host.get(MEMBERS).await;
    assert_eq!((list.code, &list.body["kind"]), (200, &json!("MemberList")));
    let member = &list.body["items"][0];
    assert_eq!(member["status"]["role"], "leader", "{member}");
    assert_eq!(member["status"]["term"], host.term());
    let name = member["metadata"]["name"].as_str().unwrap();
    let one = format!("{MEMBERS}/{name}");
    assert_eq!(host.get(&one).await.body["metadata"]["uid"], member["metadata"]["uid"]);
    assert_eq!(host.get(&format!("{MEMBERS}/nobody")).await.code, 404);
    let none = host.get(&format!("{MEMBERS}?fieldSelector=metadata.name%3Dnobody")).await;
    assert_eq!(none.body["items"], json!([]));
    // Listing members does not need a leader.
    host.api.core.contact.set_lost(true);
    assert_eq!(host.get(MEMBERS).await.code, 200);
    for (method, path) in [
        (Method::POST, MEMBERS),
        (Method::DELETE, MEMBERS),
        (Method::PUT, &one),
        (Method::PATCH, &one),
        (Method::GET, "/apis/rkube.dev/v1/members?watch=1"),
    ] {
        let reply = call(host.admin(), request(method.clone(), path, &Value::Null)).await;
        assert_eq!(reply.code, 405, "{method} {path}");
    }
    let mut table = request(Method::GET, MEMBERS, &Value::Null);
    let accept = "application/json;as=Table;g=meta.k8s.io;v=v1";
    table.headers_mut().insert("accept", accept.parse().unwrap());
    let table = call(host.admin(), table).await.body;
    assert_eq!(table["columnDefinitions"][1]["name"], "Role");
    assert_eq!(table["rows"][0]["cells"][1], "leader");
    let groups = host.get("/apis").await.body;
    let named = |g: &Value| g["name"] == "rkube.dev";
    assert!(groups["groups"].as_array().unwrap().iter().any(named));
    let resources = host.get("/apis/rkube.dev/v1").await.body;
    assert_eq!(resources["resources"][0]["shortNames"], json!(["mem"]));
    assert_eq!(resources["resources"][0]["verbs"], json!(["delete", "get", "list"]));
}
