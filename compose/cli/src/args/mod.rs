//! The command line of `compose`, with the flags of Docker Compose.

mod ignored;
mod images;
mod releases;

pub use images::{BuildArgs, PullArgs, PushArgs};
pub use releases::{ReleasesArgs, RollbackArgs};

use clap::{Args, Subcommand, ValueEnum};
use ignored::IgnoredFlags;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use std::path::PathBuf;
use std::time::Duration;

/// Define and run an application from a Compose file.
#[derive(Args, Debug)]
pub struct ComposeArgs {
    #[command(flatten)]
    pub(super) project: ProjectFlags,
    /// Only print what `up` would do
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    ignored: IgnoredFlags,
    #[command(subcommand)]
    pub(super) verb: Verb,
}

impl ComposeArgs {
    /// Whether the command is to run on the copy of a plan.
    pub fn is_dry_run(&self) -> bool {
        matches!(&self.verb, Verb::Up(up) if up.dry_run || self.dry_run)
    }

    /// Checks the flags of a command that is no dry run.
    pub(super) fn check(&self, ctx: &Context) -> Result<()> {
        if self.dry_run {
            return Err(Error::msg("--dry-run works only with `up`; nothing was done"));
        }
        self.ignored.warn(ctx);
        Ok(())
    }
}

#[derive(Args, Debug)]
#[group(skip)]
pub struct PlanArgs {
    #[command(flatten)]
    pub(super) project: ProjectFlags,
    #[command(subcommand)]
    pub(super) verb: PlanVerb,
}

#[derive(Subcommand, Debug)]
pub enum PlanVerb {
    /// Show what `compose up --detach` would do
    Up(UpArgs),
}

/// The flags before the subcommand.
#[derive(Args, Debug, Default)]
pub struct ProjectFlags {
    /// Compose file; may be repeated
    #[arg(long, short = 'f', value_name = "FILE")]
    pub file: Vec<PathBuf>,
    /// Name of the project; by default that of its directory
    #[arg(long, short = 'p', value_name = "NAME")]
    pub project_name: Option<String>,
    /// Profile to enable; may be repeated
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
    /// File of variables to read instead of .env; may be repeated
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// Base of relative paths; by default the directory of the first file
    #[arg(long, value_name = "DIR")]
    pub project_directory: Option<PathBuf>,
    /// Publish services by their Traefik or Caddy labels although the proxy is in another project; RKUBE_PROXY_LABELS=true in .env does the same
    #[arg(long)]
    pub proxy_labels: bool,
    /// Style of the progress output
    #[arg(long, value_enum, default_value_t, env = "COMPOSE_PROGRESS")]
    pub progress: rkube_cli::build::Progress,
    /// When to color the prefixes of log lines
    #[arg(long, value_enum, default_value_t)]
    pub ansi: Ansi,
    /// Set by `rkubectl docker`, which omits the routine progress that Docker does not print.
    #[arg(skip)]
    pub is_docker: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, ValueEnum)]
pub enum Ansi {
    #[default]
    Auto,
    Always,
    Never,
}

#[derive(Subcommand, Debug)]
pub enum Verb {
    /// Create and start services
    Up(UpArgs),
    /// Create the containers of services without starting them
    Create(CreateArgs),
    /// Change the number of replicas of services
    Scale(ScaleArgs),
    /// Stop and remove services, and keep their volumes
    Down(DownArgs),
    /// List the latest releases, with their outcome and changes
    Releases(ReleasesArgs),
    /// Return the project to an earlier release, without its files
    Rollback(RollbackArgs),
    /// List containers
    Ps(PsArgs),
    /// Print the output of containers
    Logs(LogsArgs),
    /// Execute a command in a running container
    Exec(ExecArgs),
    /// Run a one-off command in a new container of a service
    Run(Box<RunArgs>),
    /// Build the images of services
    Build(BuildArgs),
    /// Pull the images of services
    Pull(PullArgs),
    /// Push the built images of services
    Push(PushArgs),
    /// Start stopped services
    Start(StartArgs),
    /// Stop services without removing them
    Stop(StopArgs),
    /// Restart services
    Restart(RestartArgs),
    /// Stop services without a grace period, or send them a signal
    Kill(KillArgs),
    /// Wait until containers have stopped, and exit with their code
    Wait(WaitArgs),
    /// Copy files and directories to and from running containers
    Cp(CpArgs),
    /// List the processes of containers
    Top(Services),
    /// Print the CPU and memory usage of containers
    Stats(StatsArgs),
    /// List the images of containers
    Images(ImagesArgs),
    /// Manage external volumes
    #[command(subcommand)]
    Volume(VolumeVerb),
    /// Print the version of rkubectl
    Version(VersionArgs),
    /// Remove stopped services
    Rm(RmArgs),
    /// Print the published address of a port
    Port(PortArgs),
    /// List projects
    Ls(LsArgs),
    /// Print the project in canonical form
    Config(ConfigArgs),
    /// Print the project as Kubernetes manifests
    Convert(ConvertArgs),
    /// Synchronize, restart or rebuild services when their files change
    Watch(WatchArgs),
}

