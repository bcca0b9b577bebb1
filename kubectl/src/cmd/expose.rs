//! `expose`: creates a Service for an existing object.

use crate::cmd::create::make::without_default_namespace;
use rkube_api::object::list;
use rkube_cli::annotation::modified;
use rkube_cli::change::{ChangeFlags, DryRun};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::manifest::{FileFlags, Manifest};
use rkube_cli::printers::text::plain;
use rkube_cli::resource::{self, Info, ObjectQuery};
use serde_json::{Value, json};

/// Expose a resource as a new service.
#[derive(clap::Args, Debug)]
pub struct ExposeArgs {
    /// TYPE NAME or TYPE/NAME
    resources: Vec<String>,
    #[command(flatten)]
    files: FileFlags,
    /// Name of the service
    #[arg(long)]
    name: Option<String>,
    /// Port of the service
    #[arg(long)]
    port: Option<i64>,
    /// Number or name of the port on the pods
    #[arg(long)]
    target_port: Option<String>,
    /// Protocol: TCP, UDP or SCTP
    #[arg(long, default_value = "TCP")]
    protocol: String,
    /// Service type: ClusterIP, NodePort, LoadBalancer or ExternalName
    #[arg(long = "type", default_value = "", hide_default_value = true)]
    kind: String,
    /// Cluster IP, or None for a headless service
    #[arg(long)]
    cluster_ip: Option<String>,
    /// Selector of the pods, as key=value,key=value
    #[arg(long)]
    selector: Option<String>,
    /// Labels of the service, as key=value,key=value
    #[arg(long, short = 'l')]
    labels: Option<String>,
    /// Additional external IP of the service
    #[arg(long)]
    external_ip: Option<String>,
    /// IP address to request from the load balancer
    #[arg(long)]
    load_balancer_ip: Option<String>,
    /// Session affinity: None or ClientIP
    #[arg(long)]
    session_affinity: Option<String>,
    /// JSON patch to apply to the generated object
    #[arg(long)]
    overrides: Option<String>,
    /// Patch type of --overrides: merge, json or strategic
    #[arg(long, default_value = "merge")]
    override_type: String,
    /// Store the configuration in the last-applied annotation, for later use by apply
    #[arg(long)]
    save_config: bool,
    #[command(flatten)]
    change: ChangeFlags,
}

pub async fn run(ctx: &Context, args: &ExposeArgs) -> Result<()> {
    let query =
        ObjectQuery { args: &args.resources, files: Some(&args.files), ..Default::default() };
    let (infos, mut errors) = resource::fetch(ctx, &query).await?;
    for info in &infos {
        let made = match service(args, info) {
            Ok(service) => send(ctx, args, service).await,
            Err(e) => Err(e),
        };
        errors.extend(made.err());
    }
    Error::collect(errors)
}

async fn send(ctx: &Context, args: &ExposeArgs, service: Value) -> Result<()> {
    let info = resource::from_manifest(ctx, Manifest::from_object(service)).await?;
    let mut object = info.object.clone();
    if args.change.dry_run != DryRun::Client {
        let path = format!("{}{}", info.collection(), args.change.query_text("kubectl-expose"));
        object = ctx.http().await?.post(&path, &info.object).await?;
    } else {
        without_default_namespace(ctx, &mut object);
    }
    args.change.report(ctx, &info, &object, "exposed")
}

fn service(args: &ExposeArgs, info: &Info) -> Result<Value> {
    let name = args.name.clone().unwrap_or_else(|| info.name.clone());
    let selector = match &args.selector {
        Some(text) => Value::Object(super::run::pairs(text.split(','))?),
        None => selector(info)?,
    };
    let labels = match &args.labels {
        Some(text) => Value::Object(super::run::pairs(text.split(','))?),
        None => info.object["metadata"]["labels"].clone(),
    };
    let mut spec = json!({"selector": selector, "ports": ports(args, info)?});
    if !args.kind.is_empty() {
        spec["type"] = args.kind.clone().into();
    }
    if let Some(ip) = &args.cluster_ip {
        spec["clusterIP"] = ip.clone().into();
    }
    if let Some(ip) = &args.external_ip {
        spec["externalIPs"] = json!([ip]);
    }
    if let Some(ip) = &args.load_balancer_ip {
        spec["loadBalancerIP"] = ip.clone().into();
    }
    if let Some(affinity) = &args.session_affinity {
        spec["sessionAffinity"] = affinity.clone().into();
    }
    let mut metadata = json!({"name": name});
    if labels.is_object() {
        metadata["labels"] = labels;
    }
    let mut object = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec,
        "status": {"loadBalancer": {}},
    });
    if let Some(text) = &args.overrides {
        super::run::apply_overrides(&mut object, text, &args.override_type)?;
    }
    Ok(if args.save_config { modified(&object) } else { object })
}

fn selector(info: &Info) -> Result<Value> {
    let object = &info.object;
    let found = match info.resource.kind.as_str() {
        "Pod" => &object["metadata"]["labels"],
        "Service" | "ReplicationController" => &object["spec"]["selector"],
        _ => &object["spec"]["selector"]["matchLabels"],
    };
    match found.as_object().filter(|m| !m.is_empty()) {
        Some(_) => Ok(found.clone()),
        None if info.resource.kind == "Pod" => Err(Error::msg(
            "couldn't retrieve selectors via --selector flag or introspection: the pod has no labels and cannot be exposed",
        )),
        None => Err(Error::msg(
            "couldn't retrieve selectors via --selector flag or introspection: the object selects no pods by label",
        )),
    }
}

fn ports(args: &ExposeArgs, info: &Info) -> Result<Vec<Value>> {
    let target = |port: i64| match &args.target_port {
        Some(text) => text.parse::<i64>().map_or_else(|_| json!(text), |n| json!(n)),
        None => json!(port),
    };
    if let Some(port) = args.port {
        return Ok(vec![
            json!({"port": port, "protocol": args.protocol, "targetPort": target(port)}),
        ]);
    }
    let spec = match info.resource.kind.as_str() {
        "Pod" => &info.object["spec"],
        _ => &info.object["spec"]["template"]["spec"],
    };
    let container_ports: Vec<(i64, String)> = list(&spec["containers"])
        .iter()
        .flat_map(|c| list(&c["ports"]))
        .filter_map(|p| Some((p["containerPort"].as_i64()?, plain(&p["protocol"]))))
        .collect();
    if container_ports.is_empty() {
        return Err(Error::msg("couldn't find port via --port flag or introspection"));
    }
    let several = container_ports.len() > 1;
    Ok(container_ports
        .iter()
        .enumerate()
        .map(|(i, (port, protocol))| {
            let protocol = if protocol.is_empty() { "TCP" } else { protocol };
            let mut service_port =
                json!({"port": port, "protocol": protocol, "targetPort": target(*port)});
            if several {
                service_port["name"] = format!("port-{}", i + 1).into();
            }
            service_port
        })
        .collect())
}
