//! Copies volumes into scratch directories, as their applications would find them after being killed at one moment.
//! Volumes that have snapshots need no copy.

use super::program::View;
use super::session::Session;
use crate::context::Context;
use crate::host::cgroup::Freezer;
use crate::host::rooted::Handle;
use crate::storage::local::{Files, Reading, Scratch, Subvolumes};
use crate::storage::pause::Pause;
use crate::storage::standby::fence;
use crate::storage::tree::{Change, Mirror, Pass, Walker};
use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use rkube_wire::volumes::size_text;
use rkube_wire::volumes::tasks::Subject;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

/// The directory in [`Stage::dir`] that has the volume's files.
pub const DATA: &str = "data";

pub struct Stage<'a> {
    subject: &'a Subject,
    files: Files,
    root: Handle,
    walker: Walker,
    pub dir: Scratch<'a>,
    /// The latest pass over the volume.
    pub pass: Pass,
    /// Last, so that it is deleted after its files are closed.
    snapshot: Option<Reading>,
}

impl<'a> Stage<'a> {
    /// Examines volumes, and copies nothing yet.
    pub fn scan(session: &'a Session, subjects: &[&'a Subject]) -> Result<Vec<Self>> {
        let names = Vec::from_iter(subjects.iter().map(|subject| subject.volume.clone()));
        let mut snapshots = snapshots(&session.context, &names)?.into_iter();
        subjects.iter().map(|subject| Self::new(session, subject, snapshots.next())).collect()
    }

    fn new(session: &'a Session, subject: &'a Subject, snapshot: Option<Reading>) -> Result<Self> {
        let volumes = &session.context.volumes;
        let files = match &snapshot {
            Some(Reading(path)) => Files::directory(path.clone()),
            None => volumes.files(&subject.volume)?,
        };
        let dir = volumes.scratch()?;
        std::fs::create_dir(dir.path.join(DATA))?;
        let root = Handle::open(&files.source)?;
        let mut walker = Walker::default();
        walker.sync(&root)?;
        let mut stage =
            Stage { subject, files, root, walker, dir, pass: Pass::default(), snapshot };
        stage.pass = stage.examine(session)?;
        Ok(stage)
    }

    /// What the next pass would find. The walker itself does not advance.
    fn examine(&self, session: &Session) -> Result<Pass> {
        let mut walker = self.walker.clone();
        Ok(walker.pass_as(&self.root, self.files.path_in_copy, &mut |_, _| session.check())?)
    }

    /// Whether the files are copied into [`Self::dir`]. Programs read a live volume or a snapshot in place instead, through
    /// [`Self::view`].
    fn is_copied(&self) -> bool {
        let is_read_in_place = self.subject.live && self.files.is_directory();
        !is_read_in_place && self.snapshot.is_none()
    }

    /// How a program sees a live volume or a snapshot in place of the copy.
    pub fn view(&self) -> Option<View> {
        if self.is_copied() {
            return None;
        }
        Some(View {
            source: self.files.source.clone(),
            target: self.dir.path.join(DATA),
            writable: false,
        })
    }

    /// Copies what has changed since the previous update. `check` can end that.
    fn update(&mut self, mut check: impl FnMut(&Change) -> io::Result<()>) -> Result<()> {
        let mut mirror = Mirror::new(Handle::open(&self.dir.path.join(DATA))?);
        let pass =
            self.walker.pass_as(&self.root, self.files.path_in_copy, &mut |change, content| {
                check(&change)?;
                mirror.apply(change, content)
            });
        self.pass = pass.with_context(|| format!("failed to copy claim {}", self.subject.claim))?;
        ensure!(!mirror.lacks_attributes, "the node's disk cannot store the extended attributes");
        Ok(())
    }
}

/// A snapshot of each volume, or none unless all of them allow that.
fn snapshots(context: &Context, names: &[String]) -> Result<Vec<Reading>> {
    let mut volumes = Vec::new();
    for name in names {
        let Some(subvolumes) = context.volumes.subvolumes(name)? else { return Ok(Vec::new()) };
        let is_complete_in_snapshot = subvolumes.has_data()? && subvolumes.nested()?.is_none();
        if !is_complete_in_snapshot {
            return Ok(Vec::new());
        }
        volumes.push(subvolumes);
    }
    // A snapshot first writes the pending changes to the disk, so doing that now shortens the pause.
    volumes.iter().try_for_each(Subvolumes::sync)?;
    at_one_moment(context, names, || volumes.iter().map(Subvolumes::read).collect())
}

