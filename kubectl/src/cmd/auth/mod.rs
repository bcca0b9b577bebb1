//! The commands `auth can-i` and `auth whoami`.

pub mod reconcile;

use rkube_api::object::{list, text};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::printers::tabwriter::{TABLE, align};
use rkube_cli::printers::{Format, OutputFlags};
use serde_json::{Value, json};

/// Inspect authorization.
#[derive(clap::Args, Debug)]
pub struct AuthArgs {
    #[command(subcommand)]
    sub: Sub,
}

#[derive(clap::Subcommand, Debug)]
enum Sub {
    /// Check whether an action is allowed
    #[command(after_help = "Examples:
  # Check whether you may delete secrets in a namespace
  rkubectl auth can-i delete secrets -n shop

  # List the permissions of another user
  rkubectl auth can-i --list --as=alice")]
    CanI {
        /// VERB TYPE[/NAME] [NAME], or VERB /PATH
        args: Vec<String>,
        /// Include all namespaces
        #[arg(long, short = 'A')]
        all_namespaces: bool,
        /// Print nothing; exit with 0 if the action is allowed and 1 otherwise
        #[arg(long, short = 'q')]
        quiet: bool,
        /// Subresource to check
        #[arg(long, default_value = "", hide_default_value = true)]
        subresource: String,
        /// List all allowed actions
        #[arg(long)]
        list: bool,
        /// Omit the column headers
        #[arg(long)]
        no_headers: bool,
    },
    /// Reconcile the rules and subjects of RBAC roles and bindings with a manifest
    Reconcile(reconcile::ReconcileArgs),
    /// Show the user and groups that the server authenticates you as
    Whoami {
        #[command(flatten)]
        output: OutputFlags,
    },
}

pub async fn run(ctx: &Context, args: &AuthArgs) -> Result<()> {
    match &args.sub {
        Sub::CanI { list: true, no_headers, .. } => rules(ctx, *no_headers).await,
        Sub::CanI { args, all_namespaces, quiet, subresource, .. } => {
            can_i(ctx, args, *all_namespaces, *quiet, subresource).await
        }
        Sub::Reconcile(args) => reconcile::run(ctx, args).await,
        Sub::Whoami { output } => whoami(ctx, output).await,
    }
}

async fn can_i(
    ctx: &Context,
    args: &[String],
    all: bool,
    quiet: bool,
    subresource: &str,
) -> Result<()> {
    let (verb, what, name) = match args {
        [verb, what] => (verb, what, None),
        [verb, what, name] => (verb, what, Some(name.as_str())),
        _ => {
            return Err(Error::Plain("error: you must specify two arguments: verb resource or verb resource/resourceName.\nSee 'rkubectl auth can-i -h' for help and examples.".into()));
        }
    };
    let spec = if what.starts_with('/') {
        json!({"nonResourceAttributes": {"verb": verb, "path": what}})
    } else {
        let namespace = if all { String::new() } else { ctx.namespace().await? };
        resource_attributes(ctx, verb, what, name, subresource, &namespace).await?
    };
    let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": spec});
    let response = ctx
        .http()
        .await?
        .post("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review)
        .await?;
    let status = &response["status"];
    let allowed = status["allowed"] == true;
    if !quiet {
        ctx.io.line(if allowed { "yes".to_owned() } else { denial(status) });
    }
    if allowed { Ok(()) } else { Err(Error::Exit(1)) }
}

/// `no`, with the reason if the server gives one.
fn denial(status: &Value) -> String {
    let reasons = [&status["reason"], &status["evaluationError"]].map(text);
    let given = reasons.iter().filter(|r| !r.is_empty());
    std::iter::once(&"no").chain(given).copied().collect::<Vec<_>>().join(" - ")
}

async fn resource_attributes(
    ctx: &Context,
    verb: &str,
    what: &str,
    name: Option<&str>,
    subresource: &str,
    namespace: &str,
) -> Result<Value> {
    let (typed, inline) = what.split_once('/').map_or((what, None), |(t, n)| (t, Some(n)));
    let (group, plural) = match typed {
        "*" => ("*".to_owned(), "*".to_owned()),
        _ => match ctx.resource(typed).await {
            Ok(r) => (r.group, r.plural),
            Err(Error::Message(_)) => {
                ctx.io
                    .note(format!("Warning: the server doesn't have a resource type '{typed}'\n"));
                let (plural, group) = typed.split_once('.').unwrap_or((typed, ""));
                (group.to_owned(), plural.to_owned())
            }
            Err(other) => return Err(other),
        },
    };
    let mut attributes =
        json!({"verb": verb, "group": group, "resource": plural, "namespace": namespace});
    if let Some(name) = name.or(inline) {
        attributes["name"] = name.into();
    }
    if !subresource.is_empty() {
        attributes["subresource"] = subresource.into();
    }
    Ok(json!({"resourceAttributes": attributes}))
}

async fn rules(ctx: &Context, no_headers: bool) -> Result<()> {
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectRulesReview",
        "spec": {"namespace": ctx.namespace().await?},
    });
    let response = ctx
        .http()
        .await?
        .post("/apis/authorization.k8s.io/v1/selfsubjectrulesreviews", &review)
        .await?;
    let mut table = String::new();
    if !no_headers {
        table.push_str("Resources\tNon-Resource URLs\tResource Names\tVerbs\n");
    }
    let status = &response["status"];
    let rules = list(&status["resourceRules"]).iter().chain(list(&status["nonResourceRules"]));
    for row in crate::describe::rules::rows(rules) {
        table.push_str(&row);
        table.push('\n');
    }
    ctx.io.print(align(&table, TABLE));
    Ok(())
}

async fn whoami(ctx: &Context, output: &OutputFlags) -> Result<()> {
    let format = output.format(true)?;
    let response = ctx.http().await?.review_self().await?;
    if !matches!(format, Format::Human { .. }) {
        let mut response = response;
        response["metadata"]["creationTimestamp"] = Value::Null;
        ctx.io.print_raw(
            format
                .render(&response, "selfsubjectreview.authentication.k8s.io/")?
                .unwrap_or_default(),
        );
        return Ok(());
    }
    let user = &response["status"]["userInfo"];
    let bracketed =
        |v: &Value| format!("[{}]", list(v).iter().map(text).collect::<Vec<_>>().join(" "));
    let mut table = String::from("ATTRIBUTE\tVALUE\n");
    table.push_str(&format!("Username\t{}\n", text(&user["username"])));
    if !text(&user["uid"]).is_empty() {
        table.push_str(&format!("UID\t{}\n", text(&user["uid"])));
    }
    if !list(&user["groups"]).is_empty() {
        table.push_str(&format!("Groups\t{}\n", bracketed(&user["groups"])));
    }
    let mut extra: Vec<_> = user["extra"].as_object().into_iter().flatten().collect();
    extra.sort_by(|a, b| a.0.cmp(b.0));
    for (key, values) in extra {
        table.push_str(&format!("Extra: {key}\t{}\n", bracketed(values)));
    }
    ctx.io.print(align(&table, TABLE));
    Ok(())
}
