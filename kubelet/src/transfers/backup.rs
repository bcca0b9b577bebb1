//! Saves volumes as restic snapshots, and restores them.

use super::restic::Restic;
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
use std::path::Path;
use std::time::Duration;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(3600);
/// The directory of a snapshot with the journal of [`crate::file_sync`], without which later uploads would conflict.
const UPLOADS: &str = "uploads";

pub fn create(
    session: &Session,
    targets: &[Target],
    scheduled: bool,
    keep: usize,
) -> Result<Vec<Saved>> {
    let volumes = &session.context.volumes;
    let _lock = session.lock(&targets.first().context("there is no volume")?.subject.namespace)?;
    let mut repositories = Vec::new();
    for target in targets {
        volumes.open(&target.subject.volume)?;
        let restic = Restic::new(session, &target.repository)?;
        let snapshots =
            restic.snapshots()?.map_or_else(|| restic.init().map(|()| Vec::new()), Ok)?;
        repositories.push((restic, snapshots));
    }
    for Target { subject, command, .. } in targets {
        command.iter().try_for_each(|command| run_command(session, subject, command))?;
    }
    let time = Timestamp::now();
    let subjects = Vec::from_iter(targets.iter().map(|target| &target.subject));
    let mut stages = Stage::scan(session, &subjects)?;
    let fingerprint = |stage: &Stage| stage.pass.fingerprint.map(|sum| format!("{sum:x}"));
    let unchanged =
        targets.iter().zip(&stages).zip(&repositories).map(|((target, stage), (_, snapshots))| {
            let last = target.last.clone()?;
            let is_same = last.fingerprint == Some(fingerprint(stage)?);
            (is_same && snapshots.last()?.id.starts_with(&last.id))
                .then_some(Saved { time, ..last })
        });
    if let Some(saved) = unchanged.collect() {
        session.progress("nothing has changed since the last backup")?;
        return Ok(saved);
    }
    let time = staging::copy(session, &mut stages)?.unwrap_or(time);
    let (mut saved, moment) = (Vec::new(), time.strftime("%F %T%.f").to_string());
    for ((Target { subject, .. }, stage), (restic, snapshots)) in
        targets.iter().zip(stages).zip(repositories)
    {
        copy_uploads(&volumes.uploads_dir(&subject.volume)?, &stage.dir.path.join(UPLOADS))?;
        let kind = if scheduled { Snapshot::SCHEDULED } else { "manual" };
        let tags = format!("{kind},{}/{}", subject.namespace, subject.claim);
        // The timestamps of a staged copy prove nothing.
        let parent = snapshots.last().filter(|_| subject.live);
        let parent = parent.map_or("--force".into(), |parent| format!("--parent={}", parent.id));
        let id = restic.backup(
            &stage.dir.path,
            stage.view(),
            &[&parent, "--tag", &tags, "--time", &moment],
        )?;
        saved.push(Saved { id, time, fingerprint: fingerprint(&stage) });
        drop(stage);

        let same_kind = snapshots.iter().rev().filter(|old| old.is_scheduled() == scheduled);
        let obsolete =
            Vec::from_iter(same_kind.skip(keep.saturating_sub(1)).map(|old| old.id.as_str()));
        if !obsolete.is_empty()
            && let Err(error) = restic.forget(&obsolete)
        {
            session
                .warn(format!("failed to delete old backups of {}: {error:#}", subject.claim))?;
        }
    }
    Ok(saved)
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
