//! Workloads, containers, dependencies and one-off pods.

use super::*;
use crate::labels::{self, WorkloadRecord};
use crate::model::Condition;
use crate::{OneOff, WorkloadKind, plan_one_off};
use rkube_api::extensions::docker::CONTAINER_OPTIONS;
use serde_json::json;
use std::assert_matches;

#[test]
fn restart_policy_selects_the_workload() {
    for (keys, kind, policy, retries) in [
        ("restart: always", WorkloadKind::Deployment, "Always", None),
        ("restart: unless-stopped", WorkloadKind::Deployment, "Always", None),
        ("", WorkloadKind::Job, "Never", Some(0)),
        ("restart: on-failure", WorkloadKind::Job, "OnFailure", None),
        ("restart: 'on-failure:3'", WorkloadKind::Job, "Never", Some(3)),
        (
            "restart: always, deploy: {restart_policy: {condition: none}}",
            WorkloadKind::Job,
            "Never",
            Some(0),
        ),
    ] {
        let plan = planned(&web(keys));
        assert_eq!(plan.services[0].workload.kind, kind, "{keys}");
        assert_eq!(template(&plan, "web")["spec"]["restartPolicy"], policy, "{keys}");
        assert_eq!(
            workload(&plan, "web")["spec"]["backoffLimitPerIndex"].as_u64(),
            retries,
            "{keys}"
        );
    }
}

#[test]
fn hash_changes_exactly_when_the_pod_must_be_replaced() {
    let text = |keys: &str| web(keys) + "  db: {image: postgres}\n";
    let base = "environment: {A: 1}, ports: ['80:80']";
    let first = planned_with(&text(base), &with_image(json!({})));
    for (keys, is_replaced) in [
        ("environment: {A: 2}, ports: ['80:80']", true),
        ("environment: {A: 1}, ports: ['80:80'], command: [x]", true),
        ("environment: {A: 1}, ports: ['80:80'], restart: 'on-failure:1'", true),
        ("environment: {A: 1}, ports: ['81:80']", false),
        ("environment: {A: 1}, ports: ['80:80'], scale: 3, depends_on: [db]", false),
    ] {
        let second = planned_with(&text(keys), &with_image(json!({})));
        assert_eq!(hash(&first, "web") != hash(&second, "web"), is_replaced, "{keys}");
        assert_eq!(template(&first, "web") != template(&second, "web"), is_replaced, "{keys}");
        assert_eq!(hash(&first, "db"), hash(&second, "db"));
    }
    let mut rebuilt = with_image(json!({}));
    rebuilt.images.get_mut("web").unwrap().digest = "sha256:2".into();
    assert_ne!(template(&first, "web"), template(&planned_with(&text(base), &rebuilt), "web"));
}

