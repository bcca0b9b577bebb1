//! Rewrites the HTTP/2 frames that plugins send to `kubelet.sock` so that `h2` accepts them.
//!
//! Many plugins send the socket's path as `:authority`, and `h2` resets such a call before any service sees it. The
//! socket has one method, so the headers carry no information and are replaced without being parsed.

use tokio::io::{self, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const PREFACE_BYTES: u64 = 24;
// HTTP/2 frame types and flags (RFC 9113).
const HEADERS: u8 = 0x1;
const CONTINUATION: u8 = 0x9;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
/// The request headers, HPACK-encoded with the static table: `:method POST`, `:scheme http`, `:path`, `content-type`.
const REGISTER_HEADERS: &[u8] =
    b"\x83\x86\x04\x1e/v1beta1.Registration/Register\x0f\x10\x10application/grpc";

/// Forwards a client's frames until either side closes.
pub async fn relay(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
) -> io::Result<!> {
    io::copy(&mut from.take(PREFACE_BYTES), to).await?;
    loop {
        let mut head = [0; 9];
        from.read_exact(&mut head).await?;
        let [high, middle, low, kind, flags, stream @ ..] = head;
        let mut payload = from.take(u32::from_be_bytes([0, high, middle, low]).into());
        if kind == HEADERS {
            let head =
                [0, 0, REGISTER_HEADERS.len() as u8, HEADERS, (flags & END_STREAM) | END_HEADERS];
            to.write_all(&[&head[..], &stream, REGISTER_HEADERS].concat()).await?;
        }
        if matches!(kind, HEADERS | CONTINUATION) {
            io::copy(&mut payload, &mut io::sink()).await?;
        } else {
            to.write_all(&head).await?;
            io::copy(&mut payload, to).await?;
        }
    }
}
