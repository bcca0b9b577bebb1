//! ResourceQuota: usage is counted promptly, and limits are enforced.

use crate::wire::{Patch, Rest, rejected, text};
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, ensure};
use rkube_api::quantity::Quantity;
use serde_json::{Map, Value, json};

macro_rules! tests {
    ($($title:literal => $run:expr;)*) => {
        pub const TESTS: &[Test] = &[$(Test::new(
            concat!("[sig-api-machinery] ResourceQuota should ", $title, " [Conformance]"),
            |ctx| Box::pin($run(ctx)),
        )),*];
    };
}

tests! {
    "create a ResourceQuota and ensure its status is promptly calculated." => promptly;
    "create a ResourceQuota and capture the life of a service." => services;
    "create a ResourceQuota and capture the life of a secret." => secrets;
    "create a ResourceQuota and capture the life of a configMap." => config_maps;
    "create a ResourceQuota and capture the life of a pod." => pods;
    "create a ResourceQuota and capture the life of a replication controller." => controllers;
    "create a ResourceQuota and capture the life of a replica set." => replica_sets;
    "verify ResourceQuota with terminating scopes." => terminating;
    "verify ResourceQuota with best effort scope." => best_effort;
    "be able to update and delete ResourceQuota." => update_and_delete;
    "manage the lifecycle of a ResourceQuota" => lifecycle;
    "apply changes to a resourcequota status" => status;
}

/// The quotas of the test's namespace.
struct Quotas<'a> {
    ctx: &'a TestContext<'a>,
    rest: Rest,
}

impl<'a> Quotas<'a> {
    fn new(ctx: &'a TestContext<'a>) -> Self {
        Self { ctx, rest: ctx.rest() }
    }

    /// Creates upstream's test quota, with the additional limits in `more`.
    async fn with_test_quota(ctx: &'a TestContext<'a>, more: Value) -> Result<Self> {
        let quotas = Self::new(ctx);
        let mut hard = json!({
            "pods": "5", "services": "10", "services.nodeports": "1",
            "services.loadbalancers": "1", "replicationcontrollers": "10",
            "resourcequotas": "1", "cpu": "1", "memory": "500Mi", "configmaps": "10",
            "secrets": "10", "persistentvolumeclaims": "10", "requests.storage": "10Gi",
            "ephemeral-storage": "50Gi", "count/replicasets.apps": "5",
            "gold.storageclass.storage.k8s.io/requests.storage": "10Gi",
            "gold.storageclass.storage.k8s.io/persistentvolumeclaims": "10",
            "requests.example.com/dongle": "3",
        });
        merge(&mut hard, more);
        quotas.create("test-quota", json!({"hard": hard})).await?;
        quotas.used("test-quota", json!({"resourcequotas": "1"})).await?;
        Ok(quotas)
    }

    async fn create(&self, name: &str, spec: Value) -> Result<Value> {
        let quota = json!({"metadata": {"name": name}, "spec": spec});
        self.rest.create(&self.ctx.path("v1", "resourcequotas"), &quota).await
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.ctx.path("v1", "resourcequotas"))
    }

    /// Waits until the quota's status reports this usage.
    async fn used(&self, name: &str, used: Value) -> Result<()> {
        let wanted = |quota: &Value| contains(&quota["status"]["used"], &used);
        self.rest.wait(&self.path(name), wanted).await.with_context(|| format!("{used}"))?;
        Ok(())
    }
}

fn merge(into: &mut Value, more: Value) {
    if let (Value::Object(into), Value::Object(more)) = (into, more) {
        into.extend(more);
    }
}

/// Whether `all` contains every quantity of `some`.
fn contains(all: &Value, some: &Value) -> bool {
    let equal = |(name, amount): (&String, &Value)| match (
        Quantity::from_value(&all[name]),
        Quantity::from_value(amount),
    ) {
        (Ok(found), Ok(wanted)) => found == wanted,
        _ => false,
    };
    some.as_object().into_iter().flatten().all(equal)
}

/// The same resource names, each with a quantity of zero.
fn nothing(of: &Value) -> Value {
    let names = of.as_object().into_iter().flatten();
    Value::Object(names.map(|(name, _)| (name.clone(), "0".into())).collect::<Map<_, _>>())
}

async fn promptly(ctx: &TestContext<'_>) -> Result<()> {
    Quotas::with_test_quota(ctx, json!({})).await.map(drop)
}

