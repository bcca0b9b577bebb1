//! `rkubectl why` names the cause and the remedy of each fault in `why.yaml`, and reports nothing for healthy
//! applications. The test runs each remedy as it is printed, and waits until the application works.
//!
//! `RKUBE_WHY_FAULTS=dns,taint` injects only those faults, and prints their reports.

use crate::Test;
use crate::cluster::{Cluster, program};
use crate::run::{CommandOutput, eventually, finish};
use rkube_api::patch::merge;
use serde::Deserialize;
use serde_json::{Value, json};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

pub const TESTS: &[Test] = &[
    ("each_fault_has_one_finding_whose_remedy_works", faults),
    ("healthy_applications_have_no_findings", healthy),
    ("a_namespaced_user_learns_what_is_hidden", namespaced_user),
];

const MANIFESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/manifests");
const TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const WORKERS: usize = 8;

/// A fault. Patches are merge patches for the healthy objects in [`Fault::manifest`]. Shell lines have the function
/// `k`, which runs rkubectl in the fault's namespace.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fault {
    name: String,
    /// The argument of `rkubectl why`; `deploy/app` by default.
    ask: Option<String>,
    /// Any of these three creates the Deployment `app`: patches for its container, the pod spec, and the spec of a claim.
    container: Option<Value>,
    pod: Option<Value>,
    claim: Option<Value>,
    replicas: Option<u32>,
    /// Creates the Deployment `client`: a patch for its container.
    client: Option<Value>,
    /// Creates the Service `app`: a patch for its spec.
    service: Option<Value>,
    /// Creates a NetworkPolicy for the pods of `app`: a patch for its spec.
    policy: Option<Value>,
    /// Further objects, which are created first.
    #[serde(default)]
    objects: Vec<Value>,
    /// Shell lines that run before the objects are created, after that, and at the end.
    first: Option<String>,
    then: Option<String>,
    finally: Option<String>,
    /// Whether the fault affects the cluster, and so is injected after the others have been fixed.
    #[serde(default)]
    alone: bool,
    expect: Expected,
    /// The index of the remedy to run.
    fix: Option<usize>,
    /// A shell line that fails before the remedy and succeeds after it.
    broken: Option<String>,
}

/// The code of the only finding, and a part of each of its texts.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Expected {
    code: String,
    cause: String,
    #[serde(default)]
    evidence: String,
    #[serde(default)]
    remedy: String,
}

fn patched(mut object: Value, patch: Option<&Value>) -> Value {
    merge(&mut object, patch.unwrap_or(&json!({})));
    object
}

