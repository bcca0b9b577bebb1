//! The command line: global flags, and each command's flags from its module.

pub mod docker_aliases;
pub mod equivalents;
mod examples;
pub mod groups;

use crate::cmd;
use clap::{Arg, ArgAction, Command, CommandFactory, FromArgMatches, Parser, Subcommand};
use rkube_cli::error::did_you_mean;
use rkube_cli::flags::GlobalFlags;

/// rkubectl controls a Kubernetes cluster.
#[derive(Parser, Debug)]
#[command(
    name = "rkubectl",
    version = env!("CARGO_PKG_VERSION"),
    disable_version_flag = true,
    disable_help_subcommand = true,
    infer_long_args = false,
    args_override_self = true,
    max_term_width = 100,
    after_help = examples::ROOT
)]
pub struct Cli {
    #[command(flatten)]
    pub global: GlobalFlags,
    #[command(subcommand)]
    pub verb: Verb,
}

/// kubectl's verbs.
#[derive(Subcommand, Debug)]
pub enum Verb {
    /// Display one or many resources
    #[command(after_help = examples::GET)]
    Get(cmd::get::GetArgs),
    /// Show details of a resource or a group of resources
    #[command(after_help = examples::DESCRIBE)]
    Describe(cmd::describe::DescribeArgs),
    /// Create a resource from a file or from stdin
    #[command(after_help = examples::CREATE)]
    Create(cmd::create::CreateArgs),
    /// Apply a configuration to a resource by file name or stdin
    #[command(after_help = examples::APPLY)]
    Apply(cmd::apply::ApplyArgs),
    /// Diff the live version against a would-be applied version
    #[command(after_help = examples::DIFF)]
    Diff(cmd::diff::DiffArgs),
    /// Show what an apply would do to objects, pods and volumes
    #[command(after_help = examples::PLAN)]
    Plan(Box<cmd::plan::PlanArgs>),
    /// Delete resources by file names, stdin, names, or by label selector
    #[command(after_help = examples::DELETE)]
    Delete(cmd::delete::DeleteArgs),
    /// Edit a resource on the server
    #[command(after_help = examples::EDIT)]
    Edit(cmd::edit::EditArgs),
    /// Replace a resource by file name or stdin
    #[command(after_help = examples::REPLACE)]
    Replace(cmd::replace::ReplaceArgs),
    /// Update fields of a resource
    #[command(after_help = examples::PATCH)]
    Patch(cmd::patch::PatchArgs),
    /// Update the labels on a resource
    #[command(after_help = examples::LABEL)]
    Label(cmd::label::LabelArgs),
    /// Update the annotations on a resource
    #[command(after_help = examples::ANNOTATE)]
    Annotate(cmd::label::AnnotateArgs),
    /// Set a new size for a deployment or replica set
    #[command(after_help = examples::SCALE)]
    Scale(cmd::scale::ScaleArgs),
    /// Set specific features on objects
    #[command(after_help = examples::SET)]
    Set(cmd::set::SetArgs),
    /// Manage the rollout of a resource
    #[command(after_help = examples::ROLLOUT)]
    Rollout(cmd::rollout::RolloutArgs),
    /// Print the logs of a container in a pod
    #[command(alias = "log")]
    #[command(after_help = examples::LOGS)]
    Logs(cmd::logs::LogsArgs),
    /// Execute a command in a container
    #[command(after_help = examples::EXEC)]
    Exec(cmd::exec::ExecArgs),
    /// Attach to a running container
    #[command(after_help = examples::ATTACH)]
    Attach(cmd::exec::AttachArgs),
    /// Forward one or more local ports to a pod
    #[command(after_help = examples::PORT_FORWARD)]
    PortForward(cmd::port_forward::PortForwardArgs),
    /// Copy files and directories to and from containers
    #[command(after_help = examples::CP)]
    Cp(cmd::cp::CpArgs),
    /// Run a particular image on the cluster
    #[command(after_help = examples::RUN)]
    Run(cmd::run::RunArgs),
    /// Run an application from a Compose file
    #[command(after_help = examples::COMPOSE)]
    Compose(Box<rkube_compose_cli::ComposeArgs>),
    /// Run Docker's commands, including build and compose, on the cluster
    #[command(subcommand, after_help = examples::DOCKER)]
    Docker(Box<rkube_compose_cli::docker::DockerVerb>),
    /// Expose a resource as a new service
    #[command(after_help = examples::EXPOSE)]
    Expose(cmd::expose::ExposeArgs),
    /// List events
    #[command(after_help = examples::EVENTS)]
    Events(cmd::events::EventsArgs),
    /// Get documentation for a resource
    #[command(after_help = examples::EXPLAIN)]
    Explain(cmd::explain::ExplainArgs),
    /// Print the supported resources on the server
    ApiResources(cmd::api::ApiResourcesArgs),
    /// Print the supported API versions on the server
    ApiVersions,
    /// Display addresses of the control plane
    ClusterInfo(cmd::api::cluster_dump::ClusterInfoArgs),
    /// Autoscale a deployment, replica set, stateful set, or replication controller
    #[command(after_help = examples::AUTOSCALE)]
    Autoscale(cmd::autoscale::AutoscaleArgs),
    /// Modify certificate resources
    Certificate(cmd::certificate::CertificateArgs),
    /// Create debugging sessions for troubleshooting workloads and nodes
    #[command(after_help = examples::DEBUG)]
    Debug(cmd::debug::DebugArgs),
    /// Build a kustomization target from a directory
    Kustomize(cmd::kustomize::KustomizeArgs),
    /// Inspect the installed plugins
    Plugin(cmd::plugin::PluginArgs),
    /// Run a proxy to the Kubernetes API server
    Proxy(cmd::proxy::ProxyArgs),
    /// Open a web console for the cluster in the browser
    #[command(after_help = examples::CONSOLE)]
    Console(cmd::console::ConsoleArgs),
    /// Display resource (CPU/memory) usage
    #[command(after_help = examples::TOP)]
    Top(cmd::top::TopArgs),
    /// Find the cause of a fault and its remedy
    #[command(after_help = examples::WHY)]
    Why(cmd::why::WhyArgs),
    /// Show who changed which fields and when
    #[command(after_help = examples::HISTORY)]
    History(cmd::history::HistoryArgs),
    /// Restore an earlier version of an object, or a deleted object
    #[command(after_help = examples::UNDO)]
    Undo(cmd::undo::UndoArgs),
    /// List, back up, restore, import, export and move the data of volumes
    #[command(subcommand, after_help = examples::VOLUME)]
    Volume(cmd::volume::VolumeCommand),
    /// Create, extend and upgrade a cluster on machines that you reach with ssh
    #[command(subcommand, after_help = examples::CLUSTER)]
    Cluster(rkube_cluster::ClusterCommand),
    /// Create, list and revoke kubeconfigs for people and CI jobs
    #[command(subcommand, after_help = examples::USER)]
    User(cmd::user::UserCommand),
    /// Let other namespaces use a host or a network of yours
    #[command(after_help = examples::ADMIT)]
    Admit(cmd::admit::AdmitArgs),
    /// Send lasting findings of `why` to a webhook, Slack or ntfy
    #[command(subcommand, after_help = examples::NOTIFY)]
    Notify(cmd::notify::NotifyCommand),
    /// Build an image from a Dockerfile on a node
    #[command(after_help = examples::BUILD)]
    Build(cmd::build::BuildArgs),
    /// Show or remove the build cache of nodes
    #[command(after_help = examples::BUILDER)]
    Builder(cmd::build::BuilderArgs),
    /// Print the client and server version information
    Version(cmd::api::VersionArgs),
    /// Wait for a specific condition on one or many resources
    #[command(after_help = examples::WAIT)]
    Wait(cmd::wait::WaitArgs),
    /// Mark node as unschedulable
    #[command(after_help = examples::CORDON)]
    Cordon(cmd::drain::CordonArgs),
    /// Mark node as schedulable
    #[command(after_help = examples::UNCORDON)]
    Uncordon(cmd::drain::CordonArgs),
    /// Drain node in preparation for maintenance
    #[command(after_help = examples::DRAIN)]
    Drain(cmd::drain::DrainArgs),
    /// Update the taints on one or more nodes
    #[command(after_help = examples::TAINT)]
    Taint(cmd::taint::TaintArgs),
    /// Inspect authorization
    Auth(cmd::auth::AuthArgs),
    /// Modify kubeconfig files
    #[command(after_help = examples::CONFIG)]
    Config(cmd::config::ConfigArgs),
    /// Output shell completion code for the specified shell (bash, zsh, fish)
    Completion(cmd::completion::CompletionArgs),
    /// Print the list of flags inherited by all commands
    Options,
}

