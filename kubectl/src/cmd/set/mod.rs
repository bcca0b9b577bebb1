//! The commands `set image`, `set env` and `set resources`. The others are in [`references`].

pub(super) mod common;
pub mod env;
pub mod references;

use common::{Common, objects, pod_spec, send};
use rkube_api::object::text;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::resource::{self, Info};
use rkube_cli::values::{entry, key_value};
use serde_json::Value;

/// Set specific features on objects.
#[derive(clap::Args, Debug)]
pub struct SetArgs {
    #[command(subcommand)]
    sub: Sub,
}

#[derive(clap::Subcommand, Debug)]
enum Sub {
    #[command(flatten)]
    Containers(ContainerSub),
    #[command(flatten)]
    Other(references::Other),
}

/// The subcommands that modify containers.
#[derive(clap::Subcommand, Debug)]
enum ContainerSub {
    /// Update the image of a pod template
    Image(Common),
    /// Update environment variables on a pod template
    Env {
        #[command(flatten)]
        common: Common,
        /// Containers to change; * selects all
        #[arg(long, short = 'c', default_value = "*")]
        containers: String,
        /// Print the variables without changing them
        #[arg(long)]
        list: bool,
        #[command(flatten)]
        source: env::EnvSource,
    },
    /// Update resource requests/limits on objects with pod templates
    Resources {
        #[command(flatten)]
        common: Common,
        /// Containers to change; * selects all
        #[arg(long, short = 'c', default_value = "*")]
        containers: String,
        /// Resource limits, such as cpu=200m,memory=512Mi
        #[arg(long)]
        limits: Option<String>,
        /// Resource requests, such as cpu=100m,memory=256Mi
        #[arg(long)]
        requests: Option<String>,
    },
}

impl SetArgs {
    /// Whether `--user` is a subject to bind.
    pub fn binds_users(&self) -> bool {
        matches!(self.sub, Sub::Other(references::Other::Subject(_)))
    }
}

pub async fn run(ctx: &Context, args: &SetArgs) -> Result<()> {
    let sub = match &args.sub {
        Sub::Containers(sub) => sub,
        Sub::Other(other) => return references::run(ctx, other).await,
    };
    let common = match sub {
        ContainerSub::Image(common)
        | ContainerSub::Env { common, .. }
        | ContainerSub::Resources { common, .. } => common,
    };
    let split = common.args.iter().position(|a| is_setting(a)).unwrap_or(common.args.len());
    let (resources, settings) = common.args.split_at(split);
    if resources.is_empty() && common.files.is_empty() {
        return Err(Error::msg(resource::NO_RESOURCES_MESSAGE));
    }
    let mut settings = settings.to_vec();
    let mut imported = Vec::new();
    if let ContainerSub::Env { source, .. } = sub {
        settings.extend(source.env.iter().cloned());
        imported = env::imported(ctx, source).await?;
    }
    let settings = settings.as_slice();
    check(sub, settings)?;
    let (infos, mut errors) = objects(ctx, &common.wanted(resources), common.local).await?;
    for info in &infos {
        if let Err(e) = set_on(ctx, sub, common, (settings, &imported), info).await {
            errors.push(e);
        }
    }
    Error::collect(errors)
}

fn is_setting(arg: &str) -> bool {
    arg.contains('=') || (arg.ends_with('-') && arg.len() > 1)
}

fn check(sub: &ContainerSub, settings: &[String]) -> Result<()> {
    match sub {
        ContainerSub::Image(_) if settings.is_empty() => {
            Err(Error::msg("at least one image update is required"))
        }
        ContainerSub::Env { list: false, source, .. }
            if settings.is_empty() && source.from.is_empty() =>
        {
            Err(Error::msg("at least one environment variable must be provided"))
        }
        ContainerSub::Resources { limits: None, requests: None, .. } => Err(Error::msg(
            "you must specify an update to requests or limits (in the form of --requests/--limits)",
        )),
        _ => Ok(()),
    }
}

