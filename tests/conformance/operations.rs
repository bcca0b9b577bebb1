//! The steps that upstream's "API operations" and "lifecycle" tests share: a kind is found in discovery, created, read,
//! listed, watched, patched, updated, given a status, deleted, and deleted as a collection. One table row per kind
//! specifies the differences.

use crate::wire::{Patch, Rest, at, code, collection, name, text};
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

/// A kind, and the operations that the suite tests on it.
struct Operations {
    /// The `apiVersion`, such as "v1" or "apps/v1".
    version: &'static str,
    plural: &'static str,
    namespaced: bool,
    /// Builds the `number`-th object of the kind. It has no metadata, except for a name if the kind cannot use a
    /// generated one.
    object: fn(ctx: &TestContext<'_>, number: usize) -> Value,
    /// A merge patch of mutable fields, or null if there are none.
    change: fn() -> Value,
    /// A merge patch of `status`, or null if there is no such subresource.
    status: fn() -> Value,
}

impl Operations {
    const fn new(
        version: &'static str,
        plural: &'static str,
        object: fn(&TestContext<'_>, usize) -> Value,
    ) -> Self {
        Self {
            version,
            plural,
            namespaced: true,
            object,
            change: || Value::Null,
            status: || Value::Null,
        }
    }

    const fn cluster_scoped(mut self) -> Self {
        self.namespaced = false;
        self
    }

    const fn changed(mut self, change: fn() -> Value) -> Self {
        self.change = change;
        self
    }

    const fn status(mut self, status: fn() -> Value) -> Self {
        self.status = status;
        self
    }

    async fn run(&self, ctx: &TestContext<'_>) -> Result<()> {
        let rest = ctx.rest();
        let run = Run {
            kind: self,
            rest: &rest,
            path: collection(
                self.version,
                if self.namespaced { ctx.namespace() } else { "" },
                self.plural,
            ),
            selector: format!("labelSelector=special%3D{}", ctx.namespace()),
        };
        run.discovered().await?;
        let created = run.created(ctx).await?;
        run.changed(&created).await?;
        run.given_a_status(&created).await?;
        run.removed(&created).await
    }
}

/// A run of the operations against one kind.
struct Run<'a> {
    kind: &'a Operations,
    rest: &'a Rest,
    path: String,
    selector: String,
}

impl Run<'_> {
    fn selected(&self) -> String {
        format!("{}?{}", self.path, self.selector)
    }

    fn one(&self, object: &Value) -> Result<String> {
        Ok(format!("{}/{}", self.path, name(object)?))
    }

    /// Checks that discovery lists the group, its version, and the resource with its subresources.
    async fn discovered(&self) -> Result<()> {
        let version = self.kind.version;
        let list = match version.split_once('/') {
            Some((group, _)) => {
                let has = |group: &Value| {
                    group["versions"].as_array().is_some_and(|versions| {
                        versions.iter().any(|found| found["groupVersion"] == version)
                    })
                };
                let groups = self.rest.get("/apis").await?;
                let groups = at(&groups, "/groups")?.as_array().context("groups")?;
                ensure!(groups.iter().any(|g| g["name"] == group && has(g)), "{version} in /apis");
                let group = self.rest.get(&format!("/apis/{group}")).await?;
                ensure!(has(&group), "{version} in {group}");
                self.rest.get(&format!("/apis/{version}")).await?
            }
            None => self.rest.get(&format!("/api/{version}")).await?,
        };
        let resources = at(&list, "/resources")?.as_array().context("resources")?;
        let found = |name: &str| resources.iter().any(|resource| resource["name"] == name);
        ensure!(found(self.kind.plural), "{} in {list}", self.kind.plural);
        let status = format!("{}/status", self.kind.plural);
        ensure!((self.kind.status)().is_null() || found(&status), "{status} in {list}");
        Ok(())
    }

