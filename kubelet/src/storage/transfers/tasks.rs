//! Executes the tasks of one connection.

use super::restic::Restic;
use super::session::Session;
use super::{archive, backup, restore, uploads, verify};
use crate::host::rooted::Handle;
use crate::storage::local::{Replacement, Subvolumes};
use crate::storage::standby::state::now;
use crate::storage::standby::{roles, send};
use crate::storage::tree::{Mirror, Walker, wire};
use anyhow::{Context as _, Result, bail, ensure};
use jiff::Timestamp;
use rkube_streaming::link::{CHUNK_BYTES, Frame, Receiver};
use rkube_wire::volumes::standby::{Assignment, Report};
use rkube_wire::volumes::tasks::{Activated, Task};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::io::{BufRead, BufReader, BufWriter};
use std::time::{Duration, Instant};

/// How long a volume may stay mounted after its pods have been deleted.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(50);
const LACKS_ATTRIBUTES: &str = "the file system cannot store the extended attributes";
const NO_REPLACEMENT: &str = "there is no replacement";

pub struct Tasks<'a> {
    session: &'a Session,
    from: Receiver,
    /// By volume: what has been sent of each of its [`Self::trees`].
    walkers: HashMap<String, [Walker; 2]>,
    /// By the volume that each would replace.
    replacements: HashMap<String, Replacement<'a>>,
}

fn copying_step(is_last: bool) -> &'static str {
    if is_last { "copying the rest" } else { "copying" }
}

impl<'a> Tasks<'a> {
    pub fn new(session: &'a Session, from: Receiver) -> Self {
        Tasks { session, from, walkers: HashMap::new(), replacements: HashMap::new() }
    }

    /// Returns when a task fails or the connection closes.
    pub fn serve(&mut self) -> Result<!> {
        loop {
            let Frame::Message(task) = self.from.blocking_next()? else { bail!("expected a task") };
            let result = self.execute(serde_json::from_value(task)?)?;
            self.session.to.blocking_send(Frame::Message(result))?;
        }
    }

    fn execute(&mut self, task: Task) -> Result<Value> {
        let session = self.session;
        let volumes = &session.context.volumes;
        Ok(match task {
            Task::Find { volume } => json!(volumes.has_data(&volume)?),
            Task::Measure { volume } => json!(volumes.used_bytes(&volume)),
            Task::Inspect { volume } => json!(volumes.inspect(&volume).ok()),
            Task::ListPrevious { volumes: names } => {
                json!(names.iter().map(|name| volumes.previous(name)).collect::<Result<Vec<_>>>()?)
            }
            Task::ListDeleted {} => json!(volumes.deleted()?),
            Task::Purge { volumes: names } => {
                json!(names.iter().try_for_each(|name| volumes.purge(name))?)
            }
            Task::Snapshots(repository) => {
                let snapshots = Restic::new(session, &repository)?.snapshots()?;
                json!(snapshots.unwrap_or_default())
            }
            Task::Backup { targets, scheduled, keep } => {
                json!(backup::create(session, &targets, scheduled, keep)?)
            }
            Task::Verify { repository, id } => {
                json!(verify::test_restore(session, &repository, &id)?)
            }
            Task::ReadData { repository, part, parts } => {
                json!(verify::read_data(session, &repository, part, parts)?)
            }
            Task::Export(subject) => json!(archive::export(session, &subject)?),
            Task::Send { volume, last } => json!(self.send(volume, last)?),
            Task::Prepare { volume, bytes, small_blocks } => {
                self.keep(volumes.prepare(&volume, bytes, small_blocks)?)
            }
            Task::PrepareReplicated { volume, bytes } => {
                self.keep(volumes.prepare_replicated(&volume, bytes)?)
            }
            Task::Recall { volume, bytes, time } => self.keep(self.recall(&volume, bytes, time)?),
            Task::RecallDeleted { volume, bytes, deleted, time } => {
                self.keep(volumes.recall_deleted(&volume, bytes, &deleted, time)?)
            }
            Task::Receive { volume } => json!(self.receive(&volume)?),
            Task::Import { volume } => {
                let data = self.replacement(&volume)?.open()?;
                json!(archive::import(&session.to.closed, &data, self.from.data())?)
            }
            Task::Restore { volume, repository, id } => {
                json!(restore::restore(session, self.replacement(&volume)?, &repository, &id)?)
            }
            Task::Activate { volume } => json!(self.activate(&[volume])?[0]),
            Task::ActivateAll { volumes } => json!(self.activate(&volumes)?),
            Task::Retire { volume } => json!(volumes.retire(&volume)?),
            Task::Assign(assignments) => json!(self.assign(assignments)),
            Task::Seal { volume, epoch, min_silence } => {
                json!(self.seal(&volume, epoch, min_silence)?)
            }
            Task::Replicate { volumes, last } => json!(self.replicate(&volumes, last)?),
            Task::ExportDiverged { volume, time } => {
                let dir = self.subvolumes(&volume)?.diverged_path(time);
                json!(archive::export_directory(session, &dir)?)
            }
            Task::DiscardDiverged { volume } => json!(self.discard_diverged(&volume)?),
        })
    }

    /// Keeps a replacement for later tasks, and returns the empty result.
    fn keep(&mut self, replacement: Replacement<'a>) -> Value {
        self.replacements.insert(replacement.volume.clone(), replacement);
        Value::Null
    }