async fn set_on(
    ctx: &Context,
    sub: &ContainerSub,
    common: &Common,
    (settings, imported): (&[String], &[Value]),
    info: &Info,
) -> Result<()> {
    let mut object = info.object.clone();
    let spec = pod_spec(&mut object)
        .ok_or_else(|| Error::msg(format!("{} has no pod template", info.shown())))?;
    let done = match sub {
        ContainerSub::Image(_) => {
            images(spec, settings)?;
            "image updated"
        }
        ContainerSub::Env { list: true, source, containers, .. } => {
            return env::list(ctx, chosen(spec, containers), info, source.resolve).await;
        }
        ContainerSub::Env { containers, source, .. } => {
            let containers = chosen(spec, containers);
            env::change(containers, settings, imported, source.overwrite)?;
            "env updated"
        }
        ContainerSub::Resources { containers, limits, requests, .. } => {
            for (field, amounts) in [("limits", limits), ("requests", requests)] {
                if let Some(amounts) = amounts {
                    self::resources(spec, containers, field, amounts)?;
                }
            }
            "resource requirements updated"
        }
    };
    send(ctx, common, info, object, done).await
}

/// The containers whose names match the pattern; `*` matches all.
fn chosen<'a>(spec: &'a mut Value, pattern: &str) -> Vec<&'a mut Value> {
    let Some(spec) = spec.as_object_mut() else { return Vec::new() };
    let fits = |name: &str| match pattern.strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => name == pattern,
    };
    spec.iter_mut()
        .filter(|(key, _)| *key == "containers" || *key == "initContainers")
        .flat_map(|(_, list)| list.as_array_mut().into_iter().flatten())
        .filter(|c| fits(text(&c["name"])))
        .collect()
}

fn images(spec: &mut Value, settings: &[String]) -> Result<()> {
    for setting in settings {
        let (name, image) = key_value(setting).ok_or_else(|| {
            Error::msg(format!("unexpected {setting:?}: CONTAINER=IMAGE is expected"))
        })?;
        let containers = chosen(spec, name);
        if containers.is_empty() {
            return Err(Error::msg(format!("unable to find container named {name:?}")));
        }
        for container in containers {
            container["image"] = image.into();
        }
    }
    Ok(())
}

fn resources(spec: &mut Value, pattern: &str, field: &str, amounts: &str) -> Result<()> {
    let amounts = amounts
        .split(',')
        .map(|a| {
            let (name, amount) = key_value(a).ok_or_else(|| {
                Error::msg(format!("invalid argument syntax {a}, expected <resource>=<value>"))
            })?;
            rkube_api::quantity::Quantity::parse(amount)
                .map_err(|e| Error::msg(format!("invalid quantity {amount:?}: {e}")))?;
            Ok((name.to_owned(), amount.to_owned()))
        })
        .collect::<Result<Vec<_>>>()?;
    let containers = chosen(spec, pattern);
    if containers.is_empty() {
        return Err(Error::msg(format!("unable to find container named {pattern}")));
    }
    for container in containers {
        let place = entry(container, &["resources", field]);
        for (name, amount) in &amounts {
            place[name.as_str()] = amount.clone().into();
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn image_env_and_resources_are_set() {
        let mut spec = json!({"containers": [{"name": "c", "image": "a", "env": [{"name": "X", "value": "1"}]}]});
        images(&mut spec, &["c=b".into()]).unwrap();
        let settings = ["X-".to_owned(), "A=B=C".to_owned()];
        env::change(chosen(&mut spec, "*"), &settings, &[], true).unwrap();
        resources(&mut spec, "c", "limits", "cpu=1,memory=1Gi").unwrap();
        assert_eq!(
            spec["containers"][0],
            json!({"name": "c", "image": "b", "env": [{"name": "A", "value": "B=C"}],
                "resources": {"limits": {"cpu": "1", "memory": "1Gi"}}})
        );
        let e = images(&mut spec, &["nope=x".into()]).unwrap_err();
        assert_eq!(e.to_string(), "error: unable to find container named \"nope\"");
    }
}
