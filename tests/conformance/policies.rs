//! Validating and mutating CEL admission policies.

use crate::wire::{code, rejected, until};
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-api-machinery] ValidatingAdmissionPolicy [Privileged:ClusterAdmin] should validate against a Deployment [Conformance]",
        |ctx| Box::pin(validates(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] ValidatingAdmissionPolicy [Privileged:ClusterAdmin] should allow expressions to refer variables. [Conformance]",
        |ctx| Box::pin(variables(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] MutatingAdmissionPolicy [Privileged:ClusterAdmin] should mutate a Deployment with annotations [Conformance]",
        |ctx| Box::pin(annotated(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] MutatingAdmissionPolicy [Privileged:ClusterAdmin] should mutate a Deployment [Conformance]",
        |ctx| Box::pin(scaled(ctx)),
    ),
];

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";

/// Runs `test` with a bound policy for Deployments in the test's namespace, and then deletes the policy.
async fn with_policy(
    ctx: &TestContext<'_>,
    which: &str,
    mut spec: Value,
    test: impl AsyncFnOnce() -> Result<()>,
) -> Result<()> {
    let (rest, name) = (ctx.rest(), format!("{}.policy.example.com", ctx.namespace()));
    let own = json!({"matchLabels": {"kubernetes.io/metadata.name": ctx.namespace()}});
    spec["matchConstraints"] = json!({
        "namespaceSelector": own,
        "resourceRules": [{
            "operations": ["CREATE", "UPDATE"], "apiGroups": ["apps"], "apiVersions": ["v1"],
            "resources": ["deployments"],
        }],
    });
    let policies = format!("{GROUP}/{which}admissionpolicies");
    let bindings = format!("{GROUP}/{which}admissionpolicybindings");
    let policy = json!({"metadata": {"name": name}, "spec": spec});
    rest.create(&policies, &policy).await?;
    let mut binding = json!({"metadata": {"name": name}, "spec": {
        "policyName": name, "matchResources": {"namespaceSelector": own},
    }});
    if which == "validating" {
        binding["spec"]["validationActions"] = json!(["Deny"]);
    }
    rest.create(&bindings, &binding).await?;
    let done = test().await;
    rest.delete(&format!("{bindings}/{name}"), &Value::Null).await?;
    rest.delete(&format!("{policies}/{name}"), &Value::Null).await?;
    done
}

fn workload(name: &str, replicas: u32) -> Value {
    json!({"metadata": {"name": name}, "spec": {
        "replicas": replicas, "selector": {"matchLabels": {"app": name}},
        "template": {
            "metadata": {"labels": {"app": name}},
            "spec": {"containers": [{"name": "main", "image": "main"}]},
        },
    }})
}

/// Creates a workload as a dry run: only the policy matters, and real pods would disturb other tests.
async fn create(ctx: &TestContext<'_>, plural: &str, name: &str, replicas: u32) -> Result<Value> {
    let path = format!("{}?dryRun=All", ctx.path("apps/v1", plural));
    ctx.rest().create(&path, &workload(name, replicas)).await
}

/// Waits until a Deployment that violates the policy is denied, and returns the message.
async fn denied(ctx: &TestContext<'_>, name: &str, replicas: u32) -> Result<String> {
    let mut message = String::new();
    until(async || match create(ctx, "deployments", name, replicas).await {
        Ok(_) => Ok(false),
        Err(error) if code(&error) == 422 => {
            message = rejected::<()>(Err(error), 422)?;
            Ok(true)
        }
        Err(error) => Err(error).context("not a policy denial"),
    })
    .await?;
    Ok(message)
}

async fn validates(ctx: &TestContext<'_>) -> Result<()> {
    let spec = json!({"validations": [
        {
            "expression": "object.spec.replicas > 1",
            "messageExpression": "'wants replicas > 1, got ' + string(object.spec.replicas)",
        },
        {
            "expression": "namespaceObject.metadata.name == request.namespace",
            "message": "Internal error! Other namespace should not be allowed.",
        },
    ]});
    with_policy(ctx, "validating", spec, async || {
        let message = denied(ctx, "marker", 1).await?;
        ensure!(message.contains("wants replicas > 1, got 1"), "{message}");
        create(ctx, "deployments", "replicated", 2).await?;
        create(ctx, "replicasets", "non-replicated", 1).await.map(drop)
    })
    .await
}

async fn variables(ctx: &TestContext<'_>) -> Result<()> {
    let spec = json!({
        "variables": [
            {"name": "replicas", "expression": "object.spec.replicas"},
            {"name": "oddReplicas", "expression": "variables.replicas % 2 == 1"},
        ],
        "validations": [
            {"expression": "variables.replicas > 1"},
            {"expression": "variables.oddReplicas"},
        ],
    });
    with_policy(ctx, "validating", spec, async || {
        let message = denied(ctx, "marker", 1).await?;
        ensure!(message.contains("failed expression: variables.replicas > 1"), "{message}");
        create(ctx, "deployments", "replicated", 3).await?;
        let message = denied(ctx, "even", 4).await?;
        ensure!(message.contains("failed expression: variables.oddReplicas"), "{message}");
        Ok(())
    })
    .await
}

/// Binds a mutating policy and waits until new Deployments satisfy `wanted`.
async fn mutated(
    ctx: &TestContext<'_>,
    expression: &str,
    wanted: fn(&Value) -> bool,
) -> Result<()> {
    let spec = json!({
        "reinvocationPolicy": "Never",
        "mutations": [{
            "patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression},
        }],
    });
    with_policy(ctx, "mutating", spec, async || {
        until(async || Ok(wanted(&create(ctx, "deployments", "marker", 1).await?))).await
    })
    .await
}

async fn annotated(ctx: &TestContext<'_>) -> Result<()> {
    let set = r#"
        Object{
            metadata: Object.metadata{
                annotations: {
                    "mutated-by": "admission-policy"
                }
            }
        }"#;
    mutated(ctx, set, |d| d["metadata"]["annotations"]["mutated-by"] == "admission-policy").await
}

async fn scaled(ctx: &TestContext<'_>) -> Result<()> {
    mutated(ctx, "Object{spec: Object.spec{replicas: 1337}}", |deployment| {
        deployment["spec"]["replicas"] == 1337
    })
    .await
}
