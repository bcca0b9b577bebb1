//! The standby's side of heartbeats and transfers. It serves another node only for the volumes of which that node is
//! the primary.

use super::peer::{Message, decode};
use super::roles;
use super::state::{Entry, VolumeLock, now};
use crate::context::Context;
use crate::storage::local::Subvolumes;
use crate::storage::transfers::program::{Exit, Program};
use anyhow::{Context as _, Result, bail, ensure};
use jiff::Timestamp;
use rkube_process::Revocable;
use rkube_streaming::link::{self, CHUNK_BYTES, Frame, Receiver, Sender};
use rkube_wire::volumes::standby::Checkpoint;
use std::io::{self, BufReader};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// `btrfs receive` does not validate a stream well.
const RESTRICTIONS: [&str; 1] =
    ["--bounding-set=-sys_module,-sys_rawio,-sys_ptrace,-sys_boot,-net_admin,-net_raw,-kill"];

pub async fn serve(
    context: Arc<Context>,
    primary: String,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<()> {
    let revoked = CancellationToken::new();
    let (to, mut from) = link::open(Revocable::new(stream, &revoked));
    let volumes = loop {
        match decode(from.next().await?)? {
            Message::Heartbeat => {
                to.send(Frame::message(&accept_heartbeat(&context, &primary))).await?
            }
            Message::Begin(volumes) => break volumes,
            _ => bail!("expected the start of a transfer"),
        }
    };
    let runtime = tokio::runtime::Handle::current();
    std::thread::spawn(move || {
        let transfer =
            Transfer { context: &context, primary: &primary, volumes: &volumes, to: &to };
        let result = transfer.lock().and_then(|lock| {
            let interrupted = lock.interrupted.clone();
            let _close_if_interrupted = AbortOnDropHandle::new(runtime.spawn(async move {
                interrupted.cancelled().await;
                revoked.cancel();
            }));
            let result = transfer.run(&lock, &mut from);
            lock.record_outcome(&result);
            result
        });
        let response = match result {
            Ok(()) => Frame::message(&()),
            Err(error) => Frame::Failed(format!("{error:#}")),
        };
        // The primary may have failed.
        let _ = to.blocking_send(response);
    });
    Ok(())
}

/// Returns the volumes that accept this primary.
fn accept_heartbeat(context: &Context, primary: &str) -> Vec<String> {
    let mut accepted = Vec::new();
    for (name, entry) in context.replicas.entries().iter_mut() {
        if entry.replica.accept(primary, &context.replicas.node, now()) {
            accepted.push(name.clone());
        }
    }
    accepted
}

/// Fails with the reason. After a restore from older objects, a node may know later roles than the cluster.
fn accept(entry: Option<&mut Entry>, sender: &str, node: &str) -> Result<()> {
    let replica = &mut entry.context("it has no role for that volume")?.replica;
    if replica.accept(sender, node, now()) {
        return Ok(());
    }
    let primary = &replica.roles().primary;
    ensure!(primary == sender, "by its latest record, node {primary} is the primary");
    ensure!(!replica.sealed, "it is about to become the primary");
    bail!("by its latest record, it is not the standby")
}

struct Transfer<'a> {
    context: &'a Context,
    primary: &'a str,
    volumes: &'a [String],
    to: &'a Sender,
}

impl Transfer<'_> {
    /// Changes the entries of all volumes at one moment, provided that they accept the primary.
    fn update(&self, mut change: impl FnMut(usize, &mut Entry)) -> Result<()> {
        let node = &self.context.replicas.node;
        let mut entries = self.context.replicas.entries();
        for name in self.volumes {
            accept(entries.get_mut(name), self.primary, node).with_context(|| {
                format!("node {node} does not accept volume {name} from this node")
            })?;
        }
        for (index, name) in self.volumes.iter().enumerate() {
            if let Some(entry) = entries.get_mut(name) {
                change(index, entry);
            }
        }
        Ok(())
    }

    fn check(&self) -> Result<()> {
        ensure!(!self.to.closed.is_cancelled(), "the connection was lost");
        self.update(|_, _| ())
    }

    /// The first check keeps other nodes from locking the volumes. The last one covers a change of roles before the lock.
    fn lock(&self) -> Result<VolumeLock> {
        self.check()?;
        let lock = self.context.replicas.lock(self.volumes, || self.check())?;
        self.check()?;
        Ok(lock)
    }

    fn run(&self, lock: &VolumeLock, from: &mut Receiver) -> Result<()> {
        roles::settle(self.context, lock)?;
        let mut copies = Vec::new();
        let mut bases = Vec::new();
        for name in self.volumes {
            let replica = self.context.replicas.get(name)?;
            let subvolumes = self.context.volumes.put_copy(name, replica.assignment.bytes)?;
            let committed = replica.copy.map(|copy| copy.snapshot);
            subvolumes.prune(committed.as_deref().as_slice())?;
            copies.push(subvolumes);
            let needs_full_copy =
                self.context.replicas.with(name, |entry| entry.needs_full_copy) == Some(true);
            bases.push(if needs_full_copy { None } else { committed });
        }
        self.to.blocking_send(Frame::message(&bases))?;
        loop {
            match decode(from.blocking_next()?)? {
                Message::Stream(index) => {
                    let subvolumes = copies.get(index).context("there is no such volume")?;
                    let exit = self.receive(subvolumes, from)?;
                    let is_incremental = bases[index].is_some();
                    // A stream that a lost connection has cut off says nothing about its base.
                    let was_rejected = !exit.is_success() && !self.to.closed.is_cancelled();
                    let needs_full_copy = is_incremental && was_rejected;
                    self.context.replicas.with(&self.volumes[index], |entry| {
                        entry.needs_full_copy = needs_full_copy
                    });
                    exit.check()?;
                    self.to.blocking_send(Frame::message(&()))?;
                }
                Message::Commit { snapshots, age } => return self.commit(&copies, &snapshots, age),
                _ => bail!("expected a stream or its end"),
            }
        }
    }

    fn receive(&self, subvolumes: &Subvolumes, from: &mut Receiver) -> Result<Exit> {
        let mut btrfs = Program::new("btrfs", &RESTRICTIONS)?;
        btrfs.command.args(["--quiet", "receive", "--chroot"]).arg(subvolumes.snapshots()?);
        let mut stream = BufReader::with_capacity(CHUNK_BYTES, from.data());
        btrfs.run(&self.to.closed, |mut input, _| io::copy(&mut stream, &mut input).map(drop))
    }

    /// Makes the snapshots durable, then records them with one write, and only then deletes the earlier ones.
    fn commit(
        &self,
        copies: &[Subvolumes],
        snapshots: &[(String, u64)],
        age: Duration,
    ) -> Result<()> {
        let replicas = &self.context.replicas;
        let time = Timestamp::now().checked_sub(age)?;
        ensure!(snapshots.len() == copies.len(), "the primary did not name every snapshot");
        for (subvolumes, (id, _)) in copies.iter().zip(snapshots) {
            ensure!(subvolumes.is_complete(id)?, "snapshot {id:?} is incomplete");
            subvolumes.sync()?;
        }
        self.update(|index, entry| {
            let (snapshot, epoch) = snapshots[index].clone();
            entry.replica.copy =
                Some(Checkpoint { snapshot, time, epoch, standby: replicas.node.clone() });
        })?;
        replicas.save()?;
        for (subvolumes, (id, _)) in copies.iter().zip(snapshots) {
            subvolumes.prune(&[id])?;
        }
        Ok(())
    }
}
