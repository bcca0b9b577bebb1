//! Services and their DNS names, tested from inside a pod.

use crate::image::SERVER;
use crate::steps::until_endpoints;
use crate::steps::{api, create, exec, is_ready, update, wait, web_pod};
use crate::wire::until;
use crate::world::{Test, TestContext};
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
            |ctx| Box::pin(async move { $run(&ClientPod::new(ctx).await?).await }),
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
pub struct ClientPod<'a> {
    pub ctx: &'a TestContext<'a>,
}

impl<'a> ClientPod<'a> {
    pub async fn new(ctx: &'a TestContext<'a>) -> Result<Self> {
        create::<Pod>(ctx, web_pod("asker", json!({}))).await?;
        wait::<Pod>(ctx, "asker", is_ready).await?;
        Ok(ClientPod { ctx })
    }

    /// Fetches `/hostname` from `place`. Returns an empty string on failure.
    pub async fn page(&self, place: &str) -> Result<String> {
        let url = format!("http://{place}/hostname");
        exec(self.ctx, "asker", "web", &["wget", "-q", "-O", "-", &url]).await
    }

    pub async fn until_page(&self, place: &str, wanted: &str) -> Result<()> {
        until(async || Ok(self.page(place).await? == wanted))
            .await
            .with_context(|| format!("{place} does not lead to {wanted}"))
    }

    /// Looks up a fully qualified name in cluster DNS.
    async fn look_up(&self, kind: &str, name: &str) -> Result<String> {
        let kind = format!("-type={kind}");
        exec(self.ctx, "asker", "web", &["nslookup", &kind, name]).await
    }

    pub async fn until_resolves(&self, kind: &str, name: &str, wanted: &str) -> Result<()> {
        until(async || Ok(self.look_up(kind, name).await?.contains(wanted)))
            .await
            .with_context(|| format!("{name} ({kind}) does not lead to {wanted}"))
    }

    /// The fully qualified name of a Service in the test's namespace.
    pub fn name(&self, service: &str) -> String {
        format!("{service}.{}.svc.cluster.local", self.ctx.namespace())
    }

    /// Creates pods that serve their hostnames on this port, and waits until they are ready.
    pub async fn pods(&self, names: &[&str], labels: Value, port: u16) -> Result<()> {
        for name in names {
            let arguments = json!(["netexec", format!("--port={port}")]);
            let container = json!({"name": "server", "image": SERVER, "args": arguments,
                "readinessProbe": {"tcpSocket": {"port": port}, "periodSeconds": 1}});
            let pod = json!({"metadata": {"name": name, "labels": labels},
                "spec": {"terminationGracePeriodSeconds": 0, "containers": [container]}});
            create::<Pod>(self.ctx, pod).await?;
        }
        for name in names {
            wait::<Pod>(self.ctx, name, is_ready).await?;
        }
        Ok(())
    }

    pub async fn service(&self, name: &str, spec: Value) -> Result<Service> {
        create(self.ctx, json!({"metadata": {"name": name}, "spec": spec})).await
    }

    /// Waits until a pod is ready and returns its IP.
    async fn address(&self, pod: &str) -> Result<String> {
        let pod = wait::<Pod>(self.ctx, pod, is_ready).await?;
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
        create::<EndpointSlice>(self.ctx, slice).await.map(drop)
    }

    pub async fn until_endpoints(&self, service: &str) -> Result<()> {
        until_endpoints(self.ctx, service).await
    }
}

/// The reverse DNS name of an address.
fn reversed(ip: &str) -> String {
    let parts: Vec<&str> = ip.rsplit('.').collect();
    format!("{}.in-addr.arpa", parts.join("."))
}

async fn basic(client: &ClientPod<'_>) -> Result<()> {
    let spec = json!({"selector": {"app": "basic"}, "ports": [{"port": 80, "targetPort": 8080}]});
    let service = client.service("basic", spec).await?;
    let ip = service.spec.and_then(|s| s.cluster_ip).context("an address")?;
    // Without endpoints, a connection is refused instead of timing out.
    ensure!(client.page(&ip).await?.is_empty(), "a Service without endpoints responded");
    client.pods(&["one", "two"], json!({"app": "basic"}), 8080).await?;
    let mut seen = BTreeSet::new();
    until(async || {
        seen.insert(client.page(&ip).await?);
        Ok(seen.contains("one") && seen.contains("two"))
    })
    .await?;
    let pods: Api<Pod> = Api::namespaced(client.ctx.client.clone(), client.ctx.namespace());
    pods.delete("one", &Default::default()).await?;
    until(async || {
        let mut all = true;
        for _ in 0..ROUNDS {
            all &= client.page(&ip).await? == "two";
        }
        Ok(all)
    })
    .await
}