    /// Creates three objects, reads the last one and lists them.
    async fn created(&self, ctx: &TestContext<'_>) -> Result<Value> {
        let mut last = Value::Null;
        for number in 0..3 {
            let mut object = (self.kind.object)(ctx, number);
            object["metadata"]["labels"]["special"] = ctx.namespace().into();
            if object["metadata"]["name"].is_null() {
                object["metadata"]["generateName"] = "e2e-example-".into();
            }
            last = self.rest.create(&self.path, &object).await?;
        }
        let read = self.rest.get(&self.one(&last)?).await?;
        ensure!(read["metadata"]["uid"] == last["metadata"]["uid"], "another object: {read}");
        let list = self.rest.items(&self.selected()).await?;
        ensure!(list.len() == 3, "3 are there, {} are listed", list.len());
        let everywhere = collection(self.kind.version, "", self.kind.plural);
        let list = self.rest.items(&format!("{everywhere}?{}", self.selector)).await?;
        ensure!(list.len() == 3, "3 are there, {} are listed of all namespaces", list.len());
        Ok(last)
    }

    /// Patches and updates the object, and checks that a watch reports both changes.
    async fn changed(&self, created: &Value) -> Result<()> {
        let one = self.one(created)?;
        let list = self.rest.get(&self.selected()).await?;
        let version = text(&list, "/metadata/resourceVersion")?;
        let from = format!("{}&resourceVersion={version}", self.selected());
        let mut watch = self.rest.watch(&from).await?;
        let mut patch = (self.kind.change)();
        patch["metadata"]["annotations"]["patched"] = "true".into();
        let patched = self.rest.patch(&one, Patch::Merge, &patch).await?;
        is_in(&patched, &patch)?;
        let updated = self
            .rest
            .update(&one, |object| {
                object["metadata"]["annotations"]["updated"] = "true".into();
            })
            .await?;
        is_in(&updated, &patch)?;
        is_in(&updated, &json!({"metadata": {"annotations": {"updated": "true"}}}))?;
        let uid = &created["metadata"]["uid"];
        for annotation in ["patched", "updated"] {
            let seen = |kind: &str, object: &Value| {
                kind == "MODIFIED"
                    && object["metadata"]["uid"] == *uid
                    && object["metadata"]["annotations"][annotation] == "true"
            };
            watch.until(seen).await?;
        }
        Ok(())
    }

    async fn given_a_status(&self, created: &Value) -> Result<()> {
        let mut patch = (self.kind.status)();
        if patch.is_null() {
            return Ok(());
        }
        let status = format!("{}/status", self.one(created)?);
        patch["metadata"]["annotations"]["patchedstatus"] = "true".into();
        let patched = self.rest.patch(&status, Patch::Merge, &patch).await?;
        let updated = self
            .rest
            .update(&status, |object| {
                object["metadata"]["annotations"]["updatedstatus"] = "true".into();
            })
            .await?;
        let ignores_metadata =
            ["resourceclaims", "validatingadmissionpolicies", "volumeattachments"];
        for (object, key) in [(&patched, "patchedstatus"), (&updated, "updatedstatus")] {
            let is_set = object["metadata"]["annotations"][key] == "true";
            ensure!(is_set != ignores_metadata.contains(&self.kind.plural), "{key} in {object}");
        }
        let read = self.rest.get(&status).await?;
        is_in(&read, &json!({"status": patch["status"].clone()}))
    }

    /// Deletes one object, and then the labelled collection.
    async fn removed(&self, created: &Value) -> Result<()> {
        let one = self.one(created)?;
        self.rest.delete(&one, &Value::Null).await?;
        match self.rest.get(&one).await {
            Ok(object) => ensure!(is_terminating(&object), "still there: {object}"),
            Err(error) => ensure!(code(&error) == 404, "{error:?}"),
        }
        let left = self.rest.items(&self.selected()).await?;
        let staying = left.iter().filter(|object| !is_terminating(object)).count();
        ensure!(staying == 2, "2 are left, {staying} are listed");
        self.rest.delete(&self.selected(), &Value::Null).await?;
        let left = self.rest.items(&self.selected()).await?;
        ensure!(left.iter().all(is_terminating), "still there: {left:?}");
        Ok(())
    }
}

