//! The front proxy's client certificate, which lets this server pass a user's identity to aggregated servers.
//!
//! All members share one CA. It is stored in a Secret, so that a joining member has it too, and each member issues its
//! own certificate from it. Extension servers read the CA from a ConfigMap.

use crate::pki::renewing::Renewing;
use crate::pki::{self, Pair};
use crate::storage::Storage;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use rkube_store::Key;
use serde_json::Value;
use std::sync::Arc;

/// The namespace of the CA's Secret.
pub const NAMESPACE: &str = "kube-system";
/// The name of the CA's Secret.
pub const CA_SECRET_NAME: &str = "front-proxy-ca";
/// The common name that extension servers accept.
pub const CLIENT_NAME: &str = "front-proxy-client";

/// This member's front proxy certificate, issued on first use.
#[derive(Default)]
pub struct FrontProxy {
    /// The UID of the CA's Secret, and the certificate issued from it.
    issued: Mutex<Option<(String, Arc<Renewing>)>>,
}

impl FrontProxy {
    /// The certificate, or `None` while the CA does not exist.
    pub fn client(&self, storage: &Storage) -> Option<Pair> {
        let object = storage.view().get(&Key::new("secrets", NAMESPACE, CA_SECRET_NAME))?;
        if let Some((uid, own)) = &*self.issued.lock()
            && **uid == *object.header.uid
        {
            return Some(own.pair());
        }
        let ca = read(&serde_json::from_slice(&object.json()).ok()?)?;
        let client = pki::client_by(&ca, CLIENT_NAME).ok()?;
        *self.issued.lock() = Some((object.header.uid.to_string(), Arc::clone(&client)));
        Some(client.pair())
    }
}

/// The certificate and key in a TLS Secret.
pub fn read(secret: &Value) -> Option<Pair> {
    let text = |key: &str| {
        let bytes = STANDARD.decode(secret["data"][key].as_str()?).ok()?;
        String::from_utf8(bytes).ok()
    };
    Some(Pair { certificate: text("tls.crt")?, key: text("tls.key")? })
}
