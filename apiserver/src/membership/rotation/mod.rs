//! `/rkube/v1/keys`: reports and advances the rotation of the shared keys.
//!
//! Any member can advance a rotation by writing the next generation of keys to the store. Each member saves that
//! generation and acknowledges it. The next step waits for all acknowledgements, so members are never more than one
//! step apart, and a member that is down or too old blocks the rotation instead of being locked out by it.

mod record;

pub use record::records;

use crate::authn::join_token;
use crate::core::Core;
use crate::http::body::{self, Body, RequestBody};
use crate::http::negotiate::PLAIN;
use crate::http::response;
use crate::identity::Identity;
use crate::pki::shared_keys::{self, SharedKeys, Stage};
use crate::pki::{self, PkiError};
use crate::storage::Proposed;
use crate::storage::origin::Origin;
use http::{Method, Request, Response, StatusCode};
use jiff::Timestamp;
use rkube_api::{ApiError, Reason};
use rkube_store::{Scope, View, Write};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::time::Duration;

/// A GET returns the [`Status`], and a POST takes a [`Step`].
pub const PATH: &str = "/rkube/v1/keys";
/// The client that the history names for a rotation's writes.
const CLIENT: &str = "key-rotation";
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A key that can be rotated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SharedKey {
    /// The certificate authority.
    Ca,
    /// The service account signing key.
    TokenKey,
}

/// A request to advance a rotation by one step.
#[derive(Serialize, Deserialize)]
pub struct Step {
    pub key: SharedKey,
    /// The generation to advance from, so that a retried request does not take a second step.
    pub generation: u64,
}

/// The state of the rotations. It holds for the whole cluster if no member is behind.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// The number of rotation steps taken so far.
    pub generation: u64,
    /// The stage of the CA rotation, if one is in progress.
    pub ca: Option<Stage>,
    /// The hash of the signing CA, as in join tokens.
    pub ca_hash: String,
    /// The stage of the service account key rotation, if one is in progress.
    pub token_key: Option<Stage>,
    /// The names of the members that lack the newest generation.
    pub members_behind: Vec<String>,
}

/// Handles the request. The caller is already authorized.
pub(crate) async fn handle(
    api: &Core,
    identity: &Identity,
    request: Request<RequestBody>,
) -> Response<Body> {
    let work = async {
        match *request.method() {
            Method::GET => {
                let view = api.storage.fresh_view().await?;
                Ok(json!(status(api, &view, &api.pki().shared_keys())?))
            }
            Method::POST => {
                let step = serde_json::from_slice(&body::read(request.into_body()).await?)
                    .map_err(|e| {
                        ApiError::bad_request(format!("failed to decode the rotation step: {e}"))
                    })?;
                let origin = Origin::user(identity, CLIENT.into(), "update", "");
                Ok(json!({"generation": advance(api, &step, origin).await?}))
            }
            _ => Err(response::method_not_allowed()),
        }
    };
    match work.await {
        Ok(value) => response::json(StatusCode::OK, &value),
        Err(error) => response::error(&error, PLAIN),
    }
}

fn status(api: &Core, view: &View, keys: &SharedKeys) -> Result<Status, ApiError> {
    let newest = record::newest(view).generation;
    let behind = api.storage.members().into_iter().filter(|m| record::held_by(view, m.id) < newest);
    Ok(Status {
        generation: keys.rotation.generation,
        ca: keys.rotation.ca.as_ref().map(|other| other.stage),
        ca_hash: pki::certificate_hash(&keys.ca_certificate).map_err(ApiError::internal)?,
        token_key: keys.rotation.token_key.as_ref().map(|other| other.stage),
        members_behind: behind.map(|member| member.info.name).collect(),
    })
}

/// Advances a rotation by one step and returns the new generation.
async fn advance(api: &Core, step: &Step, origin: Origin) -> Result<u64, ApiError> {
    let conflict = |why: &str| Err(ApiError::new(Reason::Conflict, why));
    let changed = "the keys were changed concurrently";
    let view = api.storage.fresh_view().await?;
    let keys = api.pki().shared_keys();
    let status = status(api, &view, &keys)?;
    if !status.members_behind.is_empty() {
        let names = status.members_behind.join(", ");
        return conflict(&format!(
            "these members have not applied the previous rotation step: {names}"
        ));
    }
    if status.generation != step.generation {
        return conflict(changed);
    }
    let next = next(keys, step.key, Timestamp::now()).map_err(ApiError::internal)?;
    let (unchanged, put) = record::replace_newest(&view, &next)?;
    let mut writes = vec![put];
    if step.key == SharedKey::Ca && status.ca.is_none() {
        // Delete the join tokens. They pin the old CA, and anyone with the old CA's key may have read a token that
        // would obtain the new one.
        let secrets = Scope::namespace("secrets", join_token::NAMESPACE);
        let prefix = join_token::secret_name("");
        let tokens = view.range(&secrets, None).filter(|o| o.key.name.starts_with(&prefix));
        writes.extend(tokens.map(|token| Write::Delete(token.key.clone())));
    }
    match api.storage.propose(origin, vec![unchanged], writes).await? {
        Proposed::Applied(_) => Ok(next.rotation.generation),
        Proposed::PreconditionFailed { .. } => conflict(changed),
    }
}

