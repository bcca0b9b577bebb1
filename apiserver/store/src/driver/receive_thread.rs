//! The thread that writes a received snapshot, so that the driver does not wait for its sync.

use crate::disk::Disk;
use crate::driver::input::Input;
use crate::encryption::cipher::Cipher;
use crate::error::{StoreError, catch_panic};
use crate::member::Identity;
use crate::snapshot::stream::Receiver;
use crate::state::State;
use crate::transfer::Received;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use tokio::sync::mpsc::UnboundedSender;

/// A handle to the thread, which is started when the first snapshot arrives.
pub(crate) struct ReceiveThread {
    place: Destination,
    inputs: UnboundedSender<Input>,
    chunks: Option<Sender<Received>>,
}

/// Where snapshots are stored, and for which member.
#[derive(Clone)]
pub(crate) struct Destination {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) identity: Identity,
    pub(crate) cipher: Arc<Cipher>,
}

impl ReceiveThread {
    pub(crate) fn new(place: Destination, inputs: UnboundedSender<Input>) -> Self {
        Self { place, inputs, chunks: None }
    }

    /// Writes a chunk and reports it. The queue is short, since the sender has a window.
    pub(crate) fn send(&mut self, received: Received) {
        if self.chunks.is_none() {
            self.start();
        }
        if let Some(chunks) = &self.chunks {
            // If the thread has exited, nothing is reported, so the transfer stalls and is dropped.
            let _ = chunks.send(received);
        }
    }

    fn start(&mut self) {
        let (sender, received) = channel::<Received>();
        let mut worker = Receiving { place: self.place.clone(), receiver: None };
        let inputs = self.inputs.clone();
        let work = move || {
            for chunk in received {
                let transfer = chunk.transfer;
                let number = chunk.number;
                let result = catch_panic("store-receive", || worker.write(chunk));
                let _ = inputs.send(Input::Received { transfer, number, result });
            }
        };
        match std::thread::Builder::new().name("store-receive".into()).spawn(work) {
            Ok(_) => self.chunks = Some(sender),
            Err(error) => {
                tracing::error!(%error, "failed to start the thread that receives snapshots")
            }
        }
    }
}

/// Writes chunks in order; the first one starts a new snapshot.
pub(crate) struct Receiving {
    pub(crate) place: Destination,
    pub(crate) receiver: Option<Receiver>,
}

impl Receiving {
    /// Writes a chunk; returns the state once all of it is durable.
    pub(crate) fn write(&mut self, chunk: Received) -> Result<Option<State>, StoreError> {
        if chunk.number == 1 {
            let Destination { disk, dir, identity, cipher } = self.place.clone();
            // Drop the old receiver first, because that removes its file and the new file may have the same name.
            self.receiver = None;
            self.receiver = Some(Receiver::begin(disk, &dir, identity, cipher));
        }
        // After a failure there is no receiver until the next snapshot.
        let gone = || StoreError::Raft {
            operation: "receive",
            reason: "no snapshot transfer is in progress".into(),
        };
        let mut receiver = self.receiver.take().ok_or_else(gone)?;
        receiver.write(&chunk.bytes)?;
        if chunk.last {
            return receiver.finish().map(|snapshot| Some(snapshot.state));
        }
        self.receiver = Some(receiver);
        Ok(None)
    }
}
