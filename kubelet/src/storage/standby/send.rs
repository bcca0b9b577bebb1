//! The primary's side of a transfer.

use super::peer::{Message, Peer, decode};
use super::roles;
use super::state::{VolumeLock, now};
use crate::context::Context;
use crate::storage::local::Subvolumes;
use crate::storage::transfers::program::Program;
use crate::storage::transfers::staging;
use anyhow::{Context as _, Result, bail, ensure};
use jiff::Timestamp;
use rkube_standby::replica::Replica;
use rkube_streaming::link::{CHUNK_BYTES, Frame, Receiver, Sender};
use rkube_wire::volumes::standby::Checkpoint;
use serde::de::DeserializeOwned;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::time::Duration;

/// Updates the standby copies of volumes to one moment, and records the outcome. Blocks.
pub fn replicate(
    context: &Context,
    lock: &VolumeLock,
    runtime: &tokio::runtime::Handle,
) -> Result<()> {
    roles::settle(context, lock)?;
    let result = transfer(context, lock, runtime);
    let is_new_outcome = lock.record_outcome(&result);
    if is_new_outcome && let Err(error) = &result {
        let volumes = lock.volumes.join(",");
        tracing::warn!(
            error = format!("{error:#}"),
            volumes,
            "failed to update standby copy, will retry"
        );
    }
    result
}

/// A volume of which this node is the primary.
struct Source<'a> {
    name: &'a str,
    subvolumes: Subvolumes,
    replica: Replica,
    /// The newest snapshot that both nodes have.
    base: Option<String>,
}

impl<'a> Source<'a> {
    fn open(context: &Context, name: &'a str) -> Result<Self> {
        let replica = context.replicas.get(name)?;
        let not_primary = || format!("this node is not the primary of volume {name}");
        ensure!(replica.is_primary(&context.replicas.node), not_primary());
        let subvolumes = context.volumes.subvolumes(name)?.with_context(not_primary)?;
        if let Some(path) = subvolumes.nested()? {
            bail!(
                "{path:?} is a btrfs subvolume, which snapshots omit; replace it with a directory"
            );
        }
        Ok(Source { name, subvolumes, replica, base: None })
    }

    /// Takes the standby's snapshot as the base if this node has it too, and deletes those of failed transfers.
    fn choose_base(&mut self, offered: Option<String>) -> Result<()> {
        self.base = offered.filter(|id| self.subvolumes.find(id).is_some());
        let last_committed = self.replica.copy.as_ref().map(|copy| copy.snapshot.as_str());
        let kept = Vec::from_iter(last_committed.into_iter().chain(self.base.as_deref()));
        self.subvolumes.prune(&kept)
    }
}

fn transfer(context: &Context, lock: &VolumeLock, runtime: &tokio::runtime::Handle) -> Result<()> {
    let mut sources =
        lock.volumes.iter().map(|name| Source::open(context, name)).collect::<Result<Vec<_>>>()?;
    // The standby takes the epochs in the commit as a promise, which must outlast this agent.
    context.replicas.save()?;
    let peer = common_peer(&sources)?;
    let (to, from) = runtime.block_on(peer.connect(&context.config, &lock.interrupted))?;
    let mut standby = Standby { to, from };

    let offers: Vec<Option<String>> = standby.call(&Message::Begin(lock.volumes.clone()))?;
    ensure!(offers.len() == sources.len(), "the standby did not report every volume");
    for (source, offered) in sources.iter_mut().zip(offers) {
        source.choose_base(offered)?;
    }
    // Each time is read before the volumes are examined, so the copy's age is never understated.
    let mut content_time = now();
    let snapshots = match unchanged_bases(&sources)? {
        Some(bases) => bases,
        None => {
            content_time = now();
            let id = send_new_snapshots(context, lock, &sources, &mut standby)?;
            vec![id; sources.len()]
        }
    };
    let age = now() - content_time;
    let time = standby.commit(&sources, &snapshots, age)?;

    for (source, snapshot) in sources.iter().zip(&snapshots) {
        let epoch = source.replica.roles().epoch;
        let copy =
            Checkpoint { snapshot: snapshot.clone(), time, epoch, standby: peer.node.clone() };
        context.replicas.with(source.name, |entry| entry.replica.copy = Some(copy));
    }
    context.replicas.save()?;
    for (source, snapshot) in sources.iter().zip(&snapshots) {
        source.subvolumes.prune(&[snapshot])?;
    }
    Ok(())
}