fn object(api_version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

/// Runs shell lines with rkubectl on the path.
fn shell(cluster: &Cluster, namespace: &str, lines: &str, input: &str) -> CommandOutput {
    let rkubectl = std::path::PathBuf::from(program("rkubectl"));
    let path =
        format!("{}:{}", rkubectl.parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut command = Command::new("sh");
    command.args(["-ec", &format!("k() {{ rkubectl -n {namespace} \"$@\"; }}\n{lines}")]);
    command
        .env("PATH", path)
        .env("KUBECONFIG", cluster.kubeconfig())
        .env("INPUT", input)
        .env("no_proxy", "*");
    finish(command.env("HOME", cluster.data_dir().parent().unwrap()).stdin(Stdio::null()), "sh")
}

fn findings(report: &Value) -> &[Value] {
    report["findings"].as_array().map_or(&[], Vec::as_slice)
}

/// Polls until `check` succeeds, and otherwise fails with its last error.
fn until<T>(mut check: impl FnMut() -> Result<T, String>) -> T {
    let started = Instant::now();
    loop {
        match check() {
            Ok(value) => return value,
            Err(error) => assert!(started.elapsed() < TIMEOUT, "{error}"),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

impl Fault {
    fn namespace(&self) -> String {
        format!("why-{}", self.name)
    }

    fn run(&self, cluster: &Cluster, lines: &str) -> CommandOutput {
        shell(cluster, &self.namespace(), lines, "")
    }

    fn deployment(&self, name: &str, container: Option<&Value>) -> Value {
        let container =
            patched(json!({"name": "main", "image": "registry.rkube.local/web:1"}), container);
        let mut spec = patched(
            json!({"containers": [container], "terminationGracePeriodSeconds": 1}),
            self.pod.as_ref(),
        );
        if self.claim.is_some() {
            spec["volumes"] =
                json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
            spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
        }
        let template = json!({"metadata": {"labels": {"app": name, "team": "shop"}}, "spec": spec});
        let spec = json!({"replicas": self.replicas.unwrap_or(1), "selector": {"matchLabels": {"app": name}}, "template": template});
        object("apps/v1", "Deployment", name, spec)
    }

    fn manifest(&self) -> Value {
        let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}});
        let service =
            json!({"selector": {"app": "app"}, "ports": [{"port": 80, "targetPort": 8080}]});
        let policy = json!({"podSelector": {"matchLabels": {"app": "app"}}});
        let optional = [
            ("v1", "PersistentVolumeClaim", "data", claim, &self.claim),
            ("v1", "Service", "app", service, &self.service),
            ("networking.k8s.io/v1", "NetworkPolicy", "app", policy, &self.policy),
        ];
        let mut items = vec![object("v1", "Namespace", &self.namespace(), json!({}))];
        items.extend(self.objects.iter().cloned());
        for (version, kind, name, spec, patch) in
            optional.into_iter().filter(|entry| entry.4.is_some())
        {
            items.push(object(version, kind, name, patched(spec, patch.as_ref())));
        }
        let has_app = [&self.container, &self.pod, &self.claim].iter().any(|patch| patch.is_some());
        items.extend(has_app.then(|| self.deployment("app", self.container.as_ref())));
        items.extend(self.client.as_ref().map(|patch| self.deployment("client", Some(patch))));
        json!({"apiVersion": "v1", "kind": "List", "items": items})
    }

    fn inject(&self, cluster: &Cluster) {
        let lines = format!(
            "{}\nprintf %s \"$INPUT\" | k create -f -",
            self.first.as_deref().unwrap_or("")
        );
        shell(cluster, &self.namespace(), &lines, &self.manifest().to_string()).ok();
        self.then.iter().for_each(|lines| drop(self.run(cluster, lines).ok()));
    }

    fn why(&self, cluster: &Cluster, flags: &str) -> CommandOutput {
        self.run(cluster, &format!("k why {} {flags}", self.ask.as_deref().unwrap_or("deploy/app")))
    }

    /// Waits until the expected finding is the only one, and returns it.
    fn diagnose(&self, cluster: &Cluster) -> Value {
        let Expected { code, cause, evidence, remedy } = &self.expect;
        until(|| {
            let output = self.why(cluster, "-o json");
            let report = serde_json::from_str(&output.stdout).unwrap_or_default();
            let has = |finding: &Value, fields: &[&str], part: &str| {
                fields.iter().any(|field| finding[field].to_string().contains(part))
            };
            match findings(&report) {
                [only]
                    if only["code"] == **code
                        && has(only, &["cause"], cause)
                        && has(only, &["evidence", "log"], evidence)
                        && has(only, &["remedies"], remedy)
                        && only["remedies"][0].is_object() =>
                {
                    Ok(only.clone())
                }
                _ => Err(format!(
                    "expected {:?}, got:\n{}{}",
                    self.expect, output.stdout, output.stderr
                )),
            }
        })
    }

    fn apply_remedy(&self, cluster: &Cluster, finding: &Value) {
        let Some(index) = self.fix else { return };
        if let Some(line) = &self.broken {
            until(|| {
                if self.run(cluster, line).code != 0 {
                    Ok(())
                } else {
                    Err(format!("{line} works"))
                }
            });
        }
        let commands = finding["remedies"][index]["commands"].as_array().expect("a command");
        commands.iter().for_each(|command| drop(self.run(cluster, command.as_str().unwrap()).ok()));
    }

    /// Waits until the object has no finding or is gone, and its Deployment is available.
    fn await_recovery(&self, cluster: &Cluster) {
        if self.fix.is_none() {
            return;
        }
        let has_app = self.container.is_some() || self.pod.is_some() || self.claim.is_some();
        let rollout = has_app.then_some("k rollout status deploy/app --timeout=5s");
        for line in rollout.into_iter().chain(self.broken.as_deref()) {
            until(|| {
                Some(self.run(cluster, line)).filter(|ran| ran.code != 0).map_or(Ok(()), |ran| {
                    Err(format!("{line}: {ran:?}\n{}", self.why(cluster, "").stdout))
                })
            });
        }
        until(|| {
            let output = self.why(cluster, "-o json");
            let is_clean = serde_json::from_str(&output.stdout)
                .is_ok_and(|report| findings(&report).is_empty());
            let is_fixed = (output.code == 0 && is_clean) || output.stderr.contains("(NotFound)");
            if is_fixed { Ok(()) } else { Err(format!("after the remedy: {output:?}")) }
        });
    }
}

/// Runs a step for each fault on several threads. Returns the results, and adds the faults that fail to `failures`.
fn for_each<'f, I: Send, T: Send>(
    inputs: Vec<(&'f Fault, I)>,
    failures: &Mutex<Vec<String>>,
    step: impl Fn(&Fault, I) -> T + Sync,
) -> Vec<(&'f Fault, T)> {
    let queue = Mutex::new(inputs.into_iter());
    let results = Mutex::new(Vec::new());
    let next = || queue.lock().unwrap().next();
    std::thread::scope(|scope| {
        for _ in 0..WORKERS {
            scope.spawn(|| {
                while let Some((fault, input)) = next() {
                    match crate::run::catch(|| step(fault, input)) {
                        Ok(result) => results.lock().unwrap().push((fault, result)),
                        Err(message) => {
                            failures.lock().unwrap().push(format!("{}: {message}", fault.name));
                        }
                    }
                }
            });
        }
    });
    results.into_inner().unwrap()
}

fn faults(cluster: &Cluster) {
    let mut all: Vec<Fault> = serde_yaml::from_str(include_str!("why.yaml")).unwrap();
    let chosen = std::env::var("RKUBE_WHY_FAULTS").ok();
    all.retain(|fault| {
        chosen
            .as_ref()
            .is_none_or(|names| names == "all" || names.split(',').any(|name| name == fault.name))
    });
    assert!(!all.is_empty(), "no fault has such a name");
    let failures = Mutex::new(Vec::new());
    for alone in [false, true] {
        let batch = || {
            Vec::from_iter(all.iter().filter(|fault| fault.alone == alone).map(|fault| (fault, ())))
        };
        let injected = for_each(batch(), &failures, |fault, ()| fault.inject(cluster));
        let found = for_each(injected, &failures, |fault, ()| {
            let finding = fault.diagnose(cluster);
            if chosen.is_some() {
                println!("--- {}\n{}", fault.name, fault.why(cluster, "").stdout);
            }
            finding
        });
        if let Err(missed) = survey(cluster, &found) {
            failures.lock().unwrap().push(missed);
        }
        let fixed =
            for_each(found, &failures, |fault, finding| fault.apply_remedy(cluster, &finding));
        for_each(fixed, &failures, |fault, ()| fault.await_recovery(cluster));
        for_each(batch(), &failures, |fault, ()| {
            fault.finally.iter().for_each(|lines| drop(fault.run(cluster, lines).ok()));
        });
    }
    let namespaces = Vec::from_iter(all.iter().map(Fault::namespace));
    let volumes = || {
        let listed = "{range .items[*]}{.spec.claimRef.namespace} {.metadata.name}{'\\n'}{end}";
        let listed = cluster.get(&["pv"], listed);
        let claimed = listed.lines().filter_map(|line| line.split_once(' '));
        let ours = claimed.filter(|(namespace, _)| namespaces.iter().any(|ours| ours == namespace));
        Vec::from_iter(ours.map(|(_, volume)| volume.to_owned()))
    };
    // The remedies that save data leave their volumes retained.
    for volume in volumes() {
        let patch = r#"{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}"#;
        cluster.rkubectl(&["patch", "pv", &volume, "-p", patch]);
    }
    let mut delete = vec!["delete", "namespace", "--wait=false", "--ignore-not-found"];
    delete.extend(namespaces.iter().map(String::as_str));
    cluster.rkubectl(&delete).ok();
    let failures = failures.into_inner().unwrap();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    // Later tests need the ports of the Ingresses and the capacity of the nodes.
    eventually("the pods are deleted", 120, || {
        (!cluster.get(&["pods", "-A"], "{.items[*].metadata.namespace}").contains("why-"))
            .then_some(())
    });
    eventually("the volumes are deleted", 120, || volumes().is_empty().then_some(()));
}

/// Checks that `why -A` reports each of the findings once, worst first.
fn survey(cluster: &Cluster, found: &[(&Fault, Value)]) -> Result<(), String> {
    let check = || {
        let output = cluster.rkubectl(&["why", "-A", "-o", "json", "--exit-code"]);
        let report: Value =
            serde_json::from_str(&output.stdout).map_err(|_| format!("{output:?}"))?;
        let all = findings(&report);
        for (fault, finding) in found {
            let is_related = |other: &&Value| {
                other["object"] == finding["object"]
                    || other["object"]["namespace"] == fault.namespace()
            };
            let codes = Vec::from_iter(all.iter().filter(is_related).map(|other| &other["code"]));
            if codes != [&finding["code"]] {
                return Err(format!("why -A reports {codes:?} for {}", fault.name));
            }
        }
        let is_sorted = all.is_sorted_by_key(|finding| finding["severity"] != "error");
        if is_sorted && (output.code == 1 || found.is_empty()) {
            Ok(())
        } else {
            Err(format!("why -A: {output:?}"))
        }
    };
    // A crashing container has no finding in the moment when it restarts.
    check().or_else(|_| check()).or_else(|_| check())
}

/// Set-ups that look like faults, but are deliberate.
const DELIBERATE: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: allow}
spec:
  podSelector: {}
  ingress: [{from: [{podSelector: {}}, {namespaceSelector: {matchLabels: {name: ingress-nginx}}}]}]
  egress: [{to: [{podSelector: {}}]}, {ports: [{port: 53, protocol: UDP}]}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: unused}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}
