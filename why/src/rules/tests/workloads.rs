//! Faults of whole pods, of rollouts, of Jobs and of other kinds.

use super::*;

#[test]
fn healthy_and_starting_workloads_have_no_finding() {
    let spec = spec(json!({}));
    assert_state(&why(&app(&spec, ready(), [])), State::Healthy);
    let starting = why(&app(&spec, waiting("ContainerCreating", ""), []));
    assert_state(&starting, State::InProgress);
    assert!(starting.text().contains("(in progress)"));
    // The template has been corrected, and the broken pod is about to be replaced.
    assert_state(&why(&app(&spec, crashed(1, "Error"), [replica_set(2)])), State::InProgress);
}

#[test]
fn stuck_rollout_offers_the_rollback() {
    let spec = spec(json!({}));
    let owner =
        json!({"metadata": {"ownerReferences": owned_by("apps/v1", "ReplicaSet", "web-2")}});
    let broken = with(pod("q", &spec, crashed(1, "Error")), owner);
    let report = why(&app(&spec, ready(), [replica_set(2), broken]));
    assert_finds(
        &report,
        "ContainerCrashed",
        &["rollout is stuck; 1 pod", "rollout undo deployment/web"],
    );
}

#[test]
fn idle_workloads_are_explained() {
    let stalled =
        json!([{"type": "Progressing", "status": "False", "reason": "ProgressDeadlineExceeded"}]);
    for (patch, code, is_surveyed) in [
        (json!({"spec": {"replicas": 0}}), "ScaledToZero", false),
        (json!({"spec": {"paused": true}}), "RolloutPaused", false),
        (
            json!({"spec": {"paused": true}, "status": {"updatedReplicas": 0}}),
            "RolloutPaused",
            true,
        ),
        (json!({"status": null}), "ControllerInactive", true),
        (json!({"status": {"conditions": stalled}}), "RolloutStalled", true),
    ] {
        let fake = Fake::new([with(deployment(&spec(json!({}))), patch)]);
        assert_finds(&why(&fake), code, &[]);
        assert_eq!(fake.survey().has_faults(), is_surveyed, "{code}");
    }
}

#[test]
fn stopped_compose_service_is_not_a_fault() {
    let labels = json!({"compose.rkube.dev/project": "shop", "compose.rkube.dev/service": "web"});
    let project = |is_paused: bool| {
        let workload = json!({"spec": {"paused": is_paused}, "status": {"updatedReplicas": 0}});
        let pod = json!({"kind": "Pod", "metadata": {"name": "p"}, "spec": {"activeDeadlineSeconds": 1},
            "status": {"phase": "Failed", "reason": "DeadlineExceeded"}});
        let service = json!({"kind": "Service", "metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}}});
        let objects = [with(deployment(&spec(json!({}))), workload), pod, service];
        Fake::new(objects.map(|object| with(object, json!({"metadata": {"labels": labels}}))))
    };
    assert_finds(&why(&project(true)), "ComposeServiceStopped", &["compose start"]);
    assert!(!project(true).survey().has_faults(), "{}", project(true).survey().text());
    assert!(project(false).survey().has_faults());
}

#[test]
fn failed_replica_is_a_fault_although_the_first_has_completed() {
    let job = |name: &str, rest: &str| {
        json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name},
            "status": {"conditions": [{"type": "rkube.dev/Exited", "reason": rest}]}})
    };
    let labels = json!({"compose.rkube.dev/service": "web", "compose.rkube.dev/replica": "second"});
    let pod = json!({"kind": "Pod", "metadata": {"name": "p", "labels": labels}, "spec": spec(json!({})),
        "status": {"phase": "Failed", "reason": "Evicted"}});
    for (rest, is_fault) in [("Completed", false), ("Failed", true)] {
        let fake = Fake::new([pod.clone(), job("web", "Completed"), job("second", rest)]);
        let report = fake.explain("Pod", "p");
        assert_eq!(report.has_faults(), is_fault, "{}", report.text());
    }
}

