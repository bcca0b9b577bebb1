//! Saves volumes as restic snapshots.
//!
//! A backup succeeds only if every volume has a complete snapshot of the same moment, in a repository that was intact
//! or has been repaired. Only then are complete snapshots deleted.

use super::restic::{Created, Restic};
use super::retention::{self, Retention};
use super::session::Session;
use super::staging::{self, Stage};
use super::{command, uploads};
use anyhow::{Context as _, Result, anyhow, ensure};
use jiff::{SignedDuration, Timestamp};
use rkube_wire::volumes::size_text;
use rkube_wire::volumes::tasks::{BackupReport, Saved, Snapshot, Subject, Target};
use std::collections::{BTreeMap, BTreeSet};
use std::iter::zip;

/// A volume with its repository.
struct Destination<'a> {
    session: &'a Session,
    target: &'a Target,
    restic: Restic<'a>,
    /// Those from before this backup, the newest last.
    snapshots: Vec<Snapshot>,
    /// Whether the repository lacked data that snapshots refer to. Its index has been repaired since.
    was_damaged: bool,
}

/// Backs up volumes at one moment.
///
/// If a file cannot be read, the snapshots of all volumes are kept but marked as incomplete, and the backup fails. No
/// snapshot is deleted before all volumes are uploaded, so the earlier ones keep their counterparts.
pub fn create(
    session: &Session,
    targets: &[Target],
    scheduled: bool,
    keep: usize,
) -> Result<Vec<BackupReport>> {
    let first = targets.first().context("there is no volume")?;
    // Snapshots are ordered by their times, so these follow the member's clock, whichever node writes them.
    let clock_offset = match first.requested_at {
        Some(member_time) => member_time.duration_since(Timestamp::now()),
        None => SignedDuration::ZERO,
    };
    let _lock = session.lock(&first.subject.namespace)?;
    let destinations = targets.iter().map(|target| Destination::open(session, target));
    let destinations = destinations.collect::<Result<Vec<_>>>()?;
    for target in targets {
        if let Some(text) = &target.command {
            command::run(session, &target.subject, text)?;
        }
    }
    let scan_time = Timestamp::now();
    let subjects = Vec::from_iter(targets.iter().map(|target| &target.subject));
    let mut stages = Stage::scan(session, &subjects)?;
    let confirmation_time = scan_time.checked_add(clock_offset)?;
    if let Some(saved) = confirm_last(&destinations, &stages, confirmation_time) {
        session.progress("nothing has changed since the last backup")?;
        return Ok(reports(&destinations, saved));
    }
    let copy_time = staging::copy(session, &mut stages)?;
    let time = copy_time.unwrap_or(scan_time).checked_add(clock_offset)?;
    let (mut saved, defects) = upload(&destinations, stages, time, scheduled)?;

    let is_complete = defects.is_empty();
    let mut snapshots_by_claim = BTreeMap::new();
    for destination in &destinations {
        let claim = destination.target.subject.claim.as_str();
        snapshots_by_claim.insert(claim, &destination.snapshots[..]);
    }
    for (destination, saved) in zip(&destinations, &mut saved) {
        let host = &destination.target.repository.host;
        let retention = Retention { host, is_scheduled: scheduled, is_complete, keep };
        let earlier = retention::mark_partial_sets(&destination.snapshots, &snapshots_by_claim);
        let obsolete = retention.obsolete(&earlier);
        if let Some(problem) = destination.prune(&obsolete)? {
            saved.problem = Some(problem);
        }
        if let Some(problem) = &saved.problem {
            session.warn(format!("claim {}: {problem}", destination.target.subject.claim))?;
        }
    }
    ensure!(
        is_complete,
        "{}; the other files are saved in an incomplete backup, and the complete backups remain",
        defects.join("; ")
    );
    Ok(reports(&destinations, saved))
}

/// The member compares the earlier snapshots with those that the claim should have had.
fn reports(destinations: &[Destination], saved: Vec<Saved>) -> Vec<BackupReport> {
    let report = |(destination, saved): (&Destination, Saved)| BackupReport {
        saved,
        earlier: Some(destination.snapshots.clone()),
    };
    zip(destinations, saved).map(report).collect()
}

