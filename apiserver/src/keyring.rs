//! The keys and TLS configurations derived from the cluster's shared keys. They are replaced as a whole with each
//! generation.

use crate::config::ApiServerConfig;
use crate::pki::shared_keys::SharedKeys;
use crate::pki::tls::{self, ServerTls};
use crate::pki::{Pki, PkiError};
use crate::service_account::TokenKey;
use crate::service_account::claims::Claims;
use rustls::ClientConfig;
use std::sync::Arc;
use std::time::SystemTime;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// One generation of keys.
pub struct Keys {
    pub generation: u64,
    /// CAs and certificates.
    pub pki: Arc<Pki>,
    /// The service account signing key.
    pub token_key: TokenKey,
    /// A second key whose tokens are accepted during a rotation.
    other_token_key: Option<TokenKey>,
    /// The TLS configuration for serving clients.
    pub tls: ServerTls,
    /// The TLS configuration for connecting to kubelets.
    pub kubelet_tls: Arc<ClientConfig>,
    /// Cancelled once one of these keys is retired.
    pub distrusted: CancellationToken,
}

impl Keys {
    fn open(
        config: &ApiServerConfig,
        distrusted: CancellationToken,
    ) -> Result<Arc<Self>, PkiError> {
        let pki = Arc::new(Pki::open(config, SystemTime::now())?);
        let SharedKeys { service_account_key, rotation, .. } = pki.shared_keys();
        let token_key = |pem: &str| TokenKey::new(pem, &config.cluster_domain);
        Ok(Arc::new(Keys {
            generation: rotation.generation,
            token_key: token_key(&service_account_key)?,
            other_token_key: rotation.token_key.map(|other| token_key(&other.key)).transpose()?,
            tls: ServerTls::new(&pki)?,
            kubelet_tls: tls::kubelet_client_config(&pki)?,
            pki,
            distrusted,
        }))
    }

    /// All keys whose tokens are accepted.
    pub fn token_keys(&self) -> impl Iterator<Item = &TokenKey> {
        [&self.token_key].into_iter().chain(&self.other_token_key)
    }

    /// The claims of a token, if one of the token keys has signed it.
    pub fn verify(&self, token: &str) -> Option<Arc<Claims>> {
        self.token_keys().find_map(|key| key.verify(token))
    }
}

/// The current generation of keys. Clones share it.
#[derive(Clone)]
pub struct Keyring(watch::Sender<Arc<Keys>>);

impl Keyring {
    /// Loads or creates the keys and certificates; see [`Pki::open`].
    pub fn open(config: &ApiServerConfig) -> Result<Self, PkiError> {
        Ok(Keyring(watch::Sender::new(Keys::open(config, CancellationToken::new())?)))
    }

    /// The current generation.
    pub fn now(&self) -> Arc<Keys> {
        Arc::clone(&self.0.borrow())
    }

    /// Completes at the first change after this call.
    pub fn changed(&self) -> impl Future<Output = ()> + Send + use<> {
        let sender = self.0.clone();
        let mut keys = sender.subscribe();
        async move {
            // Cannot fail while a sender exists.
            let _ = keys.changed().await;
            drop(sender);
        }
    }

    /// Saves the next generation of keys and switches to it.
    pub fn adopt(&self, config: &ApiServerConfig, next: &SharedKeys) -> Result<(), PkiError> {
        let last = self.now();
        let was = last.pki.shared_keys().rotation;
        let drops_a_key = was.ca.is_some() && next.rotation.ca.is_none()
            || was.token_key.is_some() && next.rotation.token_key.is_none();
        next.save(&config.pki_dir())?;
        let distrusted =
            if drops_a_key { CancellationToken::new() } else { last.distrusted.clone() };
        self.0.send_replace(Keys::open(config, distrusted)?);
        if drops_a_key {
            last.distrusted.cancel();
        }
        Ok(())
    }
}
