//! The claims and volumes that would be deleted.

use super::changes::deleted;
use super::{Outcome, Writer};
use crate::object::{self, CLAIMS, VOLUMES, reference, version_in};
use rkube_api::object::text;
use rkube_apiserver::plans::{Key, View};
use rkube_wire::plan::DeletedVolume;
use rkube_wire::volumes::Status;
use serde_json::Value;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

pub fn write(outcome: &Outcome, writer: &mut Writer) {
    // The last version decides, because the plan may also change a reclaim policy.
    let volumes = outcome.changes.iter().map(|change| change.object());
    let volumes = volumes.filter(|object| *object.key.resource == *VOLUMES);
    let last: BTreeMap<&str, _> = volumes.map(|volume| (&*volume.key.name, volume)).collect();
    let deletes_data = |name: &str| {
        let volume = match last.get(name) {
            Some(volume) => object::json(volume),
            None => object::get(&outcome.end, VOLUMES, "", name),
        };
        volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
    };
    // A volume of the directory class has no size limit, so its capacity means nothing.
    let capacity = |object: &Value, part: &str| {
        if object["spec"]["storageClassName"] == rkube_api::extensions::docker::DIRECTORY_CLASS {
            return None;
        }
        object[part]["capacity"]["storage"].as_str().map(str::to_owned)
    };

    let mut listed = HashSet::new();
    for claim in deleted(outcome, |key: &Key| *key.resource == *CLAIMS) {
        let value = object::json(&claim);
        let is_bound = value["status"]["phase"] == "Bound";
        let volume = is_bound.then(|| text(&value["spec"]["volumeName"]));
        let entry = DeletedVolume {
            claim: Some(reference(&claim)),
            volume: volume.map(str::to_owned),
            capacity: capacity(&value, "status"),
            data_deleted: volume.is_some_and(deletes_data),
            last_backup: Status::of(&value).last_time(),
            deferred: version_in(&outcome.end, &claim).is_some(),
        };
        listed.extend(entry.volume.clone());
        writer.add(|report| &mut report.volumes, &[&claim], entry);
    }
    let mut volumes = deleted(outcome, |key: &Key| *key.resource == *VOLUMES);
    // The simulation does not delete these volumes: it runs no external provisioner, and a pod that uses a terminating
    // claim keeps running.
    let doomed = last.values().filter(|volume| {
        let name = &volume.key.name;
        is_doomed(&outcome.end, name) && !is_doomed(outcome.fork.base(), name)
    });
    volumes.extend(doomed.map(|volume| Arc::clone(volume)));
    for volume in volumes.into_iter().filter(|volume| listed.insert(volume.key.name.to_string())) {
        let entry = DeletedVolume {
            claim: None,
            volume: Some(volume.key.name.to_string()),
            capacity: capacity(&object::json(&volume), "spec"),
            data_deleted: deletes_data(&volume.key.name),
            last_backup: None,
            deferred: version_in(&outcome.end, &volume).is_some(),
        };
        writer.add(|report| &mut report.volumes, &[&volume], entry);
    }
}

/// Whether a volume is to be deleted, because its claim is gone or terminating.
fn is_doomed(view: &View, name: &str) -> bool {
    let volume = object::get(view, VOLUMES, "", name);
    let holder = &volume["spec"]["claimRef"];
    let claim = object::get(view, CLAIMS, text(&holder["namespace"]), text(&holder["name"]));
    let is_held = claim["metadata"]["uid"] == holder["uid"]
        && claim["metadata"]["deletionTimestamp"].is_null();
    volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
        && holder["uid"].is_string()
        && !is_held
}
