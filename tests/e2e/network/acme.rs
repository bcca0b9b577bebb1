//! Automatic certificates from Pebble, the test CA of Let's Encrypt, on machines without a route out.

use crate::StandaloneTest;
use crate::docker::compose_project::{RKUBECTL, assert_has};
use crate::docker::compose_routes::caddy_service;
use crate::run::{eventually, run};
use rkube_api::gateway::Kind;
use rkube_testing::gateway::definition;
use rkube_testing::machines::Machines;
use serde_json::json;
use std::path::Path;
use std::process::{Child, Command, Stdio};

pub const TESTS: &[StandaloneTest] = &[
    ("certificates are issued, failures explained, and limits kept across a restart", issuance),
    ("renewals survive the leader's death, and no handshake fails (make soak NAME=waits)", renewal),
    (
        "wildcards are issued through BIND, and wrong settings explained (make soak NAME=waits)",
        through_dns,
    ),
];

/// The address of the CA and the name server.
const OUTSIDE: &str = "10.8.0.1";
const BINDING_KEY: &str = "YW4tZXh0ZXJuYWwtYWNjb3VudC1rZXktb2YtMzItYnl0ZXM";
const CURL: &str = "curl -sSf --noproxy '*' --max-time 20";

/// A script in the background. Its PID namespace ends when this is dropped.
struct Background(Child);

impl Drop for Background {
    fn drop(&mut self) {
        run("pkill", &["-KILL", "-P", &self.0.id().to_string()]);
        let _ = self.0.wait();
    }
}

struct Site {
    ca: Option<Background>,
    /// The command that runs the name server.
    name_server: String,
    machines: Machines,
}

impl Site {
    fn start(members: usize, lifetime_seconds: u32) -> Self {
        let name_server = format!(
            "pebble-challtestsrv -dns01 {OUTSIDE}:53 -management {OUTSIDE}:8055 -http01= -https01= -tlsalpn01= -defaultIPv4= -defaultIPv6="
        );
        Site::with_name_server(members, lifetime_seconds, name_server)
    }

    fn with_name_server(members: usize, lifetime_seconds: u32, name_server: String) -> Self {
        let machines = Machines::start(Path::new(RKUBECTL).parent().unwrap().into(), members, "");
        let mut site = Site { ca: None, name_server, machines };
        let config = json!({"pebble": {
            "listenAddress": format!("{OUTSIDE}:14001"), "managementListenAddress": format!("{OUTSIDE}:15000"),
            "certificate": "ca.pem", "privateKey": "ca.key", "httpPort": 80, "certificateValidityPeriod": lifetime_seconds,
            "externalAccountBindingRequired": true, "externalAccountMACKeys": {"shop": BINDING_KEY},
        }});
        site.sh(&format!(
            "echo '{config}' >pebble.json; echo nameserver {OUTSIDE} >resolv.conf; touch orders
            openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -addext subjectAltName=IP:{OUTSIDE} -out ca.pem -keyout ca.key"
        ));
        Machines::ALL.into_iter().for_each(|name| site.set_name_server(name));
        site.restart_ca();
        site
    }

    fn set_name_server(&self, machine: char) {
        self.machines.shell(machine, "mount --bind resolv.conf /etc/resolv.conf").ok();
    }

