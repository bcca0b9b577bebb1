//! `deploy.update_config` and `deploy.rollback_config`.

use super::*;
use crate::labels::RECORD;
use serde_json::json;

const START_FIRST: &str = "deploy: {update_config: {order: start-first}}";

#[test]
fn start_first_is_a_rolling_update_whose_services_wait_for_the_port() {
    let plan = planned(&web(&format!("ports: ['8080:80'], {START_FIRST}")));
    let spec = &workload(&plan, "web")["spec"];
    assert_eq!(spec["strategy"]["rollingUpdate"], json!({"maxSurge": 1, "maxUnavailable": 0}));
    assert_eq!(spec["minReadySeconds"], 10, "an open port does not show that a container works");
    assert_eq!(container(&plan, "web")["startupProbe"]["tcpSocket"]["port"], 80);
    let services = plan.all_objects().into_iter().filter(|object| object["kind"] == "Service");
    let published = services.map(|service| &service["spec"]["publishNotReadyAddresses"]);
    assert_eq!(Vec::from_iter(published), [false, false]);
    let checked = planned(&web(&format!("healthcheck: {{test: ok}}, {START_FIRST}")));
    assert_eq!(workload(&checked, "web")["spec"]["minReadySeconds"], 0);
}

#[test]
fn a_site_is_probed_with_http() {
    let plan = planned(&web("restart: always, x-rkube: {domains: [a.test], port: 80}"));
    let annotations = &template(&plan, "web")["metadata"]["annotations"];
    assert_eq!(annotations[rkube_api::extensions::compose::HTTP_PROBE], "a.test");
    assert_eq!(workload(&plan, "web")["spec"]["minReadySeconds"], 10);
}

#[test]
fn default_of_monitor_has_the_hash_of_the_earlier_one() {
    let default = planned(&web(START_FIRST));
    let earlier = planned(&web("deploy: {update_config: {order: start-first, monitor: 5s}}"));
    assert_eq!(workload(&default, "web")["spec"]["minReadySeconds"], 10);
    assert_eq!(workload(&earlier, "web")["spec"]["minReadySeconds"], 5);
    assert_eq!(hash(&default, "web"), hash(&earlier, "web"));
}

#[test]
fn rollback_takes_absent_keys_from_the_update() {
    let plan = planned(&web(
        "deploy: {update_config: {order: start-first, parallelism: 2, delay: 7s, monitor: 20m}, \
         rollback_config: {parallelism: 0, monitor: 1s}}",
    ));
    let deployment = workload(&plan, "web");
    let rollback = &annotation(deployment, RECORD)["onFailure"]["rollback"];
    let pace = |spec: &Value| {
        json!([spec["strategy"]["rollingUpdate"]["maxSurge"], spec["minReadySeconds"]])
    };
    assert_eq!([&deployment["spec"], rollback].map(pace), [json!([2, 1200]), json!(["100%", 7])]);
}

#[test]
fn each_version_of_a_file_has_its_own_object() {
    let text = web(&format!("secrets: [key], {START_FIRST}")) + "secrets: {key: {file: key.txt}}";
    let [old, new] = ["one", "two"].map(|content| {
        let inputs =
            Inputs { secrets: [("key".into(), content.into())].into(), ..Inputs::default() };
        template(&planned_with(&text, &inputs), "web")["spec"]["volumes"][0]["secret"].clone()
    });
    assert_ne!(old["secretName"], new["secretName"]);
}

#[test]
fn volume_with_two_writers_is_reported() {
    let found = |mount: &str| {
        warnings(&(web(&format!("volumes: ['{mount}'], {START_FIRST}")) + "volumes: {data: {}}"))
    };
    for mount in ["data:/data", "/data"] {
        assert!(found(mount).concat().contains("both write to /data,"), "{:?}", found(mount));
    }
    assert_eq!(found("data:/data:ro"), [""; 0]);
    let plan = planned_with(&web(START_FIRST), &with_image(json!({"Volumes": {"/db": {}}})));
    assert!(plan.warnings[0].message.contains("both write to /db,"));
}

#[test]
fn settings_without_effect_are_reported() {
    let cases = [
        (format!("ports: ['127.0.0.1:80:80'], {START_FIRST}"), "it holds ports of its node"),
        (format!("restart: on-failure, {START_FIRST}"), "does not have `restart: always`"),
        ("deploy: {mode: global, update_config: {order: start-first}}".into(), "a global service"),
        ("deploy: {update_config: {delay: 5s}}".into(), "unless updates are `start-first`"),
    ];
    for (keys, expected) in cases {
        let found = warnings(&web(&keys));
        assert!(found.len() == 1 && found[0].contains(expected), "{found:?}");
        assert_ne!(
            workload(&planned(&web(&keys)), "web")["spec"]["strategy"]["type"],
            "RollingUpdate"
        );
    }
    assert_eq!(warnings(&web("deploy: {update_config: {failure_action: rollback}}")), [""; 0]);
    let found = rejections(&web("deploy: {update_config: {failure_action: undo}}"));
    assert!(found[0].ends_with("expected `rollback`, `pause` or `continue`"), "{found:?}");
}
