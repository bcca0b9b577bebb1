//! The standby's side of heartbeats and transfers. It serves another node only for the volumes of which that node is
//! the primary.

use super::peer::{Message, decode};
use super::roles;
use super::state::{Claim, Entry, now};
use crate::context::Context;
use crate::local::Subvolumes;
use crate::transfers::program::Program;
use anyhow::{Context as _, Result, bail, ensure};
use jiff::Timestamp;
use rkube_process::Revocable;
use rkube_report::volumes::standby::Checkpoint;
use rkube_streaming::link::{self, CHUNK_BYTES, Frame, Receiver, Sender};
use std::io::{self, BufReader};
use std::sync::Arc;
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
    let accepts = |entry: &mut Entry| entry.replica.accept(&primary, &context.replicas.node, now());
    let volumes = loop {
        match decode(from.next().await?)? {
            Message::Heartbeat => {
                let accepted = Vec::from_iter(
                    context
                        .replicas
                        .entries()
                        .iter_mut()
                        .filter_map(|(name, entry)| accepts(entry).then(|| name.clone())),
                );
                to.send(Frame::message(&accepted)).await?;
            }
            Message::Begin(volumes) => break volumes,
            _ => bail!("expected the start of a transfer"),
        }
    };
    let runtime = tokio::runtime::Handle::current();
    std::thread::spawn(move || {
        let transfer =
            Transfer { context: &context, primary: &primary, volumes: &volumes, to: &to };
        let result = transfer.claim().and_then(|claim| {
            let interrupted = claim.interrupted.clone();
            let _relay = AbortOnDropHandle::new(runtime.spawn(async move {
                interrupted.cancelled().await;
                revoked.cancel();
            }));
            let result = transfer.run(&claim, &mut from);
            let error = result.as_ref().err().map(|error| format!("{error:#}"));
            for volume in volumes.iter().filter(|_| !claim.interrupted.is_cancelled()) {
                context.replicas.with(volume, |entry| entry.error.clone_from(&error));
            }
            result
        });
        let last = result
            .map_or_else(|error| Frame::Failed(format!("{error:#}")), |()| Frame::message(&()));
        // The primary may have failed.
        let _ = to.blocking_send(last);
    });
    Ok(())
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
        let (mut entries, node) = (self.context.replicas.entries(), &self.context.replicas.node);
        for name in self.volumes {
            let entry = entries.get_mut(name);
            let is_accepted = entry.is_some_and(|e| e.replica.accept(self.primary, node, now()));
            ensure!(is_accepted, "node {node} does not accept volume {name} from this node");
        }
        for (index, name) in self.volumes.iter().enumerate() {
            entries.get_mut(name).into_iter().for_each(|entry| change(index, entry));
        }
        Ok(())
    }

    fn claim(&self) -> Result<Claim> {
        let check = || {
            ensure!(!self.to.closed.is_cancelled(), "the connection was lost");
            self.update(|_, _| ())
        };
        check()?;
        let claim = self.context.replicas.claim(self.volumes, check)?;
        check().map(|()| claim)
    }

    fn run(&self, claim: &Claim, from: &mut Receiver) -> Result<()> {
        let (context, replicas) = (self.context, &self.context.replicas);
        roles::settle(context, claim)?;
        let (mut copies, mut bases) = (Vec::new(), Vec::new());
        for name in self.volumes {
            let replica = replicas.get(name)?;
            let own = context.volumes.put_copy(name, replica.assignment.bytes)?;
            let base = replica.copy.map(|copy| copy.snapshot);
            own.prune(base.as_deref().as_slice())?;
            copies.push(own);
            bases.push(base);
        }
        self.to.blocking_send(Frame::message(&bases))?;
        let (snapshots, age) = loop {
            match decode(from.blocking_next()?)? {
                Message::Stream(index) => {
                    self.receive(copies.get(index).context("there is no such volume")?, from)?;
                    self.to.blocking_send(Frame::message(&()))?;
                }
                Message::Commit { snapshots, age } => break (snapshots, age),
                _ => bail!("expected a stream or its end"),
            }
        };
        let time = Timestamp::now().checked_sub(age)?;
        ensure!(snapshots.len() == copies.len(), "the primary did not name every snapshot");
        for (own, (id, _)) in copies.iter().zip(&snapshots) {
            ensure!(own.is_complete(id)?, "snapshot {id:?} is incomplete");
            own.sync()?;
        }
        self.update(|index, entry| {
            let ((snapshot, epoch), standby) = (snapshots[index].clone(), replicas.node.clone());
            entry.replica.copy = Some(Checkpoint { snapshot, time, epoch, standby });
        })?;
        replicas.save()?;
        copies.iter().zip(&snapshots).try_for_each(|(own, (id, _))| own.prune(&[id]))
    }

    fn receive(&self, own: &Subvolumes, from: &mut Receiver) -> Result<()> {
        let mut btrfs = Program::new("btrfs", &RESTRICTIONS)?;
        btrfs.command.args(["--quiet", "receive", "--chroot"]).arg(own.snapshots()?);
        let mut stream = BufReader::with_capacity(CHUNK_BYTES, from.data());
        btrfs.run(self.to, |mut input, _| io::copy(&mut stream, &mut input).map(drop))?.check()
    }
}
