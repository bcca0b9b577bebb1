//! Plans whose outcome a real cluster would take too long to show, or that the seeds do not draw.

use super::cluster::{self, Cluster};
use super::manifests::*;
use crate::history::{name_of, wait_until};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rkube_api::ApiError;
use rkube_apiserver::plans::{Fork, PlanLimits, Simulation, Simulator};
use rkube_plan::Planner;
use rkube_wire::plan::{Action, Cause, Replicas, Report, Topic, Workload};
use serde_json::{Value, json};
use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

/// Adds two nodes of `slots` pods, the namespace `shop` and these objects, and waits for rest.
async fn fill(cluster: &Cluster, slots: u32, objects: &[&Value]) {
    for node in ["a", "b"] {
        add_node(&cluster.api, node, slots, None).await;
    }
    cluster.api.create(&namespace("shop")).await;
    cluster.settle().await;
    for object in objects {
        cluster.api.create(object).await;
    }
    cluster.settle().await;
}

async fn plan_of(cluster: &Cluster, method: &str, path: &str, body: &Value) -> Report {
    let plan = cluster.plan().await;
    plan.send(method, path, body).await;
    plan.report().await
}

fn new_image() -> Value {
    container_patch(json!({"image": "app:2"}))
}

fn only_workload(report: &Report) -> &Workload {
    assert_eq!((report.workloads.len(), &report.limit), (1, &None), "{report:#?}");
    &report.workloads[0]
}

fn topics(report: &Report) -> Vec<Topic> {
    report.not_simulated.iter().map(|entry| entry.topic).collect()
}

/// The first pod of `shop`, as its name and its node.
fn first_pod(cluster: &Cluster) -> (String, String) {
    let pods = cluster.history.objects("Pod");
    let pod = pods.values().find(|pod| name_of(pod).0 == "shop").unwrap();
    (name_of(pod).1, pod["spec"]["nodeName"].as_str().unwrap().to_owned())
}

#[test]
fn work_in_progress_is_not_attributed_to_the_plan() {
    cluster::run(async |cluster| {
        let db = workload("StatefulSet", "shop/db", 3);
        let web = workload("Deployment", "shop/web", 2);
        fill(cluster, 50, &[&db, &web]).await;
        // The kubelets do not run, so the first pod of this rollout keeps terminating.
        cluster.api.send("PATCH", &path(&db), &new_image()).await;
        cluster.rest().await;

        let report =
            plan_of(cluster, "PATCH", &path(&web), &json!({"spec": {"replicas": 2}})).await;
        assert_eq!(report, Report { revision: cluster.revision(), ..Report::default() });
        let report = plan_of(cluster, "PATCH", &path(&web), &new_image()).await;
        assert_eq!(
            (only_workload(&report).replaced, only_workload(&report).in_progress),
            (2, false)
        );
        let report = plan_of(cluster, "PATCH", &path(&db), &json!({"spec": {"replicas": 4}})).await;
        let db = only_workload(&report);
        assert_eq!((db.created, db.replaced, db.in_progress), (1, 0, true));
    });
}

#[test]
fn timers_pass_without_waiting_and_trigger_no_deadline() {
    cluster::run(async |cluster| {
        let mut job = workload("Job", "shop/job", 0);
        pod_spec(&mut job)["restartPolicy"] = "Never".into();
        let spec = json!({"template": job["spec"]["template"], "activeDeadlineSeconds": 3000});
        let job = object("batch/v1", "Job", "shop/job", json!({"spec": spec}));
        let mut web = workload("Deployment", "shop/web", 4);
        web["spec"]["minReadySeconds"] = 3000.into();
        web["spec"]["progressDeadlineSeconds"] = 4000.into();
        fill(cluster, 50, &[&job, &web]).await;

        let report = plan_of(cluster, "PATCH", &path(&web), &new_image()).await;
        let web = only_workload(&report);
        assert_eq!((web.replaced, web.fewest_available, web.after.available), (4, 3, 4));

        // The Job replaces an evicted pod after its backoff.
        let (path, body) = eviction("shop", &first_pod(cluster).0);
        let report = plan_of(cluster, "POST", &path, &body).await;
        let job = only_workload(&report);
        assert_eq!((job.replaced + job.moved, job.after.available), (1, 1));
        assert_eq!(topics(&report), [Topic::Containers, Topic::JobCompletion]);
    });
}

