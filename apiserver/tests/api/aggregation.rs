//! API aggregation: group versions that an extension API server serves.

use crate::common::hooks::HookServer;
use crate::common::{Client, Harness};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use serde_json::{Value, json};

const SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const AGGREGATED: &str =
    "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";

/// An extension API server that serves discovery and OpenAPI, and otherwise echoes the request and its user headers.
fn sample(request: Request<Bytes>) -> Response<Full<Bytes>> {
    let texts = |name: &str| -> Vec<String> {
        let all = request.headers().get_all(name).iter();
        all.map(|v| String::from_utf8(v.as_bytes().to_vec()).unwrap()).collect()
    };
    let response = match request.uri().path() {
        "/apis/sample.rkube.test/v1" => json!({
            "kind": "APIResourceList", "apiVersion": "v1",
            "groupVersion": "sample.rkube.test/v1", "resources": [
                {"name": "flunders", "singularName": "flunder", "namespaced": true,
                    "kind": "Flunder", "verbs": ["get", "list"]}]}),
        "/openapi/v3/apis/sample.rkube.test/v1" => json!({"openapi": "3.0.0"}),
        "/openapi/v2" => {
            json!({"swagger": "2.0", "definitions": {"test.rkube.Flunder": {}}, "paths": {
            "/apis/sample.rkube.test/v1/flunders": {"get": {"responses": {"200": {
                "schema": {"$ref": "#/definitions/test.rkube.Flunder"}}}}}}})
        }
        _ => json!({
            "asked": format!("{} {}", request.method(), request.uri()),
            "user": texts("x-remote-user"), "groups": texts("x-remote-group"),
            "extra": texts("x-remote-extra-scopes"), "authorization": texts("authorization"),
            "body": String::from_utf8_lossy(request.body()),
        }),
    };
    Response::new(Full::new(response.to_string().into()))
}

/// Waits until an APIService's condition has the status and reason.
pub async fn until(admin: &Client, name: &str, status: &str, reason: &str) -> Value {
    let list = admin.get(SERVICES).await.expect(200);
    let fits = |service: &Value| {
        let condition = &service["status"]["conditions"][0];
        service["metadata"]["name"] == name
            && condition["status"] == status
            && condition["reason"] == reason
    };
    let items = list["items"].as_array().unwrap();
    if let Some(found) = items.iter().find(|service| fits(service)) {
        return found.clone();
    }
    let from = list["metadata"]["resourceVersion"].as_str().unwrap();
    let path = format!("{SERVICES}?watch=true&resourceVersion={from}");
    let mut events = admin.watch(&path, "application/json").await;
    loop {
        let event = events.next().await.expect("an event");
        if fits(&event["object"]) {
            return event["object"].clone();
        }
    }
}

