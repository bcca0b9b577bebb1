//! Adds aggregated API servers to the discovery and OpenAPI documents.
//!
//! Without such servers, the local documents are served unchanged. Otherwise their groups are added, with resources
//! that are fetched from them and cached briefly. Aggregated discovery marks the version of an unreachable server as
//! `Stale`, because its objects may still exist and clients must not treat them as deleted.

use super::proxy::{fetch, proxy_request};
use super::remote::{Remote, available, remote_for_path, remotes};
use crate::core::Core;
use crate::http::body::{Body, RequestBody};
use crate::http::response;
use crate::identity::Identity;
use crate::openapi::swagger::Swagger;
use crate::outbound::aggregated::{CACHE_TTL, DocumentCache};
use bytes::Bytes;
use futures::future::join_all;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use http_body_util::BodyExt;
use rkube_api::registry::usage;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::sync::Arc;
use std::time::{Duration, Instant};

const OPENAPI_V2_PATH: &str = "/openapi/v2";
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The discovery document at a path, if there is one.
pub async fn respond(api: &Arc<Core>, path: &str, headers: &HeaderMap) -> Option<Response<Body>> {
    let group = path.strip_prefix("/apis/");
    let mut others = remotes(&api.storage.view());
    // A plan serves no aggregated API.
    others.retain(|r| api.sandbox().is_none() && group.is_none_or(|g| r.group == g));
    if others.is_empty() || path != "/apis" && group.is_none_or(|g| g.contains('/')) {
        return api.served.refresh(&api.storage).discovery.response(path, headers);
    }
    let mut unconditional = headers.clone();
    // The ETag can be compared only after the document is merged.
    unconditional.remove(header::IF_NONE_MATCH);
    let Some(local_response) =
        api.served.refresh(&api.storage).discovery.response(path, &unconditional)
    else {
        return Some(document(headers, "application/json".into(), &group_of(&others)));
    };
    let content_type = local_response.headers().get(header::CONTENT_TYPE).cloned();
    let body = local_response.into_body().collect().await.ok()?.to_bytes();
    let mut value: Value = serde_json::from_slice(&body).ok()?;
    match value["kind"].as_str() {
        Some("APIGroupList") => add_groups(&mut value, &others),
        Some("APIGroup") => add_versions(&mut value, &others),
        _ => add_aggregated(api, &mut value, &others).await,
    }
    let content_type = content_type.and_then(|t| t.to_str().ok().map(str::to_owned));
    Some(document(headers, content_type.unwrap_or_default(), &value))
}

fn document(headers: &HeaderMap, content_type: String, value: &Value) -> Response<Body> {
    let body = rkube_api::json_text::to_string(value);
    let etag = format!("\"{}\"", rkube_api::hex(&Sha256::digest(&body)).to_uppercase());
    let tags = headers.get(header::IF_NONE_MATCH).and_then(|v| v.to_str().ok()).unwrap_or("");
    let mut response = if tags.contains(&etag) {
        let mut response = Response::new(Body::Empty);
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        response
    } else {
        Response::new(Body::from(Bytes::from(body)))
    };
    let out = response.headers_mut();
    for (name, text) in [
        (header::CONTENT_TYPE, content_type),
        (header::ETAG, etag),
        (header::VARY, "Accept".into()),
    ] {
        if let Ok(text) = HeaderValue::from_str(&text) {
            out.insert(name, text);
        }
    }
    response
}

fn version_of(remote: &Remote) -> Value {
    json!({"groupVersion": format!("{}/{}", remote.group, remote.version), "version": remote.version})
}

fn group_of(others: &[Remote]) -> Value {
    let versions: Vec<Value> = others.iter().map(version_of).collect();
    json!({"kind": "APIGroup", "apiVersion": "v1", "name": others[0].group,
        "preferredVersion": versions[0], "versions": versions})
}

fn add_versions(group: &mut Value, others: &[Remote]) {
    if let Some(versions) = group["versions"].as_array_mut() {
        remove_overridden(versions, others);
        versions.extend(others.iter().map(version_of));
    }
}

