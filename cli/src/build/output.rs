//! `build --output`: writes the files of a built image to this machine.

use super::agent::Agent;
use super::options::Output;
use crate::context::Context;
use crate::error::{Error, Result};
use futures::TryStreamExt;
use rkube_dockerfile::protocol::Built;
use std::io;
use tokio_util::io::{StreamReader, SyncIoBridge};

pub async fn write(ctx: &Context, agent: &Agent<'_>, built: &Built, output: Output) -> Result<()> {
    let mut chunks = agent.export(built).await?;
    let (path, unpacks) = match output {
        Output::Directory(path) => (path, true),
        Output::Archive(path) => (path, false),
        Output::Stdout => {
            while let Some(chunk) = chunks.try_next().await.map_err(|e| agent.lost(e))? {
                ctx.io.print_raw(chunk);
            }
            return Ok(());
        }
    };
    let mut archive = SyncIoBridge::new(StreamReader::new(chunks));
    let to = path.clone();
    let written = tokio::task::spawn_blocking(move || {
        if unpacks {
            // The crate writes nothing outside the directory, not even through a link.
            tar::Archive::new(archive).unpack(to)
        } else {
            io::copy(&mut archive, &mut std::fs::File::create(to)?).map(drop)
        }
    });
    let failed = |e| Error::msg(format!("failed to write the files to {}: {e}", path.display()));
    written.await.map_err(io::Error::from)?.map_err(failed)
}
