//! `create`: creates objects from files, or from flags for commonly used kinds.

mod batch;
mod data;
pub mod make;
mod network;
pub mod policy;
pub mod rbac;

use self::make::{create_from_flags, send};
use crate::cmd::create::make::CreateFlags;
use data::DataFlags;
use rkube_cli::annotation::modified;
use rkube_cli::change::{ChangeFlags, ValidateFlag};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::error_positions::with_positions;
use rkube_cli::manifest::{FileFlags, Manifest};
use rkube_cli::resource::{self, Info};

/// Create a resource from a file, from stdin, or by flags.
#[derive(clap::Args, Debug)]
#[command(subcommand_precedence_over_arg = true)]
pub struct CreateArgs {
    #[command(subcommand)]
    sub: Option<Kind>,
    #[command(flatten)]
    files: FileFlags,
    #[command(flatten)]
    change: ChangeFlags,
    #[command(flatten)]
    validate: ValidateFlag,
    /// Store the manifest in the last-applied annotation, for later use by apply
    #[arg(long)]
    save_config: bool,
    /// Open each object in an editor before it is created
    #[arg(long)]
    edit: bool,
    /// With --edit: use Windows line endings
    #[arg(long)]
    windows_line_endings: bool,
    /// Label selector that filters the objects
    #[arg(long, short = 'l', value_name = "SELECTOR")]
    selector: Option<String>,
    /// API path to POST the file to, unmodified
    #[arg(long, value_name = "PATH", default_value = "", hide_default_value = true)]
    raw: String,
}

#[derive(clap::Subcommand, Debug)]
enum Kind {
    /// Create a cluster role
    #[command(after_help = "Examples:
  # Allow reading nodes
  rkubectl create clusterrole node-viewer --verb=get,list --resource=nodes")]
    Clusterrole(rbac::ClusterRoleArgs),
    /// Create a cluster role binding for a particular cluster role
    #[command(after_help = "Examples:
  # Give a group read access to all namespaces
  rkubectl create clusterrolebinding auditors --clusterrole=view --group=audit")]
    Clusterrolebinding(rbac::BindingArgs),
    /// Create a config map from a local file, directory or literal value
    #[command(alias = "cm")]
    #[command(after_help = "Examples:
  # Store a file and a value
  rkubectl create configmap settings --from-file=app.toml --from-literal=mode=fast")]
    Configmap {
        /// Name of the object to create
        name: String,
        #[command(flatten)]
        data: DataFlags,
        /// Append a hash of the contents to the name
        #[arg(long)]
        append_hash: bool,
        #[command(flatten)]
        flags: CreateFlags,
    },
    /// Create a cron job with the specified name
    #[command(alias = "cj")]
    #[command(after_help = "Examples:
  # Run a job every day at 03:00
  rkubectl create cronjob report --image=report:1 --schedule='0 3 * * *'")]
    Cronjob(batch::CronJobArgs),
    /// Create a deployment with the specified name
    #[command(alias = "deploy")]
    #[command(after_help = "Examples:
  # Run three replicas of an image
  rkubectl create deployment web --image=web:1 --replicas=3 --port=8080")]
    Deployment(batch::DeploymentArgs),
    /// Create an ingress with the specified name
    #[command(alias = "ing")]
    #[command(after_help = "Examples:
  # Route all paths of a host to a service
  rkubectl create ingress web --rule='shop.example.com/*=web:80'")]
    Ingress(network::IngressArgs),
    /// Create a job with the specified name
    #[command(after_help = "Examples:
  # Run a cron job now
  rkubectl create job report-now --from=cronjob/report")]
    Job(batch::JobArgs),
    /// Create a namespace with the specified name
    #[command(alias = "ns")]
    #[command(after_help = "Examples:
  # Create the namespace shop
  rkubectl create namespace shop")]
    Namespace {
        /// Name of the object to create
        name: String,
        #[command(flatten)]
        flags: CreateFlags,
    },
    /// Create a pod disruption budget with the specified name
    #[command(alias = "pdb")]
    #[command(after_help = "Examples:
  # Keep two pods available during drains
  rkubectl create poddisruptionbudget web --selector=app=web --min-available=2")]
    Poddisruptionbudget(policy::BudgetArgs),
    /// Create a priority class with the specified name
    #[command(alias = "pc")]
    #[command(after_help = "Examples:
  # Create a class that outranks pods without one
  rkubectl create priorityclass urgent --value=1000")]
    Priorityclass(policy::PriorityClassArgs),
    /// Create a quota with the specified name
    #[command(alias = "resourcequota")]
    #[command(after_help = "Examples:
  # Limit the pods and memory of a namespace
  rkubectl create quota limits -n shop --hard=pods=20,requests.memory=8Gi")]
    Quota(policy::QuotaArgs),
    /// Create a role with single rule
    #[command(after_help = "Examples:
  # Allow reading pods and their logs
  rkubectl create role log-viewer --verb=get,list --resource=pods,pods/log")]
    Role(rbac::RoleArgs),
    /// Create a role binding for a particular role or cluster role
    #[command(after_help = "Examples:
  # Let a user edit one namespace
  rkubectl create rolebinding editors -n shop --clusterrole=edit --user=alice")]
    Rolebinding(rbac::RoleBindingArgs),
    /// Create a secret using a specified subcommand
    #[command(subcommand)]
    Secret(data::Secret),
    /// Create a service using a specified subcommand
    #[command(subcommand, alias = "svc")]
    Service(network::Service),
    /// Create a service account with the specified name
    #[command(alias = "sa")]
    #[command(after_help = "Examples:
  # Create the service account deployer
  rkubectl create serviceaccount deployer")]
    Serviceaccount {
        /// Name of the object to create
        name: String,
        #[command(flatten)]
        flags: CreateFlags,
    },
    /// Request a service account token
    #[command(after_help = "Examples:
  # Print a token that is valid for one hour
  rkubectl create token deployer --duration=1h")]
    Token(rbac::TokenArgs),
}

