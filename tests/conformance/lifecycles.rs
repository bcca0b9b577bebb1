//! Lifecycle tests that do not fit the table in `operations.rs`: immutable objects, Endpoints, nodes, volumes and
//! others.

use crate::wire::{Patch, code, pod, rejected, text, until};
use crate::world::{Test, TestContext};
use anyhow::{Result, ensure};
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-node] ConfigMap should fail to create ConfigMap with empty key [Conformance]",
        |ctx| Box::pin(empty_key(ctx, "configmaps", "value-1")),
    ),
    Test::new(
        "[sig-node] Secrets should fail to create secret due to empty secret key [Conformance]",
        |ctx| Box::pin(empty_key(ctx, "secrets", "dmFsdWUtMQ0K")),
    ),
    Test::new(
        "[sig-storage] ConfigMap should be immutable if `immutable` field is set [Conformance]",
        |ctx| Box::pin(immutable(ctx, "configmaps", ["value-1", "value-2"])),
    ),
    Test::new(
        "[sig-storage] Secrets should be immutable if `immutable` field is set [Conformance]",
        |ctx| Box::pin(immutable(ctx, "secrets", ["dmFsdWUtMQ==", "dmFsdWUtMg=="])),
    ),
    Test::new("[sig-node] PodTemplates should replace a pod template [Conformance]", |ctx| {
        Box::pin(template_replaced(ctx))
    }),
    Test::new(
        "[sig-node] PodTemplates should delete a collection of pod templates [Conformance]",
        |ctx| Box::pin(templates_deleted(ctx)),
    ),
    Test::serial(
        "[sig-node] Node Lifecycle should run through the lifecycle of a node [Conformance]",
        |ctx| Box::pin(node(ctx)),
    ),
    Test::new(
        "[sig-network] Endpoints should test the lifecycle of an Endpoint [Conformance]",
        |ctx| Box::pin(endpoints(ctx)),
    ),
    Test::new(
        "[sig-network] ServiceCIDR and IPAddress API should support ServiceCIDR API operations [Conformance]",
        |ctx| Box::pin(range(ctx)),
    ),
    Test::new(
        "[sig-network] API Server should provide secure master service [Conformance]",
        |ctx| Box::pin(secure_service(ctx)),
    ),
    Test::new(
        "[sig-network] API Server should have Endpoints and EndpointSlices pointing to API Server [Conformance]",
        |ctx| Box::pin(own_endpoints(ctx)),
    ),
    Test::new(
        "[sig-network] Services should find a service from listing all namespaces [Conformance]",
        |ctx| Box::pin(found_service(ctx)),
    ),
    Test::new(
        "[sig-network] Services should complete a service status lifecycle [Conformance]",
        |ctx| Box::pin(service_status(ctx)),
    ),
    Test::new(
        "[sig-scheduling] LimitRange should create a LimitRange with defaults and ensure pod has those defaults applied. [Conformance]",
        |ctx| Box::pin(limit_range(ctx)),
    ),
    Test::new(
        "[sig-storage] CSIInlineVolumes should support CSIVolumeSource in Pod API [Conformance]",
        |ctx| Box::pin(inline_volume(ctx)),
    ),
    Test::new(
        "[sig-storage] PersistentVolumes CSI Conformance should run through the lifecycle of a PV and a PVC [Conformance]",
        |ctx| Box::pin(volumes(ctx)),
    ),
    Test::new(
        "[sig-storage] PersistentVolumes CSI Conformance should apply changes to a pv/pvc status [Conformance]",
        |ctx| Box::pin(volume_statuses(ctx)),
    ),
];

async fn empty_key(ctx: &TestContext<'_>, plural: &str, value: &str) -> Result<()> {
    let object = json!({"metadata": {"name": "empty-key"}, "data": {"": value}});
    rejected(ctx.rest().create(&ctx.path("v1", plural), &object).await, 422).map(drop)
}

