//! An API server in memory, behind `kube::Client`: enough of list, watch, get, create, patch and
//! delete for a kubelet. It records every write, so that tests can count them.

use bytes::Bytes;
use futures::StreamExt;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use kube::Client;
use kube::client::Body;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::{broadcast, watch};
use tokio_stream::wrappers::BroadcastStream;

pub use rkube_testing::{TEST_TIMEOUT, eventually};

/// Gives this thread, and the threads that it starts, a private mount namespace.
pub fn with_own_mounts() {
    unshare(CloneFlags::CLONE_NEWNS).expect("this needs root");
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(None::<&str>, "/", None::<&str>, private, None::<&str>).unwrap();
}

/// A temporary directory for a kubelet. It is unmounted and removed when the test's thread exits, because the
/// kubelet's blocking tasks write to it until the test's runtime has shut down.
pub fn node_dir() -> PathBuf {
    thread_local!(static DIRECTORIES: RefCell<Vec<NodeDir>> = const { RefCell::new(Vec::new()) });
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_owned();
    DIRECTORIES.with_borrow_mut(|all| all.push(NodeDir(dir)));
    path
}

struct NodeDir(tempfile::TempDir);

impl Drop for NodeDir {
    fn drop(&mut self) {
        let _ = rkube_kubelet::host::mounts::unmount_below(self.0.path());
    }
}

