//! Tests of validation and forbidden updates for kinds other than pods, Services and Deployments.

use super::*;
use crate::meta::split_api_version;
use crate::schema;
use jiff::Timestamp;
use serde_json::{Value, json};

fn kind_of(object: &Value) -> &'static Arc<Kind> {
    let (group, version) = split_api_version(object["apiVersion"].as_str().unwrap());
    builtin().kind(group, version, object["kind"].as_str().unwrap()).unwrap()
}

fn object(api: &str, kind: &str, rest: Value) -> Value {
    let mut object = json!({"apiVersion": api, "kind": kind,
        "metadata": {"name": "x", "uid": "u", "namespace": "default"}});
    json_patch::merge(&mut object, &rest);
    let kind = kind_of(&object);
    let types = schema::builtin();
    schema::apply_defaults(types, types.id(&kind.type_name).unwrap(), &mut object);
    kind.strategy.default(&mut object);
    kind.strategy.prepare_create(&mut object);
    kind.strategy.identify(&mut object);
    object
}

fn validation_errors(object: &Value) -> Vec<String> {
    kind_of(object).strategy.validate(object).iter().map(ToString::to_string).collect()
}

fn change(target: Target, old: &Value, patch: Value) -> Vec<String> {
    let mut new = old.clone();
    json_patch::merge(&mut new, &patch);
    let rules = &kind_of(old).strategy;
    rules.prepare_update(target, &mut new, old);
    rules.validate_update(target, &new, old).iter().map(ToString::to_string).collect()
}

fn template(policy: &str) -> Value {
    json!({"metadata": {"labels": {"a": "b"}}, "spec": {"restartPolicy": policy,
        "containers": [{"name": "c", "image": "a:1"}]}})
}

fn job(spec: Value) -> Value {
    let mut whole = json!({"spec": {"template": template("Never")}});
    json_patch::merge(&mut whole, &json!({"spec": spec}));
    object("batch/v1", "Job", whole)
}

fn stateful_set() -> Value {
    object(
        "apps/v1",
        "StatefulSet",
        json!({"spec": {"selector": {"matchLabels": {"a": "b"}}, "template": template("Always")}}),
    )
}

#[test]
fn an_update_may_keep_a_stored_error_but_not_add_one() {
    let mut old = stateful_set();
    old["metadata"]["resourceVersion"] = "1".into();
    old["spec"]["template"]["spec"]["hostnameOverride"] = "No Name!".into();
    assert_eq!(validation_errors(&old).len(), 1);
    let errors = |pointer: &str, value: Value| {
        let mut new = old.clone();
        *new.pointer_mut(pointer).unwrap() = value;
        kind_of(&old).validate_update(Target::Main, &new, &old).len()
    };
    assert_eq!(errors("/spec/replicas", 3.into()), 0);
    assert_eq!(errors("/spec/replicas", (-1).into()), 1);
    assert_eq!(errors("/spec/template/spec/hostnameOverride", "Other Name!".into()), 1);
}

#[test]
fn a_stateful_set_mounts_its_claims() {
    let with = |mount: &str, volumes: Value| {
        let mut set = stateful_set();
        set["spec"]["template"]["spec"]["containers"][0]["volumeMounts"] =
            json!([{"name": mount, "mountPath": "/m"}]);
        set["spec"]["template"]["spec"]["volumes"] = volumes;
        set["spec"]["volumeClaimTemplates"] = json!([claim()]);
        validation_errors(&set)
    };
    assert_eq!(with("x", Value::Null), Vec::<String>::new());
    assert_eq!(with("x", json!([{"name": "x", "emptyDir": {}}])), Vec::<String>::new());
    let found = with("y", Value::Null);
    let wanted = "spec.template.spec.containers[0].volumeMounts[0].name: Not found: \"y\"";
    assert_eq!(found, [wanted]);
}

fn claim() -> Value {
    object(
        "v1",
        "PersistentVolumeClaim",
        json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}),
    )
}