";

fn healthy(cluster: &Cluster) {
    let namespace = cluster.namespace("healthy");
    let run = |lines: &str| shell(cluster, &namespace.name, lines, DELIBERATE);
    run(&format!(
        "printf %s \"$INPUT\" | k apply -f -
        k apply -f {MANIFESTS}/shop.yaml -f {MANIFESTS}/deploy.yaml -f {MANIFESTS}/ingress.yaml
        k create deployment idle --image registry.rkube.local/web:1 --replicas 0
        k expose deployment idle --port 80
        k create pdb web --selector app=web --max-unavailable 1
        for workload in deploy/web deploy/shop statefulset/db; do k rollout status $workload --timeout=180s; done
        k wait --for=condition=Complete job/orders --timeout=180s"
    ))
    .ok();
    for objects in [
        "",
        "deploy/web deploy/shop statefulset/db job/orders hpa/shop",
        "ingress/web service/idle pvc/unused",
        "networkpolicies",
        "nodes",
    ] {
        let report = serde_json::from_str(&run(&format!("k why {objects} -o json")).ok()).unwrap();
        assert_eq!(findings(&report), [] as [Value; 0], "why {objects}");
    }
    run("rkubectl why -n kube-system --exit-code && rkubectl why clusterrolebindings --exit-code")
        .ok();
    run("k why deploy/web --exit-code && k delete ingress web").ok();
}

