//! Tests commands from their arguments to their output, against recorded API server responses.
//!
//! The recording maps `METHOD path[ table]` to the response body.

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use kube::client::Body;
use rkube_cli::client::Http;
use rkube_cli::context::Context;
use rkube_cli::io::Io;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};

const RECORDED: &str = include_str!("recorded.json");

/// A run's exit code, output and write requests.
struct Outcome {
    code: u8,
    out: String,
    err: String,
    writes: Vec<(String, Value)>,
}

/// Returns the recorded response for a read, or for a write the object as a server would return it.
fn fake_response(recorded: &Value, method: &str, key: &str, body: &Value) -> (u16, Value) {
    if method == "GET" {
        return match recorded.get(key) {
            Some(found) => (200, found.clone()),
            None => (404, not_found(key)),
        };
    }
    let path = key.split([' ', '?']).nth(1).unwrap_or("");
    match (method, recorded.get(format!("GET {path}"))) {
        ("POST", _) if path.ends_with("/exec") => reject_exec(key),
        ("POST", _) if body["metadata"]["name"] == "taken" => (
            409,
            json!({"kind": "Status", "reason": "AlreadyExists", "code": 409, "details": {"name": "taken"},
                "message": "deployments.apps \"taken\" already exists"}),
        ),
        ("POST", _) => (201, body.clone()),
        (_, None) => (404, not_found(key)),
        ("DELETE", _) => {
            (200, json!({"kind": "Status", "status": "Success", "details": {"uid": "u"}}))
        }
        (_, Some(found)) => {
            let mut object = found.clone();
            object["metadata"]["resourceVersion"] = "999999".into();
            (200, object)
        }
    }
}

/// A kubelet rejects with plain text, an API server with a `Status`.
fn reject_exec(key: &str) -> (u16, Value) {
    if key.contains("command=unassigned") {
        let message = "pod full does not have a host assigned";
        return (400, json!({"kind": "Status", "reason": "BadRequest", "message": message}));
    }
    (404, "container not found (\"c\")\n".into())
}

fn not_found(key: &str) -> Value {
    let path = key.split([' ', '?']).nth(1).unwrap_or("");
    let mut parts = path.rsplit('/');
    let name = parts.next().unwrap_or("");
    let plural = parts.next().unwrap_or("");
    let group = if path.starts_with("/apis/apps") { ".apps" } else { "" };
    json!({"kind": "Status", "status": "Failure", "reason": "NotFound", "code": 404,
        "message": format!("{plural}{group} {name:?} not found"), "details": {"name": name}})
}

/// Adds a DaemonSet at its second revision, and its ControllerRevisions.
fn add_daemon_set(recorded: &mut Value) {
    let template = |image: &str| {
        json!({"metadata": {"labels": {"app": "agent"}},
            "spec": {"containers": [{"name": "c", "image": image}]}})
    };
    let revision = |number: i64| {
        let mut template = template(&format!("a:{number}"));
        template["$patch"] = "replace".into();
        json!({"metadata": {"name": format!("agent-{number}"),
                "annotations": {"kubernetes.io/change-cause": format!("change {number}")},
                "ownerReferences": [{"controller": true, "uid": "d"}]},
            "revision": number, "data": {"spec": {"template": template}}})
    };
    let apps = "GET /apis/apps/v1/namespaces/t";
    recorded[format!("{apps}/daemonsets/agent")] = json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet",
        "metadata": {"name": "agent", "namespace": "t", "uid": "d", "generation": 2},
        "spec": {"selector": {"matchLabels": {"app": "agent"}}, "template": template("a:2"),
            "updateStrategy": {"type": "RollingUpdate"}},
        "status": {"observedGeneration": 2, "desiredNumberScheduled": 1,
            "updatedNumberScheduled": 1, "numberAvailable": 1},
    });
    recorded[format!("{apps}/controllerrevisions?labelSelector=app%3Dagent")] =
        json!({"items": [revision(2), revision(1)]});
}

