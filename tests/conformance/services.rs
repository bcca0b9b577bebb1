//! Services and their DNS names, tested from inside a pod.

use crate::image::SERVER;
use crate::pod_hooks::until_endpoints;
use crate::steps::{api, create, exec, is_ready, update, wait, web_pod};
use crate::wire::until;
use crate::world::{Scene, Test};
use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::{EndpointSubset, Endpoints, Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::ResourceExt;
use kube::api::{Api, ListParams};
use serde_json::{Value, json};
use std::collections::BTreeSet;

macro_rules! tests {
    ($($title:literal => $run:expr;)*) => {
        pub const TESTS: &[Test] = &[$(Test::new(
            concat!("[sig-network] ", $title, " [Conformance]"),
            |scene| Box::pin(async move { $run(&Asker::new(scene).await?).await }),
        )),*];
    };
}

tests! {
    "DNS should provide DNS for ExternalName services" => external_name;
    "DNS should provide DNS for pods for Hostname" => hostname;
    "DNS should provide DNS for pods for Subdomain" => hostname_of_no_service;
    "DNS should provide DNS for services" => dns_of_services;
    "DNS should provide DNS for the cluster" => dns_of_the_cluster;
    "DNS should provide /etc/hosts entries for the cluster" => own_entries;
    "DNS should support configurable pod DNS nameservers" => name_servers;
    "DNS should resolve DNS of partial qualified names for services [LinuxOnly]" => partial_names;
    "EndpointSlice should support a Service with multiple endpoint IPs specified in multiple EndpointSlices" => several_slices;
    "EndpointSlice should support a Service with multiple ports specified in multiple EndpointSlices" => slices_by_port;
    "EndpointSliceMirroring should mirror a custom Endpoints resource through create update and delete" => mirrored;
    "Services should be able to create a functioning NodePort service" => node_port;
    "Services should serve a basic endpoint from pods" => basic;
    "Services should serve multiport endpoints from pods" => multiport;
}

/// How many requests are sent to check whether a Service uses one pod or all of them.
pub const ROUNDS: usize = 15;

/// A client pod that sends HTTP requests and DNS queries.
pub struct Asker<'a> {
    pub scene: &'a Scene<'a>,
}

impl<'a> Asker<'a> {
    pub async fn new(scene: &'a Scene<'a>) -> Result<Self> {
        create::<Pod>(scene, web_pod("asker", json!({}))).await?;
        wait::<Pod>(scene, "asker", is_ready).await?;
        Ok(Asker { scene })
    }

    /// Fetches `/hostname` from `place`. Returns an empty string on failure.
    pub async fn page(&self, place: &str) -> Result<String> {
        let url = format!("http://{place}/hostname");
        exec(self.scene, "asker", "web", &["wget", "-q", "-O", "-", &url]).await
    }

    pub async fn until_page(&self, place: &str, wanted: &str) -> Result<()> {
        until(async || Ok(self.page(place).await? == wanted))
            .await
            .with_context(|| format!("{place} does not lead to {wanted}"))
    }

    /// Looks up a fully qualified name in cluster DNS.
    async fn look_up(&self, kind: &str, name: &str) -> Result<String> {
        let kind = format!("-type={kind}");
        exec(self.scene, "asker", "web", &["nslookup", &kind, name]).await
    }

    pub async fn until_known(&self, kind: &str, name: &str, wanted: &str) -> Result<()> {
        until(async || Ok(self.look_up(kind, name).await?.contains(wanted)))
            .await
            .with_context(|| format!("{name} ({kind}) does not lead to {wanted}"))
    }

    /// The fully qualified name of a Service in the test's namespace.
    pub fn name(&self, service: &str) -> String {
        format!("{service}.{}.svc.cluster.local", self.scene.namespace())
    }

    /// Creates pods that serve their hostnames on this port, and waits until they are ready.
    pub async fn pods(&self, names: &[&str], labels: Value, port: u16) -> Result<()> {
        for name in names {
            let arguments = json!(["netexec", format!("--port={port}")]);
            let container = json!({"name": "server", "image": SERVER, "args": arguments,
                "readinessProbe": {"tcpSocket": {"port": port}, "periodSeconds": 1}});
            let pod = json!({"metadata": {"name": name, "labels": labels},
                "spec": {"terminationGracePeriodSeconds": 0, "containers": [container]}});
            create::<Pod>(self.scene, pod).await?;
        }
        for name in names {
            wait::<Pod>(self.scene, name, is_ready).await?;
        }
        Ok(())
    }

