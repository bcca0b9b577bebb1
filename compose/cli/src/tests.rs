//! Tests of the pure decisions, on objects from the real planner.

use super::args::{ImageFlags, Pull, UpArgs};
use super::commands::build_order;
use super::commands::images::{Source, source};
use super::commands::{ps, up};
use super::conditions::{Goal, obstacle};
use super::objects::changed;
use super::order::{Direction, predecessors};
use super::release::Contents;
use super::rollout::conflicts;
use super::rollout::decide::{Action, Recreate, is_deletable_volume, reference, steps, unused};
use super::state::{OwnedWorkload, Snapshot, Workload};
use super::{ports, stranded};
use rkube_cli::images::PullPolicy;
use rkube_compose_loader::{Memory, Project};
use rkube_compose_planner::model::Protocol;
use rkube_compose_planner::{Inputs, Model, check, labels, plan};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const ALWAYS: &str = "services: {web: {image: a, restart: always}}";
const ONCE: &str = "services: {web: {image: a}}";
const CHECKED: &str =
    "services: {web: {image: a, restart: always, healthcheck: {test: ok, interval: 1s}}}";

fn project(file: &str) -> Project {
    Project::from_texts("/shop", &[("compose.yaml", file)]).unwrap()
}

pub fn model(file: &str) -> Model {
    check(&mut project(file), &Memory::default()).unwrap().model
}

fn objects(file: &str) -> Vec<Value> {
    plan(&project(file), &Inputs { keeps_containers: true, ..Inputs::default() })
        .unwrap()
        .all_objects()
        .into_iter()
        .cloned()
        .collect()
}

pub fn workloads(file: &str) -> Vec<OwnedWorkload> {
    objects(file).into_iter().filter_map(|object| Workload::new(object).ok()).collect()
}

/// The objects of a file that a release would record.
pub fn contents(file: &str) -> Contents {
    let is_supporting =
        |object: &Value| object["kind"] != "Namespace" && Workload::new(object).is_err();
    let supporting = Vec::from_iter(objects(file).into_iter().filter(is_supporting));
    Contents::default().after(workloads(file), &supporting, &[], &BTreeSet::new())
}

/// The only workload of a file, with a merge patch.
fn live(file: &str, patch: Value) -> Value {
    let mut object = workloads(file).remove(0).object;
    json_patch::merge(&mut object, &patch);
    object
}

/// A pod of `web` with a merge patch for its container's status.
fn pod(phase: &str, container: Value) -> Value {
    let mut status = json!({"name": "web"});
    json_patch::merge(&mut status, &container);
    json!({
        "kind": "Pod",
        "metadata": {"name": "web-x", "uid": "p",
            "labels": {labels::SERVICE: "web", "batch.kubernetes.io/job-completion-index": "0"}},
        "spec": {"nodeName": "node-1"},
        "status": {"phase": phase, "containerStatuses": [status]},
    })
}

