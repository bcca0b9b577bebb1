//! Faults of containers: exits, probes, images, references, host names and denials.

use super::*;
use crate::finding::Severity;

#[test]
fn exits_are_explained_by_code_and_log() {
    let strict = json!({"securityContext": {"readOnlyRootFilesystem": true, "runAsUser": 70},
        "volumeMounts": [{"name": "data", "mountPath": "/srv"}]});
    let spec = with(spec(strict), json!({"volumes": [{"name": "data", "emptyDir": {}}]}));
    for (exit, log, code, part) in [
        (1, "starting\nfatal: no config\n", "ContainerCrashed", "| fatal: no config"),
        (139, "", "ContainerCrashed", "SIGSEGV"),
        (0, "done", "ContainerExits", "use a Job"),
        (127, "sh: pyhton: not found", "CommandNotFound", "\"pyhton\""),
        (255, "exec /app: exec format error", "ExecFormatError", "CPU architecture"),
        (255, "exec /run.sh: no such file or directory", "CommandNotFound", "CRLF"),
        (
            1,
            r#"{"msg":"exec container process (missing dynamic library?) `/run.sh`: No such file or directory"}"#,
            "CommandNotFound",
            "loader of /run.sh does not",
        ),
        (
            1,
            "sh: can't create /tmp/x: Read-only file system",
            "ReadOnlyFileSystem",
            r#""mountPath":"/tmp""#,
        ),
        (
            1,
            "open /etc/x: read-only file system",
            "ReadOnlyFileSystem",
            r#""readOnlyRootFilesystem":false"#,
        ),
        (
            1,
            "mkdir: can't create '/srv/db': Permission denied",
            "PermissionDenied",
            r#""fsGroup":70"#,
        ),
        (1, "httpd: bind: Permission denied", "PermissionDenied", "ip_unprivileged_port_start"),
        (1, "bind: Address already in use", "AddressInUse", "another port"),
    ] {
        let fake = app(&spec, crashed(exit, "Error"), []).log("p", "app", log);
        assert_finds(&why(&fake), code, &[part]);
    }
}

#[test]
fn field_that_the_node_rejects_is_named() {
    let spec = spec(json!({}));
    let message = "Failed to create pod sandbox: spec.hostUsers cannot be applied: no ID range";
    let rejected = event("Pod", "p", "FailedCreatePodSandBox", message);
    assert_finds(
        &why(&app(&spec, waiting("ContainerCreating", ""), [rejected])),
        "PodRejected",
        &["node n1 cannot apply spec.hostUsers", "no ID range", "features.userNamespaces"],
    );
    let message = "spec.containers{app}.securityContext.runAsUser cannot be applied: too high";
    assert_finds(
        &why(&app(&spec, waiting("CreateContainerConfigError", message), [])),
        "PodRejected",
        &["cannot apply spec.containers{app}.securityContext.runAsUser", "change the field"],
    );
}