/// Whether the object is being deleted and only its finalizers keep it.
fn is_terminating(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
        && object["metadata"]["finalizers"].as_array().is_some_and(|list| !list.is_empty())
}

/// Checks that the object has every value of the merge patch.
fn is_in(object: &Value, patch: &Value) -> Result<()> {
    let Value::Object(fields) = patch else {
        ensure!(object == patch, "{object} where {patch} has been written");
        return Ok(());
    };
    for (field, value) in fields {
        is_in(&object[field], value).with_context(|| format!("in {field}"))?;
    }
    Ok(())
}

macro_rules! operations {
    ($($title:literal => $row:expr;)*) => {
        pub const TESTS: &[Test] = &[$(Test::new($title, |ctx| {
            const ROW: Operations = $row;
            Box::pin(ROW.run(ctx))
        })),*];
    };
}

operations! {
    "[sig-api-machinery] ValidatingAdmissionPolicy [Privileged:ClusterAdmin] should support ValidatingAdmissionPolicy API operations [Conformance]" =>
        Operations::new("admissionregistration.k8s.io/v1", "validatingadmissionpolicies", validating_policy)
            .cluster_scoped()
            .changed(|| json!({"spec": {"failurePolicy": "Ignore"}}))
            .status(|| json!({"status": {"conditions": [condition()]}}));
    "[sig-api-machinery] ValidatingAdmissionPolicy [Privileged:ClusterAdmin] should support ValidatingAdmissionPolicyBinding API operations [Conformance]" =>
        Operations::new("admissionregistration.k8s.io/v1", "validatingadmissionpolicybindings", |_, _| {
            json!({"spec": {"policyName": "replicalimit-policy.example.com", "validationActions": ["Deny"]}})
        })
            .cluster_scoped()
            .changed(|| json!({"spec": {"policyName": "another.example.com"}}));
    "[sig-api-machinery] MutatingAdmissionPolicy [Privileged:ClusterAdmin] should support MutatingAdmissionPolicy API operations [Conformance]" =>
        Operations::new("admissionregistration.k8s.io/v1", "mutatingadmissionpolicies", mutating_policy)
            .cluster_scoped()
            .changed(|| json!({"spec": {"failurePolicy": "Ignore"}}));
    "[sig-api-machinery] MutatingAdmissionPolicy [Privileged:ClusterAdmin] should support MutatingAdmissionPolicyBinding API operations [Conformance]" =>
        Operations::new("admissionregistration.k8s.io/v1", "mutatingadmissionpolicybindings", |_, _| {
            json!({"spec": {"policyName": "replicalimit-policy.example.com"}})
        })
            .cluster_scoped()
            .changed(|| json!({"spec": {"policyName": "another.example.com"}}));
    "[sig-apps] CronJob should support CronJob API operations [Conformance]" =>
        Operations::new("batch/v1", "cronjobs", |_, _| json!({
            "spec": {
                "schedule": "* */1 * * ?", "concurrencyPolicy": "Allow",
                "jobTemplate": {"spec": {"template": {"spec": {
                    "restartPolicy": "OnFailure", "containers": [{"name": "c", "image": crate::steps::IMAGE}],
                }}}},
            },
        }))
            .changed(|| json!({"spec": {"suspend": true}}))
            .status(|| json!({"status": {"lastScheduleTime": "2026-01-02T03:04:05Z"}}));
    "[sig-network] IngressClass API should support creating IngressClass API operations [Conformance]" =>
        Operations::new("networking.k8s.io/v1", "ingressclasses", |_, _| json!({
            "spec": {"controller": "example.com/controller"},
        }))
            .cluster_scoped();
    "[sig-network] Ingress API should support creating Ingress API operations [Conformance]" =>
        Operations::new("networking.k8s.io/v1", "ingresses", |_, number| json!({
            "spec": {"rules": [{"host": format!("{number}.example.com"), "http": {"paths": [{
                "path": "/", "pathType": "ImplementationSpecific",
                "backend": {"service": {"name": "test-backend", "port": {"number": 8080}}},
            }]}}]},
        }))
            .changed(|| json!({"spec": {"ingressClassName": "default"}}))
            .status(|| json!({"status": {"loadBalancer": {"ingress": [{"ip": "169.1.1.1"}]}}}));
    "[sig-network] EndpointSlice should support creating EndpointSlice API operations [Conformance]" =>
        Operations::new("discovery.k8s.io/v1", "endpointslices", |_, _| json!({
            "addressType": "IPv4",
            "endpoints": [{"addresses": ["1.2.3.4", "5.6.7.8"]}],
        }))
            .changed(|| json!({"endpoints": [{"addresses": ["1.2.3.5"], "conditions": {}}]}));
    "[sig-network] ServiceCIDR and IPAddress API should support IPAddress API operations [Conformance]" =>
        Operations::new("networking.k8s.io/v1", "ipaddresses", |_, number| json!({
            "metadata": {
                "name": (["255.255.255.255", "fe80::42:1dff:fe84:f9e2", "192.168.77.4"][number]),
            },
            "spec": {"parentRef": {
                "group": "mygroup", "resource": "myresources", "namespace": "foo", "name": "bar",
            }},
        }))
            .cluster_scoped();
    "[sig-node] RuntimeClass should support RuntimeClasses API operations [Conformance]" =>
        Operations::new("node.k8s.io/v1", "runtimeclasses", |ctx, number| json!({
            "metadata": {"name": format!("{}-{number}", ctx.namespace())},
            "handler": "e2e-handler",
        }))
            .cluster_scoped();
    "[sig-storage] CSIStorageCapacity should support CSIStorageCapacities API operations [Conformance]" =>
        Operations::new("storage.k8s.io/v1", "csistoragecapacities", |_, _| json!({
            "storageClassName": "test-class", "nodeTopology": {"matchLabels": {"zone": "a"}},
        }))
            .changed(|| json!({"capacity": "1Gi"}));
    "[sig-node] [DRA] CRUD Tests resource.k8s.io/v1 DeviceClass [Conformance]" =>
        Operations::new("resource.k8s.io/v1", "deviceclasses", |_, _| json!({"spec": {}}))
            .cluster_scoped()
            .changed(|| json!({"spec": {"selectors": [{"cel": {"expression": "device.driver == 'x'"}}]}}));
    "[sig-node] [DRA] CRUD Tests resource.k8s.io/v1 ResourceClaim [Conformance]" =>
        Operations::new("resource.k8s.io/v1", "resourceclaims", |_, _| json!({
            "spec": {"devices": {"requests": [device_request()]}},
        }))
            .status(|| json!({"status": {"allocation": {"devices": {"results": [{
                "request": "req", "driver": "dra.example.com", "pool": "pool", "device": "device",
            }]}}}}));
    "[sig-node] [DRA] CRUD Tests resource.k8s.io/v1 ResourceClaimTemplate [Conformance]" =>
        Operations::new("resource.k8s.io/v1", "resourceclaimtemplates", |_, _| json!({
            "spec": {"spec": {"devices": {"requests": [device_request()]}}},
        }));
    "[sig-node] [DRA] CRUD Tests resource.k8s.io/v1 ResourceSlice [Conformance]" =>
        Operations::new("resource.k8s.io/v1", "resourceslices", |_, number| json!({
            "spec": {
                "driver": "dra.example.com", "allNodes": true, "devices": [{"name": "device"}],
                "pool": {"name": format!("pool-{number}"), "generation": 1, "resourceSliceCount": 1},
            },
        }))
            .cluster_scoped()
            .changed(|| json!({"spec": {"devices": [{"name": "another"}]}}));
    "[sig-storage] StorageClasses CSI Conformance should run through the lifecycle of a StorageClass [Conformance]" =>
        Operations::new("storage.k8s.io/v1", "storageclasses", |_, _| json!({
            "provisioner": "e2e-fake-provisioner", "reclaimPolicy": "Delete",
            "volumeBindingMode": "Immediate", "allowVolumeExpansion": false,
        }))
            .cluster_scoped()
            .changed(|| json!({"allowVolumeExpansion": true}));
    "[sig-storage] CSINodes CSI Conformance should run through the lifecycle of a csinode [Conformance]" =>
        Operations::new("storage.k8s.io/v1", "csinodes", |_, _| json!({
            "spec": {"drivers": [{"name": "e2e-driver", "nodeID": "e2e-node"}]},
        }))
            .cluster_scoped();
    "[sig-storage] CSIInlineVolumes should run through the lifecycle of a CSIDriver [Conformance]" =>
        Operations::new("storage.k8s.io/v1", "csidrivers", |_, _| json!({
            "spec": {"volumeLifecycleModes": ["Ephemeral", "Persistent"]},
        }))
            .cluster_scoped();
    "[sig-storage] VolumeAttachment Conformance should run through the lifecycle of a VolumeAttachment [Conformance]" =>
        Operations::new("storage.k8s.io/v1", "volumeattachments", volume_attachment)
            .cluster_scoped();
    "[sig-storage] VolumeAttachment Conformance should apply changes to a volumeattachment status [Conformance]" =>
        Operations::new("storage.k8s.io/v1", "volumeattachments", volume_attachment)
            .cluster_scoped()
            .status(|| json!({"status": {"attached": true}}));
    "[sig-storage] VolumeAttributesClass [FeatureGate:VolumeAttributesClass] should run through the lifecycle of a VolumeAttributesClass [Conformance]" =>
        Operations::new("storage.k8s.io/v1", "volumeattributesclasses", |_, _| json!({
            "driverName": "e2e-fake-driver", "parameters": {"iops": "1000"},
        }))
            .cluster_scoped();
    "[sig-scheduling] SchedulerPreemption [Serial] PriorityClass endpoints verify PriorityClass endpoints can be operated with different HTTP methods [Conformance]" =>
        Operations::new("scheduling.k8s.io/v1", "priorityclasses", |_, number| json!({
            "value": 1_000 + number,
        }))
            .cluster_scoped()
            .changed(|| json!({"description": "changed"}));
    "[sig-node] PodTemplates should run the lifecycle of PodTemplates [Conformance]" =>
        Operations::new("v1", "podtemplates", pod_template)
            .changed(|| json!({"template": {"metadata": {"labels": {"patched": "yes"}}}}));
    "[sig-scheduling] LimitRange should list, patch and delete a LimitRange by collection [Conformance]" =>
        Operations::new("v1", "limitranges", |_, _| json!({
            "spec": {"limits": [{"type": "Container", "max": {"cpu": "500m"}, "min": {"cpu": "50m"}}]},
        }))
            .changed(|| json!({"spec": {"limits": [{
                "type": "Container", "max": {"cpu": "500m"}, "min": {"cpu": "40m"},
                "default": {"cpu": "500m"}, "defaultRequest": {"cpu": "500m"},
            }]}}));
    "[sig-apps] DisruptionController Listing PodDisruptionBudgets for all namespaces should list and delete a collection of PodDisruptionBudgets [Conformance]" =>
        Operations::new("policy/v1", "poddisruptionbudgets", |_, _| json!({
            "spec": {"minAvailable": 1, "selector": {"matchLabels": {"foo": "bar"}}},
        }));
    "[sig-auth] ServiceAccounts should run through the lifecycle of a ServiceAccount [Conformance]" =>
        Operations::new("v1", "serviceaccounts", |_, _| json!({}))
            .changed(|| json!({"automountServiceAccountToken": false}));
    "[sig-node] Lease lease API should be available [Conformance]" =>
        Operations::new("coordination.k8s.io/v1", "leases", |_, _| json!({"spec": {
            "holderIdentity": "holder", "leaseDurationSeconds": 30, "leaseTransitions": 0,
            "acquireTime": "2026-01-02T03:04:05.000000Z", "renewTime": "2026-01-02T03:04:10.000000Z",
        }}))
            .changed(|| json!({"spec": {
                "holderIdentity": "holder2", "leaseDurationSeconds": 60, "leaseTransitions": 1,
                "acquireTime": "2026-01-02T03:05:05.000000Z",
                "renewTime": "2026-01-02T03:05:10.000000Z",
            }}));
    "[sig-node] ConfigMap should run through a ConfigMap lifecycle [Conformance]" =>
        Operations::new("v1", "configmaps", |_, _| json!({"data": {"valueName": "value"}}))
            .changed(|| json!({"data": {"valueName": "value1"}}));
    "[sig-node] Secrets should patch a secret [Conformance]" =>
        Operations::new("v1", "secrets", |_, _| json!({"type": "Opaque", "data": {"key": "dmFsdWU="}}))
            .changed(|| json!({"data": {"key": "dmFsdWUx"}}));
    "[sig-network] Services should delete a collection of services [Conformance]" =>
        Operations::new("v1", "services", |_, _| json!({
            // No controller serves this class, so only the test writes the status.
            "spec": {
                "type": "LoadBalancer", "loadBalancerClass": "example.com/none",
                "ports": [{"name": "http", "port": 80, "protocol": "TCP", "targetPort": 80}],
            },
        }))
            .changed(|| json!({"spec": {"sessionAffinity": "ClientIP"}}))
            .status(|| json!({"status": {"loadBalancer": {"ingress": [{"ip": "203.0.113.1", "ipMode": "VIP"}]}}}));
}

