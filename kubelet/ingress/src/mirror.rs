//! Mirrors requests to backends whose responses are discarded. No client waits for a mirror: a copy that falls behind
//! is aborted, and at the concurrency limit no copy is sent.

use crate::body::Upload;
use crate::forward::{Delivery, forward};
use crate::listeners::Target;
use crate::pool::Pool;
use crate::routing::Routing;
use http::{Request, header::UPGRADE, request::Parts};
use http_body_util::BodyExt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The limit for mirrored requests in flight in one thread.
const MAX_IN_FLIGHT: usize = 128;
const MIRROR_TIMEOUT: Duration = Duration::from_secs(30);

/// The mirrored requests of one thread.
pub struct Mirrors {
    pool: Arc<Pool>,
    permits: Arc<Semaphore>,
}

impl Mirrors {
    pub fn new(pool: Arc<Pool>) -> Self {
        Mirrors { pool, permits: Arc::new(Semaphore::new(MAX_IN_FLIGHT)) }
    }

    /// Sends a request to those mirrors of a rule that sample it.
    pub fn send(
        &self,
        routing: &Arc<Routing>,
        target: &Target,
        client: IpAddr,
        head: &Parts,
        body: &mut Upload,
    ) {
        // An upgraded connection is a two-way stream, which cannot be mirrored.
        if target.mirrors.is_empty() || head.headers.contains_key(UPGRADE) {
            return;
        }
        for (mirror, backend) in target.action.mirrors.iter().zip(&target.mirrors) {
            let Some(backend) = *backend else { continue };
            if !mirror.takes(rand::random()) {
                continue;
            }
            let Ok(permit) = self.permits.clone().try_acquire_owned() else { return };
            let request = Request::from_parts(head.clone(), body.tee());
            let pool = self.pool.clone();
            let routing = routing.clone();
            tokio::spawn(tokio::time::timeout(MIRROR_TIMEOUT, async move {
                let _permit = permit;
                match forward(&pool, &routing.running[backend], &mut Delivery::new(client), request)
                    .await
                {
                    // Drain the response so that the connection can be reused.
                    Ok(mut response) => while let Some(Ok(_)) = response.frame().await {},
                    Err(failure) => tracing::debug!(?failure, "failed to mirror a request"),
                }
            }));
        }
    }
}
