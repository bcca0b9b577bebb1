//! The agent's side of a remote process, whichever protocol the client uses.
//!
//! # Guarantees
//!
//! - [`Input::End`] arrives only if the client has ended its input. If the connection breaks, the inputs end without it.
//! - The exit status follows all output, and the connection stays open until the client has closed it.
//! - A SPDY client that has only stopped sending still receives the output.

use crate::CLOSE_TIMEOUT;
use crate::spdy::{self, StreamOptions, server};
use crate::websocket::channels::Channels;
use crate::websocket::derive_accept_key;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::{SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use http::{HeaderMap, HeaderName, HeaderValue};
use serde::Deserialize;
use serde_json::{Value, json};
use std::io;
use std::pin::{Pin, pin};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;

/// The header in which a SPDY client offers protocols, and the server selects one.
pub const STREAM_PROTOCOL: HeaderName = HeaderName::from_static("x-stream-protocol-version");
/// How long a client may take to open its streams.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// Enough to keep both the connection and the process busy.
const QUEUE_CAPACITY: usize = 4;

/// What a client sends.
#[derive(Debug, PartialEq)]
pub enum Input {
    Data(Bytes),
    /// The end of stdin.
    End,
    /// The terminal's columns and rows.
    Size((u16, u16)),
}

/// What a client receives. Data must not be empty.
#[derive(Debug)]
pub enum Output {
    Stdout(Bytes),
    Stderr(Bytes),
    /// The exit code, or why there is none.
    Exit(Result<u32, anyhow::Error>),
}

/// Both channels close when the client disconnects.
pub struct Client {
    pub inputs: mpsc::Receiver<Input>,
    pub outputs: mpsc::Sender<Output>,
}

/// The protocol for an upgrade request.
pub struct Handshake {
    /// `None` for SPDY.
    channels: Option<Channels>,
    /// The headers of the response, other than `Connection`.
    pub headers: HeaderMap,
}

impl Handshake {
    /// `None` if the request offers no supported protocol.
    pub fn of(request: &HeaderMap) -> Option<Self> {
        let offers = |name| {
            let values = request.get_all(name).iter().filter_map(|value| value.to_str().ok());
            Vec::from_iter(values.flat_map(|value| value.split(',')).map(str::trim))
        };
        let upgrade = request.get(UPGRADE)?;
        let mut headers = HeaderMap::new();
        headers.insert(UPGRADE, upgrade.clone());
        if upgrade.as_bytes().eq_ignore_ascii_case(spdy::UPGRADE.as_bytes()) {
            headers.insert(STREAM_PROTOCOL, HeaderValue::from_static(spdy::PROTOCOL));
            let is_offered = offers(STREAM_PROTOCOL).contains(&spdy::PROTOCOL);
            return is_offered.then_some(Handshake { channels: None, headers });
        }
        if !upgrade.as_bytes().eq_ignore_ascii_case(b"websocket") {
            return None;
        }
        let accept = derive_accept_key(request.get(SEC_WEBSOCKET_KEY)?.as_bytes());
        headers.insert(SEC_WEBSOCKET_ACCEPT, accept.parse().ok()?);
        let offered = offers(SEC_WEBSOCKET_PROTOCOL);
        if offered.is_empty() {
            return Some(Handshake { channels: Some(Channels::FIRST), headers });
        }
        let name = offered.into_iter().find(|name| Channels::named(name).is_some())?;
        headers.insert(SEC_WEBSOCKET_PROTOCOL, name.parse().ok()?);
        Some(Handshake { channels: Channels::named(name), headers })
    }

    /// Waits for the client's streams on the upgraded connection. The caller polls the future while it uses the client.
    pub async fn accept<S>(
        &self,
        connection: S,
        options: StreamOptions,
    ) -> io::Result<(Client, BoxFuture<'static, ()>)>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let (to_process, inputs) = mpsc::channel(QUEUE_CAPACITY);
        let (outputs, from_process) = mpsc::channel(QUEUE_CAPACITY);
        let relay = if let Some(channels) = self.channels {
            let (mut to, from) = Channels::split(connection).await;
            let reading = channels.read(from, to_process);
            async move {
                // Nothing can be sent on a WebSocket that the client has closed.
                relay(reading, channels.write(&mut to, options, from_process)).await;
            }
            .boxed()
        } else {
            let (mut from, mut to) = tokio::io::split(connection);
            let opening = server::accept_streams(&mut from, &mut to, options);
            let early = tokio::time::timeout(OPEN_TIMEOUT, opening).await??;
            let (pongs, unsent_pongs) = mpsc::channel(1);
            let reading = server::read(from, options, early, to_process, pongs);
            async move {
                let writing = server::write(&mut to, options, from_process, unsent_pongs);
                if let Some(unfinished) = relay(reading, writing).await {
                    // The client has no use for an error.
                    let _ = unfinished.await;
                }
            }
            .boxed()
        };
        Ok((Client { inputs, outputs }, relay))
    }
}

/// Runs both directions until the client has stopped sending. Returns `writing` if that has not ended by then.
async fn relay<W>(reading: impl Future<Output = ()>, writing: W) -> Option<Pin<Box<W>>>
where
    W: Future<Output = io::Result<()>>,
{
    let mut reading = pin!(reading);
    let mut writing = Box::pin(writing);
    let written = tokio::select! {
        () = &mut reading => return Some(writing),
        written = &mut writing => written,
    };
    // This closes the channel of the outputs.
    drop(writing);
    match written {
        Ok(()) => drop(tokio::time::timeout(CLOSE_TIMEOUT, reading).await),
        // The input that has already arrived may be complete, and a slow process still needs it.
        Err(_) => reading.await,
    }
    None
}

/// The `Status` that reports an exit, in upstream's words.
pub(crate) fn status(exit: &Result<u32, anyhow::Error>) -> Value {
    match exit {
        Ok(0) => json!({"metadata": {}, "status": "Success"}),
        Ok(code) => json!({"metadata": {}, "status": "Failure", "reason": "NonZeroExitCode",
            "message": format!("command terminated with non-zero exit code: {code}"),
            "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]}}),
        Err(error) => {
            json!({"metadata": {}, "status": "Failure", "reason": "InternalError", "code": 500,
            "message": format!("Internal error occurred: error executing command in container: {error:#}")})
        }
    }
}

/// The columns and rows in the last object of a resize message.
pub(crate) fn terminal_size(message: &[u8]) -> Option<(u16, u16)> {
    /// Go's decoder ignores the case, and clients depend on that.
    #[derive(Deserialize)]
    struct Size {
        #[serde(alias = "Width")]
        width: u16,
        #[serde(alias = "Height")]
        height: u16,
    }
    let sizes = serde_json::Deserializer::from_slice(message).into_iter::<Size>();
    sizes.map_while(Result::ok).last().map(|size| (size.width, size.height))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::{SinkExt, StreamExt};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
    use tokio_tungstenite::WebSocketStream;
    use tokio_tungstenite::tungstenite::protocol::{Message, Role};

    const PIPES: StreamOptions =
        StreamOptions { stdin: true, stdout: true, stderr: true, tty: false };

    fn handshake(upgrade: &str, protocols: &str) -> Option<Handshake> {
        let headers = [
            (UPGRADE, upgrade),
            (SEC_WEBSOCKET_KEY, "a2V5"),
            (SEC_WEBSOCKET_PROTOCOL, protocols),
            (STREAM_PROTOCOL, protocols),
        ];
        Handshake::of(&HeaderMap::from_iter(
            headers.map(|(name, text)| (name, text.parse().unwrap())),
        ))
    }

    async fn accept(connection: DuplexStream, upgrade: &str, protocol: &str) -> Client {
        let handshake = handshake(upgrade, protocol).unwrap();
        let (client, relay) = handshake.accept(connection, PIPES).await.unwrap();
        tokio::spawn(relay);
        client
    }

    async fn inputs_until_closed(client: &mut Client) -> Vec<Input> {
        let mut inputs = Vec::new();
        while let Some(input) = client.inputs.recv().await {
            inputs.push(input);
        }
        inputs
    }

    #[test]
    fn first_supported_offer_is_selected() {
        let selected =
            handshake("WebSocket", "v9.channel.k8s.io, v4.channel.k8s.io, channel.k8s.io");
        assert_eq!(selected.unwrap().headers[SEC_WEBSOCKET_PROTOCOL], "v4.channel.k8s.io");
        assert!(handshake("SPDY/3.1", "v5.channel.k8s.io, v4.channel.k8s.io").is_some());
        assert!(handshake("SPDY/3.1", "channel.k8s.io").is_none());
        assert!(handshake("websocket", "chat").is_none());
        assert!(handshake("h2c", "v4.channel.k8s.io").is_none());
    }

    #[test]
    fn terminal_size_is_read_in_either_case() {
        assert_eq!(
            terminal_size(br#"{"Width":1,"Height":2} {"width":3,"height":4}"#),
            Some((3, 4))
        );
        assert_eq!(terminal_size(b"{"), None);
    }

    #[tokio::test]
    async fn spdy_carries_input_output_and_the_exit_code() {
        let (ours, theirs) = tokio::io::duplex(1024);
        let mut process = spdy::open(ours, PIPES);
        let mut client = accept(theirs, spdy::UPGRADE, spdy::PROTOCOL).await;
        process.stdin.take().unwrap().write_all(b"in").await.unwrap();
        assert_eq!(client.inputs.recv().await, Some(Input::Data("in".into())));
        assert_eq!(client.inputs.recv().await, Some(Input::End));

        for output in
            [Output::Stderr("err".into()), Output::Stdout("out".into()), Output::Exit(Ok(3))]
        {
            client.outputs.send(output).await.unwrap();
        }
        for (stream, expected) in [(process.stdout.take(), "out"), (process.stderr.take(), "err")] {
            let mut text = String::new();
            stream.unwrap().read_to_string(&mut text).await.unwrap();
            assert_eq!(text, expected);
        }
        assert_eq!(process.status().await["details"]["causes"][0]["message"], "3");
    }

    #[tokio::test]
    async fn broken_websocket_does_not_end_the_input_through_the_translation() {
        let (user, front) = tokio::io::duplex(1024);
        let (back, theirs) = tokio::io::duplex(1024);
        tokio::spawn(crate::websocket::serve_process(front, spdy::open(back, PIPES)));
        let mut client = accept(theirs, spdy::UPGRADE, spdy::PROTOCOL).await;
        let mut user = WebSocketStream::from_raw_socket(user, Role::Client, None).await;
        user.send(Message::binary(&b"\0half"[..])).await.unwrap();
        assert_eq!(client.inputs.recv().await, Some(Input::Data("half".into())));
        drop(user);
        assert_eq!(inputs_until_closed(&mut client).await, []);
    }

    #[tokio::test]
    async fn only_a_closed_websocket_ends_the_input() {
        for is_closed in [true, false] {
            let (ours, theirs) = tokio::io::duplex(1024);
            let mut client = accept(theirs, "websocket", "v4.base64.channel.k8s.io").await;
            let mut user = WebSocketStream::from_raw_socket(ours, Role::Client, None).await;
            assert_eq!(user.next().await.unwrap().unwrap(), Message::text("1"));
            user.send(Message::text("0aW4=")).await.unwrap();
            let mut expected = vec![Input::Data("in".into())];
            if is_closed {
                user.close(None).await.unwrap();
                expected.push(Input::End);
            }
            drop(user);
            assert_eq!(inputs_until_closed(&mut client).await, expected);
        }
    }

    #[tokio::test]
    async fn first_version_reports_only_a_failure_as_text() {
        for (code, errors) in [(0, 0), (1, 1)] {
            let (ours, theirs) = tokio::io::duplex(1024);
            let client = accept(theirs, "websocket", "channel.k8s.io").await;
            client.outputs.send(Output::Exit(Ok(code))).await.unwrap();
            let user = WebSocketStream::from_raw_socket(ours, Role::Client, None).await;
            let messages =
                user.map(Result::unwrap).take_while(|one| std::future::ready(!one.is_close()));
            let messages: Vec<Bytes> = messages.map(Message::into_data).collect().await;
            let is_error = |message: &&Bytes| message.starts_with(b"\x03command terminated");
            assert_eq!(messages.iter().filter(is_error).count(), errors);
            assert_eq!(messages.len(), 1 + errors);
        }
    }
}