    pub async fn service(&self, name: &str, spec: Value) -> Result<Service> {
        create(self.scene, json!({"metadata": {"name": name}, "spec": spec})).await
    }

    /// Waits until a pod is ready and returns its IP.
    async fn address(&self, pod: &str) -> Result<String> {
        let pod = wait::<Pod>(self.scene, pod, is_ready).await?;
        pod.status.and_then(|s| s.pod_ip).context("an address")
    }

    /// Creates a custom EndpointSlice for a Service, with one pod's address and one port.
    async fn slice(&self, service: &str, pod: &str, port: (&str, u16)) -> Result<()> {
        let slice = json!({
            "metadata": {"name": format!("{service}-{pod}-{}", port.0),
                "labels": {"kubernetes.io/service-name": service}},
            "addressType": "IPv4",
            "endpoints": [{"addresses": [self.address(pod).await?]}],
            "ports": [{"name": port.0, "port": port.1}],
        });
        create::<EndpointSlice>(self.scene, slice).await.map(drop)
    }

    pub async fn until_endpoints(&self, service: &str) -> Result<()> {
        until_endpoints(&self.scene.client, self.scene.namespace(), service).await
    }
}

/// The reverse DNS name of an address.
fn reversed(ip: &str) -> String {
    let parts: Vec<&str> = ip.rsplit('.').collect();
    format!("{}.in-addr.arpa", parts.join("."))
}

async fn basic(asker: &Asker<'_>) -> Result<()> {
    let spec = json!({"selector": {"app": "basic"}, "ports": [{"port": 80, "targetPort": 8080}]});
    let service = asker.service("basic", spec).await?;
    let ip = service.spec.and_then(|s| s.cluster_ip).context("an address")?;
    // Without an endpoint a connection is refused, not left waiting.
    ensure!(asker.page(&ip).await?.is_empty(), "a Service without endpoints responded");
    asker.pods(&["one", "two"], json!({"app": "basic"}), 8080).await?;
    let mut seen = BTreeSet::new();
    until(async || {
        seen.insert(asker.page(&ip).await?);
        Ok(seen.contains("one") && seen.contains("two"))
    })
    .await?;
    let pods: Api<Pod> = Api::namespaced(asker.scene.client.clone(), asker.scene.namespace());
    pods.delete("one", &Default::default()).await?;
    until(async || {
        let mut all = true;
        for _ in 0..ROUNDS {
            all &= asker.page(&ip).await? == "two";
        }
        Ok(all)
    })
    .await
}

async fn multiport(asker: &Asker<'_>) -> Result<()> {
    let ports = json!([{"name": "one", "port": 80, "targetPort": 100},
        {"name": "two", "port": 81, "targetPort": 101}]);
    asker.service("multi", json!({"selector": {"app": "multi"}, "ports": ports})).await?;
    asker.pods(&["first"], json!({"app": "multi"}), 100).await?;
    asker.until_page("multi", "first").await?;
    asker.pods(&["second"], json!({"app": "multi"}), 101).await?;
    // Both pods are behind both ports, and each listens on one.
    asker.until_page("multi", "first").await?;
    asker.until_page("multi:81", "second").await
}

async fn several_slices(asker: &Asker<'_>) -> Result<()> {
    asker.pods(&["one", "two"], json!({}), 8080).await?;
    asker.service("sliced", json!({"ports": [{"name": "web", "port": 80}]})).await?;
    for pod in ["one", "two"] {
        asker.slice("sliced", pod, ("web", 8080)).await?;
    }
    let mut seen = BTreeSet::new();
    until(async || {
        seen.insert(asker.page("sliced").await?);
        Ok(seen.contains("one") && seen.contains("two"))
    })
    .await
}

