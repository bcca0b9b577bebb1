//! Domains, and the labels of Traefik and caddy-docker-proxy.

use super::*;
use rkube_api::ingress::is_proxy_setting;
use rkube_api::object::{fields, text};
use std::collections::BTreeSet;

const SITE: &str = "x-rkube: {domains: [Shop.example.], port: 8000}";
pub const TRAEFIK: &str = "image: 'traefik:v3', ports: ['80:80', '443:443', '127.0.0.1:81:81'], command: [--providers.docker, \
    '--entryPoints.web.address=:80', --entrypoints.websecure.address, ':443', '--entrypoints.admin.address=:81']";
const CADDY: &str = "image: 'lucaslorentz/caddy-docker-proxy:2', ports: ['80:80', '443:443']";
pub const USER: &str = "ann:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M=";

/// A project with a proxy. `labels` has one on each line; `R.`, `S.` and `M.` abbreviate Traefik's prefixes.
pub fn project(proxy: &str, labels: &str) -> String {
    let prefixes = [("R.", "routers"), ("S.", "services"), ("M.", "middlewares")];
    let labels = prefixes.iter().fold(labels.replace("USER", USER), |all, (short, long)| {
        all.replace(short, &format!("traefik.http.{long}."))
    });
    let labels = Value::from_iter(labels.lines().map(str::trim));
    let service = web(&format!("expose: ['3000', '9000'], depends_on: [proxy], labels: {labels}"));
    format!("{service}  proxy: {{{proxy}, volumes: ['/var/run/docker.sock:/var/run/docker.sock']}}")
}

