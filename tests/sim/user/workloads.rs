//! User actions on workloads other than Deployments, and on disruption budgets.

use super::{USER_FINALIZER, User, UserRequest};
use crate::history::{Name, Objects, path_of};
use crate::provisioner::CLASS;
use crate::rest::is_terminating;
use crate::scenario::{CLAIMS, CRON, DAEMON, GUARDED, JOB, SCALED, STATEFUL};
use rand::RngExt;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

fn template(app: &str, restart: &str) -> Value {
    json!({
        "metadata": {"labels": {"app": app}},
        "spec": {
            "terminationGracePeriodSeconds": 1, "restartPolicy": restart,
            "containers": [{
                "name": "main", "image": "image:0",
                "resources": {"requests": {"cpu": "20m", "memory": "16Mi"}},
            }],
        },
    })
}

impl User {
    /// Creates the run's missing workloads.
    pub(super) async fn create_workloads(&mut self, namespace: &str) {
        for name in self.cast.among(&STATEFUL) {
            let set = self.stateful_set(name);
            self.post("StatefulSet", namespace, set).await;
        }
        for app in self.cast.among(&GUARDED) {
            let budget = self.budget(app);
            self.post("PodDisruptionBudget", namespace, budget).await;
        }
        let others = [
            (DAEMON, "DaemonSet", self.daemon_set()),
            (CRON, "CronJob", self.cron_job()),
            (JOB, "Job", self.job()),
            (SCALED, "HorizontalPodAutoscaler", self.autoscaler()),
        ];
        for (name, kind, object) in others {
            if self.cast.has(name) {
                self.post(kind, namespace, object).await;
            }
        }
        if self.cast.has(CLAIMS) {
            self.create_claims(namespace).await;
        }
    }

    /// Creates an object, ignoring errors such as a conflict or a terminating namespace.
    pub(super) async fn post(&mut self, kind: &str, namespace: &str, object: Value) {
        let _ = self.send("POST", &path_of(kind, namespace), object).await;
    }