async fn slices_by_port(asker: &Asker<'_>) -> Result<()> {
    let ports = json!([{"name": "first", "port": 80}, {"name": "second", "port": 81}]);
    asker.service("sliced", json!({ "ports": ports })).await?;
    asker.pods(&["one"], json!({}), 8080).await?;
    asker.pods(&["two"], json!({}), 9090).await?;
    asker.slice("sliced", "one", ("first", 8080)).await?;
    asker.slice("sliced", "two", ("second", 9090)).await?;
    asker.until_page("sliced", "one").await?;
    asker.until_page("sliced:81", "two").await
}

/// Traffic follows the Endpoints object until it is deleted.
async fn mirrored(asker: &Asker<'_>) -> Result<()> {
    asker.pods(&["one", "two"], json!({}), 8080).await?;
    asker.service("custom", json!({"ports": [{"port": 80}]})).await?;
    let (first, second) = (asker.address("one").await?, asker.address("two").await?);
    let subsets = |ip: String| json!([{"addresses": [{"ip": ip}], "ports": [{"port": 8080}]}]);
    let endpoints = json!({"metadata": {"name": "custom"}, "subsets": subsets(first)});
    create::<Endpoints>(asker.scene, endpoints).await?;
    asker.until_page("custom", "one").await?;
    let subsets: Vec<EndpointSubset> = serde_json::from_value(subsets(second))?;
    update::<Endpoints>(asker.scene, "custom", |all| all.subsets = Some(subsets.clone())).await?;
    asker.until_page("custom", "two").await?;
    api::<Endpoints>(asker.scene).delete("custom", &Default::default()).await?;
    asker.until_page("custom", "").await
}

async fn node_port(asker: &Asker<'_>) -> Result<()> {
    asker.pods(&["server"], json!({"app": "node-port"}), 80).await?;
    let spec =
        json!({"type": "NodePort", "selector": {"app": "node-port"}, "ports": [{"port": 80}]});
    let service = asker.service("node-port", spec).await?;
    let port = service.spec.and_then(|s| s.ports?.first()?.node_port).context("a port")?;
    let nodes: Api<Node> = Api::all(asker.scene.client.clone());
    for node in nodes.list(&ListParams::default()).await? {
        let addresses = node.status.and_then(|s| s.addresses).unwrap_or_default();
        let ip = addresses.iter().find(|a| a.type_ == "InternalIP").context("an address")?;
        asker.until_page(&format!("{}:{port}", ip.address), "server").await?;
    }
    asker.until_page("node-port", "server").await
}

async fn dns_of_the_cluster(asker: &Asker<'_>) -> Result<()> {
    let kubernetes = "kubernetes.default.svc.cluster.local";
    asker.until_known("a", kubernetes, "10.43.0.1").await?;
    asker.until_known("ptr", &reversed("10.43.0.1"), kubernetes).await?;
    let unknown = asker.look_up("a", &asker.name("nobody")).await?;
    ensure!(unknown.contains("NXDOMAIN"), "{unknown}");
    Ok(())
}

async fn dns_of_services(asker: &Asker<'_>) -> Result<()> {
    asker.pods(&["server"], json!({"app": "named"}), 80).await?;
    let ports = json!([{"name": "http", "port": 80, "protocol": "TCP"}]);
    let spec = json!({"selector": {"app": "named"}, "ports": ports});
    let service = asker.service("named", spec.clone()).await?;
    let ip = service.spec.and_then(|s| s.cluster_ip).context("an address")?;
    let name = asker.name("named");
    asker.until_known("a", &name, &ip).await?;
    asker.until_known("srv", &format!("_http._tcp.{name}"), &name).await?;
    asker.until_known("ptr", &reversed(&ip), &name).await?;
    let mut headless = spec;
    headless["clusterIP"] = "None".into();
    asker.service("headless", headless).await?;
    let pod = wait::<Pod>(asker.scene, "server", is_ready).await?;
    let ip = pod.status.and_then(|s| s.pod_ip).context("an address")?;
    asker.until_known("a", &asker.name("headless"), &ip).await?;
    let srv = format!("_http._tcp.{}", asker.name("headless"));
    asker.until_known("srv", &srv, &ip.replace('.', "-")).await?;
    let pod = format!("{}.{}.pod.cluster.local", ip.replace('.', "-"), asker.scene.namespace());
    asker.until_known("a", &pod, &ip).await
}