#[derive(Args, Clone, Debug, Default)]
pub struct Services {
    /// Services; by default all
    #[arg(value_name = "SERVICE")]
    pub names: Vec<String>,
}

#[derive(Args, Clone, Copy, Debug, Default)]
pub struct Timeout {
    /// Time in seconds that containers get to stop; by default their stop_grace_period
    #[arg(long = "timeout", short = 't', value_name = "SECONDS")]
    pub seconds: Option<u32>,
}

#[derive(Args, Clone, Copy, Debug, Default)]
pub struct WaitFlags {
    /// Wait until the services are running or healthy
    #[arg(long)]
    pub wait: bool,
    /// Maximum time in seconds for --wait; with 0, only a port or a route has a limit, of 60 seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    pub wait_timeout: u32,
}

impl WaitFlags {
    /// The limit that the user has set.
    pub fn timeout(self) -> Option<Duration> {
        (self.wait && self.wait_timeout > 0).then(|| Duration::from_secs(self.wait_timeout.into()))
    }
}

#[derive(Args, Clone, Copy, Debug, Default)]
pub struct ImageFlags {
    /// Build images even if they exist
    #[arg(long)]
    pub build: bool,
    /// Do not build an image, even if it is missing
    #[arg(long)]
    pub no_build: bool,
    /// When to pull images; `policy` follows each service's pull_policy
    #[arg(long, value_enum, default_value_t)]
    pub pull: Pull,
    /// Do not print the progress of builds
    #[arg(long)]
    pub quiet_build: bool,
    /// Do not print the progress of pulls
    #[arg(long)]
    pub quiet_pull: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, ValueEnum)]
pub enum Pull {
    #[default]
    Policy,
    Always,
    Missing,
    Never,
}

#[derive(Args, Clone, Copy, Debug, Default)]
pub struct PrefixFlags {
    /// Do not color the prefixes
    #[arg(long)]
    pub no_color: bool,
    /// Do not prefix log lines with the container's name
    #[arg(long)]
    pub no_log_prefix: bool,
}

