//! Saves volumes as restic snapshots, and restores them.

use super::restic::{Created, Restic};
use super::retention::Retention;
use super::session::Session;
use super::staging::{self, Stage};
use crate::local::Replacement;
use crate::pod::containers::specs;
use crate::rooted::{Handle, if_exists};
use crate::tree::{Mirror, Walker};
use anyhow::{Context as _, Result, anyhow, ensure};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use rkube_api::claims::claim_name;
use rkube_report::volumes::tasks::{Repository, Saved, Snapshot, Subject, Target};
use std::fs;
use std::iter::zip;
use std::path::Path;
use std::time::Duration;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(3600);
/// The directory of a snapshot with the journal of [`crate::file_sync`], without which later uploads would conflict.
const UPLOADS: &str = "uploads";

/// A volume with its repository.
struct Destination<'a> {
    target: &'a Target,
    restic: Restic<'a>,
    /// Those from before this backup, the newest last.
    snapshots: Vec<Snapshot>,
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
) -> Result<Vec<Saved>> {
    let _lock = session.lock(&targets.first().context("there is no volume")?.subject.namespace)?;
    let destinations = targets.iter().map(|target| Destination::open(session, target));
    let destinations = destinations.collect::<Result<Vec<_>>>()?;
    for Target { subject, command, .. } in targets {
        command.iter().try_for_each(|command| run_command(session, subject, command))?;
    }
    let scan_time = Timestamp::now();
    let subjects = Vec::from_iter(targets.iter().map(|target| &target.subject));
    let mut stages = Stage::scan(session, &subjects)?;
    let confirmed = zip(&destinations, &stages)
        .map(|(destination, stage)| destination.confirm_last(stage, scan_time));
    if let Some(saved) = confirmed.collect() {
        session.progress("nothing has changed since the last backup")?;
        return Ok(saved);
    }
    let time = staging::copy(session, &mut stages)?.unwrap_or(scan_time);

    let mut saved = Vec::new();
    let mut defects = Vec::new();
    let mut unmarked = Vec::new();
    for (destination, stage) in zip(&destinations, stages) {
        let created = destination.upload(session, &stage, time, scheduled)?;
        defects.extend(defect(session, &destination.target.subject, &created)?);
        unmarked.push((destination, created.id.clone()));
        if let Some(defect) = defects.first() {
            for (destination, id) in unmarked.drain(..) {
                destination.restic.mark_incomplete(&id).with_context(|| {
                    format!("{defect}, and marking backup {id} as incomplete failed")
                })?;
            }
        }
        saved.push(Saved { id: created.id, time, fingerprint: fingerprint(&stage) });
    }
    let is_complete = defects.is_empty();
    for destination in &destinations {
        let host = &destination.target.repository.host;
        let retention = Retention { host, is_scheduled: scheduled, is_complete, keep };
        destination.delete_obsolete(session, &retention)?;
    }
    ensure!(
        is_complete,
        "{}; the other files are saved in an incomplete backup, and the complete backups remain",
        defects.join("; ")
    );
    Ok(saved)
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
    /// Creates the repository if it does not exist.
    fn open(session: &'a Session, target: &'a Target) -> Result<Self> {
        session.context.volumes.open(&target.subject.volume)?;
        let restic = Restic::new(session, &target.repository)?;
        let snapshots = match restic.snapshots()? {
            Some(snapshots) => snapshots,
            None => restic.init().map(|()| Vec::new())?,
        };
        Ok(Destination { target, restic, snapshots })
    }

    /// The newest snapshot that this cluster has written.
    fn newest(&self) -> Option<&Snapshot> {
        self.snapshots.iter().rfind(|snapshot| snapshot.is_by(&self.target.repository.host))
    }

    /// The last backup with a new time, if it is still the newest and the volume has not changed.
    fn confirm_last(&self, stage: &Stage, time: Timestamp) -> Option<Saved> {
        let last = self.target.last.clone()?;
        let is_unchanged = last.fingerprint == Some(fingerprint(stage)?);
        let is_newest = self.newest()?.id.starts_with(&last.id);
        (is_unchanged && is_newest).then_some(Saved { time, ..last })
    }

    fn upload(
        &self,
        session: &Session,
        stage: &Stage,
        time: Timestamp,
        scheduled: bool,
    ) -> Result<Created> {
        let subject = &self.target.subject;
        let uploads = session.context.volumes.uploads_dir(&subject.volume)?;
        copy_uploads(&uploads, &stage.dir.path.join(UPLOADS))?;
        let kind = if scheduled { Snapshot::SCHEDULED } else { "manual" };
        let tags = format!("{kind},{}/{}", subject.namespace, subject.claim);
        // restic skips the files whose timestamps match the parent's. Those of a staged copy prove nothing.
        let parent = match self.newest() {
            Some(parent) if subject.live => format!("--parent={}", parent.id),
            _ => "--force".into(),
        };
        let time = time.strftime("%F %T%.f").to_string();
        let options = [&parent, "--tag", &tags, "--time", &time];
        self.restic.backup(&stage.dir.path, stage.view(), &options)
    }

    fn delete_obsolete(&self, session: &Session, retention: &Retention) -> Result<()> {
        let obsolete = retention.obsolete(&self.snapshots);
        if !obsolete.is_empty()
            && let Err(error) = self.restic.forget(&obsolete)
        {
            let claim = &self.target.subject.claim;
            session.warn(format!("failed to delete old backups of {claim}: {error:#}"))?;
        }
        Ok(())
    }
}