#[test]
fn compose_job_is_explained_as_a_service() {
    let examine = |rest: &str, state: Value| {
        let labels =
            json!({"compose.rkube.dev/project": "shop", "compose.rkube.dev/service": "web"});
        let owner = json!([{"apiVersion": "batch/v1", "kind": "Job", "name": "web", "uid": "j", "controller": true}]);
        let spec = spec(json!({}));
        let is_up = rest.is_empty();
        let name = &spec["containers"][0]["name"];
        let record = json!({"services": [{"name": "my_web", "container": name}]}).to_string();
        let metadata = json!({"name": "web", "uid": "j", "labels": labels, "annotations": {"compose.rkube.dev/record": record}});
        let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata,
            "spec": {"selector": {"matchLabels": labels}, "template": {"spec": spec}},
            "status": {"conditions": [{"type": "rkube.dev/Exited", "reason": rest}]}});
        let conditions = json!([{"type": format!("container.rkube.dev/{}", name.as_str().unwrap()), "reason": rest},
            {"type": "Ready", "status": if is_up { "True" } else { "False" }}]);
        let pod = json!({"kind": "Pod", "metadata": {"name": "web-0", "labels": labels, "ownerReferences": owner},
            "spec": with(spec.clone(), json!({"nodeName": "n1", "restartPolicy": "Never"})),
            "status": {"phase": "Running", "conditions": conditions,
                "containerStatuses": [{"name": name, "ready": is_up, "state": state}]}});
        Fake::new([job, pod, node()]).survey()
    };
    let exit =
        |code: i32, reason: &str| json!({"terminated": {"exitCode": code, "reason": reason}});
    for (rest, state) in [
        ("", json!({"running": {}})),
        ("Completed", exit(0, "Completed")),
        ("Stopped", exit(137, "Error")),
    ] {
        let report = examine(rest, state);
        assert!(report.findings.is_empty() && report.objects.is_empty(), "{}", report.text());
    }
    assert_finds(
        &examine("Failed", exit(3, "Error")),
        "ContainerCrashed",
        &["compose logs my_web"],
    );
    assert_finds(&examine("Failed", exit(255, "Unknown")), "EndedByShutdown", &["compose up -d"]);
    assert_finds(
        &examine("Failed", exit(137, "OOMKilled")),
        "OutOfMemory",
        &["`mem_reservation`", "compose up -d"],
    );
}

