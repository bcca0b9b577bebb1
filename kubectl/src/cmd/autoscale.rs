//! `autoscale`: creates a HorizontalPodAutoscaler for a scalable object.

use crate::cmd::create::make::without_default_namespace;
use rkube_cli::annotation::modified;
use rkube_cli::change::{ChangeFlags, DryRun};
use rkube_cli::client::query;
use rkube_cli::context::Context;
use rkube_cli::discovery::ApiResource;
use rkube_cli::error::{Error, Result};
use rkube_cli::manifest::FileFlags;
use rkube_cli::resource::{self, Info, ObjectQuery};
use serde_json::{Value, json};

/// Autoscale a deployment, replica set, stateful set, or replication controller.
#[derive(clap::Args, Debug)]
pub struct AutoscaleArgs {
    /// TYPE NAME or TYPE/NAME
    resources: Vec<String>,
    #[command(flatten)]
    files: FileFlags,
    /// Minimum number of replicas
    #[arg(long, default_value_t = -1, allow_negative_numbers = true, hide_default_value = true)]
    min: i32,
    /// Maximum number of replicas
    #[arg(long, default_value_t = -1, allow_negative_numbers = true, hide_default_value = true)]
    max: i32,
    /// Target CPU utilization, in percent of the requested CPU
    #[arg(long, default_value_t = -1, allow_negative_numbers = true, hide_default_value = true)]
    cpu_percent: i32,
    /// Name of the autoscaler
    #[arg(long, default_value = "", hide_default_value = true)]
    name: String,
    /// Store the configuration in the last-applied annotation, for later use by apply
    #[arg(long)]
    save_config: bool,
    #[command(flatten)]
    change: ChangeFlags,
}

pub async fn run(ctx: &Context, args: &AutoscaleArgs) -> Result<()> {
    args.change.output.format(true)?;
    if args.max == -1 {
        return Err(Error::msg("required flag(s) \"max\" not set"));
    }
    if args.max < 1 {
        return Err(Error::msg(format!(
            "--max=MAXPODS is required and must be at least 1, max: {}",
            args.max
        )));
    }
    if args.max < args.min {
        return Err(Error::msg(format!(
            "--max=MAXPODS must be larger or equal to --min=MINPODS, max: {}, min: {}",
            args.max, args.min
        )));
    }
    let query =
        ObjectQuery { args: &args.resources, files: Some(&args.files), ..Default::default() };
    let (infos, mut errors) = resource::fetch(ctx, &query).await?;
    for info in &infos {
        errors.extend(autoscale_object(ctx, args, info).await.err());
    }
    Error::collect(errors)
}

async fn autoscale_object(ctx: &Context, args: &AutoscaleArgs, info: &Info) -> Result<()> {
    if !has_scale(ctx, &info.resource).await? {
        let ApiResource { group, version, plural, kind, .. } = &info.resource;
        return Err(Error::msg(format!(
            "cannot autoscale a {kind}: could not find scale subresource for {group}/{version}, \
             Resource={plural} in discovery information"
        )));
    }
    let made =
        resource::from_object(ctx, autoscaler(args, info), args.change.dry_run == DryRun::Client)
            .await?;
    let mut object = made.object.clone();
    if args.save_config {
        object = modified(&object);
    }
    if args.change.dry_run != DryRun::Client {
        let path =
            format!("{}{}", made.collection(), query(&args.change.query("kubectl-autoscale")));
        let response = ctx.http().await?.post(&path, &object).await;
        object = response.map_err(|e| resource::no_such_type(e, &made.resource))?;
    } else {
        without_default_namespace(ctx, &mut object);
    }
    args.change.report(ctx, &made, &object, "autoscaled")
}

/// Whether a type has a scale subresource. Discovery is queried only for types other than the built-in workloads.
async fn has_scale(ctx: &Context, resource: &ApiResource) -> Result<bool> {
    let kind = resource.kind.as_str();
    if matches!(kind, "Deployment" | "ReplicaSet" | "StatefulSet" | "ReplicationController") {
        return Ok(true);
    }
    let served = ctx.http().await?.get(&resource.base()).await?;
    let name = format!("{}/scale", resource.plural);
    Ok(served["resources"].as_array().is_some_and(|all| all.iter().any(|r| r["name"] == name)))
}

fn autoscaler(args: &AutoscaleArgs, info: &Info) -> Value {
    let name = if args.name.is_empty() { &info.name } else { &args.name };
    let mut spec = json!({"maxReplicas": args.max, "scaleTargetRef": {
        "apiVersion": info.resource.api_version(), "kind": info.resource.kind, "name": info.name}});
    if args.min > 0 {
        spec["minReplicas"] = args.min.into();
    }
    if args.cpu_percent >= 0 {
        spec["metrics"] = json!([{"type": "Resource", "resource": {"name": "cpu",
            "target": {"type": "Utilization", "averageUtilization": args.cpu_percent}}}]);
    }
    json!({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler",
        "metadata": {"name": name}, "spec": spec,
        "status": {"currentMetrics": null, "desiredReplicas": 0}})
}
