//! A small model API server for simulations: cluster-scoped objects and those of one namespace, with history,
//! preconditions, finalizers and the real patch code. It can lose a request, lose a response, or break the connection.

use jiff::{SignedDuration, Timestamp};
use kube::client::Body;
use parking_lot::Mutex;
use rkube_api::object::is_finished;
use rkube_api::{patch, schema, selector::LabelSelector};
use rkube_runtime::{Controller, ObjectKey, Reconcile, Store, Stored};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::{collections::BTreeMap, sync::Arc};

/// A seeded random number generator.
#[derive(Debug)]
pub struct Dice(pub u64);

impl Dice {
    /// A number below `sides`.
    pub fn roll(&mut self, sides: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % sides as u64) as usize
    }

    /// True with a probability of 1 in `times`.
    pub fn once_in(&mut self, times: usize) -> bool {
        self.roll(times) == 0
    }
}

/// One write: the kind, the object, and whether it was removed.
pub type Event = (String, Value, bool);

/// The server's state; clones of a [`Model`] share it.
pub struct State {
    /// The objects, keyed by resource (such as `pods`) and name.
    pub objects: BTreeMap<(String, String), Value>,
    /// All writes, in order.
    pub history: Vec<Event>,
    /// The simulated time.
    pub now: Timestamp,
    /// Requests and responses are each lost with a probability of 1 in this; 0 loses none.
    pub loses: usize,
    /// How many more requests are served before the connection breaks permanently.
    pub life: usize,
    dice: Dice,
}

#[derive(Clone)]
pub struct Model(pub Arc<Mutex<State>>);

