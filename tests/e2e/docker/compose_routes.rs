//! The routes of `x-rkube` and of Traefik's labels, with Socket.IO, Traefik and Caddy.

use crate::Test;
use crate::cluster::Cluster;
use crate::docker::compose_project::{Project, assert_has};
use crate::network::ingress::{curl, nodes, site_page};
use crate::outages::lost_nodes::KilledNode;
use crate::run::{eventually, finish, run};
use crate::tools::clients::node_script;
use std::collections::BTreeSet;
use std::process::Command;

pub const TESTS: &[Test] = &[
    ("a path keeps its escapes, an upload gets its 413, and up names a wrong protocol", details),
    ("the labels and files of Traefik respond as in Traefik", like_traefik),
    (
        "a guard that a user has added outlasts down, and their own Ingress reaches a service",
        by_hand,
    ),
    (
        "sticky, guarded and self-proxied sites outlast an update and a failure (make soak NAME=waits)",
        side_by_side,
    ),
];

const IMAGE: &str = "image: registry.rkube.local/web:1";
const PROXIES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/proxies/bin");

/// The keys of a service that runs `site.mjs` with the `node` of this machine.
fn site() -> String {
    let script = node_script("site.mjs");
    let node = run("sh", &["-c", "command -v node"]).ok();
    format!(
        "{IMAGE}, user: root, restart: always, volumes: ['/:/host:ro'], entrypoint: [chroot, /host, {}, {}]",
        node.trim(),
        script.display()
    )
}

/// The keys of a service that runs Caddy on ports 80 and 443, with the project's `Caddyfile`.
pub fn caddy_service() -> String {
    format!(
        "{IMAGE}, user: root, restart: always, ports: ['80:80', '443:443'], tmpfs: [/host/mnt],
          x-rkube: {{share_ports: true}},
          volumes: ['/:/host:ro', './Caddyfile:/host/mnt/Caddyfile:ro'],
          entrypoint: [env, HOME=/mnt, chroot, /host, {PROXIES}/caddy, run, --config, /mnt/Caddyfile]"
    )
}

const MIDDLEWARES: &str = r"
routers.www.rule=Host(`www.same.example`)
routers.www.middlewares=apex
middlewares.apex.redirectregex.regex=^http://www\.(.*)
middlewares.apex.redirectregex.replacement=http://$${1}
middlewares.apex.redirectregex.permanent=true
routers.site.rule=Host(`same.example`)
routers.site.middlewares=secure,dav,body,gzip
middlewares.secure.headers.frameDeny=true
middlewares.secure.headers.contentTypeNosniff=true
middlewares.secure.headers.referrerPolicy=same-origin
middlewares.secure.headers.stsSeconds=60
middlewares.secure.headers.customResponseHeaders.X-Robots-Tag=none
middlewares.secure.headers.customResponseHeaders.X-Powered-By=
middlewares.secure.headers.customRequestHeaders.X-Secret=
middlewares.secure.headers.customRequestHeaders.X-Tier=gold
middlewares.dav.redirectregex.regex=http://([^/]*)/.well-known/(card|cal)dav
middlewares.dav.redirectregex.replacement=http://$$1/remote.php/dav/
middlewares.body.buffering.maxRequestBodyBytes=2000
middlewares.gzip.compress=true
routers.private.rule=Host(`same.example`) && PathPrefix(`/private`)
routers.private.middlewares=login
middlewares.login.forwardauth.address=http://web:8080/verify
middlewares.login.forwardauth.authResponseHeaders=Remote-User
routers.api.rule=Host(`same.example`) && PathPrefix(`/api`)
routers.api.middlewares=cors,cut,rename,version
middlewares.cors.headers.accessControlAllowOriginList=http://app.example
middlewares.cors.headers.accessControlAllowMethods=GET,PUT
middlewares.cut.stripprefix.prefixes=/api
middlewares.rename.replacepathregex.regex=^/old/(.*)
middlewares.rename.replacepathregex.replacement=/new/$$1
middlewares.version.addprefix.prefix=/v2
routers.limited.rule=Host(`same.example`) && PathPrefix(`/limited`)
routers.limited.middlewares=rate
middlewares.rate.ratelimit.average=1
middlewares.rate.ratelimit.period=1h
middlewares.rate.ratelimit.burst=3
routers.start.rule=Host(`same.example`) && Path(`/`)
routers.start.middlewares=marked@file
routers.status.rule=Host(`same.example`) && Path(`/private`)
routers.status.priority=1
routers.health.rule=Host(`same.example`) && Path(`/private/health`)
services.site.loadbalancer.server.port=8080
services.site.loadbalancer.sticky.cookie.name=replica";

