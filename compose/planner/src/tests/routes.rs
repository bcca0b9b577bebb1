//! Domains, and the labels of Traefik and caddy-docker-proxy.

use super::*;
use rkube_api::object::text;

const SITE: &str = "x-rkube: {domains: [Shop.example.], port: 8000}";
const TRAEFIK: &str = "image: 'traefik:v3', ports: ['80:80', '443:443', '127.0.0.1:81:81'], command: [--providers.docker, \
    '--entryPoints.web.address=:80', --entrypoints.websecure.address, ':443', '--entrypoints.admin.address=:81']";
const CADDY: &str = "image: 'lucaslorentz/caddy-docker-proxy:2', ports: ['80:80', '443:443']";
const USER: &str = "ann:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M=";

/// A project with a proxy. `labels` has one on each line; `R.`, `S.` and `M.` abbreviate Traefik's prefixes.
fn project(proxy: &str, labels: &str) -> String {
    let prefixes = [("R.", "routers"), ("S.", "services"), ("M.", "middlewares")];
    let labels = prefixes.iter().fold(labels.replace("USER", USER), |all, (short, long)| {
        all.replace(short, &format!("traefik.http.{long}."))
    });
    let labels = Value::from_iter(labels.lines().map(str::trim));
    let service = web(&format!("expose: ['3000', '9000'], depends_on: [proxy], labels: {labels}"));
    format!("{service}  proxy: {{{proxy}, volumes: ['/var/run/docker.sock:/var/run/docker.sock']}}")
}

/// The URL, port and options of each Ingress.
fn routes(plan: &Plan) -> Vec<String> {
    let ingresses = plan.all_objects().into_iter().filter(|object| object["kind"] == "Ingress");
    Vec::from_iter(ingresses.map(|ingress| {
        let all = ingress["metadata"]["annotations"].as_object().unwrap();
        let has = |word: &&str| all.keys().any(|key| key.contains(word));
        let options = ["acme", "redirect", "auth", "allowlist", "rewrite", "protocol"].into_iter().filter(has);
        let port = &ingress["spec"]["rules"][0]["http"]["paths"][0]["backend"]["service"]["port"]["number"];
        options.fold(format!("{} {port}", text(&all[crate::labels::URL])), |line, option| line + " " + option)
    }))
}

#[test]
fn site_starts_first_only_where_that_is_safe() {
    assert_eq!(routes(&planned(&web(SITE))), ["https://shop.example 8000 acme redirect"]);
    for (keys, strategy) in [
        ("volumes: ['./html:/html:ro']", "RollingUpdate"),
        ("volumes: [/data]", "Recreate"),
        ("ports: ['127.0.0.1:80:80']", "Recreate"),
        ("gpus: [{count: 1}]", "Recreate"),
        ("deploy: {update_config: {order: stop-first}}", "Recreate"),
    ] {
        let plan = planned(&web(&format!("{SITE}, restart: always, {keys}")));
        assert_eq!(workload(&plan, "web")["spec"]["strategy"]["type"], strategy, "{keys}");
        assert_eq!(
            container(&plan, "web")["startupProbe"]["tcpSocket"]["port"] == 8000,
            strategy != "Recreate"
        );
    }
}

