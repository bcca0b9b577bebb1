//! The command line of `docker`, with Docker's flags. Those of `run` are in [`super::flags`].

use super::filters::{ListFlags, PruneFlags};
use super::flags::RunFlags;
use crate::args::{LogFlags, StatsFlags};
use clap::{Args, Subcommand, ValueEnum};
use std::path::PathBuf;

#[derive(Subcommand, Debug)]
pub enum DockerVerb {
    /// Create and start a container
    #[command(disable_help_flag = true)]
    Run(RunArgs),
    /// Create a container without starting it, with the flags of `run`
    #[command(disable_help_flag = true)]
    Create(RunArgs),
    /// List the containers of `run` and of Compose projects
    Ps(PsArgs),
    /// Print the output of a container
    Logs(LogsArgs),
    /// Execute a command in a running container
    Exec(ExecArgs),
    /// Copy files and directories to and from a container
    Cp(CpArgs),
    /// Start stopped containers
    Start(StartArgs),
    /// Connect to the streams of a running container
    Attach(AttachArgs),
    /// Wait until containers have stopped, and print their exit codes
    Wait(Selection),
    /// List the processes of a container
    Top(TopArgs),
    /// Print the CPU and memory usage of containers
    Stats(StatsArgs),
    /// List the published ports of a container
    Port(PortArgs),
    /// Stop containers
    Stop(StopArgs),
    /// Restart containers
    Restart(StopArgs),
    /// Stop containers without a grace period, or send them a signal
    Kill(KillArgs),
    /// Remove containers
    Rm(RmArgs),
    /// Print the details of containers, images, networks or volumes
    Inspect(InspectAnyArgs),
    /// Manage containers; the commands above work below it too
    #[command(subcommand)]
    Container(ContainerVerb),
    /// Print a Compose file that takes over the containers, with their data
    ToCompose,
    /// List images
    Images(ImagesArgs),
    /// Manage images; ls, rm, build, pull, push, load, save and tag work too
    #[command(subcommand)]
    Image(ImageVerb),
    /// Download an image from its registry
    Pull(PullArgs),
    /// Upload a built or tagged image to its registry
    Push(PushArgs),
    /// Load images from an archive
    Load(LoadArgs),
    /// Write images to an archive
    Save(SaveArgs),
    /// Give an image a further name
    Tag(TagArgs),
    /// Remove images
    Rmi(RemoveArgs),
    /// Test and store the credentials for a registry
    Login(LoginArgs),
    /// Remove the credentials for a registry
    Logout(LogoutArgs),
    /// Manage volumes
    #[command(subcommand)]
    Volume(VolumeVerb),
    /// Manage networks
    #[command(subcommand)]
    Network(NetworkVerb),
    /// Show and free the disk space of the nodes
    #[command(subcommand)]
    System(SystemVerb),
    /// Print a summary of the cluster
    Info(FormatFlag),
    /// Print the versions of rkubectl and of the cluster
    Version(FormatFlag),
    /// Print the version of rkubectl
    #[command(long_flag = "version", hide = true)]
    ClientVersion,
}

#[derive(Subcommand, Debug)]
pub enum ContainerVerb {
    /// Remove the stopped containers of `run`, but none of a Compose project
    Prune(PruneFlags),
}

#[derive(Subcommand, Debug)]
pub enum ImageVerb {
    /// Print the details of images
    Inspect(InspectArgs),
    /// Remove the unused builds without a name, but none of a recorded release
    Prune {
        /// Also remove those with a name
        #[arg(long, short = 'a')]
        all: bool,
        #[command(flatten)]
        flags: PruneFlags,
    },
}

#[derive(Subcommand, Debug)]
pub enum SystemVerb {
    /// Show what occupies the disks of each node
    Df {
        /// List each volume, image and container
        #[arg(long, short = 'v')]
        verbose: bool,
    },
    /// Remove the build caches and the logs of deleted pods, but no container or volume
    Prune {
        /// Also remove the pulled and the built images that nothing uses
        #[arg(long, short = 'a')]
        all: bool,
        /// Do not prompt for confirmation
        #[arg(long, short = 'f')]
        force: bool,
    },
}