const TCP_ROUTER: [&str; 3] = [
    "traefik.tcp.routers.raw.rule=HostSNI(`*`)",
    "traefik.tcp.routers.raw.entrypoints=raw",
    "traefik.tcp.services.raw.loadbalancer.server.port=8080",
];

const TRAEFIK_FILES: [(&str, &str); 4] = [
    (
        "traefik.yml",
        "
global: {checkNewVersion: false, sendAnonymousUsage: false}
entryPoints:
  web: {address: ':80', asDefault: true, http: {middlewares: [everywhere@file]}}
  raw: {address: ':2280'}
providers:
  docker: {endpoint: 'unix:///var/run/docker.sock'}
  file: {directory: dynamic}",
    ),
    (
        "dynamic/middlewares.yaml",
        r#"
http:
  middlewares:
    everywhere:
      headers:
        customResponseHeaders: {X-Entry: off}
    marked:
      headers:
        customRequestHeaders: {X-Tier: '{{ env "TIER" }}', X-Secret: '', X-Internal: null}
    # The labels have another one of this name.
    login:
      basicAuth: {usersFile: users}
    staff:
      chain: {middlewares: [login, marked, front]}
    front:
      replacePath: {path: /front}"#,
    ),
    (
        "dynamic/sites/files.toml",
        "
[http.routers.staff]
rule = 'Host(`files.example`)'
middlewares = ['staff', 'secure@docker']
service = 'site'
[http.routers.health]
rule = 'Host(`files.example`) && Path(`/health`)'
service = 'site@docker'
[[http.services.site.loadBalancer.servers]]
url = 'http://web:8080'",
    ),
    ("users", "# The password is test.\nann:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M=\n"),
];

fn like_traefik(cluster: &Cluster) {
    let labels = MIDDLEWARES.trim().lines().map(|line| format!("traefik.http.{line}"));
    let labels = labels.chain(TCP_ROUTER.map(String::from));
    let file = format!(
        "services:
  proxy: {{image: traefik, ports: ['80:80', '2280:2280'], environment: {{TIER: silver}}, volumes: [
    '/var/run/docker.sock:/var/run/docker.sock', './traefik.yml:/traefik.yml', './dynamic:/dynamic', './users:/users']}}
  web: {{{}, labels: {}}}",
        site(),
        serde_json::Value::from_iter(labels)
    );
    let project = Project::new(cluster, "like-traefik", &file);
    for (name, text) in TRAEFIK_FILES {
        project.file(name, text);
    }
    assert_has(
        &project.progress("up --wait"),
        &["Published at http://same.example\n", "Published at http://same.example/\n"],
    );
    project.file("config.json", &project.compose("config --format json").ok());
    let mut comparison = project.prepare(Command::new("node"));
    comparison.arg(node_script("traefik.mjs")).args([
        &format!("{PROXIES}/traefik"),
        &nodes(cluster)[0],
        "config.json",
    ]);
    let report = finish(&mut comparison, "the comparison with Traefik").ok();
    assert_has(
        &report,
        &[
            "301 GET www",
            "307 PUT",
            "413 POST",
            "302 GET same.example/private",
            "403 DELETE",
            "429 GET",
            "401 GET files.example/health/",
            "200 GET files.example/staff",
            "200 GET raw.example",
        ],
    );
    project.progress("down");
}

fn status(node: &str, host: &str) -> String {
    let host = format!("host: {host}");
    curl(&["--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", "-H", &host, node]).stdout
}