pub fn running(ready: bool) -> Value {
    pod(
        "Running",
        json!({"ready": ready, "state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}}}),
    )
}

fn exited(code: i32) -> Value {
    let state = json!({"terminated": {"exitCode": code, "finishedAt": "2026-01-01T00:00:00Z"}});
    pod(if code == 0 { "Succeeded" } else { "Failed" }, json!({"state": state}))
}

fn crashing(restarts: i32) -> Value {
    pod(
        "Running",
        json!({"restartCount": restarts, "state": {"waiting": {"reason": "CrashLoopBackOff"}},
        "lastState": {"terminated": {"exitCode": 2, "finishedAt": "2026-01-01T00:00:00Z"}}}),
    )
}

fn actions(cluster: &[Value], file: &str, recreate: Recreate) -> Vec<Action> {
    let starts = model(file).services.keys().cloned().collect();
    let steps = steps(&Snapshot::new(cluster).unwrap(), &workloads(file), |_| recreate, &starts);
    steps.iter().map(|step| step.action).collect()
}

#[test]
fn up_replaces_only_changed_services_and_starts_exited_ones() {
    let deployment = |patch| live(ALWAYS, patch);
    let job = |patch| live(ONCE, patch);
    let changed = "services: {web: {image: b, restart: always}}";
    let scaled = "services: {web: {image: a, restart: always, scale: 3}}";
    let deleting = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
    for (cluster, file, expected) in [
        (vec![], ALWAYS, Action::Create),
        (vec![deployment(json!({})), running(true)], ALWAYS, Action::Keep),
        (vec![deployment(json!({})), crashing(5)], ALWAYS, Action::Keep),
        (vec![deployment(json!({})), running(true)], changed, Action::Replace),
        (vec![deployment(json!({})), running(true)], ONCE, Action::Replace),
        (vec![deployment(json!({})), running(true)], scaled, Action::Update),
        (vec![deployment(deleting), running(true)], ALWAYS, Action::Replace),
        (vec![deployment(json!({"spec": {"paused": true}})), exited(137)], ALWAYS, Action::Start),
        (vec![deployment(json!({"spec": {"replicas": 0}}))], ALWAYS, Action::Start),
        (vec![job(json!({})), running(true)], ONCE, Action::Keep),
        (vec![job(json!({}))], ONCE, Action::Keep),
        (vec![job(json!({})), exited(0)], ONCE, Action::Start),
        (vec![job(json!({})), exited(1)], ONCE, Action::Start),
    ] {
        assert_eq!(
            actions(&cluster, file, Recreate::IfChanged),
            [expected],
            "{file} in {cluster:?}"
        );
    }
    let cluster = [deployment(json!({})), running(true)];
    assert_eq!(actions(&cluster, ALWAYS, Recreate::Always), [Action::Replace]);
    assert_eq!(actions(&cluster, changed, Recreate::Never), [Action::Keep]);
}

#[test]
fn replacement_restarts_only_dependents_with_restart() {
    let file = |image: &str| {
        format!(
            "services: {{db: {{image: {image}}}, plain: {{image: a, depends_on: [db]}},
              proxy: {{image: a, depends_on: {{db: {{condition: service_started, restart: true}}}}}}}}"
        )
    };
    let found = actions(&objects(&file("a")), &file("b"), Recreate::IfChanged);
    assert_eq!(found, [Action::Replace, Action::Keep, Action::Restart]);
}

#[test]
fn pod_past_its_deadline_has_not_exited_while_its_container_runs() {
    let mut pod = running(true);
    pod["status"]["phase"] = "Failed".into();
    for (pod, expected) in [(pod, false), (exited(143), true)] {
        let cluster = [live(ALWAYS, json!({"spec": {"paused": true}})), pod];
        let snapshot = Snapshot::new(&cluster).unwrap();
        assert_eq!(snapshot.has_exited(&snapshot.workloads[0]), expected);
    }
}

#[test]
fn exited_service_is_started_although_another_one_keeps_its_pod_running() {
    let file = "services: {web: {image: a}, side: {image: a, network_mode: 'service:web'}}";
    let mut pod = exited(0);
    pod["status"]["phase"] = "Running".into();
    assert_eq!(actions(&[live(file, json!({})), pod], file, Recreate::IfChanged), [Action::Start]);
}

#[test]
fn definition_of_a_live_job_has_no_generated_fields() {
    let generated = json!({"metadata": {"uid": "u", "resourceVersion": "7"}, "status": {"failed": 1},
        "spec": {"suspend": true, "selector": {"matchLabels": {"batch.kubernetes.io/controller-uid": "u"}},
            "template": {"metadata": {"labels": {"batch.kubernetes.io/controller-uid": "u", "job-name": "web"}}}}});
    let definition = Workload::new(live(ONCE, generated)).unwrap().definition(1).object;
    assert_eq!(definition["spec"], live(ONCE, json!({}))["spec"]);
    assert!(definition["status"].is_null() && definition["metadata"]["uid"].is_null());
}

/// The reason why `web` has not reached a goal, with `!` if it is fatal.
fn verdict(cluster: &[Value], goal: Goal) -> String {
    let snapshot = Snapshot::new(cluster).unwrap();
    match obstacle(&snapshot, "shop", &snapshot.workloads[0], "web", None, goal) {
        None => "met".into(),
        Some(obstacle) => {
            format!("{}{}", if obstacle.is_fatal() { "!" } else { "" }, obstacle.reason)
        }
    }
}