fn rolling_stateful_set(unavailable: Value) -> Value {
    let mut set = stateful_set();
    set["spec"]["updateStrategy"]["rollingUpdate"]["maxUnavailable"] = unavailable;
    set
}

fn daemon_set(rolling: Value) -> Value {
    object(
        "apps/v1",
        "DaemonSet",
        json!({"spec": {"selector": {"matchLabels": {"a": "b"}}, "template": template("Always"),
            "updateStrategy": {"rollingUpdate": rolling}}}),
    )
}

fn ingress(path: Value) -> Value {
    object(
        "networking.k8s.io/v1",
        "Ingress",
        json!({"spec": {"rules": [{"http": {"paths": [path]}}]}}),
    )
}

fn policy(spec: Value) -> Value {
    object("networking.k8s.io/v1", "NetworkPolicy", json!({"spec": spec}))
}

#[test]
fn workload_validation_reports_field_errors() {
    let cron = |spec: Value| {
        let mut whole = json!({"spec": {"schedule": "* * * * *",
            "jobTemplate": {"spec": {"template": template("Never")}}}});
        json_patch::merge(&mut whole, &json!({"spec": spec}));
        object("batch/v1", "CronJob", whole)
    };
    for (object, expected) in [
        (job(json!({})), ""),
        (
            job(json!({"template": template("Always")})),
            "spec.template.spec.restartPolicy: Required value: valid values: \"OnFailure\", \"Never\"",
        ),
        (
            job(json!({"backoffLimit": -1})),
            "spec.backoffLimit: Invalid value: -1: must be greater than or equal to 0",
        ),
        (job(json!({"completionMode": "Indexed"})), ""),
        (
            job(json!({"completionMode": "Indexed", "parallelism": 2})),
            "spec.completions: Required value: when completion mode is Indexed",
        ),
        (
            job(json!({"selector": {"matchLabels": {"x": "y"}}})),
            "spec.selector: Invalid value: {\"matchLabels\":{\"batch.kubernetes.io/controller-uid\":\"u\",\"x\":\"y\"}}: `selector` not auto-generated",
        ),
        (job(json!({"manualSelector": true})), "spec.selector: Required value"),
        (
            job(json!({"podFailurePolicy": {"rules": [{"action": "FailJob"}]}})),
            "spec.podFailurePolicy.rules[0]: Invalid value: {\"action\":\"FailJob\"}: specifying one of OnExitCodes and OnPodConditions is required",
        ),
        (cron(json!({})), ""),
        (
            cron(json!({"schedule": "x"})),
            "spec.schedule: Invalid value: \"x\": expected exactly 5 fields, found 1: [x]",
        ),
        (
            cron(json!({"concurrencyPolicy": "Never"})),
            "spec.concurrencyPolicy: Unsupported value: \"Never\": supported values: \"Allow\", \"Forbid\", \"Replace\"",
        ),
        (
            cron(json!({"timeZone": "Local"})),
            "spec.timeZone: Invalid value: \"Local\": timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones",
        ),
        (stateful_set(), ""),
        (
            object("apps/v1", "StatefulSet", json!({"spec": {"template": template("Always")}})),
            "spec.selector: Required value",
        ),
        (rolling_stateful_set(json!("50%")), ""),
        (
            rolling_stateful_set(json!(0)),
            "spec.updateStrategy.rollingUpdate.maxUnavailable: Invalid value: 0: cannot be 0",
        ),
        (
            rolling_stateful_set(json!("101%")),
            "spec.updateStrategy.rollingUpdate.maxUnavailable: Invalid value: \"101%\": must not be greater than 100%",
        ),
        (daemon_set(json!({})), ""),
        (
            daemon_set(json!({"maxUnavailable": 0})),
            "spec.updateStrategy.rollingUpdate.maxUnavailable: Required value: cannot be 0 when maxSurge is 0",
        ),
        (
            object(
                "v1",
                "ReplicationController",
                json!({"spec": {"selector": {"z": "z"}, "template": template("Always")}}),
            ),
            "spec.template.metadata.labels: Invalid value: {\"a\":\"b\"}: `selector` does not match template `labels`",
        ),
        (
            object("policy/v1", "PodDisruptionBudget", json!({"spec": {"minAvailable": "120%"}})),
            "spec.minAvailable: Invalid value: \"120%\": must not be greater than 100%",
        ),
        (
            object(
                "autoscaling/v1",
                "HorizontalPodAutoscaler",
                json!({"spec": {"maxReplicas": 0, "scaleTargetRef": {"apiVersion": "a.test/v1", "kind": "A", "name": "b"}}}),
            ),
            "spec.maxReplicas: Invalid value: 0: must be greater than 0",
        ),
        (
            object(
                "autoscaling/v2",
                "HorizontalPodAutoscaler",
                json!({"spec": {"minReplicas": 0, "maxReplicas": 1,
                    "scaleTargetRef": {"apiVersion": "a.test/v1", "kind": "A", "name": "b"}}}),
            ),
            "spec.metrics: Forbidden: must specify at least one Object or External metric to \
             support scaling to zero replicas",
        ),
        (
            object(
                "autoscaling/v2",
                "HorizontalPodAutoscaler",
                json!({"spec": {"maxReplicas": 1, "scaleTargetRef": {"apiVersion": "a.test/v1", "kind": "A", "name": "b"},
                "metrics": [{"type": "Pods"}]}}),
            ),
            "spec.metrics[0].pods: Required value: must populate information for the given metric source",
        ),
    ] {
        let shown = validation_errors(&object);
        assert_eq!(shown.first().map_or("", String::as_str), expected, "{shown:?}");
    }
}