type ApiResult = Result<Value, (u16, &'static str)>;

impl Model {
    pub fn new(seed: u64, now: Timestamp) -> Self {
        let objects = BTreeMap::new();
        let history = Vec::new();
        let state =
            State { objects, history, now, loses: 0, life: usize::MAX, dice: Dice(seed ^ 0xa5a5) };
        Model(Arc::new(Mutex::new(state)))
    }

    /// A client for this mock API server.
    pub fn client(&self) -> kube::Client {
        let model = self.clone();
        let serve = move |request: http::Request<Body>| {
            let model = model.clone();
            async move { model.serve(request).await }
        };
        kube::Client::new(tower::service_fn(serve), "default")
    }

    /// The objects of a kind.
    pub fn all(&self, kind: &str) -> Vec<Value> {
        let state = self.0.lock();
        let of_kind = state.objects.iter().filter(|((k, _), _)| k == kind);
        of_kind.map(|(_, object)| object.clone()).collect()
    }

    /// Advances the clock.
    pub fn pass(&self, seconds: i64) {
        self.0.lock().now += SignedDuration::from_secs(seconds);
    }

    /// Stops injecting faults.
    pub fn heal(&self) {
        let mut state = self.0.lock();
        state.loses = 0;
        state.life = usize::MAX;
    }

    async fn serve(
        &self,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, tower::BoxError> {
        let (head, body) = request.into_parts();
        let body = body.collect_bytes().await?;
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let mut state = self.0.lock();
        let loses = state.loses;
        let mut lost = || loses > 0 && state.dice.once_in(loses);
        let request_lost = lost();
        let response_lost = lost();
        if state.life == 0 || request_lost {
            return Err("the connection broke".into());
        }
        state.life -= 1;
        let response = state.respond(&head, &body);
        if response_lost {
            return Err("the response was lost".into());
        }
        let (code, value) = match response {
            Ok(value) => (200, value),
            Err((code, reason)) => (
                code,
                json!({"kind": "Status", "apiVersion": "v1", "status": "Failure",
                    "code": code, "reason": reason, "message": reason}),
            ),
        };
        let body = Body::from(serde_json::to_vec(&value)?);
        Ok(http::Response::builder().status(code).body(body)?)
    }
}

impl State {
    fn respond(&mut self, head: &http::request::Parts, body: &Value) -> ApiResult {
        let path: Vec<&str> = head.uri.path().split('/').collect();
        let namespace = path.iter().position(|part| *part == "namespaces");
        let at = namespace.map_or(if path[1] == "api" { 3 } else { 4 }, |at| at + 2);
        let part = |n: usize| path.get(at + n).copied().unwrap_or("").to_owned();
        let kind = part(0);
        let name = part(1);
        let is_status = part(2) == "status";
        let content = head.headers.get("content-type").and_then(|v| v.to_str().ok()).unwrap_or("");
        match head.method.as_str() {
            "GET" if name.is_empty() => Ok(self.list(&kind, head.uri.query().unwrap_or(""))),
            "GET" => self.objects.get(&(kind, name)).cloned().ok_or((404, "NotFound")),
            "POST" => self.create(&kind, body.clone()),
            "PATCH" => self.patch(&(kind, name), body, content.contains("strategic"), is_status),
            _ => self.delete(&(kind, name), body),
        }
    }

    fn list(&self, kind: &str, query: &str) -> Value {
        let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        let selector = pairs.find(|(key, _)| *key == "labelSelector").map_or("", |(_, text)| text);
        let selector = selector.replace("%2F", "/").replace("%3D", "=").replace("%2C", ",");
        let selector = LabelSelector::parse(&selector).unwrap();
        let of_kind = self.objects.iter().filter(|((k, _), _)| k == kind);
        let items: Vec<&Value> = of_kind
            .map(|(_, o)| o)
            .filter(|o| selector.matches(&o["metadata"]["labels"]))
            .collect();
        json!({"kind": "List", "apiVersion": "v1", "items": items,
            "metadata": {"resourceVersion": self.history.len().to_string()}})
    }

    pub fn create(&mut self, kind: &str, mut object: Value) -> ApiResult {
        let key = (kind.to_owned(), object["metadata"]["name"].as_str().unwrap().to_owned());
        if self.objects.contains_key(&key) {
            return Err((409, "AlreadyExists"));
        }
        object["metadata"]["uid"] = format!("uid-{}", self.history.len()).into();
        object["metadata"]["creationTimestamp"] = self.now.to_string().into();
        Ok(self.write(key, object))
    }

    fn patch(
        &mut self,
        key: &(String, String),
        patch: &Value,
        strategic: bool,
        status: bool,
    ) -> ApiResult {
        let old = self.objects.get(key).cloned().ok_or((404, "NotFound"))?;
        for field in ["uid", "resourceVersion"] {
            let wanted = &patch["metadata"][field];
            if !wanted.is_null() && *wanted != old["metadata"][field] {
                return Err((409, "Conflict"));
            }
        }
        let mut new = if strategic {
            let schema = schema::builtin();
            let pod = schema.id_of_kind("", "v1", "Pod").unwrap();
            patch::strategic::apply(schema, pod, old.clone(), patch).unwrap()
        } else {
            let mut new = old.clone();
            patch::merge(&mut new, patch);
            new
        };
        let kept = if status { ["spec", "metadata"].as_slice() } else { &["status"] };
        kept.iter().for_each(|part| new[*part] = old[*part].clone());
        Ok(if new == old { old } else { self.write(key.clone(), new) })
    }

    /// A pod is removed once it is terminal, and any object once it has no finalizers.
    fn delete(&mut self, key: &(String, String), options: &Value) -> ApiResult {
        let mut object = self.objects.get(key).cloned().ok_or((404, "NotFound"))?;
        for field in ["uid", "resourceVersion"] {
            let wanted = &options["preconditions"][field];
            if !wanted.is_null() && *wanted != object["metadata"][field] {
                return Err((409, "Conflict"));
            }
        }
        if object["metadata"]["deletionTimestamp"].is_null() {
            object["metadata"]["deletionTimestamp"] = self.now.to_string().into();
            object = self.write(key.clone(), object);
        }
        Ok(object)
    }

    /// Stores an object, replacing the previous version.
    pub fn write(&mut self, key: (String, String), mut object: Value) -> Value {
        object["metadata"]["resourceVersion"] = (self.history.len() + 1).to_string().into();
        let metadata = &object["metadata"];
        let held = metadata["finalizers"].as_array().is_some_and(|all| !all.is_empty());
        let ended = is_finished(&object);
        let gone = !metadata["deletionTimestamp"].is_null() && !held && (key.0 != "pods" || ended);
        self.history.push((key.0.clone(), object.clone(), gone));
        if gone {
            self.objects.remove(&key)
        } else {
            self.objects.insert(key, object.clone())
        };
        object
    }
}

/// Delivers the events of one kind to its cache.
pub fn deliver<K: Stored + DeserializeOwned>(store: &Store<K>, kind: &str, events: &[Event]) {
    for (_, object, gone) in events.iter().filter(|(of, ..)| of == kind) {
        let object: K = serde_json::from_value(object.clone()).unwrap();
        if *gone { store.delete(&object) } else { store.apply(object) }
    }
}

/// Reconciles one key as the runner does; a failed action is left for a later call.
pub async fn reconcile_once<C: Controller>(controller: &C, now: Timestamp, key: &C::Key) {
    let Some(view) = controller.view(key) else { return };
    for action in controller.reconciler().reconcile(&view, now).actions {
        if controller.act(key, &view, action).await.is_err() {
            break;
        }
    }
}

/// The key of an object in the model's namespace.
pub fn key(name: &str) -> ObjectKey {
    ObjectKey::new("default", name)
}