    fn background(&self, script: &str) -> Background {
        let mut command = Command::new("unshare");
        command
            .args(["--pid", "--kill-child", "sh", "-c", script])
            .current_dir(self.machines.dir());
        Background(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
    }

    /// Starts a CA with a new root, and without accounts or DNS records. It rejects 5 % of the nonces.
    fn restart_ca(&mut self) {
        self.ca = None;
        self.ca = Some(self.background(&format!(
            "{} &
            PEBBLE_VA_NOSLEEP=1 PEBBLE_AUTHZREUSE=0 pebble -config pebble.json -dnsserver {OUTSIDE}:53 &
            python3 {}/tests/e2e/network/acme.py",
            self.name_server,
            env!("CARGO_MANIFEST_DIR")
        )));
        let curl = format!("{CURL} --cacert ca.pem https://{OUTSIDE}");
        self.until(&format!("{curl}:14000/dir; {curl}:15000/roots/0 >root.pem"));
    }

    fn enable(&self) {
        self.sh(&format!(
            "rkubectl -n kube-system create secret generic acme-account --from-literal=eab-key-id=shop --from-literal=eab-hmac-key={BINDING_KEY}
            rkubectl -n kube-system create configmap acme --from-literal=accept-terms=true --from-file=ca=ca.pem \
              --from-literal=directory=https://{OUTSIDE}:14000/dir"
        ));
    }

    #[track_caller]
    fn sh(&self, script: &str) -> String {
        self.machines.shell('a', script).ok()
    }

    #[track_caller]
    fn until(&self, script: &str) -> String {
        self.machines.until('a', script)
    }

    /// Rejects the connections of the CA to a machine.
    fn close_port_80(&self, machine: char) {
        let firewall = format!(
            "add table wall; add chain wall in {{ type filter hook input priority 0; }}; add rule wall in ip saddr {OUTSIDE} tcp dport 80 reject"
        );
        self.machines.shell(machine, &format!("nft '{firewall}'")).ok();
    }

    /// Sets the A record of `NAME.example`.
    fn point(&self, name: &str, address: &str) {
        let record = json!({"host": format!("{name}.example"), "addresses": [address]});
        self.until(&format!(
            "for verb in clear add; do {CURL} -d '{record}' {OUTSIDE}:8055/$verb-a; done"
        ));
    }

    fn ingress(&self, name: &str, address: &str, annotation: &str) {
        self.point(name, address);
        self.sh(&format!("rkubectl create ingress {name} --rule='{name}.example/*=web:8000,tls={name}' --annotation={annotation}"));
    }

    #[track_caller]
    fn await_https(&self, name: &str) {
        self.until(&format!("{CURL} --cacert root.pem https://{name}.example | grep Hello"));
    }

    #[track_caller]
    fn await_why(&self, object: &str, parts: &[&str]) {
        let why = || Some(self.machines.shell('a', &format!("rkubectl why {object}")).stdout);
        eventually(&format!("{parts:?} for {object}"), 90, || {
            why().filter(|text| parts.iter().all(|part| text.contains(part)))
        });
    }

    /// How many orders for a name got this status.
    fn orders(&self, name: &str, status: u16) -> usize {
        self.sh(&format!("sed -n '/^{status} .*\"{name}.example/p' orders")).lines().count()
    }
}

const REQUEST: &str = "rkube.dev/acme=true";

fn issuance() {
    let mut site = Site::start(1, 90 * 24 * 3600);
    gateway_alone(&site);
    site.machines.deploy();
    for (name, annotation) in [
        ('a', REQUEST),
        ('b', "cert-manager.io/cluster-issuer=letsencrypt"),
        ('c', "kubernetes.io/tls-acme=true"),
    ] {
        site.ingress(&name.to_string(), &Machines::address(name), annotation);
        site.await_https(&name.to_string());
    }
    site.await_why("ingress/a", &["issued by Pebble", "renewal at", "No problem found"]);
    tenants(&site);
    compose(&site);
    own_proxy(&site);
    failures(&site);

    // The CA advises an immediate renewal, and then rejects the reference to the old certificate.
    site.sh("touch ari; rkubectl -n kube-system patch configmap acme -p '{data: {profile: default, email: ops@shop.example}}'");
    site.ingress("early", &Machines::address('a'), REQUEST);
    site.until("test $(grep -c '^201 .*early.*profile.:.default' orders) = 2");
    assert!(site.orders("early", 409) > 0);

    // The CA forgets the account, and a user deletes a Secret.
    site.sh("rm ari");
    site.restart_ca();
    site.point("a", &Machines::address('b'));
    site.sh("rkubectl delete secret a");
    site.await_https("a");
    let counts = [("a", 201), ("b", 201), ("wrong", 201), ("limited", 429), ("own", 201)];
    assert_eq!(counts.map(|(name, status)| site.orders(name, status)), [2, 1, 4, 1, 0]);

    site.sh("echo '{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: certificates.cert-manager.io},
        spec: {group: cert-manager.io, scope: Namespaced, names: {kind: Certificate, plural: certificates},
        versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}' | rkubectl apply -f -");
    site.await_why("ingress/b", &["not renewed by rkube"]);
}

/// No Ingress and no listener keeps port 80 open.
fn gateway_alone(site: &Site) {
    let definitions = Kind::ALL.map(|kind| definition(kind).to_string()).join("\n");
    site.sh(&format!("echo '{definitions}' | rkubectl apply -f -"));
    site.until("echo '{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: door, annotations: {rkube.dev/acme: \"true\"}},
        spec: {gatewayClassName: rkube, listeners: [{name: tls, port: 443, protocol: HTTPS, hostname: door.example,
        tls: {certificateRefs: [{name: door}]}}]}}' | rkubectl apply -f -");
    site.await_why("gateway/door", &["create configmap acme"]);
    site.enable();
    site.await_why("gateway/door", &["door.example does not resolve", "next attempt at"]);
    site.point("door", &Machines::address('c'));
    site.until("curl --cacert root.pem https://door.example");
    site.await_why("gateway/door", &["issued by Pebble", "No problem found"]);
}

fn tenants(site: &Site) {
    site.sh(&format!("rkubectl create namespace other
        rkubectl -n other create ingress a --rule='a.example/.well-known*=solver:80,tls=a' --annotation={REQUEST}
        rkubectl create secret generic own --from-literal=password=keep"));
    site.await_why("-n other ingress/a", &["a.example belongs to another namespace"]);
    site.until(
        "curl -s a.example/.well-known/acme-challenge/token | grep 'the challenge is unknown'",
    );
    assert_has(&site.sh("curl -skL b.example/.well-known/acme-challenge/token"), &["<TITLE>404"]);
    site.ingress("own", &Machines::address('a'), REQUEST);
    site.await_why("ingress/own", &["has no tls.crt"]);
}

fn compose(site: &Site) {
    site.point("shop", &Machines::address('b'));
    site.sh("echo '{name: shop, services: {web: {image: registry.rkube.local/web:1, x-rkube: {domains: [shop.example], port: 8080}}}}' >compose.yaml");
    for _ in 0..2 {
        assert_has(&site.sh("rkubectl compose up -d 2>&1"), &["Published at https://shop.example"]);
        site.await_https("shop");
        site.sh("rkubectl compose down");
    }
    assert_eq!(site.orders("shop", 201), 1);
}

/// A project's own Caddy gets its certificate, although the built-in proxy listens on port 80.
fn own_proxy(site: &Site) {
    site.point("caddy", &Machines::address('b'));
    let dir = site.machines.dir().display();
    let caddyfile = format!(
        "{{
          acme_ca https://{OUTSIDE}:14001/dir
          acme_ca_root {dir}/ca.pem
          acme_eab {{
            key_id shop
            mac_key {BINDING_KEY}
          }}
        }}
        caddy.example {{
          respond Hello
        }}"
    );
    let file = format!("{{name: caddy, services: {{caddy: {{{}}}}}}}", caddy_service());
    site.sh(&format!("echo '{caddyfile}' >Caddyfile; echo \"{file}\" >caddy.yaml"));
    // An Ingress without a host leaves no request for Caddy.
    site.sh("rkubectl delete ingress web; rkubectl compose -f caddy.yaml up --wait");
    site.await_https("caddy");
    site.await_https("a");
    site.sh("rkubectl compose -f caddy.yaml down -t 0");
}

fn failures(site: &Site) {
    site.close_port_80('c');
    let [open, closed] = ['a', 'c'].map(Machines::address);
    for (name, address, cause) in [
        (
            "wrong",
            OUTSIDE,
            "wrong.example resolves to 10.8.0.1, which is not the address of a ready node",
        ),
        ("closed", &closed, "the CA cannot connect to port 80"),
        ("caa", &open, "a CAA record forbids"),
        ("limited", &open, "a rate limit is exceeded"),
    ] {
        site.ingress(name, address, REQUEST);
        site.await_why(&format!("ingress/{name}"), &[cause, "next attempt at"]);
    }
    site.until(
        "rkubectl get events | grep 'CertificateFailed.*ingress/caa'
        rkubectl get --raw /metrics | grep 'rkube_certificate_failing.*caa.* 1$'",
    );
    let retry = |names: &str| {
        format!("rkubectl annotate ingress {names} rkube.dev/retry=$(date +%N) --overwrite")
    };
    site.until(&format!("{}; test $(grep -c '^201 .*wrong' orders) = 4", retry("wrong limited")));
    site.await_why("ingress/wrong", &["next attempt at"]);
    site.sh("pkill -KILL -x rkube; while pgrep -x rkube; do sleep 0.1; done");
    site.machines.start_rkube('a');
    site.machines.shell('c', "nft delete table wall").ok();
    site.until(&retry("wrong limited closed"));
    site.await_https("closed");
}

fn renewal() {
    let mut site = Site::start(3, 120);
    site.enable();
    site.machines.deploy();
    site.ingress("shop", &Machines::address('a'), REQUEST);
    site.await_https("shop");
    for (orders, step) in [(2, "/my-order"), (3, "/finalize-order")] {
        let leader = site.machines.leader();
        let survivor = if leader == 'a' { 'b' } else { 'a' };
        let address = Machines::address(survivor);
        site.point("shop", &address);
        site.await_https("shop");
        let serial =
            "openssl s_client -connect shop.example:443 </dev/null | openssl x509 -noout -serial";
        site.sh(&format!("{serial} >serial; echo {step} >hold"));
        let load = site.background(&format!(
            "while sleep 0.2; do echo | openssl s_client -connect {address}:443 -servername shop.example \
              -CAfile root.pem -verify_return_error; echo $? >>handshakes; done"
        ));
        site.until("rm held");
        site.machines.power_off(leader);
        site.machines.until(survivor, &format!("rm -f hold; {serial} | grep -vFf serial"));
        drop(load);
        let count = "sort -u handshakes; grep -c ^201 orders";
        assert_eq!(site.machines.shell(survivor, count).ok().trim(), format!("0\n{orders}"));
        site.machines.power_on(leader);
        site.set_name_server(leader);
        site.machines.await_health();
    }
}

fn through_dns() {
    let root = env!("CARGO_MANIFEST_DIR");
    let site = Site::with_name_server(
        1,
        90 * 24 * 3600,
        format!("sh {root}/tests/e2e/network/bind.sh {root}/target/bind"),
    );
    site.enable();
    for machine in Machines::ALL {
        site.close_port_80(machine);
    }
    let request = |name: &str, host: &str| {
        site.sh(&format!("rkubectl create ingress {name} --rule='{host}/*=web:80,tls={name}' --annotation={REQUEST}"));
    };
    let set_key = |name: &str, secret: &str| {
        site.sh(&format!(
            "rkubectl -n kube-system create secret generic acme-dns --dry-run=client -o yaml --from-literal=server={OUTSIDE} \
               --from-literal=tsig-name={name} --from-literal=tsig-secret={secret} | rkubectl apply -f -"
        ));
    };
    let key = site.until("cat tsig-secret");
    let key = key.trim();

    // The wildcard and its domain have challenges of the same name.
    site.sh(&format!(
        "rkubectl create ingress both --rule='*.home.example/*=web:80,tls=both' --rule='home.example/*=web:80,tls=both' \
         --rule='www.home.example/*=web:80,tls=both' --annotation={REQUEST}"
    ));
    site.await_why("ingress/both", &["*.home.example is a wildcard", "dns-domains"]);
    site.sh("rkubectl -n kube-system patch configmap acme -p '{data: {dns-domains: example}}'");
    site.await_why("ingress/both", &["kube-system/acme-dns does not exist"]);
    for (name, secret, cause) in [
        ("other", key, "has no TSIG key of that name"),
        ("acme", "d3Jvbmc=", "has another secret for the TSIG key"),
        ("reader", key, "does not permit the TSIG key to change _acme-challenge.home.example"),
    ] {
        set_key(name, secret);
        site.await_why("ingress/both", &[cause, "correct the Secret kube-system/acme-dns"]);
    }
    set_key("acme", key);
    request("stale", "stale.example");
    request("foreign", "foreign.example");
    site.await_why("ingress/both", &["issued by Pebble"]);
    assert_eq!(site.orders("www.home", 201), 0, "the wildcard covers it");
    // The CNAME of a wildcard is no delegation.
    request("photos", "photos.dyn.home.example");
    site.await_why("ingress/photos", &["issued by Pebble"]);
    site.await_why(
        "ingress/foreign",
        &["belongs to the zone foreign.example, which the DNS server", "CNAME"],
    );

    // The zone of this domain is elsewhere, and delegates its challenges.
    site.sh("echo '{name: shop, services: {web: {image: registry.rkube.local/web:1, user: root,
        x-rkube: {domains: [\"*.shop.example\"], port: 8080}}}}' >compose.yaml");
    assert_has(
        &site.sh("rkubectl compose up -d 2>&1"),
        &["Published at https://*.shop.example", "Valid until"],
    );
    site.until(&format!(
        "{CURL} --cacert root.pem --connect-to ::{}: https://ann.shop.example | grep Hello",
        Machines::address('b')
    ));
    // The public address of the name is unreachable, like that of a router from inside.
    site.until("rkubectl compose exec web nc -w 5 ann.shop.example 443 -e true");
    let await_removal = |name: &str| {
        site.until(&format!("dig @{OUTSIDE} TXT {name} | grep 'status: NXDOMAIN'"));
    };
    await_removal("_acme-challenge.home.example");
    await_removal("shop.home.example");
    assert_eq!(site.orders("home", 201), 1, "a wrong key wastes no order");

    site.sh(&format!("rkubectl create namespace other; rkubectl -n other create ingress a --rule='a.home.example/*=web:80,tls=a' --annotation={REQUEST}"));
    site.await_why("-n other ingress/a", &["a.home.example belongs to another namespace"]);
    site.await_why("ingress/stale", &["is delegated to second.example, which does not have it"]);

    // Neither a failed attempt nor a dropped order leaves its record.
    await_removal("_acme-challenge.stale.example");
    request("dropped", "dropped.stale.example");
    site.until(&format!(
        "dig @{OUTSIDE} +short TXT _acme-challenge.dropped.stale.example | grep ."
    ));
    site.sh("rkubectl delete ingress dropped");
    await_removal("_acme-challenge.dropped.stale.example");
}
