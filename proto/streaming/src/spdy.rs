//! A client for remote processes over SPDY/3.1. It is the only protocol that every container runtime's streaming server
//! supports and that can close stdin separately (over WebSocket, only v5 can).
//!
//! Only the subset needed by `v4.channel.k8s.io` is implemented: client-initiated streams, data and pings. Headers are
//! sent as stored (uncompressed) zlib blocks, which every peer can read. Reply headers are not needed and are not
//! decompressed.
//!
//! One task reads frames and dispatches their data by stream, and another writes queued frames. The process has ended
//! when the connection closes, or when the error stream and all output streams have closed. The error stream carries
//! its status.

pub mod server;

use serde_json::Value;
use std::collections::HashMap;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

/// The value of the `Upgrade` header.
pub const UPGRADE: &str = "SPDY/3.1";
/// The value of the `X-Stream-Protocol-Version` header.
pub const PROTOCOL: &str = "v4.channel.k8s.io";

/// The buffer size of each stream, in bytes.
const STREAM_BUFFER_BYTES: usize = 256 << 10;
/// The capacity of the write queue: large enough to keep the socket busy, and small enough to apply back-pressure to
/// stdin.
const WRITE_QUEUE_CAPACITY: usize = 16;
/// Larger frames are rejected. Peers send at most a few tens of KiB.
const MAX_FRAME: usize = 16 << 20;
const FIN: u8 = 1;
// The kinds of control frames.
const SYN_STREAM: u16 = 1;
const SYN_REPLY: u16 = 2;
const RST_STREAM: u16 = 3;
const PING: u16 = 6;
const GOAWAY: u16 = 7;
const HEADERS: u16 = 8;

/// The streams to open. They must match those requested from the runtime.
#[derive(Clone, Copy, Debug, Default)]
pub struct StreamOptions {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    /// A terminal has a resize stream and no separate stderr.
    pub tty: bool,
}

/// A remote process. Dropping it closes the connection.
pub struct Process {
    /// Shutting this down sends EOF to the process.
    pub stdin: Option<DuplexStream>,
    pub stdout: Option<DuplexStream>,
    pub stderr: Option<DuplexStream>,
    /// Accepts terminal sizes as columns and rows.
    pub sizes: Option<mpsc::Sender<(u16, u16)>>,
    status: oneshot::Receiver<Value>,
    tasks: Vec<JoinHandle<()>>,
}