#[test]
fn pods_wait_for_their_config_map_and_their_node() {
    cluster::run(async |cluster| {
        let db = with_settings(workload("StatefulSet", "shop/db", 1), "settings");
        fill(cluster, 50, &[&db]).await;
        let settings = config_map("shop/settings");
        let report = plan_of(cluster, "POST", &collection(&settings), &settings).await;
        assert_eq!((report.unblocked[0].pods, only_workload(&report).after.available), (1, 1));

        let node = first_pod(cluster).1;
        let status = json!({"status": {"conditions": [ready(false)]}});
        cluster.api.send("PATCH", &format!("/api/v1/nodes/{node}/status"), &status).await;
        cluster.rest().await;
        let report = plan_of(cluster, "DELETE", &path(&db), &Value::Null).await;
        assert_eq!(report.blocked[0].cause, Cause::NodeNotReady, "{report:#?}");
    });
}

#[test]
fn deleted_namespace_takes_its_objects_and_volumes() {
    cluster::run(async |cluster| {
        let db = with_claims(workload("StatefulSet", "shop/db", 2), "local");
        fill(
            cluster,
            50,
            &[&db, &workload("Deployment", "shop/web", 1), &config_map("shop/settings")],
        )
        .await;

        let claim = "/api/v1/namespaces/shop/persistentvolumeclaims/data-db-0";
        let report = plan_of(cluster, "DELETE", claim, &Value::Null).await;
        assert_matches!(&report.volumes[..], [volume] if volume.deferred && volume.data_deleted);

        let report = plan_of(cluster, "DELETE", "/api/v1/namespaces/shop", &Value::Null).await;
        let mut deleted: Vec<_> = report.deleted.iter().map(ToString::to_string).collect();
        deleted.sort();
        assert_eq!(
            deleted,
            [
                "configmap/settings",
                "deployment.apps/web",
                "serviceaccount/default",
                "statefulset.apps/db"
            ]
        );
        assert_eq!(Vec::from_iter(report.workloads.iter().map(|w| w.deleted)), [1, 2]);
        assert_eq!(
            Vec::from_iter(report.volumes.iter().map(|v| (v.data_deleted, v.deferred))),
            [(true, false); 2]
        );
        assert!(cluster.removed_volumes.lock().is_empty());
    });
}

#[test]
fn local_volumes_use_up_the_capacity_of_nodes() {
    cluster::run(async |cluster| {
        fill(cluster, 50, &[]).await;
        let mut db = with_claims(workload("StatefulSet", "shop/db", 3), "local");
        db["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"] =
            "60Gi".into();
        let report = plan_of(cluster, "POST", &collection(&db), &db).await;
        assert_eq!(only_workload(&report).after, Replicas { desired: 3, available: 2 });
        assert_eq!((report.blocked[0].cause, report.blocked[0].pods), (Cause::Unschedulable, 1));
    });
}

#[test]
fn report_hides_what_the_user_may_not_read() {
    cluster::run(async |cluster| {
        let class =
            object("scheduling.k8s.io/v1", "PriorityClass", "urgent", json!({"value": 1000}));
        let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"});
        let binding = json!({"roleRef": role, "subjects": [{"kind": "User", "name": "ada"}]});
        let binding = object("rbac.authorization.k8s.io/v1", "RoleBinding", "shop/ada", binding);
        fill(cluster, 4, &[&class, &binding, &workload("Deployment", "default/confidential", 8)])
            .await;
        let mut web = workload("Deployment", "shop/web", 1);
        pod_spec(&mut web)["priorityClassName"] = "urgent".into();

        let report = plan_of(cluster, "POST", &collection(&web), &web).await;
        assert_eq!((report.preemptions.len(), report.hidden), (1, 0));
        let plan = cluster.api_as("ada").plan().await;
        plan.create(&web).await;
        let report = plan.report().await;
        assert_eq!(only_workload(&report).after.available, 1);
        assert!(
            report.hidden > 0 && !format!("{report:?}").contains("confidential"),
            "{report:#?}"
        );
    });
}