#[derive(Args, Debug, Default)]
pub struct UpArgs {
    #[command(flatten)]
    pub services: Services,
    /// Return when the services have started, instead of following their logs
    #[arg(long, short = 'd')]
    pub detach: bool,
    #[command(flatten)]
    pub wait: WaitFlags,
    #[command(flatten)]
    pub images: ImageFlags,
    /// Number of replicas of a service; may be repeated
    #[arg(long, value_name = "SERVICE=COUNT", value_parser = parse_scale)]
    pub scale: Vec<(String, u32)>,
    /// Replace containers even if their configuration and image are unchanged
    #[arg(long)]
    pub force_recreate: bool,
    /// Also replace the containers of dependencies
    #[arg(long)]
    pub always_recreate_deps: bool,
    /// Keep existing containers even if their configuration has changed
    #[arg(long)]
    pub no_recreate: bool,
    /// Replace containers and empty their anonymous volumes
    #[arg(long, short = 'V')]
    pub renew_anon_volumes: bool,
    /// Do not start dependencies
    #[arg(long)]
    pub no_deps: bool,
    /// Remove services that the Compose file does not define
    #[arg(long)]
    pub remove_orphans: bool,
    /// Stop all services when a container exits
    #[arg(long)]
    pub abort_on_container_exit: bool,
    /// Stop all services when a container fails
    #[arg(long)]
    pub abort_on_container_failure: bool,
    /// Service whose exit code to return; implies --abort-on-container-exit
    #[arg(long, value_name = "SERVICE")]
    pub exit_code_from: Option<String>,
    /// Only service whose log is shown; may be repeated
    #[arg(long, value_name = "SERVICE")]
    pub attach: Vec<String>,
    /// Service whose log is not shown; may be repeated
    #[arg(long, value_name = "SERVICE")]
    pub no_attach: Vec<String>,
    /// Also show the logs of dependencies
    #[arg(long)]
    pub attach_dependencies: bool,
    #[command(flatten)]
    pub prefix: PrefixFlags,
    /// Prefix each log line with its timestamp
    #[arg(long)]
    pub timestamps: bool,
    #[command(flatten)]
    pub timeout: Timeout,
    /// Synchronize, restart or rebuild services when their files change
    #[arg(long, short = 'w')]
    pub watch: bool,
    /// Continue even if a service would start on other data than before
    #[arg(long, short = 'y')]
    pub yes: bool,
    /// Create containers without starting them
    #[arg(long)]
    pub no_start: bool,
    /// Only print what would happen, like `rkubectl plan compose up`
    #[arg(long)]
    pub dry_run: bool,
    /// Accepted for compatibility with Docker Compose: there is no menu
    #[arg(long, hide = true)]
    pub menu: bool,
}

#[derive(Args, Debug)]
pub struct CreateArgs {
    #[command(flatten)]
    services: Services,
    #[command(flatten)]
    images: ImageFlags,
    /// Number of replicas of a service; may be repeated
    #[arg(long, value_name = "SERVICE=COUNT", value_parser = parse_scale)]
    scale: Vec<(String, u32)>,
    /// Replace containers even if their configuration and image are unchanged
    #[arg(long)]
    force_recreate: bool,
    /// Keep existing containers even if their configuration has changed
    #[arg(long)]
    no_recreate: bool,
    /// Remove services that the Compose file does not define
    #[arg(long)]
    remove_orphans: bool,
    /// Continue even if a service would get other data than before
    #[arg(long, short = 'y')]
    yes: bool,
}

impl From<&CreateArgs> for UpArgs {
    fn from(args: &CreateArgs) -> Self {
        let CreateArgs { images, force_recreate, no_recreate, remove_orphans, yes, .. } = *args;
        let services = args.services.clone();
        let scale = args.scale.clone();
        let no_start = true;
        UpArgs {
            services,
            images,
            scale,
            force_recreate,
            no_recreate,
            remove_orphans,
            yes,
            no_start,
            ..UpArgs::default()
        }
    }
}

#[derive(Args, Debug)]
pub struct ScaleArgs {
    /// Service and its number of replicas
    #[arg(value_name = "SERVICE=COUNT", value_parser = parse_scale, required = true)]
    pub scale: Vec<(String, u32)>,
    /// Scale the services as they are deployed, without the Compose file and their dependencies
    #[arg(long)]
    pub deployed: bool,
    /// Do not start dependencies
    #[arg(long)]
    no_deps: bool,
}

impl From<&ScaleArgs> for UpArgs {
    fn from(ScaleArgs { scale, no_deps, .. }: &ScaleArgs) -> Self {
        let services = Services { names: scale.iter().map(|(name, _)| name.clone()).collect() };
        UpArgs {
            services,
            scale: scale.clone(),
            no_deps: *no_deps,
            detach: true,
            ..UpArgs::default()
        }
    }
}

#[derive(Args, Debug)]
pub struct KillArgs {
    #[command(flatten)]
    pub services: Services,
    /// Name or number of the signal
    #[arg(long, short = 's', default_value = "SIGKILL")]
    pub signal: String,
}

#[derive(Args, Debug)]
pub struct WaitArgs {
    #[command(flatten)]
    pub services: Services,
    /// Remove the project's services afterwards
    #[arg(long)]
    pub down_project: bool,
}

