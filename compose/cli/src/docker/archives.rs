//! `docker load` and `docker save`.

use super::args::{LoadArgs, SaveArgs};
use super::images::familiar;
use futures::TryStreamExt;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::images::archives;
use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::pin::pin;
use tokio_util::io::ReaderStream;

const BUFFER_BYTES: usize = 256 << 10;

pub async fn load(ctx: &Context, args: &LoadArgs) -> Result<()> {
    let names = match &args.input {
        Some(path) => {
            let file = tokio::fs::File::open(path).await;
            let file =
                file.map_err(|error| Error::msg(format!("failed to open {path:?}: {error}")))?;
            archives::load(ctx, ReaderStream::with_capacity(file, BUFFER_BYTES)).await?
        }
        None if ctx.io.stdin_is_terminal => {
            return Err(Error::msg(
                "stdin is a terminal; redirect it from an archive, or use --input",
            ));
        }
        None => {
            archives::load(ctx, ReaderStream::with_capacity(tokio::io::stdin(), BUFFER_BYTES))
                .await?
        }
    };
    for name in names {
        ctx.io.line(format!("Loaded image: {}", familiar(&name)));
    }
    Ok(())
}

pub async fn save(ctx: &Context, args: &SaveArgs) -> Result<()> {
    let Some(path) = &args.output else {
        if io::stdout().is_terminal() {
            return Err(Error::msg("stdout is a terminal; redirect it to a file, or use --output"));
        }
        return write(ctx, args, |bytes| ctx.io.write_raw(bytes)).await;
    };
    let failed = |error: io::Error| Error::msg(format!("failed to write {path:?}: {error}"));
    if path.metadata().is_ok_and(|existing| !existing.is_file()) {
        return Err(failed(io::Error::other("it is not a regular file")));
    }
    // An earlier archive stays until the new one is complete.
    let directory = path.parent().unwrap_or(Path::new("."));
    let mut file = tempfile::NamedTempFile::new_in(directory).map_err(failed)?;
    write(ctx, args, |bytes| file.write_all(bytes)).await?;
    file.persist(path).map(drop).map_err(|error| failed(error.error))
}

async fn write(
    ctx: &Context,
    args: &SaveArgs,
    mut to: impl FnMut(&[u8]) -> io::Result<()>,
) -> Result<()> {
    let mut archive = pin!(archives::save(ctx, &args.images).await?);
    while let Some(bytes) = archive.try_next().await? {
        to(&bytes).map_err(|error| Error::msg(format!("failed to write the archive: {error}")))?;
    }
    Ok(())
}
