//! The server side of Kubernetes' streaming protocols over WebSocket.
//!
//! - `v5.channel.k8s.io` (KEP-4006): a message's first byte is its channel. Channel 255 closes another channel, which
//!   lets a client close stdin separately. It is translated to [`spdy`](crate::spdy), because no current runtime
//!   supports it.
//! - `SPDY/3.1+portforward.k8s.io` (KEP-4006): SPDY tunnelled in binary messages.
//! - The earlier versions of the first, which the kubelet serves in a [`session`](crate::session).
//! - Read-only streams (logs, watches): one message per chunk.

pub(crate) mod channels;

use crate::session::terminal_size;
use crate::spdy::Process;
use crate::{CHUNK_BYTES, CLOSE_TIMEOUT};
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, Stream, StreamExt};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Message, Role, WebSocketConfig};

pub use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

/// The subprotocol for exec and attach.
pub const V5: &str = "v5.channel.k8s.io";
/// The subprotocol for port-forward.
pub const PORT_FORWARD: &str = "SPDY/3.1+portforward.k8s.io";

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const ERROR: u8 = 3;
const RESIZE: u8 = 4;
const CLOSE: u8 = 255;

/// Larger messages are rejected. Clients send at most a few tens of KiB.
const MAX_MESSAGE: usize = 16 << 20;
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// How long a process may take to read its remaining input and exit, after the client has closed the WebSocket.
const INPUT_TIMEOUT: Duration = Duration::from_secs(30);

/// How a client has ended its connection.
#[derive(PartialEq)]
enum End {
    Closed,
    Broken,
}

type Socket<S> = WebSocketStream<S>;

async fn accept<S: AsyncRead + AsyncWrite + Unpin>(connection: S) -> Socket<S> {
    let config = WebSocketConfig::default()
        .max_message_size(Some(MAX_MESSAGE))
        .max_frame_size(Some(MAX_MESSAGE));
    WebSocketStream::from_raw_socket(connection, Role::Server, Some(config)).await
}

/// Connects a [`V5`] client to a process, until the process's exit status has been sent or the client disconnects.
/// Returning closes the connection to the process.
pub async fn serve_process<S>(client: S, mut process: Process)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (sink, mut stream) = accept(client).await.split();
    let (messages, queue) = mpsc::channel(1);
    let writer = send_all(sink, queue);
    let has_piped_input = process.stdin.is_some() && process.sizes.is_none();
    let mut stdin = process.stdin.take();
    let sizes = process.sizes.take();
    let mut has_exited = false;
    let output = async {
        // An empty message signals to the client that the streams are ready.
        let first = if process.stdout.is_some() { STDOUT } else { ERROR };
        let _ = messages.send(Message::binary(vec![first])).await;
        tokio::join!(
            copy_out(STDOUT, process.stdout.as_mut(), messages.clone()),
            copy_out(STDERR, process.stderr.as_mut(), messages.clone())
        );
        let status = status_or_error(process.status().await);
        has_exited = true;
        let _ = messages.send(framed(ERROR, status.to_string().as_bytes())).await;
        let _ = messages.send(normal_end()).await;
    };
    // The stream is only borrowed, so that the client's connection stays open while the process reads its remaining input.
    let end = tokio::select! {
        end = read_channels(&mut stream, &mut stdin, sizes) => end,
        () = writer => End::Broken,
        never = async { tokio::join!(output, ping(&messages)).1 } => never,
    };
    if end == End::Closed && has_piped_input && !has_exited {
        // The last part of stdin may be in a buffer. Unread output would block the process.
        stdin = None;
        process.stdout = None;
        process.stderr = None;
        let _ = tokio::time::timeout(INPUT_TIMEOUT, process.status()).await;
    }
    // In the other order, the process would take the input of a broken connection for complete.
    drop(process);
    drop(stdin);
}

/// A close frame with a code. Clients treat a close without a code as a broken connection.
fn normal_end() -> Message {
    Message::Close(Some(CloseFrame { code: CloseCode::Normal, reason: Default::default() }))
}

/// Replaces a missing exit status with an internal error.
fn status_or_error(status: Value) -> Value {
    if !status.is_null() {
        return status;
    }
    json!({
        "metadata": {}, "status": "Failure", "reason": "InternalError", "code": 500,
        "message": "the container runtime closed the connection unexpectedly",
    })
}

fn framed(channel: u8, bytes: &[u8]) -> Message {
    let mut message = Vec::with_capacity(bytes.len() + 1);
    message.push(channel);
    message.extend_from_slice(bytes);
    Message::binary(message)
}

async fn copy_out(channel: u8, from: Option<&mut DuplexStream>, to: mpsc::Sender<Message>) {
    let Some(from) = from else { return };
    let mut buffer = vec![0; CHUNK_BYTES];
    while let Ok(n @ 1..) = from.read(&mut buffer).await {
        if to.send(framed(channel, &buffer[..n])).await.is_err() {
            return;
        }
    }
}