#[test]
fn rejections_name_their_source() {
    let examine = |message: &str| {
        let failure = json!({"status": {"conditions": [{"type": "ReplicaFailure", "status": "True", "message": message}]}});
        let named = |kind: &str, name: &str| json!({"kind": kind, "metadata": {"name": name}});
        let others = [
            named("ServiceAccount", "runner"),
            named("PriorityClass", "high"),
            named("RuntimeClass", "gvisor"),
        ];
        why(&Fake::new(
            [deployment(&spec(json!({}))), with(replica_set(1), failure)].into_iter().chain(others),
        ))
    };
    let restricted = r#"violates PodSecurity "restricted:latest": seccompProfile (container "app" must set it), runAsNonRoot != true (x)"#;
    for (message, code, part) in [
        (
            r#"serviceaccount "runer" not found"#,
            "ReferenceNotFound",
            r#"{"serviceAccountName":"runner"}"#,
        ),
        (
            "no PriorityClass with name hihg was found",
            "ReferenceNotFound",
            r#"{"priorityClassName":"high"}"#,
        ),
        (
            r#"RuntimeClass "kata" not found"#,
            "ReferenceNotFound",
            "existing runtimeclasses: gvisor",
        ),
        (
            restricted,
            "PodSecurityViolation",
            r#""runAsNonRoot":true,"runAsUser":65532,"seccompProfile""#,
        ),
        (r#"admission webhook "a.b" denied the request: no"#, "AdmissionDenied", "webhook a.b"),
        (
            "ValidatingAdmissionPolicy 'labels' with binding 'b' denied request",
            "AdmissionDenied",
            "policy labels",
        ),
        ("something new", "PodCreationFailed", "something new"),
    ] {
        assert_finds(&examine(message), code, &[part]);
    }
    assert_state(&examine(r#"serviceaccount "runner" not found"#), State::InProgress);
}

#[test]
fn faults_of_whole_pods_are_explained() {
    let limited = spec(json!({"resources": {"limits": {"ephemeral-storage": "10Mi"}}}));
    let evicted = "Container app exceeded its local ephemeral storage limit";
    let containers_ready =
        json!([{"type": "ContainersReady", "status": "True", "lastTransitionTime": ago(60)}]);
    let old = json!([{"type": "Ready", "status": "False", "lastTransitionTime": ago(900)}]);
    for (patch, code, part) in [
        (
            json!({"status": {"phase": "Failed", "reason": "Evicted", "message": evicted}}),
            "PodEvicted",
            "40Mi",
        ),
        (json!({"status": {"phase": "Failed", "reason": "OutOfcpu"}}), "PodRejected", "OutOfcpu"),
        (json!({"metadata": {"deletionTimestamp": ago(90)}}), "PodStuckTerminating", "--force"),
        (
            json!({
                "metadata": {"deletionTimestamp": ago(90)},
                "spec": {"volumes": [{"name": "files", "nfs": {"server": "nas", "path": "/"}}]},
            }),
            "PodStuckTerminating",
            "the NFS server nas responds",
        ),
        (
            json!({"metadata": {"deletionTimestamp": ago(90), "finalizers": ["a/b"]}}),
            "FinalizerBlocksDeletion",
            "a/b",
        ),
        (
            json!({"spec": {"nodeName": null, "schedulingGates": [{"name": "queue"}]}}),
            "SchedulingGated",
            "queue",
        ),
        (
            json!({"spec": {"readinessGates": [{"conditionType": "lb"}]}, "status": {"conditions": containers_ready}}),
            "ReadinessGateClosed",
            "gate lb",
        ),
        (json!({"status": {"conditions": old}}), "PodNotReady", "no rule recognizes"),
    ] {
        let pod = with(pod("p", &limited, running(100)), patch);
        assert_finds(&Fake::new([node(), pod]).explain("Pod", "p"), code, &[part]);
    }
}

#[test]
fn stateful_set_keeps_a_broken_pod_after_the_template_is_fixed() {
    let spec = spec(json!({"resources": {"limits": {"memory": "1Gi"}}}));
    let examine = |revision: &str| {
        let set = with(
            deployment(&spec),
            json!({"kind": "StatefulSet", "status": {"updateRevision": revision}}),
        );
        let metadata = json!({"labels": {"controller-revision-hash": "a"}, "ownerReferences": owned_by("apps/v1", "StatefulSet", "web")});
        let pod =
            with(pod("web-0", &spec, crashed(137, "OOMKilled")), json!({"metadata": metadata}));
        Fake::new([node(), set, pod]).explain("StatefulSet", "web")
    };
    assert_finds(&examine("a"), "OutOfMemory", &["patch statefulset/web", "delete pod web-0"]);
    assert_finds(&examine("b"), "StatefulSetStuck", &["delete pod web-0"]);
}

#[test]
fn daemon_set_with_a_misspelled_selector_gets_the_nearest_label() {
    let spec = with(spec(json!({})), json!({"nodeSelector": {"disk": "sdd"}}));
    let node = with(node(), json!({"metadata": {"labels": {"disk": "ssd"}}}));
    let report = Fake::new([node, with(deployment(&spec), json!({"kind": "DaemonSet"}))]).survey();
    assert_finds(&report, "NoEligibleNode", &[r#"{"nodeSelector":{"disk":"ssd"}}"#]);
}

#[test]
fn job_is_judged_by_its_outcome() {
    let spec = with(spec(json!({})), json!({"restartPolicy": "Never"}));
    let examine = |kind: &str, reason: &str, has_pod: bool| {
        let status = json!({"failed": 1, "conditions": [{"type": kind, "status": "True", "reason": reason}]});
        let job = with(
            deployment(&spec),
            json!({"kind": "Job", "spec": {"activeDeadlineSeconds": 30}, "status": status}),
        );
        let failed = with(
            pod("p", &spec, json!({"state": {"terminated": {"exitCode": 3}}})),
            json!({"metadata": {"ownerReferences": owned_by("batch/v1", "Job", "web")}, "status": {"phase": "Failed"}}),
        );
        let created = with(
            event("Job", "web", "SuccessfulCreate", "Created pod: p"),
            json!({"type": "Normal"}),
        );
        let objects = [node(), job, created].into_iter().chain(has_pod.then_some(failed));
        Fake::new(objects).log("p", "app", "no such table").survey()
    };
    assert!(examine("Complete", "", true).findings.is_empty());
    let parts = [
        "job/web in ns: container app fails with exit code 3",
        "no such table",
        "BackoffLimitExceeded",
    ];
    assert_finds(&examine("Failed", "BackoffLimitExceeded", true), "ContainerCrashed", &parts);
    assert_finds(
        &examine("Failed", "BackoffLimitExceeded", false),
        "JobFailed",
        &["no such table"],
    );
    let parts =
        [r#""activeDeadlineSeconds":120,"selector":null"#, "| rkubectl -n ns replace --force -f -"];
    assert_finds(&examine("Failed", "DeadlineExceeded", false), "DeadlineExceeded", &parts);
}

#[test]
fn cron_job_that_starts_nothing_is_explained() {
    let examine = |spec: Value| {
        let cron = json!({"kind": "CronJob", "metadata": {"name": "c"}, "spec": spec, "status": {"lastScheduleTime": ago(600)}});
        Fake::new([cron]).explain("CronJob", "c")
    };
    assert_state(&examine(json!({"schedule": "0 3 * * *"})), State::Healthy);
    assert_finds(
        &examine(json!({"schedule": "0 3 30 2 *"})),
        "ScheduleNeverFires",
        &["matches no date"],
    );
    assert_finds(
        &examine(json!({"schedule": "* * * * *", "suspend": true})),
        "Suspended",
        &[r#""suspend":false"#],
    );
    let late = examine(json!({"schedule": "* * * * *", "startingDeadlineSeconds": 1}));
    assert_finds(&late, "ScheduleMissed", &["startingDeadlineSeconds of 1"]);
}

#[test]
fn custom_resource_is_explained_by_its_workloads_conditions_or_events() {
    let failing = json!({"status": {"conditions": [{"type": "Ready", "status": "False", "reason": "NoIssuer"}]}});
    let custom = json!({"kind": "Database", "metadata": {"name": "d"}});
    let examine = |objects: Vec<Value>| Fake::new(objects).explain("Database", "d");
    assert_state(&examine(vec![custom.clone()]), State::Healthy);
    assert_finds(
        &examine(vec![custom.clone(), event("Database", "d", "Odd", "x")]),
        "WarningEvent",
        &["Odd"],
    );
    let custom = with(custom, failing);
    assert_finds(
        &examine(vec![custom.clone()]),
        "ConditionFailing",
        &["database.example.com/d", "NoIssuer"],
    );
    let owner =
        json!({"metadata": {"ownerReferences": owned_by("example.com/v1", "Database", "d")}});
    let pod = with(pod("p", &spec(json!({})), crashed(1, "Error")), owner);
    assert_finds(
        &examine(vec![node(), custom, pod]),
        "ContainerCrashed",
        &["Affects: database.example.com/d"],
    );
}
