//! Suggests a command after a failure, if the user has typed a name in another form than the command takes.

use rkube_api::extensions::compose::{PROJECT, SERVICE};
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{list, text};
use rkube_cli::client::{escape, query};
use rkube_cli::context::Context;
use rkube_cli::discovery;
use rkube_cli::error::{Error, did_you_mean};
use rkube_why::remedy::command;

/// The kinds whose objects users know by name.
const KINDS: [Kind; 9] = [
    kinds::DEPLOYMENT,
    kinds::STATEFUL_SET,
    kinds::DAEMON_SET,
    kinds::CRON_JOB,
    kinds::JOB,
    kinds::POD,
    kinds::SERVICE,
    kinds::CLAIM,
    kinds::NODE,
];

/// Extends the error of `rkubectl VERB OPERANDS`, if the only operand is the name of an object and not a type.
pub async fn with_typed_names(
    ctx: &Context,
    verb: &str,
    operands: &[String],
    error: Error,
) -> Error {
    extended(error, &typed_names(ctx, verb, operands).await.unwrap_or_default())
}

async fn typed_names(ctx: &Context, verb: &str, operands: &[String]) -> Option<Vec<String>> {
    let [name] = operands else { return None };
    let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || "-.".contains(c));
    if !is_name || discovery::find(ctx.resources().await.ok()?, name).is_some() {
        return None;
    }
    let http = ctx.http().await.ok()?;
    let namespace = ctx.namespace().await.ok()?;
    let typed_namespace = ctx.flags.namespace.as_deref().unwrap_or_default();
    let mut commands = Vec::new();
    for kind in KINDS {
        if http.get(&kind.path(&namespace, &escape(name))).await.is_ok() {
            let object = format!("{}/{name}", kind.name.to_lowercase());
            commands.push(command(typed_namespace, "{} {}", &[verb, &object]));
        }
    }
    if http.get(&kinds::NAMESPACE.path("", &escape(name))).await.is_ok() {
        commands.push(command(name, "{}", &[verb]));
    }
    Some(commands)
}

/// Extends the error of `rkubectl logs NAME`, if `compose ps` shows that name for a container.
pub async fn with_compose_logs(ctx: &Context, name: &str, error: Error) -> Error {
    extended(error, &Vec::from_iter(compose_logs(ctx, name).await))
}

async fn compose_logs(ctx: &Context, name: &str) -> Option<String> {
    let (stem, number) = name.rsplit_once('-')?;
    number.parse::<u32>().ok()?;
    let namespace = ctx.namespace().await.ok()?;
    let path = kinds::POD.collection(&namespace) + &query(&[("labelSelector", SERVICE.to_owned())]);
    let pods = ctx.http().await.ok()?.get(&path).await.ok()?;
    list(&pods["items"]).iter().find_map(|pod| {
        let [project, service] =
            [PROJECT, SERVICE].map(|key| text(&pod["metadata"]["labels"][key]));
        let is_meant = stem == format!("{project}-{service}");
        is_meant.then(|| command(&namespace, "compose -p {} logs {}", &[project, service]))
    })
}

fn extended(error: Error, commands: &[String]) -> Error {
    if commands.is_empty() {
        return error;
    }
    Error::Plain(format!("{error}\n\n{}", did_you_mean(commands)))
}
