//! Traefik's files, providers, exact paths, and TCP and UDP routers.

use super::routes::{TRAEFIK, USER, project, routes, settings};
use super::*;
use crate::has_exact_path;
use rkube_compose_loader::Options;
use std::path::Path;

const BARE: &str = "image: 'traefik:v3', ports: ['80:80', '443:443']";
const SITE: &str = "R.a.rule=Host(`a.example`)";
const STATIC: &str = "
entryPoints:
  web: {address: ':80', http: {redirections: {entryPoint: {to: secure}}}}
  secure: {address: ':443', http: {tls: {certResolver: le}, middlewares: [office@file]}}
providers: {docker: {}, file: {directory: /etc/traefik/rules}}";
const OFFICE: &str =
    "http: {middlewares: {office: {ipAllowList: {sourceRange: [192.0.2.0/24, '::1']}}}}";

/// Plans a project whose proxy has further mounts, and that has further files.
fn with_files(text: &str, mounts: &str, files: &[(&str, &str)]) -> Result<Plan, Rejections> {
    let text = text.replace("volumes: [", &format!("volumes: [{mounts}, "));
    let files = files.iter().copied().chain([("compose.yaml", text.as_str())]);
    let files = Memory::new(files.map(|(path, text)| (Path::new("/shop").join(path), text)));
    let options = Options { working_dir: "/shop".into(), ..Options::default() };
    let mut project = rkube_compose_loader::load(&options, &files).unwrap();
    crate::check(&mut project, &files)?;
    plan(&project, &Inputs::default())
}

fn warned(plan: &Plan) -> String {
    Vec::from_iter(plan.warnings.iter().map(ToString::to_string)).join("\n")
}

#[test]
fn guard_in_a_file_applies_however_that_is_mounted() {
    let files =
        [("conf/traefik.yml", STATIC), ("conf/rules/a/b.yml", OFFICE), ("conf/rules/x.log", "{{")];
    let labeled = project(BARE, SITE);
    let inline =
        format!("configs: {{s: {{file: conf/traefik.yml}}, d: {{content: \"{OFFICE}\"}}}}\n");
    for (text, mounts) in [
        (labeled.clone(), "'./conf:/etc/traefik/'"),
        (
            labeled.clone(),
            "'./conf/traefik.yml:/traefik.yml', './conf/rules/a/b.yml:/etc/traefik/rules/c.yaml'",
        ),
        (
            labeled,
            "'./conf/traefik.yml:/root/.config/traefik.yaml', './conf/rules/a:/etc/traefik/rules/a'",
        ),
        (
            project(&format!("{BARE}, working_dir: /etc/c, command: [--configFile=s.yml]"), SITE),
            "'./conf/traefik.yml:/etc/c/s.yml', './conf:/etc/traefik'",
        ),
        (
            inline
                + &project(
                    &format!(
                        "{BARE}, configs: [{{source: s, target: traefik.yml}}, {{source: d, target: /etc/traefik/rules/d.yml}}]"
                    ),
                    SITE,
                ),
            "/data",
        ),
    ] {
        let plan =
            with_files(&text, mounts, &files).unwrap_or_else(|error| panic!("{mounts}: {error}"));
        assert_eq!(routes(&plan), ["https://a.example 3000 acme redirect allowlist"], "{mounts}");
        assert!(settings(&plan, "https://a.example").contains("192.0.2.0/24,::1"));
    }
}