/// The last backups with a new time, if they form a set that is still current.
fn confirm_last(
    destinations: &[Destination],
    stages: &[Stage],
    time: Timestamp,
) -> Option<Vec<Saved>> {
    let mut saved = Vec::new();
    let mut moments = BTreeSet::new();
    for (destination, stage) in zip(destinations, stages) {
        let last = destination.target.last.clone()?;
        let newest = destination.newest()?;
        let is_unchanged = last.fingerprint == Some(fingerprint(stage)?);
        let is_newest = newest.id.starts_with(&last.id);
        let has_tags = destination.target.tags.iter().all(|tag| newest.has_tag(tag));
        let is_healthy = !destination.was_damaged && last.problem.is_none();
        if !(is_unchanged && is_newest && has_tags && is_healthy) {
            return None;
        }
        moments.insert(newest.time);
        saved.push(Saved { time, ..last });
    }
    let are_of_one_moment = moments.len() == 1;
    are_of_one_moment.then_some(saved)
}

/// Returns the new backups, and why they are incomplete.
///
/// restic writes a snapshot even if it fails to read files. So if it reads any volume in place, all snapshots are uploaded
/// as incomplete, and a node that fails meanwhile leaves none that wrongly counts as complete. The files of a copy have
/// just been read and written, which spares its snapshot that second step.
fn upload(
    destinations: &[Destination],
    stages: Vec<Stage>,
    time: Timestamp,
    scheduled: bool,
) -> Result<(Vec<Saved>, Vec<String>)> {
    let mut saved = Vec::new();
    let mut defects = Vec::new();
    let mut unmarked = Vec::new();
    let is_provisional = stages.iter().any(|stage| stage.view().is_some());
    let kind = if scheduled { Snapshot::SCHEDULED } else { "manual" };
    let tags: &[&str] = if is_provisional { &[kind, Snapshot::INCOMPLETE] } else { &[kind] };
    for (destination, stage) in zip(destinations, stages) {
        let created = destination.upload(&stage, time, tags)?;
        defects.extend(defect(destination.session, &destination.target.subject, &created)?);
        if !is_provisional {
            unmarked.push((destination, created.id.clone()));
        }
        // The snapshots are restored together, so one defect makes all of them incomplete, including the earlier uploads.
        if let Some(defect) = defects.first() {
            for (destination, id) in unmarked.drain(..) {
                let failed = || format!("{defect}, and marking backup {id} as incomplete failed");
                destination.restic.mark_incomplete(&id).with_context(failed)?;
            }
        }
        let problem = destination.why_unrestorable(&stage, &created)?;
        saved.push(Saved { id: created.id, time, fingerprint: fingerprint(&stage), problem });
    }
    if is_provisional && defects.is_empty() {
        for (destination, saved) in zip(destinations, &mut saved) {
            saved.id = destination.confirm(&saved.id)?;
        }
    }
    Ok((saved, defects))
}

fn fingerprint(stage: &Stage) -> Option<String> {
    stage.pass.fingerprint.map(|sum| format!("{sum:x}"))
}

/// Why a snapshot is incomplete. Files can vanish only from a live volume, and that is no defect.
fn defect(session: &Session, subject: &Subject, created: &Created) -> Result<Option<String>> {
    let Some(omissions) = &created.omissions else { return Ok(None) };
    let files = omissions.describe();
    let claim = &subject.claim;
    if subject.live && omissions.have_all_vanished() {
        session.warn(format!("files of claim {claim} were deleted during its backup: {files}"))?;
        return Ok(None);
    }
    Ok(Some(format!("failed to read {files} in claim {claim}")))
}

impl<'a> Destination<'a> {
    /// Creates the repository if it does not exist, and repairs it if it is damaged.
    fn open(session: &'a Session, target: &'a Target) -> Result<Self> {
        session.context.volumes.files(&target.subject.volume)?;
        let restic = Restic::new(session, &target.repository)?;
        // restic does not upload data that its index lists, so a new snapshot would also lack what the repository has lost.
        // The check runs beside the listing, because each of them first derives the key, which takes most of their time.
        let cancel_check = session.to.closed.child_token();
        let (snapshots, check) = std::thread::scope(|scope| {
            let check = scope.spawn(|| restic.check(&[], &cancel_check));
            let snapshots = restic.snapshots();
            let has_repository = matches!(snapshots, Ok(Some(_)));
            if !has_repository {
                cancel_check.cancel();
            }
            (snapshots, check.join())
        });
        let Some(snapshots) = snapshots? else {
            restic.init()?;
            return Ok(Destination {
                session,
                target,
                restic,
                snapshots: Vec::new(),
                was_damaged: false,
            });
        };
        let check = check.map_err(|_| anyhow!("the check of the repository panicked"))??;
        let was_damaged = !check.is_success();
        if was_damaged {
            let claim = &target.subject.claim;
            let failed = || {
                format!(
                    "the repository of claim {claim} failed its check and its repair: {}",
                    check.message
                )
            };
            restic.repair_index().with_context(failed)?;
        }
        Ok(Destination { session, target, restic, snapshots, was_damaged })
    }

