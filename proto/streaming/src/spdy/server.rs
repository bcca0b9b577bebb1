//! The agent's side of a remote process.
//!
//! client-go and [`open`](super::open) create the streams in one order: error, stdin, stdout, stderr, resize. So their
//! IDs follow from the options, and no header needs to be decompressed.

use super::{FIN, GOAWAY, PING, RST_STREAM, SYN_REPLY, SYN_STREAM, StreamOptions};
use super::{control, data, read_raw, stored};
use crate::session::{Input, Output, status, terminal_size};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

const ERROR_STREAM: u32 = 1;
/// Only a write shows whether a client that has stopped sending still receives.
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_ID: u32 = 2;
/// What a client may send before it has opened all its streams.
const MAX_EARLY_INPUTS: usize = 4;

impl StreamOptions {
    /// The IDs of stdin, stdout, stderr and resize.
    fn ids(self) -> [Option<u32>; 4] {
        let mut ids = (ERROR_STREAM + 2..).step_by(2);
        [self.stdin, self.stdout, self.stderr && !self.tty, self.tty]
            .map(|on| on.then(|| ids.next())?)
    }

    /// The frame with data of stdout (0) or stderr (1). Without data, it ends the stream.
    fn output_frame(self, stream: usize, bytes: &[u8]) -> Vec<u8> {
        let flags = if bytes.is_empty() { FIN } else { 0 };
        self.ids()[1 + stream].map(|id| data(id, flags, bytes)).unwrap_or_default()
    }
}

/// Replies to the frames with which a client opens its streams. Returns the input that it has sent meanwhile.
pub(crate) async fn accept_streams(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    options: StreamOptions,
) -> io::Result<Vec<Input>> {
    let mut early = Vec::new();
    let expected = [ERROR_STREAM].into_iter().chain(options.ids().into_iter().flatten());
    for id in expected {
        loop {
            let (head, body) = read_raw(from).await?;
            if kind_of(head) == Some(SYN_STREAM) {
                if !body.starts_with(&id.to_be_bytes()) {
                    return Err(io::Error::other("the client has opened an unexpected stream"));
                }
                break;
            }
            early.extend(inputs_of(head, body, options));
            if early.len() > MAX_EARLY_INPUTS {
                return Err(io::Error::other("the client has not opened its streams"));
            }
        }
        let no_headers = stored(&0_u32.to_be_bytes(), id == ERROR_STREAM);
        to.write_all(&control(SYN_REPLY, 0, &[&id.to_be_bytes(), &no_headers[..]].concat()))
            .await?;
        to.flush().await?;
    }
    Ok(early)
}

fn inputs_of(head: [u8; 8], body: Vec<u8>, options: StreamOptions) -> Vec<Input> {
    let [stdin, .., resize] = options.ids();
    let stream = Some(stream_of(head));
    let mut inputs = Vec::new();
    if stream == resize {
        inputs.extend(terminal_size(&body).map(Input::Size));
    } else if stream == stdin {
        if !body.is_empty() {
            inputs.push(Input::Data(body.into()));
        }
        if head[4] & FIN != 0 {
            inputs.push(Input::End);
        }
    }
    inputs
}

/// Reads a client's frames until it disconnects. `pongs` gets the frames that reply to its pings.
pub(crate) async fn read(
    mut from: impl AsyncRead + Unpin,
    options: StreamOptions,
    early: Vec<Input>,
    inputs: mpsc::Sender<Input>,
    pongs: mpsc::Sender<Vec<u8>>,
) {
    let mut pending = early;
    loop {
        for input in pending.drain(..) {
            // After the process has exited, its input is discarded.
            let _ = inputs.send(input).await;
        }
        let Ok((head, body)) = read_raw(&mut from).await else { return };
        match kind_of(head) {
            None => pending = inputs_of(head, body, options),
            // A client's pings have odd IDs, and it waits for each reply before the next one.
            Some(PING) if body.last().is_some_and(|id| !id.is_multiple_of(2)) => {
                let _ = pongs.try_send(control(PING, 0, &body));
            }
            Some(GOAWAY) => return,
            Some(RST_STREAM) if body.starts_with(&ERROR_STREAM.to_be_bytes()) => return,
            Some(_) => {}
        }
    }
}

