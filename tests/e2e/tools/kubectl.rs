//! Tests with the upstream kubectls from 1.27 on that are installed.

use crate::Test;
use crate::cluster::Cluster;
use crate::kubectls::kubectls;
use crate::run::eventually;
use regex::Regex;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

pub const TESTS: &[Test] = &[
    ("every_kubectl_applies_and_deletes", every_kubectl),
    ("every_kubectl_runs_commands_in_a_container", every_exec),
    ("rkubectl_prints_what_kubectl_prints", same_output),
    ("rkubectl_proxy_passes_upgrades", proxied_upgrade),
];

fn every_kubectl(cluster: &Cluster) {
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/manifests/deploy.yaml");
    for (minor, kubectl) in kubectls() {
        let namespace = cluster.namespace(&format!("k{minor}"));
        let ns = namespace.name.as_str();
        let k = |args: &[&str]| cluster.kubectl(&kubectl, &[&["-n", ns], args].concat());
        let applied = k(&["apply", "-f", manifest]).ok();
        assert!(applied.contains("deployment.apps/web created"), "{minor}: {applied}");
        k(&["rollout", "status", "deploy/web", "--timeout=90s"]).ok();
        let again = k(&["apply", "-f", manifest]).ok();
        assert!(again.contains("deployment.apps/web unchanged"), "{minor}: {again}");
        k(&["diff", "-f", manifest]).ok();
        k(&["apply", "--server-side", "--force-conflicts", "-f", manifest]).ok();
        k(&["scale", "deploy/web", "--replicas=1"]).ok();
        k(&["set", "image", "deploy/web", "web=registry.rkube.local/web:2"]).ok();
        k(&["rollout", "status", "deploy/web", "--timeout=90s"]).ok();
        k(&["rollout", "undo", "deploy/web"]).ok();
        k(&["label", "deploy/web", "x=y"]).ok();
        k(&["annotate", "deploy/web", "x=y"]).ok();
        k(&["patch", "deploy/web", "-p", "{\"spec\":{\"minReadySeconds\":0}}"]).ok();
        k(&["create", "configmap", "made", "--from-literal=a=b"]).ok();
        k(&["create", "deployment", "made", "--image=registry.rkube.local/web:1"]).ok();
        k(&["wait", "--for=condition=Available", "deploy/made", "--timeout=90s"]).ok();
        assert!(k(&["get", "pods", "-o", "wide"]).ok().contains("NODE"));
        assert!(k(&["get", "all"]).ok().contains("deployment.apps/web"));
        assert!(k(&["describe", "deploy/web"]).ok().contains("ScalingReplicaSet"));
        assert!(k(&["explain", "deployment.spec.replicas"]).ok().contains("replicas"));
        assert!(k(&["api-resources"]).ok().contains("deployments"));
        assert!(k(&["auth", "can-i", "create", "pods"]).ok().contains("yes"));
        let bad = k(&["create", "deployment", "Bad_Name", "--image=x"]).fails();
        assert!(bad.contains("RFC 1123"), "{minor}: {bad}");
        k(&["delete", "-f", manifest]).ok();
        assert_eq!(k(&["get", "deploy", "web", "--ignore-not-found"]).ok(), "");
    }
}

fn every_exec(cluster: &Cluster) {
    let namespace = cluster.namespace("exec");
    let ns = namespace.name.as_str();
    let web = "registry.rkube.local/web:1";
    cluster.rkubectl(&["-n", ns, "run", "web", "--image", web]).ok();
    cluster.rkubectl(&["-n", ns, "wait", "--for=condition=Ready", "pod/web", "--timeout=60s"]).ok();
    for (minor, kubectl) in kubectls() {
        let k = |args: &[&str], input: &str| {
            cluster.kubectl_with(&kubectl, &[&["-n", ns], args].concat(), input)
        };
        let echoed = k(&["exec", "-i", "web", "--", "cat"], "typed by hand").ok();
        assert_eq!(echoed, "typed by hand", "{minor}");
        assert_eq!(k(&["exec", "web", "--", "sh", "-c", "exit 7"], "").code, 7, "{minor}");
        eventually("a logged request", 10, || {
            k(&["exec", "web", "--", "wget", "-qO-", "http://127.0.0.1:8080/"], "").ok();
            k(&["logs", "web"], "").ok().contains("response:200").then_some(())
        });
        let rejected = k(&["logs", "web", "--previous"], "").fails();
        assert!(rejected.contains("previous terminated container"), "{minor}: {rejected}");
    }
}

fn same_output(cluster: &Cluster) {
    let namespace = cluster.namespace("same");
    let ns = namespace.name.as_str();
    cluster.rkubectl(&["-n", ns, "create", "configmap", "x", "--from-literal=a=b"]).ok();
    let newest = crate::kubectls::newest();
    let commands: &[&[&str]] = &[
        &["get", "configmaps"],
        &["get", "configmap", "x", "-o", "yaml"],
        &["get", "configmap", "x", "-o", "json"],
        &["get", "configmap", "x", "-o", "name"],
        &["get", "nodes", "-o", "wide"],
        &["get", "configmap", "x", "-o", "jsonpath={.data.a}"],
        &["get", "configmap", "x", "-o", "custom-columns=N:.metadata.name,V:.data.a"],
        &["get", "configmap", "nothing"],
        &["get", "nothing"],
        &["api-versions"],
        &["describe", "configmap", "x"],
    ];
    // An age advances between the two commands, and may widen its column.
    let age = Regex::new(r"(?m)\b(AGE|(\d+[smh])+)( +|$)").unwrap();
    for command in commands {
        let args = [&["-n", ns], *command].concat();
        let [ours, theirs] = [cluster.rkubectl(&args), cluster.kubectl(&newest, &args)]
            .map(|output| (output.code, age.replace_all(&output.stdout, "AGE ").into_owned()));
        assert_eq!(ours, theirs, "{command:?}");
    }
}

/// Opens a port-forward WebSocket to a pod through `rkubectl proxy`. The first message contains the port.
fn proxied_upgrade(cluster: &Cluster) {
    let namespace = cluster.namespace("proxied");
    let ns = namespace.name.as_str();
    cluster.rkubectl(&["-n", ns, "run", "web", "--image=registry.rkube.local/web:1"]).ok();
    let ready = ["-n", ns, "wait", "--for=condition=Ready", "pod/web", "--timeout=60s"];
    cluster.rkubectl(&ready).ok();
    let mut proxy = Command::new("setpriv")
        .args(["--pdeathsig", "KILL", env!("CARGO_BIN_EXE_rkubectl"), "proxy", "-p", "0"])
        .env("KUBECONFIG", cluster.kubeconfig())
        .stdout(Stdio::piped())
        .spawn()
        .expect("a proxy");
    let mut line = String::new();
    BufReader::new(proxy.stdout.take().unwrap()).read_line(&mut line).unwrap();
    let address = line.trim().strip_prefix("Starting to serve on ").expect("an address");
    let mut stream = TcpStream::connect(address).expect("a connection");
    stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let request = format!(
        "GET /api/v1/namespaces/{ns}/pods/web/portforward?ports=8080 HTTP/1.1\r\n\
         Host: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
         Sec-WebSocket-Protocol: v4.channel.k8s.io\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(response.read_line(&mut head).unwrap(), 0, "{head}");
    }
    assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
    let mut message = [0; 5];
    response.read_exact(&mut message).unwrap();
    // A binary message of 3 bytes: channel 0, then port 8080 in little-endian order.
    assert_eq!(message, [0x82, 3, 0, 0x90, 0x1f]);
    proxy.kill().unwrap();
    proxy.wait().unwrap();
}
