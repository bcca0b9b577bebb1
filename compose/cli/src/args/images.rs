//! The command lines of `compose build`, `pull` and `push`.

use super::Services;
use clap::Args;

#[derive(Args, Debug, Default)]
pub struct BuildArgs {
    #[command(flatten)]
    pub services: Services,
    /// Build argument; without a value, that of the local environment; may be repeated
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub build_arg: Vec<String>,
    /// Do not use cached layers
    #[arg(long)]
    pub no_cache: bool,
    /// Let all namespaces use the images, and later builds with their names
    #[arg(long)]
    pub cluster_wide: bool,
    /// Pull base images even if the node has them
    #[arg(long)]
    pub pull: bool,
    /// Push the images that have a name in the Compose file
    #[arg(long)]
    pub push: bool,
    /// Do not print progress
    #[arg(long, short = 'q')]
    pub quiet: bool,
    /// Style of the progress output
    #[arg(long, value_enum)]
    pub progress: Option<rkube_cli::build::Progress>,
    /// Also build the images of dependencies
    #[arg(long)]
    pub with_dependencies: bool,
    /// Accepted for compatibility with Docker Compose: builds always run in parallel, and leave no containers
    #[arg(long, hide = true, aliases = ["force-rm", "compress"])]
    pub parallel: bool,
}

#[derive(Args, Debug)]
pub struct PullArgs {
    #[command(flatten)]
    pub services: Services,
    /// Skip images that can be built
    #[arg(long)]
    pub ignore_buildable: bool,
    /// Succeed even if an image cannot be pulled
    #[arg(long)]
    pub ignore_pull_failures: bool,
    /// Also pull the images of dependencies
    #[arg(long)]
    pub include_deps: bool,
    /// When to pull an image
    #[arg(long, value_parser = ["always", "missing"], default_value = "always")]
    pub policy: String,
    /// Do not print progress
    #[arg(long, short = 'q')]
    pub quiet: bool,
}

#[derive(Args, Debug)]
pub struct PushArgs {
    #[command(flatten)]
    pub services: Services,
    /// Succeed even if an image cannot be pushed
    #[arg(long)]
    pub ignore_push_failures: bool,
    /// Also push the images of dependencies
    #[arg(long)]
    pub include_deps: bool,
    /// Do not print progress
    #[arg(long, short = 'q')]
    pub quiet: bool,
}
