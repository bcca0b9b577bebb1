//! The front proxy: the CA whose clients may say on whose behalf they ask.
//!
//! All members share one CA, which stands in a Secret, so that a member that joins has it too; each
//! makes a certificate of its own with it. Extension servers read from a ConfigMap whom to believe.

use crate::pki::renewing::Renewing;
use crate::pki::{self, Pair};
use crate::storage::Storage;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use rkube_store::Key;
use serde_json::Value;
use std::sync::Arc;

/// Where the CA's Secret lies.
pub const NAMESPACE: &str = "kube-system";
/// Its name.
pub const SECRET: &str = "front-proxy-ca";
/// The name in the certificates that are believed.
pub const CLIENT: &str = "front-proxy-client";

/// A member's certificate, made when it is first needed.
#[derive(Default)]
pub struct FrontProxy {
    /// The uid of the Secret that it was made with, and the certificate.
    made: Mutex<Option<(String, Arc<Renewing>)>>,
}

impl FrontProxy {
    /// The certificate; None as long as there is no CA.
    pub fn client(&self, storage: &Storage) -> Option<Pair> {
        let object = storage.view().get(&Key::new("secrets", NAMESPACE, SECRET))?;
        if let Some((uid, own)) = &*self.made.lock()
            && **uid == *object.header.uid
        {
            return Some(own.pair());
        }
        let ca = read(&serde_json::from_slice(&object.json()).ok()?)?;
        let own = pki::client_by(&ca, CLIENT).ok()?;
        *self.made.lock() = Some((object.header.uid.to_string(), Arc::clone(&own)));
        Some(own.pair())
    }
}

/// The pair in a Secret.
pub fn read(secret: &Value) -> Option<Pair> {
    let text = |key: &str| {
        let bytes = STANDARD.decode(secret["data"][key].as_str()?).ok()?;
        String::from_utf8(bytes).ok()
    };
    Some(Pair { certificate: text("tls.crt")?, key: text("tls.key")? })
}
