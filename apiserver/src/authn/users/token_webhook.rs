//! Webhook token authentication: sends a TokenReview for each token that no other authenticator recognizes.

use crate::config::access::TokenWebhookConfig;
use crate::config::file::require;
use crate::identity::Identity;
use crate::outbound::webhook_client::{Target, WebhookClient};
use k8s_openapi::api::authentication::v1::TokenReviewStatus;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{OnceCell, Semaphore};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits on calls and cache entries, because any unauthenticated client can cause both.
const MAX_CONCURRENT_CALLS: usize = 64;
const MAX_CACHED: usize = 4096;

/// The user and audiences that the webhook returned, or its reason for rejecting the token.
type ReviewResult = Result<(Identity, Vec<String>), String>;

/// A cached review, shared by all requests with the same token. Empty until the webhook responds.
struct CacheEntry {
    created: Instant,
    result: OnceCell<ReviewResult>,
}

/// The token webhook and its cache of reviews.
pub struct TokenWebhook {
    target: Target,
    config: TokenWebhookConfig,
    calls: Semaphore,
    /// Keyed by the digest of the review, so that no token is stored.
    cache: Mutex<HashMap<[u8; 32], Arc<CacheEntry>>>,
}

impl TokenWebhook {
    pub fn new(target: Target, config: TokenWebhookConfig) -> anyhow::Result<Self> {
        require(target.has_tls(), "the server URL must use https, because tokens are sent to it")?;
        Ok(TokenWebhook {
            target,
            config,
            calls: Semaphore::new(MAX_CONCURRENT_CALLS),
            cache: Mutex::default(),
        })
    }

    /// Reviews a token. Rejections are cached too, but failed calls are not.
    pub async fn review(
        &self,
        client: &WebhookClient,
        token: &str,
        audiences: &[String],
    ) -> ReviewResult {
        let review = json!({
            "apiVersion": format!("authentication.k8s.io/{}", self.config.version),
            "kind": "TokenReview", "metadata": {}, "spec": {"token": token, "audiences": audiences},
        });
        // The webhook's error is logged, and it may quote the token.
        let hide = |why: String| why.replace(token, "[token]");
        let entry = self.cache_entry(Sha256::digest(review.to_string()).into());
        let pending = entry.result.get_or_try_init(|| self.call(client, &review));
        let result = tokio::time::timeout(CALL_TIMEOUT, pending).await;
        match result
            .unwrap_or_else(|_| Err("timed out waiting for a response".into()))
            .map_err(hide)
        {
            Ok(outcome) => outcome.clone().map_err(hide),
            Err(why) => {
                tracing::warn!(why, "failed to call the token webhook");
                Err(why)
            }
        }
    }

    fn cache_entry(&self, digest: [u8; 32]) -> Arc<CacheEntry> {
        let is_fresh = |question: &CacheEntry| question.created.elapsed() < self.config.cache_ttl;
        let mut cache = self.cache.lock();
        if let Some(known) = cache.get(&digest).filter(|known| is_fresh(known)) {
            return Arc::clone(known);
        }
        if cache.len() >= MAX_CACHED {
            // Evict invalid tokens first, so that a flood of them does not evict real users.
            let entries = std::mem::take(&mut *cache).into_iter();
            let good =
                entries.filter(|(_, q)| is_fresh(q) && matches!(q.result.get(), Some(Ok(_))));
            *cache = good.take(MAX_CACHED / 2).collect();
        }
        let entry = Arc::new(CacheEntry { created: Instant::now(), result: OnceCell::new() });
        cache.insert(digest, Arc::clone(&entry));
        entry
    }

    async fn call(&self, client: &WebhookClient, review: &Value) -> Result<ReviewResult, String> {
        let _call = self.calls.acquire().await;
        let response =
            client.call(&self.target, review, CALL_TIMEOUT).await.map_err(|e| e.to_string())?;
        let status = TokenReviewStatus::deserialize(&response["status"]);
        status
            .map(review_result)
            .map_err(|error| format!("invalid status in the response: {error}"))
    }
}

fn review_result(status: TokenReviewStatus) -> ReviewResult {
    if status.authenticated != Some(true) {
        return Err(status
            .error
            .unwrap_or_else(|| "the webhook did not authenticate the token".into()));
    }
    let user = status.user.unwrap_or_default();
    let identity = Identity {
        user: user.username.unwrap_or_default(),
        groups: user.groups.unwrap_or_default(),
        uid: user.uid.unwrap_or_default(),
        extra: user.extra.unwrap_or_default(),
        ..Identity::default()
    };
    Ok((identity, status.audiences.unwrap_or_default()))
}