async fn multiport(client: &ClientPod<'_>) -> Result<()> {
    let ports = json!([{"name": "one", "port": 80, "targetPort": 100},
        {"name": "two", "port": 81, "targetPort": 101}]);
    client.service("multi", json!({"selector": {"app": "multi"}, "ports": ports})).await?;
    client.pods(&["first"], json!({"app": "multi"}), 100).await?;
    client.until_page("multi", "first").await?;
    client.pods(&["second"], json!({"app": "multi"}), 101).await?;
    // Both pods back both Service ports, but each pod listens on only one.
    client.until_page("multi", "first").await?;
    client.until_page("multi:81", "second").await
}

async fn several_slices(client: &ClientPod<'_>) -> Result<()> {
    client.pods(&["one", "two"], json!({}), 8080).await?;
    client.service("sliced", json!({"ports": [{"name": "web", "port": 80}]})).await?;
    for pod in ["one", "two"] {
        client.slice("sliced", pod, ("web", 8080)).await?;
    }
    let mut seen = BTreeSet::new();
    until(async || {
        seen.insert(client.page("sliced").await?);
        Ok(seen.contains("one") && seen.contains("two"))
    })
    .await
}

async fn slices_by_port(client: &ClientPod<'_>) -> Result<()> {
    let ports = json!([{"name": "first", "port": 80}, {"name": "second", "port": 81}]);
    client.service("sliced", json!({ "ports": ports })).await?;
    client.pods(&["one"], json!({}), 8080).await?;
    client.pods(&["two"], json!({}), 9090).await?;
    client.slice("sliced", "one", ("first", 8080)).await?;
    client.slice("sliced", "two", ("second", 9090)).await?;
    client.until_page("sliced", "one").await?;
    client.until_page("sliced:81", "two").await
}

/// Traffic follows the Endpoints object until it is deleted.
async fn mirrored(client: &ClientPod<'_>) -> Result<()> {
    client.pods(&["one", "two"], json!({}), 8080).await?;
    client.service("custom", json!({"ports": [{"port": 80}]})).await?;
    let first = client.address("one").await?;
    let second = client.address("two").await?;
    let subsets = |ip: String| json!([{"addresses": [{"ip": ip}], "ports": [{"port": 8080}]}]);
    let endpoints = json!({"metadata": {"name": "custom"}, "subsets": subsets(first)});
    create::<Endpoints>(client.ctx, endpoints).await?;
    client.until_page("custom", "one").await?;
    let subsets: Vec<EndpointSubset> = serde_json::from_value(subsets(second))?;
    update::<Endpoints>(client.ctx, "custom", |all| all.subsets = Some(subsets.clone())).await?;
    client.until_page("custom", "two").await?;
    api::<Endpoints>(client.ctx).delete("custom", &Default::default()).await?;
    client.until_page("custom", "").await
}

async fn node_port(client: &ClientPod<'_>) -> Result<()> {
    client.pods(&["server"], json!({"app": "node-port"}), 80).await?;
    let spec =
        json!({"type": "NodePort", "selector": {"app": "node-port"}, "ports": [{"port": 80}]});
    let service = client.service("node-port", spec).await?;
    let port = service.spec.and_then(|s| s.ports?.first()?.node_port).context("a port")?;
    let nodes: Api<Node> = Api::all(client.ctx.client.clone());
    for node in nodes.list(&ListParams::default()).await? {
        let addresses = node.status.and_then(|s| s.addresses).unwrap_or_default();
        let ip = addresses.iter().find(|a| a.type_ == "InternalIP").context("an address")?;
        client.until_page(&format!("{}:{port}", ip.address), "server").await?;
    }
    client.until_page("node-port", "server").await
}

async fn dns_of_the_cluster(client: &ClientPod<'_>) -> Result<()> {
    let kubernetes = "kubernetes.default.svc.cluster.local";
    client.until_resolves("a", kubernetes, "10.43.0.1").await?;
    client.until_resolves("ptr", &reversed("10.43.0.1"), kubernetes).await?;
    let unknown = client.look_up("a", &client.name("nobody")).await?;
    ensure!(unknown.contains("NXDOMAIN"), "{unknown}");
    Ok(())
}

