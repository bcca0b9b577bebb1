//! An extension API server that keeps flunders in memory and serves any user that the front proxy has authenticated.

use super::{FullResponse, VerifiedClient, json, text, typed};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request};
use serde_json::{Value, json as value};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

const VERSION: &str = "wardle.example.com/v1alpha1";

/// All flunders, by namespace and name.
#[derive(Clone, Default)]
pub struct Flunders(Arc<Mutex<BTreeMap<(String, String), Value>>>);

impl Flunders {
    pub fn respond(&self, request: Request<Bytes>) -> BoxFuture<'static, FullResponse> {
        let response = self.route(&request);
        Box::pin(async move { response })
    }

    fn route(&self, request: &Request<Bytes>) -> FullResponse {
        let path = request.uri().path();
        if path == "/readyz" {
            return text(200, "ok");
        }
        // Trust the headers only from a client whose certificate the CA has signed.
        let verified = request.extensions().get::<VerifiedClient>().is_some();
        if !verified || !request.headers().contains_key("x-remote-user") {
            return status(401, "Unauthorized", "Unauthorized".into());
        }
        let Some(rest) = path.strip_prefix("/apis/").and_then(|p| p.strip_prefix(VERSION)) else {
            return text(404, "404 page not found\n");
        };
        let parts: Vec<&str> = rest.split('/').skip(1).collect();
        match (request.method(), parts.as_slice()) {
            (&Method::GET, []) => json(&resources()),
            (&Method::GET, ["namespaces", namespace, "flunders"]) => self.list(namespace),
            (&Method::POST, ["namespaces", namespace, "flunders"]) => {
                self.create(namespace, request.body())
            }
            (method, ["namespaces", namespace, "flunders", name]) => {
                self.one(method, namespace, name)
            }
            _ => text(404, "404 page not found\n"),
        }
    }

    fn list(&self, namespace: &str) -> FullResponse {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let items = all.iter().filter(|((of, _), _)| of == namespace).map(|(_, flunder)| flunder);
        json(&value!({"apiVersion": VERSION, "kind": "FlunderList", "metadata": {},
            "items": items.collect::<Vec<_>>()}))
    }

    fn create(&self, namespace: &str, body: &[u8]) -> FullResponse {
        let Ok(mut flunder) = serde_json::from_slice::<Value>(body) else {
            return status(400, "BadRequest", "no JSON".into());
        };
        let name = flunder["metadata"]["name"].as_str().unwrap_or("").to_owned();
        if name.is_empty() || flunder["apiVersion"] != VERSION {
            return status(422, "Invalid", "no flunder with a name".into());
        }
        flunder["metadata"]["namespace"] = namespace.into();
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (namespace.to_owned(), name);
        if all.contains_key(&key) {
            return status(409, "AlreadyExists", format!("flunder {:?} already exists", key.1));
        }
        all.insert(key, flunder.clone());
        typed(201, "application/json", flunder.to_string())
    }

    fn one(&self, method: &Method, namespace: &str, name: &str) -> FullResponse {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (namespace.to_owned(), name.to_owned());
        let found = match *method {
            Method::GET => all.get(&key).cloned(),
            Method::DELETE => all.remove(&key),
            _ => return status(405, "MethodNotAllowed", format!("no {method}")),
        };
        match found {
            Some(flunder) => json(&flunder),
            None => status(404, "NotFound", format!("flunder {name:?} not found")),
        }
    }
}

fn resources() -> Value {
    value!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": VERSION, "resources": [
        {"name": "flunders", "singularName": "flunder", "namespaced": true, "kind": "Flunder",
            "verbs": ["create", "delete", "get", "list"]}]})
}

fn status(code: u16, reason: &str, message: String) -> FullResponse {
    let status = value!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "code": code, "reason": reason, "message": message});
    typed(code, "application/json", status.to_string())
}