pub fn restore(
    session: &Session,
    new: &Replacement,
    repository: &Repository,
    id: &str,
) -> Result<()> {
    let data = new.open()?;
    let target = data.parent().context("the volume has no directory")?;
    Restic::new(session, repository)?.restore(id, target)?;
    // Another node wrote the snapshot, and pods would mount the target of a link.
    let is_known = |name: String| {
        [staging::DATA, UPLOADS, "lost+found"].contains(&&*name) && !target.join(name).is_symlink()
    };
    ensure!(
        crate::files::names(target).all(is_known),
        "snapshot {id} is not the backup of a volume"
    );
    copy_uploads(&target.join(UPLOADS), &session.context.volumes.uploads_dir(&new.name)?)?;
    crate::files::remove_dir_if_exists(&target.join(UPLOADS))?;
    Ok(Handle::open(&data)?.sync_file_system()?)
}

fn copy_uploads(from: &Path, to: &Path) -> Result<()> {
    if let Some(from) = if_exists(Handle::open(from))? {
        fs::create_dir_all(to)?;
        let mut mirror = Mirror::new(Handle::open(to)?);
        Walker::default().pass(&from, &mut |change, content| mirror.apply(change, content))?;
        check_uploads(to)?;
    }
    Ok(())
}

/// The agent opens these files by their paths, so another node must not supply links.
pub fn check_uploads(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        ensure!(entry?.file_type()?.is_file(), "the state of uploads is invalid");
    }
    Ok(())
}

fn run_command(session: &Session, subject: &Subject, command: &str) -> Result<()> {
    let claim = &subject.claim;
    let Some(id) = session.context.known.all().iter().find_map(|pod| writer(pod, subject)) else {
        let warning =
            format!("skipped the backup command of {claim}: no running container can write to it");
        return Ok(session.warn(warning)?);
    };
    session.progress(format!("running the backup command of {claim}"))?;
    let command = ["sh", "-c", command].map(String::from);
    let result = session.wait(session.context.prober.exec(&id, &command, COMMAND_TIMEOUT))?;
    result.map_err(|failure| {
        anyhow!("the backup command of {claim} failed: {}", failure.text().trim())
    })
}

/// The ID of the pod's first running container that can write to the claim.
fn writer(pod: &Pod, subject: &Subject) -> Option<String> {
    let spec = pod
        .spec
        .as_ref()
        .filter(|_| pod.metadata.namespace.as_ref() == Some(&subject.namespace))?;
    let mut volumes = spec.volumes.iter().flatten();
    let volume = volumes
        .find(|volume| claim_name(&pod.metadata, volume).as_ref() == Some(&subject.claim))?;
    specs(pod).find_map(|(container, _)| {
        let mut mounts = container.volume_mounts.iter().flatten();
        mounts.find(|mount| mount.name == volume.name && mount.read_only != Some(true))?;
        let mut statuses = pod.status.as_ref()?.container_statuses.iter().flatten();
        let status = statuses.find(|status| status.name == container.name)?;
        status.state.as_ref()?.running.as_ref()?;
        Some(status.container_id.as_ref()?.rsplit('/').next()?.to_owned())
    })
}
