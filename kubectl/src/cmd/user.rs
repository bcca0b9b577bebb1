//! `user`: kubeconfigs for people and CI jobs. [`rkube_wire::users`] describes what is stored.

mod bindings;
mod confinement;

use crate::listing::Output;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bindings::{Binding, all_bindings, bindings_of, role_text, unbind};
use jiff::Timestamp;
use rkube_api::kinds::{CLUSTER_ROLE, CLUSTER_ROLE_BINDING, ROLE_BINDING, SECRET};
use rkube_cli::client::{Http, query};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result, found};
use rkube_cli::printers::yaml;
use rkube_cli::values::{endpoint, random_hex};
use rkube_cli::{duration, kubeconfig};
use rkube_client::{MEMBERS_EXTENSION, SERVER_NAME, members};
use rkube_wire::users::{self, LABEL, NAMESPACE, TOKEN_PREFIX, User, secret_name};
use serde_json::{Value, json};
use std::time::Duration;

#[derive(clap::Subcommand, Debug)]
pub enum UserCommand {
    /// Create a user with a role, and print their kubeconfig
    #[command(after_help = "Examples:
  # Print a kubeconfig that can deploy in the namespace shop for 30 days
  rkubectl user create ci -n shop --role edit --expires 30d")]
    Create(CreateArgs),
    /// List the users with their roles and expiry
    #[command(visible_alias = "ls")]
    List(Output),
    /// Invalidate a user's kubeconfig at once, close their connections and delete their roles
    #[command(after_help = "Examples:
  # End the access of alice
  rkubectl user revoke alice")]
    Revoke {
        /// Name of the user
        #[arg(value_parser = user_name)]
        name: String,
    },
}

#[derive(clap::Args, Debug)]
pub struct CreateArgs {
    /// Name under which the history and the audit log show the user
    #[arg(value_parser = user_name)]
    name: String,
    /// ClusterRole to grant in the namespace, such as view, edit or admin
    #[arg(long)]
    role: String,
    /// Grant the role in the whole cluster
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// Do not confine the user, who may then be able to take over the nodes and the cluster
    #[arg(long)]
    trusted: bool,
    /// Lifetime of the kubeconfig, such as 12h or 30d
    #[arg(long, value_name = "DURATION", default_value = "90d", value_parser = lifetime)]
    expires: Duration,
    /// URL at which the user reaches the API; defaults to that of your kubeconfig
    #[arg(long, value_name = "URL", value_parser = endpoint)]
    endpoint: Option<String>,
}

fn user_name(text: &str) -> Result<String, &'static str> {
    users::check_name(text).map(|()| text.into())
}

fn lifetime(text: &str) -> Result<Duration, &'static str> {
    let allowed = Duration::from_secs(1)..=Duration::from_secs(3650 * 86_400);
    let parsed = rkube_api::duration::parse_with_days(text).filter(|time| allowed.contains(time));
    parsed.ok_or("expected a duration from 1s to 3650d")
}

pub async fn run(ctx: &Context, command: UserCommand) -> Result<()> {
    let http = ctx.http().await?;
    match command {
        UserCommand::Create(args) => create(ctx, &args).await,
        UserCommand::List(output) => list(ctx, &output).await,
        UserCommand::Revoke { name } => {
            let deleted =
                http.delete(&SECRET.path(NAMESPACE, &secret_name(&name)), &json!({})).await;
            // An interrupted command may have left only the bindings.
            let was_bound = unbind(http, &name).await;
            match deleted {
                Err(error) if !error.is_not_found() => Err(error),
                Err(_) if !was_bound.as_ref().is_ok_and(|was| *was) => {
                    Err(Error::msg(format!("there is no user {name}")))
                }
                _ => was_bound.map(|_| ctx.io.line(format!("user {name} revoked"))),
            }
        }
    }
}

async fn create(ctx: &Context, args: &CreateArgs) -> Result<()> {
    let http = ctx.http().await?;
    let name = &args.name;
    let role = &args.role;
    if args.all_namespaces && ctx.flags.namespace.is_some() {
        return Err(Error::msg("--namespace and --all-namespaces exclude each other"));
    }
    let namespace = if args.all_namespaces { String::new() } else { ctx.namespace().await? };
    if found(http.get(&CLUSTER_ROLE.path("", role)).await)?.is_none() {
        return Err(Error::msg(format!(
            "the ClusterRole {role:?} was not found; the usual roles are view, edit and admin"
        )));
    }
    let cluster = cluster_entry(ctx, args).await?;
    let token = format!("{TOKEN_PREFIX}{name}.{}", random_hex::<32>());
    let digest = users::digest(&token);
    let expires =
        Timestamp::from_second((ctx.now() + args.expires).as_second()).unwrap_or_default();
    let secret = User { name: name.clone(), digest, expires }.secret();
    http.post(&SECRET.collection(NAMESPACE), &secret).await.map_err(|error| {
        if error.is_already_exists() {
            Error::msg(format!("user {name} exists; `rkubectl user revoke {name}` frees the name"))
        } else {
            error
        }
    })?;
    let authorize = async {
        grant(http, args, &namespace, &token).await?;
        if args.trusted {
            return Ok(());
        }
        let confined = confinement::confine(ctx, name, &namespace).await;
        if confined.is_err() {
            unbind(http, name).await?;
        }
        confined
    };
    if let Err(error) = authorize.await {
        // If this fails too, the user exists, but nobody has the token.
        let _ = http.delete(&SECRET.path(NAMESPACE, &secret_name(name)), &json!({})).await;
        return Err(error);
    }
    let label = ctx.cluster_name().await?;
    let context = format!("{name}@{label}");
    let mut selection = json!({"cluster": label, "user": context});
    if !args.all_namespaces {
        selection["namespace"] = namespace.as_str().into();
    }
    ctx.io.print_raw(yaml::to_string(&json!({"apiVersion": "v1", "kind": "Config", "current-context": context,
        "clusters": [{"name": label, "cluster": cluster}], "users": [{"name": context, "user": {"token": token}}],
        "contexts": [{"name": context, "context": selection}]})));
    ctx.io.note(format!("user {name} created: {} until {expires}", role_text(role, &namespace)));
    Ok(())
}

