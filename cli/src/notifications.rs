//! Reads the targets of notifications and their statuses, for `rkubectl notify`.

use crate::client::Http;
use crate::error::{Error, Result, found};
use rkube_api::kinds::{CONFIG_MAP, SECRET};
use rkube_wire::notifications::{OBJECTS, Target};
use serde_json::Value;
use std::collections::BTreeMap;

/// The targets by name. An invalid one is an error that does not repeat its content.
pub async fn targets(http: &Http) -> Result<BTreeMap<String, Result<Target>>> {
    let secret = found(http.get(&SECRET.path(OBJECTS.0, OBJECTS.1)).await)?.unwrap_or_default();
    let mut targets = BTreeMap::new();
    for (name, target) in Target::all(&secret) {
        targets.insert(name, target.map_err(|error| Error::msg(error.to_string())));
    }
    Ok(targets)
}

/// The ConfigMap with the statuses, or null.
pub async fn status_map(http: &Http) -> Result<Value> {
    Ok(found(http.get(&CONFIG_MAP.path(OBJECTS.0, OBJECTS.1)).await)?.unwrap_or_default())
}
