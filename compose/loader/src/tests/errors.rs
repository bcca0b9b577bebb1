//! Tests of the messages for invalid projects.

use super::*;

#[test]
fn invalid_service_is_reported_with_line_and_key() {
    for (lines, expected) in [
        ("enviroment: []", r#": unknown key "enviroment"; did you mean "environment"?"#),
        ("user: 1000", ".user: expected a string in quotes, found a number"),
        ("ports: 80", ".ports: expected a list, found a number"),
        ("environment:", ".environment: a value is required; set one or remove the key"),
        (
            "environment: [A = 1]",
            r#".environment: variable "A " is declared with a trailing space"#,
        ),
        ("depends_on: {web: {}}", r#".depends_on.web: the key "condition" is required"#),
        ("ports: ['1-3:1-2']", r#".ports: invalid port "1-3:1-2": the ranges differ in length"#),
        (
            "ports: ['here:1:2']",
            r#".ports: invalid port "here:1:2": the host address must be an IP address"#,
        ),
        ("volumes: ['./a:']", r#".volumes: invalid volume "./a:": empty section between colons"#),
        ("mem_limit: 1Gi", r#".mem_limit: invalid size "1Gi"; examples are 512m and 2g"#),
        (
            "stop_grace_period: '5'",
            r#".stop_grace_period: invalid duration "5"; examples are 30s and 1m30s"#,
        ),
        ("scale: -1", ".scale: must be at least 0"),
        ("cgroup: own", r#".cgroup: expected one of ["host", "private"], found "own""#),
        ("command: a 'b", ".command: invalid command line string: a closing ' is missing"),
        ("user: ${A:?set it}", ".user: required variable A is missing a value: set it"),
        (
            "user: ${A:=b}",
            ".user: invalid interpolation format: expected ${NAME} or ${NAME:-default}; write $$ for a literal $",
        ),
        ("extends: wob", r#".extends: service "wob" not found in this file; did you mean "web"?"#),
        ("depends_on: [db]", r#": depends on undefined service "db""#),
        (
            "networks: [back]",
            r#": refers to undefined network "back"; declare it under the top-level key "networks""#,
        ),
        (
            "secrets: [key]",
            r#": refers to undefined secret "key"; declare it under the top-level key "secrets""#,
        ),
        (
            "volumes: ['data/db:/a']",
            r#": refers to undefined volume "data/db"; a relative path must start with ./"#,
        ),
        (
            "healthcheck: {test: [curl]}",
            r#": healthcheck.test must start with "CMD", "CMD-SHELL" or "NONE""#,
        ),
        ("scale: 2\ndeploy: {replicas: 3}", ": scale and deploy.replicas have different values"),
        (
            "scale: 2\ncontainer_name: one",
            ": a service with container_name cannot have more than one replica",
        ),
        ("volumes: [/tmp]\ntmpfs: /tmp", r#": target "/tmp" is already mounted at compose.yaml:5"#),
    ] {
        let message = error(&[("compose.yaml", &web(lines))]);
        assert_eq!(message, format!("compose.yaml:4: services.web{expected}"));
    }
}

#[test]
fn invalid_project_is_reported_with_line() {
    for (text, expected) in [
        ("# Nothing\n", "1: empty compose file"),
        ("- a", r#"1: expected a mapping with the key "services", found a list"#),
        ("services:\n  a: {}\n  a: {}", r#"3: key "a" is already defined at line 2"#),
        ("services:\n  a: *b", "2: unknown anchor 'b' referenced"),
        (
            "services:\n  a: [b",
            "2: while parsing a flow sequence, did not find expected ',' or ']'",
        ),
        (
            "services:\n  a: {tty: true}",
            "2: services.a: has neither an image nor a build context specified",
        ),
        ("services:\n  a: {image: a, env_file: vars}", "2: cannot read vars: entity not found"),
        (
            "secrets:\n  a: {file: a, environment: A}",
            "2: secrets.a: exactly one of file, environment must be set",
        ),
        (
            "services:\n  a: {image: a, links: [b]}\n  b: {image: a, pid: 'service:a'}",
            "3: dependency cycle detected: a -> b -> a",
        ),
    ] {
        assert_eq!(error(&[("compose.yaml", text)]), format!("compose.yaml:{expected}"));
    }
}

#[test]
fn error_names_the_variables_that_are_not_set() {
    assert_eq!(
        error(&[("compose.yaml", &web("volumes: ['$DATA:/data']"))]),
        "compose.yaml:4: services.web.volumes: invalid volume \":/data\": empty section between colons \
         (variables that are not set: DATA)"
    );
}

/// Compose downloads such files.
#[test]
fn remote_files_are_rejected() {
    let options = Options { files: vec!["oci://example/app".into()], ..options(&[]) };
    let message = "remote Compose files are not supported; use a local copy";
    assert_eq!(load(&options, &memory(&[])).unwrap_err().to_string(), message);
    let included = Project::from_texts("/app", &[("compose.yaml", "include: [oci://example/app]")]);
    assert_eq!(
        included.unwrap_err().to_string(),
        format!("compose.yaml:1: include.path: {message}")
    );
}

#[test]
fn messages_contain_no_control_characters() {
    let message = error(&[("compose.yaml", &web(r#"labels: {"\e[2J": "${A:?\e[2J}"}"#))]);
    assert_eq!(message.matches(r"\u{1b}[2J").count(), 2, "{message}");
}

#[test]
fn own_extension_is_rejected_where_it_has_no_effect() {
    let to_service = "x-rkube has no effect here; move it directly below the name of a service";
    let mount = "volumes: [{type: volume, source: data, target: /d, x-rkube: {class: standby}}]";
    for (text, expected) in [
        (web("user: a") + "x-rkube: {port: 80}", format!("compose.yaml:5: {to_service}")),
        (
            web("deploy: {x-rkube: {port: 80}}"),
            format!("compose.yaml:4: services.web.deploy: {to_service}"),
        ),
        (
            web(mount) + "volumes: {data: }",
            "compose.yaml:4: services.web.volumes: x-rkube has no effect here; move it to volumes.data at the top level".into(),
        ),
    ] {
        assert_eq!(error(&[("compose.yaml", &text)]), expected);
    }
}

#[test]
fn own_extension_may_define_an_anchor_at_the_top_level() {
    for template in ["x-rkube: &site {port: 80}\n", "x-rkube: {web: &site {port: 80}}\n"] {
        let text = template.to_owned() + &web("x-rkube: *site");
        let project = project(&[("compose.yaml", &text)]);
        assert_eq!(project.model["services"]["web"]["x-rkube"]["port"], 80);
    }
}

#[test]
fn misspelled_extension_is_a_warning() {
    let warnings = |key: &str| project(&[("compose.yaml", &web(&format!("{key}: 1")))]).warnings;
    for key in ["x-kube", "x-RKube", "x-rkube.port"] {
        let expected =
            format!(r#"compose.yaml:4: the key "{key}" is ignored; did you mean "x-rkube"?"#);
        assert_eq!(warnings(key), [expected]);
    }
    for key in ["x-note", "x-kubernetes", "x-rkube-defaults"] {
        assert!(warnings(key).is_empty(), "{key}");
    }
}
