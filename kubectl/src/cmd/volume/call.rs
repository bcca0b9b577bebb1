//! Runs an operation on the server, and shows its progress.

use super::successors::Successors;
use rkube_cli::client::query;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::io::Io;
use rkube_streaming::link::{self, CHUNK_BYTES, Frame, Lost, Sender};
use rkube_wire::volumes::{Action, PATH, PROTOCOL, Request, Source, size_text};
use serde::de::DeserializeOwned;
use serde_json::json;

/// Returns the operation's result. An archive is read from stdin, or written to stdout.
pub async fn call<T: DeserializeOwned>(
    ctx: &Context,
    namespace: &str,
    claim: &str,
    action: Action,
) -> Result<T> {
    let uploads = matches!(action, Action::Replace(Source::Archive));
    let switches = matches!(
        action,
        Action::Replace(_) | Action::Move(_) | Action::SetClass { .. } | Action::Promote(_)
    );
    let request = json!(Request { namespace: namespace.into(), claim: claim.into(), action });
    let path = format!("{PATH}{}", query(&[("request", request.to_string())]));
    let (to, mut from) = link::open(ctx.http().await?.upgrade(&path, PROTOCOL, PROTOCOL).await?);
    if uploads {
        // The runtime would wait for a blocking task, and stdin may never end.
        let io = ctx.io.clone();
        let to = to.clone();
        std::thread::spawn(move || {
            let failed = |error| Frame::Failed(format!("failed to read stdin: {error}"));
            to.blocking_send(upload(&io, &to).map_or_else(failed, |()| Frame::message(&())))
        });
    }
    let mut step = String::new();
    let mut received = 0;
    loop {
        let frame = match from.next().await {
            Ok(frame) => frame,
            Err(error) if switches && error.is::<Lost>() => {
                return Err(Error::msg(format!(
                    "{error}, so the operation may have taken effect; see `rkubectl volume list` and `rkubectl volume \
                     backups {claim}`"
                )));
            }
            Err(error) => return Err(Error::msg(error.to_string())),
        };
        match frame {
            Frame::Message(result) => {
                ctx.io.done_waiting();
                return serde_json::from_value(result)
                    .map_err(|error| Error::msg(format!("invalid result: {error}")));
            }
            Frame::Data(data) => {
                received += data.len() as u64;
                ctx.io.waiting(&format!("received {}", size_text(received)));
                let io = ctx.io.clone();
                tokio::task::spawn_blocking(move || io.write_raw(&data))
                    .await
                    .map_err(std::io::Error::from)??;
            }
            Frame::Progress(text) => {
                let name = text.split(':').next().unwrap_or_default();
                if name == step {
                    ctx.io.waiting(&text)
                } else {
                    ctx.io.note(name)
                }
                step = name.to_owned();
            }
            Frame::Warning(text) | Frame::Failed(text) => ctx.io.warn(&text),
        }
    }
}

/// Prints the result of an operation that reports lines.
pub async fn perform(ctx: &Context, namespace: &str, claim: &str, action: Action) -> Result<()> {
    let lines: Vec<String> = call(ctx, namespace, claim, action).await?;
    lines.iter().for_each(|line| ctx.io.line(line));
    Ok(())
}

/// Performs an operation that replaces the claim's pods, and returns when their successors have started.
pub async fn switch(ctx: &Context, namespace: &str, claim: &str, action: Action) -> Result<()> {
    let successors = switch_without_waiting(ctx, namespace, claim, action).await?;
    successors.wait(ctx).await;
    Ok(())
}

/// Like [`switch`], but leaves the wait to the caller.
pub async fn switch_without_waiting(
    ctx: &Context,
    namespace: &str,
    claim: &str,
    action: Action,
) -> Result<Successors> {
    let successors = Successors::expect(ctx, namespace, claim).await?;
    perform(ctx, namespace, claim, action).await?;
    Ok(successors)
}

fn upload(io: &Io, to: &Sender) -> std::io::Result<()> {
    let mut sent = 0;
    loop {
        let chunk = io.read_chunk(CHUNK_BYTES)?;
        if chunk.is_empty() {
            return Ok(());
        }
        sent += chunk.len() as u64;
        to.blocking_send(Frame::Data(chunk.into()))?;
        io.waiting(&format!("sent {}", size_text(sent)));
    }
}
