//! Claims and volumes: a volume belongs to one claim from when the claim names it until it is released. Neither a
//! rollout nor an eviction deletes a claim.

use super::{Invariant, State, uid};
use crate::history::{Change, Event, name_of};
use crate::rest::is_terminating;
use serde_json::Value;

pub struct Claims;

impl Invariant for Claims {
    fn take(
        &mut self,
        now: &State,
        event: &Event,
        old: Option<&Value>,
        violations: &mut Vec<String>,
    ) {
        match event.kind {
            "PersistentVolumeClaim" if event.change != Change::Deleted => {
                violations.extend(without_volume(now, &event.object));
                let goes =
                    old.is_some_and(|old| !is_terminating(old)) && is_terminating(&event.object);
                if goes && (now.is_calm || now.is_drain) {
                    violations.push("deleted without a user request".into());
                }
            }
            "PersistentVolume" => {
                let holder =
                    |volume: &Value| volume["spec"]["claimRef"]["uid"].as_str().map(str::to_owned);
                let before = old.and_then(holder);
                let after = holder(&event.object);
                if before.is_some() && after.is_some() && before != after {
                    violations.push(format!("went from claim {before:?} to {after:?}"));
                }
            }
            _ => {}
        }
    }
}

/// Detects a claim that names a volume bound to another claim.
fn without_volume(now: &State, claim: &Value) -> Option<String> {
    let named = claim["spec"]["volumeName"].as_str()?;
    let volume = now.all("PersistentVolume").find(|volume| name_of(volume).1 == named);
    let holder = volume.map_or(&Value::Null, |volume| &volume["spec"]["claimRef"]["uid"]);
    (holder != uid(claim)).then(|| format!("its volume {named} is that of {holder}"))
}
