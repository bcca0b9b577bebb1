//! The commands `create service` and `create ingress`.

use crate::cmd::create::make::{CreateFlags, create_from_flags};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::values::key_value;
use serde_json::{Value, json};

#[derive(clap::Subcommand, Debug)]
pub enum Service {
    /// Create a ClusterIP service, reachable inside the cluster
    #[command(after_help = "Examples:
  # Forward port 80 to port 8080 of the pods labeled app=web
  rkubectl create service clusterip web --tcp=80:8080")]
    Clusterip {
        #[command(flatten)]
        service: ServiceArgs,
        /// Cluster IP, or None for a headless service
        #[arg(long)]
        clusterip: Option<String>,
    },
    /// Create a NodePort service, reachable on a port of every node
    #[command(after_help = "Examples:
  # Open port 30080 on every node
  rkubectl create service nodeport web --tcp=80:8080 --node-port=30080")]
    Nodeport {
        #[command(flatten)]
        service: ServiceArgs,
        /// Port to open on every node
        #[arg(long)]
        node_port: Option<i32>,
    },
    /// Create a LoadBalancer service, reachable at an external address
    #[command(after_help = "Examples:
  # Serve the pods labeled app=web on external port 8000
  rkubectl create service loadbalancer web --tcp=8000:8080")]
    Loadbalancer {
        #[command(flatten)]
        service: ServiceArgs,
    },
    /// Create an ExternalName service, an alias for a DNS name
    #[command(after_help = "Examples:
  # Make the name db resolve to an external host
  rkubectl create service externalname db --external-name=db.example.com")]
    Externalname {
        #[command(flatten)]
        service: ServiceArgs,
        /// DNS name that the service resolves to
        #[arg(long, required = true)]
        external_name: String,
    },
}

#[derive(clap::Args, Debug)]
pub struct ServiceArgs {
    /// Name of the object to create
    name: String,
    /// TCP port as port or port:targetPort; may be repeated
    #[arg(long, value_delimiter = ',')]
    tcp: Vec<String>,
    #[command(flatten)]
    flags: CreateFlags,
}

pub async fn service(ctx: &Context, service: &Service) -> Result<()> {
    let (args, kind) = match service {
        Service::Clusterip { service, .. } => (service, "ClusterIP"),
        Service::Nodeport { service, .. } => (service, "NodePort"),
        Service::Loadbalancer { service } => (service, "LoadBalancer"),
        Service::Externalname { service, .. } => (service, "ExternalName"),
    };
    let headless =
        matches!(service, Service::Clusterip { clusterip: Some(ip), .. } if ip == "None");
    let needless = headless || matches!(service, Service::Externalname { .. });
    if args.tcp.is_empty() && !needless {
        return Err(Error::msg("at least one tcp port specifier must be provided"));
    }
    let mut ports = args.tcp.iter().map(|p| service_port(p)).collect::<Result<Vec<_>>>()?;
    if let (Service::Nodeport { node_port: Some(n), .. }, Some(first)) =
        (service, ports.first_mut())
    {
        first["nodePort"] = json!(n);
    }
    let ports_missing = ports.is_empty();
    let mut spec = json!({"type": kind, "selector": {"app": args.name}, "ports": ports});
    if let Service::Externalname { external_name, .. } = service {
        spec["externalName"] = external_name.clone().into();
    }
    if ports_missing && let Some(map) = spec.as_object_mut() {
        map.remove("ports");
    }
    if let Service::Clusterip { clusterip: Some(ip), .. } = service {
        spec["clusterIP"] = ip.clone().into();
    }
    let object = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": args.name, "labels": {"app": args.name}}, "spec": spec,
        "status": {"loadBalancer": {}},
    });
    create_from_flags(ctx, &args.flags, "service", object).await
}

fn service_port(text: &str) -> Result<Value> {
    let (port, target) = text.split_once(':').unwrap_or((text, text));
    let number: i32 = port
        .parse()
        .map_err(|_| Error::msg(format!("invalid port {port:?}: a number is expected")))?;
    let target = target.parse::<i32>().map_or_else(|_| json!(target), |n| json!(n));
    Ok(
        json!({"name": text.replace(':', "-"), "port": number, "protocol": "TCP", "targetPort": target}),
    )
}