/// Everything may change until the object is immutable, and after that only its metadata.
async fn immutable(ctx: &TestContext<'_>, plural: &str, [first, second]: [&str; 2]) -> Result<()> {
    let rest = ctx.rest();
    let collection = ctx.path("v1", plural);
    let path = format!("{collection}/immutable");
    let object = json!({"metadata": {"name": "immutable"}, "data": {"data-1": first}});
    rest.create(&collection, &object).await?;
    rest.update(&path, |object| object["data"]["data-2"] = first.into()).await?;
    rest.update(&path, |object| object["immutable"] = true.into()).await?;
    let changes: [fn(&mut Value, &str); 3] = [
        |object, value| object["data"]["data-1"] = value.into(),
        |object, value| object["data"]["data-3"] = value.into(),
        |object, _| object["immutable"] = false.into(),
    ];
    for change in changes {
        rejected(rest.update(&path, |object| change(object, second)).await, 422)?;
    }
    let label = |object: &mut Value| object["metadata"]["labels"] = json!({"label1": "value1"});
    let labelled = rest.update(&path, label).await?;
    ensure!(labelled["metadata"]["labels"]["label1"] == "value1", "{labelled}");
    rest.delete(&path, &Value::Null).await.map(drop)
}

fn template(name: &str, labels: Value) -> Value {
    json!({
        "metadata": {"name": name, "labels": labels},
        "template": {"spec": {"containers": [{"name": "e2e", "image": "nginx"}]}},
    })
}

async fn template_replaced(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let path = ctx.path("v1", "podtemplates");
    rest.create(&path, &template("e2e", json!({}))).await?;
    let replace = |object: &mut Value| {
        object["metadata"]["annotations"] = json!({"updated": "true"});
    };
    let replaced = rest.update(&format!("{path}/e2e"), replace).await?;
    ensure!(replaced["metadata"]["annotations"]["updated"] == "true", "{replaced}");
    Ok(())
}

async fn templates_deleted(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let path = ctx.path("v1", "podtemplates");
    for name in ["test-podtemplate-1", "test-podtemplate-2", "test-podtemplate-3"] {
        rest.create(&path, &template(name, json!({"podtemplate-set": "true"}))).await?;
    }
    let selected = format!("{path}?labelSelector=podtemplate-set%3Dtrue");
    ensure!(rest.items(&selected).await?.len() == 3, "three are there");
    rest.delete(&selected, &Value::Null).await?;
    ensure!(rest.items(&selected).await?.is_empty(), "none is left");
    Ok(())
}

async fn node(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let label = format!("labelSelector=e2e%3D{}", ctx.namespace());
    let name = format!("e2e-fake-node-{}", ctx.namespace());
    let path = format!("/api/v1/nodes/{name}");
    let mut watch = rest.watch(&format!("/api/v1/nodes?{label}")).await?;
    let node = json!({
        "metadata": {"name": name, "labels": {"e2e": ctx.namespace()}},
        "spec": {"unschedulable": true},
        "status": {
            "phase": "Running",
            "conditions": [{"type": "Ready", "status": "True", "message": "Set from an e2e test"}],
        },
    });
    let created = rest.create("/api/v1/nodes", &node).await?;
    ensure!(created["metadata"]["name"] == name, "{created}");
    watch.expect("ADDED").await?;
    let patch = json!({"metadata": {"labels": {"patched": "true"}}});
    let patched = rest.patch(&path, Patch::Strategic, &patch).await?;
    ensure!(patched["metadata"]["labels"]["patched"] == "true", "{patched}");
    let update = |node: &mut Value| node["metadata"]["labels"]["updated"] = "true".into();
    rest.update(&path, update).await?;
    let seen = |kind: &str, node: &Value| {
        kind == "MODIFIED" && node["metadata"]["labels"]["updated"] == "true"
    };
    watch.until(seen).await?;
    let condition = json!({"type": "StatusPatch", "status": "True", "reason": "E2E"});
    let patch = json!({"status": {"conditions": [condition]}});
    let patched = rest.patch(&format!("{path}/status"), Patch::Strategic, &patch).await?;
    let conditions = patched["status"]["conditions"].as_array().cloned().unwrap_or_default();
    ensure!(conditions.iter().any(|found| found["type"] == "StatusPatch"), "{patched}");
    let selected = format!("/api/v1/nodes?{label}");
    ensure!(rest.items(&selected).await?.len() == 1, "one is there");
    rest.delete(&selected, &Value::Null).await?;
    watch.until(|kind, _| kind == "DELETED").await?;
    rest.gone(&path).await
}

