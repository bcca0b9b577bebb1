//! CustomResourceDefinitions as clients see them: creation, serving, updates and deletion.

use crate::common::hooks::{HookServer, denied, patched};
use crate::common::{self, Client, Harness};
use crate::webhooks::{MUTATING, mutating, rule};
use http::Method;
use kube::api::{Api, ListParams, Patch, PatchParams, PostParams};
use kube::{CustomResourceExt, ResourceExt};
use kube_derive::CustomResource;
use rkube_api::GroupVersionKind;
use rkube_api::schema::{self, protobuf};
use rkube_apiserver::Identity;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const CRONTABS: &str = "/apis/stable.example.com/v1/namespaces/default/crontabs";
const MERGE: &str = "application/merge-patch+json";

fn version(name: &str, storage: bool, spec: Value) -> Value {
    json!({
        "name": name, "served": true, "storage": storage,
        "subresources": {"status": {}, "scale": {
            "specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas",
            "labelSelectorPath": ".status.selector"}},
        "selectableFields": [{"jsonPath": ".spec.color"}],
        "additionalPrinterColumns": [
            {"name": "Replicas", "type": "integer", "jsonPath": ".spec.replicas"},
            {"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"}],
        "schema": {"openAPIV3Schema": {"type": "object", "description": "A tab.", "properties": {
            "spec": {"type": "object", "properties": spec},
            "status": {"type": "object", "properties": {
                "replicas": {"type": "integer"}, "selector": {"type": "string"}}},
        }}},
    })
}

fn spec() -> Value {
    json!({
        "cron": {"type": "string", "pattern": "^x"},
        "color": {"type": "string", "default": "grey"},
        "replicas": {"type": "integer", "maximum": 10},
        "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
        "ports": {"type": "array", "x-kubernetes-list-type": "map",
            "x-kubernetes-list-map-keys": ["port"], "items": {"type": "object",
            "required": ["port"], "properties": {"port": {"type": "integer"}, "name": {"type": "string"}}}},
    })
}

fn definition(versions: Value) -> Value {
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "crontabs.stable.example.com"},
        "spec": {"group": "stable.example.com", "scope": "Namespaced",
            "names": {"plural": "crontabs", "kind": "CronTab", "shortNames": ["ct"]},
            "versions": versions},
    })
}

fn tab(version: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": format!("stable.example.com/{version}"), "kind": "CronTab",
        "metadata": {"name": name}, "spec": spec})
}

/// Waits until a definition is `Established`.
async fn established(client: &Client, name: &str) -> Value {
    let path = format!("{DEFINITIONS}?watch=1&fieldSelector=metadata.name={name}");
    let mut events = client.watch(&path, "application/json").await;
    loop {
        let object = events.next().await.expect("an event")["object"].take();
        let conditions = object["status"]["conditions"].as_array().cloned().unwrap_or_default();
        if conditions.iter().any(|c| c["type"] == "Established" && c["status"] == "True") {
            return object;
        }
    }
}

/// Waits until a definition is deleted.
async fn gone(client: &Client, name: &str) {
    let path = format!("{DEFINITIONS}?watch=1&fieldSelector=metadata.name={name}");
    let mut events = client.watch(&path, "application/json").await;
    if client.get(&format!("{DEFINITIONS}/{name}")).await.status == 404 {
        return;
    }
    while events.next().await.expect("an event")["type"] != "DELETED" {}
}

async fn with_tabs(versions: Value) -> (Harness, Client) {
    tabs_on(Harness::start().await, versions).await
}

async fn tabs_on(h: Harness, versions: Value) -> (Harness, Client) {
    let admin = h.admin();
    admin.post(DEFINITIONS, &definition(versions)).await.expect(201);
    established(&admin, "crontabs.stable.example.com").await;
    (h, admin)
}

fn names(list: &Value) -> Vec<String> {
    let items = list["items"].as_array().into_iter().flatten();
    items.map(|i| i["metadata"]["name"].as_str().unwrap_or("").to_owned()).collect()
}