fn by_hand(cluster: &Cluster) {
    let file = |inner: &str| {
        format!(
            "services: {{web: {{{IMAGE}, x-rkube: {{domains: [hand.example], port: 8080, https: false}}}}, inner: {{{IMAGE}, {inner}}}}}"
        )
    };
    let project = Project::new(cluster, "by-hand", &file(""));
    let rkubectl = |line: &str| {
        cluster.rkubectl(&Vec::from_iter(["-n", "by-hand"].into_iter().chain(line.split(' '))))
    };
    let node = &nodes(cluster)[0];
    let expect = |host, wanted| {
        eventually(&format!("{wanted} for {host}"), 30, || {
            (status(node, host) == wanted).then_some(())
        })
    };
    project.progress("up --wait");

    rkubectl("create ingress own --rule=inner.example/*=inner:8080").ok();
    assert_has(&rkubectl("why ingress/own").stdout, &["give inner `x-rkube: {port: 8080}`"]);
    rkubectl("annotate ingress hand.example nginx.ingress.kubernetes.io/allowlist-source-range=192.0.2.1").ok();
    project.write(&file("x-rkube: {port: 8080}"));
    assert_has(
        &project.progress("up --wait"),
        &["allowlist-source-range, which the Compose file lacks"],
    );
    expect("inner.example", "200");
    expect("hand.example", "403");

    for down in ["down web", "down"] {
        assert_has(
            &project.progress(down),
            &["its Ingress is kept", "delete ingress hand.example"],
        );
        project.progress("up --wait");
        assert_eq!(status(node, "hand.example"), "403");
    }
    rkubectl("annotate ingress hand.example nginx.ingress.kubernetes.io/allowlist-source-range- rkube.dev/compress=true").ok();
    assert_has(
        &project.progress("down"),
        &["rkube.dev/compress, which the Compose file lacks; it is removed"],
    );
    assert_eq!(project.names("ingress"), "");
    rkubectl("delete ingress own").ok();
}

const CADDYFILE: &str = r#"{
	admin off
	skip_install_trust
}
own.localhost {
	respond "Caddy {$VERSION}"
}
"#;

fn side_by_side(cluster: &Cluster) {
    let site = site();
    let chat_file = |version: u8| {
        format!(
            "services:
  chat: {{{site}, scale: 2, environment: {{VERSION: {version}}}, deploy: {{update_config: {{monitor: 1s}}}},
    x-rkube: {{domains: [chat.example], port: 8080, https: false, sticky: true}}}}"
        )
    };
    let guarded_file = |version: u8| {
        format!(
            "services:
  login: {{{site}, environment: {{VERSION: {version}}}}}
  wiki:
    {{{site}, environment: {{VERSION: {version}}}, deploy: {{update_config: {{monitor: 1s}}}},
     x-rkube: {{domains: [wiki.localhost], port: 8080, auth: {{url: 'http://login:8080/verify', headers: [Remote-User]}},
       routes: [{{path: /open, public: true, strip_path: true}}, {{domains: [www.wiki.localhost], redirect: 'https://wiki.localhost'}}]}}}}"
        )
    };
    let own_file = |version: u8| {
        format!("services: {{caddy: {{{}, environment: {{VERSION: {version}}}}}}}", caddy_service())
    };
    let own = Project::new(cluster, "own-proxy", &own_file(1));
    own.file("Caddyfile", CADDYFILE);
    let chat = Project::new(cluster, "chat", &chat_file(1));
    let guarded = Project::new(cluster, "guarded", &guarded_file(1));
    let all = [&own, &chat, &guarded];
    for project in all {
        assert_lacks_warnings(&project.progress("up --wait"));
    }
    let mut addresses = nodes(cluster);
    assert_sites(&addresses, 1);
    assert_eq!(replicas_reached(&addresses[0]).map(|replicas| replicas.len()), Ok(2));
    for namespace in ["own-proxy", "chat", "guarded"] {
        assert_has(&cluster.rkubectl(&["-n", namespace, "why"]).ok(), &["No problem found"]);
    }
    // The redirect to HTTPS shows that the container has reached the proxy. No other project resolves the name.
    let call_site = r#"nc -w 5 wiki.localhost 80 -e sh -c 'printf "GET /open HTTP/1.1\r\nHost: wiki.localhost\r\n\r\n"; timeout 20 head -1 >&2' 2>&1"#;
    assert_has(&guarded.sh("login", call_site), &["308 Permanent Redirect"]);
    let lookup = "nslookup -type=a wiki.localhost 2>&1 || true";
    assert_has(&guarded.sh("login", lookup), &["Name:"]);
    assert!(!chat.sh("chat", lookup).contains("Name:"));

    own.write(&own_file(2));
    chat.write(&chat_file(2));
    guarded.write(&guarded_file(2));
    for project in all {
        assert_lacks_warnings(&project.progress("up --wait"));
    }
    assert_sites(&addresses, 2);

    let node = own.containers()[0]["Node"].as_str().unwrap().to_owned();
    let lost =
        cluster.get(&["node", &node], "{.status.addresses[?(@.type=='InternalIP')].address}");
    cluster.node("kill", &node);
    let _killed = KilledNode { cluster, node };
    addresses.retain(|address| *address != lost);
    assert_sites(&addresses, 2);
    for project in all {
        project.progress("down -t 0");
    }
}

