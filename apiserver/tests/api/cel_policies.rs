//! CEL admission policies against a real server: denials, warnings and mutations.

use crate::common::{Client, Harness, MAPS, config_map};
use serde_json::{Value, json};

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";

pub fn rules(resource: &str, operations: &[&str]) -> Value {
    json!({"resourceRules": [{"apiGroups": ["*"], "apiVersions": ["*"], "resources": [resource],
        "operations": operations}]})
}

pub async fn policy(client: &Client, kind: &str, name: &str, spec: Value) {
    let plural = match kind {
        "Validating" => "validatingadmissionpolicies",
        _ => "mutatingadmissionpolicies",
    };
    let object = json!({"apiVersion": "admissionregistration.k8s.io/v1",
        "kind": format!("{kind}AdmissionPolicy"), "metadata": {"name": name}, "spec": spec});
    client.post(&format!("{GROUP}/{plural}"), &object).await.expect(201);
}

pub async fn bind(client: &Client, kind: &str, name: &str, extra: Value) {
    let mut spec = json!({"policyName": name});
    if kind == "Validating" {
        spec["validationActions"] = json!(["Deny"]);
    }
    for (key, value) in extra.as_object().unwrap() {
        spec[key] = value.clone();
    }
    let plural = format!("{}admissionpolicybindings", kind.to_lowercase());
    let object = json!({"apiVersion": "admissionregistration.k8s.io/v1",
        "kind": format!("{kind}AdmissionPolicyBinding"),
        "metadata": {"name": format!("{name}-binding")}, "spec": spec});
    client.post(&format!("{GROUP}/{plural}"), &object).await.expect(201);
}

fn data(name: &str, value: &str) -> Value {
    let mut map = config_map(name);
    map["data"]["a"] = value.into();
    map
}