async fn dns_of_services(client: &ClientPod<'_>) -> Result<()> {
    client.pods(&["server"], json!({"app": "named"}), 80).await?;
    let ports = json!([{"name": "http", "port": 80, "protocol": "TCP"}]);
    let spec = json!({"selector": {"app": "named"}, "ports": ports});
    let service = client.service("named", spec.clone()).await?;
    let ip = service.spec.and_then(|s| s.cluster_ip).context("an address")?;
    let name = client.name("named");
    client.until_resolves("a", &name, &ip).await?;
    client.until_resolves("srv", &format!("_http._tcp.{name}"), &name).await?;
    client.until_resolves("ptr", &reversed(&ip), &name).await?;
    let mut headless = spec;
    headless["clusterIP"] = "None".into();
    client.service("headless", headless).await?;
    let pod = wait::<Pod>(client.ctx, "server", is_ready).await?;
    let ip = pod.status.and_then(|s| s.pod_ip).context("an address")?;
    client.until_resolves("a", &client.name("headless"), &ip).await?;
    let srv = format!("_http._tcp.{}", client.name("headless"));
    client.until_resolves("srv", &srv, &ip.replace('.', "-")).await?;
    let pod = format!("{}.{}.pod.cluster.local", ip.replace('.', "-"), client.ctx.namespace());
    client.until_resolves("a", &pod, &ip).await
}

async fn external_name(client: &ClientPod<'_>) -> Result<()> {
    let kubernetes = "kubernetes.default.svc.cluster.local";
    client.service("away", json!({"type": "ExternalName", "externalName": kubernetes})).await?;
    client.until_resolves("cname", &client.name("away"), kubernetes).await?;
    // The answer contains the whole CNAME chain.
    client.until_resolves("a", &client.name("away"), "10.43.0.1").await
}

/// Creates a pod with a hostname under a headless Service, and returns its IP.
async fn named_pod(client: &ClientPod<'_>) -> Result<String> {
    let spec = json!({"clusterIP": "None", "selector": {"app": "host"}, "ports": [{"port": 80}]});
    client.service("below", spec).await?;
    let mut pod = web_pod("named-pod", json!({"app": "host"}));
    pod["spec"]["hostname"] = "querier".into();
    pod["spec"]["subdomain"] = "below".into();
    let pod = create::<Pod>(client.ctx, pod).await?;
    let pod = wait::<Pod>(client.ctx, &pod.name_any(), is_ready).await?;
    pod.status.and_then(|s| s.pod_ip).context("an address")
}

async fn hostname(client: &ClientPod<'_>) -> Result<()> {
    let ip = named_pod(client).await?;
    let name = format!("querier.{}", client.name("below"));
    client.until_resolves("a", &name, &ip).await?;
    let hosts = exec(client.ctx, "named-pod", "web", &["cat", "/etc/hosts"]).await?;
    ensure!(hosts.contains(&name), "{hosts}");
    Ok(())
}

/// A pod resolves its own name from `/etc/hosts`.
async fn own_entries(client: &ClientPod<'_>) -> Result<()> {
    let ip = named_pod(client).await?;
    let hosts = exec(client.ctx, "named-pod", "web", &["cat", "/etc/hosts"]).await?;
    let name = format!("querier.{}", client.name("below"));
    let mut lines = hosts.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    ensure!(lines.any(|line| line == [ip.as_str(), name.as_str(), "querier"]), "{hosts}");
    let page = exec(client.ctx, "named-pod", "web", &["wget", "-qO-", "http://querier:8080/"]);
    ensure!(page.await?.contains("from querier"), "another pod responded");
    Ok(())
}

/// A pod with `dnsPolicy: None` has only the name servers that it specifies.
async fn name_servers(client: &ClientPod<'_>) -> Result<()> {
    let mut pod = web_pod("own-servers", json!({}));
    pod["spec"]["dnsPolicy"] = "None".into();
    pod["spec"]["dnsConfig"] =
        json!({"nameservers": ["192.0.2.53"], "searches": ["resolv.conf.local"]});
    create::<Pod>(client.ctx, pod).await?;
    wait::<Pod>(client.ctx, "own-servers", is_ready).await?;
    let conf = exec(client.ctx, "own-servers", "web", &["cat", "/etc/resolv.conf"]).await?;
    let lines: BTreeSet<&str> = conf.lines().map(str::trim).filter(|l| !l.is_empty()).collect();
    ensure!(lines == ["nameserver 192.0.2.53", "search resolv.conf.local"].into(), "{conf}");
    Ok(())
}

async fn hostname_of_no_service(client: &ClientPod<'_>) -> Result<()> {
    let ip = named_pod(client).await?;
    client.until_resolves("a", &client.name("below"), &ip).await?;
    let unknown = client.look_up("a", &format!("strange.{}", client.name("below"))).await?;
    ensure!(unknown.contains("NXDOMAIN"), "{unknown}");
    Ok(())
}

async fn partial_names(client: &ClientPod<'_>) -> Result<()> {
    client.pods(&["server"], json!({"app": "partial"}), 80).await?;
    let spec = json!({"selector": {"app": "partial"}, "ports": [{"port": 80}]});
    client.service("partial", spec).await?;
    let namespace = client.ctx.namespace();
    for name in
        ["partial".to_owned(), format!("partial.{namespace}"), format!("partial.{namespace}.svc")]
    {
        client.until_page(&name, "server").await?;
    }
    Ok(())
}