#[test]
fn start_errors_are_explained() {
    let start =
        |error: &str| format!("runc create failed: unable to start container process: {error}");
    let spec = spec(json!({"command": ["httpd -f"]}));
    for (message, code, part) in [
        (
            start(r#"exec: "httpd -f": executable file not found in $PATH"#),
            "CommandNotFound",
            r#"["sh","-c","httpd -f"]"#,
        ),
        (start(r#"exec: "/etc/passwd": permission denied"#), "CommandNotExecutable", "/etc/passwd"),
        (
            start(r#"error mounting "/x" to rootfs at "/etc/a": not a directory"#),
            "MountFailed",
            "subPath",
        ),
        (
            "executable file `httpd -f` not found in $PATH: No such file or directory".into(),
            "CommandNotFound",
            r#"["sh","-c","httpd -f"]"#,
        ),
        (
            "the path `/etc` is not a regular file: Operation not permitted".into(),
            "CommandNotExecutable",
            "/etc",
        ),
        ("open executable: Permission denied".into(), "CommandNotExecutable", "httpd -f"),
        ("mount `/x` to `etc/a`: Not a directory".into(), "MountFailed", "subPath"),
        (
            "container has runAsNonRoot and image will run as root".into(),
            "RunsAsRoot",
            r#""runAsUser":65532"#,
        ),
        ("something new".into(), "ContainerNotStarted", "something new"),
    ] {
        assert_finds(&why(&app(&spec, waiting("RunContainerError", &message), [])), code, &[part]);
    }
}

#[test]
fn oom_kill_has_limit_and_usage_even_after_the_restart() {
    let spec = spec(json!({"resources": {"limits": {"memory": "100Mi"}}}));
    let kill = json!({"oomKills": {"app": {"cause": "ContainerLimit", "peakBytes": 99 << 20}}});
    let report = why(&diagnostics(app(&spec, crashed(137, "OOMKilled"), []), kill));
    assert_finds(
        &report,
        "OutOfMemory",
        &["limit of 100Mi", "peaked at 99Mi", r#"{"memory":"200Mi"}"#],
    );
    let restarted = with(
        ready(),
        json!({"restartCount": 1, "lastState": crashed(137, "OOMKilled")["lastState"]}),
    );
    assert_eq!(why(&app(&spec, restarted, [])).findings[0].severity, Severity::Warning);
}

#[test]
fn restarts_count_until_the_container_has_recovered() {
    let restarted = |count: i64| {
        with(ready(), json!({"restartCount": count, "lastState": crashed(1, "Error")["lastState"]}))
    };
    assert_state(&why(&app(&spec(json!({})), restarted(2), [])), State::Healthy);
    assert_finds(
        &why(&app(&spec(json!({})), restarted(9), [])),
        "FrequentRestarts",
        &["restarted 9 times"],
    );
}

#[test]
fn probes_are_compared_with_sockets() {
    let probe = json!({"httpGet": {"path": "/ok", "port": 80}});
    let spec = spec(
        json!({"args": ["-p", "127.0.0.1:80"], "readinessProbe": probe, "livenessProbe": probe}),
    );
    let examine = |seconds, address: &str, port: u16, failure: &str| {
        let failed = event("Pod", "p", "Unhealthy", &format!("Readiness probe failed: {failure}"));
        let sockets = json!({"sockets": [{"protocol": "TCP", "address": address, "port": port, "container": "app"}]});
        why(&diagnostics(app(&spec, running(seconds), [failed]), sockets))
    };
    let both = r#"{"livenessProbe":{"httpGet":{"port":8080}},"name":"app","readinessProbe":{"httpGet":{"port":8080}}}"#;
    assert_finds(
        &examine(9, "0.0.0.0", 8080, "refused"),
        "ProbeWrongPort",
        &["listens on 0.0.0.0:8080", both],
    );
    assert_finds(
        &examine(9, "127.0.0.1", 80, "refused"),
        "ListensOnLoopback",
        &[r#"["-p","0.0.0.0:80"]"#],
    );
    assert_finds(
        &examine(9, "::", 80, "statuscode: 404"),
        "ProbeWrongPath",
        &["GET /ok on port 80", "404"],
    );
    assert_finds(&examine(60, "::", 80, "statuscode: 500"), "ProbeFailing", &["statuscode: 500"]);
    assert_finds(
        &examine(60, "::", 80, "timed out after 1 s"),
        "ProbeTimeout",
        &[r#""timeoutSeconds":5"#],
    );
    assert_state(&examine(9, "::", 80, "statuscode: 503"), State::InProgress);
    assert_state(&examine(1, "0.0.0.0", 8080, "refused"), State::InProgress);
}

#[test]
fn last_probe_failure_on_the_node_overrides_the_event() {
    let spec = spec(json!({"readinessProbe": {"httpGet": {"port": 80, "scheme": "HTTPS"}}}));
    let examine = |container: &str, kind: &str| {
        let stale = event("Pod", "p", "Unhealthy", "Readiness probe failed: timed out after 1 s");
        let last = format!("{kind} probe failed: server gave HTTP response to HTTPS client");
        let report = json!({"probeFailures": {container: [last]}});
        why(&diagnostics(app(&spec, running(60), [stale]), report))
    };
    assert_finds(&examine("app", "Readiness"), "ProbeFailing", &["the port serves HTTP"]);
    assert_finds(&examine("app", "Liveness"), "ProbeTimeout", &[]);
    assert_finds(&examine("sidecar", "Readiness"), "ProbeTimeout", &[]);
}

#[test]
fn kills_by_probes_and_hooks_are_not_crashes() {
    let spec = spec(json!({"livenessProbe": {"tcpSocket": {"port": 80}, "periodSeconds": 2}}));
    let killing =
        event("Pod", "p", "Killing", "Container app failed liveness probe, will be restarted");
    let report = why(&app(&spec, crashed(137, "Error"), [killing.clone()]));
    assert_finds(&report, "ProbeKillsSlowStart", &[r#""startupProbe":{"failureThreshold":150"#]);
    let earlier = with(killing, json!({"lastTimestamp": ago(100)}));
    assert_finds(&why(&app(&spec, crashed(1, "Error"), [earlier])), "ContainerCrashed", &[]);
    let mut without_event = crashed(137, "Error");
    without_event["lastState"]["terminated"]["startedAt"] = ago(27).into();
    assert_finds(&why(&app(&spec, without_event, [])), "ProbeKillsSlowStart", &[]);
    let hook = event("Pod", "p", "FailedPostStartHook", "PostStartHook failed: no such table");
    assert_finds(
        &why(&app(&spec, crashed(137, "Error"), [hook])),
        "HookFailed",
        &["no such table"],
    );
}

#[test]
fn init_container_that_waits_is_reported_after_a_minute() {
    let examine = |seconds| {
        let spec = with(spec(json!({})), json!({"initContainers": [{"name": "wait"}]}));
        let status = json!({"status": {"initContainerStatuses": [with(running(seconds), json!({"name": "wait"}))]}});
        let pod = with(pod("p", &spec, waiting("PodInitializing", "")), status);
        Fake::new([node(), pod]).log("p", "wait", "waiting\nwaiting\n").explain("Pod", "p")
    };
    assert_state(&examine(20), State::InProgress);
    assert_finds(
        &examine(100),
        "InitContainerWaits",
        &["init container wait", "wait:\n    | waiting\n  Fix"],
    );
}

#[test]
fn pull_errors_are_classified() {
    for (image, reason, error, code, part) in [
        (
            "r.example/wbe:1",
            "ErrImagePull",
            "not found",
            "ImageNotFound",
            "set image deployment/web app=r.example/web:1",
        ),
        (
            "r.example/web:2",
            "ErrImagePull",
            "not found",
            "ImageNotFound",
            "nearest name is r.example/web:1",
        ),
        ("r.example/timeout:1", "ErrImagePull", "not found", "ImageNotFound", "app=IMAGE"),
        (
            "r.exampel/web:1",
            "ErrImagePull",
            "dial tcp: no such host",
            "RegistryUnreachable",
            "app=r.example/web:1",
        ),
        (
            "r.example/private:1",
            "ErrImagePull",
            "401 Unauthorized",
            "ImagePullDenied",
            "--docker-server=r.example",
        ),
        (
            "r.example/busy:1",
            "ErrImagePull",
            "429 Too Many Requests",
            "ImagePullLimited",
            "--registry-mirror",
        ),
        ("r.example/other:1", "ErrImageNeverPull", "", "ImageNeverPull", "IfNotPresent"),
        ("r.example/Web:1", "InvalidImageName", "", "ImageNameInvalid", "app=r.example/web:1"),
    ] {
        let status = waiting(reason, &format!("failed to resolve \"{image}\": {error}"));
        assert_finds(&why(&app(&spec(json!({"image": image})), status, [])), code, &[part]);
    }
    let missing = app(
        &spec(json!({"image": "r.example/shop:1.O"})),
        waiting("ErrImagePull", "not found"),
        [],
    );
    let listed = diagnostics(missing, json!({"similarImages": {"app": ["r.example/shop:1.0"]}}));
    assert_finds(&why(&listed), "ImageNotFound", &["app=r.example/shop:1.0"]);
    let private = with(spec(json!({})), json!({"imagePullSecrets": [{"name": "regcerd"}]}));
    let secret = json!({"kind": "Secret", "metadata": {"name": "regcred"}});
    let report = why(&app(&private, waiting("ErrImagePull", "403 Forbidden"), [secret]));
    assert_finds(&report, "PullSecretNotFound", &["nearest name is regcred"]);
}

#[test]
fn misspelled_references_get_the_nearest_name() {
    let secret = json!({"kind": "Secret", "metadata": {"name": "login"}, "data": {"password": "aHVudGVyMg=="}});
    let uses = |name: &str, key: &str| {
        spec(
            json!({"env": [{"name": "A", "value": "a"}, {"name": "P", "valueFrom": {"secretKeyRef": {"name": name, "key": key}}}]}),
        )
    };
    let blocked = |message: &str| waiting("CreateContainerConfigError", message);
    let absent =
        || app(&uses("logn", "password"), blocked("secrets \"logn\" not found"), [secret.clone()]);
    let patch =
        r#"{"env":[{"name":"P","valueFrom":{"secretKeyRef":{"name":"login"}}}],"name":"app"}"#;
    assert_finds(
        &why(&absent()),
        "ReferenceNotFound",
        &["variable P refers to secret/logn", patch],
    );
    assert_finds(
        &why(&absent().forbid("secrets")),
        "ReferenceNotFound",
        &["not permitted to get secrets"],
    );
    let key =
        app(&uses("login", "pasword"), blocked("couldn't find key pasword"), [secret.clone()]);
    assert_finds(&why(&key), "KeyNotFound", &[r#"{"key":"password"}"#]);
    // The Secret has been created since, or is only hidden.
    let fixed =
        app(&uses("login", "password"), blocked("secrets \"login\" not found"), [secret.clone()]);
    assert_state(&why(&fixed), State::InProgress);
    let hidden = app(&uses("login", "password"), waiting("ContainerCreating", ""), [secret])
        .forbid("secrets");
    assert_state(&why(&hidden), State::InProgress);
}

#[test]
fn wait_for_a_predecessor_is_progress() {
    let wait = event("Pod", "p", "WaitingForPredecessor", "Waiting for the terminating pod old");
    let wait = with(wait, json!({"type": "Normal"}));
    let report = why(&app(&spec(json!({})), waiting("ContainerCreating", ""), [wait]));
    assert_state(&report, State::InProgress);
    assert!(report.text().contains("the terminating pod old"), "{}", report.text());
}

#[test]
fn mount_faults_are_explained() {
    let mounting = |mount: Value, source: Value| {
        let container =
            json!({"volumeMounts": [with(json!({"name": "v", "mountPath": "/etc/a"}), mount)]});
        with(spec(container), json!({"volumes": [with(json!({"name": "v"}), source)]}))
    };
    let host = mounting(json!({}), json!({"hostPath": {"path": "/nope", "type": "Directory"}}));
    let failed = event(
        "Pod",
        "p",
        "FailedMount",
        "MountVolume.SetUp failed for volume \"v\" : hostPath type check failed",
    );
    assert_finds(
        &why(&app(&host, waiting("ContainerCreating", ""), [failed])),
        "MountFailed",
        &["DirectoryOrCreate"],
    );
    let claimed = mounting(json!({}), json!({"persistentVolumeClaim": {"claimName": "data"}}));
    let message = "MountVolume.SetUp failed for volume \"v\" : volume pvc-1 is not on this node: directory /d does not exist";
    let lost = event("Pod", "p", "FailedMount", message);
    let claim = json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "status": {"phase": "Bound"}});
    assert_finds(
        &why(&app(&claimed, waiting("ContainerCreating", ""), [lost, claim])),
        "MountFailed",
        &["volume restore --lost data", "give the data up"],
    );
    let file = mounting(json!({"subPath": "app.cnf"}), json!({"configMap": {"name": "c"}}));
    let map = json!({"kind": "ConfigMap", "metadata": {"name": "c"}, "data": {"app.conf": ""}});
    assert_finds(
        &why(&app(&file, crashed(1, "Error"), [map])),
        "SubPathNotFound",
        &[r#""subPath":"app.conf""#],
    );
    let flag = mounting(json!({}), json!({"configMap": {"name": "--server=evil"}}));
    let report = why(&app(&flag, waiting("ContainerCreating", ""), []));
    let commands = report.findings[0].remedies.iter().flat_map(|remedy| &remedy.commands);
    assert_eq!(
        Vec::from_iter(commands),
        ["rkubectl -n ns create configmap NAME --from-literal=KEY=VALUE"]
    );
}

#[test]
fn misspelled_service_is_found_in_variables_config_maps_and_logs() {
    let service = json!({"kind": "Service", "metadata": {"name": "database"}, "spec": {"type": "ExternalName"}});
    let with_url = |url: &str| spec(json!({"env": [{"name": "DB", "value": url}]}));
    let fake =
        app(&with_url("postgres://databse@databse:5432/databse"), ready(), [service.clone()]);
    for report in [why(&fake), fake.survey()] {
        assert_finds(
            &report,
            "UnknownHost",
            &["postgres://databse@database:5432/databse", "variable DB"],
        );
    }
    for url in [
        "postgres://database.ns.svc:1",
        "http://localhost",
        "https://databse.example.com",
        "http://unused",
    ] {
        assert_state(&why(&app(&with_url(url), ready(), [service.clone()])), State::Healthy);
    }
    let map =
        json!({"kind": "ConfigMap", "metadata": {"name": "c"}, "data": {"DB_HOST": "databse"}});
    let from_map = spec(json!({"envFrom": [{"configMapRef": {"name": "c"}}]}));
    let fake = app(&from_map, crashed(1, "Error"), [service.clone(), map]).log(
        "p",
        "app",
        "nc: bad address 'databse'",
    );
    assert_finds(
        &why(&fake),
        "UnknownHost",
        &[r#"{"DB_HOST":"database"}"#, "rollout restart", "exit code 1"],
    );
    let elsewhere = with(service, json!({"metadata": {"namespace": "data"}}));
    let fake = app(&spec(json!({})), ready(), [elsewhere]).log(
        "p",
        "app",
        "getaddrinfo ENOTFOUND database",
    );
    assert_finds(&why(&fake), "UnknownHost", &["database.data.svc"]);
}

#[test]
fn denial_is_reported_until_access_is_granted() {
    let denied = |resource: &str| {
        let denial =
            json!({"verb": "list", "group": "apps", "resource": resource, "namespace": "ns"})
                .to_string();
        with(
            event("Pod", "p", "AccessDenied", ""),
            json!({"metadata": {"annotations": {"rkube.dev/denial.v1": denial}}}),
        )
    };
    let spec = with(spec(json!({})), json!({"serviceAccountName": "bot"}));
    let commands = [
        "rkubectl -n ns create role bot-list-deployments-apps --verb=list --resource=deployments.apps\n",
        "--role=bot-list-deployments-apps --serviceaccount=ns:bot\n",
    ];
    assert_finds(&app(&spec, ready(), [denied("deployments")]).survey(), "AccessDenied", &commands);
    let log = r#"User \"system:serviceaccount:ns:bot\" cannot list resource \"deployments\" in API group \"apps\" in the namespace \"ns\""#;
    assert_finds(
        &why(&app(&spec, crashed(1, "Error"), []).log("p", "app", log)),
        "AccessDenied",
        &commands,
    );
    let role = json!({"kind": "Role", "metadata": {"name": "r"}, "rules": [{"verbs": ["*"], "apiGroups": ["apps"], "resources": ["deployments"]}]});
    let binding = json!({"kind": "RoleBinding", "roleRef": {"kind": "Role", "name": "r"}, "subjects": [{"kind": "ServiceAccount", "name": "bot"}]});
    assert_state(
        &why(&app(&spec, ready(), [denied("deployments"), role, binding])),
        State::Healthy,
    );
    assert_state(&why(&app(&spec, ready(), [denied("*")])), State::Healthy);
}

#[test]
fn container_that_its_node_has_stopped_is_not_taken_for_a_crash() {
    let message = "The node was low on resource: memory. ";
    let held = app(&spec(json!({})), waiting("StoppedByNode", message), []);
    assert_finds(&why(&held), "StoppedByNode", &["low on resource: memory", "keeps its files"]);
    let killed = json!({"state": {"terminated": {"exitCode": 137, "finishedAt": ago(4)}}});
    let exited = app(&spec(json!({})), killed, [event("Pod", "p", "StoppedByNode", message)]);
    assert_finds(&why(&exited), "StoppedByNode", &["start the container again"]);
}

#[test]
fn pod_at_a_process_limit_is_reported_until_it_restarts() {
    let explain = |age: i64| {
        let message = "the pod has 1000 of at most 1000 processes and threads";
        let event =
            with(event("Pod", "p", "AtProcessLimit", message), json!({"lastTimestamp": ago(age)}));
        why(&app(&spec(json!({})), ready(), [event]))
    };
    assert_finds(&explain(60), "AtProcessLimit", &["1000 of at most 1000 processes"]);
    assert!(explain(110).findings.is_empty());
}
