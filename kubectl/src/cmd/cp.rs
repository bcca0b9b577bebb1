//! `cp`: runs tar in the container through exec. Files are only unpacked below the destination, and links are skipped,
//! since they could escape it.

use crate::archive;
use rkube_kubectl_core::context::Context;
use rkube_kubectl_core::error::{Error, Result};
use rkube_kubectl_core::pods;
use rkube_kubectl_core::resource::Info;
use rkube_kubectl_core::stream::{self, Streams};
use rkube_streaming::spdy::Process;
use std::path::{Path, PathBuf};
use tokio::io::{AsyncRead, AsyncReadExt, DuplexStream};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_util::io::SyncIoBridge;

/// Copy files and directories to and from containers.
#[derive(clap::Args, Debug)]
pub struct CpArgs {
    /// SOURCE and DESTINATION; a path in a container is written [NAMESPACE/]POD:PATH
    paths: Vec<String>,
    /// Name of the container
    #[arg(long, short = 'c')]
    container: Option<String>,
    /// Ignored; accepted for compatibility with kubectl: ownership and timestamps are not preserved
    #[arg(long, hide = true)]
    no_preserve: bool,
    /// Number of retries of an interrupted copy from a container; negative means unlimited
    #[arg(long, default_value_t = 0, allow_negative_numbers = true, value_name = "N")]
    retries: i64,
}

/// The source or destination of a copy.
#[derive(Debug, PartialEq)]
enum Side {
    Local(PathBuf),
    Remote { namespace: Option<String>, pod: String, path: String },
}

impl Side {
    fn parse(text: &str) -> Result<Self> {
        let Some((pod, path)) =
            text.split_once(':').filter(|(pod, _)| !pod.starts_with(['.', '/']))
        else {
            return Ok(Side::Local(text.into()));
        };
        let (namespace, pod) = match pod.split_once('/') {
            Some((namespace, pod)) => (Some(namespace.to_owned()), pod),
            None => (None, pod),
        };
        if pod.is_empty() || pod.contains('/') || path.is_empty() {
            return Err(Error::msg(format!(
                "unexpected path {text:?}: [NAMESPACE/]POD:PATH is expected"
            )));
        }
        Ok(Side::Remote { namespace, pod: pod.into(), path: path.into() })
    }
}

pub async fn run(ctx: &Context, args: &CpArgs) -> Result<()> {
    let [from, to] = args.paths.as_slice() else {
        return Err(Error::msg("source and destination are required"));
    };
    match (Side::parse(from)?, Side::parse(to)?) {
        (Side::Local(from), Side::Remote { namespace, pod, path }) => {
            let pod = find(ctx, namespace, &pod).await?;
            upload(ctx, args, &from, &pod, &path).await
        }
        (Side::Remote { namespace, pod, path }, Side::Local(to)) => {
            let pod = find(ctx, namespace, &pod).await?;
            let mut tried = 0;
            loop {
                match download(ctx, args, &pod, &path, &to).await {
                    Err(e) if args.retries < 0 || tried < args.retries => {
                        tried += 1;
                        ctx.io.note(format!("{}\nRetry {tried}/{}", e.unprefixed(), args.retries));
                    }
                    end => return end,
                }
            }
        }
        (Side::Local(_), Side::Local(_)) => {
            Err(Error::msg("one of src or dest must be a remote file specification"))
        }
        (Side::Remote { .. }, Side::Remote { .. }) => {
            Err(Error::msg("one of src or dest must be a local file specification"))
        }
    }
}

async fn find(ctx: &Context, namespace: Option<String>, name: &str) -> Result<Info> {
    let resource = ctx.resource("pods").await?;
    let mut info = rkube_kubectl_core::resource::bare(ctx, resource, name).await?;
    info.namespace = namespace.or(info.namespace);
    info.object = ctx.http().await?.get(&info.path()).await?;
    Ok(info)
}

async fn start(
    ctx: &Context,
    args: &CpArgs,
    pod: &Info,
    command: &[&str],
    stdin: bool,
) -> Result<Process> {
    super::exec::check_phase(pod, "exec into a container in")?;
    let container = pods::container(ctx, pod, args.container.as_deref(), false)?;
    let streams = Streams { container, stdin, ..Default::default() };
    let command: Vec<String> = command.iter().map(|c| (*c).to_owned()).collect();
    stream::start(ctx, pod, Some(&command), &streams).await
}