/// Lets `take` take a snapshot of each volume. The pods are frozen meanwhile if there are several.
pub fn at_one_moment<T>(
    context: &Context,
    volumes: &[String],
    take: impl FnOnce() -> Result<T>,
) -> Result<T> {
    if volumes.len() == 1 {
        return take();
    }
    let (taken, _) = while_paused(context, volumes, |_| take())?;
    Ok(taken)
}

/// Returns the result of `work`, and how long pods were frozen for it, if there were any.
fn while_paused<T>(
    context: &Context,
    volumes: &[String],
    work: impl FnOnce(&mut Pause) -> Result<T>,
) -> Result<(T, Option<Duration>)> {
    let pods = users(context, volumes)?;
    let mut pause = context.pauses.begin(&pods)?;
    let start = pause.start;
    let result = work(&mut pause)?;
    ensure!(users(context, volumes)? == pods, "a pod started or stopped during the copy");
    pause.end()?;
    let duration = if pods.is_empty() { None } else { Some(start.elapsed()) };
    Ok((result, duration))
}

/// Copies the volumes that need it, and returns the moment of the copies, if there are any.
pub fn copy(session: &Session, stages: &mut [Stage]) -> Result<Option<Timestamp>> {
    let mut stages = Vec::from_iter(stages.iter_mut().filter(|stage| stage.is_copied()));
    if stages.is_empty() {
        return Ok(None);
    }
    check_space(session, stages.iter().map(|stage| stage.pass.bytes).sum())?;
    let mut meter = session.meter("copying");
    for stage in &mut stages {
        stage.update(|change| meter.count(change))?;
    }
    // If nothing has changed since it was copied, all volumes had the copies' content at this moment.
    let end_of_copies = Timestamp::now();
    let mut has_changed = false;
    for stage in &stages {
        has_changed |= stage.examine(session)?.has_changed;
    }
    if !has_changed {
        return Ok(Some(end_of_copies));
    }
    // The paused pass copies only what has changed since the previous one, so a second pass shortens the pause.
    for stage in &mut stages {
        stage.walker.sync(&stage.root)?;
        stage.update(|change| meter.count(change))?;
    }
    let volumes = Vec::from_iter(stages.iter().map(|stage| stage.subject.volume.clone()));
    let (moment, paused) = while_paused(&session.context, &volumes, |pause| {
        let moment = Timestamp::now();
        for stage in &mut stages {
            stage.update(|_| pause.check())?;
        }
        Ok(moment)
    })?;
    if let Some(time) = paused {
        session.progress(format!("paused the pods for {:.2} s", time.as_secs_f64()))?;
    }
    Ok(Some(moment))
}

fn check_space(session: &Session, needed: u64) -> Result<()> {
    session.context.volumes.free_space_for(needed)?;
    let spare = session.context.volumes.spare_bytes();
    ensure!(
        needed <= spare,
        "a consistent copy needs {} on the disk, which has {} to spare; free some space, or set the annotation \
         rkube.dev/backup=live if files are written only once",
        size_text(needed),
        size_text(spare)
    );
    Ok(())
}

/// The pods that can write to these volumes, by UID.
fn users(context: &Context, volumes: &[String]) -> Result<BTreeMap<String, Freezer>> {
    let mut pods = BTreeMap::new();
    let users = volumes.iter().map(|volume| fence::users(context, volume));
    for uid in users.collect::<std::io::Result<Vec<_>>>()?.into_iter().flatten() {
        let cgroup = context.config.cgroup_of(&uid);
        if let Some(freezer) = context.cgroups.freezer(&cgroup) {
            pods.insert(uid, freezer);
            continue;
        }
        let has_no_processes = !cgroup.is_empty() && context.cgroups.processes(&cgroup)?.is_empty();
        ensure!(
            has_no_processes,
            "the pods cannot be paused, because they have no cgroup with a freezer"
        );
    }
    Ok(pods)
}