#[test]
fn external_components_are_listed_as_not_simulated() {
    cluster::run(async |cluster| {
        let class = object(
            "storage.k8s.io/v1",
            "StorageClass",
            "san",
            json!({"provisioner": "san.example.com"}),
        );
        fill(cluster, 50, &[&class]).await;
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        let definition = json!({"spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"kind": "Widget", "plural": "widgets"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        }});
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
        let mut web = workload("Deployment", "new/web", 1);
        pod_spec(&mut web)["schedulerName"] = "custom".into();
        let plan = cluster.plan().await;
        for object in [
            namespace("new"),
            object(
                "apiextensions.k8s.io/v1",
                "CustomResourceDefinition",
                "widgets.example.com",
                definition,
            ),
            object("example.com/v1", "Widget", "new/one", json!({})),
            object(
                "autoscaling/v2",
                "HorizontalPodAutoscaler",
                "new/web",
                json!({"spec": {"scaleTargetRef": target, "maxReplicas": 3}}),
            ),
            with_claims(workload("StatefulSet", "new/db", 1), "san"),
            web,
        ] {
            plan.create(&object).await;
        }
        let report = plan.report().await;
        assert_eq!(
            Vec::from_iter(report.changes.iter().map(|change| change.action)),
            [Action::Create; 6]
        );
        let expected = [
            Topic::Scheduler,
            Topic::Provisioner,
            Topic::Containers,
            Topic::Operator,
            Topic::Autoscaler,
        ];
        assert_eq!((topics(&report), report.blocked), (expected.to_vec(), Vec::new()));
    });
}

#[test]
fn plan_stops_at_its_limit_and_reports_that() {
    let limits = PlanLimits { writes: 150, ..PlanLimits::default() };
    cluster::run_with(Arc::new(Planner::default()), limits, async |cluster| {
        fill(cluster, 50, &[]).await;
        let web = workload("Deployment", "shop/web", 1_000_000);
        let report = plan_of(cluster, "POST", &collection(&web), &web).await;
        assert!(report.limit.as_ref().is_some_and(|limit| limit.contains("150")), "{report:#?}");
        assert_eq!((report.changes.len(), report.blocked), (1, Vec::new()));
    });
}

/// The real planner, which leaves its last copy for the test.
#[derive(Default)]
struct Probe(Mutex<Option<Fork>>);

impl Simulator for Probe {
    fn start(&self, fork: Fork) -> BoxFuture<'static, Result<Arc<dyn Simulation>, ApiError>> {
        *self.0.lock() = Some(fork.clone());
        Planner::default().start(fork)
    }
}

#[test]
fn deleted_plan_frees_its_copy() {
    let probe = Arc::new(Probe::default());
    cluster::run_with(probe.clone(), PlanLimits::default(), async |cluster| {
        fill(cluster, 50, &[]).await;
        let web = workload("Deployment", "shop/web", 1);
        plan_of(cluster, "POST", &collection(&web), &web).await;
        let written =
            probe.0.lock().take().map(|fork| Arc::downgrade(fork.changes(0)[0].object())).unwrap();
        assert!(wait_until(Duration::from_secs(30), || written.strong_count() == 0).await);
    });
}

#[test]
fn pod_that_names_its_node_must_fit_there() {
    cluster::run(async |cluster| {
        let pinned = |name: &str| {
            let mut pinned = workload("StatefulSet", name, 1);
            pod_spec(&mut pinned)["nodeName"] = "a".into();
            pinned
        };
        let first = pinned("shop/first");
        let second = pinned("shop/second");
        fill(cluster, 1, &[]).await;
        let report = plan_of(cluster, "POST", &collection(&first), &first).await;
        assert_eq!((report.blocked.len(), only_workload(&report).after.available), (0, 1));

        cluster.api.create(&first).await;
        cluster.settle().await;
        let report = plan_of(cluster, "POST", &collection(&second), &second).await;
        assert_eq!(only_workload(&report).after.available, 0);
        assert!(format!("{:?}", report.blocked).contains("OutOfcpu"), "{report:#?}");
    });
}

#[test]
fn pod_that_is_still_starting_is_expected_to_become_ready() {
    cluster::run(async |cluster| {
        let web = workload("Deployment", "shop/web", 2);
        fill(cluster, 50, &[]).await;
        // The kubelets do not run, so the pods stay pending.
        cluster.api.create(&web).await;
        cluster.rest().await;
        let report =
            plan_of(cluster, "PATCH", &path(&web), &json!({"spec": {"replicas": 3}})).await;
        assert_eq!(only_workload(&report).after.available, 3);
    });
}

#[test]
fn finalizer_of_an_operator_is_a_caveat() {
    cluster::run(async |cluster| {
        let mut held = config_map("shop/held");
        held["metadata"]["finalizers"] = json!(["example.com/backup"]);
        fill(cluster, 50, &[&held]).await;
        let report = plan_of(cluster, "DELETE", "/api/v1/namespaces/shop", &Value::Null).await;
        assert!(
            format!("{:?}", report.not_simulated).contains("example.com/backup"),
            "{report:#?}"
        );
    });
}