#[test]
fn file_that_cannot_be_read_or_translated_rejects_the_project() {
    let rejection = |text: &str, mounts: &str, files: &[(&str, &str)]| {
        with_files(text, mounts, files).map(|plan| routes(&plan)).unwrap_err().to_string()
    };
    let text = format!("volumes: {{data: {{}}}}\n{}", project(TRAEFIK, SITE));
    for (mounts, expected) in [
        ("'./none:/etc/traefik'", "\"none\": it does not exist"),
        ("'./none.yml:/traefik.yml'", "\"none.yml\": it does not exist"),
        ("'./conf:/traefik.toml'", "found a directory"),
        ("'/opt/traefik.yml:/traefik.yml'", "give a relative path"),
        ("'data:/etc/traefik'", "mount the files"),
        ("'./conf:/etc/traefik', 'data:/etc/traefik/rules/more'", "mount the files"),
    ] {
        let files =
            [("conf/traefik.yml", STATIC), ("conf/rules/a.yml", OFFICE), ("/opt/traefik.yml", "")];
        let found = rejection(&text, mounts, &files);
        assert!(found.contains(expected) && found.lines().count() == 1, "{mounts}: {found}");
    }
    let file_router = |service: &str| {
        format!(
            "http: {{routers: {{b: {{rule: 'Host(`b.example`)', service: b}}}}, services: {{b: {service}}}}}"
        )
    };
    for (dynamic, expected) in [
        ("a: [", "conf/rules/b.yml:"),
        ("# {{ range .Hosts }}", "is a template"),
        ("a: '{{ env \"A\" | default \"b\" }}'", "is a template"),
        (OFFICE, "\"office\" is defined twice"),
        (
            "tls:\n  options:\n    default: {clientAuth: {caFiles: [ca]}}",
            "conf/rules/b.yml:3: tls.options.default.clientAuth",
        ),
        ("http: {serversTransports: {a: {rootCAs: [ca]}}}", "no equivalent"),
        ("http: {routers: {b: {rule: 'Host(`b.example`)'}}}", "lacks `service`"),
        (&file_router("{loadBalancer: {passHostHeader: true}}"), "lacks `loadBalancer.servers`"),
        (
            &file_router("{loadBalancer: {servers: [{url: 'http://192.0.2.1'}]}}"),
            "a service of this project",
        ),
        (
            &file_router(
                "{loadBalancer: {servers: [{url: 'http://web'}, {url: 'http://web:81'}]}}",
            ),
            "no equivalent",
        ),
    ] {
        let files = [
            ("conf/traefik.yml", STATIC),
            ("conf/rules/a.yml", OFFICE),
            ("conf/rules/b.yml", dynamic),
        ];
        let found = rejection(&text, "'./conf:/etc/traefik'", &files);
        assert!(found.contains(expected), "{dynamic}: {found}");
    }
    let without_guard = rejection(&text, "'./conf:/etc/traefik'", &[("conf/traefik.yml", STATIC)]);
    assert!(without_guard.contains("defines \"office@file\""), "{without_guard}");
    let named = project(&format!("{BARE}, command: [--configfile=/t.yml]"), SITE);
    assert!(rejection(&named, "/data", &[]).contains("no mount of the proxy has \"/t.yml\""));
    let unread = project(TRAEFIK, SITE).replace("volumes: [", "volumes: ['./t:/etc/traefik', ");
    let unchecked = plan(&load(&unread), &Inputs::default()).unwrap_err();
    assert!(unchecked.to_string().contains("reads no files"));
}

#[test]
fn static_file_replaces_the_flags_and_selects_the_providers() {
    let dynamic = "
        [http.routers.b]
        rule = 'Host(`{{ env \"HOST\" }}`)'
        service = 'b'
        middlewares = ['login']
        [http.middlewares.login.basicAuth]
        usersFile = '/users'
        [[http.services.b.loadBalancer.servers]]
        url = 'https://web:8443/'";
    let files = [
        ("t.toml", "entryPoints.web.address = ':80'\nproviders.file.filename = 'd.toml'"),
        ("dynamic", dynamic),
        ("users", &format!("\u{feff}# staff\r\n{USER}\r\n")),
    ];
    let text = project(&format!("{TRAEFIK}, environment: {{HOST: b.example}}"), SITE);
    let mounts = "'./t.toml:/etc/traefik/traefik.toml', './dynamic:/d.toml', './users:/users'";
    let plan = with_files(&text, mounts, &files).unwrap();
    assert_eq!(routes(&plan), ["http://b.example 8443 auth protocol"]);
    for expected in ["\"t.toml\" replaces all flags", "no provider of the proxy reads these labels"]
    {
        assert!(warned(&plan).contains(expected), "{}", warned(&plan));
    }
    // A directory without a static file leaves the flags in effect.
    let plan = with_files(&text, "'./acme:/etc/traefik'", &[("acme/acme.json", "{}")]).unwrap();
    assert_eq!(routes(&plan), ["http://a.example 3000"]);
}