async fn endpoints(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let path = ctx.path("v1", "endpoints");
    let label = format!("labelSelector=test-endpoint-static%3D{}", ctx.namespace());
    let object = json!({
        "metadata": {"name": "testservice", "labels": {"test-endpoint-static": ctx.namespace()}},
        "subsets": [{
            "addresses": [{"ip": "10.0.0.24"}],
            "ports": [{"name": "http", "port": 80, "protocol": "TCP"}],
        }],
    });
    let mut watch = rest.watch(&format!("{path}?{label}")).await?;
    rest.create(&path, &object).await?;
    watch.expect("ADDED").await?;
    let everywhere = format!("/api/v1/endpoints?{label}");
    ensure!(rest.items(&everywhere).await?.len() == 1, "one is there");
    let one = format!("{path}/testservice");
    let update =
        |object: &mut Value| object["metadata"]["labels"]["test-service"] = "updated".into();
    rest.update(&one, update).await?;
    let seen = watch.until(|kind, _| kind == "MODIFIED").await?;
    ensure!(seen["metadata"]["labels"]["test-service"] == "updated", "{seen}");
    let patch = json!({
        "metadata": {"labels": {"test-service": "patched"}},
        "subsets": [{
            "addresses": [{"ip": "10.0.0.25"}], "ports": [{"name": "http-test", "port": 8080}],
        }],
    });
    rest.patch(&one, Patch::Strategic, &patch).await?;
    let patched = rest.get(&one).await?;
    ensure!(patched["metadata"]["labels"]["test-service"] == "patched", "{patched}");
    let subset = &patched["subsets"][0];
    ensure!(subset["addresses"][0]["ip"] == "10.0.0.25", "{patched}");
    ensure!(subset["ports"][0]["name"] == "http-test", "{patched}");
    ensure!(subset["ports"][0]["port"] == 8080, "{patched}");
    rest.delete(&format!("{path}?{label}"), &Value::Null).await?;
    watch.until(|kind, _| kind == "DELETED").await?;
    rejected(rest.get(&one).await, 404).map(drop)
}

/// The default ServiceCIDR, which every cluster has.
async fn range(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let ranges = "/apis/networking.k8s.io/v1/servicecidrs";
    let path = format!("{ranges}/kubernetes");
    let patch = json!({"metadata": {"annotations": {"patched": "true"}}});
    let patched = rest.patch(&path, Patch::Merge, &patch).await?;
    ensure!(patched["metadata"]["annotations"]["patched"] == "true", "{patched}");
    let set = |range: &mut Value| range["metadata"]["annotations"]["updated"] = "true".into();
    let updated = rest.update(&path, set).await?;
    ensure!(updated["metadata"]["annotations"]["updated"] == "true", "{updated}");
    ensure!(!rest.items(ranges).await?.is_empty(), "none is listed");
    rest.watch(ranges).await?.expect("ADDED").await.map(drop)
}

async fn secure_service(ctx: &TestContext<'_>) -> Result<()> {
    let path = "/api/v1/namespaces/default/services/kubernetes";
    ctx.rest().get(path).await.map(drop)
}