    /// Data from before a volume's conversion to a class with standby copies is converted too.
    fn recall(
        &self,
        volume: &str,
        bytes: Option<u64>,
        time: Option<Timestamp>,
    ) -> Result<Replacement<'a>> {
        let session = self.session;
        let volumes = &session.context.volumes;
        let previous = volumes.recall(volume, bytes, time)?;
        let has_role = session.context.replicas.entries().contains_key(volume);
        let needs_conversion = has_role && volumes.subvolumes(&previous.name)?.is_none();
        if !needs_conversion {
            return Ok(previous);
        }
        let converted =
            volumes.prepare_replicated(volume, bytes.context("the volume has no size")?)?;
        let mut meter = session.meter("copying");
        let sources = self.trees(&previous.name)?;
        let targets = self.trees(&converted.name)?;
        for (from, to) in sources.iter().zip(targets) {
            let mut mirror = Mirror::new(to);
            Walker::default().pass(from, &mut |change, content| {
                meter.count(&change)?;
                mirror.apply(change, content)
            })?;
            ensure!(!mirror.lacks_attributes, LACKS_ATTRIBUTES);
        }
        Ok(converted)
    }

    fn replacement(&self, volume: &str) -> Result<&Replacement<'a>> {
        self.replacements.get(volume).context(NO_REPLACEMENT)
    }

    /// A pod that was deleted by force may still be running.
    fn await_release(&self, volume: &str) -> Result<()> {
        let start = Instant::now();
        while self.session.context.volumes.is_used(volume)? {
            ensure!(start.elapsed() < RELEASE_TIMEOUT, "a pod still uses volume {volume}");
            self.session.check()?;
            std::thread::sleep(RELEASE_POLL_INTERVAL);
        }
        Ok(self.session.check()?)
    }

    fn activate(&mut self, volumes: &[String]) -> Result<Vec<Activated>> {
        let mut replacements = Vec::new();
        for volume in volumes {
            self.await_release(volume)?;
            let replacement = self.replacements.remove(volume).context(NO_REPLACEMENT)?;
            replacement.sync()?;
            replacements.push(replacement);
        }
        let context = &self.session.context;
        context.replicas.while_replacing(volumes, || {
            // The last moment at which an operation that has ended leaves the old data in use.
            self.session.check()?;
            context.volumes.activate(&replacements)
        })
    }

    /// The volume's data, and the state of uploads to it.
    fn trees(&self, volume: &str) -> Result<[Handle; 2]> {
        let volumes = &self.session.context.volumes;
        let data = volumes.open(volume)?;
        let uploads = volumes.uploads_dir(volume)?;
        std::fs::create_dir_all(&uploads)?;
        Ok([Handle::open(&data)?, Handle::open(&uploads)?])
    }

    fn send(&mut self, volume: String, is_last: bool) -> Result<()> {
        if is_last {
            self.await_release(&volume)?;
        }
        let mut to = BufWriter::with_capacity(CHUNK_BYTES, &self.session.to);
        let mut meter = self.session.meter(copying_step(is_last));
        let trees = self.trees(&volume)?;
        for (root, walker) in trees.iter().zip(self.walkers.entry(volume).or_default()) {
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
        let [data, uploads_dir] = self.trees(&self.replacement(volume)?.name)?;
        let mut from = BufReader::with_capacity(CHUNK_BYTES, self.from.data());
        for root in [&data, &uploads_dir] {
            let mut mirror = Mirror::new(root.try_clone()?);
            wire::read(&mut from, &mut mirror).context("failed to write the copy")?;
            ensure!(!mirror.lacks_attributes, LACKS_ATTRIBUTES);
            // The activation syncs while the pods are stopped. Syncing after each pass leaves it little to write.
            root.sync_file_system()?;
        }
        ensure!(from.fill_buf()?.is_empty(), "received data after the end of the copy");
        uploads::check(&uploads_dir.path())
    }

    fn assign(&self, assignments: Vec<Assignment>) -> Vec<Report> {
        let replicas = &self.session.context.replicas;
        let volumes =
            Vec::from_iter(assignments.iter().map(|assignment| assignment.volume.clone()));
        for assignment in assignments {
            replicas.assign(assignment);
        }
        volumes.iter().map(|volume| replicas.report(volume)).collect()
    }

    /// A seal is reported only once it is durable.
    fn seal(&self, volume: &str, epoch: u64, min_silence: Duration) -> Result<Report> {
        let replicas = &self.session.context.replicas;
        replicas.with(volume, |entry| entry.replica.seal(epoch, min_silence, now()));
        let report = replicas.report(volume);
        replicas.save()?;
        Ok(report)
    }

    fn replicate(&self, volumes: &[String], is_last: bool) -> Result<()> {
        let session = self.session;
        if is_last {
            volumes.iter().try_for_each(|volume| self.await_release(volume))?;
        }
        session.progress(copying_step(is_last))?;
        let lock = session.context.replicas.lock(volumes, || Ok(session.check()?))?;
        send::replicate(&session.context, &lock, &session.runtime)
    }

    fn subvolumes(&self, volume: &str) -> Result<Subvolumes> {
        self.session.context.volumes.subvolumes(volume)?.context("there is no such data")
    }

    fn discard_diverged(&self, volume: &str) -> Result<()> {
        let context = &self.session.context;
        let subvolumes = self.subvolumes(volume)?;
        subvolumes.discard_diverged()?;
        roles::expire(context, volume, &subvolumes);
        // A former holder can now delete its whole volume.
        context.replicas.with(volume, |entry| entry.due = Duration::ZERO);
        Ok(())
    }
}