#[test]
fn dynamic_sections_of_the_static_file_need_the_file_provider() {
    let plan = |provider: &str| {
        let file = format!(
            "entryPoints: {{web: {{address: ':80'}}}}\nproviders: {{docker: {{}}, {provider}}}\n{OFFICE}"
        );
        let labels = if provider.is_empty() { "" } else { "R.a.middlewares=office@file" };
        let text = project(BARE, format!("{SITE}\n{labels}").trim());
        with_files(&text, "'./t.yml:/traefik.yml'", &[("t.yml", &file)]).unwrap()
    };
    assert!(warned(&plan("")).contains("t.yml:3: http.middlewares.office"));
    let shared = plan("file: {filename: traefik.yml}");
    assert_eq!(routes(&shared), ["http://a.example 3000 allowlist"]);
    assert_eq!(shared.warnings.len(), 1, "{}", warned(&shared));

    let both = STATIC.replace("/rules", "");
    let files =
        [("conf/traefik.yml", both.as_str()), ("conf/a.yml", OFFICE), ("conf/b.yml", "log: {}")];
    let beside = with_files(&project(BARE, SITE), "'./conf:/etc/traefik'", &files).unwrap();
    assert_eq!(beside.warnings.len(), 3, "{}", warned(&beside));
    assert!(warned(&beside).contains("conf/b.yml:1: log: ignored"));
    assert!(warned(&beside).contains("apply only to this project's routes"));
}

#[test]
fn provider_for_swarm_reads_the_labels_of_deploy() {
    let with_provider = |flag: &str| {
        let deploy = "deploy: {labels: ['traefik.http.routers.b.rule=Host(`b.example`)']}, expose:";
        let text = project(&TRAEFIK.replace("--providers.docker", flag), SITE);
        routes(&planned(&text.replace("expose:", deploy)))
    };
    assert_eq!(with_provider("--providers.docker"), ["http://a.example 3000"]);
    assert_eq!(with_provider("--providers.swarm"), ["http://b.example 3000"]);
    assert_eq!(with_provider("--providers.docker.swarmMode"), ["http://b.example 3000"]);
    assert_eq!(with_provider("--providers.docker, --providers.swarm").len(), 2);
    assert_eq!(with_provider("--providers.swarm.exposedByDefault=false"), [""; 0]);
}

#[test]
fn exact_path_has_a_route_beside_that_of_its_prefix() {
    let labels = "R.open.rule=Host(`a.example`) && Path(`/a.b`, `/`, `/guarded/more`)
        R.guard.rule=Host(`a.example`) && PathPrefix(`/a.b`)
        R.guard.middlewares=login
        R.first.rule=Host(`a.example`) && PathPrefix(`/guarded`)
        R.first.middlewares=login
        R.first.priority=999
        R.never.rule=Host(`b.example`) && Path(`/a`) && PathPrefix(`/ab`)
        M.login.basicauth.users=USER";
    let plan = planned(&project(TRAEFIK, labels));
    let none = Inputs { services: Some(Default::default()), ..Inputs::default() };
    assert_eq!(planned_with(&project(TRAEFIK, labels), &none).exact_paths.len(), 3);
    let ingresses = plan.all_objects().into_iter().filter(|object| object["kind"] == "Ingress");
    let paths = ingresses.map(|ingress| {
        let path = &ingress["spec"]["rules"][0]["http"]["paths"][0]["path"];
        (
            path.as_str().unwrap(),
            has_exact_path(ingress),
            ingress.to_string().contains("auth-secret"),
        )
    });
    assert_eq!(
        Vec::from_iter(paths),
        [
            ("/(?-i)($.*)", true, false),
            (r"/(?-i)(a\.b.*)", false, true),
            (r"/(?-i)(a\.b$.*)", true, false),
            ("/(?-i)(guarded.*)", false, true),
            ("/(?-i)(guarded/more$.*)", true, true),
        ]
    );
}