#[test]
fn conditions_follow_the_containers() {
    let retrying = "services: {web: {image: a, restart: 'on-failure:3'}}";
    let waiting =
        |reason| pod("Pending", json!({"state": {"waiting": {"reason": reason, "message": "m"}}}));
    let unstartable = pod(
        "Failed",
        json!({"state": {"terminated": {"exitCode": 128, "reason": "StartError", "message": "m"}}}),
    );
    for (file, pod, goal, expected) in [
        (ONCE, waiting("ContainerCreating"), Goal::Started, "is starting"),
        (ONCE, waiting("ErrImagePull"), Goal::Started, "cannot start (ErrImagePull)"),
        (ONCE, waiting("ImagePullBackOff"), Goal::Started, "!failed to start: ImagePullBackOff: m"),
        (ONCE, unstartable, Goal::Started, "!failed to start: m"),
        (ONCE, exited(3), Goal::Started, "met"),
        (ONCE, running(true), Goal::Completed, "has not completed"),
        (ONCE, exited(0), Goal::Completed, "met"),
        (ONCE, exited(3), Goal::Completed, "!didn't complete successfully: exit 3"),
        (ONCE, exited(3), Goal::SETTLED, "!exited (3)"),
        (ONCE, running(true), Goal::Healthy, "!has no healthcheck configured"),
        (retrying, exited(3), Goal::Completed, "exited (3) and is restarting"),
        (CHECKED, running(false), Goal::Started, "met"),
        (CHECKED, running(false), Goal::Healthy, "is not healthy"),
        (CHECKED, running(true), Goal::Healthy, "met"),
        (CHECKED, crashing(1), Goal::Healthy, "exited (2) and is restarting"),
        (CHECKED, crashing(2), Goal::Healthy, "!keeps exiting (2)"),
    ] {
        assert_eq!(verdict(&[live(file, json!({})), pod], goal), expected, "{file} {goal:?}");
    }
}

fn node(ready: &str) -> Value {
    let conditions = json!([{"type": "Ready", "status": ready}]);
    json!({"kind": "Node", "metadata": {"name": "node-1"}, "status": {"conditions": conditions}})
}

#[test]
fn container_on_an_unreachable_node_is_not_taken_for_running() {
    let mut marked = running(true);
    marked["status"]["conditions"] = json!([{"type": "Ready", "status": "False"}, {"type": "ContainersReady", "status": "True"}]);
    let unreachable = "is on the unreachable node node-1";
    for (objects, expected) in [
        (vec![running(true), node("Unknown")], unreachable),
        (vec![marked.clone()], unreachable),
        (vec![marked, node("True")], "met"),
        (vec![exited(0), node("Unknown")], "met"),
    ] {
        let cluster = [vec![live(ONCE, json!({}))], objects].concat();
        assert_eq!(verdict(&cluster, Goal::Started), expected);
    }
    let cluster = [live(ALWAYS, json!({})), running(true), node("Unknown")];
    let snapshot = Snapshot::new(&cluster).unwrap();
    let status = ps::status(&snapshot.all_containers()[0], jiff::Timestamp::UNIX_EPOCH);
    assert_eq!(status, "Unknown (node node-1 is unreachable)");
}