    fn stateful_set(&mut self, name: &str) -> Value {
        let policy = if name == "parallel" { "Parallel" } else { "OrderedReady" };
        let mut set = json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name},
            "spec": {
                "replicas": self.rng.random_range(0..4), "podManagementPolicy": policy,
                "selector": {"matchLabels": {"app": name}}, "serviceName": name,
                "revisionHistoryLimit": self.rng.random_range(0..3),
                "updateStrategy": self.stateful_strategy(0),
                "template": template(name, "Always"),
            },
        });
        if self.rng.random() {
            let mut policy = || if self.rng.random() { "Delete" } else { "Retain" };
            set["spec"]["persistentVolumeClaimRetentionPolicy"] =
                json!({"whenDeleted": policy(), "whenScaled": policy()});
            set["spec"]["volumeClaimTemplates"] = json!([{
                "metadata": {"name": "own"},
                "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": CLASS,
                    "resources": {"requests": {"storage": "1Gi"}}},
            }]);
        }
        set
    }

    fn stateful_strategy(&mut self, partition: u32) -> Value {
        if self.rng.random_bool(0.2) {
            return json!({"type": "OnDelete", "rollingUpdate": null});
        }
        let rolling =
            json!({"partition": partition, "maxUnavailable": self.rng.random_range(1..3)});
        json!({"type": "RollingUpdate", "rollingUpdate": rolling})
    }

    fn daemon_set(&mut self) -> Value {
        let rolling = |surge: u32, unavailable: u32| {
            let bounds = json!({"maxSurge": surge, "maxUnavailable": unavailable});
            json!({"type": "RollingUpdate", "rollingUpdate": bounds})
        };
        let strategy = match self.rng.random_range(0..5) {
            0 => json!({"type": "OnDelete"}),
            1 | 2 => rolling(1, 0),
            _ => rolling(0, 1),
        };
        json!({
            "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": DAEMON},
            "spec": {
                "selector": {"matchLabels": {"app": DAEMON}},
                "revisionHistoryLimit": self.rng.random_range(0..3),
                "updateStrategy": strategy,
                "template": template(DAEMON, "Always"),
            },
        })
    }

    fn job_spec(&mut self) -> Value {
        let rng = &mut self.rng;
        let mut spec = json!({
            "parallelism": rng.random_range(1..4), "backoffLimit": rng.random_range(1..5),
            "template": template("job", "Never"),
        });
        match rng.random_range(0..10) {
            // A work queue: one success is enough.
            0 => {}
            1..6 => spec["completions"] = rng.random_range(1..6).into(),
            _ => {
                spec["completions"] = rng.random_range(1..6).into();
                spec["completionMode"] = "Indexed".into();
                if rng.random() {
                    spec["backoffLimitPerIndex"] = rng.random_range(0..3).into();
                    spec["backoffLimit"] = Value::Null;
                }
            }
        }
        if rng.random_bool(0.3) {
            spec["podReplacementPolicy"] = "Failed".into();
        }
        if rng.random_bool(0.3) {
            spec["ttlSecondsAfterFinished"] = rng.random_range(0..90).into();
        }
        spec
    }

    fn job(&mut self) -> Value {
        json!({
            "apiVersion": "batch/v1", "kind": "Job", "metadata": {"generateName": "job-"},
            "spec": self.job_spec(),
        })
    }

    fn cron_job(&mut self) -> Value {
        let policies = ["Allow", "Forbid", "Forbid", "Replace"];
        let mut spec = self.job_spec();
        // Recurring Jobs must not pile up.
        spec["completions"] = 1.into();
        json!({
            "apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": CRON},
            "spec": {
                "schedule": "* * * * *", "concurrencyPolicy": policies.choose(&mut self.rng),
                "successfulJobsHistoryLimit": self.rng.random_range(0..3),
                "failedJobsHistoryLimit": self.rng.random_range(0..2),
                "jobTemplate": {"spec": spec},
            },
        })
    }

    fn budget(&mut self, app: &str) -> Value {
        let mut spec = json!({"selector": {"matchLabels": {"app": app}}});
        let (field, value) = self.bound();
        spec[field] = value;
        json!({
            "apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": app},
            "spec": spec,
        })
    }

    fn bound(&mut self) -> (&'static str, Value) {
        let bounds = [
            ("minAvailable", json!(1)),
            ("minAvailable", json!("50%")),
            ("maxUnavailable", json!(1)),
            ("maxUnavailable", json!("50%")),
        ];
        bounds.choose(&mut self.rng).cloned().expect("there are some")
    }

    pub(super) fn on_stateful(&mut self, name: &Name, object: &Value) -> Option<UserRequest> {
        let path = format!("{}/{}", path_of("StatefulSet", &name.0), name.1);
        let number = self.rng.random_range(0..4);
        match self.rng.random_range(0..100) {
            0..40 => Some(("PATCH", "/scale", path, json!({"spec": {"replicas": number}}))),
            40..70 => Some(("PATCH", "", path, self.image())),
            70..80 => {
                let strategy = self.stateful_strategy(number);
                Some(("PATCH", "", path, json!({"spec": {"updateStrategy": strategy}})))
            }
            80..90 => self.delete(path),
            _ => self.toggle_finalizer(path, object),
        }
    }

    pub(super) fn on_daemon(&mut self, name: &Name, object: &Value) -> Option<UserRequest> {
        let path = format!("{}/{}", path_of("DaemonSet", &name.0), name.1);
        match self.rng.random_range(0..100) {
            0..70 => Some(("PATCH", "", path, self.image())),
            70..90 => self.delete(path),
            _ => self.toggle_finalizer(path, object),
        }
    }

    pub(super) fn on_job(&mut self, name: &Name, object: &Value) -> Option<UserRequest> {
        let path = format!("{}/{}", path_of("Job", &name.0), name.1);
        let is_suspended = object["spec"]["suspend"] == true;
        let parallelism = self.rng.random_range(0..4);
        match self.rng.random_range(0..100) {
            0..40 => Some(("PATCH", "", path, json!({"spec": {"parallelism": parallelism}}))),
            40..75 => Some(("PATCH", "", path, json!({"spec": {"suspend": !is_suspended}}))),
            75..90 => self.delete(path),
            _ => self.toggle_finalizer(path, object),
        }
    }

    pub(super) fn on_cron(&mut self, name: &Name, object: &Value) -> Option<UserRequest> {
        let path = format!("{}/{}", path_of("CronJob", &name.0), name.1);
        let is_suspended = object["spec"]["suspend"] == true;
        match self.rng.random_range(0..100) {
            0..40 => Some(("PATCH", "", path, json!({"spec": {"suspend": !is_suspended}}))),
            40..70 => {
                let schedule = ["* * * * *", "*/2 * * * *"].choose(&mut self.rng);
                Some(("PATCH", "", path, json!({"spec": {"schedule": schedule}})))
            }
            70..90 => self.delete(path),
            _ => self.toggle_finalizer(path, object),
        }
    }

    pub(super) fn on_budget(&mut self, name: &Name) -> Option<UserRequest> {
        let path = format!("{}/{}", path_of("PodDisruptionBudget", &name.0), name.1);
        if self.rng.random_bool(0.3) {
            return self.delete(path);
        }
        let mut spec = json!({"minAvailable": null, "maxUnavailable": null});
        let (field, value) = self.bound();
        spec[field] = value;
        Some(("PATCH", "", path, json!({ "spec": spec })))
    }

    fn toggle_finalizer(&mut self, path: String, object: &Value) -> Option<UserRequest> {
        let held = object["metadata"]["finalizers"].as_array();
        let patch = if held.is_some_and(|f| f.iter().any(|f| f == USER_FINALIZER)) {
            self.release_patch(object)
        } else {
            super::hold(object)
        };
        Some(("PATCH", "", path, patch))
    }

    /// Removes the user's finalizers and resumes Jobs that are suspended or have zero parallelism, except in a
    /// terminating namespace, which must be deleted without that help.
    pub(super) async fn tidy_workloads(&mut self, namespace: &str) {
        let path = format!("/api/v1/namespaces/{namespace}");
        let stays = !is_terminating(&self.insist("GET", &path, Value::Null).await);
        for kind in ["StatefulSet", "DaemonSet", "CronJob", "Job"] {
            for (path, object) in self.all(kind, namespace).await {
                self.release(&path, &object).await;
                if kind == "Job" && stays {
                    let parallelism = object["spec"]["parallelism"].as_i64().unwrap_or(1).max(1);
                    let spec = json!({"suspend": false, "parallelism": parallelism});
                    self.insist("PATCH", &path, json!({ "spec": spec })).await;
                }
            }
        }
    }

    /// Resumes or suspends all CronJobs.
    pub async fn set_schedules(&mut self, run: bool) {
        for namespace in self.cast.namespaces {
            for (path, _) in self.all("CronJob", namespace).await {
                self.insist("PATCH", &path, json!({"spec": {"suspend": !run}})).await;
            }
        }
    }

    /// Resumes the CronJobs until each has started two Jobs; the first only catches up on the suspension. Returns those
    /// that have not.
    pub async fn run_schedules(&mut self, within: Duration) -> Vec<String> {
        self.set_schedules(true).await;
        let mut idle = Vec::new();
        for _ in 0..2 {
            let before = self.history.objects("CronJob");
            crate::history::wait_until(within, || self.idle_since(&before).is_empty()).await;
            idle.extend(self.idle_since(&before));
        }
        self.set_schedules(false).await;
        idle
    }

    fn idle_since(&self, before: &Objects) -> Vec<String> {
        let now = self.history.objects("CronJob");
        let last = |cron: &Arc<Value>| cron["status"]["lastScheduleTime"].clone();
        let idle = before.iter().filter(|(name, old)| now.get(*name).map(last) == Some(last(old)));
        idle.map(|(name, cron)| format!("{name:?} started nothing: {cron}")).collect()
    }

    /// Evicts every pod that has a budget as soon as the budget allows. Returns the pods whose eviction was wrongly
    /// never allowed.
    pub async fn drain(&mut self, within: Duration) -> Vec<String> {
        let guarded =
            |pod: &Value| GUARDED.iter().any(|app| pod["metadata"]["labels"]["app"] == **app);
        let pods = self.history.objects("Pod");
        let pods = pods.iter().filter(|(_, pod)| guarded(pod));
        let mut left: Vec<_> =
            pods.map(|(name, pod)| (name.clone(), pod["metadata"]["uid"].clone())).collect();
        let end = std::time::Instant::now() + within;
        while !left.is_empty() && std::time::Instant::now() < end {
            for (name, uid) in std::mem::take(&mut left) {
                if self.may_never_go(&name) {
                    continue;
                }
                let (path, mut eviction) = super::eviction(&name);
                eviction["deleteOptions"] = json!({"preconditions": {"uid": uid}});
                let done = self.send("POST", &format!("{path}/eviction"), eviction).await;
                if matches!(done, Err(kube::Error::Api(error)) if error.code == 429) {
                    left.push((name, uid));
                }
            }
            tokio::time::sleep(Duration::from_millis(30)).await;
        }
        left.iter().map(|(name, _)| format!("{name:?} could not be evicted")).collect()
    }

    /// Whether the pod's budget allows no disruption even when all pods are healthy.
    fn may_never_go(&self, (namespace, pod): &Name) -> bool {
        let pods = self.history.objects("Pod");
        let Some(pod) = pods.get(&(namespace.clone(), pod.clone())) else { return true };
        let app = pod["metadata"]["labels"]["app"].as_str().unwrap_or_default();
        let budgets = self.history.objects("PodDisruptionBudget");
        budgets.get(&(namespace.clone(), app.to_owned())).is_some_and(|budget| {
            let count = |key: &str| budget["status"][key].as_i64().unwrap_or(0);
            count("desiredHealthy") >= count("expectedPods")
        })
    }
}
