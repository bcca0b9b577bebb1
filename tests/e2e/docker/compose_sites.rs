//! `compose up` reports a site as published only if it works, and finds conflicts before it changes anything.

use super::private_registry::PrivateRegistry;
use crate::Test;
use crate::cluster::Cluster;
use crate::cluster::demo_images;
use crate::docker::compose_project::{Project, assert_has};
use crate::network::ingress::{curl, nodes, site_page};
use crate::run::run;
use crate::run::{eventually, finish};
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    ("a published site responds at once, and a release that crashes is rolled back", releases),
    ("up names the wrong port of a route", wrong_port),
    ("a domain has one owner, and so have the ports 80 and 443", conflicts),
    ("up warns of a port that a process of a node keeps", taken_port),
    ("a port with mode host shows the client's address", client_address),
    ("each container resolves by its name and its host name", names),
    ("a login is stored only if it is needed, and only for the nodes", credentials),
];

const IMAGE: &str = "image: registry.rkube.local/web:1";

fn site(keys: &str) -> String {
    format!(
        "services: {{web: {{{IMAGE}, x-rkube: {{domains: [site.localhost], port: 8080}}, {keys}}}}}"
    )
}

/// Asserts that each node serves the site without another attempt.
#[track_caller]
fn assert_served(cluster: &Cluster, greeting: &str) {
    for node in nodes(cluster) {
        assert_has(&site_page("site.localhost", &node).ok(), &[greeting]);
    }
}

fn releases(cluster: &Cluster) {
    let release =
        |script: &str| site(&format!("restart: always, entrypoint: [sh, -c, '{script}']"));
    let project = Project::new(cluster, "releases", &release("sleep 4; exec web"));
    assert_has(&project.progress("up -d"), &["Published at https://site.localhost"]);
    assert_served(cluster, "Hello");

    project.write(&release("httpd -p 8080 -h /www; sleep 3; exit 3"));
    let error = project.compose("up -d").fails();
    assert_has(&error, &["failed and was rolled back", "keeps exiting (3)"]);
    assert_served(cluster, "Hello");

    // Like a prefork server without workers, this one accepts connections and never responds.
    project.write(&release("exec nc -ll -p 8080 -e sleep 600"));
    assert_has(&project.compose("up --wait --wait-timeout 13").fails(), &["not healthy after 13s"]);
    assert_served(cluster, "Hello");
    project.progress("down -t 0");
}

fn wrong_port(cluster: &Cluster) {
    let file = |keys| site(keys).replace("port: 8080", "port: 80");
    let project = Project::new(cluster, "wrong-port", &file("restart: always"));
    let error = project.compose("up --wait --wait-timeout 14").fails();
    assert_has(&error, &["listens on [::]:8080", "set `x-rkube.port` to 8080"]);
    assert!(!error.contains("Published"), "{error}");
    assert_has(&project.compose("ps").ok(), &["(not ready)"]);
    project.progress("down");

    // A service that stops first has no probe.
    project.write(&file("restart: 'no'"));
    let output = project.progress("up -d");
    assert_has(&output, &["https://site.localhost does not work yet", "Connection refused"]);
    assert!(!output.contains("Published"), "{output}");
    let error = project.compose("up --wait --wait-timeout 1").fails();
    assert_has(&error, &["failed to publish https://site.localhost"]);
    project.progress("down");
}

fn taken_port(cluster: &Cluster) {
    let _process = crate::network::balancers::listen(cluster, "node-2", 2222);
    let file = format!("services: {{git: {{{IMAGE}, ports: ['2222:8080']}}}}");
    let project = Project::new(cluster, "taken-port", &file);
    assert_has(&project.progress("up --wait"), &["port 2222/TCP of node-2 is in use by a process"]);
    project.progress("down -t 0");
}

fn conflicts(cluster: &Cluster) {
    let live = Project::new(cluster, "live", &site("environment: {GREETING: Live}"));
    let staging = Project::new(cluster, "staging", &site("environment: {GREETING: Staging}"));
    let proxy = format!("services: {{proxy: {{{IMAGE}, ports: ['80:8080', '443:8080']}}}}");
    let edge = Project::new(cluster, "edge", &proxy);
    let assert_rejected = |project: &Project, cause: &str| {
        for command in ["up -d --dry-run", "up -d"] {
            assert_has(&project.compose(command).fails(), &[cause]);
        }
        assert_eq!(project.names("ingress,service,job"), "");
    };

    edge.progress("up -d");
    assert_rejected(&live, "port 443/tcp is already allocated by the Service edge/proxy-published");
    edge.progress("stop");
    live.progress("up -d");
    assert_served(cluster, "Live");
    let holder = "the Ingress live/site.localhost of the project live";
    assert_has(&edge.compose("start").fails(), &["the built-in proxy uses it", holder]);
    edge.progress("down");
    assert_rejected(&edge, holder);
    assert_rejected(&staging, holder);
    live.progress("up -d");
    live.progress("down");
    staging.progress("up -d");
    assert_served(cluster, "Staging");
    staging.progress("down");
}

