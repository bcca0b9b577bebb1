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

const DEADLINE: Duration = Duration::from_secs(10);
/// Limits on calls and cache entries, because any unauthenticated client can cause both.
const MOST_CALLS: usize = 64;
const MOST_REMEMBERED: usize = 4096;

/// The user and audiences that the webhook returned, or its reason for rejecting the token.
type Verdict = Result<(Identity, Vec<String>), String>;

/// A cached review, shared by all requests with the same token. Empty until the webhook responds.
struct Question {
    asked: Instant,
    verdict: OnceCell<Verdict>,
}

/// The token webhook and its cache of reviews.
pub struct TokenWebhook {
    target: Target,
    config: TokenWebhookConfig,
    calls: Semaphore,
    /// Keyed by the digest of the review, so that no token is stored.
    questions: Mutex<HashMap<[u8; 32], Arc<Question>>>,
}

impl TokenWebhook {
    pub fn new(target: Target, config: TokenWebhookConfig) -> Result<Self, String> {
        require(target.has_tls(), "the server URL must use https, because tokens are sent to it")?;
        Ok(TokenWebhook {
            target,
            config,
            calls: Semaphore::new(MOST_CALLS),
            questions: Mutex::default(),
        })
    }

    /// Reviews a token. Rejections are cached too, but failed calls are not.
    pub async fn review(
        &self,
        client: &WebhookClient,
        token: &str,
        audiences: &[String],
    ) -> Verdict {
        let review = json!({
            "apiVersion": format!("authentication.k8s.io/{}", self.config.version),
            "kind": "TokenReview", "metadata": {}, "spec": {"token": token, "audiences": audiences},
        });
        // The webhook's error is logged, and it may quote the token.
        let hide = |why: String| why.replace(token, "[token]");
        let question = self.question(Sha256::digest(review.to_string()).into());
        let answer = question.verdict.get_or_try_init(|| self.ask(client, &review));
        let answer = tokio::time::timeout(DEADLINE, answer).await;
        match answer
            .unwrap_or_else(|_| Err("timed out waiting for a response".into()))
            .map_err(hide)
        {
            Ok(verdict) => verdict.clone().map_err(hide),
            Err(why) => {
                tracing::warn!(why, "failed to call the token webhook");
                Err(why)
            }
        }
    }

    fn question(&self, digest: [u8; 32]) -> Arc<Question> {
        let is_fresh = |question: &Question| question.asked.elapsed() < self.config.cache_ttl;
        let mut questions = self.questions.lock();
        if let Some(known) = questions.get(&digest).filter(|known| is_fresh(known)) {
            return Arc::clone(known);
        }
        if questions.len() >= MOST_REMEMBERED {
            // Evict invalid tokens first, so that a flood of them does not evict real users.
            let all = std::mem::take(&mut *questions).into_iter();
            let good = all.filter(|(_, q)| is_fresh(q) && matches!(q.verdict.get(), Some(Ok(_))));
            *questions = good.take(MOST_REMEMBERED / 2).collect();
        }
        let question = Arc::new(Question { asked: Instant::now(), verdict: OnceCell::new() });
        questions.insert(digest, Arc::clone(&question));
        question
    }

    async fn ask(&self, client: &WebhookClient, review: &Value) -> Result<Verdict, String> {
        let _call = self.calls.acquire().await;
        let answer =
            client.call(&self.target, review, DEADLINE).await.map_err(|e| e.to_string())?;
        let status = TokenReviewStatus::deserialize(&answer["status"]);
        status.map(verdict).map_err(|error| format!("invalid status in the response: {error}"))
    }
}

fn verdict(status: TokenReviewStatus) -> Verdict {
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
    };
    Ok((identity, status.audiences.unwrap_or_default()))
}