/// Advances the rotation of `which` by one step and returns the next generation of keys.
fn next(mut keys: SharedKeys, which: SharedKey, now: Timestamp) -> Result<SharedKeys, PkiError> {
    let old = keys.ca();
    let rotation = &mut keys.rotation;
    rotation.generation += 1;
    match which {
        SharedKey::TokenKey => {
            let signs = &mut keys.service_account_key;
            shared_keys::step(signs, &mut rotation.token_key, pki::make_token_key, now)?;
        }
        SharedKey::Ca => {
            // Clients select a CA by its name, so each generation needs a different one.
            let make = || pki::make_ca(&format!("rkube-ca-{}", rotation.generation), now.into());
            let mut signs = old.clone();
            shared_keys::step(&mut signs, &mut rotation.ca, make, now)?;
            if signs != old {
                rotation.cross_certificate = pki::cross_sign(&signs, &old, now.into())?;
            }
            keys.ca_certificate = signs.certificate;
            keys.ca_key = signs.key;
        }
    }
    Ok(keys)
}

/// Adopts each new generation of keys from the store.
pub(crate) async fn follow(api: &Core) {
    loop {
        let revision = api.storage.view().revision();
        match catch_up(api).await {
            Ok(()) => api.storage.changed(records(), revision).await,
            Err(error) => {
                tracing::warn!(%error, "failed to adopt the rotated cluster keys");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

async fn catch_up(api: &Core) -> Result<(), ApiError> {
    let view = api.storage.view();
    let local_id = api.storage.identity().member_id;
    let newest = record::newest(&view);
    if api.keys.now().generation < newest.generation {
        let next = newest.open(&api.pki().shared_keys()).ok_or_else(|| {
            ApiError::internal(
                "cannot decrypt the new keys: this member's keys are out of date; copy server/pki from \
                 another member",
            )
        })?;
        let keys = api.keys.clone();
        let config = api.config.clone();
        let adopted = tokio::task::spawn_blocking(move || keys.adopt(&config, &next)).await;
        adopted.map_err(ApiError::internal)?.map_err(ApiError::internal)?;
        tracing::info!(generation = newest.generation, "adopted the rotated cluster keys");
    }
    if record::held_by(&view, local_id) < newest.generation {
        let writes = vec![record::acknowledge(local_id, newest.generation)?];
        api.storage.propose(Origin::task(CLIENT, "update"), Vec::new(), writes).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::record::KeyGeneration;
    use super::*;
    use crate::config::ApiServerConfig;
    use crate::pki::Pki;
    use std::time::SystemTime;

    #[test]
    fn each_generation_decrypts_the_next_and_survives_a_crash() {
        let dir = tempfile::tempdir().unwrap();
        let config = ApiServerConfig::new(dir.path());
        let open = || Pki::open(&config, SystemTime::now()).unwrap().shared_keys();
        let first = open();
        let mut last = open();
        for which in [SharedKey::Ca, SharedKey::TokenKey].repeat(3) {
            let keys = next(last.clone(), which, Timestamp::now()).unwrap();
            let record = KeyGeneration::seal(&keys).unwrap();
            assert!(record.open(&last).as_ref() == Some(&keys));
            assert_eq!(record.open(&first).is_some(), keys.ca() == first.ca());
            keys.save(&config.pki_dir()).unwrap();
            std::fs::write(config.pki_dir().join("ca.crt"), &last.ca_certificate).unwrap();
            assert!(open() == keys);
            assert_eq!(pki::ca_in(&config).unwrap().as_ref(), Some(&keys.ca_certificate));
            last = keys;
        }
        assert!(last.ca() != first.ca() && last.service_account_key != first.service_account_key);
        assert!(last.rotation.ca.is_none() && last.rotation.token_key.is_none());
    }
}