async fn run_with(line: &[&str], stdin: &str) -> Outcome {
    let mut recorded: Value = serde_json::from_str(RECORDED).unwrap();
    let mut done = recorded["GET /api/v1/namespaces/t/pods/full"].clone();
    done["status"]["phase"] = "Succeeded".into();
    recorded["GET /api/v1/namespaces/t/pods/done"] = done;
    add_daemon_set(&mut recorded);
    let sets = "GET /apis/apps/v1/namespaces/t/replicasets?labelSelector=app%3Dweb";
    recorded[format!("{sets}&limit=500")] = recorded[sets].clone();
    recorded["GET /api/v1"] =
        json!({"resources": [{"name": "pods"}, {"name": "configmaps/scale"}]});
    let recorded = Arc::new(recorded);
    let writes: Arc<Mutex<Vec<(String, Value)>>> = Arc::default();
    let log = writes.clone();
    let service = tower::service_fn(move |request: Request<Body>| {
        let recorded = recorded.clone();
        let log = log.clone();
        async move {
            let table = request
                .headers()
                .get("accept")
                .is_some_and(|a| a.to_str().unwrap().contains("as=Table"));
            let method = request.method().to_string();
            let path = request.uri().to_string();
            let key = format!("{method} {path}{}", if table { " table" } else { "" });
            let body = request.into_body().collect_bytes().await.unwrap();
            let body: Value = serde_json::from_slice(&body).unwrap_or(Value::Null);
            if method != "GET" {
                log.lock().unwrap().push((key.clone(), body.clone()));
            }
            let (code, value) = fake_response(&recorded, &method, &key, &body);
            let text = match value {
                Value::String(text) => text,
                value => value.to_string(),
            };
            let response = Response::builder().status(code).body(Full::new(Bytes::from(text)));
            Ok::<_, !>(response.unwrap())
        }
    });
    let (io, out, err) = Io::memory(stdin);
    let args: Vec<_> =
        std::iter::once("rkubectl").chain(line.iter().copied()).map(Into::into).collect();
    let code = match rkube_kubectl::parse(&args, &io) {
        Err(code) => code,
        Ok(cli) => {
            let client = kube::Client::new(service, "default");
            let http = Http::new(client, io.clone(), "https://fake:6443");
            let now = "2026-11-21T04:30:00Z".parse().unwrap();
            let context = Context::with_http(cli.global.clone(), io, http).at(now);
            rkube_kubectl::run(&context, cli.verb).await
        }
    };
    let writes = writes.lock().unwrap().clone();
    Outcome { code, out: out.text(), err: err.text(), writes }
}

async fn run(line: &str) -> Outcome {
    run_with(&line.split(' ').collect::<Vec<_>>(), "").await
}

/// Replaces dates, which depend on the time zone, with `DATE`.
fn timeless(text: &str) -> String {
    let dates = regex::Regex::new(r"\w{3}, \d\d \w{3} \d{4} [\d:]+ [+-]\d{4}").unwrap();
    dates.replace_all(text, "DATE").into_owned()
}

macro_rules! golden {
    ($name:ident, $line:expr) => {
        #[tokio::test]
        async fn $name() {
            let o = run($line).await;
            let shown = format!("exit {}\n{}{}", o.code, timeless(&o.out), o.err);
            insta::assert_snapshot!(stringify!($name), shown);
        }
    };
}

