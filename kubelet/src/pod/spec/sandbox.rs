//! Builds a pod's CRI sandbox config (names, DNS, namespaces, cgroup) and its hosts file.

use super::security::of_sandbox;
use crate::config::KubeletConfig;
use crate::pod::spec::labels::{CLUSTER, POD_NAME, POD_NAMESPACE, POD_UID};
use crate::user_namespaces::{self, IDS_PER_POD};
use anyhow::{Context as _, Result};
use k8s_openapi::api::core::v1::{Pod, PodSpec, Sysctl};
use kube::ResourceExt;
use rkube_api::extensions::docker::{self, RESOLVER};
use rkube_cri::Map;
use rkube_cri::config::{DnsConfig, LinuxPodSandboxConfig, PodSandboxConfig, PodSandboxMetadata};
use rkube_net::dns::{aliases, embedded, upstream};
use rkube_net::{PortMapping, Protocol};
use rkube_process::host;
use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};

/// The maximum length of a DNS label; a pod's name may be longer.
const MAX_DNS_LABEL_LEN: usize = 63;
/// The maximum length of a Linux hostname.
const MAX_HOSTNAME_LEN: usize = 64;

/// The sandbox config of a pod.
///
/// # Errors
/// The pod's FQDN is too long for a Linux hostname, or its networks are malformed.
pub fn sandbox_config(
    pod: &Pod,
    attempt: u32,
    config: &KubeletConfig,
    host_resolv_conf: &str,
) -> Result<PodSandboxConfig> {
    let spec = pod.spec.clone().unwrap_or_default();
    let uid = pod.uid().unwrap_or_default();
    let namespace = pod.namespace().unwrap_or_default();
    let name = pod.name_any();
    let mut labels = pod.labels().clone();
    labels.extend(pod_labels(pod));
    labels.insert(CLUSTER.to_owned(), config.cluster_id.clone());
    let sysctls = spec.security_context.as_ref().and_then(|s| s.sysctls.clone());
    let has_few_ids = || user_namespaces::is_requested(pod) || host::in_user_namespace();
    let sysctl = |Sysctl { name, value }: Sysctl| match limit_ping_groups(&name, &value) {
        Some(limited) if has_few_ids() => (name, limited),
        _ => (name, value),
    };
    let (overhead, resources) = super::resources::of_sandbox(pod);
    Ok(PodSandboxConfig {
        // With host networking the sandbox shares the node's UTS namespace too, and runc rejects a hostname.
        hostname: match spec.host_network {
            Some(true) => String::new(),
            _ => kernel_hostname(&spec, &name, &namespace, config)?,
        },
        log_directory: config.log_dir(&namespace, &name, &uid).to_string_lossy().into_owned(),
        dns_config: Some(match networks(pod)? {
            Some(_) => docker_dns(&spec, host_resolv_conf),
            None => dns(&spec, &namespace, config, host_resolv_conf),
        }),
        labels,
        annotations: pod.annotations().clone(),
        linux: Some(LinuxPodSandboxConfig {
            cgroup_parent: config.cgroup_of(&uid),
            security_context: Some(of_sandbox(&spec)),
            sysctls: sysctls.into_iter().flatten().map(sysctl).collect(),
            overhead: Some(overhead),
            resources: Some(resources),
        }),
        metadata: Some(PodSandboxMetadata { name, uid, namespace, attempt }),
        // The node implements host ports with its own rules: the portmap plugin adds 40 ms to setup and 180 ms to
        // teardown.
        port_mappings: Vec::new(),
    })
}

/// The value for a `ping_group_range` that ends beyond the groups of a user namespace, which the kernel would reject.
/// Docker's default, and so that of Compose services, is such a range.
fn limit_ping_groups(name: &str, value: &str) -> Option<String> {
    const LAST_GROUP: u32 = IDS_PER_POD - 1;
    let (first, last) = value.trim().split_once(char::is_whitespace)?;
    let is_beyond = name.replace('/', ".") == "net.ipv4.ping_group_range"
        && last.trim().parse::<u32>().ok()? > LAST_GROUP;
    is_beyond.then(|| format!("{first} {LAST_GROUP}"))
}

/// Labels that identify the pod of a sandbox or container.
pub fn pod_labels(pod: &Pod) -> Map {
    let entries = [
        (POD_NAME, pod.name_any()),
        (POD_NAMESPACE, pod.namespace().unwrap_or_default()),
        (POD_UID, pod.uid().unwrap_or_default()),
    ];
    entries.map(|(key, value)| (key.to_owned(), value)).into()
}

