//! The ACME controller: builds the reconciler's view from the caches, executes its actions, and owns the jobs.

use super::http::CaClient;
use super::job::{Attempt, Shared};
use super::reachability::Reachability;
use super::requests::{Request, is_requesting};
use super::secrets::{NAMESPACE, Secrets, record_store};
use super::{Action, Job, Reconciler, View};
use crate::claim::ignore_not_found;
use crate::common::annotation;
use crate::context::Context;
use crate::ingress::Addresses;
use async_trait::async_trait;
use futures::FutureExt;
use k8s_openapi::api::core::v1::{ConfigMap, ObjectReference, Secret};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kube::api::{DeleteParams, ObjectMeta, Patch};
use parking_lot::Mutex;
use rkube_api::extensions::acme::{self, Cause, Settings, Statuses};
use rkube_api::gateway::{Kind, Objects};
use rkube_api::{ingress::Classes, meta::split_api_version, tls_secret};
use rkube_runtime::gateway::{resource, watch_definition};
use rkube_runtime::{
    ActError, ClientError, Controller, EventType, GatewayWatch, ObjectKey, Recorder, Store, Stored,
    WorkQueue,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;

const CERT_MANAGER_DEFINITION: &str = "certificates.cert-manager.io";
/// The delay before a job repeats a failed write of its record, without which it would have no backoff.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(2);
/// The delay before a job that has panicked is repeated.
const PANIC_DELAY: Duration = Duration::from_secs(900);

type Jobs = BTreeMap<String, (Request, AbortOnDropHandle<()>)>;

struct Certificates {
    ctx: Context,
    queue: WorkQueue<()>,
    events: Recorder,
    ingresses: Store<Ingress>,
    classes: Store<IngressClass>,
    settings: Store<ConfigMap>,
    hosts: Store<ConfigMap>,
    addresses: Addresses,
    extensions: Arc<Mutex<Extensions>>,
    shared: Arc<Shared>,
    jobs: Arc<Mutex<Jobs>>,
}

/// The state of custom resources; `None` until they are listed.
#[derive(Clone, Default)]
struct Extensions {
    gateways: Option<Objects>,
    has_cert_manager: Option<bool>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("acme", &ctx.metrics);
    let extensions = Arc::<Mutex<Extensions>>::default();
    let mut gateways = GatewayWatch::new(ctx.client.kube().clone());
    let mut definition = watch_definition(ctx.client.kube(), CERT_MANAGER_DEFINITION);
    let follow = async {
        loop {
            tokio::select! {
                objects = gateways.next() => extensions.lock().gateways = Some(objects),
                event = definition.next() => match event.applied() {
                    Ok(found) => extensions.lock().has_cert_manager = Some(!found.is_empty()),
                    Err(error) => tracing::warn!(%error, "failed to watch for cert-manager, will retry"),
                },
            }
            queue.add(());
        }
    };
    tokio::select! {
        () = run(ctx, queue.clone(), extensions.clone()) => {}
        () = follow => {}
    }
}

async fn synced<K: Stored>(queue: &WorkQueue<()>, store: Store<K>) -> Store<K> {
    store.wait_synced().await;
    queue.feed(&store, |_| vec![()]);
    store
}

async fn run(ctx: Context, queue: WorkQueue<()>, extensions: Arc<Mutex<Extensions>>) {
    let config_map = |(namespace, name)| {
        ctx.caches.selected(&format!("metadata.namespace={namespace},metadata.name={name}"))
    };
    let ingresses = synced(&queue, ctx.caches.store::<Ingress>()).await;
    let hosts = synced(&queue, config_map(acme::HOSTS)).await;
    // Until a certificate is requested, no Secret is cached.
    let is_involved =
        |meta: &ObjectMeta| is_requesting(meta, false) || annotation(meta, acme::STATUS).is_some();
    let has_gateway = || {
        extensions
            .lock()
            .gateways
            .iter()
            .flat_map(|all| all.of(Kind::Gateway))
            .any(|one| is_involved(&one.metadata))
    };
    while hosts.is_empty() && !has_gateway() && !ingresses.any(|one| is_involved(&one.metadata)) {
        queue.take().await;
        queue.done(&(), Duration::ZERO);
    }
    let secrets = Secrets {
        client: ctx.client.clone(),
        certificates: synced(&queue, ctx.caches.selected(&format!("type={}", tls_secret::TYPE)))
            .await,
        records: synced(&queue, record_store(&ctx)).await,
    };
    let controller = Certificates {
        ctx: ctx.clone(),
        queue: queue.clone(),
        events: ctx.recorder("acme-controller"),
        ingresses,
        classes: synced(&queue, ctx.caches.store()).await,
        settings: synced(&queue, config_map(acme::SETTINGS)).await,
        hosts,
        addresses: Addresses::follow(&ctx, &queue, || false).await,
        extensions,
        shared: Arc::new(Shared { secrets, clock: ctx.clock.clone(), setup: Default::default() }),
        jobs: Arc::default(),
    };
    queue.add(());
    ctx.run(controller, queue, 1).await;
}

impl Drop for Certificates {
    fn drop(&mut self) {
        self.jobs.lock().clear();
        self.ctx.metrics.set_certificates(&[]);
    }
}

impl Certificates {
    fn spawn(&self, Job { record, leaf, is_order }: Job, settings: Settings) {
        let request = record.request.clone();
        let published = self.addresses.now().iter().flat_map(|address| address.parse()).collect();
        let reachability =
            Reachability { nodes: self.addresses.internal(), published, ..Reachability::default() };
        let http = CaClient::new(settings.ca.clone());
        let mut attempt =
            Attempt { shared: self.shared.clone(), settings, http, reachability, record };
        let work = async move {
            match &leaf {
                Some(leaf) if !is_order => attempt.fetch_advice(leaf).await,
                _ => attempt.obtain(leaf.as_ref()).await,
            }
            while let Err(error) = attempt.save().await {
                tracing::warn!(%error, "failed to store the outcome of an order, will retry");
                tokio::time::sleep(SAVE_RETRY_DELAY).await;
            }
        };
        let id = request.id();
        let jobs = self.jobs.clone();
        let queue = self.queue.clone();
        // The lock keeps the task from removing its entry before that exists.
        let mut running = self.jobs.lock();
        let task = tokio::spawn(async move {
            if AssertUnwindSafe(work).catch_unwind().await.is_err() {
                tokio::time::sleep(PANIC_DELAY).await;
            }
            jobs.lock().remove(&id);
            queue.add(());
        });
        running.insert(request.id(), (request, AbortOnDropHandle::new(task)));
    }

    async fn report(
        &self,
        object: ObjectReference,
        old: Statuses,
        new: Statuses,
    ) -> Result<(), ClientError> {
        let ObjectReference { api_version, kind, namespace, name, uid, .. } = object.clone();
        let client = &self.ctx.client;
        let key = ObjectKey::new(namespace.unwrap_or_default(), name.unwrap_or_default());
        let value = (!new.is_empty()).then(|| json!(new).to_string());
        let patch =
            Patch::Merge(json!({"metadata": {"uid": uid, "annotations": {acme::STATUS: value}}}));
        if kind.as_deref() == Some(Kind::Gateway.name()) {
            let resource =
                resource(Kind::Gateway, split_api_version(&api_version.unwrap_or_default()).1);
            client.patch_dynamic(&resource, &key, patch).await?;
        } else {
            client.patch::<Ingress>(&key, patch).await?;
        }
        for (secret, status) in new {
            let old = old.get(&secret);
            let (kind, reason, message) = match (status.failure(), status.expires) {
                (Some(problem), _)
                    if status.next_attempt.is_some()
                        || old.is_none_or(|old| old.problem != status.problem) =>
                {
                    (
                        EventType::Warning,
                        acme::FAILED_REASON,
                        format!(
                            "Failed to obtain a certificate for the Secret {secret:?}: {problem}"
                        ),
                    )
                }
                (None, Some(expiry))
                    if status.problem.is_none()
                        && old.is_some_and(|old| old.expires != status.expires) =>
                {
                    (
                        EventType::Normal,
                        "CertificateIssued",
                        format!("The Secret {secret:?} has a certificate until {expiry}"),
                    )
                }
                _ => continue,
            };
            self.events.event_about(object.clone(), kind, reason, &message);
        }
        Ok(())
    }
}

#[async_trait]
impl Controller for Certificates {
    type Key = ();
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "acme"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, _key: &()) -> Option<View> {
        // The jobs are read first: the caches have the results of any job that has ended.
        let running = self
            .jobs
            .lock()
            .iter()
            .map(|(id, (request, _))| (id.clone(), request.clone()))
            .collect();
        let Extensions { gateways, has_cert_manager } = self.extensions.lock().clone();
        let data = |maps: &Store<ConfigMap>| {
            maps.list().pop().map(|map| map.data.clone().unwrap_or_default())
        };
        let settings = data(&self.settings)
            .ok_or_else(|| Cause::NotEnabled.with("no administrator has enabled ACME"));
        let hosts = data(&self.hosts).into_iter().flatten();
        let mut classes = Classes::default();
        self.classes.list().iter().for_each(|class| classes.insert(class));
        Some(View {
            running,
            ingresses: self.ingresses.list(),
            classes,
            gateways: gateways?,
            has_cert_manager: has_cert_manager?,
            settings: settings.and_then(|data| Settings::read(&data)),
            secrets: self.shared.secrets.certificates.clone(),
            records: self.shared.secrets.records(),
            hosts: hosts
                .map(|(name, text)| (name, serde_json::from_str(&text).unwrap_or_default()))
                .collect(),
        })
    }

    async fn act(&self, _key: &(), view: &View, action: Action) -> Result<(), ActError> {
        let client = &self.ctx.client;
        match action {
            Action::SetMetrics(all) => self.ctx.metrics.set_certificates(&all),
            Action::PublishHosts(hosts) => {
                let key = ObjectKey::new(acme::HOSTS.0, acme::HOSTS.1);
                let data = Value::from_iter(
                    hosts.into_iter().map(|(name, host)| (name, json!(host).to_string())),
                );
                let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": key.name}, "data": data});
                self.hosts.apply(client.patch(&key, Patch::Apply(map)).await?);
            }
            Action::Start(job) => self.spawn(*job, view.settings.clone().unwrap_or_default()),
            Action::Cancel(id) => {
                self.jobs.lock().remove(&id);
                self.queue.add(());
            }
            Action::Save(record) => self.shared.secrets.save(&record).await?,
            Action::DeleteRecord(id) => {
                ignore_not_found(
                    client
                        .delete::<Secret>(&ObjectKey::new(NAMESPACE, id), &DeleteParams::default())
                        .await,
                )?;
            }
            Action::Report(reports) => {
                let mut outcome = Ok(());
                for (object, old, new) in reports {
                    outcome = ignore_not_found(self.report(object, old, new).await).and(outcome);
                }
                outcome?;
            }
        }
        Ok(())
    }
}
