//! Authenticates the tokens of [`rkube_wire::users`], and notices when a connection's token stops being valid.

use crate::identity::Identity;
use crate::storage::Storage;
use jiff::Timestamp;
use rkube_store::{Key, Scope, View};
use rkube_wire::users::{NAMESPACE, User, digest, is_suspended, name_in, secret_name};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;

/// The longest sleep before an expiry, because the wall clock may jump.
const MAX_SLEEP: Duration = Duration::from_secs(60);

/// A user's name, and the digest of a token.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Credential(String, String);

impl Credential {
    /// `None` for other kinds of tokens.
    pub fn of(token: &str) -> Option<Self> {
        let name = name_in(token)?.into();
        Some(Credential(name, digest(token)))
    }

    /// `None` if the credential is not valid.
    fn time_left(&self, view: &View) -> Option<Duration> {
        let secret = view.get(&Key::new("secrets", NAMESPACE, &secret_name(&self.0)))?;
        let secret = serde_json::from_slice(&secret.json()).ok()?;
        if is_suspended(&secret) {
            return None;
        }
        let user = User::of(&secret)?;
        let left = user.expires.duration_since(Timestamp::now());
        (user.digest == self.1 && left.is_positive()).then(|| left.unsigned_abs())
    }

    pub fn identify(&self, view: &View) -> Option<Identity> {
        self.time_left(view).map(|_| Identity::new(&self.0, []))
    }
}

/// A request extension with the credentials that were accepted on its connection. A proxy's connection has several.
#[derive(Clone, Default)]
pub struct Accepted(watch::Sender<BTreeSet<Credential>>);

impl Accepted {
    pub fn add(&self, credential: Credential) {
        self.0.send_if_modified(|credentials| credentials.insert(credential));
    }

    /// Completes once one of the credentials is revoked or has expired.
    pub async fn revocation(self, storage: Storage) {
        let mut accepted = self.0.subscribe();
        // The sender lives as long as `self`.
        let _ = accepted.wait_for(|credentials| !credentials.is_empty()).await;
        loop {
            let (left, revision) = {
                let credentials = accepted.borrow_and_update();
                let view = storage.view();
                (
                    credentials
                        .iter()
                        .map(|credential| credential.time_left(&view))
                        .min()
                        .flatten(),
                    view.revision(),
                )
            };
            let Some(left) = left else { return };
            let wait = async {
                tokio::select! {
                    () = storage.changed(Scope::namespace("secrets", NAMESPACE), revision) => {}
                    () = tokio::time::sleep(left.min(MAX_SLEEP)) => {}
                    _ = accepted.changed() => {}
                }
            };
            // Boxed, because every connection has this future, and few get here.
            Box::pin(wait).await;
        }
    }
}