impl Verb {
    fn binds_users(&self) -> bool {
        match self {
            Verb::Create(args) => args.binds_users(),
            Verb::Set(args) => args.binds_users(),
            _ => false,
        }
    }
}

/// clap's definition of the command line. As in kubectl, each boolean flag also accepts `=true` and `=false`.
pub fn command() -> Command {
    fn switches_take_values(command: Command) -> Command {
        command
            .mut_args(|arg: Arg| match arg.get_action() {
                ArgAction::SetTrue => arg
                    .action(ArgAction::Set)
                    .num_args(0..=1)
                    .require_equals(true)
                    .default_value("false")
                    .default_missing_value("true")
                    .hide_default_value(true)
                    .hide_possible_values(true)
                    .value_parser(clap::value_parser!(bool)),
                _ => arg,
            })
            .mut_subcommands(switches_take_values)
    }
    complete(switches_take_values(Cli::command()))
}

fn complete(root: Command) -> Command {
    groups::apply(rkube_compose_cli::shadow_global_flags(root), &groups::OF_RKUBECTL)
}

/// The help that `request` stands for. It shows boolean flags without their optional values, and the global flags only
/// for the program itself.
pub fn help(request: &clap::Error, args: &[String]) -> String {
    let is_root = verb_path(args) == "rkubectl";
    let root = Cli::command().mut_args(|arg| if is_root { arg } else { arg.hide(true) });
    match complete(root).try_get_matches_from(args) {
        Err(help) if help.kind() == request.kind() && is_root => help.to_string(),
        Err(help) if help.kind() == request.kind() => {
            format!(
                "{help}\nUse \"rkubectl options\" for the flags of all commands, such as --namespace.\n"
            )
        }
        // The line also gives a value to a boolean flag.
        _ => request.to_string(),
    }
}

