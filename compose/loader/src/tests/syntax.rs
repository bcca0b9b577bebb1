//! Tests of scalars, short syntax and defaults.

use super::*;
use serde_json::json;

#[test]
fn model_has_defaults_and_only_used_resources() {
    let text = "
x-note: {price: $$5}
services:
  web:
    build: ./src
    links: ['db:database']
    secrets: [token]
    tty: false
    init: false
    x-ignored: 1
  db:
    image: db
    networks: [back]
    volumes: ['data:/data']
    deploy: {replicas: 0}
networks: {back: {external: true}, unused: }
volumes: {data: , unused: }
secrets: {token: {environment: HOME}}
";
    let project = project(&[("compose.yaml", text)]);
    let expected = json!({
        "name": "app",
        "x-note": {"price": "$5"},
        "services": {
            "web": {
                "build": {"context": "/app/src", "dockerfile": "Dockerfile"},
                "command": null,
                "entrypoint": null,
                "depends_on": {"db": {"condition": "service_started", "restart": true, "required": true}},
                "init": false,
                "links": ["db:database"],
                "networks": {"default": null},
                "secrets": [{"source": "token", "target": "/run/secrets/token"}],
            },
            "db": {
                "command": null,
                "entrypoint": null,
                "deploy": {"replicas": 0, "resources": {}, "placement": {}},
                "image": "db",
                "networks": {"back": null},
                "volumes": [{"type": "volume", "source": "data", "target": "/data", "volume": {}}],
            },
        },
        "networks": {
            "back": {"name": "back", "external": true, "ipam": {}},
            "default": {"name": "app_default", "ipam": {}},
        },
        "volumes": {"data": {"name": "app_data"}},
        "secrets": {"token": {"name": "app_token", "environment": "HOME"}},
    });
    assert_eq!(project.model, expected);
    assert_eq!(project.printable()["x-note"]["price"], "$$5");
    assert_eq!(project.content_from_environment("secrets", "token"), Some("/home/u"));
    assert_eq!(project.warnings, [""; 0]);
}

#[test]
fn scalars_follow_the_rules_of_compose() {
    let web = service(
        "restart: no\ntty: 'on'\nenvironment: {A: yes, B: True, C: 010, D: 1.10, E: 1e7, F: !!str 010, G: 22:22}",
    );
    assert_eq!((&web["restart"], &web["tty"]), (&json!("no"), &json!(true)));
    assert_eq!(
        web["environment"],
        json!({"A": "yes", "B": "true", "C": "8", "D": "1.1", "E": "1e+07", "F": "010", "G": "22:22"})
    );
}

/// Compose turns the date into `2024-01-02 00:00:00 +0000 UTC`, and the `x-` variable into `#extensions`.
#[test]
fn dates_and_x_variables_stay_as_written() {
    let web = service("environment: {SINCE: 2024-01-02, x-mode: a}");
    assert_eq!(web["environment"], json!({"SINCE": "2024-01-02", "x-mode": "a"}));
}

#[test]
fn deprecated_x_initial_sync_is_the_default_of_initial_sync() {
    for (keys, expected) in [
        ("x-initialSync: true", json!(true)),
        ("x-initialSync: false", Value::Null),
        ("x-initialSync: false, initial_sync: true", json!(true)),
        ("x-initialSync: true, initial_sync: false", Value::Null),
    ] {
        let rule = format!("{{action: sync, path: src, target: /app, {keys}}}");
        let web = service(&format!("develop: {{watch: [{rule}]}}"));
        assert_eq!(web["develop"]["watch"][0]["initial_sync"], expected, "{keys}");
    }
}

