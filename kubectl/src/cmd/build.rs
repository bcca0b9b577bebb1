//! `build`, with the flags of `docker build`, and `builder`, which manages the nodes' build caches.

use clap::{Args, Subcommand};
use futures::StreamExt;
use rkube_api::extensions::images::names_registry;
use rkube_cli::build::{
    self, Agent, BuildOptions, ContextSource, DockerfileSource, Output, Progress, SecretSource,
    size,
};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::images::{self, Audience};
use rkube_cli::printers::tabwriter;
use rkube_cli::scope::Scope;
use rkube_dockerfile::Network;
use rkube_dockerfile::protocol::{CacheUsage, ExtraHost};
use std::net::IpAddr;
use std::path::PathBuf;

/// How many nodes `builder` contacts at a time.
const MAX_PARALLEL_NODES: usize = 16;

#[derive(Args, Debug)]
pub struct BuildArgs {
    /// The directory with the files to build from, or - to read a Dockerfile from stdin and use no files
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// A name for the image; can be repeated
    #[arg(long, short = 't', value_name = "NAME[:TAG]")]
    tag: Vec<String>,
    /// The Dockerfile, or - for stdin [default: DIR/Dockerfile]
    #[arg(long, short = 'f', value_name = "FILE")]
    file: Option<PathBuf>,
    /// The stage to build [default: the last one]
    #[arg(long, value_name = "STAGE")]
    target: Option<String>,
    /// The value of an ARG; without a value, that of the environment variable
    #[arg(long, value_name = "NAME[=VALUE]")]
    build_arg: Vec<String>,
    /// A secret for RUN --mount=type=secret, as id=ID,src=FILE or id=ID,env=VARIABLE
    #[arg(long, value_name = "SPEC", value_parser = secret)]
    secret: Vec<(String, SecretSource)>,
    /// A label of the image
    #[arg(long, value_name = "NAME=VALUE")]
    label: Vec<String>,
    /// A further context: a directory or docker-image://IMAGE
    #[arg(long, value_name = "NAME=SOURCE", value_parser = named_context)]
    build_context: Vec<(String, ContextSource)>,
    /// The platform of the image [default: that of the node]
    #[arg(long, value_name = "OS/ARCH")]
    platform: Option<String>,
    /// The network of RUN instructions: default, none or host
    #[arg(long, value_name = "MODE", value_parser = str::parse::<Network>)]
    network: Option<Network>,
    /// A line for /etc/hosts of RUN instructions; IP may be host-gateway
    #[arg(long, value_name = "HOST:IP", value_parser = extra_host, value_delimiter = ',')]
    add_host: Vec<ExtraHost>,
    /// Execute every step, even if its result is cached
    #[arg(long)]
    no_cache: bool,
    /// The stages whose steps are executed even if their results are cached
    #[arg(long, value_name = "STAGES", value_delimiter = ',')]
    no_cache_filter: Vec<String>,
    /// Pull base images, even if the node has them
    #[arg(long)]
    pull: bool,
    /// Push each name to its registry, with the credentials of docker login
    #[arg(long)]
    push: bool,
    /// Let all namespaces use the image, despite --namespace or a registry's host in its name
    #[arg(long)]
    cluster_wide: bool,
    /// Write the image's files to DIR, to type=tar,dest=FILE, or as an archive to stdout with -
    #[arg(long, short = 'o', value_name = "DIR", value_parser = destination)]
    output: Option<Destination>,
    /// The file to write the image's digest, ID and names to, as JSON
    #[arg(long, value_name = "FILE")]
    metadata_file: Option<PathBuf>,
    /// Only check the Dockerfile and the options
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    ignored: IgnoredFlags,
    /// The file to write the image's ID to
    #[arg(long, value_name = "FILE")]
    iidfile: Option<PathBuf>,
    /// Show no progress, and print only the image's reference
    #[arg(long, short = 'q')]
    quiet: bool,
    /// The form of the progress display
    #[arg(long, value_name = "MODE", value_enum, default_value_t)]
    progress: Progress,
    /// The node that builds [default: the oldest Ready node]
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Accepted for compatibility with Docker: the image is always loaded, and containers are always removed
    #[arg(long, hide = true, aliases = ["rm", "force-rm", "compress"])]
    load: bool,
}