#[tokio::test(flavor = "multi_thread")]
async fn a_validating_policy_denies_and_warns() {
    let harness = Harness::start().await;
    let admin = harness.admin();
    let spec = json!({
        "matchConstraints": rules("configmaps", &["CREATE", "UPDATE"]),
        "variables": [{"name": "a", "expression": "object.?data.a.orValue('')"},
            {"name": "bad", "expression": "variables.a == 'bad'"}],
        "matchConditions": [{"name": "ours", "expression": "!request.userInfo.username.startsWith('system:')"}],
        "validations": [
            {"expression": "!variables.bad", "messageExpression": "object.metadata.name + ' is bad in ' + namespaceObject.metadata.name"},
            {"expression": "variables.a != 'secret' || authorizer.group('').resource('secrets').namespace('default').check('get').allowed() && false", "reason": "Forbidden"},
        ],
    });
    policy(&admin, "Validating", "data", spec).await;
    admin.post(MAPS, &data("before", "bad")).await.expect(201);
    bind(&admin, "Validating", "data", json!({})).await;
    admin.post(MAPS, &data("fine", "1")).await.expect(201);
    let rejected = admin.post(MAPS, &data("no", "bad")).await.rejected(422, "Invalid");
    assert_eq!(
        rejected,
        "configmaps \"no\" is forbidden: ValidatingAdmissionPolicy 'data' with binding 'data-binding' denied request: no is bad in default"
    );
    let patch = json!({"data": {"a": "secret"}});
    let merge = "application/merge-patch+json";
    let rejected = admin.patch(&format!("{MAPS}/fine"), merge, &patch).await;
    let rejected = rejected.rejected(403, "Forbidden");
    assert!(rejected.contains("denied request: failed expression: variables.a != 'secret'"));
    // A binding that only warns.
    let path = format!("{GROUP}/validatingadmissionpolicybindings/data-binding");
    let warn = json!({"spec": {"validationActions": ["Warn", "Audit"]}});
    admin.patch(&path, merge, &warn).await.expect(200);
    let created = admin.post(MAPS, &data("warned", "bad")).await;
    assert_eq!(
        created.headers["warning"],
        "299 - \"Validation failed for ValidatingAdmissionPolicy 'data' with binding 'data-binding': warned is bad in default\""
    );
    created.expect(201);
    harness.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_honor_params_and_failure_policy() {
    let harness = Harness::start().await;
    let admin = harness.admin();
    let spec = json!({
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "matchConstraints": rules("secrets", &["CREATE"]),
        "validations": [{"expression": "int(params.data.most) >= size(object.metadata.name)"}],
    });
    policy(&admin, "Validating", "short", spec).await;
    let param = json!({"paramRef": {"name": "limits", "namespace": "default", "parameterNotFoundAction": "Deny"}});
    bind(&admin, "Validating", "short", param).await;
    let secret =
        |name: &str| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}});
    let secrets = "/api/v1/namespaces/default/secrets";
    let rejected = admin.post(secrets, &secret("abc")).await.rejected(422, "Invalid");
    assert!(rejected.ends_with("denied request: failed to configure binding: no params found for policy binding with `Deny` parameterNotFoundAction"), "{rejected}");
    let mut limits = config_map("limits");
    limits["data"] = json!({"most": "3"});
    admin.post(MAPS, &limits).await.expect(201);
    admin.post(secrets, &secret("abc")).await.expect(201);
    let rejected = admin.post(secrets, &secret("abcd")).await.rejected(422, "Invalid");
    assert!(rejected.contains("failed expression: int(params.data.most)"), "{rejected}");
    // An evaluation error denies the request unless `failurePolicy` is `Ignore`.
    let merge = "application/merge-patch+json";
    let broken = json!({"data": {"most": "many"}});
    admin.patch(&format!("{MAPS}/limits"), merge, &broken).await.expect(200);
    let rejected = admin.post(secrets, &secret("x")).await.rejected(422, "Invalid");
    assert!(rejected.contains("resulted in error: type conversion error"), "{rejected}");
    let path = format!("{GROUP}/validatingadmissionpolicies/short");
    let ignore = json!({"spec": {"failurePolicy": "Ignore"}});
    admin.patch(&path, merge, &ignore).await.expect(200);
    admin.post(secrets, &secret("x")).await.expect(201);
    harness.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mutating_policies_change_created_objects() {
    let harness = Harness::start().await;
    let admin = harness.admin();
    let spec = json!({
        "matchConstraints": rules("deployments", &["CREATE"]),
        "variables": [{"name": "team", "expression": "'blue'"}],
        "reinvocationPolicy": "IfNeeded",
        "mutations": [
            {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression":
                "Object{metadata: Object.metadata{labels: {'team': variables.team}}, spec: Object.spec{replicas: 3, template: Object.spec.template{spec: Object.spec.template.spec{containers: [Object.spec.template.spec.containers{name: 'side', image: 'side:1'}]}}}}"}},
            {"patchType": "JSONPatch", "jsonPatch": {"expression":
                "[JSONPatch{op: 'add', path: '/metadata/labels/' + jsonpatch.escapeKey('a/b'), value: string(object.spec.replicas)}]"}},
        ],
    });
    policy(&admin, "Mutating", "grow", spec).await;
    bind(&admin, "Mutating", "grow", json!({})).await;
    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"},
        "spec": {"selector": {"matchLabels": {"a": "b"}}, "template": {"metadata": {"labels": {"a": "b"}},
            "spec": {"containers": [{"name": "main", "image": "main:1"}]}}}});
    let created = admin.post(deployments, &deployment).await.expect(201);
    assert_eq!(created["metadata"]["labels"], json!({"team": "blue", "a/b": "3"}));
    assert_eq!(created["spec"]["replicas"], 3);
    let containers = created["spec"]["template"]["spec"]["containers"].as_array().unwrap();
    let names: Vec<&str> = containers.iter().map(|c| c["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["main", "side"]);
    assert_eq!(containers[1]["imagePullPolicy"], "IfNotPresent", "defaults come after");
    harness.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn webhook_match_conditions_are_validated_and_applied() {
    let harness = Harness::start().await;
    let admin = harness.admin();
    let hook = |expression: &str| {
        json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
            "metadata": {"name": "w"}, "webhooks": [{"name": "w.rkube.test", "sideEffects": "None",
                "admissionReviewVersions": ["v1"], "clientConfig": {"url": "https://127.0.0.1:1/"},
                "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]}],
                "matchConditions": [{"name": "c", "expression": expression}]}]})
    };
    let path = format!("{GROUP}/validatingwebhookconfigurations");
    let rejected = admin.post(&path, &hook("... [] bad expression")).await.rejected(422, "Invalid");
    assert!(
        rejected.contains("webhooks[0].matchConditions[0].expression: Invalid value")
            && rejected.contains("compilation failed"),
        "{rejected}"
    );
    admin.post(&path, &hook("object.metadata.name != 'skip-me'")).await.expect(201);
    admin.post(MAPS, &config_map("skip-me")).await.expect(201);
    admin.post(MAPS, &config_map("other")).await.rejected(500, "InternalError");
    harness.stop().await;
}