golden!(get_deployments, "-n t get deploy");
golden!(get_several_types, "-n t get deploy,rs,pods");
golden!(get_wide, "-n t get deploy web -o wide");
golden!(get_labels, "-n t get pods --show-labels -L app");
golden!(get_yaml, "-n t get deploy web -o yaml");
golden!(get_json, "-n t get cm cm1 -o json");
golden!(get_name, "-n t get deploy web -o name");
golden!(get_jsonpath, "-n t get deploy web -o jsonpath={.spec.replicas}");
golden!(
    get_columns,
    "-n t get deploy web -o custom-columns=N:.metadata.name,R:.spec.replicas,L:.metadata.labels"
);
golden!(get_missing, "-n t get pod none");
golden!(get_missing_and_present, "-n t get pod/none deploy/web");
golden!(get_bad_format, "get pods -o nope");
golden!(get_nothing_named, "get");
golden!(describe_deployment, "-n t describe deploy web");
golden!(describe_pod, "-n t describe pod full");
golden!(describe_service, "-n t describe svc web");
golden!(describe_config_map, "-n t describe cm cm1");
golden!(describe_secret, "-n t describe secret s1");
golden!(describe_node, "describe node node1");
golden!(describe_namespace, "describe ns t");
golden!(history, "-n t rollout history deployment/web");
golden!(history_of_daemon_set, "-n t rollout history ds/agent");
golden!(history_of_one_revision, "-n t rollout history ds/agent --revision=1");
golden!(history_as_names, "-n t rollout history ds/agent -o name");
golden!(status_of_daemon_set, "-n t rollout status ds/agent");
golden!(undo_tried, "-n t rollout undo ds/agent --dry-run=client");
golden!(explain_field, "explain deployment.spec.strategy");
golden!(apply_without_files, "apply");
golden!(apply_missing_file, "apply -f none.yaml");
golden!(create_taken, "-n t create deployment taken --image=nginx");
golden!(scale_guarded, "-n t scale deployment web --current-replicas=9 --replicas=4");
golden!(set_image_unknown, "-n t set image deployment/web nope=nginx:2");
golden!(label_twice, "-n t label deployment web app=z");
golden!(undo_unknown, "-n t rollout undo deployment/web --to-revision=99");
golden!(wait_gone_already, "-n t wait --for=delete pod/none --timeout=1s");

const MANIFEST: &str = "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: web, labels: {app: web}}\nspec:\n  replicas: 5\n  selector: {matchLabels: {app: web}}\n  template:\n    metadata: {labels: {app: web}}\n    spec: {containers: [{name: c, image: \"nginx:1\", ports: [{containerPort: 80}]}]}\n";

#[tokio::test]
async fn apply_sends_only_what_changed() {
    let o = run_with(&["-n", "t", "apply", "-f", "-"], MANIFEST).await;
    assert_eq!((o.code, o.out.as_str()), (0, "deployment.apps/web configured\n"), "{}", o.err);
    let [(key, patch)] = o.writes.as_slice() else { panic!("{:?}", o.writes) };
    assert_eq!(
        key,
        "PATCH /apis/apps/v1/namespaces/t/deployments/web?fieldManager=kubectl-client-side-apply&fieldValidation=Strict"
    );
    assert_eq!(patch["spec"], json!({"replicas": 5}));
    let keys: Vec<_> = patch["metadata"]["annotations"].as_object().unwrap().keys().collect();
    assert_eq!(keys, ["kubectl.kubernetes.io/last-applied-configuration"]);
}

#[tokio::test]
async fn repeated_apply_changes_nothing() {
    let same = MANIFEST.replace("replicas: 5", "replicas: 2");
    let o = run_with(&["-n", "t", "apply", "-f", "-"], &same).await;
    assert_eq!((o.code, o.out.as_str()), (0, "deployment.apps/web unchanged\n"), "{}", o.err);
    assert!(o.writes.is_empty(), "{:?}", o.writes);
}

#[tokio::test]
async fn apply_creates_missing_objects() {
    let other = MANIFEST.replace("name: web,", "name: new,");
    let o = run_with(&["-n", "t", "apply", "-f", "-"], &other).await;
    assert_eq!((o.code, o.out.as_str()), (0, "deployment.apps/new created\n"), "{}", o.err);
    let (key, object) = &o.writes[0];
    assert!(key.starts_with("POST /apis/apps/v1/namespaces/t/deployments?"), "{key}");
    let last =
        object["metadata"]["annotations"]["kubectl.kubernetes.io/last-applied-configuration"]
            .as_str()
            .unwrap();
    assert!(
        last.starts_with(
            "{\"apiVersion\":\"apps/v1\",\"kind\":\"Deployment\",\"metadata\":{\"annotations\":{},"
        ),
        "{last}"
    );
    assert!(last.ends_with("}\n"));
}