#[tokio::test]
async fn a_definition_is_served_until_it_is_deleted() {
    let (_h, admin) = with_tabs(json!([version("v1", true, spec())])).await;
    let found = admin.get(&format!("{DEFINITIONS}/crontabs.stable.example.com")).await.expect(200);
    assert_eq!(found["spec"]["names"]["listKind"], "CronTabList");
    assert_eq!(found["spec"]["conversion"]["strategy"], "None");
    assert_eq!(found["status"]["acceptedNames"]["shortNames"], json!(["ct"]));
    assert_eq!(found["status"]["storedVersions"], json!(["v1"]));
    let resources = admin.get("/apis/stable.example.com/v1").await.expect(200);
    let listed: Vec<&str> = resources["resources"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|r| r["name"].as_str())
        .collect();
    assert_eq!(listed, ["crontabs", "crontabs/status", "crontabs/scale"]);
    let v3 = admin.get("/openapi/v3/apis/stable.example.com/v1").await.expect(200);
    let published = &v3["components"]["schemas"]["com.example.stable.v1.CronTab"];
    assert_eq!(published["properties"]["spec"]["properties"]["cron"]["pattern"], "^x");
    let v2 = admin.get("/openapi/v2").await.expect(200);
    assert!(v2["definitions"]["com.example.stable.v1.CronTab"].is_object());
    let mut held = tab("v1", "held", json!({}));
    held["metadata"]["finalizers"] = json!(["a.b/c"]);
    admin.post(CRONTABS, &held).await.expect(201);
    admin.post(CRONTABS, &tab("v1", "free", json!({}))).await.expect(201);
    let path = format!("{DEFINITIONS}/crontabs.stable.example.com");
    let deleted = admin.delete(&path).await.expect(200);
    assert_eq!(
        deleted["metadata"]["finalizers"],
        json!(["customresourcecleanup.apiextensions.k8s.io"])
    );
    let rejected = admin.post(CRONTABS, &tab("v1", "late", json!({}))).await;
    assert_eq!(
        rejected.rejected(405, "MethodNotAllowed"),
        "create not allowed while custom resource definition is terminating"
    );
    let mut events = admin.watch(&format!("{CRONTABS}?watch=1"), "application/json").await;
    let mut free = false;
    let mut marked = false;
    while !(free && marked) {
        let list = admin.get(CRONTABS).await.expect(200);
        free = names(&list) == ["held"];
        marked = list["items"][0]["metadata"]["deletionTimestamp"].is_string();
        if !(free && marked) {
            events.next().await.expect("an event");
        }
    }
    let release = json!({"metadata": {"finalizers": null}});
    admin.patch(&format!("{CRONTABS}/held"), MERGE, &release).await.expect(200);
    gone(&admin, "crontabs.stable.example.com").await;
    admin.get(CRONTABS).await.rejected(404, "NotFound");
    // A recreated definition has none of the old objects.
    let again = definition(json!([version("v1", true, spec())]));
    admin.post(DEFINITIONS, &again).await.expect(201);
    established(&admin, "crontabs.stable.example.com").await;
    assert!(names(&admin.get(CRONTABS).await.expect(200)).is_empty());
}

#[tokio::test]
async fn invalid_definitions_get_upstream_messages() {
    let h = Harness::start().await;
    let admin = h.admin();
    let good = definition(json!([version("v1", true, spec())]));
    for (pointer, value, want) in [
        (
            "/metadata/name",
            json!("a.b"),
            "metadata.name: Invalid value: \"a.b\": must be spec.names.plural+\".\"+spec.group",
        ),
        (
            "/spec/scope",
            json!("Wide"),
            "spec.scope: Unsupported value: \"Wide\": supported values: \"Cluster\", \"Namespaced\"",
        ),
        (
            "/spec/versions/0/storage",
            json!(false),
            "must have exactly one version marked as storage version",
        ),
        (
            "/spec/versions/0/name",
            json!("V1"),
            "spec.versions[0].name: Invalid value: \"V1\": a DNS-1035 label must consist of",
        ),
        (
            "/spec/versions/0/schema",
            json!(null),
            "spec.versions[0].schema.openAPIV3Schema: Required value: schemas are required",
        ),
        (
            "/spec/preserveUnknownFields",
            json!(true),
            "spec.preserveUnknownFields: Invalid value: true: cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead",
        ),
        (
            "/spec/versions/0/schema/openAPIV3Schema/properties/x",
            json!({}),
            "spec.versions[0].schema.openAPIV3Schema.properties[x].type: Required value: must not be empty for specified object fields",
        ),
        (
            "/spec/versions/0/schema/openAPIV3Schema/properties/x",
            json!({"type": "array"}),
            "properties[x].items: Required value: must be specified",
        ),
        (
            "/spec/versions/0/schema/openAPIV3Schema/properties/x",
            json!({"type": "string", "default": 5}),
            "properties[x].default: Invalid value: \"integer\"",
        ),
        (
            "/spec/versions/0/schema/openAPIV3Schema/properties/x",
            json!({"type": "string", "$ref": "a"}),
            "properties[x].$ref: Forbidden: $ref is not supported",
        ),
        (
            "/spec/versions/0/schema/openAPIV3Schema/properties/x",
            json!({"type": "string", "anyOf": [{"type": "string"}]}),
            "properties[x].anyOf[0].type: Forbidden: must be empty to be structural",
        ),
        (
            "/spec/versions/0/selectableFields/0/jsonPath",
            json!(".spec.nope"),
            "spec.versions[0].selectableFields[0].jsonPath: Invalid value",
        ),
        (
            "/spec/versions/0/deprecationWarning",
            json!("old"),
            "can only be set for deprecated versions",
        ),
        (
            "/spec/conversion",
            json!({"strategy": "Webhook"}),
            "required when strategy is set to Webhook",
        ),
    ] {
        let mut bad = good.clone();
        let (parent, key) = pointer.rsplit_once('/').unwrap();
        bad.pointer_mut(parent).unwrap()[key] = value;
        let message = admin.post(DEFINITIONS, &bad).await.rejected(422, "Invalid");
        assert!(message.contains(want), "{pointer}: {message}");
    }
}