async fn cluster_entry(ctx: &Context, args: &CreateArgs) -> Result<Value> {
    let current_cluster = ctx.kubeconfig().await?.choose(&ctx.flags)?.cluster;
    let server = args.endpoint.as_ref().unwrap_or(&ctx.http().await?.server);
    if ["//127.", "//localhost", "//[::1]"].iter().any(|host| server.contains(host)) {
        ctx.io.warn("the kubeconfig works only on this machine; --endpoint sets another address");
    }
    let mut cluster = json!({"server": server});
    let others = members(&current_cluster);
    if let authority @ [_, ..] = &kubeconfig::authority(&current_cluster)?[..] {
        cluster["certificate-authority-data"] = STANDARD.encode(authority).into();
    }
    // Every member's certificate has this name.
    if let Some(name) =
        args.endpoint.as_ref().map(|_| SERVER_NAME).or(current_cluster["tls-server-name"].as_str())
    {
        cluster["tls-server-name"] = name.into();
    }
    if args.endpoint.is_none() && !others.is_empty() {
        cluster["extensions"] =
            json!([{"name": MEMBERS_EXTENSION, "extension": {"servers": others}}]);
    }
    Ok(cluster)
}

async fn grant(http: &Http, args: &CreateArgs, namespace: &str, token: &str) -> Result<()> {
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}});
    let review = http.post("/apis/authentication.k8s.io/v1/tokenreviews", &review).await?;
    if review["status"]["authenticated"] != true {
        return Err(Error::msg("the server does not accept the user's token"));
    }
    let name = &args.name;
    let group = "rbac.authorization.k8s.io";
    let bound = bindings_of(http, name).await?;
    let inherited =
        Vec::from_iter(bound.iter().filter(|binding| !binding.is_of(name)).map(Binding::role));
    if !inherited.is_empty() {
        return Err(Error::msg(format!(
            "the name {name} already has {}; choose another, or remove its roles with `rkubectl user revoke {name}`",
            inherited.join(", ")
        )));
    }
    for left_over in bound {
        left_over.remove(http, name).await?;
    }
    let kind = if args.all_namespaces { CLUSTER_ROLE_BINDING } else { ROLE_BINDING };
    let binding = json!({"metadata": {"name": format!("rkube:user:{name}"), "labels": {LABEL: name}},
        "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": args.role},
        "subjects": [{"apiGroup": group, "kind": "User", "name": name}]});
    http.post(&kind.collection(namespace), &kind.typed(binding)).await.map(drop)
}

async fn list(ctx: &Context, output: &Output) -> Result<()> {
    #[derive(serde::Serialize)]
    struct Row {
        name: String,
        roles: Vec<String>,
        expires: Timestamp,
        #[serde(skip_serializing_if = "rkube_api::object::is_default")]
        suspended: bool,
    }
    let http = ctx.http().await?;
    let selector = query(&[("fieldSelector", format!("type={}", users::SECRET_TYPE))]);
    let secrets = SECRET.items(http.get(&(SECRET.collection(NAMESPACE) + &selector)).await?);
    let bindings = all_bindings(http).await?;
    let row = |secret: &Value| {
        let User { name, expires, .. } = User::of(secret)?;
        let roles = bindings.iter().filter(|binding| binding.names(&name)).map(Binding::role);
        Some(Row { roles: roles.collect(), name, expires, suspended: users::is_suspended(secret) })
    };
    let rows = Vec::from_iter(secrets.iter().filter_map(row));
    output.print(ctx, "users", &rows, &["NAME", "ROLES", "EXPIRES", "REMAINING"], |row| {
        let left = match row.expires.duration_since(ctx.now()).as_secs() {
            ..0 => "expired".into(),
            _ if row.suspended => "suspended".into(),
            seconds => duration::human(seconds),
        };
        vec![row.name.clone(), row.roles.join(", "), row.expires.to_string(), left]
    });
    Ok(())
}