/// A condition that no controller writes.
fn condition() -> Value {
    json!({
        "type": "StatusPatched", "status": "True", "reason": "E2E", "message": "Set by a test",
        "lastTransitionTime": "2026-01-02T03:04:05Z",
    })
}

fn deployments_rule() -> Value {
    json!([{
        "operations": ["CREATE"], "apiGroups": ["apps"], "apiVersions": ["v1"],
        "resources": ["deployments"], "scope": "*",
    }])
}

fn validating_policy(_: &TestContext<'_>, _: usize) -> Value {
    json!({"spec": {
        "matchConstraints": {"resourceRules": deployments_rule()},
        "validations": [{"expression": "object.spec.replicas <= 100"}],
    }})
}

fn mutating_policy(_: &TestContext<'_>, _: usize) -> Value {
    let set = r#"Object{metadata: Object.metadata{annotations: {"my-foo-annotation": "myAnnotationValue"}}}"#;
    json!({"spec": {
        "reinvocationPolicy": "Never",
        "matchConstraints": {"resourceRules": deployments_rule()},
        "mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": set}}],
    }})
}

fn device_request() -> Value {
    json!({"name": "req", "exactly": {
        "deviceClassName": "dra.example.com", "allocationMode": "ExactCount", "count": 1,
    }})
}

fn volume_attachment(_: &TestContext<'_>, _: usize) -> Value {
    json!({"spec": {
        "attacher": "e2e-test", "nodeName": "e2e-node",
        "source": {"persistentVolumeName": "e2e-volume"},
    }})
}

fn pod_template(_: &TestContext<'_>, _: usize) -> Value {
    json!({"template": {"spec": {"containers": [{"name": "nginx", "image": "nginx"}]}}})
}