#[test]
fn units_are_normalized() {
    for (key, text, expected) in [
        ("mem_limit", "1.5g", json!("1610612736")),
        ("shm_size", "64 MiB", json!("67108864")),
        ("shm_size", "0", Value::Null),
        ("memswap_limit", "-1", json!("-1")),
        ("stop_grace_period", "90s", json!("1m30s")),
        ("stop_grace_period", "1w1d2h", json!("194h0m0s")),
        ("stop_grace_period", "0s", json!("0s")),
        ("cpus", "'0.1'", json!(0.1)),
        ("cpus", "2.0", json!(2)),
        (
            "ulimits",
            "{a: '1', b: {soft: 2, hard: 3}}",
            json!({"a": 1, "b": {"soft": 2, "hard": 3}}),
        ),
        (
            "ulimits",
            "{a: 0, b: {soft: 0, hard: 0}, c: {soft: 0, hard: 9}}",
            json!({"a": 0, "b": {"soft": 0, "hard": 0}, "c": {"soft": 0, "hard": 9}}),
        ),
        ("extra_hosts", "['b:10.0.0.1', 'a=[::1]']", json!(["a=::1", "b=10.0.0.1"])),
        ("labels", "[a, b=c=d]", json!({"a": "", "b": "c=d"})),
        ("dns", "''", Value::Null),
        ("gpus", "all", json!([{"count": -1}])),
        ("healthcheck", "{test: a || b}", json!({"test": ["CMD-SHELL", "a || b"]})),
        (
            "devices",
            "[/dev/a]",
            json!([{"source": "/dev/a", "target": "/dev/a", "permissions": "rwm"}]),
        ),
    ] {
        assert_eq!(service(&format!("{key}: {text}"))[key], expected, "{key}: {text}");
    }
}

#[test]
fn ports_are_expanded() {
    let web = service("ports: [80, 80/tcp, '[::1]::53/UDP', '127.0.0.1:19-20:9-10', '81-83:90']");
    let expected = json!([
        {"mode": "ingress", "protocol": "tcp", "target": 80},
        {"mode": "ingress", "protocol": "udp", "target": 53, "host_ip": "::1"},
        {"mode": "ingress", "protocol": "tcp", "target": 10, "published": "20", "host_ip": "127.0.0.1"},
        {"mode": "ingress", "protocol": "tcp", "target": 9, "published": "19", "host_ip": "127.0.0.1"},
        {"mode": "ingress", "protocol": "tcp", "target": 90, "published": "81-83"},
    ]);
    assert_eq!(web["ports"], expected);
}

#[test]
fn mounts_are_expanded_and_resolved() {
    let text = web(r"volumes:
- /cache/
- ./a/../b:/b:ro,Z
- ~/c:/c
- /etc/d:/d
- C:\e:/e
- {type: bind, source: f, target: /f, bind: {create_host_path: false}}");
    let project = project(&[("compose.yaml", &text)]);
    let expected = json!([
        {"type": "volume", "target": "/cache", "volume": {}},
        {"type": "bind", "source": "/app/b", "target": "/b", "read_only": true, "bind": {"selinux": "Z"}},
        {"type": "bind", "source": "/home/u/c", "target": "/c", "bind": {}},
        {"type": "bind", "source": "/etc/d", "target": "/d", "bind": {}},
        {"type": "bind", "source": r"C:\e", "target": "/e", "bind": {}},
        {"type": "bind", "source": "/app/f", "target": "/f", "bind": {"create_host_path": false}},
    ]);
    assert_eq!(project.model["services"]["web"]["volumes"], expected);
    assert_eq!(project.relative_bind_sources(), ["/app/b", "/app/f", "/home/u/c"].into());
}

#[test]
fn commands_are_split_without_a_shell() {
    for (command, expected) in [
        ("''", json!([])),
        (r#"a '' b\ c 'd\e' "f\"g && h""#, json!(["a", "", "b c", r"d\e", "f\"g && h"])),
        (r"a `b\ c` $$(d 'e')", json!(["a", r"`b\ c`", "$(d 'e')"])),
        ("a && b", json!(["a"])),
        ("a 2>b", json!(["a"])),
    ] {
        assert_eq!(service(&format!("command: {command}"))["command"], expected, "{command}");
    }
}

#[test]
fn ignored_input_causes_warnings() {
    let text = web("command: a && b\nvolumes: ['./a:/a:rx']\nuser: !rest me") + "version: '3'\n";
    let warnings = project(&[("compose.yaml", &text)]).warnings;
    let expected = [
        r#"compose.yaml:6: the tag "!rest" is ignored"#,
        "compose.yaml:4: the command of line 4 ends at the unquoted '&', because no shell runs it; \
         write sh -c '...' to use one",
        r#"compose.yaml:5: the unknown volume option "rx" is ignored"#,
        "compose.yaml:7: the attribute `version` is obsolete and is ignored",
    ];
    assert_eq!(warnings, expected);
}
