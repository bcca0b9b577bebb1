//! A client's stdin and stdout, for code that blocks its thread.

use bytes::{Buf, Bytes};
use rkube_streaming::CHUNK_BYTES;
use rkube_streaming::session::{Input, Output};
use std::io::{self, BufWriter, Read, Write};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Waits for the client, until the token is cancelled.
struct Waiter(Handle, CancellationToken);

impl Waiter {
    fn wait<T>(&self, client: impl Future<Output = Option<T>>) -> io::Result<T> {
        let Waiter(runtime, cancelled) = self;
        match runtime.block_on(cancelled.run_until_cancelled(client)) {
            Some(Some(value)) => Ok(value),
            Some(None) => Err(io::Error::other("the client has disconnected")),
            None => Err(io::Error::other("the container is being removed")),
        }
    }
}

/// It ends only if the client has ended its input.
pub struct Stdin {
    inputs: mpsc::Receiver<Input>,
    /// `None` after the end.
    unread: Option<Bytes>,
    waiter: Waiter,
}

pub fn stdin(inputs: mpsc::Receiver<Input>, cancelled: CancellationToken) -> Stdin {
    Stdin { inputs, unread: Some(Bytes::new()), waiter: Waiter(Handle::current(), cancelled) }
}

impl Read for Stdin {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match &mut self.unread {
                None => return Ok(0),
                Some(unread) if !unread.is_empty() => return unread.reader().read(buffer),
                Some(_) => match self.waiter.wait(self.inputs.recv())? {
                    Input::Data(bytes) => self.unread = Some(bytes),
                    Input::End => self.unread = None,
                    Input::Size(_) => {}
                },
            }
        }
    }
}

pub struct Stdout {
    outputs: mpsc::Sender<Output>,
    waiter: Waiter,
}

pub fn stdout(outputs: mpsc::Sender<Output>, cancelled: CancellationToken) -> BufWriter<Stdout> {
    let waiter = Waiter(Handle::current(), cancelled);
    BufWriter::with_capacity(CHUNK_BYTES, Stdout { outputs, waiter })
}

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        if !chunk.is_empty() {
            let output = Output::Stdout(Bytes::copy_from_slice(chunk));
            self.waiter.wait(async { self.outputs.send(output).await.ok() })?;
        }
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