async fn external_name(asker: &Asker<'_>) -> Result<()> {
    let kubernetes = "kubernetes.default.svc.cluster.local";
    asker.service("away", json!({"type": "ExternalName", "externalName": kubernetes})).await?;
    asker.until_known("cname", &asker.name("away"), kubernetes).await?;
    // The answer contains the whole CNAME chain.
    asker.until_known("a", &asker.name("away"), "10.43.0.1").await
}

/// Creates a pod with a hostname under a headless Service, and returns its IP.
async fn named_pod(asker: &Asker<'_>) -> Result<String> {
    let spec = json!({"clusterIP": "None", "selector": {"app": "host"}, "ports": [{"port": 80}]});
    asker.service("below", spec).await?;
    let mut pod = web_pod("named-pod", json!({"app": "host"}));
    pod["spec"]["hostname"] = "querier".into();
    pod["spec"]["subdomain"] = "below".into();
    let pod = create::<Pod>(asker.scene, pod).await?;
    let pod = wait::<Pod>(asker.scene, &pod.name_any(), is_ready).await?;
    pod.status.and_then(|s| s.pod_ip).context("an address")
}

async fn hostname(asker: &Asker<'_>) -> Result<()> {
    let ip = named_pod(asker).await?;
    let name = format!("querier.{}", asker.name("below"));
    asker.until_known("a", &name, &ip).await?;
    let hosts = exec(asker.scene, "named-pod", "web", &["cat", "/etc/hosts"]).await?;
    ensure!(hosts.contains(&name), "{hosts}");
    Ok(())
}

/// A pod resolves its own name from `/etc/hosts`.
async fn own_entries(asker: &Asker<'_>) -> Result<()> {
    let ip = named_pod(asker).await?;
    let hosts = exec(asker.scene, "named-pod", "web", &["cat", "/etc/hosts"]).await?;
    let name = format!("querier.{}", asker.name("below"));
    let mut lines = hosts.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    ensure!(lines.any(|line| line == [ip.as_str(), name.as_str(), "querier"]), "{hosts}");
    let page = exec(asker.scene, "named-pod", "web", &["wget", "-qO-", "http://querier:8080/"]);
    ensure!(page.await?.contains("from querier"), "another pod responded");
    Ok(())
}

/// A pod with `dnsPolicy: None` has only the name servers that it specifies.
async fn name_servers(asker: &Asker<'_>) -> Result<()> {
    let mut pod = web_pod("own-servers", json!({}));
    pod["spec"]["dnsPolicy"] = "None".into();
    pod["spec"]["dnsConfig"] =
        json!({"nameservers": ["192.0.2.53"], "searches": ["resolv.conf.local"]});
    create::<Pod>(asker.scene, pod).await?;
    wait::<Pod>(asker.scene, "own-servers", is_ready).await?;
    let conf = exec(asker.scene, "own-servers", "web", &["cat", "/etc/resolv.conf"]).await?;
    let lines: BTreeSet<&str> = conf.lines().map(str::trim).filter(|l| !l.is_empty()).collect();
    ensure!(lines == ["nameserver 192.0.2.53", "search resolv.conf.local"].into(), "{conf}");
    Ok(())
}

async fn hostname_of_no_service(asker: &Asker<'_>) -> Result<()> {
    let ip = named_pod(asker).await?;
    asker.until_known("a", &asker.name("below"), &ip).await?;
    let strange = asker.look_up("a", &format!("strange.{}", asker.name("below"))).await?;
    ensure!(strange.contains("NXDOMAIN"), "{strange}");
    Ok(())
}

async fn partial_names(asker: &Asker<'_>) -> Result<()> {
    asker.pods(&["server"], json!({"app": "partial"}), 80).await?;
    let spec = json!({"selector": {"app": "partial"}, "ports": [{"port": 80}]});
    asker.service("partial", spec).await?;
    let namespace = asker.scene.namespace();
    for name in
        ["partial".to_owned(), format!("partial.{namespace}"), format!("partial.{namespace}.svc")]
    {
        asker.until_page(&name, "server").await?;
    }
    Ok(())
}