async fn upload(ctx: &Context, args: &CpArgs, from: &Path, pod: &Info, to: &str) -> Result<()> {
    if !from.exists() {
        return Err(Error::msg(format!("{} doesn't exist in local filesystem", from.display())));
    }
    let (dir, name) = target(ctx, args, from, pod, to).await?;
    let mut process = start(ctx, args, pod, &["tar", "-xmf", "-", "-C", &dir], true).await?;
    let Some(stdin) = process.stdin.take() else {
        return Err(Error::msg("the container's stdin is not available"));
    };
    let (mut stdin, source) = (SyncIoBridge::new(stdin), from.to_owned());
    let io = ctx.io.clone();
    let warn = move |warning: String| io.warn(&warning);
    let send = spawn_blocking(move || {
        archive::pack(&source, &name, &mut stdin, warn).and(stdin.shutdown())
    });
    let (stdout, stderr) = (process.stdout.take(), process.stderr.take());
    let (sent, _, stderr) = tokio::join!(send, text_of(stdout), text_of(stderr));
    let (exit, sent) = (wait_for_exit(process, &stderr).await, sent.map_err(std::io::Error::from)?);
    // A local error truncates the archive, so tar's error would only be its consequence.
    match sent {
        Err(e) if exit.is_ok() || e.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(Error::msg(format!("failed to copy {}: {e}", from.display())))
        }
        _ => exit,
    }
}

/// The remote directory to unpack in, and the name there.
async fn target(
    ctx: &Context,
    args: &CpArgs,
    from: &Path,
    pod: &Info,
    to: &str,
) -> Result<(String, String)> {
    let own = from.canonicalize()?;
    let own =
        own.file_name().map(|n| n.to_string_lossy().into_owned()).unwrap_or_else(|| "root".into());
    let mut process = start(ctx, args, pod, &["test", "-d", to], false).await?;
    let status = process.status().await;
    let is_dir = to.ends_with('/') || status["status"] == "Success";
    if is_dir {
        return Ok((to.to_owned(), own));
    }
    let path = Path::new(to);
    let dir = match path.parent().map(|p| p.to_string_lossy().into_owned()) {
        Some(parent) if !parent.is_empty() => parent,
        _ => ".".into(),
    };
    let name = path.file_name().map(|n| n.to_string_lossy().into_owned()).unwrap_or(own);
    Ok((dir, name))
}

async fn download(ctx: &Context, args: &CpArgs, pod: &Info, from: &str, to: &Path) -> Result<()> {
    let trimmed = from.trim_end_matches('/');
    let (parent, name) = trimmed.rsplit_once('/').unwrap_or((".", trimmed));
    let dir = if parent.is_empty() { "/" } else { parent };
    let to = if to.is_dir() { to.join(name) } else { to.to_owned() };
    let mut process = start(ctx, args, pod, &["tar", "cf", "-", "-C", dir, name], false).await?;
    let (stdout, stderr) = (process.stdout.take(), process.stderr.take());
    let unpack = async {
        match stdout {
            Some(archive) => unpack(ctx, archive, name, &to).await,
            None => Err(Error::msg("the container's stdout is not available")),
        }
    };
    let (unpacked, stderr) = tokio::join!(unpack, text_of(stderr));
    let count = unpacked?;
    wait_for_exit(process, &stderr).await?;
    if count == 0 {
        return Err(Error::msg(format!(
            "{from} in pod {} contains nothing that can be copied",
            pod.name
        )));
    }
    Ok(())
}

async fn text_of(from: Option<impl AsyncRead + Unpin>) -> String {
    let mut bytes = Vec::new();
    if let Some(from) = from {
        // This is stderr of the remote tar: a truncated error message is still worth showing.
        let _ = from.take(64 << 10).read_to_end(&mut bytes).await;
    }
    String::from_utf8_lossy(&bytes).trim().to_owned()
}

async fn wait_for_exit(mut process: Process, stderr: &str) -> Result<()> {
    let status = process.status().await;
    if status["status"] == "Success" {
        return Ok(());
    }
    Err(Error::msg(match (stderr, stream::exit_code(&status)) {
        ("", Some(code)) => format!("command terminated with exit code {code}"),
        ("", None) => stream::failure(&status),
        (text, _) => text.to_owned(),
    }))
}

/// Unpacks on a blocking thread, and prints the warnings.
async fn unpack(ctx: &Context, from: DuplexStream, name: &str, to: &Path) -> Result<usize> {
    let (from, name, to) = (SyncIoBridge::new(from), name.to_owned(), to.to_owned());
    let (sender, mut warnings) = mpsc::channel(1);
    let warn = move |warning: String| _ = sender.blocking_send(warning);
    let unpacked = spawn_blocking(move || archive::unpack(from, &name, &to, warn));
    while let Some(warning) = warnings.recv().await {
        ctx.io.note(format!("warning: {warning}"));
    }
    Ok(unpacked.await.map_err(std::io::Error::from)??)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_and_remote_paths_are_parsed() {
        let remote = |ns: Option<&str>, pod: &str, path: &str| Side::Remote {
            namespace: ns.map(Into::into),
            pod: pod.into(),
            path: path.into(),
        };
        assert_eq!(Side::parse("a:/x").unwrap(), remote(None, "a", "/x"));
        assert_eq!(Side::parse("ns/a:x:y").unwrap(), remote(Some("ns"), "a", "x:y"));
        assert_eq!(Side::parse("./a:b").unwrap(), Side::Local("./a:b".into()));
        assert!(Side::parse("a:").is_err());
    }
}