async fn own_endpoints(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let path = "/api/v1/namespaces/default/endpoints/kubernetes";
    let endpoints = rest.get(path).await?;
    let subset = &endpoints["subsets"][0];
    ensure!(subset["addresses"][0]["ip"].is_string(), "{endpoints}");
    let selector = "labelSelector=kubernetes.io%2Fservice-name%3Dkubernetes";
    let slices = format!("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices?{selector}");
    let slices = rest.items(&slices).await?;
    ensure!(!slices.is_empty(), "no slices");
    for slice in &slices {
        ensure!(slice["ports"][0]["name"] == subset["ports"][0]["name"], "{slice}");
        ensure!(slice["ports"][0]["port"] == subset["ports"][0]["port"], "{slice}");
        ensure!(!slice["endpoints"].as_array().is_none_or(Vec::is_empty), "{slice}");
    }
    Ok(())
}

async fn found_service(ctx: &TestContext<'_>) -> Result<()> {
    let services = ctx.rest().items("/api/v1/services").await?;
    let own = |service: &Value| {
        service["metadata"]["name"] == "kubernetes" && service["metadata"]["namespace"] == "default"
    };
    ensure!(services.iter().any(own), "{services:?}");
    Ok(())
}

async fn service_status(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let path = ctx.path("v1", "services");
    let service = json!({
        "metadata": {"name": "test-service", "labels": {"test-service-static": "true"}},
        "spec": {"type": "LoadBalancer", "ports": [
            {"name": "http", "protocol": "TCP", "port": 80, "targetPort": 80},
        ]},
    });
    let mut watch = rest.watch(&format!("{path}?labelSelector=test-service-static%3Dtrue")).await?;
    rest.create(&path, &service).await?;
    watch.expect("ADDED").await?;
    let one = format!("{path}/test-service");
    let sub = format!("{path}/test-service/status");
    let balancer = json!({"ingress": [{"ip": "203.0.113.1"}]});
    let patch = json!({
        "metadata": {"annotations": {"patchedstatus": "true"}},
        "status": {"loadBalancer": balancer},
    });
    rest.patch(&sub, Patch::Merge, &patch).await?;
    let seen = watch.until(|_, s| s["metadata"]["annotations"]["patchedstatus"] == "true").await?;
    ensure!(seen["status"]["loadBalancer"]["ingress"][0]["ip"] == "203.0.113.1", "{seen}");
    let condition = json!({
        "type": "StatusUpdate", "status": "True", "reason": "E2E",
        "message": "Set from an e2e test", "lastTransitionTime": "2026-01-02T03:04:05Z",
    });
    let add = |service: &mut Value| service["status"]["conditions"] = json!([condition]);
    rest.update(&sub, add).await?;
    let has = |_: &str, service: &Value| service["status"]["conditions"][0]["reason"] == "E2E";
    watch.until(has).await?;
    let patch = json!({"metadata": {"labels": {"test-service": "patched"}}});
    rest.patch(&one, Patch::Strategic, &patch).await?;
    watch.until(|_, s| s["metadata"]["labels"]["test-service"] == "patched").await?;
    rest.delete(&one, &Value::Null).await?;
    watch.until(|kind, _| kind == "DELETED").await.map(drop)
}