#[derive(Subcommand, Debug)]
pub enum VolumeVerb {
    /// Create a volume
    Create(CreateVolumeArgs),
    /// List volumes
    #[command(alias = "list")]
    Ls(ListFlags),
    /// Print the details of volumes
    Inspect(InspectArgs),
    /// Delete the unused anonymous volumes of `run`, but none of a Compose project
    Prune {
        /// Also delete the named ones
        #[arg(long, short = 'a')]
        all: bool,
        #[command(flatten)]
        flags: PruneFlags,
    },
    /// Delete volumes with their data
    #[command(alias = "remove")]
    Rm(RemoveArgs),
}

#[derive(Subcommand, Debug)]
pub enum NetworkVerb {
    /// Create a network
    Create(CreateNetworkArgs),
    /// List networks
    #[command(alias = "list")]
    Ls(ListFlags),
    /// Print the details of networks
    Inspect(InspectArgs),
    /// Remove the unused networks of `network create`
    Prune(PruneFlags),
    /// Remove networks
    #[command(alias = "remove")]
    Rm(RemoveArgs),
}

#[derive(Args, Debug)]
pub struct RunArgs {
    /// Print the container's ID and return, instead of showing its output
    #[arg(long, short = 'd')]
    pub detach: bool,
    /// Remove the container and its anonymous volumes when it exits
    #[arg(long)]
    pub rm: bool,
    /// Publish each exposed port on a port from 61000 on
    #[arg(long, short = 'P')]
    pub publish_all: bool,
    /// Do not report the pull of the image
    #[arg(long, short = 'q')]
    pub quiet: bool,
    /// File to create with the container's ID
    #[arg(long, value_name = "FILE")]
    pub cidfile: Option<PathBuf>,
    /// Print help
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
    #[command(flatten)]
    pub flags: RunFlags,
    /// Image, then the command and its arguments
    #[arg(value_name = "IMAGE [COMMAND]", required = true, trailing_var_arg = true, help_heading = None)]
    pub words: Vec<String>,
}

#[derive(Args, Debug)]
pub struct PsArgs {
    /// Also list containers that do not run
    #[arg(long, short = 'a')]
    pub all: bool,
    /// Number of the newest containers to list, in any state
    #[arg(long, short = 'n', value_name = "COUNT")]
    pub last: Option<usize>,
    /// List only the newest container, in any state
    #[arg(long, short = 'l')]
    pub latest: bool,
    /// Ignored with a warning: `system df --verbose` has the sizes
    #[arg(long, short = 's', hide = true)]
    pub size: bool,
    #[command(flatten)]
    pub list: ListFlags,
}

#[derive(Args, Debug)]
pub struct LogsArgs {
    /// Name or ID of the container
    pub container: String,
    #[command(flatten)]
    pub log: LogFlags,
}

#[derive(Args, Debug)]
pub struct ExecArgs {
    /// Run the command in the background
    #[arg(long, short = 'd')]
    pub detach: bool,
    /// Environment variable; without a value, that of the local environment; may be repeated
    #[arg(long, short = 'e', value_name = "NAME[=VALUE]")]
    pub env: Vec<String>,
    /// File of variables; may be repeated
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<String>,
    /// Ignored with a warning: the command has the container's privileges
    #[arg(long, hide = true)]
    pub privileged: bool,
    /// Pass stdin to the command
    #[arg(long, short = 'i')]
    pub interactive: bool,
    /// Allocate a terminal
    #[arg(long, short = 't')]
    pub tty: bool,
    /// User, and optionally group, that runs the command
    #[arg(long = "user", short = 'u', value_name = "USER[:GROUP]")]
    pub container_user: Option<String>,
    /// Working directory of the command
    #[arg(long, short = 'w', value_name = "DIR")]
    pub workdir: Option<String>,
    /// Container, then the command and its arguments
    #[arg(value_name = "CONTAINER COMMAND", required = true, trailing_var_arg = true)]
    pub words: Vec<String>,
}

#[derive(Args, Debug)]
pub struct CpArgs {
    /// Local path, or CONTAINER:PATH; a directory that ends in `/.` stands for its contents
    pub source: String,
    /// Local path, or CONTAINER:PATH; `-` on either side is a tar archive on stdin or stdout
    pub destination: String,
    /// If the source is a symbolic link, copy its target
    #[arg(long, short = 'L')]
    pub follow_link: bool,
    /// Accepted for compatibility with Docker: there is no progress output
    #[arg(long, short = 'q', hide = true)]
    quiet: bool,
}