pub async fn front_proxy_ca(admin: &Client) -> String {
    // The local APIServices are created after the ConfigMap.
    until(admin, "v1.apps", "True", "Local").await;
    let path = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";
    let map = admin.get(path).await.expect(200);
    assert_eq!(map["data"]["requestheader-allowed-names"], "[\"front-proxy-client\"]");
    map["data"]["requestheader-client-ca-file"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn built_in_groups_have_local_api_services() {
    let harness = Harness::start().await;
    let admin = harness.admin();
    let core = until(&admin, "v1.", "True", "Local").await;
    assert_eq!(core["spec"]["groupPriorityMinimum"], 18000);
    let accept = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let table = admin.send(Method::GET, &format!("{SERVICES}/v1."), &accept, "").await.expect(200);
    let cells = table["rows"][0]["cells"].as_array().unwrap()[..3].to_vec();
    assert_eq!(cells, [json!("v1."), json!("Local"), json!("True")]);
    let wrong = json!({"apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
        "metadata": {"name": "x"}, "spec": {"group": "a.b", "version": "v1",
            "groupPriorityMinimum": 1, "versionPriority": 1}});
    let message = admin.post(SERVICES, &wrong).await.rejected(422, "Invalid");
    assert!(message.contains("must be `spec.version+\".\"+spec.group`: \"v1.a.b\""), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_proxied_to_the_aggregated_server() {
    let harness = Harness::start().await;
    let admin = harness.admin();
    let ca = front_proxy_ca(&admin).await;
    let server = HookServer::serving(&ca, sample).await;
    let service = json!({"apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
        "metadata": {"name": "v1.sample.rkube.test"},
        "spec": {"group": "sample.rkube.test", "version": "v1", "caBundle": server.ca_bundle(),
            "groupPriorityMinimum": 2000, "versionPriority": 200,
            "service": {"namespace": "default", "name": "hook", "port": server.port()}}});
    admin.post(SERVICES, &service).await.expect(201);
    let name = "v1.sample.rkube.test";
    let seen = until(&admin, name, "False", "ServiceNotFound").await;
    assert_eq!(
        seen["status"]["conditions"][0]["message"],
        "service/hook in \"default\" is not present"
    );
    let path = "/apis/sample.rkube.test/v1/namespaces/default/flunders";
    let rejected = admin.get(path).await;
    assert_eq!(
        (rejected.status, rejected.text().trim()),
        (StatusCode::SERVICE_UNAVAILABLE, "service unavailable")
    );
    let stale = admin.send(Method::GET, "/apis", &[("accept", AGGREGATED)], "").await.expect(200);
    let items = stale["items"].as_array().unwrap();
    let found = items.iter().find(|g| g["metadata"]["name"] == "sample.rkube.test").unwrap();
    assert_eq!(
        (&found["versions"][0]["freshness"], &found["versions"][0]["resources"]),
        (&json!("Stale"), &json!([]))
    );
    let external = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "hook"},
        "spec": {"type": "ExternalName", "externalName": "localhost",
            "ports": [{"port": server.port()}]}});
    admin.post("/api/v1/namespaces/default/services", &external).await.expect(201);
    until(&admin, name, "True", "Passed").await;
    // The user is passed in headers, which replace any that the client sent.
    let headers = [
        ("x-remote-user", "forged"),
        ("x-remote-extra-scopes", "all"),
        ("content-type", "application/json"),
    ];
    let response = admin
        .send(Method::POST, &format!("{path}?a=b%20c"), &headers, "{\"x\":1}")
        .await
        .expect(200);
    assert_eq!(response["asked"], format!("POST {path}?a=b%20c"));
    assert_eq!(response["user"], json!(["kubernetes-admin"]));
    assert!(response["groups"].as_array().unwrap().contains(&json!("system:masters")));
    assert_eq!((&response["extra"], &response["authorization"]), (&json!([]), &json!([])));
    assert_eq!(response["body"], "{\"x\":1}");
    let headers = [("impersonate-user", "Jörg"), ("impersonate-group", "system:masters")];
    let response = admin.send(Method::GET, path, &headers, "").await.expect(200);
    assert_eq!(response["user"], json!(["Jörg"]));
    // An unauthorized request is not proxied.
    harness.user("nobody", None).get(path).await.rejected(403, "Forbidden");
    // The group appears in discovery and OpenAPI.
    let groups = admin.get("/apis").await.expect(200);
    let groups = groups["groups"].as_array().unwrap().clone();
    assert!(groups.iter().any(|g| g["name"] == "sample.rkube.test"));
    let group = admin.get("/apis/sample.rkube.test").await.expect(200);
    assert_eq!(group["preferredVersion"]["groupVersion"], "sample.rkube.test/v1");
    let list = admin.get("/apis/sample.rkube.test/v1").await.expect(200);
    assert_eq!(list["resources"][0]["name"], "flunders");
    let response = admin.send(Method::GET, "/apis", &[("accept", AGGREGATED)], "").await;
    let tag = response.headers["etag"].to_str().unwrap().to_owned();
    assert!(response.headers["content-type"].to_str().unwrap().contains("APIGroupDiscoveryList"));
    let value = response.expect(200);
    let items = value["items"].as_array().unwrap();
    let found = items.iter().find(|g| g["metadata"]["name"] == "sample.rkube.test").unwrap();
    assert_eq!(found["versions"][0]["resources"][0]["resource"], "flunders");
    let again = [("accept", AGGREGATED), ("if-none-match", tag.as_str())];
    let response = admin.send(Method::GET, "/apis", &again, "").await;
    assert_eq!(response.status, StatusCode::NOT_MODIFIED);
    let index = admin.get("/openapi/v3").await.expect(200);
    assert!(index["paths"]["apis/sample.rkube.test/v1"].is_object());
    assert!(index["paths"]["api/v1"].is_object());
    let document = admin.get("/openapi/v3/apis/sample.rkube.test/v1").await.expect(200);
    assert_eq!(document["openapi"], "3.0.0");
    let both = admin.get("/openapi/v2").await;
    let tag = both.headers["etag"].clone();
    let both = both.expect(200);
    assert!(both["paths"]["/apis/sample.rkube.test/v1/flunders"].is_object());
    assert!(both["definitions"]["test.rkube.Flunder"].is_object());
    assert!(both["paths"]["/api/v1/pods"].is_object());
    // Deleting the APIService removes the group.
    admin.delete(&format!("{SERVICES}/{name}")).await.expect(200);
    assert_eq!(admin.get(path).await.status, StatusCode::NOT_FOUND);
    let groups = admin.get("/apis").await.text();
    assert!(!groups.contains("sample.rkube.test"));
    let own = admin.get("/openapi/v2").await;
    assert_ne!(own.headers["etag"], tag);
    assert!(own.expect(200)["definitions"]["test.rkube.Flunder"].is_null());
}
