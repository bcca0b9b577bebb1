//! `cp`.

use rkube_cli::context::Context;
use rkube_cli::copy::Remote;
use rkube_cli::error::{Error, Result};
use rkube_cli::pods;
use rkube_cli::resource::Info;
use std::path::PathBuf;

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
            remote(ctx, args, &pod)?.upload(ctx, &from, &path).await
        }
        (Side::Remote { namespace, pod, path }, Side::Local(to)) => {
            let pod = find(ctx, namespace, &pod).await?;
            let remote = remote(ctx, args, &pod)?;
            let mut tried = 0;
            loop {
                match remote.download(ctx, &path, &to).await {
                    Err(e) if args.retries < 0 || tried < args.retries => {
                        tried += 1;
                        ctx.io.note(format!("{}\nRetry {tried}/{}", e.unprefixed(), args.retries));
                    }
                    end => return end.map(drop),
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
    let mut info = rkube_cli::resource::bare(ctx, resource, name).await?;
    info.namespace = namespace.or(info.namespace);
    info.object = ctx.http().await?.get(&info.path()).await?;
    Ok(info)
}

fn remote<'a>(ctx: &Context, args: &CpArgs, pod: &'a Info) -> Result<Remote<'a>> {
    super::exec::check_phase(pod, "exec into a container in")?;
    Ok(Remote { pod, container: pods::container(ctx, pod, args.container.as_deref(), false)? })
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