fn namespaced_user(cluster: &Cluster) {
    let faults = "
        - {name: tenant, container: {resources: {requests: {cpu: 4000}}}, service: {}, expect: {code: '', cause: ''}}";
    let [fault]: [Fault; 1] = serde_yaml::from_str(faults).unwrap();
    fault.inject(cluster);
    let run = |lines: &str| fault.run(cluster, lines);
    run("k create rolebinding ann --clusterrole view --user ann
        k create ingress site --rule 'tenant.test/*=app:80,tls=hidden'")
    .ok();
    let report = until(|| {
        let output = run("k why --as ann -o json").ok();
        let report: Value = serde_json::from_str(&output).unwrap();
        if findings(&report).is_empty() { Err(output) } else { Ok(report) }
    });
    // The Secret does not exist, but the user may not learn that.
    let codes = Vec::from_iter(findings(&report).iter().map(|finding| &finding["code"]));
    assert_eq!(codes, ["RequestTooLarge"], "{report:#}");
    let text = run("k why --as ann").ok();
    assert!(text.contains("not permitted") && text.contains("secrets"), "{text}");
    assert!(!text.contains("no nodes"), "{text}");
    assert!(run("k why").ok().contains("secret/hidden does not exist"));
    run("k delete ingress site && k delete namespace why-tenant --wait=false").ok();
}