/// The flags that concern only Docker's own builders, caches and attestations.
#[derive(Args, Debug)]
struct IgnoredFlags {
    #[arg(long, hide = true, alias = "cache-to")]
    cache_from: Vec<String>,
    #[arg(long, hide = true, aliases = ["sbom", "attest"], num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    provenance: Vec<String>,
    #[arg(long, hide = true)]
    builder: Option<String>,
}

impl IgnoredFlags {
    fn warn(&self, ctx: &Context) {
        let wants_attestation = self.provenance.iter().any(|value| value != "false");
        let notes = [
            (
                !self.cache_from.is_empty(),
                "--cache-from and --cache-to: ignored: each node keeps its own cache",
            ),
            (wants_attestation, "--provenance and --sbom: ignored: the image gets no attestations"),
            (self.builder.is_some(), "--builder: ignored: --node chooses where to build"),
        ];
        notes.iter().filter(|(is_given, _)| *is_given).for_each(|(_, note)| ctx.io.warn(note));
    }
}

/// The value of `--output`.
#[derive(Clone, Debug, PartialEq)]
enum Destination {
    /// The cluster's images, which is the default.
    Images,
    Registry,
    Files(Output),
}

fn destination(text: &str) -> Result<Destination, &'static str> {
    match text {
        "type=docker" | "type=image" | "type=image,push=false" => Ok(Destination::Images),
        "type=registry" | "type=image,push=true" => Ok(Destination::Registry),
        _ => text.parse().map(Destination::Files),
    }
}

#[derive(Args, Debug)]
pub struct BuilderArgs {
    #[command(subcommand)]
    action: Action,
    /// The node [default: every Ready node]
    #[arg(long, global = true, value_name = "NAME")]
    node: Option<String>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show the size of the build cache
    Du,
    /// Remove the build cache, and with --images the unused builds
    Prune {
        /// Also remove the built images that no pod, workload or rollout revision names, from all nodes
        #[arg(long, conflicts_with = "node")]
        images: bool,
        /// The size of the most recently used entries to keep on each node, such as 2GB
        #[arg(long, alias = "keep-storage", value_name = "SIZE", value_parser = rkube_api::size::parse)]
        reserved_space: Option<u64>,
        /// Accepted for compatibility with Docker: there is no prompt, and every kind of entry is removed
        #[arg(long, short = 'f', alias = "all", short_alias = 'a', hide = true)]
        force: bool,
    },
}

/// Builds an image, and prints the reference with which a pod runs it.
pub async fn build(ctx: &Context, args: &BuildArgs) -> Result<()> {
    let options = options(ctx, args)?;
    args.ignored.warn(ctx);
    if args.check {
        return build::check(&options);
    }
    let built = build::build(ctx, &options).await?;
    let may_surprise = options.audience == Audience::ByName && !options.push && !args.quiet;
    if let Some(tag) = args.tag.iter().find(|tag| may_surprise && names_registry(tag))
        && Scope::of(ctx).await? == Scope::Cluster
    {
        let namespace = ctx.namespace().await?;
        ctx.io.note(format!(
            "Manifests outside the namespace {namespace} get {tag} from its registry; --push or --cluster-wide gives them this build."
        ));
    }
    let metadata = serde_json::json!({
        "containerimage.digest": built.digest,
        "containerimage.config.digest": built.id,
        "image.name": args.tag.join(","),
    });
    for (path, content) in
        [(&args.iidfile, built.id.clone()), (&args.metadata_file, metadata.to_string())]
    {
        let Some(path) = path else { continue };
        std::fs::write(path, content)
            .map_err(|e| Error::msg(format!("failed to write {path:?}: {e}")))?;
    }
    if built.shared && options.output != Some(Output::Stdout) {
        ctx.io.line(&built.reference);
    }
    Ok(())
}

