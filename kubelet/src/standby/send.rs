//! The primary's side of a transfer.

use super::peer::{Message, Peer, decode};
use super::roles;
use super::state::{Claim, now};
use crate::context::Context;
use crate::local::Subvolumes;
use crate::transfers::program::Program;
use crate::transfers::staging;
use anyhow::{Context as _, Result, bail, ensure};
use jiff::Timestamp;
use rkube_report::volumes::standby::Checkpoint;
use rkube_streaming::link::{CHUNK_BYTES, Frame, Receiver, Sender};
use serde::de::DeserializeOwned;
use std::io::{self, BufWriter, Write};
use std::path::Path;

/// Updates the standby copies of volumes to one moment, and records the outcome. Blocks.
pub fn replicate(context: &Context, claim: &Claim, runtime: &tokio::runtime::Handle) -> Result<()> {
    roles::settle(context, claim)?;
    let result = transfer(context, claim, runtime);
    let error = result.as_ref().err().map(|error| format!("{error:#}"));
    for volume in claim.volumes.iter().filter(|_| !claim.interrupted.is_cancelled()) {
        let previous = context
            .replicas
            .with(volume, |entry| std::mem::replace(&mut entry.error, error.clone()));
        if error.is_some() && previous.flatten() != error {
            tracing::warn!(error, volume, "failed to update standby copy, will retry");
        }
    }
    result
}

fn transfer(context: &Context, claim: &Claim, runtime: &tokio::runtime::Handle) -> Result<()> {
    let (replicas, names) = (&context.replicas, &claim.volumes);
    let (mut volumes, mut peers) = (Vec::new(), Vec::new());
    for name in names {
        let (replica, own) = (replicas.get(name)?, context.volumes.subvolumes(name)?);
        let own = own.filter(|_| replica.record().primary == replicas.node);
        let own = own.with_context(|| format!("this node is not the primary of volume {name}"))?;
        if let Some(path) = own.nested()? {
            bail!(
                "{path:?} is a btrfs subvolume, which snapshots omit; replace it with a directory"
            );
        }
        peers.push(Peer::of(&replica.assignment));
        volumes.push((own, replica));
    }
    // The standby takes the epochs in the commit as a promise, which must outlast this agent.
    replicas.save()?;
    peers.dedup();
    let [Some(peer)] = &peers[..] else { bail!("the volumes have no common standby") };
    let (to, mut from) = runtime.block_on(peer.connect(&context.config, &claim.interrupted))?;
    let mut bases: Vec<Option<String>> = call(&to, &mut from, &Message::Begin(names.clone()))?;
    ensure!(bases.len() == names.len(), "the standby did not report every volume");

    let (mut start, mut has_changed) = (now(), false);
    for ((own, replica), base) in volumes.iter().zip(&mut bases) {
        base.take_if(|id| own.find(id).is_none());
        let copied = replica.copy.iter().map(|copy| &copy.snapshot);
        own.prune(&Vec::from_iter(copied.chain(&*base).map(String::as_str)))?;
        has_changed |= base.as_ref().map_or(Ok(true), |id| own.has_changed_since(id))?;
    }
    let mut snapshots = Vec::from_iter(bases.iter().flatten().cloned());
    if has_changed {
        let id = Subvolumes::new_id();
        start = now();
        let paths = staging::at_one_moment(context, names, || {
            volumes.iter().map(|(own, _)| own.snapshot(&id)).collect::<Result<Vec<_>>>()
        })?;
        for (index, ((own, _), base)) in volumes.iter().zip(&bases).enumerate() {
            to.blocking_send(Frame::message(&Message::Stream(index)))?;
            let base = base.as_ref().and_then(|id| own.find(id));
            let sent = stream(&to, &paths[index], base.as_deref());
            // If the standby has failed, its own error explains why the data could not be sent.
            if !to.closed.is_cancelled() {
                sent?;
            }
            call::<()>(&to, &mut from, &())?;
        }
        snapshots = vec![id; names.len()];
    }

    let epochs = volumes.iter().map(|(_, replica)| replica.record().epoch);
    let (snapshots, age) = (Vec::from_iter(snapshots.into_iter().zip(epochs)), now() - start);
    let time = Timestamp::now().checked_sub(age)?;
    call::<()>(&to, &mut from, &Message::Commit { snapshots: snapshots.clone(), age })?;
    for (name, (snapshot, epoch)) in names.iter().zip(snapshots.clone()) {
        let copy = Checkpoint { snapshot, time, epoch, standby: peer.node.clone() };
        replicas.with(name, |entry| entry.replica.copy = Some(copy));
    }
    replicas.save()?;
    volumes.iter().zip(&snapshots).try_for_each(|((own, _), (id, _))| own.prune(&[id]))
}

fn call<T: DeserializeOwned>(
    to: &Sender,
    from: &mut Receiver,
    message: &impl serde::Serialize,
) -> Result<T> {
    // The response explains a closed connection.
    let _ = to.blocking_send(Frame::message(message));
    decode(from.blocking_next().context("the standby")?)
}

fn stream(to: &Sender, snapshot: &Path, base: Option<&Path>) -> Result<()> {
    let mut btrfs = Program::new("btrfs", &[])?;
    btrfs.command.args(["--quiet", "send"]);
    btrfs.command.args(base.into_iter().flat_map(|base| [Path::new("-p"), base])).arg(snapshot);
    let exit = btrfs.run(to, |_, mut output| {
        let mut chunks = BufWriter::with_capacity(CHUNK_BYTES, to);
        io::copy(&mut output, &mut chunks).and_then(|_| chunks.flush())
    })?;
    exit.check()
}