fn service(name: &str, kind: &str, node_ports: bool) -> Value {
    json!({"metadata": {"name": name}, "spec": {
        "type": kind, "ports": [{"port": 80, "targetPort": 80}],
        "allocateLoadBalancerNodePorts": (kind == "LoadBalancer").then_some(node_ports),
    }})
}

async fn services(ctx: &TestContext<'_>) -> Result<()> {
    let quotas = Quotas::with_test_quota(ctx, json!({})).await?;
    let path = ctx.path("v1", "services");
    for (name, kind) in [("test-service", "ClusterIP"), ("test-service-np", "NodePort")] {
        quotas.rest.create(&path, &service(name, kind, false)).await?;
    }
    let balanced = service("test-service-lb", "LoadBalancer", true);
    rejected(quotas.rest.create(&path, &balanced).await, 403)?;
    let used = json!({"resourcequotas": "1", "services": "2", "services.nodeports": "1"});
    quotas.used("test-quota", used).await?;
    for name in ["test-service", "test-service-np"] {
        quotas.rest.delete(&format!("{path}/{name}"), &Value::Null).await?;
    }
    quotas.used("test-quota", json!({"services": "0", "services.nodeports": "0"})).await
}

/// Checks that an object counts against a quota resource from its creation until its deletion.
async fn check_counted(
    ctx: &TestContext<'_>,
    counted: &str,
    (version, plural): (&str, &str),
    object: Value,
) -> Result<()> {
    let path = ctx.path(version, plural);
    let before = ctx.rest().items(&path).await?.len();
    let quotas = Quotas::with_test_quota(ctx, json!({counted: "10"})).await?;
    quotas.used("test-quota", json!({counted: before})).await?;
    let created = quotas.rest.create(&path, &object).await?;
    quotas.used("test-quota", json!({counted: before + 1})).await?;
    let one = format!("{path}/{}", text(&created, "/metadata/name")?);
    quotas.rest.delete(&one, &json!({"propagationPolicy": "Background"})).await?;
    quotas.used("test-quota", json!({counted: before})).await
}

async fn secrets(ctx: &TestContext<'_>) -> Result<()> {
    let secret = json!({"metadata": {"name": "test-secret"}, "data": {"data-1": "dmFsdWUtMQ0K"}});
    check_counted(ctx, "secrets", ("v1", "secrets"), secret).await
}

async fn config_maps(ctx: &TestContext<'_>) -> Result<()> {
    let ca = format!("{}/kube-root-ca.crt", ctx.path("v1", "configmaps"));
    ctx.rest().wait(&ca, |_| true).await?;
    let map = json!({"metadata": {"name": "test-configmap"}, "data": {"a": "b"}});
    check_counted(ctx, "configmaps", ("v1", "configmaps"), map).await
}

fn replicated(name: &str, selector: Value) -> Value {
    json!({"metadata": {"name": name}, "spec": {
        "replicas": 0, "selector": selector,
        "template": {
            "metadata": {"labels": {"name": name}},
            "spec": {"containers": [{"name": name, "image": "nginx"}]},
        },
    }})
}

async fn controllers(ctx: &TestContext<'_>) -> Result<()> {
    let object = replicated("test-rc", json!({"name": "test-rc"}));
    check_counted(ctx, "replicationcontrollers", ("v1", "replicationcontrollers"), object).await
}

async fn replica_sets(ctx: &TestContext<'_>) -> Result<()> {
    let object = replicated("test-rs", json!({"matchLabels": {"name": "test-rs"}}));
    check_counted(ctx, "count/replicasets.apps", ("apps/v1", "replicasets"), object).await
}

/// An unschedulable pod with these resources.
fn pod(name: &str, requests: &Value, limits: &Value) -> Value {
    json!({"metadata": {"name": name}, "spec": {
        "nodeSelector": {"x-test.k8s.io/unsatisfiable": "not-schedulable"},
        "containers": [{
            "name": "pause", "image": "pause",
            "resources": {"requests": requests, "limits": limits},
        }],
    }})
}

