//! A connection for long operations, with messages, data and progress in both directions.
//!
//! A frame is its length in four bytes, its type in one, and its payload. An idle side sends empty frames, so that the
//! loss of a machine is noticed.

use anyhow::{Result, anyhow, bail};
use bytes::{Buf, Bytes};
use futures::{SinkExt, StreamExt};
use serde::Serialize;
use serde_json::Value;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};
use tokio_util::sync::CancellationToken;

/// The preferred size of a frame with data.
pub const CHUNK_BYTES: usize = 256 << 10;
const MAX_QUEUED_FRAMES: usize = 4;
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);

/// The connection has ended, so the outcome of the other side's work is unknown.
#[derive(Debug)]
pub struct Lost;

impl std::fmt::Display for Lost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the connection was lost")
    }
}

impl std::error::Error for Lost {}

#[derive(Debug, PartialEq)]
pub enum Frame {
    /// A request, a result, or the end of data.
    Message(Value),
    Data(Bytes),
    /// The name of a step, and optionally a colon and its state.
    Progress(String),
    Warning(String),
    Failed(String),
}

impl Frame {
    pub fn message(value: &impl Serialize) -> Self {
        serde_json::to_value(value).map_or_else(|e| Frame::Failed(e.to_string()), Frame::Message)
    }

    fn encode(&self) -> Bytes {
        let join = |kind: u8, payload: &[u8]| Bytes::from([&[kind], payload].concat());
        match self {
            Frame::Message(value) => join(b'm', value.to_string().as_bytes()),
            Frame::Data(data) => join(b'd', data),
            Frame::Progress(text) => join(b'p', text.as_bytes()),
            Frame::Warning(text) => join(b'w', text.as_bytes()),
            Frame::Failed(text) => join(b'f', text.as_bytes()),
        }
    }

    /// `None` for a heartbeat.
    fn decode(mut bytes: Bytes) -> Option<Self> {
        let kind = bytes.try_get_u8().ok()?;
        let text = || String::from_utf8_lossy(&bytes).into_owned();
        let invalid = || Frame::Failed("received an invalid frame".into());
        Some(match kind {
            b'm' => serde_json::from_slice(&bytes).map_or_else(|_| invalid(), Frame::Message),
            b'd' => Frame::Data(bytes),
            b'p' => Frame::Progress(text()),
            b'w' => Frame::Warning(text()),
            b'f' => Frame::Failed(text()),
            _ => invalid(),
        })
    }
}

/// The sending half. The connection closes after the last clone is dropped.
#[derive(Clone)]
pub struct Sender {
    frames: mpsc::Sender<Frame>,
    /// Cancelled when the other side has closed the connection or is unreachable.
    pub closed: CancellationToken,
}

/// The receiving half.
pub struct Receiver(mpsc::Receiver<Frame>);

/// Serves a connection in a task, which ends at most [`SILENCE_TIMEOUT`] after the receiving half is dropped.
pub fn open(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> (Sender, Receiver) {
    open_with(stream, SILENCE_TIMEOUT)
}

fn open_with(
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
    silence: Duration,
) -> (Sender, Receiver) {
    let (frames, mut outgoing) = mpsc::channel::<Frame>(MAX_QUEUED_FRAMES);
    let (incoming, received) = mpsc::channel(MAX_QUEUED_FRAMES);
    let sender = Sender { frames, closed: CancellationToken::new() };
    let closed = sender.closed.clone();
    tokio::spawn(async move {
        let (from, to) = tokio::io::split(stream);
        let read = async {
            let mut from = FramedRead::new(from, LengthDelimitedCodec::new());
            while let Ok(Some(Ok(bytes))) = timeout(silence, from.next()).await {
                if let Some(frame) = Frame::decode(bytes.freeze()) {
                    // Reading continues without a receiver, because unread input would reset the connection.
                    let _ = incoming.send(frame).await;
                }
            }
        };
        let write = async {
            let mut to = FramedWrite::new(to, LengthDelimitedCodec::new());
            while let Some(next) = timeout(silence / 6, outgoing.recv()).await.transpose() {
                if to.send(next.map(|frame| frame.encode()).unwrap_or_default()).await.is_err() {
                    break;
                }
            }
            let _ = SinkExt::<Bytes>::close(&mut to).await;
            drop(outgoing);
            closed.cancel();
            std::future::pending().await
        };
        tokio::select! {
            () = read => {}
            () = write => {}
            () = async { incoming.closed().await; sleep(silence).await } => {}
        }
        closed.cancel();
    });
    (sender, Receiver(received))
}

impl Sender {
    pub async fn send(&self, frame: Frame) -> Result<()> {
        self.frames.send(frame).await.map_err(|_| anyhow!(Lost))
    }

    /// For threads outside the runtime.
    pub fn blocking_send(&self, frame: Frame) -> io::Result<()> {
        self.frames.blocking_send(frame).map_err(|_| io::Error::other(Lost))
    }
}

/// Sends data from a thread outside the runtime.
impl io::Write for &Sender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.blocking_send(Frame::Data(Bytes::copy_from_slice(chunk))).map(|()| chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Receiver {
    /// The next frame. [`Frame::Failed`] is an error, and so is the end of the connection: [`Lost`].
    pub async fn next(&mut self) -> Result<Frame> {
        checked(self.0.recv().await)
    }

    /// For threads outside the runtime.
    pub fn blocking_next(&mut self) -> Result<Frame> {
        checked(self.0.blocking_recv())
    }

    /// The data up to the next message, for a thread outside the runtime.
    pub fn data(&mut self) -> impl io::Read + Send {
        Data { from: Some(self), chunk: Bytes::new() }
    }
}

fn checked(frame: Option<Frame>) -> Result<Frame> {
    match frame {
        None => bail!(Lost),
        Some(Frame::Failed(message)) => bail!(message),
        Some(frame) => Ok(frame),
    }
}

struct Data<'a> {
    from: Option<&'a mut Receiver>,
    chunk: Bytes,
}

impl io::Read for Data<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty()
            && let Some(from) = self.from.as_mut()
        {
            match from.blocking_next().map_err(io::Error::other)? {
                Frame::Data(chunk) => self.chunk = chunk,
                Frame::Message(_) => self.from = None,
                _ => {}
            }
        }
        (&mut self.chunk).reader().read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn idle_link_stays_open_and_a_silent_one_closes() {
        let open = |stream| open_with(stream, Duration::from_secs(3));
        let (one, other) = tokio::io::duplex(1024);
        let (to, _unread) = open(one);
        let (_idle, mut from) = open(other);
        for _ in 0..2 {
            let (one, _silent) = tokio::io::duplex(1024);
            let (to, mut from) = open(one);
            assert!(from.next().await.is_err() && to.closed.is_cancelled());
        }
        to.send(Frame::Warning("late".into())).await.unwrap();
        assert_eq!(from.next().await.unwrap(), Frame::Warning("late".into()));
    }

    #[tokio::test]
    async fn data_without_its_end_is_an_error() {
        let (one, other) = tokio::io::duplex(1024);
        let (to, _) = open(one);
        let (_idle, mut from) = open(other);
        for frame in [Frame::Data("a".into()), Frame::message(&()), Frame::Data("b".into())] {
            to.send(frame).await.unwrap();
        }
        drop(to);
        let read = move || [(); 2].map(|()| io::read_to_string(from.data()).ok());
        assert_eq!(tokio::task::spawn_blocking(read).await.unwrap(), [Some("a".into()), None]);
    }
}
