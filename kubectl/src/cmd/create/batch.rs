//! The commands `create deployment`, `create job` and `create cronjob`.

use crate::cmd::create::make::{CreateFlags, create_from_flags};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::resource;
use serde_json::{Value, json};

#[derive(clap::Args, Debug)]
pub struct DeploymentArgs {
    /// Name of the object to create
    name: String,
    /// Container image; may be repeated, once per container
    #[arg(long, required = true, value_delimiter = ',')]
    image: Vec<String>,
    /// Number of replicas
    #[arg(long, short = 'r', default_value_t = 1)]
    replicas: i32,
    /// Port that the container listens on
    #[arg(long)]
    port: Option<i32>,
    /// Command to run in the container
    #[arg(last = true)]
    command: Vec<String>,
    #[command(flatten)]
    flags: CreateFlags,
}

#[derive(clap::Args, Debug)]
pub struct JobArgs {
    /// Name of the object to create
    name: String,
    /// Container image
    #[arg(long, default_value = "", hide_default_value = true)]
    image: String,
    /// Job or cron job to create the job from, such as cronjob/NAME
    #[arg(long, default_value = "", hide_default_value = true)]
    from: String,
    /// Command to run in the container
    #[arg(last = true)]
    command: Vec<String>,
    #[command(flatten)]
    flags: CreateFlags,
}

#[derive(clap::Args, Debug)]
pub struct CronJobArgs {
    /// Name of the object to create
    name: String,
    /// Container image
    #[arg(long, required = true)]
    image: String,
    /// Schedule in cron syntax
    #[arg(long, required = true)]
    schedule: String,
    /// Restart policy: OnFailure or Never
    #[arg(long, default_value = "", hide_default_value = true)]
    restart: String,
    /// Command to run in the container
    #[arg(last = true)]
    command: Vec<String>,
    #[command(flatten)]
    flags: CreateFlags,
}

pub async fn deployment(ctx: &Context, args: &DeploymentArgs) -> Result<()> {
    create_from_flags(ctx, &args.flags, "deployment", deployment_object(args)?).await
}

fn deployment_object(args: &DeploymentArgs) -> Result<Value> {
    if args.image.len() > 1 && !args.command.is_empty() {
        return Err(Error::msg("cannot specify multiple --image options and command"));
    }
    let mut containers: Vec<Value> = args
        .image
        .iter()
        .map(|image| json!({"name": container_name(image), "image": image, "resources": {}}))
        .collect();
    if !args.command.is_empty() {
        containers[0]["command"] = json!(args.command);
    }
    if let Some(port) = args.port {
        containers[0]["ports"] = json!([{"containerPort": port}]);
    }
    let labels = json!({"app": args.name});
    Ok(json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": args.name, "labels": labels},
        "spec": {
            "replicas": args.replicas, "selector": {"matchLabels": labels}, "strategy": {},
            "template": {"metadata": {"labels": labels}, "spec": {"containers": containers}},
        },
        "status": {},
    }))
}

/// The container name for an image: `registry/path/nginx:1` gives `nginx`.
fn container_name(image: &str) -> String {
    let last = image.rsplit('/').next().unwrap_or(image);
    let bare = last.split(['@', ':']).next().unwrap_or(last);
    bare.to_lowercase().replace(['_', '.'], "-")
}

pub async fn job(ctx: &Context, args: &JobArgs) -> Result<()> {
    if args.image.is_empty() == args.from.is_empty() {
        return Err(Error::msg("either --image or --from must be specified"));
    }
    if !args.from.is_empty() && !args.command.is_empty() {
        return Err(Error::msg("cannot specify --from and command"));
    }
    let object = match args.from.as_str() {
        "" => {
            let pod = pod(&args.name, &args.image, &args.command, "Never");
            json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": args.name},
                "spec": {"template": {"metadata": {}, "spec": pod}}, "status": {}})
        }
        from => job_from(ctx, &args.name, from).await?,
    };
    create_from_flags(ctx, &args.flags, "job", object).await
}

fn pod(name: &str, image: &str, command: &[String], restart: &str) -> Value {
    let mut container = json!({"name": name, "image": image, "resources": {}});
    if !command.is_empty() {
        container["command"] = json!(command);
    }
    json!({"containers": [container], "restartPolicy": restart})
}

/// The Job that a CronJob would create now.
async fn job_from(ctx: &Context, name: &str, from: &str) -> Result<Value> {
    let (kind, source) = from.split_once('/').unwrap_or(("", from));
    let resource = ctx.resource(if kind.is_empty() { "cronjob" } else { kind }).await?;
    if resource.kind != "CronJob" {
        return Err(Error::msg(format!(
            "from must be an existing cronjob: unknown object type {}",
            resource.kind
        )));
    }
    let info = resource::bare(ctx, resource, source).await?;
    let cron = ctx.http().await?.get(&info.path()).await?;
    let template = &cron["spec"]["jobTemplate"];
    let mut metadata = json!({"name": name, "annotations": {"cronjob.kubernetes.io/instantiate": "manual"},
        "ownerReferences": [{"apiVersion": info.resource.api_version(), "kind": "CronJob",
            "name": cron["metadata"]["name"], "uid": cron["metadata"]["uid"], "controller": true}]});
    for (k, v) in template["metadata"]["annotations"].as_object().into_iter().flatten() {
        metadata["annotations"][k] = v.clone();
    }
    if template["metadata"]["labels"].is_object() {
        metadata["labels"] = template["metadata"]["labels"].clone();
    }
    Ok(json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata,
        "spec": template["spec"], "status": {}}))
}

pub async fn cron_job(ctx: &Context, args: &CronJobArgs) -> Result<()> {
    let restart = match args.restart.as_str() {
        "" | "OnFailure" => "OnFailure",
        "Never" => "Never",
        other => {
            return Err(Error::msg(format!(
                "invalid restart policy: {other}; must be OnFailure or Never"
            )));
        }
    };
    let pod = pod(&args.name, &args.image, &args.command, restart);
    let object = json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": args.name},
        "spec": {"schedule": args.schedule, "jobTemplate": {"metadata": {"name": args.name},
            "spec": {"template": {"metadata": {}, "spec": pod}}}}, "status": {}});
    create_from_flags(ctx, &args.flags, "cronjob", object).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_name_is_derived_from_the_image() {
        for (image, name) in
            [("nginx", "nginx"), ("r.io:5000/a/web_x:1.2", "web-x"), ("b@sha256:00", "b")]
        {
            assert_eq!(container_name(image), name);
        }
    }
}
