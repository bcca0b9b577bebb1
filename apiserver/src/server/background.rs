//! The background tasks that every server runs from start to shutdown, whether it leads or not.

use crate::core::Core;
use crate::crd::served;
use crate::leader;
use crate::membership::rotation;
use crate::server::events;
use rkube_store::Leadership;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio_util::task::TaskTracker;

/// How often unused cache entries and connections are evicted.
const EVICTION_INTERVAL: Duration = Duration::from_secs(60);
/// How often the admin certificate is checked, because timers do not notice a clock change or a suspend.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Spawns the tasks on `tasks`. The leader terms are both published to and received from the given channel.
pub fn spawn(
    api: &Arc<Core>,
    tasks: &TaskTracker,
    leadership: watch::Receiver<Leadership>,
    (term_sender, terms): (watch::Sender<Option<u64>>, watch::Receiver<Option<u64>>),
) {
    let keep = Supervisor { api, tasks };
    keep.task("leadership", move |_| {
        leader::publish_terms(leadership.clone(), term_sender.clone())
    });
    keep.task("leading", move |api| leader::run(api, terms.clone()));
    keep.task("contact", async |api| {
        let rejects_clients = api.storage.store().rejects_clients();
        api.contact.follow(|| api.storage.leader_contact(), rejects_clients).await;
    });
    keep.task("retention", async |api| api.retention.follow(&api.storage).await);
    keep.task("served-kinds", async |api| served::follow(&api.served, &api.storage).await);
    keep.task("settings", async |api| {
        api.settings.follow(&api.storage, api.config.election_timeout).await;
    });
    keep.task("denials", async |api| events::record_denials(&api).await);
    keep.task("keys", async |api| rotation::follow(&api).await);
    keep.task("admin-kubeconfig", async |api| update_admin_kubeconfig(&api).await);
    if api.authenticator.users.has_issuers() {
        keep.task("issuers", async |api| api.authenticator.users.refresh_keys(&api.webhooks).await);
    }
    keep.task("forgetting", async |api| {
        loop {
            tokio::time::sleep(EVICTION_INTERVAL).await;
            api.openapi.evict_unused();
            api.aggregation.evict_expired();
            api.denials.evict_expired(Instant::now());
            api.status_failures.evict_expired(Instant::now());
            api.usages.evict_idle();
            api.webhooks.close_idle();
        }
    });
    // Outlives the other tasks, because requests that end during shutdown have audit events too.
    let audited = Arc::clone(api);
    tasks.spawn(async move {
        if let Some(audit) = &audited.audit {
            audit.deliver(&audited.webhooks, &audited.diagnostics).await;
        }
    });
    let (api, stopping) = (Arc::clone(api), api.stopping.clone());
    tasks.spawn(async move {
        let catch_up = || api.caught_up.catch_up(&api.storage, &api.retention);
        tokio::select! {
            () = stopping.cancelled() => {}
            () = api.diagnostics.tasks().finish("catching-up", catch_up) => {}
        }
    });
}

struct Supervisor<'a> {
    api: &'a Arc<Core>,
    tasks: &'a TaskTracker,
}

impl Supervisor<'_> {
    /// Supervises a task until the server stops.
    fn task<F, Fut>(&self, name: &'static str, start: F)
    where
        F: Fn(Arc<Core>) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send,
    {
        let api = Arc::clone(self.api);
        self.tasks.spawn(async move {
            tokio::select! {
                // A task that ends because the server stops has not failed.
                biased;
                () = api.stopping.cancelled() => {}
                () = api.diagnostics.tasks().supervise(name, || start(Arc::clone(&api))) => {}
            }
        });
    }
}

/// Keeps the member list and the certificate in the admin kubeconfig up to date.
async fn update_admin_kubeconfig(api: &Core) {
    let mut written = None;
    loop {
        let members = api.storage.members();
        let local_id = api.storage.identity().member_id;
        let others = members.iter().filter(|m| m.id != local_id && !m.info.api_url.is_empty());
        let others: Vec<String> = others.map(|m| m.info.api_url.clone()).collect();
        let rotated = api.keys.changed();
        let keys = api.keys.now();
        let current = Some((others.clone(), keys.generation, keys.pki.admin.pair().certificate));
        if current != written {
            match keys.pki.write_admin_kubeconfig(&api.config, &others) {
                Ok(()) => written = current,
                Err(error) => tracing::warn!(%error, "failed to write the admin kubeconfig"),
            }
        }
        tokio::select! {
            () = rotated => {}
            () = api.storage.members_changed(&members) => {}
            () = tokio::time::sleep(CLOCK_CHECK_INTERVAL) => {}
        }
    }
}