#[test]
fn network_and_storage_validation_reports_field_errors() {
    let backend = json!({"service": {"name": "s", "port": {"number": 80}}});
    let volume = |spec: Value| object("v1", "PersistentVolume", json!({"spec": spec}));
    let on_nodes = |affinity: Value| {
        volume(json!({"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
            "local": {"path": "/a"}, "nodeAffinity": affinity}))
    };
    for (object, expected) in [
        (ingress(json!({"path": "/", "pathType": "Prefix", "backend": backend})), ""),
        (
            ingress(json!({"path": "/", "backend": backend})),
            "spec.rules[0].http.paths[0].pathType: Required value: pathType must be specified",
        ),
        (
            ingress(json!({"path": "a", "pathType": "Exact", "backend": backend})),
            "spec.rules[0].http.paths[0].path: Invalid value: \"a\": must be an absolute path",
        ),
        (
            ingress(
                json!({"path": "/", "pathType": "Exact", "backend": {"service": {"name": "s", "port": {}}}}),
            ),
            "spec.rules[0].http.paths[0].backend: Required value: port name or number is required",
        ),
        (
            object(
                "networking.k8s.io/v1",
                "Ingress",
                json!({"spec": {"rules": [{"host": "*.a.*"}]}}),
            ),
            "spec.rules[0].host: Invalid value: \"*.a.*\": a wildcard DNS-1123 subdomain must start with '*.'",
        ),
        (
            object("networking.k8s.io/v1", "IngressClass", json!({"spec": {"controller": "x"}})),
            "spec.controller: Invalid value: \"x\": must be a domain-prefixed path (such as \"acme.io/foo\")",
        ),
        (policy(json!({"podSelector": {}})), ""),
        (
            policy(json!({"ingress": [{"from": [{}]}]})),
            "spec.ingress[0].from[0]: Required value: must specify a peer",
        ),
        (
            policy(
                json!({"egress": [{"to": [{"ipBlock": {"cidr": "10.0.0.0/8", "except": ["11.0.0.0/16"]}}]}]}),
            ),
            "spec.egress[0].to[0].ipBlock.except[0]: Invalid value: \"11.0.0.0/16\": must be a strict subset of `cidr`",
        ),
        (claim(), ""),
        (
            object("v1", "PersistentVolumeClaim", json!({"spec": {}})),
            "spec.accessModes: Required value: at least 1 access mode is required",
        ),
        (
            volume(json!({"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"]})),
            "spec: Required value: must specify a volume type",
        ),
        (
            on_nodes(json!({})),
            "spec.nodeAffinity.required: Required value: must specify required node constraints",
        ),
        (
            on_nodes(json!({"required": {"nodeSelectorTerms": []}})),
            "spec.nodeAffinity.required.nodeSelectorTerms: Required value: must have at least one node selector term",
        ),
        (
            volume(
                json!({"capacity": {"storage": "0"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/a"}}),
            ),
            "spec.capacity[storage]: Invalid value: \"0\": must be greater than zero",
        ),
        (
            object(
                "storage.k8s.io/v1",
                "StorageClass",
                json!({"provisioner": "a.b/c", "reclaimPolicy": "Keep"}),
            ),
            "reclaimPolicy: Unsupported value: \"Keep\": supported values: \"Delete\", \"Retain\"",
        ),
        (
            object("v1", "Endpoints", json!({"subsets": [{"ports": [{"port": 1}]}]})),
            "subsets[0]: Required value: must specify `addresses` or `notReadyAddresses`",
        ),
        (
            object("node.k8s.io/v1", "RuntimeClass", json!({"handler": "A"})),
            "handler: Invalid value: \"A\": a lowercase RFC 1123 label must consist of",
        ),
        (
            object(
                "flowcontrol.apiserver.k8s.io/v1",
                "FlowSchema",
                json!({"spec": {"matchingPrecedence": 20000, "priorityLevelConfiguration": {"name": "a"}}}),
            ),
            "spec.matchingPrecedence: Invalid value: 20000: must not be greater than 10000",
        ),
        (bundle("x", ""), ""),
        (
            bundle("a:x", ""),
            "metadata.name: Invalid value: \"a:x\": ClusterTrustBundle without signer name must not",
        ),
        (bundle("a.b:c:x", "a.b/c"), ""),
        (
            bundle("x", "a.b/c"),
            "metadata.name: Invalid value: \"x\": ClusterTrustBundle for signerName a.b/c must be named with prefix a.b:c:",
        ),
        (migration("apps", "deployments"), ""),
        (
            migration("apps", ""),
            "spec.resource.resource: Required value: resource is required to be set",
        ),
        (taint_rule(json!({"key": "a.b/c", "effect": "None"})), ""),
        (
            taint_rule(json!({"key": "a.b/c", "effect": "NoWay"})),
            "spec.taint.effect: Unsupported value: \"NoWay\": supported values: \"NoExecute\"",
        ),
    ] {
        let shown = validation_errors(&object);
        let first = shown.first().map_or("", String::as_str);
        assert!(
            first.starts_with(expected) && first.is_empty() == expected.is_empty(),
            "{shown:?}"
        );
    }
}

fn bundle(name: &str, signer: &str) -> Value {
    let spec = json!({"signerName": signer, "trustBundle": "x"});
    object(
        "certificates.k8s.io/v1",
        "ClusterTrustBundle",
        json!({"metadata": {"name": name}, "spec": spec}),
    )
}

fn migration(group: &str, plural: &str) -> Value {
    let resource = json!({"group": group, "resource": plural});
    object(
        "storagemigration.k8s.io/v1",
        "StorageVersionMigration",
        json!({"spec": {"resource": resource}}),
    )
}

fn taint_rule(taint: Value) -> Value {
    object("resource.k8s.io/v1", "DeviceTaintRule", json!({"spec": {"taint": taint}}))
}

#[test]
fn finished_migration_status_is_final() {
    let condition = |kind: &str, status: &str| {
        json!({"type": kind, "status": status, "reason": "Done",
            "lastTransitionTime": "2026-01-01T00:00:00Z"})
    };
    let mut old = migration("", "pods");
    old["status"] = json!({"resourceVersion": "7", "conditions": [condition("Succeeded", "True")]});
    for (status, expected) in [
        (json!({"conditions": [condition("Succeeded", "True")]}), ""),
        (
            json!({"conditions": [condition("Succeeded", "False")]}),
            "Success condition cannot be set to false once it is true",
        ),
        (
            json!({"conditions": [condition("Succeeded", "True"), condition("Running", "True")]}),
            "Running condition cannot be true when success condition is true",
        ),
        (
            json!({"conditions": [{"type": "Succeeded", "status": "True", "reason": "Done"}]}),
            "status.conditions[0].lastTransitionTime: Required value: must be set",
        ),
        (json!({"resourceVersion": "8"}), "field is immutable"),
    ] {
        let shown = change(Target::Status, &old, json!({"status": status}));
        let fits = match expected {
            "" => shown.is_empty(),
            suffix => matches!(&shown[..], [only_error] if only_error.ends_with(suffix)),
        };
        assert!(fits, "{expected:?} {shown:?}");
    }
}

#[test]
fn updates_of_immutable_fields_are_rejected() {
    let class = object("storage.k8s.io/v1", "StorageClass", json!({"provisioner": "a.b/c"}));
    let mut suspended = job(json!({"suspend": true}));
    suspended["status"] = json!({});
    let mut bound = claim();
    bound["status"] = json!({"phase": "Bound", "capacity": {"storage": "1Gi"}});
    let mut growing = bound.clone();
    growing["spec"]["resources"]["requests"]["storage"] = "5Gi".into();
    for (old, patch, expected) in [
        (job(json!({})), json!({"spec": {"parallelism": 5, "suspend": true}}), ""),
        (
            job(json!({})),
            json!({"spec": {"completions": 5}}),
            "spec.completions: Invalid value: 5: field is immutable",
        ),
        (
            job(json!({})),
            json!({"spec": {"template": {"spec": {"nodeSelector": {"a": "b"}}}}}),
            "spec.template: Invalid value: ",
        ),
        (suspended, json!({"spec": {"template": {"spec": {"nodeSelector": {"a": "b"}}}}}), ""),
        (stateful_set(), json!({"spec": {"replicas": 3, "minReadySeconds": 2}}), ""),
        (
            stateful_set(),
            json!({"spec": {"serviceName": "other"}}),
            "spec: Forbidden: updates to statefulset spec for fields other than",
        ),
        (
            daemon_set(json!({})),
            json!({"spec": {"selector": {"matchLabels": {"a": null, "c": "d"}}, "template": {"metadata": {"labels": {"c": "d"}}}}}),
            "spec.selector: Invalid value: {\"matchLabels\":{\"c\":\"d\"}}: field is immutable",
        ),
        (
            claim(),
            json!({"spec": {"accessModes": ["ReadWriteMany"]}}),
            "spec: Forbidden: spec is immutable after creation except resources.requests",
        ),
        (claim(), json!({"spec": {"volumeName": "v", "storageClassName": "fast"}}), ""),
        (
            claim(),
            json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}}),
            "spec: Forbidden: spec is immutable after creation",
        ),
        (bound.clone(), json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}}), ""),
        (
            bound,
            json!({"spec": {"resources": {"requests": {"storage": "1Mi"}}}}),
            "spec.resources.requests.storage: Forbidden: field can not be less than status.capacity",
        ),
        (growing, json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}}), ""),
        (
            migration("", "pods"),
            json!({"spec": {"resource": {"resource": "nodes"}}}),
            "spec: Invalid value: {\"resource\":{\"group\":\"\",\"resource\":\"nodes\"}}: field is immutable",
        ),
        (bundle("x", ""), json!({"metadata": {"name": "x"}, "spec": {"trustBundle": "y"}}), ""),
        (
            class,
            json!({"parameters": {"a": "b"}}),
            "parameters: Forbidden: updates to parameters are forbidden.",
        ),
    ] {
        let shown = change(Target::Main, &old, patch);
        let first = shown.first().map_or("", String::as_str);
        assert!(
            first.starts_with(expected) && first.is_empty() == expected.is_empty(),
            "{expected} {shown:?}"
        );
    }
}