#[derive(Args, Debug)]
pub struct CpArgs {
    /// Local path, or SERVICE:PATH; a directory that ends in `/.` stands for its contents
    pub source: String,
    /// Local path, or SERVICE:PATH; `-` on either side is a tar archive on stdin or stdout
    pub destination: String,
    /// If the source is a symbolic link, copy its target
    #[arg(long, short = 'L')]
    pub follow_link: bool,
    /// Number of the replica, from 1; by default the first as the source, and all as the destination
    #[arg(long)]
    pub index: Option<u32>,
}

#[derive(Args, Debug)]
pub struct StatsArgs {
    #[command(flatten)]
    pub services: Services,
    #[command(flatten)]
    pub flags: StatsFlags,
}

/// The flags that `compose stats` and `docker stats` share.
#[derive(Args, Debug)]
pub struct StatsFlags {
    /// Print the usage once, instead of every two seconds
    #[arg(long)]
    pub no_stream: bool,
    /// Output format: table, json, a Go template, or `table` followed by a Go template
    #[arg(long, default_value = "table")]
    pub format: String,
    /// Do not shorten IDs
    #[arg(long)]
    pub no_trunc: bool,
}

#[derive(Args, Debug)]
pub struct ImagesArgs {
    #[command(flatten)]
    pub services: Services,
    /// Print only the IDs of the images
    #[arg(long, short = 'q')]
    pub quiet: bool,
    /// Output format
    #[arg(long, value_parser = ["table", "json"], default_value = "table")]
    pub format: String,
}

#[derive(Subcommand, Debug)]
pub enum VolumeVerb {
    /// Create a volume that the Compose file marks as external
    #[command(after_help = "Examples:
  # Create the volume uploads for the project in this directory
  rkubectl compose volume create uploads")]
    Create {
        /// Name of the volume
        name: String,
    },
}

#[derive(Args, Debug)]
pub struct VersionArgs {
    /// Print only the version number
    #[arg(long)]
    pub short: bool,
    /// Output format
    #[arg(long, short = 'f', value_parser = ["pretty", "json"], default_value = "pretty")]
    pub format: String,
}

