//! Volumes, bind mounts, secrets and configs.

use super::*;
use crate::{Binds, External, labels};
use rkube_api::extensions::docker::CONTAINER_OPTIONS;
use rkube_compose_loader::{Memory, Options};
use serde_json::json;

/// The mount at `target`, and its volume.
fn mount<'a>(plan: &'a Plan, service: &str, target: &str) -> (&'a Value, &'a Value) {
    let mut mounts = container(plan, service)["volumeMounts"].as_array().unwrap().iter();
    let mount = mounts.find(|mount| mount["mountPath"] == target).unwrap();
    let mut volumes = template(plan, service)["spec"]["volumes"].as_array().unwrap().iter();
    (mount, volumes.find(|volume| volume["name"] == mount["name"]).unwrap())
}

fn claim<'a>(plan: &'a Plan, service: &str, target: &str) -> &'a str {
    mount(plan, service, target).1["persistentVolumeClaim"]["claimName"].as_str().unwrap()
}

fn claims<'a>(plan: &'a Plan, service: &str) -> Vec<&'a str> {
    let volumes = template(plan, service)["spec"]["volumes"].as_array().unwrap().iter();
    volumes.filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str()).collect()
}

fn uploading() -> Inputs {
    Inputs { binds: Binds::Upload { content_hashes: [].into() }, ..Inputs::default() }
}

#[test]
fn class_must_exist_if_the_classes_are_known() {
    let inputs = Inputs {
        classes: Some(["local", "standby"].map(String::from).into()),
        ..Inputs::default()
    };
    let text = |class| {
        web("volumes: ['data:/data']")
            + &format!("volumes: {{data: {{x-rkube: {{class: {class}}}}}}}")
    };
    planned_with(&text("local-path"), &inputs);
    let rejection = plan(&load(&text("standy")), &inputs).unwrap_err().to_string();
    assert!(
        rejection.contains(r#"the cluster has no class "standy"; did you mean "standby"?"#),
        "{rejection}"
    );
}

#[test]
fn volume_chooses_its_class_and_size() {
    let text = |keys: &str| {
        web("volumes: ['data:/data', /cache]") + &format!("volumes: {{data: {{{keys}}}}}")
    };
    let plan = planned(&text("x-rkube: {class: standby, size: 2Gi}"));
    let spec = |target| {
        &find(&plan, "PersistentVolumeClaim", claim(&plan, "web", target)).unwrap()["spec"]
    };
    assert_eq!(spec("/data")["resources"]["requests"]["storage"], "2Gi");
    assert_eq!(
        ["/data", "/cache"].map(|target| &spec(target)["storageClassName"]),
        ["standby", "local-directory"]
    );
    for (keys, expected) in [
        ("external: true, x-rkube: {class: standby}", "gets no new claim"),
        ("x-rkube: {class: standby, size: large}", "expected a size"),
        ("x-rkube: {size: 2Gi}", "no size limit"),
    ] {
        assert!(rejections(&text(keys)).concat().contains(expected), "{keys}");
    }
}

#[test]
fn volumes_are_claims_that_the_image_fills() {
    let text = web(
        "volumes: ['db_data:/data/', 'db_data:/raw:nocopy', /cache, 'old:/old'], tmpfs: ['/run:size=16M']",
    ) + "volumes: {db_data: null, old: {external: true, name: Old_Data}}";
    let plan = planned_with(
        &text,
        &with_image(json!({"Volumes": {"/data": {}, "/logs": {}, "/run": {}}})),
    );
    let role = |target| {
        let object = find(&plan, "PersistentVolumeClaim", claim(&plan, "web", target))?;
        object["metadata"]["labels"][labels::VOLUME].as_str()
    };
    let roles = ["/data", "/cache", "/logs", "/old"].map(role);
    assert_eq!(roles, [Some("named"), Some("anonymous"), Some("anonymous"), None]);
    assert_eq!(claim(&plan, "web", "/raw"), "db-data");
    assert_eq!(
        mount(&plan, "web", "/run").1["emptyDir"],
        json!({"medium": "Memory", "sizeLimit": "16Mi"})
    );
    let options = annotation(template(&plan, "web"), CONTAINER_OPTIONS);
    assert_eq!(options["web"]["populate"], json!(["/cache", "/data", "/logs", "/old"]));
    assert_eq!(
        plan.external,
        [External { kind: "PersistentVolumeClaim", name: "old-data".into(), key: None }]
    );
}

#[test]
fn volume_is_mounted_from_the_claim_that_has_its_name() {
    let text = web("volumes: ['one:/a', 'two:/b']")
        + "volumes: {one: {name: app}, two: {name: old_b, external: true}}";
    let claims_by_volume =
        [("app".into(), "first".into()), ("old_b".into(), "second".into())].into();
    let plan = planned_with(&text, &Inputs { claims_by_volume, ..Inputs::default() });
    assert_eq!(claims(&plan, "web"), ["first", "second"]);
    assert!(plan.all_objects().iter().all(|object| object["kind"] != "PersistentVolumeClaim"));
}

#[test]
fn replicas_do_not_share_anonymous_volumes() {
    let plan = planned(&web("volumes: [/a, /b], scale: 2"));
    let volumes = |object: &Value| object["spec"]["template"]["spec"]["volumes"].clone();
    let jobs = plan.all_objects().into_iter().filter(|object| object["kind"] == "Job");
    let [second, first] = &Vec::from_iter(jobs)[..] else { panic!("{plan:?}") };
    let claims = [volumes(first), volumes(second)];
    let claims = claims.iter().flat_map(|all| [&all[0], &all[1]]);
    let names = claims.map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str().unwrap());
    assert_eq!(std::collections::BTreeSet::from_iter(names).len(), 4);
    // Scaling replaces neither the first replica nor its claims.
    assert_eq!(first["spec"], workload(&planned(&web("volumes: [/a, /b]")), "web")["spec"]);
}

