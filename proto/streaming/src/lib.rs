//! Upgraded connections for exec, attach and port-forward, from a client through the API server to the kubelet. The
//! kubelet serves a process with a [`session`], or passes the connection on to the container runtime. [`join`] proxies a
//! connection byte for byte. [`websocket`] translates the newest protocols, which runtimes do not support yet, to
//! [`spdy`], which all of them support.
//!
//! The runtime sends a process's exit status and closes immediately, often while the client is still sending. That
//! status must still reach the client, so a write error towards the runtime must not end the opposite direction.
//! `tokio::io::copy_bidirectional` would abort both.

pub mod fuzzing;
pub mod link;
pub mod session;
pub mod spdy;
pub mod websocket;

use futures::future::{Either, select};
use std::io;
use std::pin::pin;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, sink};

/// The most that one read, frame or message of a stream has. Larger pieces save system calls.
pub const CHUNK_BYTES: usize = 64 << 10;
/// How long a client may take to read the last output, and to close its connection. Closing it earlier would discard
/// that output if the client still sends anything, such as a ping.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long to wait for the client to close after all output was sent. Closing with unread input would reset the
/// connection and discard output that the client has not read yet.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// Like [`tokio::io::copy`], in pieces of [`CHUNK_BYTES`].
pub async fn copy(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(CHUNK_BYTES);
    while from.read_buf(&mut buffer).await? > 0 {
        to.write_all(&buffer).await?;
        to.flush().await?;
        buffer.clear();
    }
    Ok(())
}

/// Copies bytes in both directions until the server closes its side. EOF or an error from the client is forwarded as
/// EOF to the server.
pub async fn join(client: impl AsyncRead + AsyncWrite, server: impl AsyncRead + AsyncWrite) {
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_server, mut to_server) = tokio::io::split(server);
    // Errors are ignored: a closed side does not need to learn that the other side has closed.
    let up = pin!(async {
        let passed = copy(&mut from_client, &mut to_server).await;
        let _ = to_server.shutdown().await;
        if passed.is_err() {
            let _ = copy(&mut from_client, &mut sink()).await;
        }
    });
    let down = pin!(async {
        let _ = copy(&mut from_server, &mut to_client).await;
        let _ = to_client.shutdown().await;
    });
    match select(down, up).await {
        Either::Left(((), up)) => {
            let _ = tokio::time::timeout(LINGER_TIMEOUT, up).await;
        }
        Either::Right(((), down)) => down.await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::{Context, Poll};
    use tokio::io::{DuplexStream, duplex};

    /// Rejects all writes, like a socket whose peer has closed.
    struct Closed;

    impl AsyncWrite for Closed {
        fn poll_write(
            self: std::pin::Pin<&mut Self>,
            _: &mut Context<'_>,
            _: &[u8],
        ) -> Poll<io::Result<usize>> {
            Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()))
        }
        fn poll_flush(self: std::pin::Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
        fn poll_shutdown(
            self: std::pin::Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    /// Spawns [`join`] with `server` and returns the client's end.
    fn joined(server: impl AsyncRead + AsyncWrite + Send + 'static) -> DuplexStream {
        let (ours, theirs) = duplex(64);
        tokio::spawn(join(theirs, server));
        ours
    }

    #[tokio::test]
    async fn final_output_arrives_while_the_client_is_still_sending() {
        let words = "the process ended with 5".repeat(100);
        let server = tokio::io::join(io::Cursor::new(words.clone()), Closed);
        let (mut from, mut to) = tokio::io::split(joined(server));
        let talk = tokio::spawn(async move { while to.write_all(b"still here").await.is_ok() {} });
        let mut received = String::new();
        from.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, words);
        talk.abort();
    }

    #[tokio::test]
    async fn output_stays_open_after_input_eof() {
        let (server, mut process) = duplex(64);
        let mut client = joined(server);
        client.write_all(b"input").await.unwrap();
        client.shutdown().await.unwrap();
        let mut typed = String::new();
        process.read_to_string(&mut typed).await.unwrap();
        assert_eq!(typed, "input");
        process.write_all(b"output").await.unwrap();
        drop(process);
        let mut printed = String::new();
        client.read_to_string(&mut printed).await.unwrap();
        assert_eq!(printed, "output");
    }

    #[tokio::test]
    async fn a_client_disconnect_closes_the_input() {
        let (server, mut process) = duplex(64);
        drop(joined(server));
        assert_eq!(process.read(&mut [0; 8]).await.unwrap(), 0);
        // This write cannot be delivered, which closes the connection.
        let _ = process.write_all(b"output").await;
        assert!(process.write_all(&[0; 1000]).await.is_err());
    }
}
