//! Checkpoints the claims that drivers may have prepared for a pod, in `resource-claims.json` in the pod's directory.

use super::claim::Claim;
use crate::host::files::{read_versioned, remove_if_exists, try_names};
use anyhow::{Context as _, Result, anyhow};
use rkube_process::file;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

const CHECKPOINT_FILE: &str = "resource-claims.json";
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct PodCheckpoint {
    version: u32,
    boot: String,
    claims: Vec<Claim>,
}

impl PodCheckpoint {
    /// A reboot undoes the preparation, but drivers may remember it, so both prepare and unprepare must still be
    /// called.
    fn claims_in(mut self, boot: &str) -> Vec<Claim> {
        if self.boot != boot {
            self.claims.iter_mut().for_each(|claim| claim.devices = None);
        }
        self.claims
    }
}

/// The checkpoint files and their contents.
pub struct Records {
    pods_dir: PathBuf,
    boot: String,
    /// By pod UID: the pod's claims, or why they could not be read.
    pods: BTreeMap<String, Result<Vec<Claim>>>,
}

impl Records {
    pub fn open(pods_dir: &Path, boot: &str) -> io::Result<Self> {
        let of_pod = |uid: String| {
            let found = read_versioned::<PodCheckpoint>(
                &pods_dir.join(&uid).join(CHECKPOINT_FILE),
                VERSION,
            )
            .transpose()?;
            Some((uid, found.map(|r| r.claims_in(boot))))
        };
        let pods = try_names(pods_dir)?.into_iter().filter_map(of_pod).collect();
        Ok(Self { pods_dir: pods_dir.to_owned(), boot: boot.to_owned(), pods })
    }

    pub fn of_pod(&self, pod: &str) -> Vec<Claim> {
        self.pods.get(pod).into_iter().flatten().flatten().cloned().collect()
    }

    /// Whether another pod has the claim too.
    ///
    /// # Errors
    /// Another pod's checkpoint is unreadable. This lasts until that pod is prepared again or terminates.
    pub fn is_shared(&self, pod: &str, claim: &Claim) -> Result<bool> {
        for (other, claims) in self.pods.iter().filter(|(other, _)| *other != pod) {
            let claims = claims.as_ref().map_err(|why| {
                anyhow!(
                    "the claim may be in use by pod {other}, whose checkpoint is unreadable: {why:#}"
                )
            })?;
            if claims.iter().any(|held| held.uid == claim.uid) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The UID of a deleted claim with the same name that another pod still has.
    pub fn predecessor(&self, pod: &str, claim: &Claim) -> Option<&str> {
        let others = self.pods.iter().filter(|(other, _)| *other != pod);
        let mut held = others.flat_map(|(_, claims)| claims.iter().flatten());
        let has_name = |held: &Claim| held.namespace == claim.namespace && held.name == claim.name;
        held.find(|held| has_name(held) && held.uid != claim.uid).map(|held| held.uid.as_str())
    }

    pub fn put(&mut self, pod: &str, claim: &Claim) -> Result<()> {
        let mut claims = self.of_pod(pod);
        if claims.contains(claim) {
            return Ok(());
        }
        claims.retain(|held| held.uid != claim.uid);
        claims.push(claim.clone());
        self.write(pod, claims)
    }

    pub fn remove(&mut self, pod: &str, claim: &Claim) -> Result<()> {
        let mut claims = self.of_pod(pod);
        claims.retain(|held| held.uid != claim.uid);
        self.write(pod, claims)
    }

    /// Removes the checkpoint of a pod that has no known claims left.
    pub fn forget(&mut self, pod: &str) -> Result<()> {
        if let Some(Err(error)) = self.pods.remove(pod) {
            tracing::error!(
                error = format!("{error:#}"),
                pod,
                "failed to read the claim checkpoint of a terminated pod; its ResourceClaims may remain \
                 prepared"
            );
        }
        let file = self.pods_dir.join(pod).join(CHECKPOINT_FILE);
        remove_if_exists(&file).with_context(|| format!("failed to remove {}", file.display()))
    }

    fn write(&mut self, pod: &str, claims: Vec<Claim>) -> Result<()> {
        let file = self.pods_dir.join(pod).join(CHECKPOINT_FILE);
        let record = PodCheckpoint { version: VERSION, boot: self.boot.clone(), claims };
        let write = || file::write(&file, &serde_json::to_vec(&record)?, file::PUBLIC);
        write().with_context(|| format!("failed to write {}", file.display()))?;
        self.pods.insert(pod.to_owned(), Ok(record.claims));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;
    use std::fs;

    const FIRST_VERSION: &str = r#"{"version": 1, "boot": "b1", "claims": [{
        "namespace": "n", "name": "c", "uid": "c1", "drivers": ["a.b"],
        "devices": [{"requests": ["r"], "cdi": ["a.b/gpu=x"]}]}]}"#;

    fn with_pods(pods: &[(&str, &str)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (uid, text) in pods {
            fs::create_dir(dir.path().join(uid)).unwrap();
            fs::write(dir.path().join(uid).join(CHECKPOINT_FILE), text).unwrap();
        }
        dir
    }

    #[test]
    fn after_reboot_a_claim_is_still_held_but_not_prepared() {
        let dir = with_pods(&[("u1", FIRST_VERSION)]);
        let [same, next] =
            ["b1", "b2"].map(|boot| Records::open(dir.path(), boot).unwrap().of_pod("u1"));
        assert_eq!(same[0].devices.as_ref().unwrap()[0].cdi, ["a.b/gpu=x"]);
        assert_eq!(next, [Claim { devices: None, ..same[0].clone() }]);
    }

    #[test]
    fn pod_with_unreadable_checkpoint_may_hold_any_claim() {
        let dir = with_pods(&[("u1", FIRST_VERSION), ("u2", r#"{"version": 2}"#)]);
        let mut records = Records::open(dir.path(), "b1").unwrap();
        let claim = records.of_pod("u1").remove(0);
        assert!(
            records
                .is_shared("u1", &claim)
                .error_text()
                .starts_with("the claim may be in use by pod u2")
        );
        records.forget("u2").unwrap();
        assert!(!records.is_shared("u1", &claim).unwrap());
    }
}