async fn pods(ctx: &TestContext<'_>) -> Result<()> {
    let quotas = Quotas::with_test_quota(ctx, json!({})).await?;
    let path = ctx.path("v1", "pods");
    let dongles = json!({"example.com/dongle": "2"});
    let mut requests = json!({"cpu": "500m", "memory": "252Mi", "ephemeral-storage": "30Gi"});
    merge(&mut requests, dongles.clone());
    quotas.rest.create(&path, &pod("test-pod", &requests, &dongles)).await?;
    let used = json!({
        "resourcequotas": "1", "pods": "1", "cpu": "500m", "memory": "252Mi",
        "ephemeral-storage": "30Gi", "requests.example.com/dongle": "2",
    });
    quotas.used("test-quota", used.clone()).await?;
    let more = pod("fail-pod", &json!({"cpu": "600m", "memory": "100Mi"}), &json!({}));
    rejected(quotas.rest.create(&path, &more).await, 403)?;
    let mut requests = json!({"cpu": "500m", "memory": "100Mi", "ephemeral-storage": "10Gi"});
    merge(&mut requests, dongles.clone());
    let more = pod("fail-pod-for-extended-resource", &requests, &dongles);
    let why = rejected(quotas.rest.create(&path, &more).await, 403)?;
    ensure!(why.contains("requests.example.com/dongle=2"), "{why}");
    let less = json!({"cpu": "100m", "memory": "100Mi", "ephemeral-storage": "10Gi"});
    let request_less = |pod: &mut Value| {
        pod["spec"]["containers"][0]["resources"]["requests"] = less.clone();
    };
    let one = format!("{path}/test-pod");
    rejected(quotas.rest.update(&one, request_less).await, 422)?;
    quotas.used("test-quota", used.clone()).await?;
    let now = json!({"gracePeriodSeconds": 0});
    quotas.rest.delete(&one, &now).await?;
    let mut left = nothing(&used);
    left["resourcequotas"] = "1".into();
    quotas.used("test-quota", left).await
}

/// Each pod counts only against the quota of its own scope.
async fn two_scopes(
    ctx: &TestContext<'_>,
    hard: Value,
    [(first, first_pod), (second, second_pod)]: [(&str, Value); 2],
    used: Value,
) -> Result<()> {
    let quotas = Quotas::new(ctx);
    let path = ctx.path("v1", "pods");
    for scope in [first, second] {
        let spec = json!({"hard": hard.clone(), "scopes": [scope]});
        quotas.create(&scope.to_lowercase(), spec).await?;
        quotas.used(&scope.to_lowercase(), nothing(&used)).await?;
    }
    for (own, other, pod) in [(first, second, first_pod), (second, first, second_pod)] {
        let created = quotas.rest.create(&path, &pod).await?;
        quotas.used(&own.to_lowercase(), used.clone()).await?;
        quotas.used(&other.to_lowercase(), nothing(&used)).await?;
        let one = format!("{path}/{}", text(&created, "/metadata/name")?);
        quotas.rest.delete(&one, &json!({"gracePeriodSeconds": 0})).await?;
        quotas.used(&own.to_lowercase(), nothing(&used)).await?;
    }
    Ok(())
}

async fn terminating(ctx: &TestContext<'_>) -> Result<()> {
    let hard = json!({
        "pods": "5", "requests.cpu": "1", "requests.memory": "500Mi", "limits.cpu": "2",
        "limits.memory": "1Gi",
    });
    let used = json!({
        "pods": "1", "requests.cpu": "500m", "requests.memory": "200Mi", "limits.cpu": "1",
        "limits.memory": "400Mi",
    });
    let (requests, limits) =
        (json!({"cpu": "500m", "memory": "200Mi"}), json!({"cpu": "1", "memory": "400Mi"}));
    let long = pod("test-pod", &requests, &limits);
    let mut ending = pod("terminating-pod", &requests, &limits);
    ending["spec"]["activeDeadlineSeconds"] = 3600.into();
    two_scopes(ctx, hard, [("NotTerminating", long), ("Terminating", ending)], used).await
}

async fn best_effort(ctx: &TestContext<'_>) -> Result<()> {
    let none = pod("besteffort-pod", &json!({}), &json!({}));
    let (requests, limits) =
        (json!({"cpu": "500m", "memory": "200Mi"}), json!({"cpu": "1", "memory": "400Mi"}));
    let some = pod("burstable-pod", &requests, &limits);
    let scopes = [("BestEffort", none), ("NotBestEffort", some)];
    two_scopes(ctx, json!({"pods": "5"}), scopes, json!({"pods": "1"})).await
}

