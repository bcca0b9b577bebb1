//! A fake node's volumes and standby roles. [`Replica`] has the rules, and this follows them like `kubelet/src/storage/standby`.

use jiff::Timestamp;
use rkube_standby::replica::Replica;
use rkube_wire::volumes::deleted::DeletedData;
use rkube_wire::volumes::standby::{Assignment, Report};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The key of each map is a volume, unless stated otherwise.
#[derive(Debug, Default)]
pub struct Disk {
    pub volumes: BTreeMap<String, String>,
    /// By volume and time.
    pub previous: BTreeMap<(String, Timestamp), String>,
    /// The volumes of deleted claims with their data, by the time of the deletion.
    pub deleted: BTreeMap<Timestamp, (DeletedData, String)>,
    /// The snapshot that the node has last sent or received.
    pub copies: BTreeMap<String, String>,
    pub diverged: BTreeMap<String, Vec<Timestamp>>,
    pub replicas: BTreeMap<String, Replica>,
    /// The volumes that are copied at once, because their roles or their data were replaced.
    pub due: BTreeSet<String>,
}

impl Disk {
    /// Whether the volume has a directory, which a standby has too.
    pub fn has(&self, volume: &str) -> bool {
        self.volumes.contains_key(volume)
            || self.copies.contains_key(volume)
            || self.diverged.contains_key(volume)
    }

    /// Turns a volume into previous data, and returns whether it had data.
    pub fn retire(&mut self, volume: &str, time: Timestamp) -> bool {
        self.copies.remove(volume);
        self.diverged.remove(volume);
        let Some(data) = self.volumes.remove(volume) else { return false };
        self.previous.insert((volume.into(), time), data);
        true
    }

    /// Removes a volume with its role, and returns its data.
    pub fn remove(&mut self, volume: &str) -> Option<String> {
        self.copies.remove(volume);
        self.diverged.remove(volume);
        self.replicas.remove(volume);
        self.due.remove(volume);
        self.volumes.remove(volume)
    }

    /// Returns whether the volume had data. Only a primary keeps its role.
    pub fn replace(&mut self, node: &str, volume: &str, data: String, time: Timestamp) -> bool {
        let had_data = self.retire(volume, time);
        self.volumes.insert(volume.into(), data);
        self.due.insert(volume.into());
        match self.replicas.get_mut(volume) {
            Some(replica) if replica.is_primary(node) => replica.copy = None,
            _ => _ = self.replicas.remove(volume),
        }
        had_data
    }

    /// Reads the roles, as an agent that starts.
    pub fn boot(&mut self, node: &str, now: Duration) {
        for volume in Vec::from_iter(self.replicas.keys().cloned()) {
            self.replicas.get_mut(&volume).unwrap().restart(now);
            self.settle(node, &volume);
            self.due.insert(volume);
        }
    }

    pub fn assign(&mut self, node: &str, new: Assignment, now: Duration) {
        let volume = new.volume.clone();
        if let Some(replica) = self.replicas.get_mut(&volume) {
            if *replica.roles() != new.roles {
                self.due.insert(volume);
            }
            replica.assign(new, node, now);
        } else if !new.roles.former.contains(node) || self.has(&volume) {
            self.due.insert(volume.clone());
            self.replicas.insert(volume, Replica::new(new, now));
        }
    }

    pub fn report(&self, node: &str, volume: &str, now: Duration) -> Report {
        let Some(replica) = self.replicas.get(volume) else { return Report::default() };
        let has_data = self.volumes.contains_key(volume);
        Report {
            roles: Some(replica.roles().clone()),
            path: format!("/{node}/{volume}"),
            silence: replica.silence(now),
            sealed: replica.sealed,
            lost: replica.is_primary(node) && !has_data,
            copy: replica.copy.clone(),
            diverged: self.diverged.get(volume).cloned().unwrap_or_default(),
            ..Report::default()
        }
    }

    /// Makes the data match the role.
    pub fn settle(&mut self, node: &str, volume: &str) {
        let Some(mut replica) = self.replicas.remove(volume) else { return };
        if replica.is_primary(node) {
            self.settle_primary(volume, &mut replica);
        } else {
            self.settle_other(node, volume, &mut replica);
        }
        if !replica.is_released(node) || self.has(volume) {
            self.replicas.insert(volume.into(), replica);
        }
    }

    fn settle_primary(&mut self, volume: &str, replica: &mut Replica) {
        if replica.promoting
            && replica.copy.is_some()
            && let Some(copy) = self.copies.get(volume)
        {
            self.volumes.entry(volume.into()).or_insert(copy.clone());
        }
        if self.volumes.contains_key(volume) {
            replica.promoting = false;
        }
    }

    fn settle_other(&mut self, node: &str, volume: &str, replica: &mut Replica) {
        let copy = self.copies.get(volume);
        let was_superseded = replica.superseded.take().is_some();
        let has_unique_data = match self.volumes.remove(volume) {
            Some(data) => {
                let sent = replica.copy.as_ref();
                let was_sent_to_primary =
                    sent.is_some_and(|sent| replica.is_primary(&sent.standby));
                !was_sent_to_primary || copy != Some(&data)
            }
            None => was_superseded && copy.is_some(),
        };
        if has_unique_data {
            self.diverged.entry(volume.into()).or_default().push(Timestamp::now());
        }
        if replica.is_released(node) {
            self.copies.remove(volume);
        }
        if !self.copies.contains_key(volume) {
            replica.copy = None;
        }
    }
}