#[test]
fn router_for_a_whole_port_becomes_a_published_port() {
    let proxy = "image: traefik, ports: ['80:80', '127.0.0.1:22:2222', '53:5353/udp'], command: [
        '--entrypoints.web.address=:80', '--entrypoints.ssh.address=:2222', '--entrypoints.dns.address=:5353/udp']";
    let labels = "traefik.tcp.routers.a.rule=HostSNI(`*`)
        traefik.tcp.routers.a.entrypoints=ssh
        traefik.tcp.services.a.loadbalancer.server.port=2200
        traefik.udp.routers.a.entrypoints=dns
        traefik.udp.services.a.loadbalancer.server.port=5300";
    let text = project(proxy, labels);
    let direct = "ports: ['127.0.0.1:22:2200', '53:5300/udp'], expose:";
    let expected = planned(&project(proxy, "").replace("expose:", direct));
    assert_eq!(planned(&text).all_objects(), expected.all_objects());

    for (from, to, part) in [
        ("HostSNI(`*`)", "HostSNI(`a.example`)", "routes only HTTP"),
        ("HostSNI(`*`)", "ClientIP(`::1`)", "routes only HTTP"),
        ("entrypoints=ssh", "entrypoints=web", "routes only HTTP"),
        ("entrypoints=ssh", "entrypoints=dns", "routes only HTTP"),
        ("entrypoints=ssh", "priority=1", "routes only HTTP"),
        ("address=:2222", "address=127.0.0.1:2222", "routes only HTTP"),
        ("udp.routers.a.entrypoints=dns", "tcp.routers.a.tls=true", "routes only HTTP"),
        ("udp.routers.a.entrypoints=dns", "tcp.routers.a.middlewares=office", "routes only HTTP"),
        (
            "udp.routers.a.entrypoints=dns",
            "tcp.services.a.loadbalancer.proxyprotocol.version=2",
            "no equivalent",
        ),
        ("port=2200", "port=0", "expected a port"),
        ("expose:", "network_mode: none, expose:", "not internal"),
        ("services:\n", "networks: {default: {internal: true}}\nservices:\n", "not internal"),
    ] {
        let found = rejections(&text.replace(from, to)).concat();
        assert!(found.contains(part), "{to}: {found}");
    }
}

#[test]
fn setting_that_restricts_nothing_is_ignored_with_a_warning() {
    let with_flag = |flag: &str| project(&TRAEFIK.replace("--providers.docker", flag), SITE);
    let with_labels = |labels: &str| project(TRAEFIK, &format!("{SITE}\n{labels}"));
    let dashboard = "labels: ['traefik.http.routers.d.rule=Host(`d.example`)', \
        traefik.http.services.d.loadbalancer.server.port=8080]";
    let with_dashboard = project(&format!("{TRAEFIK}, {dashboard}"), SITE);
    for (text, part) in [
        (with_flag("--entrypoints.web.forwardedHeaders.insecure"), "--ingress-trusted-proxies"),
        (with_flag("--providers.docker.defaultRule=x"), "without a rule"),
        (with_labels("traefik.port=80"), "only Traefik 1"),
        (with_labels("R.b.entrypoints=web"), "without a rule"),
        (with_labels("R.b.rule=Host(`192.0.2.1`)"), "not 192.0.2.1"),
        (with_labels("R.a.middlewares=m\nM.m.retry.attempts=3"), "only to healthy containers"),
        (with_labels("R.a.middlewares=m\nM.m.headers.accessControlMaxAge=1"), "decides about CORS"),
        (with_dashboard.clone(), "Traefik's own pages"),
    ] {
        let plan = planned(&text);
        assert_eq!(routes(&plan), ["http://a.example 3000"], "{text}");
        assert!(warned(&plan).contains(part), "{text}\n{}", warned(&plan));
    }
    let blocked = with_dashboard.replace("Host(`d.example`)", "PathPrefix(`/admin`)");
    assert!(rejections(&blocked).concat().contains("the proxy itself"));
}

#[test]
fn fixed_address_is_accepted_only_for_the_proxy() {
    let fixed = "networks: {default: {ipv4_address: 192.0.2.2}}";
    let proxy = format!("{BARE}, {fixed}, environment: {{TRAEFIK_DASHBOARD_USERS: a}}");
    let text = project(&proxy, SITE);
    assert_eq!(warnings(&text).len(), 1);
    let other = rejections(&format!("{text}\n  proxy.b: {{image: nginx, {fixed}}}"));
    assert!(other.concat().contains("fixed addresses"), "{other:?}");
    let with_other_key = project(&format!("{BARE}, use_api_socket: true"), SITE);
    assert!(rejections(&with_other_key).concat().contains("services.proxy.use_api_socket"));
}