/// A watch event: collection path, event type and object.
type Event = (String, &'static str, Value);
type ApiResponse = Response<http_body_util::combinators::UnsyncBoxBody<Bytes, !>>;

#[derive(Default)]
struct State {
    /// Objects by path, such as `/api/v1/namespaces/default/pods/web`.
    objects: BTreeMap<String, Value>,
    revision: u64,
    writes: Vec<(Method, String, Value)>,
}

/// The fake API server. Clones share its state.
#[derive(Clone)]
pub struct Api {
    state: Arc<Mutex<State>>,
    events: broadcast::Sender<Event>,
    /// Whether pod lists are served.
    lists: watch::Sender<bool>,
    /// Whether a deletion ends watches instead of being delivered.
    loses_deletions: Arc<AtomicBool>,
}

impl Api {
    pub fn new() -> Self {
        let lists = watch::Sender::new(true);
        Self {
            state: Arc::default(),
            events: broadcast::channel(4096).0,
            lists,
            loses_deletions: Arc::default(),
        }
    }

    /// Blocks or resumes responses to pod lists.
    pub fn serve_lists(&self, enabled: bool) {
        self.lists.send_replace(enabled);
    }

    /// From now on, each deletion ends all watches, so that only a list reveals it.
    pub fn lose_deletions(&self) {
        self.loses_deletions.store(true, Ordering::SeqCst);
    }

    pub fn client(&self) -> Client {
        let api = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let api = api.clone();
            async move { Ok::<_, !>(api.handle(request).await) }
        });
        Client::new(service, "default")
    }

    pub fn get(&self, path: &str) -> Option<Value> {
        self.state.lock().unwrap().objects.get(path).cloned()
    }

    /// The recorded writes to paths that contain `part`.
    pub fn writes(&self, part: &str) -> Vec<Value> {
        let state = self.state.lock().unwrap();
        state.writes.iter().filter(|w| w.1.contains(part)).map(|w| w.2.clone()).collect()
    }

    /// Reasons of all events so far.
    pub fn reasons(&self) -> Vec<String> {
        let writes = self.writes("/events");
        writes.iter().filter_map(|w| Some(w["reason"].as_str()?.to_owned())).collect()
    }

    pub fn put(&self, path: &str, mut object: Value) {
        let mut state = self.state.lock().unwrap();
        state.revision += 1;
        let is_new = !state.objects.contains_key(path);
        let meta = &mut object["metadata"];
        meta["name"] = path.rsplit('/').next().unwrap().into();
        meta["resourceVersion"] = state.revision.to_string().into();
        if meta.get("uid").is_none() {
            meta["uid"] = format!("uid-{}", state.revision).into();
        }
        if let Some(namespace) = path.split("/namespaces/").nth(1).and_then(|p| p.split_once('/')) {
            meta["namespace"] = namespace.0.into();
        }
        state.objects.insert(path.to_owned(), object.clone());
        let _ = self.events.send((path.into(), if is_new { "ADDED" } else { "MODIFIED" }, object));
    }

    /// Deletes an object. As in the real API, a pod is deleted gracefully.
    pub fn delete(&self, path: &str, grace: i64) {
        let Some(mut object) = self.get(path) else { return };
        if grace > 0 {
            let at = jiff::Timestamp::now() + jiff::SignedDuration::from_secs(grace);
            object["metadata"]["deletionTimestamp"] =
                at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string().into();
            object["metadata"]["deletionGracePeriodSeconds"] = grace.into();
            return self.put(path, object);
        }
        let mut state = self.state.lock().unwrap();
        state.revision += 1;
        state.objects.remove(path);
        object["metadata"]["resourceVersion"] = state.revision.to_string().into();
        let event = if self.loses_deletions.load(Ordering::SeqCst) {
            (path.into(), "ERROR", json!({"kind": "Status", "code": 410, "reason": "Expired"}))
        } else {
            (path.into(), "DELETED", object)
        };
        let _ = self.events.send(event);
    }

    /// Waits until the object at `path` satisfies `condition`; panics with its last version.
    pub async fn until(
        &self,
        path: &str,
        what: &str,
        condition: impl Fn(Option<&Value>) -> bool,
    ) -> Value {
        let mut events = self.events.subscribe();
        let wait = async {
            loop {
                let object = self.get(path);
                if condition(object.as_ref()) {
                    return object.unwrap_or_default();
                }
                let _ = events.recv().await;
            }
        };
        match tokio::time::timeout(TEST_TIMEOUT, wait).await {
            Ok(object) => object,
            Err(_) => panic!("{path} is not {what}: {:#}", self.get(path).unwrap_or_default()),
        }
    }

    async fn handle(&self, request: Request<Body>) -> ApiResponse {
        let (parts, body) = request.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let path = parts.uri.path().to_owned();
        let query = parts.uri.query().unwrap_or_default().to_owned();
        if parts.method != Method::GET {
            let mut state = self.state.lock().unwrap();
            state.writes.push((parts.method.clone(), path.clone(), body.clone()));
        }
        match parts.method {
            Method::GET if query.contains("watch=true") => self.watch(&path, &query),
            Method::GET => match self.get(&path) {
                Some(object) => json_response(StatusCode::OK, &object),
                None if is_collection(&path) => {
                    if path.ends_with("/pods") {
                        let _ = self.lists.subscribe().wait_for(|enabled| *enabled).await;
                    }
                    self.list(&path, &query)
                }
                None => failure(StatusCode::NOT_FOUND, &path),
            },
            Method::POST if path.ends_with("reviews") => {
                json_response(StatusCode::CREATED, &review(body))
            }
            Method::POST => {
                let name = body["metadata"]["name"].as_str().unwrap_or_default();
                let path = format!("{path}/{name}");
                if self.get(&path).is_some() {
                    return failure(StatusCode::CONFLICT, &path);
                }
                self.put(&path, body);
                json_response(StatusCode::CREATED, &self.get(&path).unwrap())
            }
            Method::PATCH => {
                let path = path.trim_end_matches("/status");
                let Some(mut object) = self.get(path) else {
                    return failure(StatusCode::NOT_FOUND, path);
                };
                merge(&mut object, &body);
                self.put(path, object);
                json_response(StatusCode::OK, &self.get(path).unwrap())
            }
            Method::DELETE => {
                let Some(object) = self.get(&path) else {
                    return failure(StatusCode::NOT_FOUND, &path);
                };
                self.delete(&path, body["gracePeriodSeconds"].as_i64().unwrap_or(30));
                json_response(StatusCode::OK, &object)
            }
            _ => failure(StatusCode::METHOD_NOT_ALLOWED, &path),
        }
    }

    fn list(&self, path: &str, query: &str) -> ApiResponse {
        let state = self.state.lock().unwrap();
        let items: Vec<&Value> = state
            .objects
            .iter()
            .filter(|(at, object)| is_in(path, at) && selects(query, object))
            .map(|(_, object)| object)
            .collect();
        let revision = state.revision.to_string();
        json_response(
            StatusCode::OK,
            &json!({"kind": "List", "apiVersion": "v1",
            "metadata": {"resourceVersion": revision}, "items": items}),
        )
    }

    fn watch(&self, path: &str, query: &str) -> ApiResponse {
        let from = query.split('&').find_map(|pair| pair.strip_prefix("resourceVersion="));
        let from: u64 = from.and_then(|from| from.parse().ok()).unwrap_or(0);
        let path = path.to_owned();
        let query = query.to_owned();
        // Replay the events between the list and this watch.
        let state = self.state.lock().unwrap();
        let revision = |object: &Value| -> u64 {
            object["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap()
        };
        let missed: Vec<Event> = state
            .objects
            .iter()
            .filter(|(_, object)| revision(object) > from)
            .map(|(at, object)| (at.clone(), "MODIFIED", object.clone()))
            .collect();
        let live = BroadcastStream::new(self.events.subscribe()).filter_map(|e| async { e.ok() });
        let events =
            futures::stream::iter(missed).chain(live).filter_map(move |(at, kind, object)| {
                let wanted = is_in(&path, &at) && (kind == "ERROR" || selects(&query, &object));
                let line = format!("{}\n", json!({"type": kind, "object": object}));
                async move { wanted.then(|| Ok::<_, !>(Frame::data(Bytes::from(line)))) }
            });
        Response::new(StreamBody::new(events).boxed_unsync())
    }
}

