//! OpenID discovery of the issuer of service account tokens, for verifiers outside the cluster.

use crate::core::Core;
use crate::http::body::Body;
use crate::http::response;
use crate::service_account::TokenKey;
use http::{HeaderValue, Response, StatusCode, header};
use serde_json::json;
use std::collections::BTreeSet;

/// The path of the OpenID configuration document.
pub const CONFIGURATION_PATH: &str = "/.well-known/openid-configuration";
/// The path of the public keys.
pub const JWKS_PATH: &str = "/openid/v1/jwks";

/// Serves the two issuer discovery paths. Returns `None` for any other path.
pub fn respond(api: &Core, path: &str) -> Option<Response<Body>> {
    let config = &api.config;
    let keys = api.keys.now();
    let (value, content_type) = match path {
        CONFIGURATION_PATH => {
            let address = crate::pki::authority(config.advertise_address, config.secure_port);
            let algorithms: BTreeSet<_> = keys.token_keys().map(TokenKey::algorithm).collect();
            let document = json!({
                "issuer": keys.token_key.issuer(), "jwks_uri": format!("https://{address}{JWKS_PATH}"),
                "response_types_supported": ["id_token"], "subject_types_supported": ["public"],
                "id_token_signing_alg_values_supported": algorithms,
            });
            (document, "application/json")
        }
        JWKS_PATH => {
            let public: Vec<_> = keys.token_keys().map(TokenKey::public).collect();
            (json!({"keys": public}), "application/jwk-set+json")
        }
        _ => return None,
    };
    let mut response = response::json(StatusCode::OK, &value);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("public, max-age=3600"));
    Some(response)
}
