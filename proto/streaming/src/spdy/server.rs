//! The agent's side of a remote process.
//!
//! client-go and [`open`](super::open) create the streams in one order: error, stdin, stdout, stderr, resize. So their
//! IDs follow from the options, and no header needs to be decompressed.

use super::{FIN, StreamOptions, data, read_raw};
use serde_json::{Value, json};
use std::io;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

const ERROR_STREAM: u32 = 1;
const MAX_DATA_BYTES: usize = 32 << 10;

/// What a client sends.
#[derive(Debug, PartialEq)]
pub enum Input {
    Data(Vec<u8>),
    /// The end of stdin.
    End,
    /// The terminal's columns and rows.
    Size(u32, u32),
}

impl StreamOptions {
    /// The IDs of stdin, stdout, stderr and resize.
    fn ids(self) -> [Option<u32>; 4] {
        let mut ids = (ERROR_STREAM + 2..).step_by(2);
        [self.stdin, self.stdout, self.stderr && !self.tty, self.tty]
            .map(|on| on.then(|| ids.next())?)
    }

    /// The frame with data of stdout (0) or stderr (1). Without data, it ends the stream.
    pub fn output_frame(self, stream: usize, bytes: &[u8]) -> Vec<u8> {
        let flags = if bytes.is_empty() { FIN } else { 0 };
        self.ids()[1 + stream].map(|id| data(id, flags, bytes)).unwrap_or_default()
    }

    /// Reads frames until one has input.
    pub async fn read_input(self, from: &mut (impl AsyncRead + Unpin)) -> io::Result<Input> {
        let [stdin, .., resize] = self.ids();
        loop {
            let (head, body) = read_raw(from).await?;
            if Some(stream_of(head)) == stdin {
                return Ok(if body.is_empty() { Input::End } else { Input::Data(body) });
            } else if Some(stream_of(head)) == resize {
                let size: Value = serde_json::from_slice(&body)?;
                let number =
                    |key: &str| size[key].as_u64().and_then(|n| n.try_into().ok()).unwrap_or(0);
                return Ok(Input::Size(number("Width"), number("Height")));
            }
        }
    }
}

/// The ID of a data frame's stream. That of a control frame matches none, because its highest bit is set.
fn stream_of(head: [u8; 8]) -> u32 {
    u32::from_be_bytes([head[0], head[1], head[2], head[3]])
}

/// The last frame: the process's exit code, or why there is none.
pub fn status_frame(exit: Result<u32, &str>) -> Vec<u8> {
    let status = match exit {
        Ok(0) => json!({"status": "Success"}),
        Ok(code) => json!({"status": "Failure", "reason": "NonZeroExitCode",
            "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]}}),
        Err(message) => json!({"status": "Failure", "message": message}),
    };
    data(ERROR_STREAM, FIN, status.to_string().as_bytes())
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
        for chunk in bytes.chunks(MAX_DATA_BYTES).chain([&[][..]]) {
            to.write_all(&options.output_frame(stream, chunk)).await?;
        }
    }
    tokio::io::copy(&mut from, &mut to).await.map(drop)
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
        let frames = [frames.concat(), status_frame(Ok(0))].concat();
        let (client, mut server) = tokio::io::duplex(1024);
        let mut process = super::super::open(client, options);
        process.stdin.take().unwrap().write_all(b"in").await.unwrap();
        assert_eq!(options.read_input(&mut server).await.unwrap(), Input::Data(b"in".into()));
        assert_eq!(options.read_input(&mut server).await.unwrap(), Input::End);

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