#[derive(Args, Debug, Default)]
pub struct DownArgs {
    #[command(flatten)]
    pub services: Services,
    /// Also delete named and anonymous volumes, except external ones
    #[arg(long, short = 'v')]
    pub volumes: bool,
    /// Also remove services that the Compose file does not define, and running one-off containers
    #[arg(long)]
    pub remove_orphans: bool,
    /// Built images to remove; `local` selects those without a name in the Compose file
    #[arg(long, value_enum)]
    pub rmi: Option<RemoveImages>,
    #[command(flatten)]
    pub timeout: Timeout,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub enum RemoveImages {
    Local,
    All,
}

#[derive(Args, Debug)]
pub struct PsArgs {
    #[command(flatten)]
    pub selected: Services,
    /// Also list stopped and one-off containers
    #[arg(long, short = 'a')]
    pub all: bool,
    /// Print only the IDs of the containers
    #[arg(long, short = 'q')]
    pub quiet: bool,
    /// Print only the names of the services
    #[arg(long)]
    pub services: bool,
    /// Output format: table, json, a Go template, or `table` followed by a Go template
    #[arg(long, default_value = "table")]
    pub format: String,
    /// State of the containers to list; may be repeated
    #[arg(long, value_parser = STATES)]
    pub status: Vec<String>,
    /// Filter of the form status=STATE
    #[arg(long, value_parser = parse_filter)]
    pub filter: Option<String>,
    /// Do not shorten IDs and commands
    #[arg(long)]
    pub no_trunc: bool,
}

const STATES: [&str; 7] =
    ["created", "running", "restarting", "removing", "exited", "paused", "dead"];

/// The flags that `compose logs` and `docker logs` share.
#[derive(Args, Clone, Debug, Default)]
pub struct LogFlags {
    /// Stream new log lines
    #[arg(long, short = 'f')]
    pub follow: bool,
    /// Number of most recent lines of each container, or `all`
    #[arg(long, short = 'n', default_value = "all", allow_negative_numbers = true)]
    pub tail: String,
    /// Time of the oldest line, such as 2026-01-02T13:23:37Z, or its age, such as 42m
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Time of the newest line, or its age
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// Prefix each line with its timestamp
    #[arg(long, short = 't')]
    pub timestamps: bool,
}

#[derive(Args, Debug, Default)]
pub struct LogsArgs {
    #[command(flatten)]
    pub services: Services,
    #[command(flatten)]
    pub log: LogFlags,
    /// Number of the replica, from 1
    #[arg(long)]
    pub index: Option<u32>,
    /// Include the containers that were replaced within a day or since --since, and merge all logs by time
    #[arg(long, conflicts_with = "index")]
    pub replaced: bool,
    #[command(flatten)]
    pub prefix: PrefixFlags,
}

/// The flags that `exec` and `run` share.
#[derive(Args, Debug, Default)]
pub struct ProcessFlags {
    /// Run the command in the background
    #[arg(long, short = 'd')]
    pub detach: bool,
    /// Environment variable; without a value, that of the local environment; may be repeated
    #[arg(long, short = 'e', value_name = "NAME[=VALUE]")]
    pub env: Vec<String>,
    /// User, and optionally group, that runs the command
    #[arg(long = "user", short = 'u', value_name = "USER[:GROUP]")]
    pub container_user: Option<String>,
    /// Working directory of the command
    #[arg(long, short = 'w', value_name = "DIR")]
    pub workdir: Option<String>,
    /// Do not allocate a terminal; by default there is one if stdin and stdout are terminals
    #[arg(long, short = 'T', alias = "no-TTY")]
    pub no_tty: bool,
    /// Accepted for compatibility with Docker Compose: a terminal is the default
    #[arg(long, short = 't', hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub tty: Option<bool>,
    /// Pass stdin to the command; this is the default
    #[arg(long, short = 'i', num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub interactive: Option<bool>,
    /// Service, then the command and its arguments
    #[arg(value_name = "SERVICE [COMMAND]", required = true, trailing_var_arg = true)]
    pub words: Vec<String>,
}

impl ProcessFlags {
    pub fn service(&self) -> &str {
        &self.words[0]
    }