#[test]
fn scale_overrides_the_file_and_is_recorded() {
    let inputs = Inputs { scale: [("web".into(), 4)].into(), ..Inputs::default() };
    let plan = planned_with(&web("scale: 2"), &inputs);
    let job = workload(&plan, "web");
    assert_eq!([&job["spec"]["completions"], &job["spec"]["parallelism"]], [4, 4]);
    let record =
        WorkloadRecord::parse(job["metadata"]["annotations"][labels::RECORD].as_str().unwrap());
    assert_eq!(record, Ok(WorkloadRecord::new("shop", 4, vec![plan.services[0].record.clone()])));
    assert!(WorkloadRecord::parse(r#"{"version": 2}"#).unwrap_err().contains("upgrade"));
    let unknown = Inputs { scale: [("db".into(), 4)].into(), ..Inputs::default() };
    assert!(crate::plan(&load(&web("")), &unknown).is_err());
}

#[test]
fn entrypoint_and_command_combine_as_in_docker() {
    let inputs = with_image(json!({"Entrypoint": ["start"], "Cmd": ["serve"]}));
    for (keys, expected) in [
        ("", json!([null, null])),
        ("command: [a]", json!([null, ["a"]])),
        ("entrypoint: [e]", json!([["e"], null])),
        ("entrypoint: [e], command: [a]", json!([["e"], ["a"]])),
        ("entrypoint: [], command: [a]", json!([["a"], null])),
        ("entrypoint: ['']", json!([["serve"], null])),
        ("command: []", json!([["start"], null])),
        ("command: ['$$(A) $$$$']", json!([null, ["$$(A) $$$$"]])),
    ] {
        let plan = planned_with(&web(keys), &inputs);
        let container = container(&plan, "web");
        assert_eq!(json!([container["command"], container["args"]]), expected, "{keys}");
    }
}

#[test]
fn environment_is_literal_and_only_in_a_secret() {
    let plan = planned(&web("environment: {PASSWORD: 'a$$(B)', UNSET: null}"));
    let name = container(&plan, "web")["envFrom"][0]["secretRef"]["name"].as_str().unwrap();
    assert_eq!(find(&plan, "Secret", name).unwrap()["stringData"], json!({"PASSWORD": "a$(B)"}));
    assert!(!workload(&plan, "web").to_string().contains("a$"));

    let plan = planned(&web("environment: {'Logging:Level': debug}"));
    let variable = &container(&plan, "web")["env"][0];
    let from = |key: &str| variable["valueFrom"]["secretKeyRef"][key].as_str().unwrap();
    assert_eq!(variable["name"], "Logging:Level");
    assert_eq!(find(&plan, "Secret", from("name")).unwrap()["stringData"][from("key")], "debug");
}

#[test]
fn health_check_merges_with_the_images_and_never_restarts() {
    let check = json!({"Test": ["CMD-SHELL", "test $(id -u)"], "Interval": 60_000_000_000_u64, "Retries": 2});
    let inputs = with_image(json!({"Healthcheck": check}));
    let plan = planned_with(&web("healthcheck: {timeout: 500ms, start_period: 20s}"), &inputs);
    let web_container = container(&plan, "web");
    let expected = json!({
        "exec": {"command": ["/bin/sh", "-c", "test $(id -u)"]},
        "periodSeconds": 60, "timeoutSeconds": 1, "failureThreshold": 2,
    });
    assert_eq!(web_container["readinessProbe"], expected);
    assert_eq!(web_container["livenessProbe"], Value::Null);
    assert_eq!(web_container["startupProbe"]["periodSeconds"], 5);
    assert_eq!(web_container["startupProbe"]["failureThreshold"], i32::MAX);
    assert_eq!(plan.services[0].record.unhealthy_after_seconds, Some(20 + 2 * 60 + 1));
    for keys in ["healthcheck: {disable: true}", "healthcheck: {test: [NONE]}"] {
        let plan = planned_with(&web(keys), &inputs);
        assert_eq!(container(&plan, "web")["readinessProbe"], Value::Null);
        assert_eq!(plan.services[0].record.unhealthy_after(), None);
    }
}

#[test]
fn limits_reserve_nothing() {
    let plan = planned(&web("cpus: 0.5, mem_limit: 512m, gpus: [{count: 2}]"));
    let expected = json!({
        "limits": {"cpu": "500m", "memory": "512Mi", "nvidia.com/gpu": 2},
        "requests": {"cpu": "0", "memory": "0"},
    });
    assert_eq!(container(&plan, "web")["resources"], expected);
}

#[test]
fn only_a_numeric_user_and_group_use_fields() {
    for (user, fields, option) in [
        ("1000:50", json!([1000, 50]), Value::Null),
        ("1000", json!([null, null]), json!("1000")),
        ("www:50", json!([null, null]), json!("www:50")),
        (":", json!([null, null]), Value::Null),
    ] {
        let plan = planned(&web(&format!("user: '{user}'")));
        let context = &container(&plan, "web")["securityContext"];
        assert_eq!(json!([context["runAsUser"], context["runAsGroup"]]), fields, "{user}");
        assert_eq!(annotation(template(&plan, "web"), CONTAINER_OPTIONS)["web"]["user"], option);
    }
}

#[test]
fn process_settings_reach_the_pod() {
    let plan = planned(&web(
        "init: true, read_only: true, cap_add: [cap_net_admin], security_opt: ['no-new-privileges:true'], \
         devices: [/dev/fuse], stop_signal: '3', platform: linux/aarch64, sysctls: {net.ipv4.tcp_syncookies: 0}, \
         labels: {tier: front, rule: 'Host(a)'}",
    ));
    let pod = template(&plan, "web");
    let container = container(&plan, "web");
    let expected = json!({
        "allowPrivilegeEscalation": false,
        "capabilities": {"add": ["NET_ADMIN"]},
        "readOnlyRootFilesystem": true,
    });
    assert_eq!(container["securityContext"], expected);
    assert_eq!(container["lifecycle"], json!({"stopSignal": "SIGQUIT"}));
    assert_eq!(pod["spec"]["shareProcessNamespace"], true);
    assert_eq!(pod["spec"]["nodeSelector"], json!({"kubernetes.io/arch": "arm64"}));
    assert_eq!(pod["spec"]["securityContext"]["sysctls"].as_array().unwrap().len(), 3);
    assert_eq!(
        annotation(pod, CONTAINER_OPTIONS)["web"]["devices"][0]["containerPath"],
        "/dev/fuse"
    );
    assert_eq!(pod["metadata"]["labels"]["tier"], "front");
    assert_eq!(pod["metadata"]["annotations"]["rule"], "Host(a)");
}

#[test]
fn file_cannot_set_the_labels_that_select_pods() {
    let text =
        web("labels: {compose.rkube.dev/service: db}, annotations: {rkube.dev/host-gateway: '[]'}");
    assert!(warnings(&text)[0].contains("(and 1 more): ignored: keys below rkube.dev"));
    assert_eq!(template(&planned(&text), "web"), template(&planned(&web("")), "web"));
}

#[test]
fn hooks_keep_their_words_as_text() {
    let plan = planned(&web(
        r#"pre_start: [{command: [migrate], image: tools}], pre_stop: [{command: [quit]}],
    post_start: [{command: [echo, "it's; $$A"], working_dir: /a b, environment: {A: 1}}, {command: [b]}]"#,
    ));
    let hooks = &container(&plan, "web")["lifecycle"];
    assert_eq!(hooks["preStop"]["exec"]["command"], json!(["quit"]));
    let script = r"(cd '/a b' && . /run/rkube-hooks/post_start-1 && 'echo' 'it'\''s; $A') && ('b')";
    assert_eq!(hooks["postStart"]["exec"]["command"], json!(["/bin/sh", "-c", script]));
    let first = &template(&plan, "web")["spec"]["initContainers"][0];
    assert_eq!(json!([first["image"], first["args"]]), json!(["tools", ["migrate"]]));
    let secret = &template(&plan, "web")["spec"]["volumes"][0]["secret"]["secretName"];
    let secret = find(&plan, "Secret", secret.as_str().unwrap()).unwrap();
    assert_eq!(secret["stringData"], json!({"post_start-1": "export 'A=1'\n"}));
}

#[test]
fn restrictions_without_a_field_become_options() {
    let read_only = |bind: &str| {
        format!(
            "volumes: [{{type: bind, source: /a, target: /a, read_only: true, bind: {{{bind}}}}}]"
        )
    };
    let volumes = "volumes: {data: {driver_opts: {o: 'bind,ro,noexec', device: /v, type: none}}}";
    for (keys, expected) in [
        ("logging: {driver: none}", json!({"discardsLog": true})),
        ("logging: {driver: local}", Value::Null),
        ("cpuset: 0-1", json!({"cpuset": "0-1"})),
        ("mem_limit: 1k, memswap_limit: 2k", json!({"maxMemoryAndSwapBytes": 2048})),
        ("memswap_limit: -1", Value::Null),
        ("cgroup: private", json!({"privateCgroups": true})),
        ("privileged: true, security_opt: [no-new-privileges]", json!({"noNewPrivileges": true})),
        ("volumes: ['/a:/a']", Value::Null),
        (&read_only("propagation: rslave"), json!({"mountRestrictions": {"/a": ["rro"]}})),
        (&read_only("recursive: writable"), Value::Null),
        ("volumes: ['data:/v']", json!({"mountRestrictions": {"/v": ["noexec", "rro"]}})),
    ] {
        let plan = planned(&(web(keys) + volumes));
        let options = annotation(template(&plan, "web"), "rkube.dev/container-options");
        assert_eq!(options["web"], expected, "{keys}");
    }
}

#[test]
fn pre_start_hook_of_several_replicas_must_be_meant_for_each() {
    let once = "pre_start: [{command: [migrate]}]";
    let rejected = rejections(&web(&format!("{once}, scale: 2")));
    assert!(rejected[0].contains("would run for every replica"), "{rejected:?}");
    planned(&web(once));
    planned(&web("pre_start: [{command: [prepare], per_replica: true}], scale: 2"));
}

#[test]
fn pre_start_hook_without_an_image_runs_as_its_service() {
    let text =
        web("user: '1:2', entrypoint: [], command: [serve], pre_start: [{command: [migrate]}]");
    let plan = planned_with(&text, &with_image(json!({})));
    let hook = &template(&plan, "web")["spec"]["initContainers"][0];
    let found = json!([hook["image"], hook["command"], hook["securityContext"]["runAsUser"]]);
    assert_eq!(found, json!(["nginx@sha256:1", ["migrate"], 1]));
}

#[test]
fn services_are_in_dependency_order_and_can_be_selected() {
    let text = "services:
  app: {image: a, depends_on: {migrate: {condition: service_completed_successfully}}}
  migrate: {image: a, depends_on: [store]}
  other: {image: a}
  store: {image: a}
";
    let names = |plan: Plan| Vec::from_iter(plan.services.into_iter().map(|s| s.record.name));
    assert_eq!(names(planned(text)), ["other", "store", "migrate", "app"]);
    let services = Some(check(&load(text)).unwrap().model.select(["migrate"], true));
    assert_eq!(
        names(planned_with(text, &Inputs { services, ..Inputs::default() })),
        ["store", "migrate"]
    );
}

#[test]
fn service_in_anothers_network_namespace_is_a_container_of_its_pod() {
    let text = "services:
  vpn: {image: vpn}
  app: {image: app, restart: always, network_mode: 'service:vpn', depends_on: {db: {condition: service_healthy}}}
  db: {image: db}
";
    let plan = planned(text);
    let vpn = plan.service("vpn").unwrap();
    let app = plan.service("app").unwrap();
    assert_eq!(
        (app.runs_in.as_deref(), &app.workload, app.objects.len()),
        (Some("vpn"), &vpn.workload, 0)
    );
    assert_eq!(vpn.record.depends_on["db"].condition, Condition::Healthy);
    let second = &template(&plan, "vpn")["spec"]["containers"][1];
    assert_eq!([&second["name"], &second["restartPolicy"]], ["app", "Always"]);
    let run = OneOff { service: "app".into(), id: "1".into(), ..OneOff::default() };
    assert!(plan_one_off(&load(text), &Inputs::default(), &run).is_err());
}

#[test]
fn one_off_pod_joins_the_networks_but_not_the_service() {
    let text = web(
        "command: [serve], ports: ['80:80'], volumes: [/cache], environment: {A: 1}, restart: always",
    );
    let mut run = OneOff {
        service: "web".into(),
        id: "x1".into(),
        entrypoint: Some(vec!["sh".into()]),
        environment: [("B".into(), "2".into())].into(),
        ..OneOff::default()
    };
    let plan = plan_one_off(&load(&text), &Inputs::default(), &run).unwrap();
    let metadata = &plan.pod["metadata"];
    let spec = &plan.pod["spec"];
    assert_eq!(metadata["name"], "web-run-x1");
    assert_eq!(metadata["labels"][labels::SERVICE], Value::Null);
    assert_eq!(metadata["labels"]["network.compose.rkube.dev/default"], "true");
    assert_eq!(spec["restartPolicy"], "Never");
    assert_eq!(
        json!([spec["containers"][0]["command"], spec["containers"][0]["args"]]),
        json!([["sh"], null])
    );
    assert!(spec["volumes"][0]["ephemeral"].is_object());
    assert_matches!(&plan.owned[..], [secret] if secret["stringData"] == json!({"A": "1", "B": "2"}));

    run.service_ports = true;
    let plan = plan_one_off(&load(&text), &Inputs::default(), &run).unwrap();
    assert_eq!(plan.owned[1]["spec"]["selector"], json!({labels::RUN: "web-run-x1"}));
    assert_eq!(plan.ports[0].published, 80);
}

#[test]
fn placement_becomes_affinity_and_a_global_service_a_daemon_set() {
    let placement = "{constraints: ['node.labels.disk != hdd'], max_replicas_per_node: 1}";
    let plan = planned(&web(&format!("deploy: {{mode: global, placement: {placement}}}")));
    assert_eq!(workload(&plan, "web")["kind"], "DaemonSet");
    let affinity = &template(&plan, "web")["spec"]["affinity"];
    let terms = &affinity["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"];
    assert_eq!(
        terms[0]["matchExpressions"],
        json!([{"key": "disk", "operator": "NotIn", "values": ["hdd"]}])
    );
    assert!(affinity["podAntiAffinity"].is_object());

    let constrained = |text| web(&format!("deploy: {{placement: {{constraints: ['{text}']}}}}"));
    assert!(warnings(&constrained("node.role == manager"))[0].contains("nodes have no node.role"));
    assert!(rejections(&constrained("node.hostname"))[0].contains("ATTRIBUTE == VALUE"));
}
