//! `set selector`, `set serviceaccount` and `set subject`: update fields that refer to other objects.

use super::common::{Common, objects, pod_spec, send};
use crate::cmd::create::policy::selector_value;
use crate::cmd::create::rbac::{named_subjects, service_account_subject};
use rkube_api::object::list;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::resource::{self, Info};
use serde_json::Value;

#[derive(clap::Args, Debug)]
pub struct SubjectArgs {
    #[command(flatten)]
    common: Common,
    /// Users to bind
    #[arg(long, value_delimiter = ',')]
    user: Vec<String>,
    /// Groups to bind
    #[arg(long, value_delimiter = ',')]
    group: Vec<String>,
    /// Service accounts to bind, as namespace:name
    #[arg(long, value_delimiter = ',')]
    serviceaccount: Vec<String>,
}

#[derive(clap::Args, Debug)]
pub struct SelectorArgs {
    #[command(flatten)]
    common: Common,
    /// Resource version that the object must have
    #[arg(long, default_value = "", hide_default_value = true)]
    resource_version: String,
}

#[derive(clap::Subcommand, Debug)]
pub enum Other {
    /// Set the selector on a resource
    Selector(SelectorArgs),
    /// Update the service account of a resource
    #[command(alias = "sa")]
    Serviceaccount(Common),
    /// Update the user, group, or service account in a role binding or cluster role binding
    Subject(SubjectArgs),
}

pub async fn run(ctx: &Context, other: &Other) -> Result<()> {
    match other {
        Other::Selector(args) => selector(ctx, args).await,
        Other::Serviceaccount(common) => service_account(ctx, common).await,
        Other::Subject(args) => subject(ctx, args).await,
    }
}

/// `set serviceaccount TYPE NAME ACCOUNT`
async fn service_account(ctx: &Context, common: &Common) -> Result<()> {
    let Some((account, resources)) = common.args.split_last() else {
        return Err(Error::msg("serviceaccount is required"));
    };
    for_each(ctx, common, resources, |info, object| {
        let spec = pod_spec(object)
            .ok_or_else(|| Error::msg(format!("{} has no pod template", info.shown())))?;
        spec["serviceAccountName"] = account.clone().into();
        if spec.get("serviceAccount").is_some() {
            spec["serviceAccount"] = account.clone().into();
        }
        Ok("serviceaccount updated")
    })
    .await
}

/// `set selector TYPE NAME EXPRESSIONS`
async fn selector(ctx: &Context, args: &SelectorArgs) -> Result<()> {
    let Some((expressions, resources)) = args
        .common
        .args
        .split_last()
        .filter(|(_, r)| !r.is_empty() || !args.common.files.is_empty())
    else {
        return Err(Error::msg(
            "one or more resources must be specified as <resource> <name> or <resource>/<name>",
        ));
    };
    let new = selector_value(expressions)?;
    for_each(ctx, &args.common, resources, |info, object| {
        if info.resource.kind != "Service" {
            return Err(Error::msg(format!(
                "setting a selector is only supported for Services, not {}",
                info.resource.kind
            )));
        }
        if !args.resource_version.is_empty() {
            object["metadata"]["resourceVersion"] = args.resource_version.clone().into();
        }
        if new["matchExpressions"].is_array() {
            return Err(Error::msg(format!(
                "match expression {} not supported on this object",
                new["matchExpressions"]
            )));
        }
        object["spec"]["selector"] = new["matchLabels"].clone();
        Ok("selector updated")
    })
    .await
}

/// `set subject TYPE NAME --user …`
async fn subject(ctx: &Context, args: &SubjectArgs) -> Result<()> {
    if args.user.is_empty() && args.group.is_empty() && args.serviceaccount.is_empty() {
        return Err(Error::msg(
            "you must specify at least one value of user, group or serviceaccount",
        ));
    }
    let namespace = ctx.namespace().await?;
    let mut new = named_subjects(&args.user, &args.group);
    for account in &args.serviceaccount {
        let account =
            if account.contains(':') { account.clone() } else { format!("{namespace}:{account}") };
        new.push(service_account_subject(&account)?);
    }
    for_each(ctx, &args.common, &args.common.args, |info, object| {
        if !info.resource.kind.ends_with("RoleBinding") {
            return Err(Error::msg(
                "setting subjects is only supported for RoleBinding/ClusterRoleBinding",
            ));
        }
        let mut subjects: Vec<Value> = list(&object["subjects"]).to_vec();
        for subject in &new {
            if !subjects.contains(subject) {
                subjects.push(subject.clone());
            }
        }
        object["subjects"] = subjects.into();
        Ok("subjects updated")
    })
    .await
}

async fn for_each(
    ctx: &Context,
    common: &Common,
    resources: &[String],
    change: impl Fn(&Info, &mut Value) -> Result<&'static str>,
) -> Result<()> {
    if resources.is_empty() && common.files.is_empty() {
        return Err(Error::msg(resource::NO_RESOURCES_MESSAGE));
    }
    let query = common.wanted(resources);
    let (infos, mut errors) = objects(ctx, &query, common.local).await?;
    for info in &infos {
        let mut object = info.object.clone();
        let result = match change(info, &mut object) {
            Ok(done) => send(ctx, common, info, object, done).await,
            Err(e) => Err(e),
        };
        errors.extend(result.err());
    }
    Error::collect(errors)
}
