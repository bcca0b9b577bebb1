//! Seals [registry logins](rkube_wire::logins).

use crate::context::Cx;
use crate::core::Core;
use crate::http::body::{self, RequestBody};
use crate::identity::Identity;
use crate::rest;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rkube_api::object::text;
use rkube_api::{ApiError, Reason};
use rkube_store::Key;
use rkube_wire::logins::{self, KEY_BYTES, KEY_FIELD, KEY_SECRET, Logins};
use serde_json::{Value, json};
use std::sync::Arc;

const SECRETS: (&str, &str, &str) = ("", "v1", "secrets");

pub async fn seal(
    api: &Arc<Core>,
    identity: &Identity,
    namespace: &str,
    body: RequestBody,
) -> Result<Value, ApiError> {
    // The parser's message could quote a password.
    let mut all: Logins = serde_json::from_slice(&body::read(body).await?)
        .map_err(|_| ApiError::bad_request("invalid logins"))?;
    let key = key(api).await?;
    for (scope, login) in &mut all {
        *login = logins::seal(&key, &identity.user, (namespace, scope), login)
            .map_err(ApiError::internal)?;
    }
    Ok(json!(all))
}

/// Reads the key, which the first request creates.
async fn key(api: &Arc<Core>) -> Result<Vec<u8>, ApiError> {
    let (namespace, name) = KEY_SECRET;
    loop {
        let view = api.storage.fresh_view().await?;
        if let Some(secret) = super::read(&view, &Key::new("secrets", namespace, name))? {
            return STANDARD.decode(text(&secret["data"][KEY_FIELD])).map_err(ApiError::internal);
        }
        let mut key = [0; KEY_BYTES];
        aws_lc_rs::rand::fill(&mut key).map_err(ApiError::internal)?;
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "immutable": true,
            "metadata": {"namespace": namespace, "name": name}, "data": {KEY_FIELD: STANDARD.encode(key)}});
        let cx = Cx::own(SECRETS, namespace)?;
        match rest::create_value(api, &cx, api.kind(SECRETS)?, secret, false, false).await {
            Err(error) if error.reason != Reason::AlreadyExists => return Err(error),
            _ => {}
        }
    }
}