fn is_collection(path: &str) -> bool {
    let kinds = [
        "pods",
        "nodes",
        "services",
        "configmaps",
        "secrets",
        "events",
        "leases",
        "persistentvolumeclaims",
    ];
    kinds.contains(&path.rsplit('/').next().unwrap_or_default())
}

/// Whether an object's path belongs to a collection, which may span all namespaces.
fn is_in(collection: &str, path: &str) -> bool {
    let kind = collection.rsplit('/').next().unwrap_or_default();
    let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
    parent == collection
        || (!collection.contains("/namespaces/") && parent.ends_with(&format!("/{kind}")))
}

fn selects(query: &str, object: &Value) -> bool {
    let query = query.replace("%3D", "=");
    let field = |name: &str| {
        query
            .split('&')
            .find_map(|p| p.strip_prefix("fieldSelector=")?.strip_prefix(name))
            .map(str::to_owned)
    };
    field("spec.nodeName=").is_none_or(|node| object["spec"]["nodeName"] == node.as_str())
        && field("metadata.name=").is_none_or(|name| object["metadata"]["name"] == name.as_str())
}

/// Applies a merge patch. Conditions are merged by type, as in a strategic merge patch.
fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else {
        *target = patch.clone();
        return;
    };
    for (key, value) in patch {
        if value.is_null() {
            target.as_object_mut().unwrap().remove(key);
        } else if key == "conditions" && target[key].is_array() {
            let own = |list: &Value, one: &Value| {
                list.as_array().unwrap().iter().any(|c| c["type"] == one["type"])
            };
            let mut kept: Vec<Value> = target[key]
                .as_array()
                .unwrap()
                .iter()
                .filter(|c| !own(value, c))
                .cloned()
                .collect();
            kept.extend(
                value.as_array().unwrap().iter().filter(|c| c["$patch"] != "delete").cloned(),
            );
            target[key] = kept.into();
        } else if value.is_object() && target[key].is_object() {
            merge(&mut target[key], value);
        } else {
            target[key] = value.clone();
        }
    }
}

fn json_response(status: StatusCode, value: &Value) -> ApiResponse {
    let body = http_body_util::Full::new(Bytes::from(value.to_string())).boxed_unsync();
    Response::builder()
        .status(status)
        .header("content-type", "application/json")
        .body(body)
        .unwrap()
}

fn failure(status: StatusCode, path: &str) -> ApiResponse {
    json_response(
        status,
        &json!({"kind": "Status", "apiVersion": "v1", "status": "Failure",
        "code": status.as_u16(), "reason": status.canonical_reason(), "message": path}),
    )
}

/// Every token except `nobody` authenticates as the user of that name; `monitor` may read metrics.
fn review(mut review: Value) -> Value {
    let spec = review["spec"].take();
    review["status"] = match spec["token"].as_str() {
        Some(token) => {
            json!({"authenticated": token != "nobody", "user": {"username": token}})
        }
        None => {
            let attributes = &spec["resourceAttributes"];
            let place = json!(["get", "nodes", "metrics", "n1"]);
            let is_place = json!([
                attributes["verb"],
                attributes["resource"],
                attributes["subresource"],
                attributes["name"]
            ]) == place;
            json!({"allowed": is_place && spec["user"] == "monitor"})
        }
    };
    review["spec"] = json!({});
    review
}