impl Process {
    /// Waits for the process to exit and returns its `Status`, or null if the peer sent none.
    pub async fn status(&mut self) -> Value {
        (&mut self.status).await.unwrap_or(Value::Null)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

/// Opens the streams of a process on an upgraded connection.
pub fn open(
    connection: impl AsyncRead + AsyncWrite + Send + 'static,
    options: StreamOptions,
) -> Process {
    let (reader, writer) = tokio::io::split(connection);
    let (frames, queue) = mpsc::channel(WRITE_QUEUE_CAPACITY);
    let mut opening = Vec::new();
    let mut streams = Streams::default();
    let mut id = 1;
    let mut next = |kind: &str, opening: &mut Vec<Vec<u8>>| {
        let own = id;
        opening.push(syn_stream(own, kind, own == 1));
        id += 2;
        own
    };
    streams.error = next("error", &mut opening);
    let mut tasks = Vec::new();
    let stdin = options.stdin.then(|| {
        let (ours, theirs) = tokio::io::duplex(STREAM_BUFFER_BYTES);
        let id = next("stdin", &mut opening);
        tasks.push(tokio::spawn(pump(theirs, id, frames.clone())));
        ours
    });
    let mut output = |kind: &str, opening: &mut Vec<Vec<u8>>| {
        let (ours, theirs) = tokio::io::duplex(STREAM_BUFFER_BYTES);
        streams.outputs.insert(next(kind, opening), theirs);
        ours
    };
    let stdout = options.stdout.then(|| output("stdout", &mut opening));
    // A terminal has a single output stream.
    let stderr = (options.stderr && !options.tty).then(|| output("stderr", &mut opening));
    let sizes = options.tty.then(|| {
        // Only the latest size matters, so the queue is minimal.
        let (sender, receiver) = mpsc::channel(1);
        let id = next("resize", &mut opening);
        tasks.push(tokio::spawn(send_sizes(receiver, id, frames.clone())));
        sender
    });
    let (status_sender, status) = oneshot::channel();
    tasks.push(tokio::spawn(write_frames(writer, opening, queue)));
    tasks.push(tokio::spawn(read_frames(reader, streams, frames, status_sender)));
    Process { stdin, stdout, stderr, sizes, status, tasks }
}

/// Builds the SYN_STREAM frame that opens a stream of the given type.
fn syn_stream(id: u32, kind: &str, first: bool) -> Vec<u8> {
    let mut headers = 1u32.to_be_bytes().to_vec();
    for text in ["streamtype", kind] {
        headers.extend((text.len() as u32).to_be_bytes());
        headers.extend(text.bytes());
    }
    let mut body = id.to_be_bytes().to_vec();
    // No associated stream, priority 0, no slot.
    body.extend([0; 6]);
    body.extend(stored(&headers, first));
    control(SYN_STREAM, 0, &body)
}

/// Encodes `bytes` as a stored zlib block, followed by an empty block that flushes it. All header blocks of a
/// connection form one zlib stream, so the first one starts with the zlib header.
fn stored(bytes: &[u8], first: bool) -> Vec<u8> {
    let mut out = if first { vec![0x78, 0x01] } else { Vec::new() };
    let length = bytes.len() as u16;
    out.push(0);
    out.extend(length.to_le_bytes());
    out.extend((!length).to_le_bytes());
    out.extend(bytes);
    out.extend([0, 0, 0, 0xff, 0xff]);
    out
}

fn control(kind: u16, flags: u8, body: &[u8]) -> Vec<u8> {
    let mut frame = vec![0x80, 3];
    frame.extend(kind.to_be_bytes());
    frame.extend(flags_and_length(flags, body.len()));
    frame.extend(body);
    frame
}

fn data(id: u32, flags: u8, bytes: &[u8]) -> Vec<u8> {
    let mut frame = id.to_be_bytes().to_vec();
    frame.extend(flags_and_length(flags, bytes.len()));
    frame.extend(bytes);
    frame
}

fn flags_and_length(flags: u8, length: usize) -> [u8; 4] {
    let [_, a, b, c] = (length as u32).to_be_bytes();
    [flags, a, b, c]
}

/// Forwards stdin, then sends FIN.
async fn pump(mut from: DuplexStream, id: u32, frames: mpsc::Sender<Vec<u8>>) {
    let mut buffer = vec![0; crate::CHUNK_BYTES];
    while let Ok(n @ 1..) = from.read(&mut buffer).await {
        if frames.send(data(id, 0, &buffer[..n])).await.is_err() {
            return;
        }
    }
    // If the connection has already closed, the process has ended too.
    let _ = frames.send(data(id, FIN, &[])).await;
}

async fn send_sizes(mut sizes: mpsc::Receiver<(u16, u16)>, id: u32, frames: mpsc::Sender<Vec<u8>>) {
    while let Some((width, height)) = sizes.recv().await {
        let text = format!("{{\"Width\":{width},\"Height\":{height}}}\n");
        if frames.send(data(id, 0, text.as_bytes())).await.is_err() {
            return;
        }
    }
}

async fn write_frames(
    mut to: impl AsyncWrite + Unpin,
    opening: Vec<Vec<u8>>,
    mut queue: mpsc::Receiver<Vec<u8>>,
) {
    let work = async {
        to.write_all(&opening.concat()).await?;
        to.flush().await?;
        while let Some(frame) = queue.recv().await {
            to.write_all(&frame).await?;
            to.flush().await?;
        }
        io::Result::Ok(())
    };
    // The reader detects a broken connection and ends the process.
    let _ = work.await;
}

/// The streams that the peer writes to.
#[derive(Default)]
struct Streams {
    error: u32,
    outputs: HashMap<u32, DuplexStream>,
    error_output: Vec<u8>,
    error_ended: bool,
}

impl Streams {
    async fn take(&mut self, id: u32, bytes: &[u8]) {
        if id == self.error {
            self.error_output.extend_from_slice(bytes);
        } else if let Some(output) = self.outputs.get_mut(&id)
            && output.write_all(bytes).await.is_err()
        {
            // The reader was dropped.
            self.outputs.remove(&id);
        }
    }

    fn end(&mut self, id: u32) {
        self.error_ended |= id == self.error;
        self.outputs.remove(&id);
    }

    fn is_finished(&self) -> bool {
        self.error_ended && self.outputs.is_empty()
    }
}

async fn read_frames(
    mut from: impl AsyncRead + Unpin,
    mut streams: Streams,
    frames: mpsc::Sender<Vec<u8>>,
    status_sender: oneshot::Sender<Value>,
) {
    // A broken connection is treated like a clean close: the data received so far is used.
    while !streams.is_finished() {
        match read_frame(&mut from, &mut streams, &frames).await {
            Ok(true) => {}
            Ok(false) | Err(_) => break,
        }
    }
    streams.outputs.clear();
    let status = match serde_json::from_slice(&streams.error_output) {
        Ok(status) => status,
        Err(_) if streams.error_ended && streams.error_output.is_empty() => {
            serde_json::json!({"status": "Success"})
        }
        Err(_) => Value::Null,
    };
    // The receiver may have been dropped.
    let _ = status_sender.send(status);
}

/// Reads the header and the body of a frame.
pub(crate) async fn read_raw(
    from: &mut (impl AsyncRead + Unpin),
) -> io::Result<([u8; 8], Vec<u8>)> {
    let mut head = [0u8; 8];
    from.read_exact(&mut head).await?;
    let length = u32::from_be_bytes([0, head[5], head[6], head[7]]) as usize;
    if length > MAX_FRAME {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "frame too long"));
    }
    let mut body = vec![0; length];
    from.read_exact(&mut body).await?;
    Ok((head, body))
}