#[test]
fn volumes_from_shares_the_same_claims() {
    let plan = planned(
        &(web("volumes: [/a], tmpfs: [/run]") + "  backup: {image: a, volumes_from: ['web:ro']}"),
    );
    assert_eq!(claim(&plan, "backup", "/a"), claim(&plan, "web", "/a"));
    assert_eq!(mount(&plan, "backup", "/a").0["readOnly"], true);
    assert_eq!(container(&plan, "backup")["volumeMounts"].as_array().unwrap().len(), 1);
}

const CONNECTED: &str = "services:
  a: {image: a, volumes: ['one:/1']}
  b: {image: a, volumes: ['two:/2']}
  backup: {image: a, profiles: [tools], volumes: ['one:/1', 'two:/2', 'the_copy:/3']}
  apart: {image: a, volumes: ['three:/3']}
volumes: {one: null, two: null, three: null, the_copy: null}
";

#[test]
fn connected_services_list_the_same_claims_whichever_profiles_are_active() {
    let plan = planned(CONNECTED);
    assert_eq!([claims(&plan, "a"), claims(&plan, "b")], [["one", "two"]; 2]);
    assert_eq!(claims(&plan, "apart"), ["three"]);

    let options = Options {
        working_dir: "/shop".into(),
        profiles: vec!["tools".into()],
        ..Options::default()
    };
    let files = Memory::new([(std::path::PathBuf::from("/shop/compose.yaml"), CONNECTED)]);
    let project = rkube_compose_loader::load(&options, &files).unwrap();
    let with_tools = crate::plan(&project, &Inputs::default()).unwrap();
    assert_eq!(claims(&with_tools, "backup"), ["one", "the-copy", "two"]);
    assert_eq!(hash(&with_tools, "a"), hash(&plan, "a"));
}

#[test]
fn another_storage_class_needs_pod_affinity() {
    let plan =
        planned_with(CONNECTED, &Inputs { storage_class: Some("ssd".into()), ..Inputs::default() });
    let affinity = |service| &template(&plan, service)["spec"]["affinity"]["podAffinity"];
    assert!(
        affinity("a").is_object()
            && affinity("a") == affinity("b")
            && affinity("a") != affinity("apart")
    );
    assert_eq!(
        find(&plan, "PersistentVolumeClaim", "one").unwrap()["spec"]["storageClassName"],
        "ssd"
    );
}