#[tokio::test]
async fn custom_resources_are_pruned_defaulted_and_validated() {
    let (_h, admin) = with_tabs(json!([version("v1", true, spec())])).await;
    let sent = tab("v1", "a", json!({"cron": "x", "foo": 1, "free": {"any": {"thing": 1}}}));
    let response = admin.post(CRONTABS, &sent).await;
    let warned = response.headers.get_all("warning").iter().map(|w| w.to_str().unwrap().to_owned());
    assert_eq!(warned.collect::<Vec<_>>(), ["299 - \"unknown field \\\"spec.foo\\\"\""]);
    let created = response.expect(201);
    assert_eq!(
        created["spec"],
        json!({"cron": "x", "color": "grey", "free": {"any": {"thing": 1}}})
    );
    assert_eq!(created["metadata"]["generation"], 1);
    let strict = admin.post(&format!("{CRONTABS}?fieldValidation=Strict"), &sent).await;
    assert_eq!(
        strict.rejected(400, "BadRequest"),
        "CronTab in version \"v1\" cannot be handled as a CronTab: strict decoding error: unknown field \"spec.foo\""
    );
    let bad = tab(
        "v1",
        "b",
        json!({"cron": "y", "replicas": 11, "color": 5, "ports": [{"port": 1}, {"port": 1}]}),
    );
    let message = admin.post(CRONTABS, &bad).await.rejected(422, "Invalid");
    for want in [
        "spec.cron: Invalid value: \"y\": spec.cron in body should match '^x'",
        "spec.replicas: Invalid value: 11: spec.replicas in body should be less than or equal to 10",
        "spec.color: Invalid value: \"integer\": spec.color in body must be of type string: \"integer\"",
        "spec.ports[1]: Duplicate value: {\"port\":1}",
    ] {
        assert!(message.contains(want), "{message}");
    }
    let path = format!("{CRONTABS}/a");
    let strategic = "application/strategic-merge-patch+json";
    admin.patch(&path, strategic, &json!({})).await.rejected(415, "UnsupportedMediaType");
    let protobuf = "application/vnd.kubernetes.protobuf";
    admin
        .send(Method::GET, &path, &[("accept", protobuf)], "")
        .await
        .rejected(406, "NotAcceptable");
    let json = admin
        .send(Method::GET, &path, &[("accept", &format!("{protobuf},application/json"))], "")
        .await;
    assert_eq!(json.expect(200)["kind"], "CronTab");
    let sent = admin.send(Method::POST, CRONTABS, &[("content-type", protobuf)], "k8s\0").await;
    sent.rejected(415, "UnsupportedMediaType");
    let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
    let table = admin.send(Method::GET, CRONTABS, &[("accept", table)], "").await.expect(200);
    let headings: Vec<&Value> =
        table["columnDefinitions"].as_array().unwrap().iter().map(|c| &c["name"]).collect();
    assert_eq!(headings, ["Name", "Replicas", "Age"]);
    assert_eq!(table["rows"][0]["cells"][1], Value::Null);
    // After a schema change, the stored object is served with the new default and without the removed field.
    let mut new = spec();
    new["extra"] = json!({"type": "integer", "default": 7});
    new.as_object_mut().unwrap().remove("free");
    let change = json!({"spec": {"versions": [version("v1", true, new)]}});
    let definition = format!("{DEFINITIONS}/crontabs.stable.example.com");
    admin.patch(&definition, MERGE, &change).await.expect(200);
    let seen = admin.get(&path).await.expect(200);
    assert_eq!(seen["spec"], json!({"cron": "x", "color": "grey", "extra": 7}));
    assert_eq!(admin.get(CRONTABS).await.expect(200)["items"][0]["spec"], seen["spec"]);
}