#[derive(clap::Args, Debug)]
pub struct IngressArgs {
    /// Name of the object to create
    name: String,
    /// Name of the ingress class
    #[arg(long, default_value = "", hide_default_value = true)]
    class: String,
    /// Rule as HOST/PATH=SERVICE:PORT[,tls[=SECRET]]; a PATH that ends in * matches as a prefix;
    /// may be repeated
    #[arg(long)]
    rule: Vec<String>,
    /// Backend for requests that match no rule, as SERVICE:PORT
    #[arg(long, default_value = "", hide_default_value = true)]
    default_backend: String,
    /// Annotation as KEY=VALUE; may be repeated
    #[arg(long)]
    annotation: Vec<String>,
    #[command(flatten)]
    flags: CreateFlags,
}

pub async fn ingress(ctx: &Context, args: &IngressArgs) -> Result<()> {
    create_from_flags(ctx, &args.flags, "ingress", ingress_object(args)?).await
}

fn ingress_object(args: &IngressArgs) -> Result<Value> {
    if args.default_backend.is_empty() && args.rule.is_empty() {
        return Err(Error::msg(
            "not enough information provided: every ingress has to either specify a default-backend (which catches all traffic) or a list of rules (which catch specific paths)",
        ));
    }
    let mut metadata = json!({"name": args.name});
    for pair in &args.annotation {
        let (k, v) = key_value(pair).ok_or_else(|| {
            Error::msg(format!("annotation {pair} is invalid and should be in format key=[value]"))
        })?;
        metadata["annotations"][k] = v.into();
    }
    let mut spec = json!({});
    if !args.class.is_empty() {
        spec["ingressClassName"] = args.class.clone().into();
    }
    if !args.default_backend.is_empty() {
        spec["defaultBackend"] = backend(&args.default_backend).ok_or_else(|| {
            Error::msg("default-backend should be in format servicename:serviceport")
        })?;
    }
    let (rules, tls) = ingress_rules(&args.rule)?;
    for (field, list) in [("rules", rules), ("tls", tls)] {
        if !list.is_empty() {
            spec[field] = list.into();
        }
    }
    Ok(json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata,
        "spec": spec, "status": {"loadBalancer": {}}}))
}

fn backend(text: &str) -> Option<Value> {
    let (service, port) = text.split_once(':').filter(|(s, p)| !s.is_empty() && !p.is_empty())?;
    let port = match port.parse::<i32>() {
        Ok(number) => json!({"number": number}),
        Err(_) => json!({"name": port}),
    };
    Some(json!({"service": {"name": service, "port": port}}))
}

/// The rules by host, in order of first appearance, and the TLS entries.
fn ingress_rules(texts: &[String]) -> Result<(Vec<Value>, Vec<Value>)> {
    let (mut rules, mut tls): (Vec<Value>, Vec<Value>) = Default::default();
    for text in texts {
        let wrong = || {
            Error::msg(format!(
                "rule {text} is invalid and should be in format host/path=svcname:svcport[,tls[=secret]]"
            ))
        };
        let (place, target) = text.split_once('=').ok_or_else(wrong)?;
        let (host, path) = place.split_once('/').ok_or_else(wrong)?;
        let (target, certificate) =
            target.split_once(',').map_or((target, None), |(t, c)| (t, Some(c)));
        let (path, kind) = match path.strip_suffix('*') {
            Some(start) => (start, "Prefix"),
            None => (path, "Exact"),
        };
        let path = json!({"path": format!("/{path}"), "pathType": kind, "backend": backend(target).ok_or_else(wrong)?});
        let same = |r: &&mut Value| r["host"].as_str().unwrap_or("") == host;
        match rules.iter_mut().find(same).and_then(|r| r["http"]["paths"].as_array_mut()) {
            Some(paths) => paths.push(path),
            None => {
                let mut rule = json!({"http": {"paths": [path]}});
                if !host.is_empty() {
                    rule["host"] = host.into();
                }
                rules.push(rule);
            }
        }
        if let Some(certificate) = certificate {
            let secret = match certificate.split_once('=') {
                Some(("tls", secret)) => secret,
                None if certificate == "tls" => "",
                _ => return Err(wrong()),
            };
            add_certificate(&mut tls, host, secret);
        }
    }
    Ok((rules, tls))
}

fn add_certificate(tls: &mut Vec<Value>, host: &str, secret: &str) {
    let same = |t: &&mut Value| t["secretName"].as_str().unwrap_or("") == secret;
    if let Some(hosts) = tls.iter_mut().find(same).and_then(|t| t["hosts"].as_array_mut()) {
        if !hosts.iter().any(|h| h == host) {
            hosts.push(host.into());
        }
        return;
    }
    let mut entry = json!({"hosts": [host]});
    if !secret.is_empty() {
        entry["secretName"] = secret.into();
    }
    tls.push(entry);
}