fn client_address(cluster: &Cluster) {
    let ports = "ports: [{target: 8080, published: '8089', mode: host}]";
    let project =
        Project::new(cluster, "peer", &format!("services: {{web: {{{IMAGE}, {ports}}}}}"));
    assert_has(&project.progress("up --wait"), &["Published 8080/tcp at localhost:8089"]);
    project.progress("stop");
    project.progress("start");
    let balancer = ["-n", "peer", "service/web-published"];
    let client = eventually("the node's response", 30, || {
        let node = cluster.get(&balancer, "{.status.loadBalancer.ingress[*].ip}");
        let url = format!("http://{node}:8089");
        let response = curl(&["--noproxy", "*", "-fo", "/dev/null", "-w", "%{local_ip}", &url]);
        (response.code == 0).then_some(response.stdout)
    });
    assert_has(&project.compose("logs").ok(), &[&client]);
    project.progress("down");
}

fn names(cluster: &Cluster) {
    let file = format!(
        "services:
  always: {{{IMAGE}, restart: always, scale: 2}}
  job: {{{IMAGE}, scale: 2}}
  stored: {{{IMAGE}, restart: always, scale: 2, volumes: [/data]}}
  client: {{{IMAGE}}}"
    );
    let project = Project::new(cluster, "names", &file);
    project.progress("up --wait");
    for service in ["always", "job", "stored"] {
        let host_names = [1, 2]
            .map(|index| project.compose(&format!("exec --index {index} {service} hostname")).ok());
        let page = |name: &str| project.sh("client", &format!("wget -qO- http://{name}:8080"));
        let pages = host_names.each_ref().map(|host_name| page(host_name.trim()));
        for (page, host_name) in pages.iter().zip(&host_names) {
            assert_has(page, &[&format!("from {},", host_name.trim())]);
        }
        let numbered = [1, 2].map(|number| page(&format!("names-{service}-{number}")));
        // The replicas of a Deployment have no numbers of their own.
        let is_swapped = service == "always" && numbered[0] == pages[1] && numbered[1] == pages[0];
        assert!(numbered == pages || is_swapped, "{numbered:?} are not {pages:?}");
    }
    project.progress("down -v");
}

fn credentials(cluster: &Cluster) {
    let registry = PrivateRegistry::start(cluster);
    registry.trust(cluster);
    let host = &registry.address;
    let private = format!("{host}/private:1");
    let source = format!("oci:{}/web_1", demo_images().display());
    let target = format!("docker://{private}");
    run(
        "skopeo",
        &["copy", "-q", "--dest-tls-verify=false", "--dest-creds=ann:secret", &source, &target],
    )
    .ok();
    let project = Project::new(cluster, "tokens", &format!("services: {{web: {{{IMAGE}}}}}"));
    // It stands for `ann:secret`.
    let login = json!({"auth": "YW5uOnNlY3JldA=="});
    let logins = json!({"auths": {host: login, "registry.rkube.local": login}});
    let up_with = |config: &Value| {
        project.file("config.json", &config.to_string());
        finish(project.command(&["up", "--wait"]).env("DOCKER_CONFIG", project.dir.path()), "up")
            .ok();
        let template =
            "go-template={{range .items}}{{range .data}}{{base64decode .}}{{end}}{{end}}";
        let stored = cluster.rkubectl(&["-n", "tokens", "get", "secrets", "-o", template]).ok();
        assert!(!stored.contains("YW5uOnNlY3JldA"), "{stored}");
        (stored, project.compose("ps -q").ok())
    };
    assert_eq!(up_with(&logins).0, "");

    // The other nodes pull the image themselves.
    project.write(&format!(
        "services: {{all: {{image: '{private}', stop_signal: KILL, deploy: {{mode: global}}}}}}"
    ));
    let sealed = up_with(&logins);
    assert_has(&sealed.0, &[&format!("{host}/private")]);
    assert_eq!(up_with(&logins), sealed);
    assert_eq!(up_with(&json!({})), sealed, "a user without credentials removes none");

    let secret = project.names("secret");
    let of_earlier_release =
        json!({"data": null, "stringData": {".dockerconfigjson": logins.to_string()}});
    cluster
        .rkubectl(&["-n", "tokens", "patch", secret.trim(), "-p", &of_earlier_release.to_string()])
        .ok();
    assert_has(&up_with(&json!({})).0, &[&format!("{host}/private")]);
    project.progress("down --remove-orphans -t 0");
}
