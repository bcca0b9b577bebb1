//! Creates the front proxy CA and publishes the CAs that extension API servers must trust.

use crate::core::Core;
use crate::leader::ensure::{amend, ensure};
use crate::outbound::front_proxy::{CA_SECRET_NAME, CLIENT_NAME, NAMESPACE, read};
use crate::pki;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rkube_api::ApiError;
use rkube_store::Key;
use serde_json::json;
use std::sync::Arc;
use std::time::SystemTime;

const CONFIG_MAP: &str = "extension-apiserver-authentication";

/// Creates the CA if it is missing, and updates the `extension-apiserver-authentication` ConfigMap.
pub async fn publish(api: &Arc<Core>, term: u64) -> Result<(), ApiError> {
    let key = Key::new("secrets", NAMESPACE, CA_SECRET_NAME);
    if api.storage.view().get(&key).is_none() {
        let ca = pki::make_ca("rkube-front-proxy-ca", SystemTime::now());
        let ca = ca.map_err(ApiError::internal)?;
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls",
            "metadata": {"name": CA_SECRET_NAME},
            "data": {"tls.crt": STANDARD.encode(&ca.certificate), "tls.key": STANDARD.encode(&ca.key)},
        });
        ensure(api, term, ("", "v1", "secrets"), NAMESPACE, secret).await?;
    }
    let secret = api.storage.view().get(&key);
    let ca = secret.and_then(|o| read(&serde_json::from_slice(&o.json()).ok()?));
    let ca =
        ca.ok_or_else(|| ApiError::internal("cannot read the front proxy CA from its Secret"))?;
    let config = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": CONFIG_MAP},
        "data": {
            "client-ca-file": api.pki().bundle(),
            "requestheader-client-ca-file": ca.certificate,
            "requestheader-allowed-names": json!([CLIENT_NAME]).to_string(),
            "requestheader-extra-headers-prefix": r#"["X-Remote-Extra-"]"#,
            "requestheader-group-headers": r#"["X-Remote-Group"]"#,
            "requestheader-uid-headers": r#"["X-Remote-Uid"]"#,
            "requestheader-username-headers": r#"["X-Remote-User"]"#,
        },
    });
    let maps = ("", "v1", "configmaps");
    ensure(api, term, maps, NAMESPACE, config.clone()).await?;
    amend(api, term, maps, (NAMESPACE, CONFIG_MAP), &|new| {
        for entry in ["client-ca-file", "requestheader-client-ca-file"] {
            new["data"][entry] = config["data"][entry].clone();
        }
    })
    .await
}