fn hostname(spec: &PodSpec, name: &str, config: &KubeletConfig) -> String {
    if spec.host_network == Some(true) {
        return config.node_name.clone();
    }
    if let Some(own) = &spec.hostname_override {
        return own.clone();
    }
    let wanted = spec.hostname.as_ref().filter(|h| !h.is_empty());
    let mut hostname = wanted.cloned().unwrap_or_else(|| name.to_owned());
    hostname.truncate(MAX_DNS_LABEL_LEN);
    hostname.trim_end_matches(['-', '.']).to_owned()
}

/// The domain that follows a pod's hostname in cluster DNS, if the pod has a subdomain.
fn domain(spec: &PodSpec, namespace: &str, config: &KubeletConfig) -> Option<String> {
    let subdomain =
        spec.subdomain.as_ref().filter(|s| !s.is_empty() && spec.hostname_override.is_none())?;
    Some(format!("{subdomain}.{namespace}.svc.{}", config.cluster_domain))
}

/// The pod's kernel hostname: its short name, or its FQDN with `setHostnameAsFQDN`.
fn kernel_hostname(
    spec: &PodSpec,
    name: &str,
    namespace: &str,
    config: &KubeletConfig,
) -> Result<String> {
    let short = hostname(spec, name, config);
    let is_full = spec.set_hostname_as_fqdn == Some(true);
    if !is_full {
        return Ok(short);
    }
    match domain(spec, namespace, config) {
        None => Ok(short),
        Some(domain) => {
            let full = format!("{short}.{domain}");
            let length = full.len();
            (length <= MAX_HOSTNAME_LEN).then_some(full).with_context(|| {
                format!(
                    "spec.setHostnameAsFQDN cannot be applied: {short}.{domain} is too long \
                     ({MAX_HOSTNAME_LEN} characters is the max, {length} characters requested)"
                )
            })
        }
    }
}

fn dns(spec: &PodSpec, namespace: &str, config: &KubeletConfig, host: &str) -> DnsConfig {
    let host_network = spec.host_network == Some(true);
    let dns = match spec.dns_policy.as_deref().unwrap_or("ClusterFirst") {
        "None" => DnsConfig::default(),
        "Default" | "ClusterFirst" if host_network => parse_resolv_conf(host),
        "Default" => reachable(parse_resolv_conf(host), config),
        _ => cluster_dns(namespace, config, host),
    };
    with_dns_config(dns, spec)
}

/// A pod's Docker networks. As in Docker, a container on the host's network has none.
fn networks(pod: &Pod) -> Result<Option<docker::PodNetworks>> {
    let has_own_network = pod.spec.as_ref().is_some_and(|spec| spec.host_network != Some(true));
    let networks = docker::networks(&pod.metadata)?;
    Ok(if has_own_network { networks } else { None })
}

/// The `resolv.conf` of a pod with Docker networks. The cluster's search domains would reveal Services of other
/// networks, and musl would query any further name server in parallel and accept its NXDOMAIN for an alias.
fn docker_dns(spec: &PodSpec, host: &str) -> DnsConfig {
    let searches = match spec.dns_policy.as_deref() {
        Some("None") => Vec::new(),
        _ => parse_resolv_conf(host).searches,
    };
    let base = DnsConfig { servers: Vec::new(), searches, options: vec!["ndots:0".into()] };
    DnsConfig { servers: vec![RESOLVER.to_string()], ..with_dns_config(base, spec) }
}

/// The settings of a pod's embedded DNS server, except those of its sandbox; `None` if the pod has no Docker networks.
///
/// # Errors
/// The pod's networks are malformed.
pub fn embedded_dns(
    pod: &Pod,
    config: &KubeletConfig,
    host_resolv_conf: impl FnOnce() -> String,
) -> Result<Option<embedded::Settings>> {
    let Some((networks, spec)) = networks(pod)?.zip(pod.spec.as_ref()) else { return Ok(None) };
    let addresses = |dns: DnsConfig| -> Vec<SocketAddr> {
        let ips = dns.servers.iter().filter_map(|server| server.parse::<IpAddr>().ok());
        ips.filter(|ip| ip.to_canonical() != RESOLVER)
            .map(|ip| (ip, upstream::PORT).into())
            .collect()
    };
    let namespace = pod.namespace().unwrap_or_default();
    let own = addresses(with_dns_config(DnsConfig::default(), spec));
    let has_own_upstreams = !own.is_empty();
    let upstreams = if has_own_upstreams {
        own
    } else {
        addresses(dns(spec, &namespace, config, &host_resolv_conf()))
    };
    let client =
        aliases::Client { namespace, labels: pod.labels().clone(), networks, ips: Vec::new() };
    Ok(Some(embedded::Settings { client, upstreams, has_own_upstreams, ..Default::default() }))
}