/// Writes queued messages until a `Close` has been written or the client disconnects.
async fn send_all<S>(mut sink: SplitSink<Socket<S>, Message>, mut queue: mpsc::Receiver<Message>)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    while let Some(message) = queue.recv().await {
        let last = message.is_close();
        if sink.send(message).await.is_err() || last {
            // The client responds to a `Close` by disconnecting, which ends the reader.
            return tokio::time::sleep(CLOSE_TIMEOUT).await;
        }
    }
}

/// Queues periodic pings, so that the writer detects a disconnected client.
async fn ping(to: &mpsc::Sender<Message>) -> ! {
    loop {
        tokio::time::sleep(PING_INTERVAL).await;
        let _ = to.send(Message::Ping(Default::default())).await;
    }
}

/// Dispatches the client's messages by channel until it disconnects.
async fn read_channels<S>(
    stream: &mut SplitStream<Socket<S>>,
    stdin: &mut Option<DuplexStream>,
    sizes: Option<mpsc::Sender<(u16, u16)>>,
) -> End
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    while let Some(Ok(message)) = stream.next().await {
        let bytes = match message {
            Message::Binary(bytes) => bytes,
            Message::Text(text) => text.into(),
            Message::Close(_) => return End::Closed,
            _ => continue,
        };
        match bytes.split_first() {
            Some((&STDIN, typed)) => {
                if let Some(to) = stdin
                    && to.write_all(typed).await.is_err()
                {
                    // The process closed its stdin.
                    *stdin = None;
                }
            }
            Some((&RESIZE, text)) => {
                if let (Some(sizes), Some(size)) = (&sizes, terminal_size(text)) {
                    let _ = sizes.send(size).await;
                }
            }
            Some((&CLOSE, [STDIN])) => {
                if let Some(mut to) = stdin.take() {
                    let _ = to.shutdown().await;
                }
            }
            _ => {}
        }
    }
    End::Broken
}

/// Tunnels bytes between a client's binary messages and `server` ([`PORT_FORWARD`]) until either side closes.
pub async fn tunnel<S>(client: S, server: impl AsyncRead + AsyncWrite)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (sink, mut stream) = accept(client).await.split();
    let (mut from_server, mut to_server) = tokio::io::split(server);
    let (messages, queue) = mpsc::channel(1);
    let up = async {
        while let Some(Ok(message)) = stream.next().await {
            match message {
                Message::Binary(bytes) if to_server.write_all(&bytes).await.is_err() => return,
                Message::Close(_) => return,
                _ => {}
            }
        }
    };
    let down = async {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(n @ 1..) = from_server.read(&mut buffer).await {
            if messages.send(Message::binary(buffer[..n].to_vec())).await.is_err() {
                return;
            }
        }
        let _ = messages.send(normal_end()).await;
    };
    tokio::select! {
        () = up => {}
        () = send_all(sink, queue) => {}
        never = async { tokio::join!(down, ping(&messages)).1 } => never,
    }
}

/// Sends each piece as one text or binary message, until the stream ends or the client disconnects.
pub async fn serve_pieces<S>(client: S, mut pieces: impl Stream<Item = Piece> + Unpin)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (sink, mut stream) = accept(client).await.split();
    let (messages, queue) = mpsc::channel(1);
    // Client messages other than `Close` are ignored. Reading also responds to pings.
    let hung_up = async {
        while let Some(Ok(message)) = stream.next().await
            && !message.is_close()
        {}
    };
    let send_pieces = async {
        while let Some(piece) = pieces.next().await {
            let message = match piece {
                Piece::Text(text) => Message::text(text),
                Piece::Binary(bytes) => Message::binary(bytes),
            };
            if messages.send(message).await.is_err() {
                return;
            }
        }
        let _ = messages.send(normal_end()).await;
    };
    tokio::select! {
        () = hung_up => {}
        () = send_all(sink, queue) => {}
        never = async { tokio::join!(send_pieces, ping(&messages)).1 } => never,
    }
}

