//! The heartbeats and transfers between fake nodes.

use crate::nodes::State;
use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use rkube_standby::replica::Replica;
use rkube_wire::volumes::standby::Checkpoint;
use std::collections::BTreeMap;
use std::time::Duration;

impl State {
    fn replica(&mut self, node: &str, volume: &str) -> Option<&mut Replica> {
        self.disks.get_mut(node)?.replicas.get_mut(volume)
    }

    /// The volumes that nodes with power send together, by primary, group and standby.
    fn batches(&self) -> BTreeMap<[String; 3], Vec<String>> {
        let mut batches = BTreeMap::<_, Vec<_>>::new();
        for (node, disk) in self.disks.iter().filter(|(node, _)| !self.off.contains(*node)) {
            for (volume, replica) in &disk.replicas {
                if replica.is_primary(node)
                    && let Some(standby) = &replica.roles().standby
                {
                    let key = [node, &replica.assignment.group, standby].map(String::clone);
                    batches.entry(key).or_default().push(volume.clone());
                }
            }
        }
        batches
    }

    /// Returns whether the standby accepts the primary.
    fn beat(&mut self, primary: &str, standby: &str, volume: &str) -> bool {
        let now = self.now;
        let is_on = !self.off.contains(standby);
        let receiver = self.replica(standby, volume);
        let is_accepted = is_on && receiver.is_some_and(|own| own.accept(primary, standby, now));
        let sender = self.replica(primary, volume);
        is_accepted && sender.is_some_and(|own| own.confirm(primary, standby, now))
    }

    /// Advances the nodes' clocks, while they exchange heartbeats.
    pub fn advance(&mut self, time: Duration) {
        self.now += time;
        for ([primary, _, standby], volumes) in self.batches() {
            for volume in volumes {
                self.beat(&primary, &standby, &volume);
            }
        }
    }

    /// Starts the transfers that are due, or all.
    pub fn replicate_all(&mut self, has_interval_passed: bool) {
        for ([primary, ..], volumes) in self.batches() {
            let is_due = volumes.iter().any(|volume| self.disks[&primary].due.contains(volume));
            if is_due || has_interval_passed {
                // The next call tries again.
                let _ = self.replicate(&primary, &volumes);
            }
        }
    }

    /// Updates the standby copies of all of these volumes, or of none.
    pub fn replicate(&mut self, primary: &str, volumes: &[String]) -> Result<()> {
        let time = Timestamp::now();
        let mut snapshots = Vec::new();
        for volume in volumes {
            let roles = self.replica(primary, volume).context("there is no role")?.roles().clone();
            let standby = roles.standby.context("there is no standby")?;
            let data = self.disks[primary].volumes.get(volume).cloned();
            let data = data.context("the data is not on this node")?;
            ensure!(self.beat(primary, &standby, volume), "{standby} does not accept {volume}");
            let snapshot = time.as_nanosecond().to_string();
            snapshots.push((
                volume,
                data,
                Checkpoint { snapshot, time, epoch: roles.epoch, standby },
            ));
        }
        for (volume, data, checkpoint) in snapshots {
            for node in [primary, &checkpoint.standby] {
                let disk = self.disks.get_mut(node).unwrap();
                disk.copies.insert(volume.clone(), data.clone());
                disk.due.remove(volume);
                disk.replicas.get_mut(volume).unwrap().copy = Some(checkpoint.clone());
            }
        }
        Ok(())
    }
}
