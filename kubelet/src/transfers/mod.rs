//! The node's part of backups, restores, imports, exports and moves: the tasks of [`rkube_report::volumes::tasks`].
//!
//! Each connection has a thread, which ends with it.

mod archive;
mod backup;
mod omissions;
pub mod program;
mod restic;
mod retention;
mod session;
pub mod staging;

use crate::context::Context;
use crate::local::Replacement;
use crate::rooted::Handle;
use crate::standby::state::now;
use crate::standby::{roles, send};
use crate::tree::{Mirror, Walker, wire};
use anyhow::{Context as _, Result, bail, ensure};
use jiff::Timestamp;
use restic::Restic;
use rkube_report::volumes::tasks::{Activated, Task};
use rkube_streaming::link::{CHUNK_BYTES, Frame, Receiver, Sender};
use serde_json::{Value, json};
use session::Session;
use std::collections::HashMap;
use std::io::{BufRead, BufReader, BufWriter};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a volume may stay mounted after its pods have been deleted.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);

pub fn start(context: Arc<Context>, (to, from): (Sender, Receiver)) {
    let session = Session { context, to, runtime: tokio::runtime::Handle::current() };
    std::thread::spawn(move || {
        let mut tasks =
            Tasks { session: &session, from, sent: HashMap::new(), new: HashMap::new() };
        if let Err(error) = tasks.serve() {
            let _ = session.to.blocking_send(Frame::Failed(format!("{error:#}")));
        }
    });
}

/// What the tasks of a connection share, by volume.
struct Tasks<'a> {
    session: &'a Session,
    from: Receiver,
    sent: HashMap<String, [Walker; 2]>,
    new: HashMap<String, Replacement<'a>>,
}

impl<'a> Tasks<'a> {
    fn serve(&mut self) -> Result<()> {
        loop {
            let Frame::Message(task) = self.from.blocking_next()? else { bail!("expected a task") };
            let result = self.execute(serde_json::from_value(task)?)?;
            self.session.to.blocking_send(Frame::Message(result))?;
        }
    }

    fn execute(&mut self, task: Task) -> Result<Value> {
        let (session, context) = (self.session, &self.session.context);
        let (volumes, replicas) = (&context.volumes, &context.replicas);
        let subvolumes = |volume| volumes.subvolumes(volume)?.context("there is no such data");
        match task {
            Task::Find { volume } => return Ok(json!(volumes.exists(&volume)?)),
            Task::Measure { volume } => return Ok(json!(volumes.used_bytes(&volume))),
            Task::Snapshots(repository) => {
                return Ok(json!(
                    Restic::new(session, &repository)?.snapshots()?.unwrap_or_default()
                ));
            }
            Task::Backup { targets, scheduled, keep } => {
                return Ok(json!(backup::create(session, &targets, scheduled, keep)?));
            }
            Task::Export(subject) => archive::export(session, &subject)?,
            Task::Send { volume, last } => self.send(volume, last)?,
            Task::Prepare { volume, bytes } => {
                drop(self.new.insert(volume.clone(), volumes.prepare(&volume, bytes)?))
            }
            Task::PrepareReplicated { volume, bytes } => {
                drop(self.new.insert(volume.clone(), volumes.prepare_replicated(&volume, bytes)?))
            }
            Task::Recall { volume, bytes } => {
                drop(self.new.insert(volume.clone(), volumes.recall(&volume, bytes)?))
            }
            Task::Receive { volume } => self.receive(&volume)?,
            Task::Import { volume } => {
                archive::import(session, &self.replacement(&volume)?.open()?, self.from.data())?;
            }
            Task::Restore { volume, repository, id } => {
                backup::restore(session, self.replacement(&volume)?, &repository, &id)?;
            }
            Task::Activate { volume } => {
                self.await_release(&volume)?;
                let new = self.new.remove(&volume).context("there is no replacement")?;
                let (path, replaced) =
                    replicas.while_replacing(&volume, || new.activate(&volume))?;
                return Ok(json!(Activated { path: path.display().to_string(), replaced }));
            }
            Task::Retire { volume } => volumes.retire(&volume)?,
            Task::Assign(all) => {
                let names = Vec::from_iter(all.iter().map(|one| one.volume.clone()));
                all.into_iter().for_each(|one| replicas.assign(one));
                return Ok(json!(Vec::from_iter(names.iter().map(|name| replicas.report(name)))));
            }
            Task::Seal { volume, epoch, min_silence } => {
                replicas.with(&volume, |entry| entry.replica.seal(epoch, min_silence, now()));
                let report = replicas.report(&volume);
                return replicas.save().map(|()| json!(report));
            }
            Task::Replicate { volumes, last } => {
                volumes.iter().filter(|_| last).try_for_each(|name| self.await_release(name))?;
                session.progress(if last { "copying the rest" } else { "copying" })?;
                let claim = replicas.claim(&volumes, || Ok(session.check()?))?;
                send::replicate(context, &claim, &session.runtime)?;
            }
            Task::ExportDiverged { ref volume, time } => {
                archive::export_directory(session, &subvolumes(volume)?.diverged_path(time))?;
            }
            Task::DiscardDiverged { ref volume } => {
                let own = subvolumes(volume)?;
                own.discard_diverged(Timestamp::MAX)?;
                roles::expire(context, volume, &own);
                replicas.with(volume, |entry| entry.due = Duration::ZERO);
            }
        }
        Ok(Value::Null)
    }