/// Writes a process's output, up to its exit status.
pub(crate) async fn write(
    to: &mut (impl AsyncWrite + Unpin),
    options: StreamOptions,
    mut outputs: mpsc::Receiver<Output>,
    mut pongs: mpsc::Receiver<Vec<u8>>,
) -> io::Result<()> {
    loop {
        let output = tokio::select! {
            Some(pong) = pongs.recv() => {
                send(to, &pong).await?;
                continue;
            }
            () = tokio::time::sleep(PING_INTERVAL) => {
                send(to, &control(PING, 0, &PING_ID.to_be_bytes())).await?;
                continue;
            }
            output = outputs.recv() => output.ok_or(io::ErrorKind::UnexpectedEof)?,
        };
        match output {
            Output::Stdout(bytes) => send(to, &options.output_frame(0, &bytes)).await?,
            Output::Stderr(bytes) => send(to, &options.output_frame(1, &bytes)).await?,
            Output::Exit(exit) => {
                let ends = [0, 1].map(|stream| options.output_frame(stream, &[])).concat();
                let status = data(ERROR_STREAM, FIN, status(&exit).to_string().as_bytes());
                return send(to, &[ends, status].concat()).await;
            }
        }
    }
}

async fn send(to: &mut (impl AsyncWrite + Unpin), frames: &[u8]) -> io::Result<()> {
    to.write_all(frames).await?;
    to.flush().await
}

/// `None` for a data frame.
fn kind_of(head: [u8; 8]) -> Option<u16> {
    let is_control = head[0] & 0x80 != 0;
    is_control.then(|| u16::from_be_bytes([head[2], head[3]]))
}

/// The ID of a data frame's stream. That of a control frame matches none, because its highest bit is set.
fn stream_of(head: [u8; 8]) -> u32 {
    u32::from_be_bytes([head[0], head[1], head[2], head[3]])
}

/// Copies a runtime's frames to a client. When the runtime has ended all outputs, `missing` yields the bytes of stdout
/// and stderr to insert before their ends.
pub async fn complete(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    options: StreamOptions,
    missing: impl Future<Output = [Vec<u8>; 2]>,
) -> io::Result<()> {
    let mut open = Vec::from_iter(options.ids()[1..3].iter().copied().flatten());
    while !open.is_empty() {
        let (mut head, body) = read_raw(&mut from).await?;
        if head[4] & FIN != 0 && open.contains(&stream_of(head)) {
            open.retain(|id| *id != stream_of(head));
            head[4] = 0;
            if body.is_empty() {
                continue;
            }
        }
        to.write_all(&[&head[..], &body].concat()).await?;
    }
    for (stream, bytes) in missing.await.iter().enumerate() {
        for chunk in bytes.chunks(crate::CHUNK_BYTES).chain([&[][..]]) {
            to.write_all(&options.output_frame(stream, chunk)).await?;
        }
    }
    crate::copy(&mut from, &mut to).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt;

    #[tokio::test]
    async fn missing_output_arrives_before_the_end_of_its_stream() {
        let options = StreamOptions { stdin: true, stdout: true, stderr: true, tty: false };
        let outputs = [(1, ""), (0, "a"), (0, "")];
        let frames = outputs.map(|(stream, text)| options.output_frame(stream, text.as_bytes()));
        let frames = [frames.concat(), data(ERROR_STREAM, FIN, &[])].concat();
        let (client, mut server) = tokio::io::duplex(1024);
        let mut process = super::super::open(client, options);
        let missing = async { [b"b".into(), b"c".into()] };
        complete(&frames[..], &mut server, options, missing).await.unwrap();
        for (stream, expected) in [(process.stdout.take(), "ab"), (process.stderr.take(), "c")] {
            let mut text = String::new();
            stream.unwrap().read_to_string(&mut text).await.unwrap();
            assert_eq!(text, expected);
        }
        assert_eq!(process.status().await["status"], "Success");
    }
}