#[tokio::test]
async fn status_and_scale_subresources_update_only_their_fields() {
    let (_h, admin) = with_tabs(json!([version("v1", true, spec())])).await;
    let mut sent = tab("v1", "a", json!({"replicas": 1}));
    sent["status"] = json!({"replicas": 9});
    let created = admin.post(CRONTABS, &sent).await.expect(201);
    assert!(created["status"].is_null());
    let path = format!("{CRONTABS}/a");
    let status = json!({"spec": {"replicas": 5}, "status": {"replicas": 3, "selector": "a=b"}});
    let changed = admin.patch(&format!("{path}/status"), MERGE, &status).await.expect(200);
    assert_eq!(
        (&changed["spec"]["replicas"], &changed["metadata"]["generation"]),
        (&json!(1), &json!(1))
    );
    assert_eq!(changed["status"]["replicas"], 3);
    let main = json!({"spec": {"replicas": 2}, "status": {"replicas": 8}});
    let changed = admin.patch(&path, MERGE, &main).await.expect(200);
    assert_eq!(
        (&changed["status"]["replicas"], &changed["metadata"]["generation"]),
        (&json!(3), &json!(2))
    );
    let scale = admin.get(&format!("{path}/scale")).await.expect(200);
    assert_eq!(scale["spec"]["replicas"], 2);
    assert_eq!(scale["status"], json!({"replicas": 3, "selector": "a=b"}));
    let four = json!({"spec": {"replicas": 4}});
    admin.patch(&format!("{path}/scale"), MERGE, &four).await.expect(200);
    assert_eq!(admin.get(&path).await.expect(200)["spec"]["replicas"], 4);
    let eleven = json!({"spec": {"replicas": 11}});
    admin.patch(&format!("{path}/scale"), MERGE, &eleven).await.rejected(422, "Invalid");
}

#[tokio::test]
async fn all_versions_serve_the_same_object() {
    let mut old = version("v1beta1", false, spec());
    old["deprecated"] = true.into();
    let (_h, admin) = with_tabs(json!([version("v1", true, spec()), old])).await;
    let beta = "/apis/stable.example.com/v1beta1/namespaces/default/crontabs";
    let mut events = admin
        .watch(&format!("{beta}?watch=1&fieldSelector=spec.color%3Dred"), "application/json")
        .await;
    admin.post(CRONTABS, &tab("v1", "a", json!({"color": "red"}))).await.expect(201);
    let event = events.next().await.unwrap();
    assert_eq!(
        (&event["type"], &event["object"]["apiVersion"]),
        (&json!("ADDED"), &json!("stable.example.com/v1beta1"))
    );
    let response = admin.post(beta, &tab("v1beta1", "b", json!({"color": "blue"}))).await;
    let warning = response.headers["warning"].to_str().unwrap().to_owned();
    assert_eq!(warning, "299 - \"stable.example.com/v1beta1 CronTab is deprecated\"");
    assert_eq!(response.expect(201)["apiVersion"], "stable.example.com/v1beta1");
    let list = admin.get(CRONTABS).await.expect(200);
    assert_eq!(list["items"][1]["apiVersion"], "stable.example.com/v1");
    let red = admin.get(&format!("{CRONTABS}?fieldSelector=spec.color%3Dred")).await.expect(200);
    assert_eq!(names(&red), ["a"]);
    admin
        .get(&format!("{CRONTABS}?fieldSelector=spec.cron%3Dred"))
        .await
        .rejected(400, "BadRequest");
    admin
        .patch(&format!("{CRONTABS}/a"), MERGE, &json!({"spec": {"color": "blue"}}))
        .await
        .expect(200);
    assert_eq!(events.next().await.unwrap()["type"], "DELETED");
    let groups = admin.get("/apis/stable.example.com").await.expect(200);
    assert_eq!(groups["preferredVersion"]["version"], "v1");
    // The storage version changes. The old one stays in `storedVersions` and cannot be removed.
    let definition = format!("{DEFINITIONS}/crontabs.stable.example.com");
    let swap = json!({"spec": {"versions": [version("v1", false, spec()), version("v1beta1", true, spec())]}});
    let moved = admin.patch(&definition, MERGE, &swap).await.expect(200);
    assert_eq!(moved["status"]["storedVersions"], json!(["v1", "v1beta1"]));
    assert_eq!(
        admin.get(&format!("{CRONTABS}/a")).await.expect(200)["apiVersion"],
        "stable.example.com/v1"
    );
    let one = json!({"spec": {"versions": [version("v1beta1", true, spec())]}});
    let message = admin.patch(&definition, MERGE, &one).await.rejected(422, "Invalid");
    assert!(
        message.contains(
            "status.storedVersions[0]: Invalid value: \"v1\": missing from spec.versions"
        ),
        "{message}"
    );
    // A version with `served: false` returns 404.
    let mut hidden = version("v1", false, spec());
    hidden["served"] = false.into();
    let swap = json!({"spec": {"versions": [hidden, version("v1beta1", true, spec())]}});
    admin.patch(&definition, MERGE, &swap).await.expect(200);
    admin.get(CRONTABS).await.rejected(404, "NotFound");
    admin.get(&format!("{beta}/a")).await.expect(200);
}