/// A message of a read-only stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    Text(String),
    Binary(Vec<u8>),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spdy::{StreamOptions, open, read_raw};

    /// What the runtime receives on stream 3, until that is closed.
    async fn read_stdin(from: &mut (impl AsyncRead + Unpin)) -> Vec<u8> {
        let mut typed = Vec::new();
        loop {
            let (head, body) = read_raw(from).await.unwrap();
            if head[..4] == [0, 0, 0, 3] {
                typed.extend(body);
                if head[4] == 1 {
                    return typed;
                }
            }
        }
    }

    #[tokio::test]
    async fn input_before_a_close_frame_reaches_the_process() {
        let (client, ours) = tokio::io::duplex(1 << 20);
        let (mut runtime, theirs) = tokio::io::duplex(1 << 10);
        let wanted = StreamOptions { stdin: true, stdout: true, stderr: true, tty: false };
        let served = tokio::spawn(serve_process(ours, open(theirs, wanted)));
        let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
        let input = [b'x'; 200_000];
        client.send(framed(STDIN, &input)).await.unwrap();
        client.send(normal_end()).await.unwrap();
        assert!(read_stdin(&mut runtime).await == input);
        assert!(!served.is_finished());
        drop(runtime);
        served.await.unwrap();
    }

    #[tokio::test]
    async fn closing_a_terminal_does_not_wait_for_the_process() {
        let (client, ours) = tokio::io::duplex(1 << 16);
        let (_runtime, theirs) = tokio::io::duplex(1 << 16);
        let wanted = StreamOptions { stdin: true, stdout: true, stderr: false, tty: true };
        let served = tokio::spawn(serve_process(ours, open(theirs, wanted)));
        let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
        client.send(normal_end()).await.unwrap();
        tokio::time::timeout(INPUT_TIMEOUT / 2, served).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn stdin_output_and_the_exit_status_are_translated() {
        let (client, ours) = tokio::io::duplex(1 << 16);
        let (runtime, theirs) = tokio::io::duplex(1 << 16);
        let wanted = StreamOptions { stdin: true, stdout: true, stderr: true, tty: false };
        let served = tokio::spawn(serve_process(ours, open(theirs, wanted)));
        let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
        for bytes in [&b"\0typed"[..], &[CLOSE, STDIN]] {
            client.send(Message::binary(bytes.to_vec())).await.unwrap();
        }
        assert_eq!(client.next().await.unwrap().unwrap().into_data(), vec![STDOUT]);
        // Streams 1 to 7 are error, stdin, stdout, stderr.
        let (mut from, mut to) = tokio::io::split(runtime);
        assert_eq!(read_stdin(&mut from).await, b"typed");
        let frame = |id: u8, fin: u8, text: &str| {
            let head = [0, 0, 0, id, fin, 0, 0, text.len() as u8];
            [&head[..], text.as_bytes()].concat()
        };
        let frames = [
            frame(5, 1, "printed"),
            frame(7, 1, "complained"),
            frame(1, 1, "{\"status\":\"Success\"}"),
        ];
        to.write_all(&frames.concat()).await.unwrap();
        let mut received = Vec::new();
        let code = loop {
            match client.next().await.unwrap().unwrap() {
                Message::Close(frame) => break frame.unwrap().code,
                message => received.push(String::from_utf8(message.into_data().to_vec()).unwrap()),
            }
        };
        assert_eq!(code, CloseCode::Normal);
        received.sort();
        assert_eq!(received, ["\u{1}printed", "\u{2}complained", "\u{3}{\"status\":\"Success\"}"]);
        drop(client);
        served.await.unwrap();
    }

    #[tokio::test]
    async fn a_client_disconnect_closes_the_runtime_connection() {
        let (client, ours) = tokio::io::duplex(1 << 16);
        let (runtime, theirs) = tokio::io::duplex(1 << 16);
        let served = tokio::spawn(serve_process(ours, open(theirs, StreamOptions::default())));
        drop(client);
        served.await.unwrap();
        let (mut from, _to) = tokio::io::split(runtime);
        from.read_to_end(&mut Vec::new()).await.unwrap();
    }

    #[tokio::test]
    async fn each_piece_is_one_message_followed_by_a_close() {
        let (client, ours) = tokio::io::duplex(1 << 16);
        let pieces = [Piece::Text("one".into()), Piece::Binary(b"two".to_vec())];
        let served = tokio::spawn(serve_pieces(ours, futures::stream::iter(pieces)));
        let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
        assert_eq!(client.next().await.unwrap().unwrap(), Message::text("one"));
        assert_eq!(client.next().await.unwrap().unwrap(), Message::binary(b"two".to_vec()));
        assert!(client.next().await.unwrap().unwrap().is_close());
        drop(client);
        served.await.unwrap();
    }

    #[tokio::test]
    async fn tunnel_forwards_bytes() {
        let (client, ours) = tokio::io::duplex(1 << 16);
        let (mut server, theirs) = tokio::io::duplex(1 << 16);
        let tunnelled = tokio::spawn(tunnel(ours, theirs));
        let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
        client.send(Message::binary(b"there".to_vec())).await.unwrap();
        let mut there = [0; 5];
        server.read_exact(&mut there).await.unwrap();
        assert_eq!(&there, b"there");
        server.write_all(b"back").await.unwrap();
        assert_eq!(client.next().await.unwrap().unwrap().into_data(), &b"back"[..]);
        drop(server);
        assert!(client.next().await.unwrap().unwrap().is_close());
        drop(client);
        tunnelled.await.unwrap();
    }
}