    /// The newest snapshot that this cluster has written.
    fn newest(&self) -> Option<&Snapshot> {
        self.snapshots.iter().rfind(|snapshot| snapshot.is_by(&self.target.repository.host))
    }

    fn upload(&self, stage: &Stage, time: Timestamp, tags: &[&str]) -> Result<Created> {
        let subject = &self.target.subject;
        let volumes = &self.session.context.volumes;
        uploads::copy(&volumes.uploads_dir(&subject.volume)?, &stage.dir.path.join(uploads::DIR))?;
        let mut tags = Vec::from_iter(tags.iter().map(|tag| tag.to_string()));
        tags.push(format!("{}/{}", subject.namespace, subject.claim));
        tags.extend(self.target.tags.iter().cloned());
        if volumes.inspect(&subject.volume)?.has_small_blocks {
            tags.push(Snapshot::SMALL_BLOCKS.into());
        }
        // restic skips the files whose timestamps match the parent's. Those of a staged copy prove nothing.
        let may_skip_files = subject.live && stage.view().is_some() && !self.was_damaged;
        let parent = match self.newest() {
            Some(parent) if may_skip_files => format!("--parent={}", parent.id),
            _ => "--force".into(),
        };
        let time = time.strftime("%F %T%.f").to_string();
        let options = [&parent, "--tag", &tags.join(","), "--time", &time];
        self.restic.backup(&stage.dir.path, stage.view(), &options)
    }

    /// Marks a new snapshot as complete, and returns its new ID.
    fn confirm(&self, id: &str) -> Result<String> {
        let failed = || format!("failed to mark backup {id} as complete");
        self.restic.mark_complete(id).with_context(failed)?;
        let is_confirmed = |snapshot: &&Snapshot| {
            let is_new = self.snapshots.iter().all(|earlier| earlier.id != snapshot.id);
            is_new && snapshot.is_by(&self.target.repository.host) && snapshot.is_complete()
        };
        let snapshots = self.restic.snapshots()?.unwrap_or_default();
        Ok(snapshots.iter().rfind(is_confirmed).with_context(failed)?.short_id())
    }

    /// Reports a link that restic has changed, or holes that this node could not restore.
    fn why_unrestorable(&self, stage: &Stage, created: &Created) -> Result<Option<String>> {
        if let Some(link) = &stage.pass.non_utf8_link
            && !self.restic.keeps_link_targets()?
        {
            return Ok(Some(format!(
                "the target of the symbolic link {link:?} is not UTF-8, and this version of restic has saved another \
                 one; install restic 0.16 or later on every node"
            )));
        }
        let holes = created.bytes.saturating_sub(stage.pass.bytes);
        let do_holes_fit = holes <= self.session.context.volumes.spare_bytes();
        if do_holes_fit || self.restic.restores_holes()? {
            return Ok(None);
        }
        Ok(Some(format!(
            "its sparse files have {} of holes, for which this version of restic needs more space than the node has; a \
             restore needs restic 0.15 or later",
            size_text(holes)
        )))
    }

    /// Deletes snapshots, and returns what remains wrong with the repository.
    fn prune(&self, obsolete: &[&str]) -> Result<Option<String>> {
        let forgotten = if obsolete.is_empty() { Ok(()) } else { self.restic.forget(obsolete) };
        if self.was_damaged {
            let check = self.restic.check(&[], &self.session.to.closed)?;
            if !check.is_success() {
                return Ok(Some(format!(
                    "its repository has lost data, so earlier backups may not be restorable: {}",
                    check.message
                )));
            }
            let claim = &self.target.subject.claim;
            self.session.warn(format!(
                "the repository of claim {claim} was damaged, and is intact again"
            ))?;
        }
        Ok(forgotten.err().map(|error| format!("failed to delete old backups: {error:#}")))
    }
}