fn common_peer(sources: &[Source]) -> Result<Peer> {
    let mut peers =
        Vec::from_iter(sources.iter().map(|source| Peer::of(&source.replica.assignment)));
    peers.dedup();
    match &peers[..] {
        [Some(peer)] => Ok(peer.clone()),
        _ => bail!("the volumes have no common standby"),
    }
}

/// The bases, provided that every volume has one and still equals it.
fn unchanged_bases(sources: &[Source]) -> Result<Option<Vec<String>>> {
    let mut bases = Vec::new();
    for source in sources {
        // This also writes the volume's changes to the disk, which shortens the pause for the snapshots.
        if let Some(base) = &source.base
            && !source.subvolumes.has_changed_since(base)?
        {
            bases.push(base.clone());
        }
    }
    let are_all_unchanged = bases.len() == sources.len();
    Ok(are_all_unchanged.then_some(bases))
}

/// Returns the ID that all new snapshots have.
fn send_new_snapshots(
    context: &Context,
    lock: &VolumeLock,
    sources: &[Source],
    standby: &mut Standby,
) -> Result<String> {
    let id = Subvolumes::new_id();
    let take =
        || sources.iter().map(|source| source.subvolumes.snapshot(&id)).collect::<Result<Vec<_>>>();
    let snapshots = staging::at_one_moment(context, &lock.volumes, take)?;
    for (index, (source, snapshot)) in sources.iter().zip(&snapshots).enumerate() {
        let base = source.base.as_ref().and_then(|id| source.subvolumes.find(id));
        standby.send(index, snapshot, base.as_deref())?;
    }
    Ok(id)
}

/// The connection of one transfer.
struct Standby {
    to: Sender,
    from: Receiver,
}

impl Standby {
    fn call<T: DeserializeOwned>(&mut self, message: &impl serde::Serialize) -> Result<T> {
        // The response explains a closed connection.
        let _ = self.to.blocking_send(Frame::message(message));
        decode(self.from.blocking_next().context("the standby")?)
    }

    fn send(&mut self, index: usize, snapshot: &Path, base: Option<&Path>) -> Result<()> {
        self.to.blocking_send(Frame::message(&Message::Stream(index)))?;
        let sent = self.stream(snapshot, base);
        // If the standby has failed, its own error explains why the data could not be sent.
        if !self.to.closed.is_cancelled() {
            sent?;
        }
        let end_of_stream = ();
        self.call(&end_of_stream)
    }

    fn stream(&self, snapshot: &Path, base: Option<&Path>) -> Result<()> {
        let mut btrfs = Program::new("btrfs", &[])?;
        btrfs.command.args(["--quiet", "send"]);
        if let Some(base) = base {
            btrfs.command.arg("-p").arg(base);
        }
        btrfs.command.arg(snapshot);
        let to = &self.to;
        let exit = btrfs.run(&to.closed, |_, mut output| {
            let mut chunks = BufWriter::with_capacity(CHUNK_BYTES, to);
            io::copy(&mut output, &mut chunks)?;
            chunks.flush()
        })?;
        exit.check()
    }

    /// `age` is the time since the volumes had the snapshots' content. Returns that moment.
    fn commit(
        &mut self,
        sources: &[Source],
        snapshots: &[String],
        age: Duration,
    ) -> Result<Timestamp> {
        let time = Timestamp::now().checked_sub(age)?;
        let epochs = sources.iter().map(|source| source.replica.roles().epoch);
        let snapshots = snapshots.iter().cloned().zip(epochs).collect();
        self.call::<()>(&Message::Commit { snapshots, age })?;
        Ok(time)
    }
}