async fn limit_range(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let list = |cpu: &str, memory: &str, storage: &str| json!({"cpu": cpu, "memory": memory, "ephemeral-storage": storage});
    let range = json!({"metadata": {"name": "limit-range"}, "spec": {"limits": [{
        "type": "Container",
        "min": list("50m", "100Mi", "100Gi"), "max": list("500m", "500Mi", "500Gi"),
        "default": list("500m", "500Mi", "500Gi"),
        "defaultRequest": list("100m", "200Mi", "200Gi"),
    }]}});
    let ranges = ctx.path("v1", "limitranges");
    let pods = ctx.path("v1", "pods");
    rest.create(&ranges, &range).await?;
    let requesting = |name: &str, requests: Value, limits: Value| {
        let mut pod = pod(name);
        let resources = json!({"requests": requests, "limits": limits});
        pod["spec"]["containers"][0]["resources"] = resources;
        pod
    };
    let bare = rest.create(&pods, &requesting("no-resources", json!({}), json!({}))).await?;
    let resources = &bare["spec"]["containers"][0]["resources"];
    ensure!(resources["requests"] == list("100m", "200Mi", "200Gi"), "{bare}");
    ensure!(resources["limits"] == list("500m", "500Mi", "500Gi"), "{bare}");
    let some =
        requesting("partial", json!({"cpu": "150m", "memory": "150Mi"}), json!({"cpu": "300m"}));
    let partial = rest.create(&pods, &some).await?;
    let resources = &partial["spec"]["containers"][0]["resources"];
    ensure!(resources["requests"] == list("150m", "150Mi", "200Gi"), "{partial}");
    ensure!(resources["limits"] == list("300m", "500Mi", "500Gi"), "{partial}");
    let little = requesting("little", list("10m", "50Mi", "50Gi"), json!({}));
    rejected(rest.create(&pods, &little).await, 403)?;
    let much = requesting("much", list("600m", "600Mi", "600Gi"), json!({}));
    ensure!(rest.create(&pods, &much).await.is_err(), "more than the default limit");
    let min = json!({"cpu": "9m", "memory": "49Mi", "ephemeral-storage": "49Gi"});
    let path = format!("{ranges}/limit-range");
    rest.update(&path, |range| range["spec"]["limits"][0]["min"] = min.clone()).await?;
    // A member may briefly still use the previous LimitRange.
    until(async || match rest.create(&pods, &little).await {
        Ok(_) => Ok(true),
        Err(error) if code(&error) == 403 => Ok(false),
        Err(error) => Err(error),
    })
    .await?;
    rejected(
        rest.create(
            &pods,
            &requesting("more", list("600m", "50Mi", "50Gi"), list("600m", "500Mi", "500Gi")),
        )
        .await,
        403,
    )?;
    rest.delete(&path, &Value::Null).await?;
    rest.gone(&path).await
}

async fn inline_volume(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let driver = format!("inline-driver-{}", ctx.namespace());
    let drivers = "/apis/storage.k8s.io/v1/csidrivers";
    let modes =
        json!({"metadata": {"name": driver}, "spec": {"volumeLifecycleModes": ["Ephemeral"]}});
    rest.create(drivers, &modes).await?;
    let mut pod = pod("inline");
    pod["metadata"]["labels"] = json!({"inline": "true"});
    pod["spec"]["nodeSelector"] = json!({"nowhere": "true"});
    pod["spec"]["volumes"] = json!([{"name": "inline", "csi": {"driver": driver}}]);
    let path = ctx.path("v1", "pods");
    rest.create(&path, &pod).await?;
    let read = rest.get(&format!("{path}/inline")).await?;
    let volumes = read["spec"]["volumes"].as_array().cloned().unwrap_or_default();
    ensure!(volumes.iter().any(|volume| volume["csi"]["driver"] == driver), "{read}");
    let patch = json!({"metadata": {"labels": {"patched": "true"}}});
    rest.patch(&format!("{path}/inline"), Patch::Strategic, &patch).await?;
    let selected = format!("{path}?labelSelector=patched%3Dtrue");
    ensure!(rest.items(&selected).await?.len() == 1, "one is there");
    rest.delete(&selected, &Value::Null).await?;
    rest.gone(&format!("{path}/inline")).await?;
    rest.delete(&format!("{drivers}/{driver}"), &Value::Null).await.map(drop)
}

/// Creates a volume and a claim of different classes without a provisioner, so that they are never bound.
async fn volume_and_claim(ctx: &TestContext<'_>, number: usize) -> Result<(String, String)> {
    let name = format!("{}-{number}", ctx.namespace());
    let class = ctx.namespace();
    let volume = json!({
        "metadata": {"name": name, "labels": {"e2e-pv": class}},
        "spec": {
            "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2Gi"},
            "persistentVolumeReclaimPolicy": "Retain", "storageClassName": class,
            "csi": {"driver": "inline.example.com", "volumeHandle": "e2e-conformance"},
        },
    });
    let claim = json!({"metadata": {"name": name, "labels": {"e2e-pvc": class}}, "spec": {
        "accessModes": ["ReadWriteOnce"], "storageClassName": format!("{class}-other"),
        "resources": {"requests": {"storage": "2Gi"}},
    }});
    let rest = ctx.rest();
    rest.create("/api/v1/persistentvolumes", &volume).await?;
    let claims = ctx.path("v1", "persistentvolumeclaims");
    rest.create(&claims, &claim).await?;
    Ok((format!("/api/v1/persistentvolumes/{name}"), format!("{claims}/{name}")))
}

