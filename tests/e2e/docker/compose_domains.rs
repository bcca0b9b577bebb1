//! Compose services behind the built-in proxy. `network/acme.rs` has those with a public CA.

use crate::Test;
use crate::cluster::Cluster;
use crate::docker::compose_project::{Project, RKUBECTL, assert_has};
use crate::network::ingress::{curl, nodes};
use crate::run::{eventually, finish};
use rkube_testing::traffic::Traffic;
use std::process::Command;
use std::time::Duration;

pub const TESTS: &[Test] = &[
    ("a name below .localhost gets HTTPS from a CA that can sign nothing else", localhost),
    ("the labels of Traefik route and guard, and updates fail no request", traefik),
];

fn localhost(cluster: &Cluster) {
    let file = "services: {web: {image: registry.rkube.local/web:1, x-rkube: {domains: [shop.localhost], port: 8080}}}";
    let project = Project::new(cluster, "local-site", file);
    let sh = |script: &str| {
        finish(
            project
                .prepare(Command::new("sh"))
                .args(["-ec", &script.replace("rkubectl", RKUBECTL)]),
            script,
        )
    };
    let output = project.progress("up -d");
    assert_has(&output, &["Published at https://shop.localhost\n", "Valid until"]);
    sh(output.split('`').nth(1).expect("the advice")).ok();
    let get = "curl -sL --noproxy '*' --cacert localhost-ca.crt -w '%{url_effective}' http://shop.localhost";
    let page =
        eventually("the site", 30, || Some(sh(get).stdout).filter(|page| page.contains("Hello")));
    assert_has(&page, &["https://shop.localhost/"]);

    for name in ["DNS:bank.example", "IP:192.0.2.1"] {
        let verified = sh(&format!(
            r"rkubectl -n kube-system get secret rkube-localhost-ca -o 'jsonpath={{.data.ca\.key}}' | base64 -d >key
            openssl req -key key -CA localhost-ca.crt -CAkey key -subj /O=other -addext subjectAltName={name} |
              openssl verify -CAfile localhost-ca.crt"
        ));
        assert_has(&verified.fails(), &["subtree violation"]);
    }
    sh("rkubectl -n local-site create ingress own --class=other --default-backend=web:80
        rkubectl -n local-site label ingress own compose.rkube.dev/project=local-site")
    .ok();
    project.progress("down");
    assert_eq!(
        project.names("ingress,service,networkpolicy").trim(),
        "ingress.networking.k8s.io/own"
    );
}

const LABELED: &str = r#"
services:
  proxy: {image: traefik, ports: ["80:80"], volumes: ["/var/run/docker.sock:/var/run/docker.sock"]}
  web:
    image: registry.rkube.local/web:1
    restart: always
    environment: {GREETING: Web}
    labels: ["traefik.http.routers.web.rule=Host(`load.example`)"]
  admin:
    image: registry.rkube.local/web:1
    environment: {GREETING: Admin}
    labels:
      - traefik.http.routers.admin.rule=Host(`load.example`) && PathPrefix(`/admin`)
      - traefik.http.routers.admin.middlewares=login,cut
      - traefik.http.middlewares.login.basicauth.users=ann:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M=
      - traefik.http.middlewares.cut.stripprefix.prefixes=/admin
      - traefik.http.routers.office.rule=Host(`load.example`) && PathPrefix(`/admin/office`)
      - traefik.http.routers.office.middlewares=office
      - traefik.http.middlewares.office.ipallowlist.sourcerange=192.0.2.0/24
"#;

fn traefik(cluster: &Cluster) {
    let project = Project::new(cluster, "labeled", LABELED);
    let node = &nodes(cluster)[0];
    assert_has(
        &project.progress("up --wait"),
        &["left out", "Published at http://load.example/admin"],
    );
    assert_has(&project.compose("run proxy").fails(), &["replaced by the built-in proxy"]);
    let expect = |user: &str, path: &str, wanted: &str| {
        let url = format!("http://{user}{node}{path}");
        let get = || curl(&["-i", "--path-as-is", "-H", "host: load.example", &url]).stdout;
        eventually(&format!("{wanted} from {url}"), 30, || get().contains(wanted).then_some(()));
    };

    let traffic = Traffic::start(&format!("{node}:80"), Duration::from_secs(30));
    project.write(&LABELED.replace("GREETING: Web", "GREETING: New"));
    project.progress("up -d web");
    project.write(&LABELED.replace("environment: {GREETING: Web}", "entrypoint: 'false'"));
    assert_has(&project.compose("up -d web").fails(), &["rolled back"]);
    traffic.assert_no_failure();

    expect("", "/", "New from");
    for path in ["/admin", "/adminindex.html", "//admin/", "/x/../%61dmin"] {
        expect("", path, "HTTP/1.1 401");
        expect("ann:test@", path, "Admin from");
    }
    expect("", "/Admin", "HTTP/1.1 404");
    expect("ann:test@", "/admin/office", "HTTP/1.1 403");

    project.write(&format!("{LABELED}      - traefik.enable=false"));
    assert_has(&project.progress("up -d admin"), &["Route http://load.example/admin Removed"]);
    expect("", "/admin", "HTTP/1.1 404");
    project.progress("down");
}
