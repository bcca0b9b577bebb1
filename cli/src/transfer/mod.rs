//! Copies files as `docker cp` does, through the [archive routes](rkube_api::extensions::file_sync) of a node's agent.

mod pack;
mod unpack;

pub use unpack::Unpacker;

use crate::context::Context;
use crate::error::{Error, Result};
use crate::stream::{self, Process, Streams};
use rkube_api::extensions::file_sync::ContainerCopy;
use rkube_archive::{CONTENTS, Placement};
use rkube_streaming::CHUNK_BYTES;
use serde_json::{Value, json};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use tokio::task::spawn_blocking;
use tokio_util::io::SyncIoBridge;

/// The local path that stands for an archive on stdin or stdout.
pub const STREAM: &str = "-";

/// The files of a container.
pub struct ContainerFiles<'a> {
    pub ctx: &'a Context,
    /// The API path of its archive route.
    pub route: String,
}

/// Whether a path stands for the contents of a directory.
fn is_contents(path: &str) -> bool {
    path.rsplit(std::path::is_separator).next() == Some(CONTENTS)
}

/// The name under which a source is copied into a directory.
fn name_of(source: &str) -> String {
    let name = if is_contents(source) { None } else { Path::new(source).file_name() };
    name.map_or(CONTENTS.into(), |name| name.to_string_lossy().into_owned())
}

/// As in Docker, a link is followed if its path continues with a separator.
fn names_directory(path: &str) -> bool {
    path.ends_with(std::path::is_separator) || is_contents(path)
}

impl ContainerFiles<'_> {
    fn route_for(&self, copy: &ContainerCopy) -> String {
        self.route.clone() + &crate::client::query(&[("copy", json!(copy).to_string())])
    }

    /// `follow` resolves a link at `from` itself.
    pub async fn upload(&self, from: &str, to: &str, follow: bool) -> Result<()> {
        let path = to.to_owned();
        if from == STREAM {
            let io = self.ctx.io.clone();
            let copy = move |to: &mut dyn Write| io.copy_stdin(to);
            return send(self.ctx, &self.route_for(&ContainerCopy::Extract { path }), copy).await;
        }
        let failed = |error| Error::msg(format!("failed to read {from:?}: {error}"));
        let mut source = PathBuf::from(from);
        if follow || names_directory(from) {
            source = source.canonicalize().map_err(failed)?;
        }
        source.symlink_metadata().map_err(failed)?;
        let name = name_of(from);
        let pack = move |to: &mut dyn Write| pack::pack(&source, Path::new(&name), to);
        send(self.ctx, &self.route_for(&ContainerCopy::Write { path }), pack).await
    }

    pub async fn download(&self, from: &str, to: &str, follow: bool) -> Result<()> {
        let name = name_of(from);
        let follow = follow || names_directory(from);
        let route =
            self.route_for(&ContainerCopy::Read { path: from.into(), name: name.clone(), follow });
        if to == STREAM {
            let io = self.ctx.io.clone();
            return receive(self.ctx, &route, move |from| io.copy_to_stdout(from)).await;
        }
        let to = to.to_owned();
        let unpack = move |archive: &mut dyn Read| {
            let locate = |is_directory| {
                let located = local_destination(&to, &name, is_directory);
                located.map_err(|error| io::Error::new(error.kind(), format!("{to:?}: {error}")))
            };
            Unpacker::new(Path::new(&name), &|_| Ok(true)).run(archive, locate).map(drop)
        };
        receive(self.ctx, &route, unpack).await
    }
}

/// Where the source of a download goes. A link that the user has named is followed.
fn local_destination(typed: &str, name: &str, is_directory: bool) -> io::Result<PathBuf> {
    let path = Path::new(typed);
    if !path.try_exists()? {
        Placement::of(is_directory, None, typed)?;
        // The parent must exist.
        std::path::absolute(path)?.parent().map(Path::metadata).transpose()?;
        return Ok(path.components().collect());
    }
    let placement = Placement::of(is_directory, Some(path.metadata()?.file_type()), typed)?;
    let mut path = path.canonicalize()?;
    if placement == Placement::Inside && name != CONTENTS {
        path.push(name);
    }
    Ok(path)
}

async fn connect(ctx: &Context, route: &str, stdin: bool) -> Result<Process> {
    stream::connect(ctx.http().await?, route, None, &Streams { stdin, ..Streams::default() }).await
}

fn outcome(status: &Value) -> Result<()> {
    match status["status"].as_str() {
        Some("Success") => Ok(()),
        Some(_) => Err(Error::msg(stream::failure(status))),
        None => Err(Error::msg("the connection to the node was lost before the copy was complete")),
    }
}

/// Sends the archive that `write` produces on a blocking thread.
async fn send(
    ctx: &Context,
    route: &str,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
) -> Result<()> {
    let mut process = connect(ctx, route, true).await?;
    let stdin = SyncIoBridge::new(process.stdin.take().expect("stdin was requested"));
    let writing = spawn_blocking(move || {
        let mut to = BufWriter::with_capacity(CHUNK_BYTES, stdin);
        let written = write(&mut to).and_then(|()| to.flush());
        let (mut stdin, _) = to.into_parts();
        (written.and_then(|()| stdin.shutdown()), stdin)
    });
    let (written, stdin) = tokio::select! {
        status = process.status() => return outcome(&status),
        written = writing => written.map_err(io::Error::from)?,
    };
    match written {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            // In the other order, the node would take the archive for complete.
            drop(process);
            drop(stdin);
            Err(error.into())
        }
        _ => outcome(&process.status().await),
    }
}

/// Receives an archive, which `read` consumes on a blocking thread.
pub async fn receive<T: Send + 'static>(
    ctx: &Context,
    route: &str,
    read: impl FnOnce(&mut dyn Read) -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let mut process = connect(ctx, route, false).await?;
    let stdout = SyncIoBridge::new(process.stdout.take().expect("stdout was requested"));
    let reading = spawn_blocking(move || read(&mut BufReader::with_capacity(CHUNK_BYTES, stdout)));
    match reading.await.map_err(io::Error::from)? {
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error.into()),
        // The status has the cause of a truncated archive.
        read => outcome(&process.status().await).and(read.map_err(Error::from)),
    }
}