#[track_caller]
fn assert_lacks_warnings(progress: &str) {
    assert!(!progress.to_lowercase().contains("warning"), "{progress}");
}

/// The replicas that 20 Socket.IO clients reach through a node, if all of them connect.
fn replicas_reached(node: &str) -> Result<BTreeSet<String>, String> {
    let clients = run("node", &[&node_script("chat.mjs").to_string_lossy(), node, "chat.example"]);
    if clients.code == 0 {
        Ok(clients.stdout.lines().map(Into::into).collect())
    } else {
        Err(clients.stderr)
    }
}

/// Waits until each node serves a version of all three sites.
fn assert_sites(nodes: &[String], version: u8) {
    for node in nodes {
        let get = |url: &str, header: &str| {
            let connect = format!("::{node}:");
            curl(&["-ik", "--noproxy", "*", "--connect-to", &connect, "-H", header, url]).stdout
        };
        let expect = |url: &str, header: &str, parts: &[&str]| {
            let is_complete = |page: &String| parts.iter().all(|part| page.contains(part));
            eventually(&format!("{parts:?} from {url} at {node}"), 120, || {
                Some(get(url, header)).filter(is_complete)
            });
        };
        let current = format!(r#""version":"{version}""#);
        let caddy = format!("Caddy {version}");
        eventually(&caddy, 120, || {
            (site_page("own.localhost", node).stdout == caddy).then_some(())
        });
        expect("http://own.localhost/", "a: b", &["308", "Caddy"]);
        expect("http://chat.example/", "a: b", &[&current, "rkube-chat="]);
        expect(
            "https://wiki.localhost/a",
            "cookie: session=ann",
            &[&current, r#""remote-user":"ann""#],
        );
        expect(
            "https://wiki.localhost/opener",
            "a: b",
            &["302", "rd=https%3A%2F%2Fwiki.localhost%2Fopener"],
        );
        expect("https://wiki.localhost/open/a", "a: b", &[r#""url":"/a""#]);
        expect(
            "https://www.wiki.localhost/a?b",
            "a: b",
            &["308", "location: https://wiki.localhost/a?b"],
        );
        if let Err(errors) = replicas_reached(node) {
            panic!("not all clients connect to version {version} at {node} of {nodes:?}: {errors}");
        }
    }
}

/// Responds with the request line.
const ECHO: &str = r#"read -r request; while read -r header && [ ${#header} -gt 1 ]; do :; done
printf 'HTTP/1.1 200 OK\r\ncontent-length: %d\r\nconnection: close\r\n\r\n%s' ${#request} "$request""#;

fn details(cluster: &Cluster) {
    let file = "
configs: {respond: {file: respond}}
services:
  web:
    <<: *once
    command: [exec nc -ll -p 80 -e sh /respond]
    configs: [respond]
    restart: always
    deploy: {update_config: {monitor: 1s}}
    x-rkube: {domains: [details.localhost], port: 80, max_body: 1m, routes: [{path: /api, strip_path: true}]}";
    let project = Project::new(cluster, "details", file);
    project.file("respond", ECHO);
    project.progress("up --wait");
    let resolve = format!("details.localhost:443:{}", nodes(cluster)[0]);
    let request = |path: &str, options: &[&str]| {
        let url = format!("https://details.localhost{path}");
        curl(&[&["-k", "--noproxy", "*", "--resolve", &resolve, &url], options].concat()).ok()
    };
    for rest in ["/a%2Fb", "/q/%2F/x", "/%FF", "/d%2Be%3Bf?g=%2F"] {
        assert_eq!(request(&format!("/api{rest}"), &[]).trim(), format!("GET {rest} HTTP/1.1"));
    }
    assert_eq!(request("/api", &[]).trim(), "GET / HTTP/1.1");

    project.file("body", &"0".repeat(2_000_000));
    let body = format!("@{}", project.dir.path().join("body").display());
    let upload = [
        "--http2",
        "--data-binary",
        &body,
        "-o",
        "/dev/null",
        "-w",
        "%{http_version} %{http_code}",
    ];
    assert_eq!(request("/", &upload), "2 413");

    // The first frame of an HTTP/2 server.
    project.file("respond", r"printf '\0\0\0\4\0\0\0\0\0'; sleep 1");
    assert_has(&project.compose("up --wait --wait-timeout 8").fails(), &["x-rkube.protocol"]);
    project.progress("down -v -t 0");
}
