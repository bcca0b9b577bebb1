//! Reads the targets of notifications and their statuses, for `rkubectl notify` and for the leader.

use crate::client::Http;
use crate::error::{Error, Result, found};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rkube_api::kinds::{CONFIG_MAP, SECRET};
use rkube_report::notifications::{OBJECTS, Target, name_of};
use serde_json::Value;
use std::collections::BTreeMap;

/// The targets by name. An invalid one is an error that does not repeat its content.
pub async fn targets(http: &Http) -> Result<BTreeMap<String, Result<Target>>> {
    let secret = found(http.get(&SECRET.path(OBJECTS.0, OBJECTS.1)).await)?.unwrap_or_default();
    let parse = |(key, encoded): (&String, &Value)| {
        let json = encoded.as_str().and_then(|encoded| STANDARD.decode(encoded).ok());
        let target = json.and_then(|json| serde_json::from_slice(&json).ok());
        let invalid = || Error::msg("its settings are invalid; add it again");
        Some((name_of(key)?.to_owned(), target.ok_or_else(invalid)))
    };
    Ok(secret["data"].as_object().into_iter().flatten().filter_map(parse).collect())
}

/// The ConfigMap with the statuses, or null.
pub async fn status_map(http: &Http) -> Result<Value> {
    Ok(found(http.get(&CONFIG_MAP.path(OBJECTS.0, OBJECTS.1)).await)?.unwrap_or_default())
}