fn with_dns_config(mut dns: DnsConfig, spec: &PodSpec) -> DnsConfig {
    if let Some(own) = &spec.dns_config {
        extend(&mut dns.servers, own.nameservers.iter().flatten());
        extend(&mut dns.searches, own.searches.iter().flatten());
        for option in own.options.iter().flatten() {
            let name = option.name.clone().unwrap_or_default();
            let full =
                option.value.as_ref().map_or(name.clone(), |value| format!("{name}:{value}"));
            dns.options.retain(|o| o.split(':').next() != Some(name.as_str()));
            dns.options.push(full);
        }
    }
    dns
}

fn extend<'a>(list: &mut Vec<String>, more: impl Iterator<Item = &'a String>) {
    for item in more {
        if !list.contains(item) {
            list.push(item.clone());
        }
    }
}

/// A pod cannot reach a nameserver on the host's loopback interface (systemd-resolved, dnsmasq), so it gets cluster
/// DNS, which forwards to that server.
fn reachable(mut dns: DnsConfig, config: &KubeletConfig) -> DnsConfig {
    let is_loopback_ip = |ip: &String| ip.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    if dns.servers.iter().any(is_loopback_ip) && !config.cluster_dns.is_empty() {
        dns.servers = config.cluster_dns.iter().map(ToString::to_string).collect();
    }
    dns
}

fn cluster_dns(namespace: &str, config: &KubeletConfig, host: &str) -> DnsConfig {
    let domain = &config.cluster_domain;
    let mut searches =
        vec![format!("{namespace}.svc.{domain}"), format!("svc.{domain}"), domain.clone()];
    extend(&mut searches, parse_resolv_conf(host).searches.iter());
    DnsConfig {
        servers: config.cluster_dns.iter().map(ToString::to_string).collect(),
        searches,
        options: vec!["ndots:5".to_owned()],
    }
}

fn parse_resolv_conf(text: &str) -> DnsConfig {
    let mut dns = DnsConfig::default();
    for line in text.lines() {
        let mut words = line.split_whitespace();
        match words.next() {
            Some("nameserver") => dns.servers.extend(words.next().map(str::to_owned)),
            // systemd writes a dot for an empty search list.
            Some("search") => {
                dns.searches = words.filter(|w| *w != ".").map(str::to_owned).collect()
            }
            Some("options") => dns.options = words.map(str::to_owned).collect(),
            _ => {}
        }
    }
    dns
}

/// The pod's `/etc/hosts`. A host-network pod gets the node's file plus its aliases.
pub fn hosts_file(pod: &Pod, ips: &[String], config: &KubeletConfig, node_hosts: &str) -> String {
    let spec = pod.spec.clone().unwrap_or_default();
    let mut text = String::from("# Kubernetes-managed hosts file.\n");
    if spec.host_network == Some(true) {
        text = format!("# Kubernetes-managed hosts file (host network).\n{node_hosts}\n");
    } else {
        text.push_str("127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n");
        text.push_str("fe00::0\tip6-localnet\nfe00::0\tip6-mcastprefix\n");
        text.push_str("fe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n");
        let name = hostname(&spec, &pod.name_any(), config);
        let namespace = pod.namespace().unwrap_or_default();
        let full = domain(&spec, &namespace, config).map(|domain| format!("{name}.{domain}\t"));
        for ip in ips {
            let _ = writeln!(text, "{ip}\t{}{name}", full.as_deref().unwrap_or_default());
        }
    }
    let aliases = spec.host_aliases.unwrap_or_default();
    if !aliases.is_empty() {
        text.push_str("\n# Entries added by HostAliases.\n");
        for alias in aliases {
            let _ =
                writeln!(text, "{}\t{}", alias.ip, alias.hostnames.unwrap_or_default().join("\t"));
        }
    }
    text
}

/// The lines of `/etc/hosts` for the annotation [`docker::HOST_GATEWAY`], in the IP families of `pod_ips`, which is
/// empty on the host's network.
///
/// # Errors
/// The annotation is malformed.
pub fn host_gateway_entries(
    pod: &Pod,
    pod_ips: &[IpAddr],
    config: &KubeletConfig,
) -> Result<String> {
    let names = docker::host_gateway_names(&pod.metadata)?.join("\t");
    if names.is_empty() {
        return Ok(String::new());
    }
    let is_reachable =
        |ip: &IpAddr| pod_ips.is_empty() || pod_ips.iter().any(|own| own.is_ipv4() == ip.is_ipv4());
    let gateway = config.host_gateway_ip.or(config.node_ip);
    let ips = gateway.into_iter().flat_map(|ips| ips.iter()).filter(is_reachable);
    Ok(ips.map(|ip| format!("{ip}\t{names}\n")).collect())
}