#[derive(Args, Debug)]
pub struct LoadArgs {
    /// Read this tar archive, which may be gzipped, instead of stdin
    #[arg(long, short = 'i', value_name = "FILE")]
    pub input: Option<PathBuf>,
    /// Accepted for compatibility with Docker: there is no progress output
    #[arg(long, short = 'q', hide = true)]
    quiet: bool,
}

#[derive(Args, Debug)]
pub struct SaveArgs {
    /// Names or IDs of the images
    #[arg(value_name = "IMAGE", required = true)]
    pub images: Vec<String>,
    /// Write to this file instead of stdout
    #[arg(long, short = 'o', value_name = "FILE")]
    pub output: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub struct Selection {
    /// Names or IDs of the containers
    #[arg(value_name = "CONTAINER", required = true)]
    pub typed: Vec<String>,
}

#[derive(Args, Debug)]
pub struct StartArgs {
    #[command(flatten)]
    pub containers: Selection,
    /// Show the container's output, and exit with its code
    #[arg(long, short = 'a')]
    pub attach: bool,
    /// Also pass stdin to the container
    #[arg(long, short = 'i')]
    pub interactive: bool,
}

#[derive(Args, Debug)]
pub struct StopArgs {
    #[command(flatten)]
    pub containers: Selection,
    /// Time in seconds that containers get to stop; by default their --stop-timeout
    #[arg(long, short = 't', alias = "time", value_name = "SECONDS")]
    pub timeout: Option<u32>,
    /// Name or number of the signal; by default the container's --stop-signal
    #[arg(long, short = 's')]
    pub signal: Option<String>,
}

#[derive(Args, Debug)]
pub struct KillArgs {
    #[command(flatten)]
    pub containers: Selection,
    /// Name or number of the signal
    #[arg(long, short = 's', default_value = "SIGKILL")]
    pub signal: String,
}

#[derive(Args, Debug)]
pub struct RmArgs {
    #[command(flatten)]
    pub containers: Selection,
    /// Kill containers that run, and accept those that do not exist
    #[arg(long, short = 'f')]
    pub force: bool,
    /// Also delete anonymous volumes
    #[arg(long, short = 'v')]
    pub volumes: bool,
}

#[derive(Args, Debug)]
pub struct InspectArgs {
    /// Names or IDs
    #[arg(value_name = "NAME", required = true)]
    pub names: Vec<String>,
    /// Go template, or json
    #[arg(long, short = 'f')]
    pub format: Option<String>,
}

#[derive(Args, Debug)]
pub struct InspectAnyArgs {
    #[command(flatten)]
    pub objects: InspectArgs,
    /// Only kind of object to find
    #[arg(long = "type", value_enum, value_name = "TYPE")]
    pub only: Option<Type>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub enum Type {
    Container,
    Image,
    Network,
    Volume,
}

impl Type {
    pub fn noun(self) -> &'static str {
        match self {
            Type::Container => "container",
            Type::Image => "image",
            Type::Network => "network",
            Type::Volume => "volume",
        }
    }
}

#[derive(Args, Debug)]
pub struct FormatFlag {
    /// Go template, or json
    #[arg(long, short = 'f')]
    pub format: Option<String>,
}

#[derive(Args, Debug)]
pub struct AttachArgs {
    /// Name or ID of the container
    pub container: String,
    /// Do not pass stdin to the container
    #[arg(long)]
    pub no_stdin: bool,
    /// Whether Ctrl-C stops a container of `run`; that of a project always keeps running
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub sig_proxy: Option<bool>,
}

#[derive(Args, Debug)]
pub struct TopArgs {
    /// Name or ID of the container
    pub container: String,
    /// Ignored with a warning: the columns are fixed
    #[arg(hide = true, allow_hyphen_values = true)]
    pub ps_options: Vec<String>,
}

#[derive(Args, Debug)]
pub struct StatsArgs {
    /// Names or IDs of the containers; by default all that run
    #[arg(value_name = "CONTAINER")]
    pub containers: Vec<String>,
    #[command(flatten)]
    pub flags: StatsFlags,
}

#[derive(Args, Debug)]
pub struct PortArgs {
    /// Name or ID of the container
    pub container: String,
    /// Port of the container
    #[arg(value_name = "PORT[/PROTOCOL]")]
    pub port: Option<String>,
}

#[derive(Args, Debug)]
pub struct RemoveArgs {
    /// Names or IDs
    #[arg(value_name = "NAME", required = true)]
    pub names: Vec<String>,
    /// Accept names that do not exist, and remove an image although a container uses it
    #[arg(long, short = 'f')]
    pub force: bool,
}

#[derive(Args, Debug)]
pub struct ImagesArgs {
    /// Repository to list; `*` matches any text
    #[arg(value_name = "REPOSITORY[:TAG]")]
    pub repository: Option<String>,
    #[command(flatten)]
    pub list: ListFlags,
    /// Also show the digests
    #[arg(long)]
    pub digests: bool,
    /// Accepted for compatibility with Docker: there are no intermediate images
    #[arg(long, short = 'a', hide = true)]
    all: bool,
}

#[derive(Args, Debug)]
pub struct TransferArgs {
    /// Name of the image
    #[arg(value_name = "NAME[:TAG]")]
    pub image: String,
    /// Print only the image's full name
    #[arg(long, short = 'q')]
    pub quiet: bool,
}

#[derive(Args, Debug)]
pub struct PullArgs {
    #[command(flatten)]
    pub transfer: TransferArgs,
    /// Platform that the image must have; a node pulls only its own
    #[arg(long, value_name = "OS/ARCH")]
    pub platform: Option<String>,
}

#[derive(Args, Debug)]
pub struct PushArgs {
    #[command(flatten)]
    pub transfer: TransferArgs,
    /// Upload every tag of the repository
    #[arg(long, short = 'a')]
    pub all_tags: bool,
}

#[derive(Args, Debug)]
pub struct TagArgs {
    /// Name or ID of the image
    pub source: String,
    /// Further name
    pub target: String,
}

#[derive(Args, Debug)]
pub struct LoginArgs {
    #[command(flatten)]
    pub registry: LogoutArgs,
    /// User; by default a prompt
    #[arg(long = "username", short = 'u', value_name = "NAME")]
    pub registry_user: Option<String>,
    /// Password or token; by default a prompt
    #[arg(long = "password", short = 'p', value_name = "TEXT", conflicts_with = "password_stdin")]
    pub registry_password: Option<String>,
    /// Read the password from stdin
    #[arg(long, requires = "registry_user")]
    pub password_stdin: bool,
}

#[derive(Args, Debug)]
pub struct LogoutArgs {
    /// Host of the registry
    #[arg(value_name = "SERVER", default_value = "docker.io")]
    pub host: String,
}

#[derive(Args, Debug)]
pub struct CreateVolumeArgs {
    /// Name of the volume; by default a random one
    pub name: Option<String>,
    /// The same as the argument
    #[arg(long = "name", hide = true, conflicts_with = "name")]
    pub name_flag: Option<String>,
    /// Label of the volume; may be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    pub label: Vec<String>,
    /// Driver of the volume
    #[arg(long, short = 'd', value_parser = ["local"])]
    driver: Option<String>,
    /// Rejected: give the options to `run --mount` as `volume-opt`
    #[arg(long, short = 'o', value_name = "NAME=VALUE")]
    pub opt: Vec<String>,
}

#[derive(Args, Debug)]
pub struct CreateNetworkArgs {
    /// Name of the network
    pub network: String,
    /// Let the containers reach only each other
    #[arg(long)]
    pub internal: bool,
    /// Label of the network; may be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    pub label: Vec<String>,
    /// Driver of the network: bridge or overlay
    #[arg(long, short = 'd')]
    pub driver: Option<String>,
    /// Ignored with a warning: containers get their addresses from the pod network
    #[arg(long, aliases = ["gateway", "ip-range"], hide = true, value_name = "CIDR")]
    pub subnet: Vec<String>,
    /// Ignored with a warning, like --subnet
    #[arg(long, hide = true)]
    pub ipv6: bool,
    /// Ignored with a warning, like --subnet; an option that restricts traffic is rejected
    #[arg(long, short = 'o', hide = true, value_name = "NAME=VALUE")]
    pub opt: Vec<String>,
    /// Accepted for compatibility with Docker: every network is attachable
    #[arg(long, hide = true)]
    attachable: bool,
}