#[tokio::test]
async fn apply_tracks_ownership_of_list_map_entries() {
    let (_h, admin) = with_tabs(json!([version("v1", true, spec())])).await;
    let apply = "application/apply-patch+yaml";
    let path = |manager: &str| format!("{CRONTABS}/a?fieldManager={manager}");
    let one = tab("v1", "a", json!({"ports": [{"port": 1, "name": "one"}]}));
    admin.patch(&path("first"), apply, &one).await.expect(201);
    let two = tab("v1", "a", json!({"ports": [{"port": 2, "name": "two"}]}));
    let both = admin.patch(&path("second"), apply, &two).await.expect(200);
    assert_eq!(
        both["spec"]["ports"],
        json!([{"port": 1, "name": "one"}, {"port": 2, "name": "two"}])
    );
    let clash = tab("v1", "a", json!({"ports": [{"port": 1, "name": "uno"}]}));
    let message = admin.patch(&path("third"), apply, &clash).await.rejected(409, "Conflict");
    assert!(message.contains(".spec.ports[port=1].name"), "{message}");
    let left = admin.patch(&path("first"), apply, &tab("v1", "a", json!({}))).await.expect(200);
    assert_eq!(left["spec"]["ports"], json!([{"port": 2, "name": "two"}]));
}

#[tokio::test]
async fn conflicting_names_are_not_accepted() {
    let (_h, admin) = with_tabs(json!([version("v1", true, spec())])).await;
    let mut other = definition(json!([version("v1", true, spec())]));
    other["metadata"]["name"] = "tabs.stable.example.com".into();
    other["spec"]["names"] = json!({"plural": "tabs", "kind": "CronTab", "shortNames": ["ct"]});
    let path = format!("{DEFINITIONS}?watch=1&fieldSelector=metadata.name=tabs.stable.example.com");
    let mut events = admin.watch(&path, "application/json").await;
    admin.post(DEFINITIONS, &other).await.expect(201);
    let conditions = loop {
        let object = events.next().await.unwrap()["object"].take();
        let found = object["status"]["conditions"].clone();
        if found.as_array().is_some_and(|c| !c.is_empty()) {
            break found;
        }
    };
    assert_eq!(conditions[0]["type"], "NamesAccepted");
    assert_eq!(conditions[0]["reason"], "ListKindConflict");
    assert_eq!(conditions[0]["message"], "\"CronTabList\" is already in use");
    assert_eq!(
        (&conditions[1]["type"], &conditions[1]["status"]),
        (&json!("Established"), &json!("False"))
    );
    admin.get("/apis/stable.example.com/v1/tabs").await.rejected(404, "NotFound");
    // Once the first definition is deleted, the second gets the names.
    admin.delete(&format!("{DEFINITIONS}/crontabs.stable.example.com")).await.expect(200);
    established(&admin, "tabs.stable.example.com").await;
    admin.get("/apis/stable.example.com/v1/tabs").await.expect(200);
}

