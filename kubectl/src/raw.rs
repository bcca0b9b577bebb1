//! `--raw`: sends one request, and prints its response unchanged.

use futures::StreamExt;
use http::Method;
use rkube_cli::client::JSON;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::manifest::FileFlags;

fn check_path(path: &str) -> Result<()> {
    if !path.starts_with('/') {
        return Err(Error::msg(format!(
            "--raw must be a valid URL path: {path:?} does not begin with /"
        )));
    }
    Ok(())
}

pub async fn get(ctx: &Context, path: &str) -> Result<()> {
    check_path(path)?;
    ctx.http().await?.within_timeout(print_response(ctx, path)).await
}

/// Prints the response to a GET request as it arrives, because it may be a watch or a log.
pub async fn print_response(ctx: &Context, path: &str) -> Result<()> {
    let mut pieces = std::pin::pin!(ctx.http().await?.stream(path).await?);
    while let Some(piece) = pieces.next().await {
        ctx.io.print_raw(piece?);
    }
    Ok(())
}

/// Sends the one specified file, or no body for a DELETE without one, and prints the response.
pub async fn send(ctx: &Context, method: Method, path: &str, files: &FileFlags) -> Result<()> {
    check_path(path)?;
    let body = match files.filename.as_slice() {
        [] if method == Method::DELETE => Vec::new(),
        [one] if one == "-" => ctx.io.read_stdin()?,
        [one] => rkube_process::input::read(one)
            .map_err(|e| Error::msg(format!("error reading {one}: {e}")))?,
        _ => return Err(Error::msg("--raw can only use a single local file or stdin")),
    };
    let response = ctx.http().await?.bytes(method, path, JSON, JSON, body).await?;
    ctx.io.print_raw(response);
    Ok(())
}
