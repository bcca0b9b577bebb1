//! The commands `create role`, `clusterrole`, `rolebinding`, `clusterrolebinding`, `serviceaccount` and `token`.

use crate::cmd::create::make::{CreateFlags, create_from_flags};
use rkube_cli::client::escape;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::printers::{Format, OutputFlags};
use rkube_cli::values::key_value;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

const RBAC_API_VERSION: &str = "rbac.authorization.k8s.io/v1";
/// The standard API verbs and the special verbs of RBAC.
const KNOWN_VERBS: [&str; 15] = [
    "*",
    "get",
    "delete",
    "list",
    "create",
    "update",
    "patch",
    "watch",
    "proxy",
    "deletecollection",
    "use",
    "bind",
    "approve",
    "sign",
    "escalate",
];

#[derive(clap::Args, Debug)]
pub struct RoleArgs {
    /// Name of the object to create
    name: String,
    /// Verbs to allow, such as get or list
    #[arg(long, value_delimiter = ',')]
    verb: Vec<String>,
    /// Resources that the rule applies to, such as pods, deployments.apps or pods/log
    #[arg(long, value_delimiter = ',')]
    resource: Vec<String>,
    /// Names of the objects to restrict the rule to
    #[arg(long)]
    resource_name: Vec<String>,
    #[command(flatten)]
    flags: CreateFlags,
}

#[derive(clap::Args, Debug)]
pub struct ClusterRoleArgs {
    #[command(flatten)]
    role: RoleArgs,
    /// Non-resource URLs that the rule applies to
    #[arg(long = "non-resource-url", value_delimiter = ',')]
    non_resource_url: Vec<String>,
    /// Labels of the cluster roles to aggregate
    #[arg(long, value_delimiter = ',', value_name = "KEY=VALUE")]
    aggregation_rule: Vec<String>,
}

#[derive(clap::Args, Debug)]
pub struct BindingArgs {
    /// Name of the object to create
    name: String,
    /// Cluster role to bind
    #[arg(long, default_value = "", hide_default_value = true)]
    clusterrole: String,
    /// Users to bind
    #[arg(long, value_delimiter = ',')]
    user: Vec<String>,
    /// Groups to bind
    #[arg(long, value_delimiter = ',')]
    group: Vec<String>,
    /// Service accounts to bind, as namespace:name
    #[arg(long, value_delimiter = ',')]
    serviceaccount: Vec<String>,
    #[command(flatten)]
    flags: CreateFlags,
}

#[derive(clap::Args, Debug)]
pub struct RoleBindingArgs {
    #[command(flatten)]
    binding: BindingArgs,
    /// Role to bind
    #[arg(long, default_value = "", hide_default_value = true)]
    role: String,
}

#[derive(clap::Args, Debug)]
pub struct TokenArgs {
    /// Name of the service account
    name: String,
    /// Audience of the token; may be repeated
    #[arg(long, value_delimiter = ',')]
    audience: Vec<String>,
    /// Requested lifetime of the token, such as 1h
    #[arg(long, value_parser = rkube_cli::duration::parse_flag, default_value = "0", hide_default_value = true)]
    duration: Duration,
    /// Kind of the object whose deletion invalidates the token: Pod, Secret or Node
    #[arg(long, default_value = "", hide_default_value = true)]
    bound_object_kind: String,
    /// Name of the bound object
    #[arg(long, default_value = "", hide_default_value = true)]
    bound_object_name: String,
    /// UID of the bound object
    #[arg(long, default_value = "", hide_default_value = true)]
    bound_object_uid: String,
    #[command(flatten)]
    output: OutputFlags,
}

pub async fn role(ctx: &Context, args: &RoleArgs) -> Result<()> {
    let verbs = verbs(ctx, &args.verb)?;
    if args.resource.iter().all(String::is_empty) {
        return Err(Error::msg("at least one resource must be specified"));
    }
    let rules = resource_rules(ctx, &verbs, args).await?;
    let object = json!({"apiVersion": RBAC_API_VERSION, "kind": "Role", "metadata": {"name": args.name}, "rules": rules});
    create_from_flags(ctx, &args.flags, "role", object).await
}