fn options(ctx: &Context, args: &BuildArgs) -> Result<BuildOptions> {
    if args.directory.to_str().is_some_and(is_remote) {
        return Err(Error::msg(
            "remote contexts are not supported: clone or download the files first",
        ));
    }
    let output = match &args.output {
        Some(Destination::Files(output)) => Some(output.clone()),
        _ => None,
    };
    if output == Some(Output::Stdout) && std::io::IsTerminal::is_terminal(&std::io::stdout()) {
        return Err(Error::msg("refusing to write an archive to a terminal: redirect stdout"));
    }
    let is_stdin = |path: &PathBuf| path.as_os_str() == "-";
    let dockerfile = match &args.file {
        Some(_) if is_stdin(&args.directory) => {
            return Err(Error::msg("--file requires a directory as the context"));
        }
        Some(path) if !is_stdin(path) => DockerfileSource::Path(path.clone()),
        None if !is_stdin(&args.directory) => DockerfileSource::Default,
        _ => {
            let text = rkube_api::text::decode(&ctx.io.read_stdin()?);
            let text = text.map_err(|e| Error::msg(format!("stdin must be a Dockerfile: {e}")))?;
            DockerfileSource::Inline { name: "stdin".into(), text }
        }
    };
    let argument = |text: &String| match text.split_once('=') {
        Some((name, value)) => Some((name.into(), value.into())),
        None => Some((text.clone(), std::env::var(text).ok()?)),
    };
    let label = |text: &String| {
        let (name, value) = text.split_once('=').unwrap_or((text, ""));
        (name.into(), value.into())
    };
    Ok(BuildOptions {
        context: if is_stdin(&args.directory) { PathBuf::new() } else { args.directory.clone() },
        dockerfile,
        tags: args.tag.clone(),
        audience: match (args.cluster_wide, &ctx.flags.namespace) {
            (true, _) => Audience::Cluster,
            (false, Some(_)) => Audience::Namespace,
            (false, None) => Audience::ByName,
        },
        target: args.target.clone(),
        platform: args.platform.clone(),
        args: args.build_arg.iter().filter_map(argument).collect(),
        labels: args.label.iter().map(label).collect(),
        secrets: args.secret.iter().cloned().collect(),
        contexts: args.build_context.iter().cloned().collect(),
        no_cache: args.no_cache,
        no_cache_stages: args.no_cache_filter.clone(),
        pull: args.pull,
        push: args.push || args.output == Some(Destination::Registry),
        output,
        network: args.network.unwrap_or_default(),
        extra_hosts: args.add_host.clone(),
        node: args.node.clone(),
        progress: if args.quiet { Progress::Quiet } else { args.progress },
        prefix: String::new(),
    })
}

fn is_remote(context: &str) -> bool {
    context.contains("://") || context.starts_with("git@")
}

fn secret(text: &str) -> Result<(String, SecretSource), String> {
    let mut id = None;
    let mut kind = None;
    let mut source = None;
    let mut variable = None;
    for field in text.split(',') {
        let (slot, value) = match field.split_once('=') {
            Some(("id", value)) => (&mut id, value),
            Some(("type", value @ ("file" | "env"))) => (&mut kind, value),
            Some(("src" | "source", value)) => (&mut source, value),
            Some(("env", value)) => (&mut variable, value),
            _ => return Err("expected id=ID,src=FILE or id=ID,env=VARIABLE".into()),
        };
        *slot = Some(value);
    }
    let id = id.filter(|id| !id.is_empty()).ok_or("the secret needs an id")?;
    let source = match (kind, source, variable) {
        (_, _, Some(name)) => SecretSource::Environment(name.into()),
        (Some("env"), name, None) => SecretSource::Environment(name.unwrap_or(id).into()),
        (None, None, None) if std::env::var_os(id).is_some() => {
            SecretSource::Environment(id.into())
        }
        (_, path, None) => SecretSource::File(path.unwrap_or(id).into()),
    };
    Ok((id.into(), source))
}

fn named_context(text: &str) -> Result<(String, ContextSource), String> {
    let pair = text.split_once('=').filter(|(name, source)| !name.is_empty() && !source.is_empty());
    let (name, source) = pair.ok_or("expected NAME=DIRECTORY or NAME=docker-image://IMAGE")?;
    let source = match source.strip_prefix("docker-image://") {
        Some(image) => ContextSource::Image(image.into()),
        None if is_remote(source) => {
            return Err("only directories and docker-image:// are supported".into());
        }
        None => ContextSource::Directory(source.into()),
    };
    Ok((name.into(), source))
}

fn extra_host(text: &str) -> Result<ExtraHost, String> {
    let (name, address) = text.split_once('=').or(text.split_once(':')).unwrap_or((text, ""));
    let address = address.trim_start_matches('[').trim_end_matches(']');
    let is_name =
        !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if is_name && (address == "host-gateway" || address.parse::<IpAddr>().is_ok()) {
        return Ok(ExtraHost { name: name.into(), address: address.into() });
    }
    Err("expected HOST:IP or HOST:host-gateway".into())
}

