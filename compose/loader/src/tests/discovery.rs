//! Tests of how files, the project's name and the active services are chosen.

use super::*;
use crate::{Disk, project_name};
use std::path::{Path, PathBuf};

#[test]
fn files_are_found_in_a_parent_with_their_override_and_variables() {
    let files = [
        ("compose.yml", &*web("user: $A")),
        ("docker-compose.yml", "invalid"),
        ("docker-compose.override.yml", &*web("hostname: $B")),
        (".env", "A=parent\nB=parent\n"),
        ("src/.env", "A=child\n"),
    ];
    let project =
        load_with(&Options { working_dir: "/app/src".into(), ..options(&[]) }, &files).unwrap();
    assert_eq!(
        project.files,
        ["/app/compose.yml", "/app/docker-compose.override.yml"].map(Path::new)
    );
    assert_eq!((project.name.as_str(), project.directory.as_path()), ("app", Path::new("/app")));
    let web = &project.model["services"]["web"];
    assert_eq!([&web["user"], &web["hostname"]], ["child", "parent"]);
    assert!(project.warnings[0].contains("ignoring docker-compose.yml"));
}

#[test]
fn options_and_variables_choose_the_files() {
    let files = [
        ("compose.yaml", &*web("user: default-${A:-}")),
        ("b/b.yaml", &*web("user: b-${A:-}")),
        (".env", "A=root"),
        ("b/.env", "A=b"),
        ("one", "A=1"),
        ("two", "A=${A}2"),
    ];
    let paths = |paths: &[&str]| paths.iter().map(PathBuf::from).collect::<Vec<_>>();
    for (options, expected) in [
        (Options { files: paths(&["b/b.yaml"]), ..options(&[]) }, "b-b"),
        (
            Options {
                files: paths(&["b/b.yaml"]),
                project_directory: Some(".".into()),
                ..options(&[])
            },
            "b-root",
        ),
        (Options { env_files: paths(&["one", "two"]), ..options(&[]) }, "default-12"),
        (options(&[("COMPOSE_ENV_FILES", "one,two")]), "default-12"),
        (options(&[("COMPOSE_FILE", "compose.yaml:b/b.yaml")]), "b-root"),
        (options(&[("COMPOSE_DISABLE_ENV_FILE", "true")]), "default-"),
    ] {
        let project = load_with(&options, &files).unwrap();
        assert_eq!(project.model["services"]["web"]["user"], expected, "{options:?}");
    }
}

#[test]
fn dash_reads_standard_input() {
    let options = Options { files: vec!["-".into()], ..options(&[]) };
    let project = load(&options, &Memory::new([("-", web("build: ."))])).unwrap();
    assert_eq!(project.model["services"]["web"]["build"]["context"], "/app");
}

#[test]
fn name_comes_from_flag_then_variable_then_key_then_directory() {
    let named = web("user: $COMPOSE_PROJECT_NAME") + "name: _My ${SUFFIX:-Shop.2}";
    let variable = || options(&[("COMPOSE_PROJECT_NAME", "variable")]);
    for (options, text, expected) in [
        (Options { project_name: Some("flag".into()), ..variable() }, &named, "flag"),
        (variable(), &named, "variable"),
        (options(&[]), &named, "myshop2"),
        (options(&[]), &web("user: $COMPOSE_PROJECT_NAME"), "app"),
    ] {
        let files = [("compose.yaml", text.as_str())];
        assert_eq!(load_with(&options, &files).unwrap().model["services"]["web"]["user"], expected);
        assert_eq!(project_name(&options, &memory(&files)).unwrap(), expected);
    }
}

#[test]
fn name_is_available_without_a_valid_project() {
    let name = |files| project_name(&options(&[]), &memory(files)).map_err(|error| error.message);
    assert_eq!(name(&[(".env", "COMPOSE_PROJECT_NAME=shop")]).unwrap(), "shop");
    assert_eq!(name(&[("compose.yaml", "name: shop\nservices: ${A:?}")]).unwrap(), "shop");
    assert!(
        name(&[(".env", "COMPOSE_PROJECT_NAME=Shop")])
            .unwrap_err()
            .starts_with("invalid project name")
    );
    assert!(name(&[]).unwrap_err().starts_with("no configuration file provided"));
}

#[test]
fn profiles_and_named_services_activate_services() {
    let text = "services:
  always: {image: a, depends_on: {debug: {condition: service_started, required: false}}}
  debug: {image: a, profiles: [debug, tools]}
  fallback: {image: a, profiles: ['']}
  seed: {image: a, profiles: [seed], depends_on: [debug]}
";
    let active = |profiles: &[&str], services: &[&str], variable| {
        let strings = |list: &[&str]| list.iter().map(|item| item.to_string()).collect();
        let environment = options(&[("COMPOSE_PROFILES", variable)]);
        let options =
            Options { profiles: strings(profiles), services: strings(services), ..environment };
        let project = load_with(&options, &[("compose.yaml", text)]).map_err(|e| e.to_string())?;
        let names: Vec<_> =
            project.model["services"].as_object().unwrap().keys().cloned().collect();
        assert_eq!(names.len() + project.disabled_services.len(), 4);
        Ok::<_, String>(names.join(" "))
    };
    assert_eq!(active(&[], &[], "").unwrap(), "always fallback");
    assert_eq!(active(&[], &[], "tools, seed").unwrap(), "always debug seed");
    assert_eq!(active(&["debug"], &[], "seed").unwrap(), "always debug");
    assert_eq!(active(&["*"], &[], "").unwrap(), "always debug fallback seed");
    assert_eq!(active(&[], &["debug"], "").unwrap(), "always debug fallback");
    assert_eq!(
        active(&[], &["debgu"], "").unwrap_err(),
        r#"no such service: debgu; did you mean "debug"?"#
    );
    assert_eq!(
        active(&["seed"], &[], "").unwrap_err(),
        r#"compose.yaml:5: services.seed: depends on service "debug", which requires the profile debug or tools"#
    );
}

#[test]
fn disk_skips_a_directory_named_env_and_rejects_a_huge_file() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("compose.yaml");
    std::fs::create_dir(directory.path().join(".env")).unwrap();
    std::fs::write(&file, web("") + "name: shop").unwrap();
    let options = Options { working_dir: directory.path().into(), ..Options::default() };
    assert_eq!(load(&options, &Disk).unwrap().name, "shop");
    std::fs::File::create(&file).unwrap().set_len(17 << 20).unwrap();
    let error = load(&options, &Disk).unwrap_err();
    assert_eq!(error.to_string(), "cannot read compose.yaml: the file is larger than 16 MiB");
}