#[test]
fn bind_mount_holds_its_pod_on_the_clients_node() {
    let text = web("volumes: ['./html:/html:ro']") + "  db: {image: a}";
    let plan = planned_with(
        &text,
        &Inputs { binds: Binds::Nodes(vec!["n1".into()]), ..Inputs::default() },
    );
    assert_eq!(mount(&plan, "web", "/html").1["hostPath"]["path"], "/home/me/shop/html");
    assert!(template(&plan, "web")["spec"]["affinity"]["nodeAffinity"].to_string().contains("n1"));
    assert_eq!(template(&plan, "db")["spec"]["affinity"], Value::Null);
    assert_eq!(template(&planned(&text), "web")["spec"]["affinity"], Value::Null);
}

#[test]
fn pod_that_shares_a_volume_follows_one_that_uses_the_clients_machine() {
    let inputs = Inputs { binds: Binds::Nodes(vec!["n1".into()]), ..Inputs::default() };
    for (keys, is_held) in [
        ("ports: ['127.0.0.1:1:1']", true),
        ("network_mode: host", true),
        ("ports: ['1:1']", false),
    ] {
        let text = web(&format!("volumes: ['data:/a'], {keys}"))
            + "  db: {image: a, volumes: ['data:/a']}\nvolumes: {data: null}";
        let plan = planned_with(&text, &inputs);
        assert_eq!(template(&plan, "db")["spec"]["affinity"].is_object(), is_held, "{keys}");
    }
}

#[test]
fn nested_uploads_share_a_claim_and_read_only_ones_do_not() {
    let text = web("volumes: ['./app:/app', '../lib:/lib:ro', '/etc/localtime:/etc/localtime']")
        + "  job: {image: a, volumes: ['./app/conf/a.ini:/a.ini:ro', '../lib:/lib:ro']}";
    let plan = planned_with(&text, &uploading());
    assert_eq!(claim(&plan, "job", "/a.ini"), claim(&plan, "web", "/app"));
    assert_eq!(mount(&plan, "job", "/a.ini").0["subPath"], "content/conf/a.ini");
    assert_ne!(claim(&plan, "job", "/lib"), claim(&plan, "web", "/lib"));
    assert_eq!(mount(&plan, "web", "/etc/localtime").1["hostPath"]["path"], "/etc/localtime");
    let sources = Vec::from_iter(
        plan.uploads.iter().map(|u| (u.source.to_str().unwrap(), u.services.join(" "))),
    );
    let expected =
        [("/home/me/shop/app", "job web"), ("/home/me/lib", "job"), ("/home/me/lib", "web")];
    assert_eq!(sources, expected.map(|(source, services)| (source, services.to_owned())));
    assert_eq!(annotation(template(&plan, "web"), CONTAINER_OPTIONS), Value::Null);

    let moved = Project::from_texts("/srv/shop", &[("compose.yaml", &text)]).unwrap();
    assert_eq!(hash(&crate::plan(&moved, &uploading()).unwrap(), "web"), hash(&plan, "web"));
    let content_hashes = [("/home/me/shop/app/conf/a.ini".into(), "1".into())].into();
    let changed = planned_with(
        &text,
        &Inputs { binds: Binds::Upload { content_hashes }, ..Inputs::default() },
    );
    assert_ne!(hash(&changed, "job"), hash(&plan, "job"));
    assert_eq!(hash(&changed, "web"), hash(&plan, "web"));
}