/// Parses a command line.
pub fn parse(args: impl IntoIterator<Item = std::ffi::OsString>) -> Result<Cli, clap::Error> {
    let matches = command().try_get_matches_from(args)?;
    let mut cli = Cli::from_arg_matches(&matches)?;
    // For bindings, `--user` is the subject to bind, as in kubectl.
    if cli.verb.binds_users() {
        cli.global.user = None;
    }
    Ok(cli)
}

/// Whether a command line begins with an unknown command, which may be a plugin.
pub fn unknown_verb(args: &[std::ffi::OsString]) -> bool {
    let Some(first) = args.get(1).map(|a| a.to_string_lossy()) else { return false };
    if first.starts_with('-') || Verb::has_subcommand(&first) {
        return false;
    }
    // Only the whole definition knows the aliases, and it is slow to build.
    command().find_subcommand(first.as_ref()).is_none()
}

/// Formats a usage error, and names the command that Docker's words or those of `rkube` stand for. `None` for output that
/// is left to clap, such as help.
pub fn explain_usage_error(error: &clap::Error, args: &[String]) -> Option<String> {
    let text = kubectl_usage_error(error, args)?;
    let words = from_command(&command(), args);
    let Some(verb) = words.first() else { return Some(text) };
    Some(if command().find_subcommand(verb).is_some() {
        match equivalents::of_misused_command(words) {
            Some(hint) => format!("{}\n\n{hint}", text.split("\n\n").next().unwrap_or_default()),
            None => text,
        }
    } else {
        match equivalents::of_unknown_command(words) {
            Some(hint) => format!("error: unknown command {verb:?} for \"rkubectl\"\n\n{hint}"),
            None => text,
        }
    })
}