/// Reads one frame. Returns false when the peer ends the session.
async fn read_frame(
    from: &mut (impl AsyncRead + Unpin),
    streams: &mut Streams,
    frames: &mpsc::Sender<Vec<u8>>,
) -> io::Result<bool> {
    let (head, body) = read_raw(from).await?;
    let [first, second, third, fourth, flags, ..] = head;
    let number = |at: usize| -> u32 {
        body.get(at..at + 4).map_or(0, |n| u32::from_be_bytes([n[0] & 0x7f, n[1], n[2], n[3]]))
    };
    if first & 0x80 == 0 {
        let id = u32::from_be_bytes([first, second, third, fourth]);
        streams.take(id, &body).await;
        if flags & FIN != 0 {
            streams.end(id);
        }
        return Ok(true);
    }
    match u16::from_be_bytes([third, fourth]) {
        SYN_REPLY | HEADERS if flags & FIN != 0 => streams.end(number(0)),
        RST_STREAM => streams.end(number(0)),
        // A ping with an even ID comes from the peer and must be echoed.
        PING if number(0).is_multiple_of(2) => {
            let _ = frames.send(control(PING, 0, &body)).await;
        }
        GOAWAY => return Ok(false),
        _ => {}
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stdin_output_pings_and_a_failure_status_are_relayed() {
        let (ours, mut theirs) = tokio::io::duplex(1 << 16);
        let mut process =
            open(ours, StreamOptions { stdin: true, stdout: true, stderr: true, tty: false });
        let mut stdin = process.stdin.take().unwrap();
        let mut stdout = process.stdout.take().unwrap();
        stdin.write_all(b"hello").await.unwrap();
        stdin.shutdown().await.unwrap();
        drop(stdin);
        let mut kinds = Vec::new();
        let mut typed = Vec::new();
        loop {
            let mut head = [0u8; 8];
            theirs.read_exact(&mut head).await.unwrap();
            let mut body = vec![0; u32::from_be_bytes([0, head[5], head[6], head[7]]) as usize];
            theirs.read_exact(&mut body).await.unwrap();
            if head[0] == 0x80 {
                let text = String::from_utf8_lossy(&body).into_owned();
                kinds.extend(
                    ["error", "stdin", "stdout", "stderr"]
                        .iter()
                        .filter(|k| text.contains(*k))
                        .copied(),
                );
                continue;
            }
            assert_eq!(head[3], 3, "only stdin has data");
            typed.extend(body);
            if head[4] == FIN {
                break;
            }
        }
        assert_eq!(kinds, ["error", "stdin", "stdout", "stderr"]);
        assert_eq!(typed, b"hello");
        theirs.write_all(&control(6, 0, &2u32.to_be_bytes())).await.unwrap();
        theirs.write_all(&data(5, 0, &typed)).await.unwrap();
        theirs.write_all(&data(1, FIN, b"{\"status\":\"Failure\"}")).await.unwrap();
        theirs.write_all(&data(5, FIN, b"")).await.unwrap();
        theirs.write_all(&data(7, FIN, b"")).await.unwrap();
        let mut printed = String::new();
        stdout.read_to_string(&mut printed).await.unwrap();
        assert_eq!(printed, "hello");
        assert_eq!(process.status().await["status"], "Failure");
        let mut pong = [0u8; 12];
        theirs.read_exact(&mut pong).await.unwrap();
        assert_eq!(pong, *control(6, 0, &2u32.to_be_bytes()));
    }

    #[test]
    fn header_blocks_are_zlib() {
        // The zlib header, a stored block of 3 bytes, and an empty block.
        assert_eq!(
            stored(b"abc", true),
            [0x78, 1, 0, 3, 0, 0xfc, 0xff, b'a', b'b', b'c', 0, 0, 0, 0xff, 0xff]
        );
    }
}