    fn replacement(&self, volume: &str) -> Result<&Replacement<'a>> {
        self.new.get(volume).context("there is no replacement")
    }

    /// A pod that was deleted by force may still be running.
    fn await_release(&self, volume: &str) -> Result<()> {
        let start = Instant::now();
        while self.session.context.volumes.is_used(volume) {
            ensure!(start.elapsed() < RELEASE_TIMEOUT, "a pod still uses volume {volume}");
            self.session.check()?;
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(self.session.check()?)
    }

    /// The volume's data, and the state of uploads to it.
    fn trees(&self, volume: &str) -> Result<[Handle; 2]> {
        let volumes = &self.session.context.volumes;
        let (data, uploads) = (volumes.open(volume)?, volumes.uploads_dir(volume)?);
        std::fs::create_dir_all(&uploads)?;
        Ok([Handle::open(&data)?, Handle::open(&uploads)?])
    }

    fn send(&mut self, volume: String, is_last: bool) -> Result<()> {
        if is_last {
            self.await_release(&volume)?;
        }
        let mut to = BufWriter::with_capacity(CHUNK_BYTES, &self.session.to);
        let mut meter = self.session.meter(if is_last { "copying the rest" } else { "copying" });
        for (root, walker) in self.trees(&volume)?.iter().zip(self.sent.entry(volume).or_default())
        {
            if !is_last {
                walker.sync(root)?;
            }
            walker.pass(root, &mut |change, content| {
                meter.count(&change)?;
                wire::write(&mut to, &change, content)
            })?;
            wire::end(&mut to)?;
        }
        Ok(())
    }

    fn receive(&mut self, volume: &str) -> Result<()> {
        let trees = self.trees(&self.replacement(volume)?.name)?;
        let mut from = BufReader::with_capacity(CHUNK_BYTES, self.from.data());
        for root in &trees {
            let mut mirror = Mirror::new(root.try_clone()?);
            wire::read(&mut from, &mut mirror).context("failed to write the copy")?;
            ensure!(
                !mirror.lacks_attributes,
                "the file system cannot store the extended attributes"
            );
            // Otherwise everything would be synced while the pods are stopped.
            root.sync_file_system()?;
        }
        ensure!(from.fill_buf()?.is_empty(), "received data after the end of the copy");
        backup::check_uploads(&trees[1].path())
    }
}