/// Removes the built-in metrics API version if one of `others` serves it instead.
fn remove_overridden(versions: &mut Vec<Value>, others: &[Remote]) {
    let is_replaced = |local_version: &Value, other: &Remote| {
        other.group == usage::GROUP && local_version["version"] == other.version.as_str()
    };
    versions.retain(|local_version| !others.iter().any(|other| is_replaced(local_version, other)));
}

fn add_groups(list: &mut Value, others: &[Remote]) {
    let Some(groups) = list["groups"].as_array_mut() else { return };
    for remote in others {
        match groups.iter_mut().find(|g| g["name"] == remote.group.as_str()) {
            Some(group) => add_versions(group, std::slice::from_ref(remote)),
            None => groups.push(json!({"name": remote.group,
                "preferredVersion": version_of(remote), "versions": [version_of(remote)]})),
        }
    }
}

async fn add_aggregated(api: &Arc<Core>, list: &mut Value, others: &[Remote]) {
    let served = join_all(others.iter().map(|remote| resources(api, remote))).await;
    let Some(items) = list["items"].as_array_mut() else { return };
    for (remote, served) in others.iter().zip(served) {
        let freshness = if served.is_some() { "Current" } else { "Stale" };
        let resources = served.map(|s| aggregated(remote, &s)).unwrap_or_default();
        let version = json!({
            "version": remote.version, "freshness": freshness, "resources": resources,
        });
        match items.iter_mut().find(|g| g["metadata"]["name"] == remote.group.as_str()) {
            Some(group) => {
                if let Some(versions) = group["versions"].as_array_mut() {
                    remove_overridden(versions, std::slice::from_ref(remote));
                    versions.push(version);
                }
            }
            None => {
                items.push(json!({"metadata": {"name": remote.group}, "versions": [version]}));
            }
        }
    }
}

/// The `APIResourceList` of an aggregated server, or `None` if it is unavailable.
async fn resources(api: &Arc<Core>, remote: &Remote) -> Option<Value> {
    if !remote.available {
        return None;
    }
    let path = format!("/apis/{}/{}", remote.group, remote.version);
    let body = fetch_cached(api, &api.aggregation.lists, remote, &path).await?;
    serde_json::from_slice(&body).ok()
}

/// GETs a path from an aggregated server, or returns a recently cached response. Returns `None` on failure.
async fn fetch_cached(
    api: &Arc<Core>,
    cache: &DocumentCache,
    remote: &Remote,
    path: &str,
) -> Option<Bytes> {
    if let Some((at, body)) = cache.lock().get(&remote.name)
        && at.elapsed() < CACHE_TTL
    {
        return Some(body.clone());
    }
    let result = tokio::time::timeout(FETCH_TIMEOUT, fetch(api, remote, path, &[])).await.ok()?;
    let (_, body) = result.ok().filter(|(code, _)| *code == StatusCode::OK)?;
    cache.lock().insert(remote.name.clone(), (Instant::now(), body.clone()));
    Some(body)
}

/// Converts the entries of an `APIResourceList` to the aggregated discovery format.
fn aggregated(remote: &Remote, list: &Value) -> Vec<Value> {
    let entries = list["resources"].as_array().cloned().unwrap_or_default();
    let kind = |entry: &Value| {
        let text_or = |key: &str, other: &str| {
            let text = entry[key].as_str().filter(|t| !t.is_empty());
            text.unwrap_or(other).to_owned()
        };
        json!({"group": text_or("group", &remote.group), "version": text_or("version", &remote.version),
            "kind": entry["kind"]})
    };
    let name = |entry: &Value| entry["name"].as_str().unwrap_or("").to_owned();
    let main = entries.iter().filter(|entry| !name(entry).contains('/'));
    main.map(|entry| {
        let scope = if entry["namespaced"] == true { "Namespaced" } else { "Cluster" };
        let mut resource = json!({
            "resource": entry["name"], "responseKind": kind(entry), "scope": scope,
            "singularResource": entry["singularName"].as_str().unwrap_or(""),
            "verbs": entry["verbs"],
        });
        for key in ["shortNames", "categories"] {
            if entry[key].is_array() {
                resource[key] = entry[key].clone();
            }
        }
        let prefix = format!("{}/", name(entry));
        let below: Vec<Value> = entries
            .iter()
            .filter_map(|sub| {
                let name = name(sub);
                let short = name.strip_prefix(&prefix)?;
                Some(
                    json!({"subresource": short, "responseKind": kind(sub), "verbs": sub["verbs"]}),
                )
            })
            .collect();
        if !below.is_empty() {
            resource["subresources"] = below.into();
        }
        resource
    })
    .collect()
}

