//! The audit log of a real server. Tests read it after the server has stopped, when it must be complete.

use crate::common::hooks::{HookServer, allowed};
use crate::common::{Harness, MAPS, PODS, config_map, pod, soon};
use crate::{cel_policies, webhooks};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{Method, Response};
use rkube_apiserver::{AuditConfig, Rotation};
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::mpsc;

pub const LOG_ALL_POLICY: &str = "omitStages: [RequestReceived]\nrules: [{level: RequestResponse}]";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

pub async fn audited(policy: &str, webhook: Option<Value>) -> Harness {
    Harness::with(|config| {
        let write = |name: &str, text: String| {
            // Use a BOM and CRLF line endings, as PowerShell does.
            let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            std::fs::write(config.data_dir.join(name), bytes).unwrap();
            config.data_dir.join(name)
        };
        config.audit = Some(AuditConfig {
            policy_file: write(
                "policy",
                format!("apiVersion: audit.k8s.io/v1\nkind: Policy\n{policy}"),
            ),
            log_path: Some(config.data_dir.join("logs/audit.log")),
            rotation: Rotation::default(),
            webhook_file: webhook.map(|kubeconfig| write("webhook", kubeconfig.to_string())),
        });
    })
    .await
}

pub async fn events(harness: Harness) -> Vec<Value> {
    let dir = harness.stop().await;
    let path = dir.path().join("logs/audit.log");
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let log = std::fs::read_to_string(path).unwrap();
    log.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn events_record_user_request_and_outcome() {
    let policy = "rules:\n- {level: None, nonResourceURLs: [/version]}\n\
        - {level: Metadata, verbs: [watch]}\n- {level: Metadata, omitStages: [RequestReceived]}";
    let harness = audited(policy, None).await;
    let admin = harness.admin();
    admin.get("/version").await.expect(200);
    let headers = [("user-agent", "test/1"), ("x-forwarded-for", "192.0.2.7")];
    let unnamed = json!({"metadata": {"generateName": "a-"}}).to_string();
    let created = admin.send(Method::POST, MAPS, &headers, unnamed).await;
    let denial = admin.send(Method::GET, MAPS, &[("impersonate-user", "jane")], "").await;
    harness
        .anonymous()
        .send(Method::GET, MAPS, &[("authorization", "Bearer x")], "")
        .await
        .expect(401);
    let _watch = admin.watch(&format!("{MAPS}?watch=1"), "*/*").await;
    admin.get("/api//v1").await.expect(400);

    let mut events = events(harness).await;
    let stages = events.iter().map(|e| json!([e["stage"], e["responseStatus"]["code"]]));
    let done = "ResponseComplete";
    assert_eq!(
        stages.collect::<Value>(),
        json!([
            [done, 201],
            [done, 403],
            [done, 401],
            ["RequestReceived", null],
            ["ResponseStarted", 200],
            [done, 400],
            [done, 200]
        ])
    );
    for time in ["requestReceivedTimestamp", "stageTimestamp"] {
        let time = events[0].as_object_mut().unwrap().remove(time).unwrap();
        assert_eq!(time.as_str().unwrap().len(), "2026-01-01T00:00:00.000000Z".len());
    }
    let expected = json!({
        "kind": "Event", "apiVersion": "audit.k8s.io/v1", "level": "Metadata", "stage": done,
        "auditID": created.headers["audit-id"].to_str().unwrap(), "requestURI": MAPS, "verb": "create",
        "user": {"username": "kubernetes-admin", "groups": ["system:masters", "system:authenticated"]},
        "sourceIPs": ["192.0.2.7", "127.0.0.1"], "userAgent": "test/1",
        "objectRef": {"apiVersion": "v1", "resource": "configmaps", "namespace": "default",
            "name": created.json()["metadata"]["name"]},
        "responseStatus": {"metadata": {}, "code": 201},
        "annotations": {"authorization.k8s.io/decision": "allow", "authorization.k8s.io/reason": ""},
    });
    assert_eq!(events[0], expected);
    assert_eq!(events[1]["user"], expected["user"]);
    assert_eq!(events[1]["impersonatedUser"]["username"], "jane");
    assert_eq!(events[1]["annotations"]["authorization.k8s.io/decision"], "forbid");
    assert_eq!(events[1]["responseStatus"]["message"], denial.rejected(403, "Forbidden"));
    assert_eq!(events[2]["user"], json!({}));
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_are_logged_as_json_for_every_encoding() {
    let policy = "omitStages: [RequestReceived]\nomitManagedFields: true\nrules:\n\
        - {level: Request, verbs: [update], omitManagedFields: false}\n- {level: RequestResponse}";
    let harness = audited(policy, None).await;
    let admin = harness.admin();
    let path = format!("{MAPS}/a");
    let large = "x".repeat(140_000);
    let yaml =
        format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: a}}\ndata: {{a: {large}}}");
    let headers = [("content-type", "application/apply-patch+yaml"), ("accept", PROTOBUF)];
    let created =
        admin.send(Method::PATCH, &format!("{path}?fieldManager=m"), &headers, yaml).await;
    admin.send(Method::PUT, &path, &[("content-type", PROTOBUF)], created.bytes).await.expect(200);
    let list = admin.send(Method::GET, MAPS, &[("accept-encoding", "gzip")], "").await;
    assert_eq!(list.headers["content-encoding"], "gzip");
    admin.send(Method::POST, MAPS, &[], "{broken").await.expect(400);

    let events = Value::from(events(harness).await);
    for (place, is_managed) in [
        ("/0/requestObject", false),
        ("/0/responseObject", false),
        ("/1/requestObject", true),
        ("/2/responseObject/items/0", false),
    ] {
        let object = events.pointer(place).expect(place);
        assert!(object["data"]["a"] == large && object["kind"] == "ConfigMap", "{place}");
        assert_eq!(object["metadata"]["managedFields"].is_array(), is_managed, "{place}");
    }
    assert!(events[1].get("responseObject").is_none());
    assert_eq!(events[3]["annotations"]["audit.k8s.io/truncated"], "true");
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_are_never_logged_under_any_policy() {
    let harness = audited(LOG_ALL_POLICY, None).await;
    let admin = harness.admin();
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    admin.post(accounts, &json!({"metadata": {"name": "a"}})).await.expect(201);
    let created =
        admin.post(&format!("{accounts}/a/token"), &json!({"spec": {}})).await.expect(201);
    let token = created["status"]["token"].as_str().unwrap();
    let review = json!({"spec": {"token": token}});
    admin.post("/apis/authentication.k8s.io/v1/tokenreviews", &review).await.expect(201);
    let join = admin.post("/rkube/v1/tokens", &json!({})).await.expect(201);
    let secret = join["token"].as_str().unwrap().split(['.', ':']).nth(1).unwrap();
    assert!(admin.get("/api/v1/secrets").await.text().contains(&STANDARD.encode(secret)));
    assert_eq!(admin.get("/rkube/v1/snapshot").await.status, 200);

    let events = events(harness).await;
    let levels: Vec<_> = events[1..].iter().map(|event| &event["level"]).collect();
    assert_eq!(levels, ["Metadata"; 5]);
    let log = Value::from(events).to_string();
    for hidden in [token, secret, &STANDARD.encode(secret)] {
        assert!(!log.contains(hidden), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn admission_adds_audit_annotations() {
    let harness = audited(LOG_ALL_POLICY, None).await;
    let admin = harness.admin();
    let hook = HookServer::start(|review| {
        let mut response = allowed(&review, &[]);
        response["response"]["auditAnnotations"] = json!({"seen": "yes"});
        response
    })
    .await;
    admin
        .post(webhooks::VALIDATING, &webhooks::validating("a", &hook, json!({})))
        .await
        .expect(201);
    let spec = json!({"matchConstraints": cel_policies::rules("configmaps", &["CREATE"]),
        "validations": [{"expression": "false", "message": "never"}]});
    cel_policies::policy(&admin, "Validating", "p", spec).await;
    cel_policies::bind(&admin, "Validating", "p", json!({"validationActions": ["Audit"]})).await;
    let label = json!({"metadata": {"labels": {"pod-security.kubernetes.io/audit": "baseline"}}});
    admin
        .patch("/api/v1/namespaces/default", "application/merge-patch+json", &label)
        .await
        .expect(200);
    admin.post(MAPS, &config_map("a")).await.expect(201);
    let mut pod = pod("a");
    pod["spec"]["hostPID"] = true.into();
    admin.post(PODS, &pod).await.expect(201);

    let events = events(harness).await;
    let map = &events[4]["annotations"];
    let pod = &events[5]["annotations"];
    assert_eq!(map["a.rkube.test/seen"], "yes");
    let failures = map["validation.policy.admission.k8s.io/validation_failure"].as_str().unwrap();
    assert_eq!(serde_json::from_str::<Value>(failures).unwrap()[0]["message"], "never");
    assert_eq!(pod["pod-security.kubernetes.io/enforce-policy"], "privileged:latest");
    assert_eq!(
        pod["pod-security.kubernetes.io/audit-violations"],
        "would violate PodSecurity \"baseline:latest\": host namespaces (hostPID=true)"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn request_of_a_disconnected_client_is_logged() {
    let harness = audited(LOG_ALL_POLICY, None).await;
    let admin = harness.admin();
    let (hook, mut called) = HookServer::holding().await;
    let slow_webhook = webhooks::validating("a", &hook, json!({"timeoutSeconds": 30}));
    admin.post(webhooks::VALIDATING, &slow_webhook).await.expect(201);
    let map = config_map("a");
    tokio::select! {
        response = admin.post(MAPS, &map) => panic!("{response:?}"),
        _ = called.recv() => {}
    }
    let events = events(harness).await;
    assert_eq!(events[1]["requestObject"], map);
    assert_eq!(events[1]["responseStatus"]["code"], 504);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_that_failed_once_gets_all_events() {
    let own = rcgen::generate_simple_self_signed(["rkube".to_owned()]).unwrap();
    let (taken, mut lists) = mpsc::unbounded_channel::<Value>();
    let has_failed = AtomicBool::new(false);
    let hook = HookServer::serving(&own.cert.pem(), move |request| {
        if !has_failed.swap(true, Ordering::SeqCst) {
            return Response::builder().status(503).body("".into()).unwrap();
        }
        taken.send(serde_json::from_slice(request.body()).unwrap()).unwrap();
        Response::default()
    })
    .await;
    let user = json!({"client-certificate-data": STANDARD.encode(own.cert.pem()),
        "client-key-data": STANDARD.encode(own.signing_key.serialize_pem())});
    let harness = audited(LOG_ALL_POLICY, Some(hook.kubeconfig(user))).await;
    for name in ["a", "b", "c"] {
        harness.admin().post(MAPS, &config_map(name)).await.expect(201);
    }
    let mut all = vec![soon(lists.recv()).await.unwrap()];
    let logged = events(harness).await;
    all.extend(std::iter::from_fn(|| lists.try_recv().ok()));
    assert_eq!(all[0]["kind"], "EventList");
    let sent: Vec<_> =
        all.iter().flat_map(|list| list["items"].as_array().unwrap().clone()).collect();
    assert_eq!((sent.len(), sent), (3, logged));
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_of_the_past_match_the_rules_of_their_resource() {
    let policy = "omitStages: [RequestReceived]\n\
        rules: [{level: Metadata, resources: [{resources: [configmaps]}]}]";
    let harness = audited(policy, None).await;
    let at = format!("{}{MAPS}", rkube_wire::history::at_prefix(jiff::Timestamp::now()));
    let history = format!("{}{MAPS}/a", rkube_wire::history::PATH);
    harness.admin().get(&at).await.expect(200);
    harness.user("jane", None).get(&history).await.expect(403);

    let events = events(harness).await;
    let seen = events.iter().map(|event| {
        json!([event["requestURI"], event["annotations"]["authorization.k8s.io/decision"]])
    });
    assert_eq!(seen.collect::<Value>(), json!([[at, "allow"], [history, "forbid"]]));
}
