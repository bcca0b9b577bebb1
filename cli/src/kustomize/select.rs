//! Selects the objects that a patch or a replacement targets.

use crate::kustomize::resource::Res;
use rkube_api::selector::LabelSelector;
use serde_json::Value;

/// Whether an object matches a target. Fields that the target omits match anything.
pub fn fits(res: &Res, target: &Value) -> Result<bool, String> {
    let text = |field: &str| target[field].as_str().filter(|t| !t.is_empty());
    let names = |own: Vec<&str>, wanted: &str| -> Result<bool, String> {
        // Names are regular expressions, anchored at both ends.
        let pattern =
            regex::Regex::new(&format!("^(?:{wanted})$")).map_err(|e| format!("{wanted}: {e}"))?;
        Ok(own.iter().any(|n| pattern.is_match(n)))
    };
    for (field, own) in [("group", res.group()), ("version", res.version()), ("kind", res.kind())] {
        if let Some(wanted) = text(field)
            && !names(vec![own], wanted)?
        {
            return Ok(false);
        }
    }
    if let Some(wanted) = text("name") {
        let mut own: Vec<&str> = res.previous_names.iter().map(|(n, _)| n.as_str()).collect();
        own.push(res.name());
        if !names(own, wanted)? {
            return Ok(false);
        }
    }
    if let Some(wanted) = text("namespace") {
        let mut namespaces: Vec<&str> =
            res.previous_names.iter().map(|(_, n)| n.as_str()).collect();
        namespaces.push(res.namespace());
        if namespaces.iter().all(|n| n.is_empty()) {
            namespaces.push("default");
        }
        if !names(namespaces, wanted)? {
            return Ok(false);
        }
    }
    for (field, place) in [("labelSelector", "labels"), ("annotationSelector", "annotations")] {
        if let Some(wanted) = text(field) {
            let selector = LabelSelector::parse(wanted).map_err(|e| e.to_string())?;
            let none = serde_json::Map::new();
            if !selector.matches(res.object["metadata"][place].as_object().unwrap_or(&none)) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}