/// A command line without the program's name and the flags before the command.
pub fn from_command<'a>(root: &Command, args: &'a [String]) -> &'a [String] {
    let is_followed_by_value = |flag: &str| {
        let is_named = |arg: &&Arg| {
            arg.get_long().is_some_and(|long| flag == format!("--{long}"))
                || arg.get_short().is_some_and(|short| flag == format!("-{short}"))
        };
        let arg = root.get_arguments().find(is_named);
        arg.is_some_and(|arg| arg.get_action().takes_values() && !arg.is_require_equals_set())
    };
    let mut rest = args.get(1..).unwrap_or_default();
    while let Some(flag) = rest.first().filter(|word| word.starts_with('-')) {
        rest = rest.get(1 + usize::from(is_followed_by_value(flag))..).unwrap_or_default();
    }
    rest
}

/// Formats a usage error as kubectl does.
fn kubectl_usage_error(error: &clap::Error, args: &[String]) -> Option<String> {
    use clap::error::{ContextKind, ContextValue, ErrorKind};
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(s)) => Some(s.clone()),
        Some(ContextValue::Strings(list)) => list.first().cloned(),
        _ => None,
    };
    let path = verb_path(args);
    let see = format!("See '{path} --help' for usage.");
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => None,
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => None,
        ErrorKind::InvalidSubcommand => {
            let name = context(ContextKind::InvalidSubcommand).unwrap_or_default();
            let near = suggestions(args, &name);
            if takes_files(args) && (near.is_empty() || path == "rkubectl create") {
                return Some(unexpected(args, &name, &path));
            }
            let hint = if near.is_empty() {
                String::new()
            } else {
                format!("\n\n{}", did_you_mean(&near))
            };
            Some(format!("error: unknown command {name:?} for {path:?}{hint}"))
        }
        ErrorKind::UnknownArgument => {
            let arg = context(ContextKind::InvalidArg).unwrap_or_default();
            if takes_files(args) && (arg == "-" || !arg.starts_with('-')) {
                return Some(unexpected(args, &arg, &path));
            }
            // A flag with a different first letter is unlikely to be a typo.
            let first = |text: &str| text.trim_start_matches('-').chars().next();
            let hint = context(ContextKind::SuggestedArg)
                .filter(|s| first(s) == first(&arg))
                .map(|s| format!("\nDid you mean {s}?"))
                .unwrap_or_default();
            Some(match arg.strip_prefix('-') {
                Some(rest) if !rest.starts_with('-') => {
                    format!("error: unknown shorthand flag: {rest:?} in {arg}\n{see}{hint}")
                }
                Some(_) => format!("error: unknown flag: {arg}\n{see}{hint}"),
                None => format!("error: unexpected argument {arg:?}\n{see}"),
            })
        }
        ErrorKind::InvalidValue
            if context(ContextKind::InvalidValue).is_none_or(|v| v.is_empty()) =>
        {
            let arg = context(ContextKind::InvalidArg).unwrap_or_default();
            let typed = args.last().map(String::as_str).unwrap_or("");
            Some(match typed.strip_prefix('-').filter(|t| !t.starts_with('-')) {
                Some(short) => {
                    format!("error: flag needs an argument: '{short}' in {typed}\n{see}")
                }
                None => format!(
                    "error: flag needs an argument: {}\n{see}",
                    arg.split(' ').next().unwrap_or("")
                ),
            })
        }
        ErrorKind::MissingRequiredArgument => {
            let names = match error.get(ContextKind::InvalidArg) {
                Some(ContextValue::Strings(list)) => list.clone(),
                Some(ContextValue::String(s)) => vec![s.clone()],
                _ => Vec::new(),
            };
            let flags: Vec<String> = names
                .iter()
                .filter_map(|n| n.strip_prefix("--"))
                .map(|n| format!("{:?}", n.split([' ', '=']).next().unwrap_or(n)))
                .collect();
            Some(match flags.as_slice() {
                [] if names == ["<NAME>"] => format!(
                    "error: exactly one NAME is required, got 0\nSee '{path} -h' for help and examples"
                ),
                [] => format!("error: required argument {} not given\n{see}", names.join(", ")),
                _ => format!("error: required flag(s) {} not set", flags.join(", ")),
            })
        }
        _ => {
            let text = error.to_string();
            let first = text.lines().next().unwrap_or("").trim_start_matches("error: ");
            Some(format!("error: {first}\n{see}"))
        }
    }
}

