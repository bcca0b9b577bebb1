//! Tests of anchors, override files, `extends` and `include`, and of locations through them.

use super::*;
use serde_json::json;

fn overridden(base: &str, over: &str) -> Value {
    let files = [("compose.yaml", &*web(base)), ("compose.override.yaml", &*web(over))];
    project(&files).model["services"]["web"].take()
}

fn location(project: &Project, path: &str) -> String {
    project.location(&path.split('.').collect::<Vec<_>>()).unwrap().to_string()
}

#[test]
fn each_key_is_merged_by_its_rule() {
    let bind =
        |source, target| json!({"type": "bind", "source": source, "target": target, "bind": {}});
    for (key, base, over, expected) in [
        ("user", "a", "b", json!("b")),
        ("user", "a", "null", json!("a")),
        ("user", "a", "!reset null", Value::Null),
        ("command", "[a]", "b", json!(["b"])),
        ("command", "[a]", "null", Value::Null),
        ("environment", "[A=1, B=2]", "{B: , C: 3}", json!({"A": "1", "B": null, "C": "3"})),
        ("environment", "{A: 1, B: 2}", "{A: !reset null}", json!({"B": "2"})),
        ("cap_add", "[A, B]", "[C, A]", json!(["A", "B", "C"])),
        ("cap_add", "[A, B]", "!override [C]", json!(["C"])),
        (
            "post_start",
            "[command: a]",
            "[command: a, command: b]",
            json!([{"command": ["a"]}, {"command": ["b"]}]),
        ),
        ("volumes", "[/a:/x, /b:/y]", "[/c:/x]", json!([bind("/c", "/x"), bind("/b", "/y")])),
        (
            "build",
            "src",
            "{target: t}",
            json!({"context": "/app/src", "dockerfile": "Dockerfile", "target": "t"}),
        ),
        (
            "healthcheck",
            "{test: a, retries: 1}",
            "{test: [NONE]}",
            json!({"test": ["NONE"], "retries": 1}),
        ),
        ("logging", "{driver: a, options: {b: c}}", "{driver: d}", json!({"driver": "d"})),
        (
            "logging",
            "{driver: a}",
            "{options: {b: c}}",
            json!({"driver": "a", "options": {"b": "c"}}),
        ),
        (
            "networks",
            "{default: {aliases: [a]}}",
            "[default]",
            json!({"default": {"aliases": ["a"]}}),
        ),
    ] {
        let web = overridden(&format!("{key}: {base}"), &format!("{key}: {over}"));
        assert_eq!(web[key], expected, "{key}: {base} and {over}");
    }
}

#[test]
fn volume_named_logging_is_merged_like_any_other() {
    let base = web("volumes: ['logging:/a']") + "volumes: {logging: {name: logs, driver: a}}";
    let files =
        [("compose.yaml", &*base), ("compose.override.yaml", "volumes: {logging: {driver: b}}")];
    assert_eq!(project(&files).model["volumes"]["logging"], json!({"name": "logs", "driver": "b"}));
}

#[test]
fn merge_keys_prefer_own_keys_and_earlier_anchors() {
    let text = "x-a: &a
  image: a
  user: a
x-b: &b
  image: b
  hostname: b
services:
  web:
    <<: [*a, *b]
    user: own
    hostname: !reset null
";
    let project = project(&[("compose.yaml", text)]);
    let web = &project.model["services"]["web"];
    assert_eq!([&web["image"], &web["user"], &web["hostname"]], ["a", "own", "b"]);
    assert!(project.warnings[0].starts_with("compose.yaml:11: !reset does not remove"));
    assert_eq!(location(&project, "services.web.image"), "compose.yaml:2");
    assert_eq!(location(&project, "services.web.user"), "compose.yaml:10");
    assert_eq!(location(&project, "services.web.absent.key"), "compose.yaml:8");
}

#[test]
fn extends_resolves_paths_from_the_file_that_has_them() {
    let main = "services:
  web:
    extends: {file: lib/base.yaml, service: app}
    ports: ['80']
    user: !reset null
  worker:
    extends: web
    ports: !override []
";
    let base = "services:
  app: {extends: root, env_file: vars, user: app}
  root:
    build: .
    ports:
      - 1-2
  invalid: {unknown: 1}
";
    let project = project(&[("compose.yaml", main), ("lib/base.yaml", base), ("lib/vars", "A=1")]);
    let services = &project.model["services"];
    for service in [&services["web"], &services["worker"]] {
        assert_eq!(service["build"]["context"], "/app/lib");
        assert_eq!(service["environment"], json!({"A": "1"}));
        assert_eq!((service.get("user"), service.get("extends")), (None, None));
    }
    assert_eq!(services["worker"].get("ports"), None);
    assert_eq!(location(&project, "services.web"), "compose.yaml:2");
    assert_eq!(location(&project, "services.web.ports.1.target"), "lib/base.yaml:6");
    assert_eq!(location(&project, "services.web.ports.2"), "compose.yaml:4");
}

#[test]
fn included_project_has_its_own_directory_and_variables() {
    let main = "include: [db/compose.yaml]\nservices:\n  db:\n    user: ${USER_NAME:-main}\n";
    let included = "name: ignored
services:
  db: {build: {}, hostname: $HOST$USER_NAME, secrets: [key]}
secrets:
  key: {environment: KEY}
";
    let project = project(&[
        ("compose.yaml", main),
        (".env", "HOST=outer\n"),
        ("db/compose.yaml", included),
        ("db/.env", "HOST=inner\nUSER_NAME=-inner\nKEY=k\n"),
    ]);
    let db = &project.model["services"]["db"];
    assert_eq!(
        [&db["build"]["context"], &db["hostname"], &db["user"]],
        ["/app/db", "outer-inner", "main"]
    );
    assert_eq!(project.model["secrets"]["key"]["name"], "app_key");
    assert_eq!(project.content_from_environment("secrets", "key"), Some("k"));
    assert_eq!(location(&project, "services.db.hostname"), "db/compose.yaml:3");
}

#[test]
fn include_accepts_overrides_a_directory_and_variable_files() {
    let project = project(&[
        (
            "compose.yaml",
            "include: [{path: [a/a.yaml, b.yaml], project_directory: c, env_file: vars}]",
        ),
        ("a/a.yaml", "services: {db: {build: ., user: a}}"),
        ("b.yaml", "services: {db: {user: $B}}"),
        ("c/.env", "B=unused"),
        ("vars", "B=b"),
    ]);
    let db = &project.model["services"]["db"];
    assert_eq!([&db["build"]["context"], &db["user"]], ["/app/c", "b"]);
}

#[test]
fn cycles_between_files_are_rejected() {
    let files = [("compose.yaml", "include: [b.yaml]"), ("b.yaml", "\ninclude: [compose.yaml]")];
    assert_eq!(
        error(&files),
        "b.yaml:2: include cycle detected: compose.yaml -> b.yaml -> compose.yaml"
    );
    let files = [
        ("compose.yaml", &*web("extends: {file: b.yaml, service: a}")),
        ("b.yaml", "services:\n  a: {extends: b}\n  b: {extends: a}"),
    ];
    assert_eq!(
        error(&files),
        "b.yaml:3: services.web.extends: circular reference: web -> a -> b -> a"
    );
}
