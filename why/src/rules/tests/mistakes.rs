//! Tests of common mistakes whose symptom is a crash or a failed probe.

use super::*;

/// The report for a container that has crashed with this log.
fn crash(spec: &Value, log: &str, others: impl IntoIterator<Item = Value>) -> Report {
    why(&app(spec, crashed(1, "Error"), others).log("p", "app", log))
}

/// The Service `db` with port 80, and its pod, which listens on 8080.
fn database(patch: Value) -> [Value; 2] {
    let service = json!({"kind": "Service", "metadata": {"name": "db"},
        "spec": {"selector": {"app": "db"}, "ports": [{"port": 80, "targetPort": 8080}]}});
    let pod = json!({"kind": "Pod", "metadata": {"name": "db-0", "labels": {"app": "db"}}, "spec": {"subdomain": "db"}});
    [with(service, json!({"spec": patch})), pod]
}

#[test]
fn probe_that_can_never_pass_is_no_slow_start() {
    let examine = |probe: Value, failure: &str, sockets: Value| {
        let events = [
            event("Pod", "p", "Killing", "Container app failed liveness probe, will be restarted"),
            event("Pod", "p", "Unhealthy", &format!("Liveness probe failed: {failure}")),
        ];
        let udp = json!({"containerPort": 53, "protocol": "UDP"});
        let port =
            if probe["tcpSocket"]["port"] == 53 { udp } else { json!({"containerPort": 80}) };
        let spec = spec(json!({"livenessProbe": probe, "ports": [port]}));
        why(&diagnostics(
            app(&spec, crashed(137, "Error"), events),
            json!({"socketsAtKill": {"app": sockets}}),
        ))
    };
    let tcp = |port: u16| json!({"tcpSocket": {"port": port}});
    let none = || json!([]);
    let other = json!([{"protocol": "TCP", "address": "::", "port": 8080, "container": "app"}]);
    assert_finds(
        &examine(tcp(80), "refused", other),
        "ProbeWrongPort",
        &["Fix: probe port 8080", "Or: if the application needs longer"],
    );
    assert_finds(
        &examine(tcp(80), "refused", none()),
        "ProbeKillsSlowStart",
        &["listens on no TCP port", "Or: correct"],
    );
    assert_finds(&examine(tcp(53), "refused", none()), "ProbeFailing", &["declared for UDP"]);
    let local = json!({"httpGet": {"host": "localhost", "port": 80}});
    assert_finds(
        &examine(local, "refused", none()),
        "ProbeFailing",
        &["localhost of the node", r#""host":null"#],
    );
    let curl = || json!({"exec": {"command": ["sh", "-c", "curl localhost"]}});
    for failure in [
        "sh: curl: not found",
        "/bin/sh: 1: curl: not found",
        "bash: line 1: curl: command not found",
    ] {
        assert_finds(&examine(curl(), failure, none()), "ProbeFailing", &["the image lacks"]);
    }
    assert_finds(&examine(curl(), "error: not found", none()), "ProbeKillsSlowStart", &[]);
}

#[test]
fn liveness_probe_that_cannot_run_is_a_warning() {
    let examine = |port: Value, error: &str| {
        let errored = event("Pod", "p", "Unhealthy", &format!("Liveness probe errored: {error}"));
        let spec = spec(
            json!({"livenessProbe": {"httpGet": {"port": port}}, "ports": [{"containerPort": 80}]}),
        );
        why(&app(&spec, ready(), [errored]))
    };
    assert_finds(
        &examine(json!("http"), "couldn't find port: http"),
        "ProbeWrongPort",
        &["warning", "never restarts"],
    );
    assert_state(&examine(json!(80), "the container runtime does not respond"), State::Healthy);
}

#[test]
fn failed_lookups_of_existing_services_are_explained() {
    let lookup = |pod: Value, host: &str| {
        crash(
            &with(spec(json!({})), pod),
            &format!("wget: bad address '{host}'"),
            database(json!({})),
        )
    };
    assert_finds(
        &lookup(json!({"hostNetwork": true}), "db"),
        "ClusterDnsNotUsed",
        &["ClusterFirstWithHostNet"],
    );
    assert_finds(
        &lookup(json!({"dnsPolicy": "Default"}), "db"),
        "ClusterDnsNotUsed",
        &[r#":"ClusterFirst""#],
    );
    assert_finds(&lookup(json!({}), "db-0"), "UnknownHost", &["use db-0.db"]);
    assert_finds(
        &lookup(json!({}), "db.svc.cluster.local"),
        "UnknownHost",
        &["lacks the namespace", "use db.ns.svc"],
    );
    assert_finds(
        &lookup(json!({}), "host.docker.internal"),
        "UnknownHost",
        &["rkube.dev/host-gateway"],
    );
    assert_finds(&lookup(json!({"dnsPolicy": "Default"}), "example.com"), "ContainerCrashed", &[]);

    let foreign = json!({"kind": "Service", "metadata": {"name": "cache", "namespace": "other"}});
    let own = json!({"kind": "Deployment", "metadata": {"name": "cache"}});
    let report = crash(&spec(json!({})), "wget: bad address 'cache'", [foreign, own]);
    assert_finds(&report, "UnknownHost", &["expose deployment/cache --port"]);
}

#[test]
fn refused_connections_are_compared_with_services() {
    let client = |port: u16| {
        spec(json!({"env": [{"name": "URL", "value": format!("pg://u:secret@db:{port}/x")}]}))
    };
    let connect = |port, service| crash(&client(port), "connection refused", database(service));
    let report = connect(8080, json!({}));
    assert_finds(&report, "ServicePortMismatch", &["service/db has port 80"]);
    assert!(!report.text().contains("secret"));
    assert_finds(
        &connect(80, json!({"clusterIP": "None"})),
        "ServicePortMismatch",
        &["use port 8080 in URL"],
    );
    assert_finds(&connect(80, json!({})), "ContainerCrashed", &[]);
    assert_finds(&connect(8080, json!({"clusterIP": "None"})), "ContainerCrashed", &[]);
    assert_state(&why(&app(&client(8080), ready(), database(json!({})))), State::Healthy);

    let log = "Error: connect ECONNREFUSED 127.0.0.1:5432";
    assert_finds(&crash(&spec(json!({})), log, []), "ConnectsToLocalhost", &[]);
    let with_proxy = json!({"containers": [{"name": "app"}, {"name": "proxy"}]});
    assert_finds(&crash(&with_proxy, log, []), "ContainerCrashed", &[]);
}

#[test]
fn errors_of_volumes_name_the_volume() {
    let mounting = |source: Value| {
        let volumes = json!({"volumes": [with(source, json!({"name": "v"}))]});
        with(spec(json!({"volumeMounts": [{"name": "v", "mountPath": "/data"}]})), volumes)
    };
    let scratch = mounting(json!({"emptyDir": {"sizeLimit": "1Mi"}}));
    assert_finds(
        &crash(&scratch, "write /data/x: no space left on device", []),
        "VolumeFull",
        &["volume v is full", "4Mi"],
    );
    assert_finds(
        &crash(&scratch, "write /dev/shm/x: no space left on device", []),
        "VolumeFull",
        &["Memory"],
    );
    let report = crash(&scratch, "chown: /data: Operation not permitted", []);
    assert_finds(&report, "PermissionDenied", &["may not change the owner or mode of /data"]);
    let hidden = waiting("RunContainerError", r#"exec: "/data/run": no such file or directory"#);
    assert_finds(&why(&app(&scratch, hidden, [])), "CommandNotFound", &["volume v, which hides"]);

    let claimed = mounting(json!({"persistentVolumeClaim": {"claimName": "data"}}));
    let scaled = with(deployment(&claimed), json!({"spec": {"replicas": 2}}));
    let fake = Fake::new([node(), scaled, replica_set(1), pod("p", &claimed, crashed(1, "Error"))]);
    assert_finds(
        &why(&fake.log("p", "app", "database is locked")),
        "VolumeSharedByReplicas",
        &["--replicas=1"],
    );
}

#[test]
fn helm_hooks_run_before_the_objects_of_their_release() {
    let spec = with(spec(json!({})), json!({"serviceAccountName": "blog"}));
    let hook = json!({"metadata": {"ownerReferences": [], "annotations": {"helm.sh/hook": "pre-install"}}});
    let pod = with(pod("p", &spec, waiting("ContainerCreating", "")), hook);
    assert_finds(
        &Fake::new([node(), pod]).explain("Pod", "p"),
        "ReferenceNotFound",
        &["Fix: if the chart defines"],
    );

    let record = json!({"kind": "Secret", "metadata": {"name": "blog.v1",
        "labels": {"owner": "helm", "name": "blog", "version": "1", "status": "pending-install"}}});
    let namespace = json!({"kind": "Namespace", "metadata": {"name": "ns"}});
    assert_finds(
        &Fake::new([namespace, record]).survey(),
        "HelmReleasePending",
        &["delete secret blog.v1"],
    );
}
