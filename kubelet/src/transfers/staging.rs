//! Copies volumes into scratch directories, as their applications would find them after being killed at one moment.

use super::program::View;
use super::session::Session;
use crate::cgroup::Freezer;
use crate::files::names;
use crate::local::Scratch;
use crate::rooted::Handle;
use crate::tree::{Change, Mirror, Pass, Walker};
use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use rkube_report::volumes::size_text;
use rkube_report::volumes::tasks::Subject;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

/// The directory in [`Stage::dir`] that has the volume's files.
pub const DATA: &str = "data";

pub struct Stage<'a> {
    subject: &'a Subject,
    source: PathBuf,
    root: Handle,
    walker: Walker,
    pub dir: Scratch<'a>,
    /// The latest pass over the volume.
    pub pass: Pass,
}

impl<'a> Stage<'a> {
    /// Examines a volume, and copies nothing yet.
    pub fn scan(session: &'a Session, subject: &'a Subject) -> Result<Self> {
        let volumes = &session.context.volumes;
        let (source, dir) = (volumes.open(&subject.volume)?, volumes.scratch()?);
        std::fs::create_dir(dir.path.join(DATA))?;
        let (root, mut walker) = (Handle::open(&source)?, Walker::default());
        walker.sync(&root)?;
        let pass = walker.clone().pass(&root, &mut |_, _| session.check())?;
        Ok(Stage { subject, source, root, walker, dir, pass })
    }

    /// How a program sees a live volume in place of the copy.
    pub fn view(&self) -> Option<View> {
        self.subject.live.then(|| View {
            source: self.source.clone(),
            target: self.dir.path.join(DATA),
            writable: false,
        })
    }

    fn update(&mut self, mut check: impl FnMut(&Change) -> io::Result<()>) -> Result<()> {
        let mut mirror = Mirror::new(Handle::open(&self.dir.path.join(DATA))?);
        let pass = self.walker.pass(&self.root, &mut |change, content| {
            check(&change)?;
            mirror.apply(change, content)
        });
        self.pass = pass.with_context(|| format!("failed to copy claim {}", self.subject.claim))?;
        ensure!(!mirror.lacks_attributes, "the node's disk cannot store the extended attributes");
        Ok(())
    }
}

/// Copies the volumes that are not live, and returns the moment of the copies.
pub fn copy(session: &Session, stages: &mut [Stage]) -> Result<Timestamp> {
    let mut stages = Vec::from_iter(stages.iter_mut().filter(|stage| !stage.subject.live));
    let needed: u64 = stages.iter().map(|stage| stage.pass.bytes).sum();
    let spare = session.context.volumes.spare_bytes();
    ensure!(
        needed <= spare,
        "a consistent copy needs {} on the disk, which has {} to spare; free some space, or set the annotation \
         rkube.dev/backup=live if files are written only once",
        size_text(needed),
        size_text(spare)
    );
    let mut meter = session.meter("copying");
    stages.iter_mut().try_for_each(|stage| stage.update(|change| meter.count(change)))?;
    // If nothing has changed, the copies are exact without a pause.
    let (between, mut has_changed) = (Timestamp::now(), false);
    for stage in &stages {
        has_changed |=
            stage.walker.clone().pass(&stage.root, &mut |_, _| session.check())?.has_changed;
    }
    if !has_changed {
        return Ok(between);
    }
    // The second pass shortens the pause.
    for stage in &mut stages {
        stage.walker.sync(&stage.root)?;
        stage.update(|change| meter.count(change))?;
    }
    let pods = users(session, &stages)?;
    let mut pause = session.context.pauses.begin(&pods)?;
    let (start, moment) = (pause.start, Timestamp::now());
    stages.iter_mut().try_for_each(|stage| stage.update(|_| pause.check()))?;
    ensure!(users(session, &stages)? == pods, "a pod started or stopped during the copy");
    pause.end()?;
    if !pods.is_empty() {
        session.progress(format!("paused the pods for {:.2} s", start.elapsed().as_secs_f64()))?;
    }
    Ok(moment)
}

/// The pods that can write to these volumes, by UID.
fn users(session: &Session, stages: &[&mut Stage]) -> Result<BTreeMap<String, Freezer>> {
    let (context, mut pods) = (&session.context, BTreeMap::new());
    for uid in names(&context.config.pods_dir()) {
        if !stages.iter().any(|stage| context.volumes.is_used_by(&stage.subject.volume, &uid, &[]))
        {
            continue;
        }
        let cgroup = context.config.cgroup_of(&uid);
        match context.cgroups.freezer(&cgroup) {
            Some(freezer) => drop(pods.insert(uid, freezer)),
            None => ensure!(
                !cgroup.is_empty() && context.cgroups.processes(&cgroup).is_empty(),
                "the pods cannot be paused, because they have no cgroup with a freezer"
            ),
        }
    }
    Ok(pods)
}