/// Serves an OpenAPI v3 document that involves aggregated servers. Returns the request unchanged if the document is
/// purely local.
pub async fn openapi(
    api: &Arc<Core>,
    identity: &Identity,
    path: &str,
    own: impl FnOnce() -> Option<Response<Body>>,
    request: Request<RequestBody>,
) -> Result<Response<Body>, Request<RequestBody>> {
    if let Some(place) = path.strip_prefix("/openapi/v3") {
        if let Some(remote) = remote_for_path(api, &format!("{place}/")) {
            return Ok(proxy_request(api, identity, &remote, request).await);
        }
        let others = available(&api.storage.view());
        if place.is_empty()
            && !others.is_empty()
            && let Some(own) = own()
            && let Some(index) = index(own, &others).await
        {
            return Ok(response::json(StatusCode::OK, &index));
        }
    }
    Err(request)
}

async fn index(local_index: Response<Body>, others: &[Remote]) -> Option<Value> {
    let body = local_index.into_body().collect().await.ok()?.to_bytes();
    let mut index: Value = serde_json::from_slice(&body).ok()?;
    for remote in others {
        let place = format!("apis/{}/{}", remote.group, remote.version);
        let link = json!({"serverRelativeURL": format!("/openapi/v3/{place}")});
        index["paths"][place] = link;
    }
    Some(index)
}

/// The OpenAPI v2 documents of all aggregated servers. A server that does not respond is skipped, so that it does not
/// affect clients of the others.
pub async fn swaggers(api: &Arc<Core>) -> Vec<Swagger> {
    let others = available(&api.storage.view());
    let fetches = others.iter().map(|remote| swagger(api, remote));
    join_all(fetches).await.into_iter().flatten().collect()
}

async fn swagger(api: &Arc<Core>, remote: &Remote) -> Option<Swagger> {
    let body = fetch_cached(api, &api.aggregation.swaggers, remote, OPENAPI_V2_PATH).await?;
    Some(Swagger { prefix: format!("/apis/{}/{}", remote.group, remote.version), body })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_resource_list_is_converted_to_aggregated_discovery() {
        let remote = Remote {
            name: "v1.a.b".into(),
            group: "a.b".into(),
            version: "v1".into(),
            namespace: "n".into(),
            service: "s".into(),
            port: 443,
            ca_bundle: Vec::new(),
            insecure: false,
            available: true,
        };
        let list = json!({"resources": [
            {"name": "flunders", "singularName": "flunder", "namespaced": true, "kind": "Flunder",
                "verbs": ["get"]},
            {"name": "flunders/status", "kind": "Flunder", "namespaced": true, "verbs": ["get"]}]});
        let found = aggregated(&remote, &list);
        assert_eq!(found.len(), 1);
        assert_eq!(found[0]["scope"], "Namespaced");
        assert_eq!(
            found[0]["responseKind"],
            json!({"group": "a.b", "version": "v1", "kind": "Flunder"})
        );
        assert_eq!(found[0]["subresources"][0]["subresource"], "status");
        let mut groups = json!({"groups": [{"name": "a.b", "versions": [{"version": "v0"}]}]});
        add_groups(&mut groups, std::slice::from_ref(&remote));
        assert_eq!(groups["groups"][0]["versions"][1]["groupVersion"], "a.b/v1");
    }
}