impl CreateArgs {
    /// Whether `--user` is a subject to bind.
    pub fn binds_users(&self) -> bool {
        matches!(self.sub, Some(Kind::Rolebinding(_) | Kind::Clusterrolebinding(_)))
    }
}

pub async fn run(ctx: &Context, args: &CreateArgs) -> Result<()> {
    match &args.sub {
        None => from_files(ctx, args).await,
        Some(kind) => by_flags(ctx, kind).await,
    }
}

async fn from_files(ctx: &Context, args: &CreateArgs) -> Result<()> {
    if args.files.is_empty() {
        return Err(Error::msg("must specify one of -f and -k"));
    }
    if !args.raw.is_empty() {
        return crate::raw::send(ctx, http::Method::POST, &args.raw, &args.files).await;
    }
    let (infos, unread) = resource::from_files_unnamed(ctx, &args.files).await?;
    let selected = resource::only_selected(infos, args.selector.as_deref())?;
    if selected.is_empty() && unread.is_empty() {
        return Err(Error::msg("no objects passed to create"));
    }
    let mut errors = Vec::new();
    for mut info in selected {
        if args.edit {
            let text = rkube_cli::printers::yaml::to_string(&info.object);
            match edited(ctx, args, info, text).await? {
                Some(made) => info = made,
                None => {
                    ctx.io.line("Edit cancelled, no changes made.");
                    continue;
                }
            }
        }
        match create_object(ctx, args, &info).await {
            Ok(()) => {}
            Err(e @ Error::Unreachable(_)) => return Err(e),
            Err(e) => errors.push(with_positions(e.in_source("creating", info.source()), &info)),
        }
    }
    errors.extend(unread);
    Error::collect(errors)
}

/// Opens an object in the editor before it is created. None if the user has not changed it; the
/// result may even be of another kind.
async fn edited(
    ctx: &Context,
    args: &CreateArgs,
    info: Info,
    text: String,
) -> Result<Option<Info>> {
    let mut text = if args.windows_line_endings { text.replace('\n', "\r\n") } else { text };
    let mut why = String::new();
    loop {
        let new = super::edit::in_editor(&info, &text, &why, false)?;
        if new.trim().is_empty() {
            return Err(Error::msg("Edit cancelled, saved file was empty."));
        }
        if new == text {
            return match why.as_str() {
                "" => Ok(None),
                why => {
                    Err(Error::msg(format!("Edit cancelled, no valid changes were saved. {why}")))
                }
            };
        }
        text = new;
        match rkube_api::yaml::parse_value(&text) {
            Ok(object) if object.is_object() => {
                return resource::from_manifest(ctx, Manifest::from_object(object)).await.map(Some);
            }
            Ok(_) => why = "an object is expected".into(),
            Err(e) => why = e.to_string(),
        }
    }
}

async fn create_object(ctx: &Context, args: &CreateArgs, info: &Info) -> Result<()> {
    let object = if args.save_config { modified(&info.object) } else { info.object.clone() };
    let mut pairs = args.change.query("kubectl-create");
    pairs.push(args.validate.pair()?);
    send(ctx, &args.change, info.clone(), object, &pairs).await
}

async fn by_flags(ctx: &Context, kind: &Kind) -> Result<()> {
    match kind {
        Kind::Clusterrole(args) => rbac::cluster_role(ctx, args).await,
        Kind::Clusterrolebinding(args) => rbac::cluster_role_binding(ctx, args).await,
        Kind::Configmap { name, data, append_hash, flags } => {
            let object = data::hashed(data::config_map(name, &data.read()?)?, *append_hash);
            create_from_flags(ctx, flags, "configmap", object).await
        }
        Kind::Cronjob(args) => batch::cron_job(ctx, args).await,
        Kind::Deployment(args) => batch::deployment(ctx, args).await,
        Kind::Ingress(args) => network::ingress(ctx, args).await,
        Kind::Job(args) => batch::job(ctx, args).await,
        Kind::Namespace { name, flags } => policy::namespace(ctx, name, flags).await,
        Kind::Poddisruptionbudget(args) => policy::budget(ctx, args).await,
        Kind::Priorityclass(args) => policy::priority_class(ctx, args).await,
        Kind::Quota(args) => policy::quota(ctx, args).await,
        Kind::Role(args) => rbac::role(ctx, args).await,
        Kind::Rolebinding(args) => rbac::role_binding(ctx, args).await,
        Kind::Secret(secret) => data::secret(ctx, secret).await,
        Kind::Service(service) => network::service(ctx, service).await,
        Kind::Serviceaccount { name, flags } => rbac::service_account(ctx, name, flags).await,
        Kind::Token(args) => rbac::token(ctx, args).await,
    }
}