#[test]
fn labels_become_routes() {
    let cases: [(_, _, &[&str]); 7] = [
        (
            TRAEFIK,
            "R.a.rule=(Host(`a.example`) || Host(\"b.example\")) && PathPrefix(`/v1.0`)",
            &["http://a.example/v1.0 3000", "http://b.example/v1.0 3000"],
        ),
        (TRAEFIK, "R.a.rule=Host(`a.example`)\ntraefik.enable=false", &[]),
        (
            TRAEFIK,
            "R.all.rule=HostRegexp(`{host:.+}`)
             R.all.middlewares=https@docker
             M.https.redirectScheme.scheme=https
             R.a.rule=Host(`a.example`)
             R.a.tls.certResolver=le
             S.a.loadbalancer.server.port=8443
             S.a.loadbalancer.server.scheme=https",
            &["https://a.example 8443 acme redirect protocol"],
        ),
        (
            // The guard has the higher priority, so it also applies to longer prefixes and to specific hosts.
            TRAEFIK,
            "R.a.rule=Host(`a.example`) && PathPrefix(`/`, `/admin/open`)
             R.guard.rule=PathPrefix(`/admin`)
             R.guard.priority=999
             R.guard.middlewares=both
             M.both.chain.middlewares=login, cut
             M.login.basicauth.users=USER
             M.cut.stripprefix.prefixes=/other,/admin",
            &[
                "http://*/admin 3000 auth rewrite",
                "http://a.example 3000",
                "http://a.example/admin 3000 auth rewrite",
                "http://a.example/admin/open 3000 auth rewrite",
            ],
        ),
        (
            TRAEFIK,
            "R.plain.rule=Host(`a.example`)
             R.a.rule=Host(`a.example`)
             R.a.tls=true
             R.a.middlewares=office
             M.office.ipallowlist.sourcerange=192.0.2.0/24",
            &["https://a.example 3000 redirect allowlist"],
        ),
        (
            CADDY,
            "caddy=a.example, http://b.example\ncaddy.reverse_proxy={{upstreams}}",
            &["https://a.example 80 acme redirect", "http://b.example 80"],
        ),
        (
            CADDY,
            "caddy_0=a.example
             caddy_0.handle_path=/api/*
             caddy_0.handle_path.0_reverse_proxy={{ upstreams 81 }}
             caddy_1=a.example
             caddy_1.tls=internal
             caddy_1.basic_auth.ann={PLAIN}secret",
            &["https://a.example/api/ 81 redirect auth rewrite"],
        ),
    ];
    for (proxy, labels, expected) in cases {
        let plan = planned(&project(proxy, labels));
        assert_eq!(routes(&plan), expected, "{labels}");
        assert!(
            plan.service("proxy").is_none() && plan.warnings[0].message.starts_with("left out")
        );
        assert_eq!(hash(&plan, "web"), hash(&planned(&project(proxy, "")), "web"));
    }
}

#[test]
fn guard_without_a_translation_rejects_the_project() {
    let rejects = |text: &str, part: &str| {
        assert!(rejections(text).concat().contains(part), "{text}\n{:?}", rejections(text))
    };
    for (labels, part) in [
        ("M.m.forwardauth.address=http://auth", "no equivalent"),
        ("M.m.basicauth.usersfile=/users", "no equivalent"),
        ("M.m.basicauth.users=", "users of http://a.example are invalid"),
        ("M.m.basicauth.realm=staff", "are invalid"),
        ("M.m.ipallowlist.sourcerange=", "is empty"),
        ("M.m.ipallowlist.sourcerange=office", "not an IP address"),
        ("M.m.ipallowlist.sourcerange=::1\nM.m.ipwhitelist.sourcerange=::2", "no equivalent"),
        ("M.m.stripprefix.prefixes=/api", "no equivalent"),
        ("M.m.chain.middlewares=auth@file", "defines \"auth@file\""),
        ("M.m.chain.middlewares=m", "contains itself"),
        ("R.a.tls.options=mtls", "no equivalent"),
        ("R.a.entrypoints=admin", "private"),
        ("R.b.rule=Host(`b.example`) && ClientIP(`::1`)", "expected a rule"),
        ("R.b.rule=Host(`b.example`) && !PathPrefix(`/admin`)", "expected a rule"),
        ("traefik.frontend.auth.basic=USER", "no equivalent"),
    ] {
        rejects(
            &project(TRAEFIK, &format!("R.a.rule=Host(`a.example`)\nR.a.middlewares=m\n{labels}")),
            part,
        );
    }
    for label in [
        "caddy.forward_auth=auth:80",
        "caddy.basicauth=/admin/*",
        "caddy.handle=/admin*",
        "caddy.@lan.remote_ip=::1",
    ] {
        rejects(&project(CADDY, &format!("caddy=a.example\n{label}")), "no equivalent");
    }
    rejects(&project(TRAEFIK, "").replace(".docker,", ".file.directory=/rules,"), "providers.file");
    rejects(
        &project(TRAEFIK, "").replace("volumes: [", "volumes: ['./t:/etc/traefik/', "),
        "own configuration",
    );
    rejects(&web("x-rkube: {domains: [a.example]}"), "`port` is missing");
    assert!(
        Project::from_texts("/shop", &[("compose.yaml", &web("x-rkube: {domain: a.example}"))])
            .is_err()
    );
    rejects(&web("x-rkube: {domains: ['https://a.example'], port: 80}"), "expected a name");
    rejects(&format!("{}  other: {{image: nginx, {SITE}}}", web(SITE)), "another route");
}

#[test]
fn labels_for_another_projects_proxy_need_consent() {
    let mut project =
        load(&web("labels: {caddy: a.example, caddy.reverse_proxy: '{{upstreams 80}}'}"));
    let without = plan(&project, &Inputs::default()).unwrap();
    assert!(routes(&without).is_empty() && without.warnings[0].message.contains("--proxy-labels"));
    project.environment.insert(crate::PROXY_LABELS.into(), "true".into());
    assert_eq!(routes(&plan(&project, &Inputs::default()).unwrap()).len(), 1);
}
