//! The claims, ConfigMaps and Secrets that an application uses. The contents of the latter two are never requested.

use super::card::Card;
use crate::app::Workload;
use crate::page::Page;
use crate::source::Missing;
use crate::ui::Tone;
use crate::views::volumes::{copy, protection};
use crate::{icons, usage};
use rkube_api::extensions::docker::DIRECTORY_CLASS;
use rkube_api::kinds::{self, Kind};
use rkube_api::object::references::of_pod;
use rkube_api::object::{is_terminating, text};
use rkube_why::ObjectRef;
use rkube_wire::volumes::standby;
use serde::de::IgnoredAny;
use serde_json::Value;
use std::collections::BTreeMap;

/// The state of an object that exists. Only a claim has a phase and a size.
#[derive(Clone, Default, PartialEq)]
struct State {
    phase: String,
    size: String,
    standby: Option<standby::Status>,
}

/// The objects that a workload's pod template refers to, each with whether all of its uses are optional.
pub fn used_by(workload: &Workload) -> BTreeMap<ObjectRef, bool> {
    let mut used = BTreeMap::new();
    for reference in of_pod(&workload.template()["spec"]) {
        // Admission mounts this ConfigMap in all pods.
        if reference.name != "kube-root-ca.crt" {
            let object =
                ObjectRef::new(reference.target.into(), &workload.object.namespace, reference.name);
            *used.entry(object).or_insert(true) &= reference.is_optional;
        }
    }
    used
}

pub fn card(page: &Page, object: &ObjectRef, is_optional: bool) -> Card {
    let (icon, label, state) = match object.kind.as_str() {
        "ConfigMap" => (icons::CONFIG, "ConfigMap", existence(page, kinds::CONFIG_MAP, object)),
        "Secret" => (icons::LOCK, "Secret", existence(page, kinds::SECRET, object)),
        _ => (icons::VOLUME, "Claim", claim(page, object)),
    };
    let card = Card::new(icon, &object.name, Some(page.route.link_to(object))).kind(label);
    match state {
        Ok(Some(State { size, standby: Some(status), phase })) if phase == "Bound" => {
            let (tone, state) = protection(&status);
            card.status(tone, state).fact(size).fact(copy(&status))
        }
        Ok(Some(State { phase, size, .. })) => {
            let tone = match phase.as_str() {
                "" | "Bound" => Tone::Ok,
                "Pending" | "Terminating" => Tone::Warning,
                _ => Tone::Error,
            };
            card.status(tone, phase).fact(size)
        }
        Ok(None) if is_optional => card.status(Tone::Neutral, "Missing").fact("optional"),
        Ok(None) => card.status(Tone::Error, "Missing"),
        Err(missing) => card.status(Tone::Neutral, unknown(&missing)),
    }
}

/// The status of a card whose object could not be read.
fn unknown(missing: &Missing) -> &'static str {
    match missing.error() {
        None => "",
        Some(error) if error.is_forbidden() => "Access denied",
        Some(_) => "Unknown",
    }
}

fn key(object: &ObjectRef) -> (String, String) {
    (object.namespace.clone(), object.name.clone())
}

/// The rows of a table have only metadata.
fn existence(page: &Page, kind: Kind, object: &ObjectRef) -> Result<Option<State>, Missing> {
    let all = page.table(&kind.collection(&object.namespace), |_: IgnoredAny| Some(()))?;
    Ok(all.items.get(&key(object)).map(|()| State::default()))
}

fn claim(page: &Page, object: &ObjectRef) -> Result<Option<State>, Missing> {
    let all = page.watch(&kinds::CLAIM.collection(&object.namespace), |claim: Value| {
        let phase = text(&claim["status"]["phase"]);
        let phase = if is_terminating(&claim) { "Terminating" } else { phase };
        let size = if claim["spec"]["storageClassName"] == DIRECTORY_CLASS {
            "no size limit".into()
        } else {
            usage::size_text(text(&claim["status"]["capacity"]["storage"]))
        };
        Some(State { phase: phase.into(), size, standby: standby::Status::of(&claim) })
    })?;
    Ok(all.items.get(&key(object)).cloned())
}
