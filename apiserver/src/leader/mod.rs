//! The API server's leader-only tasks.
//!
//! Every write carries the leader term, so a former leader's in-flight writes are rejected. The tasks start with each
//! term and are cancelled at its end. A task that fails is restarted without affecting the others.

mod api_services;
mod authorities;
pub mod bootstrap;
mod cluster_dns;
pub mod default_objects;
mod definitions;
mod endpoints;
mod ensure;
mod expiry;
mod front_proxy;
mod ip_addresses;
mod roles;

use crate::core::Core;
use futures::future::{BoxFuture, join_all};
use rkube_store::Leadership;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The current term, if this member is the leader.
pub fn term_of(leadership: &Leadership) -> Option<u64> {
    leadership.leads.then_some(leadership.term)
}

/// Publishes the term whenever this member gains or loses leadership.
pub async fn publish_terms(
    mut leadership: watch::Receiver<Leadership>,
    terms: watch::Sender<Option<u64>>,
) {
    loop {
        let term = term_of(&leadership.borrow_and_update());
        terms.send_if_modified(|was| std::mem::replace(was, term) != term);
        if leadership.changed().await.is_err() {
            // The store is closed.
            terms.send_replace(None);
            return;
        }
    }
}

/// Runs the leader-only tasks whenever this member leads, until the server stops.
pub async fn run(api: Arc<Core>, mut terms: watch::Receiver<Option<u64>>) {
    loop {
        let term = tokio::select! {
            () = api.stopping.cancelled() => return,
            term = terms.wait_for(Option::is_some) => match term {
                Ok(term) => *term,
                Err(_) => return,
            },
        };
        let Some(number) = term else { continue };
        tokio::select! {
            () = api.stopping.cancelled() => return,
            _ = terms.wait_for(|now| *now != term) => {}
            () = work(&api, number) => {}
        }
    }
}

async fn work(api: &Arc<Core>, term: u64) {
    while let Err(error) = bootstrap::create_bootstrap_objects(api, term).await {
        tracing::warn!(term, %error, "failed to create the bootstrap objects, will retry");
        tokio::time::sleep(RETRY_DELAY).await;
    }
    supervise_all(api, term, &LOOPS).await;
}

/// Runs those tasks on the copy of a plan that affect nothing but objects.
pub async fn run_in_plan(api: &Arc<Core>) {
    // A forked store accepts every term.
    const TERM: u64 = 1;
    tokio::join!(definitions::run(api, TERM), ip_addresses::run(api, TERM));
}

type Loop = for<'a> fn(&'a Arc<Core>, u64) -> BoxFuture<'a, ()>;

/// The tasks that run for the whole term.
const LOOPS: [(&str, Loop); 7] = [
    ("authorities", |api, term| Box::pin(authorities::run(api, term))),
    ("expiry", |api, term| Box::pin(expiry::run(api, term))),
    ("definitions", |api, term| Box::pin(definitions::run(api, term))),
    ("endpoints", |api, term| Box::pin(endpoints::run(api, term))),
    ("cluster-dns", |api, term| Box::pin(cluster_dns::run(api, term))),
    ("ip-addresses", |api, term| Box::pin(ip_addresses::run(api, term))),
    ("api-services", |api, term| Box::pin(api_services::run(api, term))),
];

async fn supervise_all(api: &Arc<Core>, term: u64, loops: &[(&str, Loop)]) {
    let tasks = api.diagnostics.tasks();
    let kept = loops.iter().map(|(name, start)| tasks.supervise(name, move || start(api, term)));
    join_all(kept).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::filters;
    use crate::{ApiServer, ApiServerConfig, Identity};
    use http::{Method, Request};
    use http_body_util::BodyExt;
    use serde_json::json;
    use std::sync::atomic::{AtomicU32, Ordering};

    /// Sends a request as an administrator and returns the response body.
    async fn send(api: &Arc<Core>, method: Method, path: &str, body: String) -> String {
        let admin = Identity::new("admin", [crate::identity::MASTERS.to_owned()]);
        let body = http_body_util::Full::from(body).map_err(|never| match never {});
        let request = Request::builder().method(method).uri(path);
        let request = request.header("content-type", "application/json");
        let response =
            filters::handle(api, admin, request.body(body.boxed_unsync()).unwrap()).await;
        let bytes = response.into_body().collect().await.unwrap().to_bytes();
        String::from_utf8(bytes.to_vec()).unwrap()
    }

    #[tokio::test]
    async fn panicking_loop_is_reported_and_restarted_while_others_keep_running() {
        static RUNS: AtomicU32 = AtomicU32::new(0);
        let dir = tempfile::tempdir().unwrap();
        let server = ApiServer::start(ApiServerConfig::new(dir.path())).await.unwrap();
        let api = Arc::clone(&server.core);
        // Run the term's loops from the test, with one replaced.
        let term = term_of(&api.storage.leadership().borrow()).unwrap();
        let mut loops = LOOPS;
        let expiry = loops.iter_mut().find(|(name, _)| *name == "expiry").unwrap();
        *expiry = ("panicky", |_, _| {
            Box::pin(async {
                assert!(RUNS.fetch_add(1, Ordering::SeqCst) > 2, "not before the fourth run");
                std::future::pending().await
            })
        });
        let kept = Arc::clone(&api);
        let kept = tokio::spawn(async move { supervise_all(&kept, term, &loops).await });
        let get = |path| send(&api, Method::GET, path, String::new());
        loop {
            let ready = get("/readyz?verbose").await;
            if ready.contains("[-]components failed: panicky failed") {
                break;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let service = json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}]}});
        let made = "/api/v1/namespaces/default/services";
        let made = send(&api, Method::POST, made, service.to_string()).await;
        let made: serde_json::Value = serde_json::from_str(&made).unwrap();
        let address = made["spec"]["clusterIP"].as_str().unwrap();
        let address = format!("/apis/networking.k8s.io/v1/ipaddresses/{address}");
        while !get(&address).await.contains("\"uid\"") {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        while !get("/readyz?verbose").await.contains("[+]components ok") {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let metrics = get("/metrics").await;
        assert!(
            metrics.contains("rkube_task_restarts_total{group=\"\",name=\"panicky\"} 3"),
            "{metrics}"
        );
        kept.abort();
        server.shutdown().await;
    }

    #[tokio::test]
    async fn term_is_published_only_while_leading() {
        let (leader, leadership) = watch::channel(Leadership { term: 3, leader: 1, leads: false });
        let (sender, mut terms) = watch::channel(None);
        let task = tokio::spawn(publish_terms(leadership, sender));
        leader.send_replace(Leadership { term: 3, leader: 1, leads: true });
        assert_eq!(*terms.wait_for(Option::is_some).await.unwrap(), Some(3));
        leader.send_replace(Leadership { term: 4, leader: 2, leads: false });
        assert_eq!(*terms.wait_for(Option::is_none).await.unwrap(), None);
        leader.send_replace(Leadership { term: 7, leader: 1, leads: true });
        assert_eq!(*terms.wait_for(Option::is_some).await.unwrap(), Some(7));
        drop(leader);
        assert_eq!(*terms.wait_for(Option::is_none).await.unwrap(), None);
        task.await.unwrap();
    }
}
