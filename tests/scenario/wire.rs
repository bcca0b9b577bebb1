//! Upstream compatibility of raw HTTP requests: content negotiation, options, patches, pagination and watches.

use crate::curl::{Response, request};
use crate::server::Server;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

pub const TESTS: &[(&str, fn())] = &[
    ("invalid_requests", invalid_requests),
    ("content_negotiation", content_negotiation),
    ("discovery", discovery),
    ("validation", validation),
    ("field_managers", field_managers),
    ("pagination", pagination),
    ("watches", watches),
    ("creation_and_deletion", creation_and_deletion),
];

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
const SERVICES: &str = "/api/v1/namespaces/default/services";
const JSON: &str = "content-type: application/json";
const MERGE: &str = "content-type: application/merge-patch+json";
const STRATEGIC: &str = "content-type: application/strategic-merge-patch+json";
const PATCH: &str = "content-type: application/json-patch+json";
const APPLY: &str = "content-type: application/apply-patch+yaml";

fn get(server: &Server, path: &str, accept: &str) -> Response {
    request(server, "GET", path, &[&format!("accept: {accept}")], b"")
}

#[track_caller]
fn create(server: &Server, name: &str, labels: Value) -> Value {
    let map = json!({"metadata": {"name": name, "labels": labels}, "data": {"a": "1"}});
    let response = request(server, "POST", MAPS, &[JSON], map.to_string().as_bytes());
    assert_eq!(response.code, 201, "{}", response.body);
    response.json()
}

/// Method, path, content type, body, code, reason, and the message (or how it begins, with `*`).
type RejectedRequest<'a> = (&'a str, &'a str, &'a str, &'a str, u16, &'a str, &'a str);