#[tokio::test]
async fn validation_ratchets_and_evaluates_cel_rules() {
    let (_h, admin) = with_tabs(json!([version("v1", true, spec())])).await;
    admin.post(CRONTABS, &tab("v1", "a", json!({"cron": "x", "replicas": 9}))).await.expect(201);
    let mut new = spec();
    new["replicas"]["maximum"] = 5.into();
    let mut changed = version("v1", true, new);
    changed["schema"]["openAPIV3Schema"]["properties"]["spec"]["x-kubernetes-validations"] =
        json!([{"rule": "!has(self.cron) || self.cron != 'xx'", "message": "no double x"}]);
    let change = json!({"spec": {"versions": [changed]}});
    let definition = format!("{DEFINITIONS}/crontabs.stable.example.com");
    admin.patch(&definition, MERGE, &change).await.expect(200);
    let path = format!("{CRONTABS}/a");
    let color = json!({"spec": {"color": "red"}});
    admin.patch(&path, MERGE, &color).await.expect(200);
    let eight = json!({"spec": {"replicas": 8}});
    admin.patch(&path, MERGE, &eight).await.rejected(422, "Invalid");
    let double = json!({"spec": {"cron": "xx"}});
    let message = admin.patch(&path, MERGE, &double).await.rejected(422, "Invalid");
    assert!(message.contains("spec: Invalid value"), "{message}");
    assert!(message.contains("no double x"), "{message}");
    let broken = json!({"spec": {"versions": [{"name": "v1", "served": true, "storage": true,
        "schema": {"openAPIV3Schema": {"type": "object",
            "x-kubernetes-validations": [{"rule": "self.nope == 1"}]}}}]}});
    admin.patch(&definition, MERGE, &broken).await.rejected(422, "Invalid");
}

#[derive(CustomResource, Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[kube(group = "derived.example.com", version = "v1", kind = "Garden", namespaced)]
#[kube(
    status = "GardenStatus",
    shortname = "gd",
    printcolumn = r#"{"name":"Plants","type":"integer","jsonPath":".spec.plants"}"#
)]
struct GardenSpec {
    plants: i32,
    owner: Option<String>,
    #[serde(default)]
    beds: Vec<Bed>,
}