async fn update_and_delete(ctx: &TestContext<'_>) -> Result<()> {
    let quotas = Quotas::new(ctx);
    let created =
        quotas.create("test-quota", json!({"hard": {"cpu": "1", "memory": "500Mi"}})).await?;
    let path = quotas.path("test-quota");
    let read = quotas.rest.get(&path).await?;
    ensure!(read["spec"] == created["spec"] && read["spec"]["hard"]["cpu"] == "1", "{read}");
    let hard = json!({"cpu": "500m", "memory": "250Mi"});
    let updated = quotas.rest.update(&path, |quota| quota["spec"]["hard"] = hard.clone()).await?;
    ensure!(updated["spec"]["hard"] == hard, "{updated}");
    ensure!(quotas.rest.get(&path).await?["spec"]["hard"] == hard);
    quotas.rest.delete(&path, &Value::Null).await?;
    rejected(quotas.rest.get(&path).await, 404).map(drop)
}

async fn lifecycle(ctx: &TestContext<'_>) -> Result<()> {
    let quotas = Quotas::new(ctx);
    let label = json!({"e2e-test": ctx.namespace()});
    let quota = json!({
        "metadata": {"name": "quota", "labels": label},
        "spec": {"hard": {"cpu": "1", "memory": "500Mi"}},
    });
    let path = ctx.path("v1", "resourcequotas");
    quotas.rest.create(&path, &quota).await?;
    let everywhere = format!("/api/v1/resourcequotas?labelSelector=e2e-test={}", ctx.namespace());
    ensure!(quotas.rest.items(&everywhere).await?.len() == 1, "one is there");
    let patch = json!({
        "metadata": {"labels": {"patched": "true"}}, "spec": {"hard": {"memory": "750Mi"}},
    });
    let patched = quotas.rest.patch(&quotas.path("quota"), Patch::Strategic, &patch).await?;
    ensure!(patched["metadata"]["labels"]["patched"] == "true", "{patched}");
    ensure!(patched["spec"]["hard"] == json!({"cpu": "1", "memory": "750Mi"}), "{patched}");
    let patched = format!("{path}?labelSelector=patched=true");
    quotas.rest.delete(&patched, &Value::Null).await?;
    ensure!(quotas.rest.items(&patched).await?.is_empty(), "still there");
    Ok(())
}

/// The status keeps what a client writes until the controller corrects it.
async fn status(ctx: &TestContext<'_>) -> Result<()> {
    let quotas = Quotas::new(ctx);
    let collection = ctx.path("v1", "resourcequotas");
    let start = quotas.rest.get(&collection).await?;
    let version = text(&start, "/metadata/resourceVersion")?;
    let mut watch = quotas.rest.watch(&format!("{collection}?resourceVersion={version}")).await?;
    let first = json!({"cpu": "500m", "memory": "500Mi"});
    quotas.create("quota", json!({"hard": first})).await?;
    let (path, sub) = (quotas.path("quota"), quotas.path("quota/status"));
    quotas.rest.update(&sub, |quota| quota["status"] = json!({"hard": first})).await?;
    let has_limits = |hard: &Value| {
        let hard = hard.clone();
        move |_: &str, quota: &Value| quota["status"]["hard"] == hard
    };
    watch.until(has_limits(&first)).await?;
    let second = json!({"cpu": "1", "memory": "1Gi"});
    let hard = json!({"spec": {"hard": second}});
    quotas.rest.patch(&path, Patch::Strategic, &hard).await?;
    let hard = json!({"status": {"hard": second}});
    quotas.rest.patch(&sub, Patch::Strategic, &hard).await?;
    watch.until(has_limits(&second)).await?;
    let read = quotas.rest.get(&sub).await?;
    ensure!(read["status"]["hard"] == second, "{read}");
    let third = json!({"cpu": "2", "memory": "2Gi"});
    let hard = json!({"status": {"hard": third}});
    let patched = quotas.rest.patch(&sub, Patch::Strategic, &hard).await?;
    ensure!(patched["status"]["hard"] == third, "{patched}");
    ensure!(patched["spec"]["hard"] == second, "{patched}");
    watch.until(has_limits(&third)).await?;
    watch.until(has_limits(&second)).await?;
    ensure!(quotas.rest.get(&path).await?["spec"]["hard"] == second);
    Ok(())
}