#[tokio::test]
async fn unknown_kind_does_not_block_other_objects() {
    let map = |name: &str| format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}}}\n");
    let unknown = "---\napiVersion: none.io/v1\nkind: None\nmetadata: {name: x}\n---\n";
    let text = [map("one").as_str(), unknown, &map("two")].concat();
    for verb in ["apply", "create"] {
        let o = run_with(&["-n", "t", verb, "-f", "-"], &text).await;
        assert_eq!((o.code, o.writes.len()), (1, 2), "{}", o.err);
        assert_eq!(o.out, "configmap/one created\nconfigmap/two created\n");
    }
}

#[tokio::test]
async fn invalid_commands_fail_like_kubectl_without_writes() {
    for (line, expected) in [
        ("create -f -", "no objects passed to create"),
        ("apply --force --server-side -f -", "--force cannot be used with --server-side"),
        (
            "delete cm --all --field-selector=metadata.name=a",
            "setting 'all' parameter but found a non empty selector. ",
        ),
        ("-n t rollout restart cm/cm1", "configmaps \"cm1\" restarting is not supported"),
        ("-n t rollout pause cm/cm1", "configmaps \"cm1\" pausing is not supported"),
        ("-n t rollout status cm/cm1", "no status viewer has been implemented for ConfigMap"),
        (
            "-n t rollout history cm/cm1",
            "error retrieving history for \"ConfigMap\", no visitor method exists for { ConfigMap}",
        ),
        ("-n t rollout undo pod/full", "no rollbacker has been implemented for \"Pod\""),
        ("-n t rollout history ds/agent --revision=-1", "revision must be a positive integer: -1"),
        (
            "-n t get ds/agent -l a=b",
            "selectors and the all flag cannot be used when passing resource/name arguments",
        ),
        ("run x --image=A", "Invalid image name \"A\": invalid reference format"),
        ("run x --image=a --env=1=2", "invalid env: 1=2"),
        ("-n t set env deploy/web ..=2", "\"..\" is not a valid key name: must not be '..'"),
    ] {
        let o = run(line).await;
        assert_eq!((o.code, o.err), (1, format!("error: {expected}\n")), "{line}");
        assert!(o.writes.is_empty(), "{line}: {:?}", o.writes);
    }
}

#[tokio::test]
async fn daemon_set_undo_applies_the_revision_patch() {
    let o = run("-n t rollout undo ds/agent").await;
    assert_eq!((o.code, o.out.as_str()), (0, "daemonset.apps/agent rolled back\n"), "{}", o.err);
    let template = json!({"$patch": "replace", "metadata": {"labels": {"app": "agent"}},
        "spec": {"containers": [{"name": "c", "image": "a:1"}]}});
    let path = "PATCH /apis/apps/v1/namespaces/t/daemonsets/agent?fieldManager=kubectl-rollout";
    assert_eq!(o.writes, [(path.to_owned(), json!({"spec": {"template": template}}))]);
    let o = run("-n t rollout undo ds/agent --to-revision=2").await;
    let skipped =
        "daemonset.apps/agent skipped rollback (current template already matches revision 2)\n";
    assert_eq!((o.code, o.out.as_str(), o.writes.len()), (0, skipped, 0), "{}", o.err);
}

#[tokio::test]
async fn get_with_an_empty_manifest_reports_no_resources() {
    let o = run("-n t get -f -").await;
    assert_eq!((o.code, o.err.as_str()), (0, "No resources found in t namespace.\n"));
}

#[tokio::test]
async fn image_change_is_patched_by_container_name() {
    let o = run("-n t set image deployment/web c=nginx:2").await;
    assert_eq!(o.out, "deployment.apps/web image updated\n");
    assert_eq!(
        o.writes[0].1,
        json!({"spec": {"template": {"spec": {
            "$setElementOrder/containers": [{"name": "c"}],
            "containers": [{"name": "c", "image": "nginx:2"}]}}}})
    );
}

