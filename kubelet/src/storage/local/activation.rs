//! Gives replacements the names of their volumes: all of them or none, even if the machine fails.
//!
//! The commit is a file that lists the renames. An agent that finds that file completes them before it uses any volume.

use super::link::Link;
use super::record::VolumeMetadata;
use super::replace::{Replacement, previous_name};
use super::{Volumes, data, device};
use crate::host::files::read_versioned;
use anyhow::{Context as _, Result};
use jiff::Timestamp;
use rkube_process::file::{self, sync_directory};
use rkube_wire::volumes::tasks::Activated;
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::PathBuf;

const FILE: &str = ".activation.json";
const VERSION: u32 = 1;

#[derive(Deserialize, Serialize)]
struct Activation {
    version: u32,
    /// The previous data of all volumes gets this time, by which it is restored together.
    time: Timestamp,
    renames: Vec<Rename>,
}

#[derive(Deserialize, Serialize)]
struct Rename {
    replacement: String,
    volume: String,
}

impl Volumes {
    fn activation_file(&self) -> PathBuf {
        self.dir.join(FILE)
    }

    /// Puts replacements in place durably. Their data must have been synced.
    pub fn activate(&self, replacements: &[Replacement]) -> Result<Vec<Activated>> {
        self.complete_activation()?;
        let saved = replacements.iter().map(|replacement| self.save_linked(&replacement.volume));
        let had_data = saved.collect::<Result<Vec<bool>>>()?;
        let changing = self.changing.lock();
        let mut activated = self.commit_activation(replacements)?;
        self.apply_activation()?;
        drop(changing);
        for (activated, had_data) in activated.iter_mut().zip(had_data) {
            activated.replaced &= had_data;
        }
        for replacement in replacements {
            self.settled_path(&replacement.volume)?;
        }
        Ok(activated)
    }

    pub(super) fn commit_activation(&self, replacements: &[Replacement]) -> Result<Vec<Activated>> {
        let mut activated = Vec::new();
        let mut renames = Vec::new();
        for Replacement { name, volume, .. } in replacements {
            let record = VolumeMetadata::read(&self.close(name)?)?;
            let home = self.close(volume)?;
            let is_block = record.is_some_and(|record| record.is_block());
            let path = if is_block { device::file(&home) } else { data(&home) };
            activated
                .push(Activated { path: path.display().to_string(), replaced: home.try_exists()? });
            renames.push(Rename { replacement: name.clone(), volume: volume.clone() });
        }
        let activation = Activation { version: VERSION, time: Timestamp::now(), renames };
        file::write(&self.activation_file(), &serde_json::to_vec(&activation)?, file::PUBLIC)?;
        Ok(activated)
    }

    /// Completes an activation that was interrupted. The caller must not hold [`Volumes::changing`].
    pub(super) fn complete_activation(&self) -> Result<()> {
        if self.activation_file().try_exists()? {
            let _changing = self.changing.lock();
            self.apply_activation().context("failed to complete an interrupted restore")?;
        }
        Ok(())
    }

    /// The caller holds [`Volumes::changing`].
    pub(super) fn apply_activation(&self) -> Result<()> {
        let file = self.activation_file();
        let Some(activation) = read_versioned::<Activation>(&file, VERSION)? else { return Ok(()) };
        for Rename { replacement, volume } in &activation.renames {
            let replacement = self.dir.join(replacement);
            let home = self.dir.join(volume);
            let is_done = !replacement.try_exists()?;
            if is_done {
                continue;
            }
            Link::transfer(&home, &replacement)?;
            if home.try_exists()? {
                fs::rename(&home, self.dir.join(previous_name(volume, activation.time)))?;
            }
            fs::rename(&replacement, &home)?;
        }
        sync_directory(&self.dir)?;
        fs::remove_file(&file)?;
        sync_directory(&self.dir)?;
        self.changed.send_replace(());
        Ok(())
    }
}