async fn volumes(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let (volume, claim) = volume_and_claim(ctx, 1).await?;
    let claims = ctx.path("v1", "persistentvolumeclaims");
    let of_volumes =
        format!("/api/v1/persistentvolumes?labelSelector=e2e-pv%3D{}", ctx.namespace());
    ensure!(rest.items(&of_volumes).await?.len() == 1, "one volume is there");
    ensure!(rest.items(&claims).await?.len() == 1, "one claim is there");
    for path in [&claim, &volume] {
        let patch = json!({"metadata": {"labels": {"e2e": "patched"}}});
        let patched = rest.patch(path, Patch::Strategic, &patch).await?;
        ensure!(patched["metadata"]["labels"]["e2e"] == "patched", "{patched}");
        ensure!(rest.get(path).await?["metadata"]["uid"] == patched["metadata"]["uid"]);
        rest.delete(path, &Value::Null).await?;
        rest.gone(path).await?;
    }
    let (volume, claim) = volume_and_claim(ctx, 2).await?;
    let label = format!("labelSelector=e2e%3D{}", ctx.namespace());
    for (path, collection, everywhere) in [
        (&claim, claims.as_str(), "/api/v1/persistentvolumeclaims"),
        (&volume, "/api/v1/persistentvolumes", "/api/v1/persistentvolumes"),
    ] {
        let set = |object: &mut Value| object["metadata"]["labels"]["e2e"] = ctx.namespace().into();
        rest.update(path, set).await?;
        ensure!(rest.items(&format!("{everywhere}?{label}")).await?.len() == 1, "one is there");
        rest.delete(&format!("{collection}?{label}"), &Value::Null).await?;
        rest.gone(path).await?;
    }
    Ok(())
}

async fn volume_statuses(ctx: &TestContext<'_>) -> Result<()> {
    let rest = ctx.rest();
    let (volume, claim) = volume_and_claim(ctx, 1).await?;
    let condition = |kind: &str| {
        json!({
            "type": kind, "status": "True", "reason": "E2E", "message": "Set from an e2e test",
        })
    };
    let sub = format!("{claim}/status");
    ensure!(rest.get(&sub).await?["status"]["phase"] == "Pending", "a new claim is pending");
    let patch = json!({
        "metadata": {"annotations": {"e2e": "patched"}},
        "status": {"conditions": [condition("StatusPatched")]},
    });
    let patched = rest.patch(&sub, Patch::Strategic, &patch).await?;
    ensure!(patched["status"]["conditions"][0]["type"] == "StatusPatched", "{patched}");
    let set = |claim: &mut Value| {
        claim["status"]["conditions"] =
            json!([condition("StatusPatched"), condition("StatusUpdated")]);
    };
    let updated = rest.update(&sub, set).await?;
    ensure!(updated["status"]["conditions"][1]["type"] == "StatusUpdated", "{updated}");
    let sub = format!("{volume}/status");
    let patch = json!({"status": {"message": "StatusPatched", "reason": "E2E"}});
    let patched = rest.patch(&sub, Patch::Strategic, &patch).await?;
    ensure!(patched["status"]["message"] == "StatusPatched", "{patched}");
    let set = |volume: &mut Value| volume["status"]["message"] = "StatusUpdated".into();
    let updated = rest.update(&sub, set).await?;
    ensure!(text(&updated, "/status/message")? == "StatusUpdated", "{updated}");
    ensure!(updated["status"]["reason"] == "E2E", "{updated}");
    rest.delete(&claim, &Value::Null).await?;
    rest.delete(&volume, &Value::Null).await?;
    rest.gone(&volume).await
}
