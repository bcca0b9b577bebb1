//! Copies files to and from a container, by running tar there through exec. Files are only unpacked below the
//! destination, and links are skipped, since they could escape it.

mod archive;

use crate::context::Context;
use crate::error::{Error, Result};
use crate::resource::Info;
use crate::stream::{self, Streams};
use rkube_streaming::spdy::Process;
use std::path::Path;
use tokio::io::{AsyncRead, AsyncReadExt, DuplexStream};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_util::io::SyncIoBridge;

/// A running container.
pub struct Remote<'a> {
    pub pod: &'a Info,
    pub container: String,
}

impl Remote<'_> {
    async fn start(&self, ctx: &Context, command: &[&str], stdin: bool) -> Result<Process> {
        let streams = Streams { container: self.container.clone(), stdin, ..Default::default() };
        let command: Vec<String> = command.iter().map(|c| (*c).to_owned()).collect();
        stream::start(ctx, self.pod, Some(&command), &streams).await
    }

    /// Copies a file or directory. If `from` ends in `/.`, its contents are copied.
    pub async fn upload(&self, ctx: &Context, from: &Path, to: &str) -> Result<()> {
        if !from.exists() {
            return Err(Error::msg(format!(
                "{} doesn't exist in local filesystem",
                from.display()
            )));
        }
        let (dir, name) = self.target(ctx, from, to).await?;
        let mut process = self.start(ctx, &["tar", "-xmf", "-", "-C", &dir], true).await?;
        let Some(stdin) = process.stdin.take() else {
            return Err(Error::msg("the container's stdin is not available"));
        };
        let mut stdin = SyncIoBridge::new(stdin);
        let source = from.to_owned();
        let io = ctx.io.clone();
        let warn = move |warning: String| io.warn(&warning);
        let send = spawn_blocking(move || {
            archive::pack(&source, &name, &mut stdin, warn).and(stdin.shutdown())
        });
        let stdout = process.stdout.take();
        let stderr = process.stderr.take();
        let (sent, _, stderr) = tokio::join!(send, text_of(stdout), text_of(stderr));
        let exit = wait_for_exit(process, &stderr).await;
        let sent = sent.map_err(std::io::Error::from)?;
        // A local error truncates the archive, so tar's error would only be its consequence.
        match sent {
            Err(e) if exit.is_ok() || e.kind() != std::io::ErrorKind::BrokenPipe => {
                Err(Error::msg(format!("failed to copy {}: {e}", from.display())))
            }
            _ => exit,
        }
    }

    /// The remote directory to unpack in, and the name there.
    async fn target(&self, ctx: &Context, from: &Path, to: &str) -> Result<(String, String)> {
        let own = from.canonicalize()?;
        let own = own
            .file_name()
            .map(|n| n.to_string_lossy().into_owned())
            .unwrap_or_else(|| "root".into());
        let mut process = self.start(ctx, &["test", "-d", to], false).await?;
        let status = process.status().await;
        let is_dir = to.ends_with('/') || status["status"] == "Success";
        if is_dir {
            let is_contents = from.as_os_str().as_encoded_bytes().ends_with(b"/.");
            return Ok((to.to_owned(), if is_contents { ".".into() } else { own }));
        }
        let path = Path::new(to);
        let dir = match path.parent().map(|p| p.to_string_lossy().into_owned()) {
            Some(parent) if !parent.is_empty() => parent,
            _ => ".".into(),
        };
        let name = path.file_name().map(|n| n.to_string_lossy().into_owned()).unwrap_or(own);
        Ok((dir, name))
    }

    /// Copies a file or directory. If `from` ends in `/.`, its contents are copied. Returns how many entries were skipped.
    pub async fn download(&self, ctx: &Context, from: &str, to: &Path) -> Result<usize> {
        let trimmed = from.trim_end_matches('/');
        let (parent, name) = trimmed.rsplit_once('/').unwrap_or((".", trimmed));
        let dir = if parent.is_empty() { "/" } else { parent };
        let to = if to.is_dir() { to.join(name) } else { to.to_owned() };
        let mut process = self.start(ctx, &["tar", "cf", "-", "-C", dir, name], false).await?;
        let stdout = process.stdout.take();
        let stderr = process.stderr.take();
        let unpack = async {
            match stdout {
                Some(archive) => unpack(ctx, archive, name, &to).await,
                None => Err(Error::msg("the container's stdout is not available")),
            }
        };
        let (unpacked, stderr) = tokio::join!(unpack, text_of(stderr));
        let (count, skipped) = unpacked?;
        wait_for_exit(process, &stderr).await?;
        if count == 0 {
            return Err(Error::msg(format!(
                "{from} in pod {} contains nothing that can be copied",
                self.pod.name
            )));
        }
        Ok(skipped)
    }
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

/// Unpacks on a blocking thread, and prints the warnings. Returns the numbers of written and of skipped entries.
async fn unpack(
    ctx: &Context,
    from: DuplexStream,
    name: &str,
    to: &Path,
) -> Result<(usize, usize)> {
    let from = SyncIoBridge::new(from);
    let name = name.to_owned();
    let to = to.to_owned();
    let (sender, mut warnings) = mpsc::channel(1);
    let warn = move |warning: String| _ = sender.blocking_send(warning);
    let unpacked = spawn_blocking(move || archive::unpack(from, &name, &to, warn));
    let mut skipped = 0;
    while let Some(warning) = warnings.recv().await {
        skipped += 1;
        ctx.io.note(format!("warning: {warning}"));
    }
    Ok((unpacked.await.map_err(std::io::Error::from)??, skipped))
}