/// The URL, port and options of each Ingress.
pub fn routes(plan: &Plan) -> Vec<String> {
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
fn settings_that_need_nothing_new_are_accepted() {
    let caddy = "caddy=a.example
        caddy.reverse_proxy={{upstreams 3000}}
        caddy.reverse_proxy.flush_interval=-1
        caddy.reverse_proxy.header_up=X-Real-IP {remote_host}
        caddy.basic_auth.ann=e1NIQX1xVXFQNWN5eG02WWNUQWh6MDVIcGg1Z3Z1OU09";
    assert_eq!(
        routes(&planned(&project(CADDY, caddy))),
        ["https://a.example 3000 acme redirect auth"]
    );

    let strategy = "--entrypoints.web.http.underscoreHeadersStrategy=delete, --providers.docker";
    let traefik = TRAEFIK.replace("--providers.docker", strategy);
    let labels = "R.a.rule=Host(`*.a.example`)
        R.a.entrypoints=web
        R.a.middlewares=m
        M.m.headers.accessControlAllowOriginList=*
        M.m.headers.accessControlAllowCredentials=true";
    let text = project(&traefik, labels);
    assert_eq!(routes(&planned(&text)), ["http://*.a.example 3000"]);
    let warnings = warnings(&text).join("\n");
    assert!(
        warnings.contains("with underscores") && warnings.contains("no credentials"),
        "{warnings}"
    );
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
fn router_without_entry_points_uses_the_default_ones() {
    let with_flags = |flags: &str| {
        let proxy = TRAEFIK.replace("--providers.docker,", flags);
        project(&proxy, "R.a.rule=Host(`a.example`)")
    };
    let secure =
        "--entrypoints.websecure.asDefault=true, --entrypoints.websecure.http.tls.certresolver=le,";
    assert_eq!(routes(&planned(&with_flags(secure))), ["https://a.example 3000 acme redirect"]);
    let private = rejections(&with_flags("--entrypoints.admin.asDefault=true,"));
    assert!(private.concat().contains("private"), "{private:?}");
}

#[test]
fn labels_become_routes() {
    let cases: [(_, _, &[&str]); 8] = [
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
            "caddy=a.example
             caddy.tls.dns=cloudflare {env.TOKEN}
             caddy.tls.protocols=tls1.2
             caddy.0_reverse_proxy=web:81
             caddy.1_reverse_proxy=/b* https://web",
            &[
                "https://a.example 81 acme redirect",
                "https://a.example/b 443 acme redirect protocol",
            ],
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
        ("M.m.forwardauth.address=http://auth", "is not in this project"),
        ("M.m.forwardauth.trustforwardheader=true", "expected a URL for authentication"),
        (
            "M.m.forwardauth.address=http://web\nM.m.forwardauth.authrequestheaders=Cookie",
            "no equivalent",
        ),
        (
            "M.m.chain.middlewares=a,b\nM.a.addprefix.prefix=/x\nM.b.forwardauth.address=http://web",
            "list this middleware before",
        ),
        (
            "M.m.chain.middlewares=a,b\nM.a.forwardauth.address=http://web/a\nM.b.forwardauth.address=http://web/b",
            "no equivalent",
        ),
        ("M.m.headers.allowedhosts=a.example", "no equivalent"),
        ("M.m.headers.accesscontrolalloworiginlist=https://*.example", "no equivalent"),
        (
            "M.m.ratelimit.average=5\nM.m.ratelimit.sourcecriterion.requesthost=true",
            "no equivalent",
        ),
        ("M.m.ratelimit.average=many", "expected whole numbers"),
        ("M.m.inflightreq.amount=5", "no equivalent"),
        ("M.m.plugin.crowdsec.enabled=true", "no equivalent"),
        ("M.m.redirectregex.regex=(?!a)\nM.m.redirectregex.replacement=b", "RE2"),
        (
            "R.a.service=noop@internal\nM.m.redirectregex.regex=/old\nM.m.redirectregex.replacement=/new",
            "the proxy itself",
        ),
        ("traefik.tcp.routers.ssh.rule=HostSNI(`*`)", "routes only HTTP"),
        ("M.m.basicauth.usersfile=/users", "list them in `users`"),
        ("M.m.basicauth.users=", "users of http://a.example are invalid"),
        ("M.m.basicauth.realm=staff", "are invalid"),
        ("M.m.ipallowlist.sourcerange=", "is empty"),
        ("M.m.ipallowlist.sourcerange=office", "not an IP address"),
        ("M.m.ipallowlist.sourcerange=::1\nM.m.ipwhitelist.sourcerange=::2", "no equivalent"),
        ("M.m.stripprefix.prefixes=/api", "no equivalent"),
        ("M.m.chain.middlewares=auth@file", "defines \"auth@file\""),
        ("M.m.chain.middlewares=m", "contains itself"),
        ("R.a.tls.options=mtls@file", "defines \"mtls@file\""),
        ("R.a.entrypoints=admin", "private"),
        ("R.b.rule=Host(`b.example`) && ClientIP(`::1`)", "expected a rule"),
        ("R.b.rule=Host(`b.example`) && !PathPrefix(`/admin`)", "expected a rule"),
        ("traefik.frontend.auth.basic=USER", "Traefik 1"),
        ("R.ap.middlewares=m\nM.m.basicauth.users=USER", "has middlewares, but no rule"),
        ("R.b.rule=Path(`/{id:[0-9]+}`)", "expected a rule"),
    ] {
        rejects(
            &project(TRAEFIK, &format!("R.a.rule=Host(`a.example`)\nR.a.middlewares=m\n{labels}")),
            part,
        );
    }
    for label in [
        "caddy.forward_auth=web:80",
        "caddy.forward_auth=/admin* web:80\ncaddy.forward_auth.uri=/verify",
        "caddy.forward_auth=web:80\ncaddy.forward_auth.uri=/verify\ncaddy.forward_auth.header_up=-Cookie",
        "caddy.forward_auth.uri=/verify",
        "caddy.reverse_proxy.to=web:80",
        "caddy.request_body=/upload*\ncaddy.request_body.max_size=1MB",
        "caddy.redir=/old* https://b.example",
        "caddy.basicauth=/admin/*",
        "caddy.handle=/admin*",
        "caddy.@lan.remote_ip=::1",
        "caddy.tls.client_auth.mode=require_and_verify",
    ] {
        rejects(&project(CADDY, &format!("caddy=a.example\n{label}")), "no equivalent");
    }
    for upstream in ["@lan web:80", "@lan {{upstreams}}", "web:80 web:81", "other:80", "/a*"] {
        let labels = format!("caddy=a.example\ncaddy.reverse_proxy={upstream}");
        rejects(&project(CADDY, &labels), "`SERVICE:PORT` of this project");
    }
    rejects(&project(TRAEFIK, "").replace(".docker,", ".http.endpoint=x,"), "providers.http");
    rejects(&project(&format!("{TRAEFIK}, build: ."), ""), "own configuration");
    rejects(
        &project(CADDY, "").replace("volumes: [", "volumes: ['./c:/etc/caddy/Caddyfile', "),
        "own configuration",
    );
    rejects(&web("x-rkube: {domains: [a.example]}"), "`port` is missing");
    let domains = Vec::from_iter((0..50).map(|number| format!("d{number}.example"))).join(", ");
    let routes = Vec::from_iter((0..40).map(|number| format!("{{path: /{number}}}"))).join(", ");
    let product = format!("x-rkube: {{domains: [{domains}], port: 80, routes: [{routes}]}}");
    rejects(&web(&product), "more than 2000 pairs");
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

/// The annotations for the proxy of the Ingress with a URL, one on each line and without their prefixes.
pub fn settings(plan: &Plan, url: &str) -> String {
    let ingress = plan.all_objects().into_iter().find(|object| {
        object["kind"] == "Ingress" && object["metadata"]["annotations"][crate::labels::URL] == url
    });
    let all = fields(
        &ingress.unwrap_or_else(|| panic!("no {url} in {:?}", routes(plan)))["metadata"]["annotations"],
    );
    let lines = all
        .filter(|(key, _)| is_proxy_setting(key))
        .map(|(key, value)| format!("{}: {}", key.split_once('/').unwrap().1, text(value)));
    Vec::from_iter(BTreeSet::from_iter(lines)).join("\n")
}

#[track_caller]
fn assert_settings(plan: &Plan, url: &str, expected: &str) {
    assert_eq!(settings(plan, url), Vec::from_iter(expected.lines().map(str::trim)).join("\n"));
}

#[test]
fn further_routes_inherit_the_guards_unless_they_are_public() {
    let file = "
services:
  login: {image: authelia, networks: {default: {aliases: [sso]}}}
  web:
    image: nginx
    x-rkube:
      domains: [a.example]
      port: 8000
      allow: [192.0.2.0/24]
      auth: {url: 'http://sso:9091/verify?a=b', headers: [Remote-User]}
      headers: {X-Frame-Options: DENY, Server: null}
      routes:
        - {path: /API/, port: 9000, strip_path: true, sticky: true, max_body: 1m, headers: {x-frame-options: SAMEORIGIN}}
        - {path: /hooks, public: true, https: false, compress: true, rate_limit: {requests: 5, per: 500ms}}
        - {domains: ['*.a.example'], public: true, redirect: 'https://a.example/'}
";
    let plan = planned_with(file, &Inputs { namespace: Some("live".into()), ..Inputs::default() });
    let login = crate::names::hashed("login http");
    assert_settings(
        &plan,
        "https://a.example/api",
        &format!(
            r#"affinity: cookie
            allowlist-source-range: 192.0.2.0/24
            auth-response-headers: Remote-User
            auth-url: http://{login}.live.svc:9091/verify?a=b
            force-ssl-redirect: true
            forward-auth: true
            proxy-body-size: 1048576
            response-headers: {{"server":"","x-frame-options":"SAMEORIGIN"}}
            rewrites: [{{"regex":"(?i)^/api","replacement":""}}]
            session-cookie-name: rkube-web
            use-regex: true
            x-forwarded-prefix: /api"#
        ),
    );
    assert_settings(
        &plan,
        "http://a.example/hooks",
        r#"compress: true
        rate-limit: {"burst":5,"requests":5000,"seconds":500}
        response-headers: {"server":"","x-frame-options":"DENY"}
        use-regex: true"#,
    );
    assert!(settings(&plan, "https://a.example").contains("auth-url"));
    assert!(
        settings(&plan, "https://*.a.example")
            .contains("permanent-redirect: https://a.example$request_uri")
    );
    let ports = |kind, name: &str, pointer| {
        find(&plan, kind, name).unwrap().pointer(pointer).unwrap().to_string()
    };
    assert_eq!(ports("NetworkPolicy", &login, "/spec/ingress/0/ports"), r#"[{"port":9091}]"#);
    assert_eq!(ports("Service", "web", "/spec/ports"), r#"[{"name":"tcp-8000","port":8000}]"#);
}

#[test]
fn route_names_the_protocol_of_its_container() {
    for (protocol, expected) in
        [("h2c", "backend-protocol: GRPC"), ("https", "backend-protocol: HTTPS")]
    {
        let plan = planned(&web(&format!(
            "x-rkube: {{domains: [a.example], port: 80, protocol: {protocol}}}"
        )));
        let settings = settings(&plan, "https://a.example");
        assert!(settings.contains(expected), "{settings}");
    }
}

#[test]
fn mistake_in_a_route_never_opens_it() {
    for (keys, part) in [
        ("users: []", "users of https://a.example are invalid"),
        ("users: ['']", "are invalid"),
        ("allow: []", "lists no address"),
        ("allow: ['']", "lists no address"),
        ("auth: {url: ''}", "expected a URL"),
        ("auth: {url: 'http://web/$$request_uri'}", "expected a URL"),
        ("path: ''", "expected a path"),
        ("path: '/a/*'", "expected a path"),
        ("protocol: grpc", "`h2c` for gRPC"),
        ("redirect: b.example", "expected a URL"),
        ("rate_limit: {requests: 1, per: 0s}", "expected a period"),
        ("headers: {Content-Length: 1}", "belongs to the connection"),
        ("routes: [{users: ['USER']}]", "another route"),
        ("routes: [{path: /a}, {path: /A/}]", "another route"),
    ] {
        let file = web(&format!(
            "x-rkube: {{domains: [a.example], port: 80, {}}}",
            keys.replace("USER", USER)
        ));
        assert!(rejections(&file).concat().contains(part), "{keys}: {:?}", rejections(&file));
    }
    assert!(
        rejections(&web("x-rkube: {port: 80, allow: [192.0.2.1]}"))
            .concat()
            .contains("`domains` is missing")
    );
    let both = project(TRAEFIK, "R.a.rule=Host(`a.example`)")
        .replace("expose:", "x-rkube: {domains: [a.example], port: 80, path: /admin}, expose:");
    assert!(rejections(&both).concat().contains("in only one way"));
}

#[test]
fn middlewares_of_traefik_become_annotations() {
    let labels = "R.a.rule=Host(`a.example`)
        R.a.tls.certresolver=le
        R.a.middlewares=dav,outer,inner,rate,body,gzip,login,prefix
        S.a.loadbalancer.sticky.cookie.name=id
        M.dav.redirectregex.regex=/dav$$
        M.dav.redirectregex.replacement=/remote.php
        M.outer.headers.stsSeconds=60
        M.outer.headers.stsPreload=true
        M.outer.headers.frameDeny=true
        M.outer.headers.customRequestHeaders.X-Forwarded-Proto=https
        M.inner.headers.customFrameOptionsValue=SAMEORIGIN
        M.rate.ratelimit.average=6
        M.rate.ratelimit.period=1m
        M.body.buffering.maxRequestBodyBytes=2000
        M.gzip.compress=true
        M.login.forwardauth.address=https://sso.b.example/verify
        M.login.forwardauth.maxResponseBodySize=8192
        M.prefix.addprefix.prefix=/app
        R.www.rule=Host(`www.a.example`)
        R.www.service=noop@internal
        R.www.middlewares=apex
        M.apex.redirectregex.regex=^https?://www\\.(.+)
        M.apex.redirectregex.replacement=https://$${1}";
    let plan = planned(&project(
        &TRAEFIK.replace("--providers.docker,", "--entrypoints.web=true,"),
        labels,
    ));
    assert_settings(
        &plan,
        "https://a.example",
        r#"affinity: cookie
        auth-url: https://sso.b.example/verify
        compress: true
        force-ssl-redirect: true
        forward-auth: true
        proxy-body-size: 2000
        rate-limit: {"burst":1,"requests":6,"seconds":60}
        redirects: [{"regex":"/dav$","replacement":"/remote.php"}]
        response-headers: {"strict-transport-security":"max-age=60; preload","x-frame-options":"DENY"}
        rewrites: [{"regex":"^","replacement":"/app"}]
        session-cookie-name: id"#,
    );
    assert_settings(
        &plan,
        "http://www.a.example",
        "permanent-redirect-code: 307\npermanent-redirect: https://a.example$request_uri",
    );
}

#[test]
fn directives_of_caddy_become_annotations() {
    let labels = "caddy_0=a.home.arpa
        caddy_0.reverse_proxy={{upstreams 80}}
        caddy_0.reverse_proxy.lb_policy=cookie lb
        caddy_0.reverse_proxy.header_up=-Remote-User
        caddy_0.forward_auth=sso.b.example:443
        caddy_0.forward_auth.uri=/verify
        caddy_0.forward_auth.copy_headers=Remote-Name Remote-Email
        caddy_0.encode=zstd gzip
        caddy_0.header_0=-Server
        caddy_0.header_1.Strict-Transport-Security=\"max-age=60; preload\"
        caddy_0.request_body.max_size=2MB
        caddy_1=www.a.example
        caddy_1.redir=https://a.example{uri} permanent
        caddy_2=b.example
        caddy_2.reverse_proxy=/API* {{upstreams 81}}";
    let plan = planned(&project(CADDY, labels));
    assert_settings(
        &plan,
        "https://a.home.arpa",
        r#"affinity: cookie
        auth-response-headers: Remote-Name,Remote-Email
        auth-url: https://sso.b.example:443/verify
        compress: true
        force-ssl-redirect: true
        forward-auth: true
        proxy-body-size: 2000000
        request-headers: {"remote-user":""}
        response-headers: {"server":"","strict-transport-security":"max-age=60; preload"}
        session-cookie-name: lb"#,
    );
    assert!(
        routes(&plan).contains(&"https://a.home.arpa 80 redirect auth".into()),
        "a public CA cannot sign it"
    );
    assert!(
        settings(&plan, "https://www.a.example")
            .contains("permanent-redirect: https://a.example${request_uri}")
    );
    let api = find(&plan, "Ingress", &crate::names::hashed("route b.example/api")).unwrap();
    assert_eq!(api["spec"]["rules"][0]["http"]["paths"][0]["path"], "/(?is)(api.*)");
}

#[test]
fn alias_of_a_proxy_that_is_left_out_is_reported_unless_it_is_a_site() {
    let proxy = format!("{TRAEFIK}, networks: {{default: {{aliases: [a.example, gateway]}}}}");
    let warnings =
        warnings(&project(&proxy, "R.a.rule=Host(`a.example`)\nR.a.tls.certresolver=le")).concat();
    assert!(
        warnings.contains("\"gateway\" does not lead") && !warnings.contains("\"a.example\""),
        "{warnings}"
    );
}