#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
enum Bed {
    Flowers { sort: String },
    Herbs { pots: u8 },
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
struct GardenStatus {
    watered: bool,
}

#[tokio::test]
async fn a_kube_derive_definition_works_with_the_kube_client() {
    let h = Harness::start().await;
    let admin = h.admin();
    let client = kube::Client::new(h.server.local(Identity::component("test")), "default");
    let definitions: Api<
        k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition,
    > = Api::all(client.clone());
    let apply = PatchParams::apply("test");
    definitions
        .patch("gardens.derived.example.com", &apply, &Patch::Apply(Garden::crd()))
        .await
        .unwrap();
    established(&admin, "gardens.derived.example.com").await;
    let gardens: Api<Garden> = Api::default_namespaced(client);
    let spec = GardenSpec { plants: 3, owner: None, beds: vec![Bed::Herbs { pots: 2 }] };
    gardens.create(&PostParams::default(), &Garden::new("kew", spec)).await.unwrap();
    let status = json!({"status": {"watered": true}});
    gardens.patch_status("kew", &PatchParams::default(), &Patch::Merge(&status)).await.unwrap();
    let kew = gardens.get("kew").await.unwrap();
    assert!(kew.status.is_some_and(|s| s.watered));
    let wrong = json!({"spec": {"plants": "many"}});
    let rejected = gardens.patch("kew", &PatchParams::default(), &Patch::Merge(&wrong)).await;
    assert!(rejected.unwrap_err().to_string().contains("must be of type integer"));
    let found = gardens.list(&ListParams::default()).await.unwrap();
    assert_eq!(found.items.iter().map(ResourceExt::name_any).collect::<Vec<_>>(), ["kew"]);
}

const SERVICE: &str = "/apis/apiregistration.k8s.io/v1/apiservices/v1.stable.example.com";

async fn watch_from_now(client: &Client) -> common::Events {
    let list = client.get(CRONTABS).await.expect(200);
    let revision = list["metadata"]["resourceVersion"].as_str().unwrap_or("");
    client
        .watch(&format!("{CRONTABS}?watch=1&resourceVersion={revision}"), "application/json")
        .await
}

#[tokio::test]
async fn a_watch_ends_when_its_definition_changes() {
    let (_h, admin) = with_tabs(json!([version("v1", true, spec())])).await;
    let path = format!("{DEFINITIONS}/crontabs.stable.example.com");
    let mut events = watch_from_now(&admin).await;
    admin.post(CRONTABS, &tab("v1", "a", json!({"color": "red"}))).await.expect(201);
    assert_eq!(events.next().await.expect("an event")["type"], "ADDED");
    // A metadata change to the definition does not end the watch.
    let labels = json!({"metadata": {"labels": {"told": "yes"}}});
    admin.patch(&path, MERGE, &labels).await.expect(200);
    admin.post(CRONTABS, &tab("v1", "b", json!({}))).await.expect(201);
    assert_eq!(events.next().await.expect("an event")["object"]["metadata"]["name"], "b");

    let mut changed = spec();
    changed["size"] = json!({"type": "string", "default": "big"});
    let patch = json!({"spec": {"versions": [version("v1", true, changed)]}});
    admin.patch(&path, MERGE, &patch).await.expect(200);
    assert!(events.next().await.is_none(), "the watch is still open");
    let mut events = admin.watch(&format!("{CRONTABS}?watch=1"), "application/json").await;
    for name in ["a", "b"] {
        let object = events.next().await.expect("an event")["object"].take();
        assert_eq!(
            (&object["metadata"]["name"], &object["spec"]["size"]),
            (&json!(name), &json!("big"))
        );
    }
}

#[tokio::test]
async fn a_watch_sees_all_deletions_when_its_definition_is_deleted() {
    let (_h, admin) = with_tabs(json!([version("v1", true, spec())])).await;
    for name in ["a", "b"] {
        admin.post(CRONTABS, &tab("v1", name, json!({}))).await.expect(201);
    }
    let mut events = watch_from_now(&admin).await;
    let path = format!("{DEFINITIONS}/crontabs.stable.example.com");
    admin.delete(&path).await.expect(200);
    let mut deleted = Vec::new();
    while let Some(event) = events.next().await {
        assert_eq!(event["type"], "DELETED");
        deleted.push(event["object"]["metadata"]["name"].as_str().unwrap_or("").to_owned());
    }
    deleted.sort();
    assert_eq!(deleted, ["a", "b"]);
}

#[tokio::test]
async fn versions_that_are_defined_have_api_services() {
    let (_h, admin) = with_tabs(json!([version("v1", true, spec())])).await;
    let watch = "/apis/apiregistration.k8s.io/v1/apiservices?watch=1\
                 &fieldSelector=metadata.name=v1.stable.example.com";
    let mut events = admin.watch(watch, "application/json").await;
    let created = events.next().await.expect("an event")["object"].take();
    assert_eq!(
        created["spec"],
        json!({"group": "stable.example.com", "version": "v1", "groupPriorityMinimum": 1000,
            "versionPriority": 100})
    );
    let label = &created["metadata"]["labels"]["kube-aggregator.kubernetes.io/automanaged"];
    assert_eq!(label, "true");
    assert_eq!(created["status"]["conditions"][0]["reason"], "Local");
    // The APIService is restored after an update or a deletion.
    let patch = json!({"spec": {"versionPriority": 7}});
    admin.patch(SERVICE, MERGE, &patch).await.expect(200);
    for priority in [7, 100] {
        let event = events.next().await.expect("an event");
        assert_eq!(event["object"]["spec"]["versionPriority"], priority);
    }
    admin.delete(SERVICE).await.expect(200);
    assert_eq!(events.next().await.expect("an event")["type"], "DELETED");
    assert_eq!(events.next().await.expect("an event")["type"], "ADDED");
    admin.delete(&format!("{DEFINITIONS}/crontabs.stable.example.com")).await.expect(200);
    assert_eq!(events.next().await.expect("an event")["type"], "DELETED");
}

#[tokio::test]
async fn quotas_count_custom_resources() {
    let h = Harness::with_controllers(&["resourcequota"]).await;
    let (_h, admin) = tabs_on(h, json!([version("v1", true, spec())])).await;
    let name = "count/crontabs.stable.example.com";
    let quotas = "/api/v1/namespaces/default/resourcequotas";
    let quota = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "q"},
        "spec": {"hard": {name: "1"}}});
    admin.post(quotas, &quota).await.expect(201);
    let used = async |wanted: &str| {
        let mut events = admin.watch(&format!("{quotas}?watch=1"), "application/json").await;
        while events.next().await.expect("an event")["object"]["status"]["used"][name] != wanted {}
    };
    used("0").await;
    admin.post(CRONTABS, &tab("v1", "a", json!({}))).await.expect(201);
    let rejected = admin.post(CRONTABS, &tab("v1", "b", json!({}))).await;
    assert_eq!(
        rejected.rejected(403, "Forbidden"),
        format!(
            "crontabs.stable.example.com \"b\" is forbidden: exceeded quota: q, requested: \
             {name}=1, used: {name}=1, limited: {name}=1"
        )
    );
    admin.delete(&format!("{CRONTABS}/a")).await.expect(200);
    used("0").await;
    admin.post(CRONTABS, &tab("v1", "b", json!({}))).await.expect(201);
}