#[test]
fn pod_with_data_is_left_behind_only_if_it_is_replaced_or_its_data_is_discarded() {
    let file = "services: {web: {image: a, restart: always, volumes: ['data:/data']}}\nvolumes: {data: {}}";
    let workload = live(file, json!({}));
    let mut old = running(true);
    old["spec"] = workload["spec"]["template"]["spec"].clone();
    old["spec"]["nodeName"] = "node-1".into();
    old["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    let claim = old["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"].as_str().unwrap();
    let is_removable = |successor_node: &str, discarded: &[&str]| {
        let mut successor = running(true);
        successor["metadata"]["uid"] = "successor".into();
        successor["spec"]["nodeName"] = successor_node.into();
        let cluster = [workload.clone(), old.clone(), successor, node("Unknown")];
        let discarded = discarded.iter().map(ToString::to_string).collect();
        stranded::check(&Snapshot::new(&cluster).unwrap(), &workloads(file), &discarded).is_ok()
    };
    assert!(!is_removable("", &[]));
    assert!(is_removable("", &[claim]));
    assert!(is_removable("node-2", &[]));
}

#[test]
fn pod_whose_hook_may_write_data_is_not_left_behind() {
    let mut pod = running(true);
    pod["spec"]["volumes"] =
        json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    assert!(stranded::check_pod(&pod, &BTreeSet::new()).is_ok());
    pod["spec"]["initContainers"] =
        json!([{"volumeMounts": [{"name": "data", "mountPath": "/data"}]}]);
    let error = stranded::check_pod(&pod, &BTreeSet::new()).unwrap_err();
    assert!(error.unprefixed().contains("may still write to /data"));
}

#[test]
fn service_that_has_never_pulled_its_image_is_created_again() {
    let stuck = pod("Pending", json!({"state": {"waiting": {"reason": "ImagePullBackOff"}}}));
    let mut has_run = stuck.clone();
    has_run["status"]["containerStatuses"][0]["containerID"] = "containerd://1".into();
    for (pod, expected) in [(stuck, Action::Replace), (has_run, Action::Keep)] {
        assert_eq!(
            actions(&[live(ALWAYS, json!({})), pod], ALWAYS, Recreate::IfChanged),
            [expected]
        );
    }
}

#[test]
fn route_stays_with_the_project_that_had_it_first() {
    let route = |namespace: &str, created: Value| {
        let all = objects("services: {web: {image: a, x-rkube: {domains: [a.test], port: 80}}}");
        let mut route = all.into_iter().find(|object| object["kind"] == "Ingress").unwrap();
        route["metadata"]["namespace"] = namespace.into();
        route["metadata"]["creationTimestamp"] = created;
        route
    };
    let served = [
        route("live", "2026-01-01T00:00:00Z".into()),
        route("copy", "2026-02-01T00:00:00Z".into()),
    ];
    for (namespace, is_rejected) in [("live", false), ("copy", true), ("new", true)] {
        let problems = conflicts::taken_routes(&[&route(namespace, Value::Null)], &served).unwrap();
        let names_owner = problems.concat().contains("the Ingress live/a.test");
        assert_eq!(
            (problems.len(), names_owner),
            (is_rejected.into(), is_rejected),
            "{problems:?}"
        );
    }
}

#[test]
fn start_is_awaited_although_the_runtime_has_not_responded_once() {
    let message = "rpc error: code = DeadlineExceeded desc = late";
    let waiting =
        json!({"state": {"waiting": {"reason": "CreateContainerError", "message": message}}});
    assert_eq!(
        verdict(&[live(ONCE, json!({})), pod("Pending", waiting)], Goal::Started),
        "cannot start, because the container runtime does not respond"
    );
}

#[test]
fn opening_volume_and_past_failures_of_the_setup_are_no_failures() {
    let opening = "cannot use volume v: it is being opened";
    for (reason, message, has_sandbox, expected) in [
        ("FailedMount", "m", "False", "cannot start (FailedMount)"),
        ("FailedMount", "m", "True", "cannot start (FailedMount)"),
        ("FailedMount", opening, "False", "is starting"),
        ("FailedMount", "", "False", "is starting"),
        ("FailedCreatePodSandBox", "", "False", "cannot start (FailedCreatePodSandBox)"),
        ("FailedCreatePodSandBox", "", "True", "is starting"),
    ] {
        let waiting = json!({"reason": "ContainerCreating", "message": message});
        let mut pod = pod("Pending", json!({"state": {"waiting": waiting}}));
        pod["status"]["conditions"] =
            json!([{"type": "PodReadyToStartContainers", "status": has_sandbox}]);
        let event = json!({"kind": "Event", "involvedObject": {"uid": "p"}, "reason": reason, "message": "m"});
        let cluster = [live(ONCE, json!({})), pod, event];
        assert_eq!(verdict(&cluster, Goal::Started), expected, "{message} {has_sandbox}");
    }
}

#[test]
fn every_replica_must_meet_the_condition() {
    assert_eq!(
        verdict(&[live(ALWAYS, json!({"spec": {"replicas": 2}})), running(true)], Goal::Started),
        "has no pod"
    );
}

#[test]
fn rejected_pod_fails_the_wait() {
    let job = live(ONCE, json!({"metadata": {"uid": "j"}}));
    let event =
        json!({"kind": "Event", "involvedObject": {"uid": "j"}, "message": "violates PodSecurity"});
    assert_eq!(verdict(&[job, event], Goal::Started), "!cannot be created: violates PodSecurity");
}

#[test]
fn status_uses_the_words_of_docker() {
    let stopped = json!({"spec": {"paused": true}});
    for (cluster, now, expected) in [
        (vec![live(ALWAYS, json!({})), running(true)], "00:03:00", "Up 3 minutes"),
        (
            vec![live(CHECKED, json!({})), running(false)],
            "00:00:01",
            "Up 1 second (health: starting)",
        ),
        (
            vec![live(CHECKED, json!({})), running(false)],
            "01:00:00",
            "Up About an hour (unhealthy)",
        ),
        (vec![live(ALWAYS, json!({})), crashing(3)], "00:00:05", "Restarting (2) 5 seconds ago"),
        (
            vec![live(ALWAYS, stopped.clone()), exited(143)],
            "00:00:05",
            "Exited (143) 5 seconds ago",
        ),
        (vec![live(ALWAYS, stopped)], "00:00:05", "Exited"),
        (vec![live(ALWAYS, json!({})), exited(137)], "00:00:05", "Created"),
    ] {
        let snapshot = Snapshot::new(&cluster).unwrap();
        let now = format!("2026-01-01T{now}Z").parse().unwrap();
        assert_eq!(ps::status(&snapshot.all_containers()[0], now), expected);
    }
}

#[test]
fn pruning_keeps_what_a_workload_or_the_plan_needs() {
    let old = objects(
        "{services: {web: {image: a, environment: {A: '1'}, ports: ['80:80'], volumes: ['v:/v']}}, volumes: {v: {}}}",
    );
    let new = objects("services: {web: {image: a, environment: {A: '2'}}}");
    let kinds = |cluster: &[Value], planned: &[Value], current: &[&str]| {
        let snapshot = Snapshot::new(cluster).unwrap();
        let current = BTreeSet::from_iter(current.iter().copied());
        BTreeSet::from_iter(
            unused(&old, planned, &current, &snapshot)
                .into_iter()
                .map(|object| reference(object).0),
        )
    };
    assert_eq!(
        kinds(&new, &new, &["web"]),
        ["networkpolicy", "secret", "service"].map(String::from).into()
    );
    // The old workload remains with `--no-recreate`, and with `up` for another service.
    assert!(kinds(&old, &new, &[]).is_empty());
    assert!(kinds(&old, &[], &[]).is_empty());
    assert!(!kinds(&[], &[], &[]).contains("persistentvolumeclaim"));
}

#[test]
fn only_changed_objects_are_applied() {
    let file = |port| {
        format!(
            "{{services: {{web: {{image: a, ports: ['{port}:80'], volumes: ['v:/v']}}}}, volumes: {{v: {{}}}}}}"
        )
    };
    let supporting = |port| {
        Vec::from_iter(objects(&file(port)).into_iter().filter(|object| object["kind"] != "Job"))
    };
    let existing = changed(&supporting(80), &[]).unwrap();
    assert_eq!(existing.len(), supporting(80).len());
    assert!(changed(&supporting(80), &existing).unwrap().is_empty());
    let applied =
        Vec::from_iter(changed(&supporting(81), &existing).unwrap().iter().map(reference));
    assert_eq!(applied, [("service".into(), "web-published".into())]);
}

#[test]
fn uploads_and_foreign_claims_are_never_deleted() {
    let claim = |kind: &str| json!({"metadata": {"labels": {labels::VOLUME: kind}}});
    assert!(
        is_deletable_volume(&claim(labels::NAMED), true)
            && is_deletable_volume(&claim(labels::ANONYMOUS), false)
    );
    assert!(!is_deletable_volume(&claim(labels::NAMED), false));
    assert!(
        !is_deletable_volume(&claim(labels::UPLOAD), true)
            && !is_deletable_volume(&json!({}), true)
    );
}

#[test]
fn order_follows_dependencies_and_survives_a_cycle() {
    let mut all = workloads(
        "services: {a: {image: x}, b: {image: x, depends_on: [a]}, c: {image: x, depends_on: [a]}}",
    );
    assert_eq!(predecessors(&all, Direction::DependenciesFirst), [vec![], vec![0], vec![0]]);
    assert_eq!(predecessors(&all, Direction::DependentsFirst), [vec![1, 2], vec![], vec![]]);
    all[0] = workloads("services: {a: {image: x, depends_on: [b]}, b: {image: x}}").remove(1);
    assert_eq!(predecessors(&all, Direction::DependenciesFirst), [vec![], vec![0], vec![0]]);
}

#[test]
fn port_of_another_application_is_rejected() {
    let all = workloads("services: {web: {image: a, ports: ['8080:80']}}");
    let holder = ports::Holder { service: "blog/web".into(), can_share: true };
    let holders = |protocol| [((8080, protocol), holder.clone())].into();
    assert!(ports::check(&all, &holders(Protocol::Udp)).is_ok());
    let error = ports::check(&all, &holders(Protocol::Tcp)).unwrap_err().to_string();
    assert!(error.contains("8080/tcp") && error.contains("blog/web"), "{error}");
}

#[test]
fn images_are_built_or_pulled_as_in_docker_compose() {
    let none = ImageFlags::default();
    for (service, flags, expected) in [
        ("image: a", none, Source::Resolve(PullPolicy::Missing)),
        ("image: a", ImageFlags { build: true, ..none }, Source::Resolve(PullPolicy::Missing)),
        ("image: a, pull_policy: always", none, Source::Resolve(PullPolicy::Always)),
        (
            "image: a, pull_policy: always",
            ImageFlags { pull: Pull::Never, ..none },
            Source::Resolve(PullPolicy::Never),
        ),
        (
            "build: .",
            ImageFlags { pull: Pull::Always, ..none },
            Source::BuildUnless(PullPolicy::Never),
        ),
        ("build: .", ImageFlags { build: true, ..none }, Source::Build),
        ("build: .", ImageFlags { no_build: true, ..none }, Source::Resolve(PullPolicy::Never)),
        ("build: ., image: a", none, Source::BuildUnless(PullPolicy::Missing)),
        ("build: ., pull_policy: build", none, Source::Build),
    ] {
        let model = model(&format!("services: {{web: {{{service}}}}}"));
        assert_eq!(source(&model.services["web"], flags), expected, "{service} {flags:?}");
    }
}

#[test]
fn base_services_are_built_first() {
    let model = model(
        "services: {app: {build: {context: ., additional_contexts: {b: 'service:base'}}}, base: {build: .}}",
    );
    let services = build_order::with_contexts(&model, ["app".into()].into());
    let base_images = services.into_iter().map(|service| (service, Vec::new())).collect();
    assert_eq!(build_order::groups(&model, &base_images).unwrap(), [["base"], ["app"]]);
}

#[test]
fn a_build_waits_for_the_service_whose_image_its_dockerfile_reads() {
    let model = model("services: {a: {build: ., image: x}, b: {build: ., image: 'y:1'}}");
    let order = |of_a: &str, of_b: &str| {
        let base_images = [("a".into(), vec![of_a.into()]), ("b".into(), vec![of_b.into()])];
        build_order::groups(&model, &base_images.into()).unwrap()
    };
    assert_eq!(order("docker.io/library/y:1", "alpine"), [["b"], ["a"]]);
    assert_eq!(order("x", "x:latest"), [["a"], ["b"]]);
    assert_eq!(order("y:2", "alpine"), [["a", "b"]]);
    assert_eq!(order("y:1", "x"), [["a", "b"]]);
}

#[test]
fn contradictory_flags_of_up_are_rejected() {
    let args = UpArgs { detach: true, exit_code_from: Some("web".into()), ..UpArgs::default() };
    assert_eq!(
        up::check_flags(&args).unwrap_err(),
        "--detach cannot be combined with --exit-code-from"
    );
    assert!(
        up::check_flags(&UpArgs { detach: true, force_recreate: true, ..UpArgs::default() })
            .is_ok()
    );
}