/// The pod's host port mappings.
pub fn host_ports(pod: &Pod) -> Vec<PortMapping> {
    let spec = pod.spec.as_ref();
    if spec.is_none_or(|s| s.host_network == Some(true)) {
        return Vec::new();
    }
    let ports =
        super::containers::specs(pod).flat_map(|(container, _)| container.ports.iter().flatten());
    ports
        .filter_map(|port| {
            let host_ip = port.host_ip.as_deref().and_then(|ip| ip.parse::<IpAddr>().ok());
            Some(PortMapping {
                protocol: Protocol::of(port.protocol.as_deref()).unwrap_or(Protocol::Tcp),
                host_ip: host_ip.filter(|ip| !ip.is_unspecified()),
                host_port: port.host_port.and_then(|p| u16::try_from(p).ok()).filter(|p| *p > 0)?,
                container_port: u16::try_from(port.container_port).ok()?,
            })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;
    use serde_json::json;

    fn pod(spec: serde_json::Value) -> Pod {
        let meta = json!({"name": "web-1", "namespace": "team", "uid": "u1"});
        serde_json::from_value(json!({"metadata": meta, "spec": spec})).unwrap()
    }

    #[test]
    fn only_a_ping_range_beyond_a_user_namespace_is_limited() {
        let ping = "net.ipv4.ping_group_range";
        assert_eq!(limit_ping_groups(ping, "0\t2147483647").as_deref(), Some("0 65535"));
        assert_eq!(limit_ping_groups(ping, "0 1000"), None);
        assert_eq!(limit_ping_groups("net.ipv4.tcp_rmem", "4096 131072"), None);
    }

    #[test]
    fn dns_config_follows_dns_policy() {
        let config = KubeletConfig::default();
        let host = "nameserver 9.9.9.9\nsearch corp.example\noptions timeout:1\n";
        let dns = |spec| {
            let pod = pod(spec);
            dns(&pod.spec.unwrap(), "team", &config, host)
        };
        let cluster = dns(json!({"containers": []}));
        assert_eq!(cluster.servers, ["10.43.0.10"]);
        assert_eq!(
            cluster.searches,
            ["team.svc.cluster.local", "svc.cluster.local", "cluster.local", "corp.example"]
        );
        assert_eq!(cluster.options, ["ndots:5"]);
        let on_host = dns(json!({"containers": [], "hostNetwork": true}));
        assert_eq!(on_host.servers, ["9.9.9.9"]);
        let own = dns(json!({"containers": [], "dnsPolicy": "None", "dnsConfig":
            {"nameservers": ["1.1.1.1"], "options": [{"name": "ndots", "value": "2"}]}}));
        assert_eq!((own.servers, own.options), (vec!["1.1.1.1".into()], vec!["ndots:2".into()]));
    }

    fn annotated(key: &str, value: &str, spec: serde_json::Value) -> Pod {
        let mut pod = pod(spec);
        pod.annotations_mut().insert(key.into(), value.into());
        pod
    }

    #[test]
    fn a_pod_with_docker_networks_queries_only_its_embedded_server() {
        let config = KubeletConfig::default();
        let host = "nameserver 192.0.2.9\nsearch corp\n";
        let dns = |spec| {
            let pod = annotated(docker::NETWORKS, "{}", spec);
            let dns = sandbox_config(&pod, 0, &config, host).unwrap().dns_config.unwrap();
            let server = embedded_dns(&pod, &config, || host.into()).unwrap();
            let upstreams = server.map(|server| format!("{:?}", server.upstreams));
            ([dns.servers, dns.searches, dns.options].concat().join(" "), upstreams)
        };
        assert_eq!(
            dns(json!({"containers": []})),
            ("127.0.0.11 corp ndots:0".into(), Some("[10.43.0.10:53]".into()))
        );
        let own = json!({"nameservers": ["127.0.0.11", "192.0.2.1"], "searches": ["lan"],
            "options": [{"name": "ndots", "value": "2"}]});
        assert_eq!(
            dns(json!({"containers": [], "dnsConfig": own})),
            ("127.0.0.11 corp lan ndots:2".into(), Some("[192.0.2.1:53]".into()))
        );
        assert_eq!(
            dns(json!({"containers": [], "hostNetwork": true})),
            ("192.0.2.9 corp".into(), None)
        );
    }

    #[test]
    fn host_gateway_is_the_node_unless_configured() {
        let pod = annotated(docker::HOST_GATEWAY, r#"["a", "b"]"#, json!({"containers": []}));
        let entries = |config: &KubeletConfig| {
            host_gateway_entries(&pod, &[[10, 42, 0, 9].into()], config).unwrap()
        };
        let node_ip = "10.99.0.11,fd00::11".parse().ok();
        let mut config = KubeletConfig { node_ip, ..KubeletConfig::default() };
        assert_eq!(entries(&config), "10.99.0.11\ta\tb\n");
        config.host_gateway_ip = "10.99.0.1".parse().ok();
        assert_eq!(entries(&config), "10.99.0.1\ta\tb\n");
    }

    #[test]
    fn loopback_resolver_is_replaced_by_cluster_dns() {
        let host = "nameserver 127.0.0.53\nsearch .\n";
        let servers = |spec| {
            let dns = dns(&pod(spec).spec.unwrap(), "team", &KubeletConfig::default(), host);
            assert_eq!(dns.searches, [""; 0]);
            dns.servers
        };
        let default = json!({"containers": [], "dnsPolicy": "Default"});
        assert_eq!(servers(default), ["10.43.0.10"]);
        let on_host = json!({"containers": [], "dnsPolicy": "Default", "hostNetwork": true});
        assert_eq!(servers(on_host), ["127.0.0.53"]);
    }

    #[test]
    fn hosts_file_lists_the_pod_and_host_aliases() {
        let pod = pod(json!({"containers": [], "subdomain": "db",
            "hostAliases": [{"ip": "1.2.3.4", "hostnames": ["a", "b"]}]}));
        let text = hosts_file(&pod, &["10.42.0.9".into()], &KubeletConfig::default(), "");
        assert!(text.contains("10.42.0.9\tweb-1.db.team.svc.cluster.local\tweb-1\n"), "{text}");
        assert!(text.contains("1.2.3.4\ta\tb\n"));
    }

    #[test]
    fn host_ports_are_collected_from_containers() {
        let pod = pod(json!({"containers": [{"name": "a", "ports": [
            {"containerPort": 80, "hostPort": 8080},
            {"containerPort": 53, "hostPort": 53, "protocol": "UDP", "hostIP": "127.0.0.2"},
            {"containerPort": 81}]}]}));
        let ports = host_ports(&pod);
        assert_eq!(ports.len(), 2);
        assert_eq!(
            (ports[0].host_port, ports[0].container_port, ports[0].host_ip),
            (8080, 80, None)
        );
        assert_eq!(ports[1].protocol, Protocol::Udp);
        assert_eq!(ports[1].host_ip, Some("127.0.0.2".parse().unwrap()));
    }

    #[test]
    fn sandbox_config_has_the_pods_cgroup_and_namespaces() {
        let config =
            sandbox_config(&pod(json!({"containers": []})), 2, &KubeletConfig::default(), "")
                .unwrap();
        let linux = config.linux.unwrap();
        assert_eq!(linux.cgroup_parent, "/rkube/podu1");
        let options = linux.security_context.unwrap().namespace_options.unwrap();
        assert_eq!((options.network, options.pid), (0, 1));
        assert_eq!(config.metadata.unwrap().attempt, 2);
        assert_eq!(config.hostname, "web-1");
    }

    #[test]
    fn host_network_pod_sets_no_hostname() {
        let pod = pod(json!({"containers": [], "hostNetwork": true}));
        assert_eq!(sandbox_config(&pod, 0, &KubeletConfig::default(), "").unwrap().hostname, "");
    }

    #[test]
    fn set_hostname_as_fqdn_sets_the_kernel_hostname() {
        let hostname = |spec| {
            let config = KubeletConfig::default();
            sandbox_config(&pod(spec), 0, &config, "").map(|config| config.hostname)
        };
        let full = json!({"containers": [], "subdomain": "db", "setHostnameAsFQDN": true});
        assert_eq!(hostname(full.clone()).unwrap(), "web-1.db.team.svc.cluster.local");
        let mut long = full.clone();
        long["hostname"] = "a".repeat(60).into();
        let error = hostname(long).error_text();
        assert!(error.contains("setHostnameAsFQDN") && error.contains("86 characters"), "{error}");
        let mut own = full;
        own["hostnameOverride"] = "b.example".into();
        assert_eq!(hostname(own).unwrap(), "b.example");
        assert_eq!(
            hostname(json!({"containers": [], "setHostnameAsFQDN": true})).unwrap(),
            "web-1"
        );
    }
}