pub async fn cluster_role(ctx: &Context, args: &ClusterRoleArgs) -> Result<()> {
    let role = &args.role;
    let mut object = json!({"apiVersion": RBAC_API_VERSION, "kind": "ClusterRole", "metadata": {"name": role.name}});
    if !args.aggregation_rule.is_empty() {
        if [&role.verb, &role.resource, &role.resource_name, &args.non_resource_url]
            .iter()
            .any(|l| !l.is_empty())
        {
            return Err(Error::msg(
                "aggregation rule must be specified without nonResourceURLs, resources or resourceNames",
            ));
        }
        let mut labels = serde_json::Map::new();
        for pair in &args.aggregation_rule {
            let (k, v) = key_value(pair).ok_or_else(|| {
                Error::msg(format!("invalid argument {pair:?}: KEY=VALUE is expected"))
            })?;
            labels.insert(k.into(), v.into());
        }
        object["aggregationRule"] = json!({"clusterRoleSelectors": [{"matchLabels": labels}]});
        object["rules"] = Value::Null;
        return create_from_flags(ctx, &role.flags, "clusterrole", object).await;
    }
    let verbs = verbs(ctx, &role.verb)?;
    if role.resource.is_empty() && args.non_resource_url.is_empty() {
        return Err(Error::msg("one of resource or nonResourceURL must be specified"));
    }
    if role.resource.is_empty() && !role.resource_name.is_empty() {
        return Err(Error::msg("no resource is specified but resourceNames are"));
    }
    let mut rules = resource_rules(ctx, &verbs, role).await?;
    if !args.non_resource_url.is_empty() {
        rules.push(json!({"verbs": verbs, "nonResourceURLs": args.non_resource_url}));
    }
    object["rules"] = rules.into();
    create_from_flags(ctx, &role.flags, "clusterrole", object).await
}

/// Deduplicates the verbs and warns about unknown ones. `*` replaces all others.
fn verbs(ctx: &Context, given: &[String]) -> Result<Vec<String>> {
    let mut verbs: Vec<String> = Vec::new();
    for verb in given.iter().map(|v| v.trim()) {
        if verb == "*" {
            return Ok(vec!["*".into()]);
        }
        if !verbs.iter().any(|v| v == verb) {
            verbs.push(verb.into());
        }
    }
    if verbs.is_empty() {
        return Err(Error::msg("at least one verb must be specified"));
    }
    for verb in verbs.iter().filter(|v| !KNOWN_VERBS.contains(&v.as_str())) {
        ctx.io.note(format!("Warning: '{verb}' is not a standard resource verb"));
    }
    Ok(verbs)
}

/// kubectl prints this error without the `error:` prefix.
fn without_prefix(e: Error) -> Error {
    match e {
        Error::Message(text) => Error::Plain(text),
        other => other,
    }
}

/// Builds one rule for each API group, sorted by group name.
async fn resource_rules(ctx: &Context, verbs: &[String], args: &RoleArgs) -> Result<Vec<Value>> {
    let mut by_group: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for typed in args.resource.iter().filter(|r| !r.is_empty()) {
        let (typed, sub) =
            typed.split_once('/').map_or((typed.as_str(), None), |(t, s)| (t, Some(s)));
        if typed == "*" && args.resource.len() == 1 {
            return Err(Error::msg("can not specify '*' as a resource: name the resources"));
        }
        let found = ctx.resource(typed).await.map_err(without_prefix)?;
        let name = match sub {
            Some(sub) => format!("{}/{sub}", found.plural),
            None => found.plural,
        };
        let names = by_group.entry(found.group).or_default();
        if !names.contains(&name) {
            names.push(name);
        }
    }
    let rules = by_group.into_iter().map(|(group, resources)| {
        let mut rule = json!({"verbs": verbs, "apiGroups": [group], "resources": resources});
        if !args.resource_name.is_empty() {
            rule["resourceNames"] = json!(args.resource_name);
        }
        rule
    });
    Ok(rules.collect())
}

pub async fn role_binding(ctx: &Context, args: &RoleBindingArgs) -> Result<()> {
    let cluster = &args.binding.clusterrole;
    if cluster.is_empty() == args.role.is_empty() {
        return Err(Error::msg("exactly one of clusterrole or role must be specified"));
    }
    let (kind, name) =
        if cluster.is_empty() { ("Role", &args.role) } else { ("ClusterRole", cluster) };
    let object = binding("RoleBinding", &args.binding, kind, name)?;
    create_from_flags(ctx, &args.binding.flags, "rolebinding", object).await
}