/// Shows or prunes the build cache of each node. A node that fails does not stop the others.
pub async fn builder(ctx: &Context, args: &BuilderArgs) -> Result<()> {
    if let Some(namespace) = &ctx.flags.namespace {
        Scope::confine(ctx, namespace).await;
    }
    if let Action::Prune { images: true, .. } = args.action {
        images::prune(ctx, |_| true)
            .await?
            .iter()
            .for_each(|name| ctx.io.line(format!("removed {name}")));
    }
    let nodes = build::builders(ctx, args.node.as_deref()).await?;
    let requests = Vec::from_iter(nodes.iter().map(|node| async {
        let agent = Agent::new(ctx, &node.name).await?;
        match args.action {
            Action::Du => agent.usage().await,
            Action::Prune { reserved_space, .. } => agent.prune(reserved_space.unwrap_or(0)).await,
        }
    }));
    let results: Vec<Result<CacheUsage>> =
        futures::stream::iter(requests).buffered(MAX_PARALLEL_NODES).collect().await;
    let mut rows = String::new();
    let mut errors = Vec::new();
    for (node, result) in nodes.iter().zip(results) {
        match (result, &args.action) {
            (Ok(usage), Action::Du) => {
                let sizes = [
                    usage.layers.bytes,
                    usage.files.bytes,
                    usage.mounts.bytes,
                    usage.bytes(),
                    usage.limit,
                ];
                rows.push_str(&format!("{}\t{}\n", node.name, sizes.map(size).join("\t")));
            }
            (Ok(removed), Action::Prune { .. }) => {
                ctx.io.line(format!("{}: removed {}", node.name, size(removed.bytes())))
            }
            (Err(error), _) => errors.push(error),
        }
    }
    if !rows.is_empty() {
        let table = format!("NODE\tLAYERS\tFILES\tMOUNTS\tTOTAL\tLIMIT\n{rows}");
        ctx.io.print(tabwriter::align(&table, tabwriter::TABLE));
    }
    errors.dedup_by_key(|error| error.to_string());
    Error::collect(errors)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{self, Verb};
    use rkube_cli::flags::GlobalFlags;
    use rkube_cli::io::Io;
    use std::assert_matches;

    fn parse(line: &str) -> Result<BuildOptions, String> {
        let words = ["rkubectl", "build"].into_iter().chain(line.split(' '));
        let cli = cli::parse(words.map(Into::into)).map_err(|e| e.to_string())?;
        let Verb::Build(args) = cli.verb else { panic!("{line}") };
        let ctx = Context::new(GlobalFlags::default(), Io::memory("FROM scratch").0);
        options(&ctx, &args).map_err(|e| e.to_string())
    }

    #[test]
    fn flags_are_read_as_by_docker() {
        let line = "-t a -t b:1 --build-arg A=1,2=3 --build-arg PATH --build-arg NEVER_SET --rm -f - \
            --secret id=f,src=x --secret type=env,id=E --secret id=PATH --add-host a:::1,b=host-gateway \
            --build-context base=docker-image://alpine:3 --network none dir";
        let options = parse(line).unwrap();
        assert_eq!((options.tags.len(), options.network), (2, Network::None));
        assert_eq!((options.args.len(), options.args["A"].as_str()), (2, "1,2=3"));
        assert_matches!(options.dockerfile, DockerfileSource::Inline { text, .. } if text == "FROM scratch");
        let secrets = Vec::from_iter(options.secrets.values().map(|source| format!("{source:?}")));
        assert_eq!(secrets, ["variable E", "variable PATH", "file \"x\""]);
        assert_eq!(
            Vec::from_iter(options.extra_hosts.iter().map(|host| &host.address)),
            ["::1", "host-gateway"]
        );
        assert_eq!(options.contexts["base"], ContextSource::Image("alpine:3".into()));
    }

    #[test]
    fn unsupported_values_are_rejected() {
        for (line, cause) in [
            ("https://example.com/r.git", "remote contexts"),
            ("--build-context a=oci-layout://x .", "only directories"),
            ("--secret src=x .", "needs an id"),
            ("--add-host a:b .", "HOST:IP"),
            ("--network bridge .", "default, none or host"),
            ("-f x -", "requires a directory"),
            ("-o type=oci,dest=x .", "type=local,dest=DIR"),
            ("-o type=local .", "type=local,dest=DIR"),
        ] {
            assert!(parse(line).err().unwrap().contains(cause), "{line}");
        }
    }
}