#[test]
fn daemon_set_template_change_increments_template_generation() {
    let old = daemon_set(json!({}));
    let note = "deprecated.daemonset.template.generation";
    assert_eq!(old["metadata"]["annotations"][note], "1");
    let mut new = old.clone();
    new["spec"]["template"]["spec"]["containers"][0]["image"] = "b:2".into();
    kind_of(&old).strategy.prepare_update(Target::Main, &mut new, &old);
    assert_eq!(new["metadata"]["annotations"][note], "2");
}

#[test]
fn table_rows_show_the_expected_cells() {
    let now: Timestamp = "2026-01-01T00:10:00Z".parse().unwrap();
    let row = |object: Value| Value::from(kind_of(&object).strategy.cells(&object, now));
    let mut done = job(json!({}));
    done["metadata"]["creationTimestamp"] = "2026-01-01T00:00:00Z".into();
    done["status"] = json!({"succeeded": 1, "startTime": "2026-01-01T00:00:00Z",
        "completionTime": "2026-01-01T00:00:42Z",
        "conditions": [{"type": "Complete", "status": "True"}]});
    let cells = row(done);
    assert_eq!(
        cells.as_array().unwrap()[..5],
        *json!(["x", "Complete", "1/1", "42s", "10m"]).as_array().unwrap()
    );
    let mut bound = claim();
    bound["spec"]["volumeName"] = "v".into();
    bound["status"] = json!({"phase": "Bound", "capacity": {"storage": "2Gi"}, "accessModes": ["ReadWriteOnce", "ReadOnlyMany"]});
    assert_eq!(
        row(bound),
        json!(["x", "Bound", "v", "2Gi", "RWO,ROX", "", "<unset>", "<unknown>", "Filesystem"])
    );
    let class = object(
        "storage.k8s.io/v1",
        "StorageClass",
        json!({"provisioner": "p", "metadata": {"annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}}),
    );
    assert_eq!(row(class), json!(["x (default)", "p", "Delete", "Immediate", false, "<unknown>"]));
    let mut served = object(
        "networking.k8s.io/v1",
        "Ingress",
        json!({"spec": {"ingressClassName": "n", "tls": [{}], "rules": [{"host": "a"}, {"host": "b"}, {"host": "c"}, {"host": "d"}]}}),
    );
    served["status"] =
        json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.2"}, {"ip": "192.0.2.1"}]}});
    assert_eq!(
        row(served),
        json!(["x", "n", "a,b,c + 1 more...", "192.0.2.1,192.0.2.2", "80, 443", "<unknown>"])
    );
    let ends = object(
        "v1",
        "Endpoints",
        json!({"subsets": [{"addresses": [{"ip": "1.1.1.1"}, {"ip": "1.1.1.2"}], "ports": [{"name": "a", "port": 1}, {"name": "b", "port": 2}]}]}),
    );
    assert_eq!(row(ends), json!(["x", "1.1.1.1:1,1.1.1.2:1,1.1.1.1:2 + 1 more...", "<unknown>"]));
}

#[track_caller]
fn assert_one_error(errors: Vec<String>, words: &str) {
    assert!(matches!(&errors[..], [error] if error.contains(words)), "{words}: {errors:?}");
}

#[test]
fn invalid_device_selectors_constraints_and_attributes_are_rejected() {
    let validate =
        |kind, spec| validation_errors(&object("resource.k8s.io/v1", kind, json!({"spec": spec})));
    for (expression, words) in [
        ("device.model == 'x'", "compilation failed"),
        ("device.driver", "must evaluate to bool or the unknown type, not string"),
        (&" ".repeat(10_241), "spec.selectors[0].cel.expression: Too long"),
    ] {
        let spec = json!({"selectors": [{"cel": {"expression": expression}}]});
        assert_one_error(validate("DeviceClass", spec), words);
    }
    let requests =
        json!([{"name": "r", "firstAvailable": [{"name": "s", "deviceClassName": "c"}]}]);
    for (constraint, words) in [
        (json!({}), "constraints[0]: Required value"),
        (json!({"matchAttribute": "numa"}), "must be a domain and a name"),
        (
            json!({"matchAttribute": "a.io/n", "requests": ["r", "r/s", "s"]}),
            "requests[2]: Invalid",
        ),
    ] {
        let spec = json!({"devices": {"requests": requests, "constraints": [constraint]}});
        assert_one_error(validate("ResourceClaim", spec), words);
    }
    for (attribute, words) in [(json!({}), "exactly one"), (json!({"version": "1"}), "semantic")] {
        let spec = json!({"driver": "a.io", "allNodes": true, "pool": {"name": "p", "resourceSliceCount": 1},
            "devices": [{"name": "d", "attributes": {"a": attribute, "b": {"bool": false}}}]});
        assert_one_error(validate("ResourceSlice", spec), words);
    }
}

#[test]
fn extended_resource_name_gets_a_warning() {
    for (spec, warnings) in [(json!({}), 0), (json!({"extendedResourceName": "a.io/gpu"}), 1)] {
        let class = object("resource.k8s.io/v1", "DeviceClass", json!({"spec": spec}));
        assert_eq!(kind_of(&class).strategy.warnings(&class).len(), warnings);
    }
}

#[test]
fn a_drivers_update_period_gets_a_warning() {
    for (spec, warnings) in [(json!({}), 0), (json!({"nodeAllocatableUpdatePeriodSeconds": 10}), 1)]
    {
        let driver = object("storage.k8s.io/v1", "CSIDriver", json!({"spec": spec}));
        assert_eq!(kind_of(&driver).strategy.warnings(&driver).len(), warnings);
    }
}

#[test]
fn allocation_can_be_cleared_but_not_changed() {
    let given = |device: &str| {
        let result = json!({"request": "r", "driver": "a.test", "pool": "p", "device": device});
        json!({"allocation": {"devices": {"results": [result]}}})
    };
    let request = json!({"name": "r", "exactly": {"deviceClassName": "gpu"}});
    let spec = json!({"spec": {"devices": {"requests": [request]}}});
    let mut old = object("resource.k8s.io/v1", "ResourceClaim", spec);
    old["metadata"]["resourceVersion"] = "1".into();
    old["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    old["status"] = given("a");
    let update_status = |status| change(Target::Status, &old, json!({"status": status}));
    assert_eq!(update_status(json!({"allocation": null})), [""; 0]);
    assert_one_error(update_status(given("b")), "field is immutable");
    let consumer = json!({"resource": "pods", "name": "p", "uid": "p"});
    assert_one_error(
        update_status(json!({"reservedFor": [consumer]})),
        "new entries may not be added",
    );
}

#[test]
fn containers_use_the_resource_claims_that_their_pod_names() {
    let named = json!({"name": "a", "resourceClaimName": "c"});
    let both = json!({"name": "a", "resourceClaimName": "c", "resourceClaimTemplateName": "t"});
    let part = |request: &str| json!({"name": "a", "request": request});
    for (claims, used, words) in [
        (json!([{"name": "a"}]), json!([]), "must specify one of"),
        (json!([both]), json!([]), "at most one of"),
        (json!([named, named]), json!([]), "spec.resourceClaims[1].name: Duplicate"),
        (json!([named]), json!([{"name": "b"}]), "containers[0].resources.claims[0]: Not found"),
        (json!([named]), json!([part("r"), part("s"), {"name": "a"}]), "claims[2]: Duplicate"),
    ] {
        let container = json!({"name": "c", "image": "a:1", "resources": {"claims": used}});
        let spec = json!({"spec": {"resourceClaims": claims, "containers": [container]}});
        assert_one_error(validation_errors(&object("v1", "Pod", spec)), words);
    }
}