fn invalid_requests() {
    let server = Server::start();
    create(&server, "m", json!({}));
    let m = &format!("{MAPS}/m");
    let at = |query: &str| format!("{MAPS}?{query}");
    let by = |query: &str| format!("{m}?fieldManager=x&{query}");
    let long = at(&format!("fieldManager={}", "x".repeat(129)));
    let cases: &[RejectedRequest<'_>] = &[
        (
            "PATCH",
            m,
            "content-type: application/apply-patch+cbor",
            "x",
            415,
            "UnsupportedMediaType",
            "the body of the request was in an unknown format - accepted media types include: application/json-patch+json, application/merge-patch+json, application/strategic-merge-patch+json, application/apply-patch+yaml",
        ),
        ("POST", MAPS, "content-type: application/cbor", "x", 415, "UnsupportedMediaType", "*"),
        (
            "PATCH",
            m,
            PATCH,
            r#"[{"op":"jump","path":"/a"}]"#,
            422,
            "Invalid",
            "the server rejected our request due to an error in our request",
        ),
        (
            "PATCH",
            m,
            PATCH,
            "{}",
            400,
            "BadRequest",
            "error decoding patch: json: cannot unmarshal object into Go value of type []handlers.jsonPatchOp",
        ),
        (
            "PATCH",
            m,
            MERGE,
            "[]",
            400,
            "BadRequest",
            "error decoding patch: json: cannot unmarshal array into Go value of type map[string]interface {}",
        ),
        ("PATCH", m, MERGE, "null", 400, "BadRequest", "Invalid JSON Patch"),
        (
            "PATCH",
            m,
            STRATEGIC,
            r#"{"data":"x"}"#,
            422,
            "Invalid",
            r#" "" is invalid: patch: Invalid value: "map[data:x]": cannot restore map from string"#,
        ),
        ("PATCH", m, STRATEGIC, "{", 400, "BadRequest", "unexpected end of JSON input"),
        (
            "PATCH",
            m,
            STRATEGIC,
            r#"{"metadata":{"ownerReferences":[{"name":"x"}]}}"#,
            422,
            "Invalid",
            "*ConfigMap \"m\" is invalid: [metadata.ownerReferences[0].apiVersion",
        ),
        (
            "PATCH",
            &format!("{m}?fieldValidation=Strict"),
            STRATEGIC,
            r#"{"date":1}"#,
            422,
            "Invalid",
            r#" "" is invalid: patch: Invalid value: "map[date:1]": strict decoding error: unknown field "date""#,
        ),
        ("PATCH", &format!("{m}?force=true"), MERGE, "{}", 422, "Invalid", "*"),
        (
            "PATCH",
            m,
            MERGE,
            r#"{"metadata":{"name":"n"}}"#,
            400,
            "BadRequest",
            "the name of the object (n) does not match the name on the URL (m)",
        ),
        (
            "PATCH",
            &by(""),
            APPLY,
            "kind: ConfigMap\napiVersion: v2",
            400,
            "BadRequest",
            "Incorrect version specified in apply patch. Specified patch version: v2, expected: v1",
        ),
        (
            "PATCH",
            &by(""),
            APPLY,
            "kind: Pod\napiVersion: v1\nmetadata: {name: m}",
            500,
            "",
            "failed to create typed patch object (/m; v1, Kind=Pod): no corresponding type for v1, Kind=Pod",
        ),
        (
            "PATCH",
            &by(""),
            APPLY,
            "kind: ConfigMap\napiVersion: v1\nmetadata: {name: m}\nnope: 1",
            500,
            "",
            "failed to create typed patch object (/m; v1, Kind=ConfigMap): .nope: field not declared in schema",
        ),
        (
            "PATCH",
            &by(""),
            APPLY,
            "kind: ConfigMap\napiVersion: v1\nmetadata: {name: m}\ndata: []",
            500,
            "",
            "failed to create typed patch object (/m; v1, Kind=ConfigMap): .data: expected map, got &{[]}",
        ),
        (
            "PATCH",
            &by("fieldValidation=Strict"),
            APPLY,
            "kind: ConfigMap\napiVersion: v1\nmetadata: {name: m}\ndata: {a: b, a: c}",
            400,
            "BadRequest",
            "error strict decoding YAML: error converting YAML to JSON: yaml: unmarshal errors:\n  line 4: key \"a\" already set in map",
        ),
        (
            "PATCH",
            &format!("{MAPS}/none?fieldManager=x"),
            APPLY,
            "kind: ConfigMap\napiVersion: v1\nmetadata: {name: none, uid: u}",
            409,
            "Conflict",
            "*Operation cannot be fulfilled on configmaps \"none\": uid mismatch: ",
        ),
        (
            "PUT",
            m,
            JSON,
            r#"{"metadata":{}}"#,
            400,
            "BadRequest",
            "the name of the object (m based on URL) was undeterminable: name must be provided",
        ),
        (
            "PUT",
            m,
            JSON,
            r#"{"metadata":{"name":"m","uid":"u"}}"#,
            409,
            "Conflict",
            "*Operation cannot be fulfilled on configmaps \"m\": StorageError: invalid object, Code: 4, Key: /registry/configmaps/default/m, ResourceVersion: 0, AdditionalErrorMsg: Precondition failed: UID in precondition: u, UID in object meta: ",
        ),
        (
            "POST",
            &long,
            JSON,
            "{}",
            422,
            "Invalid",
            r#"CreateOptions.meta.k8s.io "" is invalid: fieldManager: Too long: may not be more than 128 bytes"#,
        ),
        (
            "DELETE",
            m,
            JSON,
            r#"{"propagationPolicy":"Orphan","orphanDependents":true}"#,
            422,
            "Invalid",
            "*DeleteOptions.meta.k8s.io \"\" is invalid: propagationPolicy: Invalid value: \"Orphan\": orphanDependents and deletionPropagation cannot be both set",
        ),
        ("DELETE", m, JSON, r#"{"kind":"Pod","apiVersion":"v1"}"#, 400, "BadRequest", "*"),
        (
            "GET",
            &at(
                "resourceVersion=5&continue=eyJ2IjoibWV0YS5rOHMuaW8vdjEiLCJydiI6MSwic3RhcnQiOiJkZWZhdWx0L2EifQ",
            ),
            JSON,
            "",
            400,
            "BadRequest",
            "specifying resource version is not allowed when using continue",
        ),
        (
            "GET",
            &at("resourceVersionMatch=Old"),
            JSON,
            "",
            422,
            "Invalid",
            "ListOptions.meta.k8s.io \"\" is invalid: [resourceVersionMatch: Forbidden: resourceVersionMatch is forbidden unless resourceVersion is provided, resourceVersionMatch: Unsupported value: \"Old\": supported values: \"Exact\", \"NotOlderThan\", \"\"]",
        ),
        (
            "GET",
            &at("watch=1&sendInitialEvents=true&resourceVersionMatch=Exact"),
            JSON,
            "",
            422,
            "Invalid",
            "*ListOptions.meta.k8s.io \"\" is invalid: [resourceVersionMatch: Forbidden: sendInitialEvents requires setting resourceVersionMatch to NotOlderThan",
        ),
        (
            "PUT",
            LEASES,
            JSON,
            "{}",
            405,
            "MethodNotAllowed",
            "the server does not allow this method on the requested resource",
        ),
    ];
    for (method, path, kind, body, code, reason, message) in cases {
        let response = request(&server, method, path, &[kind], body.as_bytes());
        let status = response.json();
        let actual = status["message"].as_str().unwrap_or("");
        let fits = message.strip_prefix('*').map_or(actual == *message, |m| actual.starts_with(m));
        assert!(fits, "{method} {path} {body}: {actual}\ninstead of {message}");
        assert_eq!(response.code, *code, "{method} {path} {body}: {}", response.body);
        assert_eq!(status["reason"].as_str().unwrap_or(""), *reason, "{}", response.body);
    }
}

fn content_negotiation() {
    let server = Server::start();
    create(&server, "m", json!({}));
    let shape =
        |what: &str, version: &str| format!("application/json;as={what};v={version};g=meta.k8s.io");
    let one = format!("{MAPS}/m");
    let accepted = [
        (MAPS, shape("Table", "v1"), "Table", "meta.k8s.io/v1"),
        (one.as_str(), shape("Table", "v1beta1"), "Table", "meta.k8s.io/v1beta1"),
        (
            MAPS,
            shape("PartialObjectMetadataList", "v1"),
            "PartialObjectMetadataList",
            "meta.k8s.io/v1",
        ),
        (
            one.as_str(),
            shape("PartialObjectMetadata", "v1beta1"),
            "PartialObjectMetadata",
            "meta.k8s.io/v1beta1",
        ),
        (MAPS, format!("{},application/json", shape("Chair", "v1")), "ConfigMapList", "v1"),
        (MAPS, "text/html;q=0.9,*/*;q=0.1".into(), "ConfigMapList", "v1"),
    ];
    for (path, accept, kind, version) in accepted {
        let response = get(&server, path, &accept);
        assert_eq!(response.code, 200, "{accept}: {}", response.body);
        let value = response.json();
        assert_eq!((&value["kind"], &value["apiVersion"]), (&json!(kind), &json!(version)));
    }
    let unacceptable = [
        (MAPS, shape("Table", "v2")),
        (MAPS, shape("Table", "v1").replace("json", "vnd.kubernetes.protobuf")),
        (MAPS, shape("PartialObjectMetadata", "v1")),
        (one.as_str(), shape("PartialObjectMetadataList", "v1")),
        ("/api/v1/configmaps?watch=1&timeoutSeconds=1", "application/yaml".into()),
        (MAPS, "text/html".into()),
        ("/apis", "text/html".into()),
        ("/openapi/v2", "text/html".into()),
    ];
    for (path, accept) in unacceptable {
        let response = get(&server, path, &accept);
        assert_eq!(response.code, 406, "{path} {accept}: {}", response.body);
    }
    // A resource that is not stored has no Table form, but is served as plain JSON.
    let review = br#"{"spec":{"nonResourceAttributes":{"verb":"get","path":"/"}}}"#;
    let reviews = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let table = format!("accept: {}", shape("Table", "v1"));
    assert_eq!(request(&server, "POST", reviews, &[JSON, &table], review).code, 406);
    let either = format!("{table},application/json");
    assert_eq!(request(&server, "POST", reviews, &[JSON, &either], review).code, 201);
    // `pretty=true` and browsers get indented JSON.
    let indented = get(&server, &format!("{one}?pretty=true"), "*/*");
    assert!(indented.body.starts_with("{\n  \""), "{}", indented.body);
    let browser = request(&server, "GET", &one, &["user-agent: Mozilla/5.0"], b"");
    assert_eq!(browser.body, indented.body);
}

fn discovery() {
    let server = Server::start();
    let aggregated = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
    let first = get(&server, "/apis", aggregated);
    assert!(first.head.contains(&format!("content-type: {}", aggregated.to_lowercase())));
    let tag = first.head.lines().find_map(|l| l.strip_prefix("etag: ")).expect("a tag");
    let known = format!("if-none-match: {}", tag.to_uppercase());
    let accept = format!("accept: {aggregated}");
    let again = request(&server, "GET", "/apis", &[&accept, &known], b"");
    assert_eq!((again.code, again.body.as_str()), (304, ""), "{}", again.head);
    let list = get(&server, "/api/v1", "application/json").json();
    let pods = list["resources"].as_array().unwrap().iter().find(|r| r["name"] == "pods").unwrap();
    assert_eq!(pods["storageVersionHash"], "xPOwRZ+Yhw8=");
    assert!(get(&server, "/api/v1", "application/yaml").body.starts_with("apiVersion: v1\n"));
    let protobuf = get(&server, "/apis/apps/v1", "application/vnd.kubernetes.protobuf");
    assert!(protobuf.body.starts_with("k8s\0"), "{}", protobuf.head);
    let root = get(&server, "/", "*/*").json();
    for path in ["/apis/apps/v1", "/healthz/ping", "/openapi/v3", "/version"] {
        assert!(root["paths"].as_array().unwrap().contains(&json!(path)), "{path} in {root}");
    }
    let ready = get(&server, "/readyz?verbose&exclude=nothing", "*/*").body;
    assert!(ready.contains("cannot be excluded: no matches for \"nothing\""), "{ready}");
}

fn validation() {
    let server = Server::start();
    let yaml = "content-type: application/yaml";
    let twice = b"metadata: {name: z}\ndata: {a: b, a: c}\nnope: 1\n";
    let strict = format!("{MAPS}?fieldValidation=Strict");
    let rejected = request(&server, "POST", &strict, &[yaml], twice).json();
    assert_eq!(
        rejected["message"],
        "ConfigMap in version \"v1\" cannot be handled as a ConfigMap: strict decoding error: yaml: unmarshal errors:\n  line 2: key \"a\" already set in map, unknown field \"nope\""
    );
    let taken = request(&server, "POST", MAPS, &[yaml], twice);
    assert_eq!(taken.json()["data"], json!({"a": "c"}), "the last one counts");
    assert!(taken.head.contains(r#"key \"a\" already set in map"#), "{}", taken.head);
    assert!(taken.head.contains(r#"unknown field \"nope\""#), "{}", taken.head);
    let ignored = format!("{MAPS}/z?fieldValidation=Ignore");
    let patch = br#"{"data":{"b":"1","b":"2"},"nope":1}"#;
    let silent = request(&server, "PATCH", &ignored, &[MERGE], patch);
    assert!(!silent.head.contains("warning:"), "{}", silent.head);
    assert_eq!(silent.json()["data"], json!({"a": "c", "b": "2"}));
    let warned = request(&server, "PATCH", &format!("{MAPS}/z"), &[MERGE], patch);
    assert!(warned.head.contains(r#"duplicate field \"data.b\""#), "{}", warned.head);
    let owner = r#"{"apiVersion":"v1","kind":"Pod","name":"p","uid":"u-1"}"#;
    let owned = format!(r#"{{"metadata":{{"ownerReferences":[{owner},{owner}]}}}}"#);
    let deduped = request(&server, "PATCH", &format!("{MAPS}/z"), &[MERGE], owned.as_bytes());
    assert_eq!(deduped.json()["metadata"]["ownerReferences"].as_array().unwrap().len(), 1);
    assert!(deduped.head.contains("duplicate uid(s) observed: u-1"), "{}", deduped.head);
}

/// The manager and operation of each `managedFields` entry.
fn owners(object: &Value) -> Vec<(String, String)> {
    let entries = object["metadata"]["managedFields"].as_array().cloned().unwrap_or_default();
    let text = |entry: &Value, key: &str| entry[key].as_str().unwrap_or("").to_owned();
    entries.iter().map(|e| (text(e, "manager"), text(e, "operation"))).collect()
}

fn field_managers() {
    let server = Server::start();
    let named = |list: &[(&str, &str)]| -> Vec<(String, String)> {
        list.iter().map(|(m, o)| ((*m).to_owned(), (*o).to_owned())).collect()
    };
    // The default manager is the user agent up to its first slash, including spaces.
    let agent = "user-agent: My Tool/1.0 (x)";
    let made = request(
        &server,
        "POST",
        MAPS,
        &[JSON, agent],
        br#"{"metadata":{"name":"m"},"data":{"a":"1"}}"#,
    );
    assert_eq!(owners(&made.json()), named(&[("My Tool", "Update")]));
    let apply = |manager: &str, more: &str, data: &str| {
        let body =
            format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: m}}\ndata: {data}\n");
        let path = format!("{MAPS}/m?fieldManager={manager}{more}");
        request(&server, "PATCH", &path, &[APPLY], body.as_bytes())
    };
    let conflict = apply("one", "", "{a: '2'}");
    assert_eq!(conflict.code, 409);
    let cause = &conflict.json()["details"]["causes"][0];
    assert_eq!(cause["message"], "conflict with \"My Tool\" using v1");
    assert_eq!(cause["field"], ".data.a");
    let dry = apply("one", "&force=true&dryRun=All", "{a: '2'}");
    assert_eq!((dry.code, &dry.json()["data"]["a"]), (200, &json!("2")));
    assert_eq!(get(&server, &format!("{MAPS}/m"), "*/*").json()["data"]["a"], "1");
    assert_eq!(apply("one", "&force=true", "{a: '2', b: '1'}").code, 200);
    assert_eq!(apply("two", "", "{b: '1', c: '1'}").code, 200);
    let left = apply("one", "", "{}").json();
    assert_eq!(left["data"], json!({"b": "1", "c": "1"}), "two has b too");
    let reset = request(
        &server,
        "PATCH",
        &format!("{MAPS}/m"),
        &[MERGE],
        br#"{"metadata":{"managedFields":[{}]}}"#,
    );
    assert_eq!(owners(&reset.json()), []);
    // An apply to the scale subresource is recorded in the workload's managed fields.
    let deployment = br#"{"metadata":{"name":"d"},"spec":{"selector":{"matchLabels":{"a":"b"}},"template":{"metadata":{"labels":{"a":"b"}},"spec":{"containers":[{"name":"c","image":"i"}]}}}}"#;
    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    assert_eq!(request(&server, "POST", deployments, &[JSON], deployment).code, 201);
    let scale =
        b"apiVersion: autoscaling/v1\nkind: Scale\nmetadata: {name: d}\nspec: {replicas: 3}\n";
    let scaled = format!("{deployments}/d/scale?fieldManager=scaler&force=true");
    assert_eq!(request(&server, "PATCH", &scaled, &[APPLY], scale).json()["spec"]["replicas"], 3);
    let deployment = get(&server, &format!("{deployments}/d"), "*/*").json();
    assert!(owners(&deployment).contains(&("scaler".into(), "Apply".into())), "{deployment}");
    // Server-side apply by kubectl keeps the last-applied annotation up to date.
    let last = "kubectl.kubernetes.io/last-applied-configuration";
    let annotated = json!({"metadata": {"annotations": {last: "{}"}}}).to_string();
    request(&server, "PATCH", &format!("{MAPS}/m"), &[MERGE], annotated.as_bytes());
    let applied = apply("kubectl", "&force=true", "{k: v}").json();
    let kept = applied["metadata"]["annotations"][last].as_str().unwrap();
    assert!(kept.contains(r#""data":{"k":"v"}"#), "{kept}");
}

fn names(list: &Value) -> Vec<String> {
    let items = list["items"].as_array().cloned().unwrap_or_default();
    items.iter().map(|i| i["metadata"]["name"].as_str().unwrap_or("").to_owned()).collect()
}

fn pagination() {
    let server = Server::start();
    let labels = json!({"in": "list"});
    for name in ["a", "b", "c", "d", "e"] {
        create(&server, name, labels.clone());
    }
    let page =
        |more: &str| get(&server, &format!("{MAPS}?labelSelector=in%3Dlist&limit=2{more}"), "*/*");
    let first = page("").json();
    assert_eq!(names(&first), ["a", "b"]);
    assert!(first["metadata"]["remainingItemCount"].is_null(), "there is no count with a selector");
    let token = first["metadata"]["continue"].as_str().expect("a token").to_owned();
    request(&server, "DELETE", &format!("{MAPS}/c"), &[], b"");
    create(&server, "cc", labels);
    let second = page(&format!("&continue={token}")).json();
    assert_eq!(names(&second), ["c", "d"], "as it was at the first page");
    assert_eq!(second["metadata"]["resourceVersion"], first["metadata"]["resourceVersion"]);
    // An expired continue token yields a new one that continues from the current state.
    let mut old: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(&token).unwrap()).unwrap();
    old["since"] = json!(1);
    let expired = page(&format!("&continue={}", URL_SAFE_NO_PAD.encode(old.to_string())));
    let status = expired.json();
    assert_eq!((expired.code, &status["reason"]), (410, &json!("Expired")), "{status}");
    let fresh = status["metadata"]["continue"].as_str().expect("a new continue token");
    assert_eq!(names(&page(&format!("&continue={fresh}")).json()), ["cc", "d"]);
}

/// Type and name of each event, in order.
fn events(response: &Response) -> Vec<(String, String)> {
    let event = |line: &str| {
        let event: Value = serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}"));
        let name = event["object"]["metadata"]["name"].as_str().unwrap_or("").to_owned();
        (event["type"].as_str().unwrap_or("").to_owned(), name)
    };
    response.body.lines().filter(|l| !l.is_empty()).map(event).collect()
}

fn watches() {
    let server = Server::start();
    let start = create(&server, "a", json!({"w": "1"}));
    let from = start["metadata"]["resourceVersion"].as_str().unwrap().to_owned();
    create(&server, "b", json!({}));
    let label = |name: &str, value: Value| {
        let patch = json!({"metadata": {"labels": {"w": value}}}).to_string();
        let path = format!("{MAPS}/{name}");
        assert_eq!(request(&server, "PATCH", &path, &[MERGE], patch.as_bytes()).code, 200);
    };
    label("b", json!("1"));
    label("a", Value::Null);
    request(&server, "DELETE", &format!("{MAPS}/b"), &[], b"");
    let seen = [("ADDED", "b"), ("DELETED", "a"), ("DELETED", "b")];
    let seen = seen.map(|(t, n)| (t.to_owned(), n.to_owned()));
    let selected = format!("labelSelector=w%3D1&resourceVersion={from}&timeoutSeconds=1");
    let new = get(&server, &format!("{MAPS}?watch=true&{selected}"), "*/*");
    assert_eq!(events(&new), seen);
    let old =
        get(&server, &format!("/api/v1/watch/namespaces/default/configmaps?{selected}"), "*/*");
    assert_eq!(events(&old), seen, "the old paths lead there too");
    let one = get(&server, "/api/v1/watch/namespaces/default/configmaps/a?timeoutSeconds=1", "*/*");
    assert_eq!(events(&one), [("ADDED".to_owned(), "a".to_owned())]);
    let listed = get(
        &server,
        &format!(
            "{MAPS}?watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true&timeoutSeconds=1&fieldSelector=metadata.name%3Da"
        ),
        "*/*",
    );
    let kinds: Vec<String> = events(&listed).into_iter().map(|(t, _)| t).collect();
    assert_eq!(kinds[..2], ["ADDED", "BOOKMARK"], "{}", listed.body);
    assert!(listed.body.contains(r#""k8s.io/initial-events-end":"true""#), "{}", listed.body);
}

fn creation_and_deletion() {
    let server = Server::start();
    let lease =
        |body: &str| request(&server, "PUT", &format!("{LEASES}/l"), &[JSON], body.as_bytes());
    assert_eq!(lease(r#"{"metadata":{"name":"l"}}"#).code, 201, "a PUT creates a lease");
    let blind = lease(r#"{"metadata":{"name":"l"},"spec":{"holderIdentity":"me"}}"#);
    assert_eq!(blind.code, 422);
    assert_eq!(
        blind.json()["message"],
        "leases.coordination.k8s.io \"l\" is invalid: metadata.resourceVersion: Invalid value: 0: must be specified for an update"
    );
    let map = request(
        &server,
        "PUT",
        &format!("{MAPS}/none"),
        &[JSON],
        br#"{"metadata":{"name":"none"}}"#,
    );
    assert_eq!(map.code, 404, "and no map");
    create(&server, "m", json!({}));
    let path = format!("{MAPS}/m");
    let yaml = "content-type: application/yaml";
    let dry =
        request(&server, "DELETE", &path, &[yaml], b"gracePeriodSeconds: -5\ndryRun: [All]\n");
    assert_eq!(dry.code, 200, "{}", dry.body);
    let status = request(
        &server,
        "DELETE",
        &path,
        &[JSON],
        br#"{"kind":"DeleteOptions","apiVersion":"apps/v1"}"#,
    );
    assert_eq!(status.json()["kind"], "Status", "of a map only the name comes back");
    let service = br#"{"metadata":{"name":"s"},"spec":{"ports":[{"port":1}]}}"#;
    assert_eq!(request(&server, "POST", SERVICES, &[JSON], service).code, 201);
    let gone = request(&server, "DELETE", &format!("{SERVICES}/s"), &[], b"").json();
    assert_eq!(gone["kind"], "Service", "a service comes back whole");
}