    /// The words after the service, without the `--` that kubectl would require.
    pub fn command(&self) -> &[String] {
        match &self.words[1..] {
            [first, rest @ ..] if first == "--" => rest,
            command => command,
        }
    }
}

#[derive(Args, Debug)]
pub struct ExecArgs {
    /// Number of the replica, from 1
    #[arg(long)]
    pub index: Option<u32>,
    #[command(flatten)]
    pub process: ProcessFlags,
}

#[derive(Args, Debug)]
pub struct RunArgs {
    /// Remove the container when it exits
    #[arg(long)]
    pub rm: bool,
    /// Name of the container
    #[arg(long)]
    pub name: Option<String>,
    /// Command that replaces the image's entrypoint
    #[arg(long, value_name = "COMMAND")]
    pub entrypoint: Option<String>,
    /// Label of the container; may be repeated
    #[arg(long, short = 'l', value_name = "NAME=VALUE")]
    pub label: Vec<String>,
    /// Volume or bind mount; may be repeated
    #[arg(long, short = 'v', alias = "volumes", value_name = "[SOURCE:]TARGET[:MODE]")]
    pub volume: Vec<String>,
    /// File of variables for the container; may be repeated
    #[arg(long, value_name = "FILE")]
    pub env_from_file: Vec<String>,
    /// Port to publish; may be repeated
    #[arg(long, short = 'p', value_name = "[[IP:]PORT:]PORT")]
    pub publish: Vec<String>,
    /// Publish the service's ports
    #[arg(long, short = 'P')]
    pub service_ports: bool,
    /// Linux capability to add; may be repeated
    #[arg(long, value_name = "NAME")]
    pub cap_add: Vec<String>,
    /// Linux capability to drop; may be repeated
    #[arg(long, value_name = "NAME")]
    pub cap_drop: Vec<String>,
    /// Do not start dependencies
    #[arg(long)]
    pub no_deps: bool,
    /// Remove services that the Compose file does not define
    #[arg(long)]
    pub remove_orphans: bool,
    #[command(flatten)]
    pub images: ImageFlags,
    #[command(flatten)]
    pub process: ProcessFlags,
}

#[derive(Args, Debug)]
pub struct StartArgs {
    #[command(flatten)]
    pub services: Services,
    #[command(flatten)]
    pub wait: WaitFlags,
}

#[derive(Args, Debug)]
pub struct StopArgs {
    #[command(flatten)]
    pub services: Services,
    #[command(flatten)]
    pub timeout: Timeout,
}

#[derive(Args, Debug)]
pub struct RestartArgs {
    #[command(flatten)]
    pub services: Services,
    /// Do not restart services that depend on these with `restart: true`
    #[arg(long)]
    pub no_deps: bool,
    #[command(flatten)]
    pub timeout: Timeout,
}

#[derive(Args, Debug)]
pub struct RmArgs {
    #[command(flatten)]
    pub services: Services,
    /// Do not prompt for confirmation
    #[arg(long, short = 'f')]
    pub force: bool,
    /// Also remove running services
    #[arg(long, short = 's')]
    pub stop: bool,
    /// Also delete anonymous volumes
    #[arg(long, short = 'v')]
    pub volumes: bool,
}

#[derive(Args, Debug)]
pub struct PortArgs {
    /// Name of the service
    pub service: String,
    /// Port of the container
    pub private_port: u16,
    /// Protocol of the port
    #[arg(long, value_parser = ["tcp", "udp"], default_value = "tcp")]
    pub protocol: String,
}

#[derive(Args, Debug)]
pub struct LsArgs {
    /// Also list stopped projects
    #[arg(long, short = 'a')]
    pub all: bool,
    /// Print only the names of the projects
    #[arg(long, short = 'q')]
    pub quiet: bool,
    /// Output format
    #[arg(long, value_parser = ["table", "json"], default_value = "table")]
    pub format: String,
}

#[derive(Args, Debug)]
pub struct ConfigArgs {
    #[command(flatten)]
    pub selected: Services,
    #[command(flatten)]
    pub output: DocumentFlags,
    /// Print only the names of the services
    #[arg(long)]
    pub services: bool,
    /// Print only the names of the volumes
    #[arg(long)]
    pub volumes: bool,
    /// Print only the names of the networks
    #[arg(long)]
    pub networks: bool,
    /// Print only the names of the images
    #[arg(long)]
    pub images: bool,
    /// Print only the names of the profiles
    #[arg(long)]
    pub profiles: bool,
    /// Merge the files as they are written, without substituting variables or validating them
    #[arg(long, conflicts_with_all = ["names", "services", "volumes", "networks", "images", "profiles", "quiet"])]
    pub no_interpolate: bool,
    /// Only validate the project
    #[arg(long, short = 'q')]
    pub quiet: bool,
}

#[derive(Args, Debug)]
pub struct DocumentFlags {
    /// Output format
    #[arg(long, value_parser = ["yaml", "json"], default_value = "yaml")]
    pub format: String,
    /// File to write instead of stdout
    #[arg(long, short = 'o', value_name = "FILE")]
    pub output: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub struct ConvertArgs {
    #[command(flatten)]
    pub services: Services,
    #[command(flatten)]
    pub output: DocumentFlags,
}

#[derive(Args, Debug)]
pub struct WatchArgs {
    #[command(flatten)]
    pub services: Services,
    /// Do not build and start the services first
    #[arg(long)]
    pub no_up: bool,
    /// Do not print the progress of builds
    #[arg(long)]
    pub quiet: bool,
}

fn parse_scale(text: &str) -> Result<(String, u32), &'static str> {
    let parsed =
        text.split_once('=').and_then(|(name, count)| Some((name.into(), count.parse().ok()?)));
    parsed.ok_or("expected SERVICE=COUNT, such as web=3")
}

fn parse_filter(text: &str) -> Result<String, String> {
    let state = text.strip_prefix("status=").filter(|state| STATES.contains(state));
    state
        .map(Into::into)
        .ok_or_else(|| format!("expected status= and one of {}", STATES.join(", ")))
}