#[tokio::test]
async fn delete_sends_propagation_policy_and_grace_period() {
    let o =
        run("-n t delete deployment web --cascade=foreground --grace-period=5 --wait=false").await;
    assert_eq!((o.code, o.out.as_str()), (0, "deployment.apps \"web\" deleted\n"));
    assert_eq!(o.writes[0].1, json!({"propagationPolicy": "Foreground", "gracePeriodSeconds": 5}));
}

/// The recording lists a ReplicaSet that no longer exists when it is deleted.
#[tokio::test]
async fn delete_by_selector_ignores_objects_already_gone() {
    let line = "-n t delete replicasets -l app=web --wait=false";
    let o = run(line).await;
    assert_eq!((o.code, o.out.as_str(), o.err.as_str()), (0, "", ""));
    assert_eq!(o.writes.len(), 1, "it was tried");
    let o = run(&format!("{line} --ignore-not-found=false")).await;
    assert!(o.code == 1 && o.err.contains("not found"), "{}", o.err);
}

#[tokio::test]
async fn manifest_parse_error_reports_line_and_column() {
    let o =
        run_with(&["apply", "-f", "-"], "apiVersion: v1\nkind: Pod\n  metadata: {name: x\n").await;
    assert_eq!(o.code, 1);
    assert_eq!(
        o.err,
        "error: error parsing STDIN: error converting YAML to JSON: yaml: line 3: mapping values are not allowed in this context\nSTDIN:3:11: mapping values are not allowed in this context\n    metadata: {name: x\n            ^\n"
    );
}

#[tokio::test]
async fn streaming_commands_report_why_they_cannot_connect() {
    for (line, expected) in [
        (
            "-n t exec full -q -- ls",
            "error: unable to upgrade connection: container not found (\"c\")\n",
        ),
        (
            "-n t exec full -q -- unassigned",
            "Error from server (BadRequest): pod full does not have a host assigned\n",
        ),
        (
            "-n t exec done -- ls",
            "error: cannot exec into a container in a completed pod; current phase is Succeeded\n",
        ),
        (
            "-n t attach done",
            "error: cannot attach a container in a completed pod; current phase is Succeeded\n",
        ),
        (
            "-n t cp Cargo.toml done:/x",
            "error: cannot exec into a container in a completed pod; current phase is Succeeded\n",
        ),
        (
            "-n t port-forward done 0:80",
            "error: unable to forward port because pod is not running. Current status=Succeeded\n",
        ),
    ] {
        let o = run(line).await;
        assert_eq!((o.code, o.err.as_str()), (1, expected), "{line}");
    }
}

#[tokio::test]
async fn refused_connection_prints_advice() {
    let (io, _, err) = Io::memory("");
    let args = ["rkubectl", "-s", "http://127.0.0.1:1", "get", "pods"].map(Into::into);
    let cli = rkube_kubectl::parse(&args, &io).unwrap_or_else(|_| panic!());
    let code = rkube_kubectl::run(&Context::new(cli.global.clone(), io), cli.verb).await;
    assert_eq!(code, 1);
    let text = err.text();
    assert!(text.starts_with("The connection to the server 127.0.0.1:1 was refused - did you specify the right host or port?\n"), "{text}");
    assert!(text.contains("Tried http://127.0.0.1:1.") && text.contains("rkube up"), "{text}");
}

/// The fake server claims that ConfigMaps have a scale subresource.
#[tokio::test]
async fn autoscale_requires_a_scale_subresource() {
    let made = run("-n t autoscale cm cm1 --max=2 --dry-run=client").await;
    assert_eq!(made.out, "horizontalpodautoscaler.autoscaling/cm1 autoscaled (dry run)\n");
    let rejected = run("-n t autoscale pod full --max=2").await;
    let why = "could not find scale subresource for /v1, Resource=pods in discovery information";
    assert_eq!(rejected.err, format!("error: cannot autoscale a Pod: {why}\n"));
}
