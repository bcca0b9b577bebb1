//! The agent's side of a remote process over WebSocket, in all versions of `channel.k8s.io`.

use super::{CLOSE, ERROR, RESIZE, STDERR, STDIN, STDOUT, Socket, V5, accept, framed, normal_end};
use crate::session::{Input, Output, status, terminal_size};
use crate::spdy::StreamOptions;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use std::io;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::protocol::Message;

/// A version of the protocol.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Channels {
    /// Whether messages are text: the channel's digit, and the data in Base64.
    is_base64: bool,
    /// Whether the error channel has a `Status`, instead of only the text of a failure.
    has_status: bool,
}

impl Channels {
    /// A client that requests no subprotocol gets this version.
    pub const FIRST: Channels = Channels { is_base64: false, has_status: false };

    pub fn named(subprotocol: &str) -> Option<Self> {
        Some(match subprotocol {
            "channel.k8s.io" => Channels::FIRST,
            "base64.channel.k8s.io" => Channels { is_base64: true, has_status: false },
            "v4.channel.k8s.io" | V5 => Channels { is_base64: false, has_status: true },
            "v4.base64.channel.k8s.io" => Channels { is_base64: true, has_status: true },
            _ => return None,
        })
    }

    pub async fn split<S>(connection: S) -> (SplitSink<Socket<S>, Message>, SplitStream<Socket<S>>)
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        accept(connection).await.split()
    }

    fn encode(self, channel: u8, bytes: &[u8]) -> Message {
        if self.is_base64 {
            Message::text(format!("{channel}{}", BASE64_STANDARD.encode(bytes)))
        } else {
            framed(channel, bytes)
        }
    }

    /// The channel and the data of a message that is not empty. `None` if it is invalid.
    fn decode(self, message: &Bytes) -> Option<(u8, Bytes)> {
        if self.is_base64 {
            Some((
                message[0].checked_sub(b'0')?,
                BASE64_STANDARD.decode(&message[1..]).ok()?.into(),
            ))
        } else {
            Some((message[0], message.slice(1..)))
        }
    }

    /// Reads a client's messages until it disconnects. Before version 5, closing the WebSocket is the only way to end
    /// stdin.
    pub async fn read<S>(self, mut from: SplitStream<Socket<S>>, inputs: mpsc::Sender<Input>)
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        while let Some(Ok(message)) = from.next().await {
            let input = match message {
                Message::Close(_) => Some(Input::End),
                Message::Binary(_) | Message::Text(_) if !message.is_empty() => {
                    let Some((channel, data)) = self.decode(&message.into_data()) else { return };
                    match channel {
                        STDIN => Some(Input::Data(data)),
                        RESIZE => terminal_size(&data).map(Input::Size),
                        CLOSE if data[..] == [STDIN] => Some(Input::End),
                        _ => None,
                    }
                }
                _ => None,
            };
            if let Some(input) = input {
                // After the process has exited, its input is discarded.
                let _ = inputs.send(input).await;
            }
        }
    }

    /// Writes a process's output, up to its exit status.
    pub async fn write<S>(
        self,
        to: &mut SplitSink<Socket<S>, Message>,
        options: StreamOptions,
        mut outputs: mpsc::Receiver<Output>,
    ) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let mut send = async |message| to.send(message).await.map_err(io::Error::other);
        // An empty message signals to the client that the streams are ready.
        let first = match options {
            StreamOptions { stdout: true, .. } => STDOUT,
            StreamOptions { stderr: true, .. } => STDERR,
            _ => ERROR,
        };
        send(self.encode(first, &[])).await?;
        let exit = loop {
            match outputs.recv().await.ok_or(io::ErrorKind::UnexpectedEof)? {
                Output::Stdout(bytes) if options.stdout => {
                    send(self.encode(STDOUT, &bytes)).await?
                }
                Output::Stderr(bytes) if options.stderr => {
                    send(self.encode(STDERR, &bytes)).await?
                }
                Output::Stdout(_) | Output::Stderr(_) => {}
                Output::Exit(exit) => break status(&exit),
            }
        };
        if self.has_status {
            send(self.encode(ERROR, exit.to_string().as_bytes())).await?;
        } else if let Some(failure) = exit["message"].as_str() {
            send(self.encode(ERROR, failure.as_bytes())).await?;
        }
        send(normal_end()).await
    }
}
