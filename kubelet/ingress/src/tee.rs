//! Duplicates a body for two readers. The first reader sets the pace.

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::sync::mpsc;

/// The maximum number of frames by which the duplicate may lag behind the original.
const MAX_LAG: usize = 32;

/// `None` marks the end, so that a truncated copy is never mistaken for a complete one.
type Piece = Option<Frame<Bytes>>;

/// The body for the first reader.
pub struct Original<B> {
    body: B,
    copy: Option<mpsc::Sender<Piece>>,
}

/// The body for the second reader.
pub struct Duplicate(mpsc::Receiver<Piece>);

pub fn tee<B>(body: B) -> (Original<B>, Duplicate) {
    let (sender, receiver) = mpsc::channel(MAX_LAG);
    (Original { body, copy: Some(sender) }, Duplicate(receiver))
}

impl<B> Original<B> {
    fn share(&mut self, piece: Piece) {
        self.copy.take_if(|copy| copy.try_send(piece).is_err());
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for Original<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx)).transpose()?;
        if let Some(frame) = &frame {
            let trailers = || frame.trailers_ref().cloned().map(Frame::trailers);
            self.share(frame.data_ref().cloned().map(Frame::data).or_else(trailers));
        }
        // A reader that knows that the body has ended does not poll again.
        if frame.as_ref().is_none_or(Frame::is_trailers) || self.body.is_end_stream() {
            self.share(None);
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Body for Duplicate {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let piece = ready!(self.0.poll_recv(cx)).ok_or("the copy of a body was cut short")?;
        Poll::Ready(piece.map(Ok))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::{BodyExt, StreamBody};

    #[tokio::test]
    async fn lagging_copy_fails_without_blocking_the_original() {
        for (length, copied) in [(3, Some(3)), (MAX_LAG + 1, None)] {
            let frames = (0..length).map(|_| Ok::<_, ()>(Frame::data(Bytes::from("x"))));
            let (original, copy) = tee(StreamBody::new(futures::stream::iter(frames)));
            assert_eq!(original.collect().await.unwrap().to_bytes().len(), length);
            assert_eq!(copy.collect().await.ok().map(|all| all.to_bytes().len()), copied);
        }
    }
}