/// The exit code of a usage error. For `diff` and `plan`, 1 means that there are differences.
pub fn usage_error_code(args: &[String]) -> u8 {
    match verb_path(args).split(' ').nth(1) {
        Some("diff" | "plan") => 2,
        Some("docker") => rkube_compose_cli::docker::DOCKER_FAILED,
        _ => 1,
    }
}

/// Whether the command accepts `-f`.
fn takes_files(args: &[String]) -> bool {
    let root = command();
    let here = args.iter().fold(&root, |here, arg| here.find_subcommand(arg).unwrap_or(here));
    here.get_arguments().any(|arg| arg.get_long() == Some("filename"))
}

/// The error for unexpected positional arguments, starting at `first`.
fn unexpected(args: &[String], first: &str, path: &str) -> String {
    let rest =
        args.iter().skip_while(|a| *a != first).take_while(|a| !a.starts_with('-') || *a == "-");
    let rest: Vec<&str> = rest.map(String::as_str).collect();
    format!(
        "error: Unexpected args: [{}]{}\nSee '{path} -h' for help and examples",
        rest.join(" "),
        rkube_cli::manifest::forgotten_flag(first)
    )
}

/// The commands that a mistyped one may mean: within an edit distance of two, or with it as a prefix.
fn suggestions(args: &[String], typed: &str) -> Vec<String> {
    let root = command();
    let here = args
        .iter()
        .skip(1)
        .filter(|a| *a != typed)
        .fold(&root, |here, arg| here.find_subcommand(arg).unwrap_or(here));
    let mut near: Vec<String> = here
        .get_subcommands()
        .map(|c| c.get_name().to_owned())
        .filter(|name| strsim::levenshtein(name, typed) <= 2 || name.starts_with(typed))
        .collect();
    near.sort();
    near
}