#[test]
fn driver_options_describe_bind_mounts_and_nfs_exports() {
    let text = |options: &str| {
        web("volumes: ['data:/data']") + &format!("volumes: {{data: {{driver_opts: {options}}}}}")
    };
    let plan = planned(&text("{type: none, o: bind, device: /srv}"));
    assert_eq!(mount(&plan, "web", "/data").1["hostPath"]["path"], "/srv");
    let plan = planned(&text("{type: nfs, o: 'addr=nas,rw', device: ':/export'}"));
    assert_eq!(mount(&plan, "web", "/data").1["nfs"], json!({"server": "nas", "path": "/export"}));
    let plan = planned(&text("{type: '', o: '', device: ''}"));
    assert_eq!(mount(&plan, "web", "/data").1["persistentVolumeClaim"]["claimName"], "data");
    assert!(
        rejections(&text("{type: cifs, device: //nas/x}"))[0]
            .contains("volumes.data.driver_opts: ")
    );
}

#[test]
fn remedy_for_the_docker_socket_fits_the_service() {
    for (image, remedy) in [
        ("containrrr/watchtower", "compose up --pull always"),
        ("portainer/portainer-ce:lts", "rkubectl console"),
        ("registry.example:5000/nginxproxy/nginx-proxy:1.6", "x-rkube: {domains, port}"),
        ("louislam/uptime-kuma:1", "remove the mount if the program works without it"),
    ] {
        let mount = "/var/run/docker.sock:/var/run/docker.sock";
        let found =
            rejections(&format!("services: {{a: {{image: '{image}', volumes: ['{mount}']}}}}"));
        assert!(found[0].contains(remedy), "{found:?}");
    }
}

#[test]
fn secrets_and_configs_are_single_files_named_after_their_content() {
    let text = web(
        "secrets: [db_key, {source: db_key, target: own, uid: '70', mode: 0400}], configs: [{source: motd, mode: 0500}]",
    ) + "secrets: {db_key: {file: key}}\nconfigs: {motd: {content: hello}}";
    let with_key =
        |key: Vec<u8>| Inputs { secrets: [("db_key".into(), key)].into(), ..Inputs::default() };
    let plan = planned_with(&text, &with_key(vec![0xff]));
    let (file, volume) = mount(&plan, "web", "/run/secrets/db_key");
    let secret = find(&plan, "Secret", volume["secret"]["secretName"].as_str().unwrap()).unwrap();
    assert_eq!(secret["data"][file["subPath"].as_str().unwrap()], "/w==");
    assert_eq!(mount(&plan, "web", "/run/secrets/own").1["secret"]["defaultMode"], 0o400);
    assert_eq!(mount(&plan, "web", "/motd").1["configMap"]["defaultMode"], 0o500);
    let options = annotation(template(&plan, "web"), "rkube.dev/container-options");
    assert_eq!(options["web"]["fileOwners"], json!({"/run/secrets/own": {"uid": 70, "gid": 0}}));
    assert_ne!(hash(&planned_with(&text, &with_key(b"new".into())), "web"), hash(&plan, "web"));

    let error = |inputs: &Inputs| crate::plan(&load(&text), inputs).unwrap_err().to_string();
    assert!(error(&with_key(vec![0; (1 << 20) + 1])).contains("at most 1 MiB"));
    assert!(error(&Inputs::default()).contains("secrets.db_key: the content was not read"));
}

#[test]
fn secret_keeps_the_mode_and_the_owner_of_a_file_that_is_not_public() {
    let text = web("user: '9', secrets: [key]") + "secrets: {key: {file: key}}";
    let owner = rkube_api::extensions::docker::FileOwner { uid: 7, gid: 8 };
    for (mode, expected) in [
        (0o600, json!([0o600, owner])),
        (0o640, json!([0o640, owner])),
        (0o664, json!([0o444, null])),
        (0o755, json!([0o555, null])),
    ] {
        let inputs = Inputs {
            secrets: [("key".into(), Vec::new())].into(),
            file_access: [("/home/me/shop/key".into(), crate::FileAccess { mode, owner })].into(),
            ..Inputs::default()
        };
        let plan = planned_with(&text, &inputs);
        let options = annotation(template(&plan, "web"), "rkube.dev/container-options");
        let (_, volume) = mount(&plan, "web", "/run/secrets/key");
        let owner = &options["web"]["fileOwners"]["/run/secrets/key"];
        assert_eq!(json!([volume["secret"]["defaultMode"], owner]), expected, "{mode:o}");
    }
}
