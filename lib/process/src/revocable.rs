//! A connection that is closed when the trust that authenticated it is revoked.
//!
//! Cancelling the task that serves the connection is not enough: after an upgrade (`exec`, a WebSocket) another task
//! owns it.

use futures::FutureExt;
use futures::future::{BoxFuture, Fuse};
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;

/// How long in-flight requests may continue after revocation.
pub const GRACE_PERIOD: Duration = Duration::from_secs(2);

/// A stream whose reads and writes fail after revocation.
pub struct Revocable<S> {
    /// Dropped at the revocation, because its owner may keep waiting for output.
    stream: Option<S>,
    end: Fuse<BoxFuture<'static, ()>>,
}

impl<S: Unpin> Revocable<S> {
    /// Reads and writes start to fail [`GRACE_PERIOD`] after `revoked` is cancelled.
    pub fn new(stream: S, revoked: &CancellationToken) -> Self {
        // Use a child token; otherwise every poll of every connection would contend for one lock.
        Self::until(stream, revoked.child_token().cancelled_owned())
    }

    /// Like [`Self::new`], for a revocation that a future signals.
    pub fn until(stream: S, revocation: impl Future<Output = ()> + Send + 'static) -> Self {
        let end = async move {
            revocation.await;
            tokio::time::sleep(GRACE_PERIOD).await;
        };
        Revocable { stream: Some(stream), end: end.boxed().fuse() }
    }

    fn open(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut S>> {
        if self.end.poll_unpin(cx).is_ready() {
            self.stream = None;
        }
        let closed = || {
            io::Error::new(
                ErrorKind::ConnectionAborted,
                "connection closed because its credentials were revoked",
            )
        };
        self.stream.as_mut().map(Pin::new).ok_or_else(closed)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut().open(cx)?.poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().open(cx)?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().open(cx)?.poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.as_ref().is_some_and(S::is_write_vectored)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut()
            .stream
            .as_mut()
            .map_or(Poll::Ready(Ok(())), |stream| Pin::new(stream).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut()
            .stream
            .as_mut()
            .map_or(Poll::Ready(Ok(())), |stream| Pin::new(stream).poll_shutdown(cx))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    #[tokio::test]
    async fn revocation_fails_a_blocked_reader_after_the_grace_period() {
        let revoked = CancellationToken::new();
        let (near, mut far) = duplex(8);
        let mut near = Revocable::new(near, &revoked);
        let reader = tokio::spawn(async move {
            assert_eq!(near.read_u8().await.unwrap(), 7);
            ([near.read_u8().await.map(drop), near.write_u8(1).await], near)
        });
        tokio::task::yield_now().await;
        let began = std::time::Instant::now();
        revoked.cancel();
        far.write_u8(7).await.unwrap();
        let (ends, _near) = tokio::time::timeout(30 * GRACE_PERIOD, reader).await.unwrap().unwrap();
        assert_eq!(ends.map(|end| end.unwrap_err().kind()), [ErrorKind::ConnectionAborted; 2]);
        assert!(began.elapsed() >= GRACE_PERIOD);
        assert_eq!(far.read_u8().await.unwrap_err().kind(), ErrorKind::UnexpectedEof);
    }
}