pub async fn cluster_role_binding(ctx: &Context, args: &BindingArgs) -> Result<()> {
    if args.clusterrole.is_empty() {
        return Err(Error::msg("required flag(s) \"clusterrole\" not set"));
    }
    let object = binding("ClusterRoleBinding", args, "ClusterRole", &args.clusterrole)?;
    create_from_flags(ctx, &args.flags, "clusterrolebinding", object).await
}

fn binding(kind: &str, args: &BindingArgs, role_kind: &str, role: &str) -> Result<Value> {
    let mut subjects = named_subjects(&args.user, &args.group);
    for account in &args.serviceaccount {
        subjects.push(service_account_subject(account)?);
    }
    let mut object = json!({"apiVersion": RBAC_API_VERSION, "kind": kind, "metadata": {"name": args.name},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": role_kind, "name": role}});
    if !subjects.is_empty() {
        object["subjects"] = subjects.into();
    }
    Ok(object)
}

/// Users and groups as subjects of a binding.
pub fn named_subjects(users: &[String], groups: &[String]) -> Vec<Value> {
    let subject = |kind: &'static str| move |name: &String| json!({"kind": kind, "apiGroup": "rbac.authorization.k8s.io", "name": name});
    users.iter().map(subject("User")).chain(groups.iter().map(subject("Group"))).collect()
}

/// Parses `namespace:name` as a ServiceAccount subject.
pub fn service_account_subject(text: &str) -> Result<Value> {
    match text.split_once(':') {
        Some((namespace, name)) if !namespace.is_empty() && !name.is_empty() => {
            Ok(json!({"kind": "ServiceAccount", "name": name, "namespace": namespace}))
        }
        _ => Err(Error::msg("serviceaccount must be <namespace>:<name>")),
    }
}

pub async fn service_account(ctx: &Context, name: &str, flags: &CreateFlags) -> Result<()> {
    let object = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}});
    create_from_flags(ctx, flags, "serviceaccount", object).await
}

pub async fn token(ctx: &Context, args: &TokenArgs) -> Result<()> {
    let format = args.output.format(true)?;
    let mut spec = json!({"audiences": args.audience});
    if args.audience.is_empty() {
        spec["audiences"] = Value::Null;
    }
    if !args.duration.is_zero() {
        spec["expirationSeconds"] = args.duration.as_secs().into();
    }
    if !args.bound_object_kind.is_empty() {
        spec["boundObjectRef"] = bound_object(args)?;
    } else if !args.bound_object_name.is_empty() || !args.bound_object_uid.is_empty() {
        let flag = if args.bound_object_name.is_empty() { "uid" } else { "name" };
        return Err(Error::msg(format!(
            "--bound-object-{flag} can only be set if --bound-object-kind is provided"
        )));
    }
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
        "metadata": {}, "spec": spec, "status": {"token": "", "expirationTimestamp": null}});
    let namespace = ctx.namespace().await?;
    let path = format!(
        "/api/v1/namespaces/{}/serviceaccounts/{}/token",
        escape(&namespace),
        escape(&args.name)
    );
    let response = ctx.http().await?.post(&path, &request).await.map_err(|e| match e {
        Error::Status(s) => Error::msg(format!("failed to create token: {}", s.message)),
        other => other,
    })?;
    let token = response["status"]["token"].as_str().unwrap_or("");
    if token.is_empty() {
        return Err(Error::msg("failed to create token: no token in server response"));
    }
    match format {
        Format::Human { .. } => ctx.io.line(token),
        other => ctx.io.print_raw(
            other
                .render(&response, &format!("tokenrequest.authentication.k8s.io/{}", args.name))?
                .unwrap_or_default(),
        ),
    }
    Ok(())
}

fn bound_object(args: &TokenArgs) -> Result<Value> {
    if !["Pod", "Secret", "Node"].contains(&args.bound_object_kind.as_str()) {
        return Err(Error::msg("supported --bound-object-kind values are Node, Pod, Secret"));
    }
    if args.bound_object_name.is_empty() {
        return Err(Error::msg(
            "--bound-object-name is required if --bound-object-kind is provided",
        ));
    }
    let mut bound =
        json!({"kind": args.bound_object_kind, "apiVersion": "v1", "name": args.bound_object_name});
    if !args.bound_object_uid.is_empty() {
        bound["uid"] = args.bound_object_uid.clone().into();
    }
    Ok(bound)
}
