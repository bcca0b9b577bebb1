//! The commands `certificate approve` and `certificate deny`.

use rkube_api::object::{list, text};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::manifest::FileFlags;
use rkube_cli::printers::{Format, OutputFlags};
use rkube_cli::resource::{self, Info, ObjectQuery};
use serde_json::{Value, json};

/// Modify certificate resources.
#[derive(clap::Args, Debug)]
pub struct CertificateArgs {
    #[command(subcommand)]
    sub: Sub,
}

#[derive(clap::Subcommand, Debug)]
enum Sub {
    /// Approve a certificate signing request
    Approve(DecisionArgs),
    /// Deny a certificate signing request
    Deny(DecisionArgs),
}

#[derive(clap::Args, Debug)]
struct DecisionArgs {
    /// Names of the certificate signing requests
    names: Vec<String>,
    #[command(flatten)]
    files: FileFlags,
    /// Update the request even if it is already approved or denied
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    output: OutputFlags,
}

/// How many times an update is retried after a conflict.
const MAX_RETRIES: u32 = 10;

pub async fn run(ctx: &Context, args: &CertificateArgs) -> Result<()> {
    let (args, kind, opposite, done) = match &args.sub {
        Sub::Approve(args) => (args, "Approved", "Denied", "approved"),
        Sub::Deny(args) => (args, "Denied", "Approved", "denied"),
    };
    if args.names.is_empty() && args.files.is_empty() {
        return Err(Error::msg("one or more CSRs must be specified as <name> or -f <filename>"));
    }
    let format = args.output.format(true)?;
    let mut typed = vec!["certificatesigningrequests".to_owned()];
    typed.extend(args.names.iter().cloned());
    let typed = if args.names.is_empty() { Vec::new() } else { typed };
    let query = ObjectQuery { args: &typed, files: Some(&args.files), ..Default::default() };
    let (infos, mut errors) = resource::fetch(ctx, &query).await?;
    for info in &infos {
        match decide(ctx, args, info, kind, opposite).await {
            Ok(object) => match &format {
                Format::Human { .. } => ctx.io.line(format!("{} {done}", info.shown())),
                other => ctx.io.print_raw(
                    other.render(&args.output.shown(object), &info.shown())?.unwrap_or_default(),
                ),
            },
            Err(e) => errors.push(e),
        }
    }
    Error::collect(errors)
}

async fn decide(
    ctx: &Context,
    args: &DecisionArgs,
    info: &Info,
    kind: &str,
    opposite: &str,
) -> Result<Value> {
    let http = ctx.http().await?;
    let mut object = info.object.clone();
    let mut left = MAX_RETRIES;
    loop {
        let conditions = list(&object["status"]["conditions"]);
        let has = |wanted: &str| conditions.iter().any(|c| text(&c["type"]) == wanted);
        if has(opposite) {
            return Err(Error::msg(format!(
                "certificate signing request {:?} is already {}",
                info.name, opposite
            )));
        }
        if has(kind) && !args.force {
            return Ok(object);
        }
        let now = ctx.now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        let (reason, word) = match kind {
            "Approved" => ("KubectlApprove", "approved"),
            _ => ("KubectlDeny", "denied"),
        };
        let verb = if kind == "Approved" { "approve" } else { "deny" };
        let condition = json!({"type": kind, "status": "True", "reason": reason,
            "message": format!("This CSR was {word} by kubectl certificate {verb}."), "lastUpdateTime": now});
        let mut new: Vec<Value> =
            conditions.iter().filter(|c| text(&c["type"]) != kind).cloned().collect();
        new.push(condition);
        object["status"]["conditions"] = new.into();
        match http.put(&format!("{}/approval", info.path()), &object).await {
            Err(e) if e.is_conflict() && left > 0 => {
                left -= 1;
                object = http.get(&info.path()).await?;
            }
            other => return other,
        }
    }
}