#[tokio::test]
async fn definitions_round_trip_as_protobuf() {
    let h = Harness::start().await;
    let admin = h.admin();
    let types = schema::builtin();
    let id = types.id("apiextensions.v1.CustomResourceDefinition").unwrap();
    let gvk = GroupVersionKind::new("apiextensions.k8s.io/v1", "CustomResourceDefinition");
    let mut tabs = spec();
    tabs["anything"] = json!({"type": "object", "additionalProperties": {"type": "integer",
        "maximum": 7.0, "enum": [1, 2]}});
    let sent = protobuf::encode(types, &gvk, id, &definition(json!([version("v1", true, tabs)])));
    let content = [("content-type", protobuf::MEDIA_TYPE)];
    admin.send(Method::POST, DEFINITIONS, &content, sent.unwrap()).await.expect(201);
    established(&admin, "crontabs.stable.example.com").await;
    let path = format!("{DEFINITIONS}/crontabs.stable.example.com");
    let plain = admin.get(&path).await.expect(200);
    let properties = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties";
    let kept = plain.pointer(properties).unwrap();
    assert_eq!(kept["anything"]["additionalProperties"]["maximum"].to_string(), "7");
    assert_eq!(kept["ports"]["items"]["properties"]["port"], json!({"type": "integer"}));
    assert_eq!(kept["color"]["default"], "grey");
    assert_eq!(plain["spec"]["versions"][0]["subresources"]["status"], json!({}));
    let accept = [("accept", protobuf::MEDIA_TYPE)];
    let response = admin.send(Method::GET, &path, &accept, "").await;
    let read = protobuf::decode(types, id, &response.bytes).unwrap().value;
    assert_eq!(read["spec"], plain["spec"]);
    admin
        .post(CRONTABS, &tab("v1", "a", json!({"anything": {"x": 8}})))
        .await
        .rejected(422, "Invalid");
}

#[tokio::test(flavor = "multi_thread")]
async fn webhooks_see_definitions_and_their_patches_are_pruned() {
    let (_h, admin) = with_tabs(json!([version("v1", true, spec())])).await;
    let server = HookServer::start(|review| {
        if review["request"]["kind"]["kind"] == "CronTab" {
            patched(
                &review,
                &json!([
                    {"op": "add", "path": "/spec/cron", "value": "x"},
                    {"op": "add", "path": "/spec/unknown", "value": 1},
                ]),
            )
        } else {
            denied(&review, json!({"message": "no more definitions", "code": 403}))
        }
    })
    .await;
    let rules = [rule(&["CREATE"], "crontabs"), rule(&["UPDATE"], "customresourcedefinitions")];
    admin.post(MUTATING, &mutating("tabs", &server, json!({"rules": rules}))).await.expect(201);
    let created = admin.post(CRONTABS, &tab("v1", "a", json!({}))).await.expect(201);
    assert_eq!(created["spec"], json!({"cron": "x", "color": "grey"}));
    let path = format!("{DEFINITIONS}/crontabs.stable.example.com");
    let labeled = admin.patch(&path, MERGE, &json!({"metadata": {"labels": {"a": "b"}}})).await;
    assert!(labeled.text().contains("no more definitions"), "{}", labeled.text());
}