/// The command names on a command line, such as `rkubectl rollout status`.
fn verb_path(args: &[String]) -> String {
    let root = command();
    let mut here = &root;
    let mut path = String::from("rkubectl");
    for arg in args.iter().skip(1) {
        if let Some(found) = here.find_subcommand(arg) {
            path.push(' ');
            path.push_str(found.get_name());
            here = found;
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage_error(line: &str) -> String {
        let args: Vec<String> = line.split(' ').map(Into::into).collect();
        let error = parse(args.iter().map(Into::into)).unwrap_err();
        explain_usage_error(&error, &args).unwrap_or_default()
    }

    #[test]
    fn clap_definition_is_valid() {
        command().debug_assert();
    }

    #[test]
    fn usage_errors_match_kubectl() {
        assert_eq!(
            usage_error("rkubectl nonsense"),
            "error: unknown command \"nonsense\" for \"rkubectl\""
        );
        assert_eq!(
            usage_error("rkubectl gte"),
            "error: unknown command \"gte\" for \"rkubectl\"\n\nDid you mean this?\n\tget"
        );
        assert_eq!(
            usage_error("rkubectl get --nope"),
            "error: unknown flag: --nope\nSee 'rkubectl get --help' for usage."
        );
        assert_eq!(usage_error("rkubectl run x"), "error: required flag(s) \"image\" not set");
    }

    #[test]
    fn words_of_docker_and_rkube_name_their_equivalents() {
        for (line, meant) in [
            ("ps -a", "rkubectl docker ps\n\trkubectl compose ps\n\trkubectl get pods"),
            ("-n shop rm web", "rkubectl docker rm web"),
            ("login -p secret", "rkubectl docker login"),
            ("network create n", "rkubectl docker network create"),
            ("volume rm data", "rkubectl docker volume rm"),
            ("run -p 80:80 nginx", "rkubectl docker run"),
            ("run -v data:/data nginx", "rkubectl docker run"),
            ("run -it --rm alpine", "rkubectl docker run"),
            ("up -d", "rkubectl compose up\n\trkube up (starts a cluster on this machine)"),
            ("doctor", "rkube doctor"),
        ] {
            let error = usage_error(&format!("rkubectl {line}"));
            assert!(error.ends_with(&format!("\n\nDid you mean this?\n\t{meant}")), "{error}");
        }
        assert!(usage_error("rkubectl commit web").contains("Dockerfile"));
        assert!(usage_error("rkubectl docker -n shop network connect a b").contains("--network"));
        assert!(usage_error("rkubectl docker rm -s x").contains("unknown shorthand flag"));
        assert!(!usage_error("rkubectl run web --image=nginx -d").contains("docker"));
    }

    #[test]
    fn help_of_a_command_omits_global_flags_and_values_of_switches() {
        let help_of = |line: &str| {
            let args: Vec<String> = line.split(' ').map(Into::into).collect();
            help(&parse(args.iter().map(Into::into)).unwrap_err(), &args)
        };
        let restore = help_of("rkubectl volume restore --help");
        assert!(restore.contains("--yes ") && restore.contains("rkubectl options"), "{restore}");
        assert!(!restore.contains("--kubeconfig") && !restore.contains("[=<"), "{restore}");
        assert!(!help_of("rkubectl compose logs -h").contains("--kubeconfig"));
        assert!(help_of("rkubectl delete --wait=false --help").contains("--wait"));
        let root = help_of("rkubectl --help");
        assert!(root.contains("--kubeconfig") && root.contains("Examples:"), "{root}");
    }

    #[test]
    fn missing_f_flag_is_suggested() {
        for verb in ["apply", "create", "replace", "diff"] {
            for file in ["a/deploy.yaml", "x.json", "-", "https://example.org/x", "src"] {
                assert_eq!(
                    usage_error(&format!("rkubectl {verb} {file} -n a")),
                    format!(
                        "error: Unexpected args: [{file}]\nDid you mean -f {file}?\n\
                         See 'rkubectl {verb} -h' for help and examples"
                    )
                );
            }
        }
        let other = usage_error("rkubectl apply strange");
        assert!(other.starts_with("error: Unexpected args: [strange]\nSee"), "{other}");
        let slip = usage_error("rkubectl apply view-last-aplied");
        assert!(slip.contains("Did you mean this?\n\tview-last-applied"), "{slip}");
    }

    #[test]
    fn repeated_flag_uses_the_last_value() {
        let line = "rkubectl -n a delete pod x -n b -n c --wait=false --wait";
        let cli = parse(line.split(' ').map(Into::into)).unwrap();
        assert_eq!(cli.global.namespace.as_deref(), Some("c"));
        let Verb::Delete(args) = cli.verb else { panic!() };
        assert!(args.wait());
    }

    /// pflag lets every flag be repeated: the last value wins, and lists accumulate.
    #[test]
    fn every_flag_may_be_repeated() {
        fn check(command: &Command, path: &[&str]) {
            for arg in command.get_arguments().filter(|a| a.get_long().is_some()) {
                let value = arg.get_possible_values().first().map(|v| v.get_name().to_owned());
                let takes = arg.get_action().takes_values();
                let long = arg.get_long().unwrap_or_default();
                let typed = match (takes, arg.is_require_equals_set()) {
                    (true, false) => format!("--{long}={}", value.unwrap_or_else(|| "1".into())),
                    _ => format!("--{long}"),
                };
                let line = path.iter().copied().chain([typed.as_str(), typed.as_str()]);
                if let Err(e) = super::command().try_get_matches_from(line) {
                    assert_ne!(
                        e.kind(),
                        clap::error::ErrorKind::ArgumentConflict,
                        "{path:?} {typed}: {e}"
                    );
                }
            }
            for sub in command.get_subcommands() {
                check(sub, &[path, &[sub.get_name()]].concat());
            }
        }
        check(&command(), &["rkubectl"]);
    }

    #[test]
    fn boolean_flags_parse_with_and_without_values() {
        let cli =
            parse(["rkubectl", "delete", "pod", "x", "--wait=false"].map(Into::into)).unwrap();
        let Verb::Delete(args) = cli.verb else { panic!() };
        assert!(!args.wait());
        let cli =
            parse(["rkubectl", "exec", "-it", "x", "-n", "a", "--", "sh", "-c"].map(Into::into))
                .unwrap();
        let Verb::Exec(args) = cli.verb else { panic!() };
        assert!(args.stdin && args.tty);
        assert_eq!(args.command, ["sh", "-c"]);
        assert_eq!(cli.global.namespace.as_deref(), Some("a"));
    }
}
