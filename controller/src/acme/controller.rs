//! The ACME controller: builds the reconciler's view from the caches, executes its actions, and owns the jobs.

use super::dns::Provider;
use super::http::CaClient;
use super::job::{Attempt, Shared};
use super::reachability::Reachability;
use super::requests::{Request, is_requesting};
use super::secrets::{NAMESPACE, Secrets, record_store};
use super::{Action, Job, Reconciler, StatusChange, View};
use crate::claim::ignore_not_found;
use crate::context::Context;
use crate::ingress::Addresses;
use async_trait::async_trait;
use futures::FutureExt;
use k8s_openapi::api::core::v1::{ConfigMap, ObjectReference, Secret};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kube::api::{DeleteParams, ObjectMeta, Patch};
use parking_lot::Mutex;
use rkube_api::extensions::acme::{self, Cause, Settings, Status};
use rkube_api::gateway::{Kind, Objects};
use rkube_api::object::typed::find_annotation;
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
    dns_credentials: Store<Secret>,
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
    let named = |(namespace, name): (&str, &str)| {
        format!("metadata.namespace={namespace},metadata.name={name}")
    };
    let config_map = |key| ctx.caches.selected(&named(key));
    let ingresses = synced(&queue, ctx.caches.store::<Ingress>()).await;
    let hosts = synced(&queue, config_map(acme::HOSTS)).await;
    // Until a certificate is requested, no Secret is cached.
    let is_involved = |meta: &ObjectMeta| {
        is_requesting(meta, false) || find_annotation(meta, acme::STATUS).is_some()
    };
    let has_gateway = || {
        let extensions = extensions.lock();
        let Some(objects) = &extensions.gateways else { return false };
        objects.of(Kind::Gateway).any(|gateway| is_involved(&gateway.metadata))
    };
    let has_ingress = || ingresses.any(|ingress| is_involved(&ingress.metadata));
    while hosts.is_empty() && !has_gateway() && !has_ingress() {
        queue.take().await;
        queue.done(&(), Duration::ZERO);
    }
    let tls_secrets = ctx.caches.selected(&format!("type={}", tls_secret::TYPE));
    let secrets = Secrets {
        client: ctx.client.clone(),
        certificates: synced(&queue, tls_secrets).await,
        records: synced(&queue, record_store(&ctx)).await,
    };
    let controller = Certificates {
        ctx: ctx.clone(),
        queue: queue.clone(),
        events: ctx.recorder("acme-controller"),
        ingresses,
        classes: synced(&queue, ctx.caches.store()).await,
        settings: synced(&queue, config_map(acme::SETTINGS)).await,
        dns_credentials: synced(&queue, ctx.caches.selected(&named(acme::DNS_CREDENTIALS))).await,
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
    fn spawn(&self, Job { record, leaf, is_order }: Job, view: &View) {
        let settings = view.settings.clone().unwrap_or_default();
        let provider = Provider::read(view.dns_credentials.as_deref());
        let request = record.request.clone();
        let published = self.addresses.now().iter().flat_map(|address| address.parse()).collect();
        let reachability =
            Reachability { nodes: self.addresses.internal(), published, ..Reachability::default() };
        let http = CaClient::new(settings.ca.clone());
        let mut attempt =
            Attempt { shared: self.shared.clone(), settings, provider, http, reachability, record };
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

    /// Writes the annotation, and then records the events about the change.
    async fn report(&self, change: StatusChange) -> Result<(), ClientError> {
        let StatusChange { object, old, new } = change;
        let ObjectReference { api_version, kind, namespace, name, uid, .. } = object.clone();
        let client = &self.ctx.client;
        let key = ObjectKey::new(namespace.unwrap_or_default(), name.unwrap_or_default());
        let value = (!new.is_empty()).then(|| json!(new).to_string());
        let patch =
            Patch::Merge(json!({"metadata": {"uid": uid, "annotations": {acme::STATUS: value}}}));
        if kind.as_deref() == Some(Kind::Gateway.name()) {
            let api_version = api_version.unwrap_or_default();
            let (_, version) = split_api_version(&api_version);
            let resource = resource(Kind::Gateway, version);
            client.patch_dynamic(&resource, &key, patch).await?;
        } else {
            client.patch::<Ingress>(&key, patch).await?;
        }
        for (secret, status) in &new {
            self.record_event(&object, secret, old.get(secret), status);
        }
        Ok(())
    }

    fn record_event(
        &self,
        object: &ObjectReference,
        secret: &str,
        old: Option<&Status>,
        new: &Status,
    ) {
        if let Some(problem) = new.failure() {
            let is_new_problem = old.is_none_or(|old| old.problem != new.problem);
            let will_retry = new.next_attempt.is_some();
            if is_new_problem || will_retry {
                let message =
                    format!("Failed to obtain a certificate for the Secret {secret:?}: {problem}");
                self.events.event_about(
                    object.clone(),
                    EventType::Warning,
                    acme::FAILED_REASON,
                    &message,
                );
            }
            return;
        }
        let has_new_expiry = old.is_some_and(|old| old.expires != new.expires);
        if new.problem.is_none()
            && has_new_expiry
            && let Some(expiry) = new.expires
        {
            let message = format!("The Secret {secret:?} has a certificate until {expiry}");
            self.events.event_about(
                object.clone(),
                EventType::Normal,
                "CertificateIssued",
                &message,
            );
        }
    }
}

/// The data of the only ConfigMap in a cache, if the ConfigMap exists.
fn data_of(config_maps: &Store<ConfigMap>) -> Option<BTreeMap<String, String>> {
    let config_map = config_maps.list().pop()?;
    Some(config_map.data.clone().unwrap_or_default())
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
        let settings = match data_of(&self.settings) {
            Some(data) => Settings::read(&data),
            None => Err(Cause::NotEnabled.with("no administrator has enabled ACME")),
        };
        let mut hosts = BTreeMap::new();
        for (key, json) in data_of(&self.hosts).unwrap_or_default() {
            hosts.insert(acme::host_of_key(&key), serde_json::from_str(&json).unwrap_or_default());
        }
        let mut classes = Classes::default();
        for class in self.classes.list() {
            classes.insert(&class);
        }
        Some(View {
            running,
            ingresses: self.ingresses.list(),
            classes,
            gateways: gateways?,
            has_cert_manager: has_cert_manager?,
            settings,
            dns_credentials: self.dns_credentials.list().pop(),
            secrets: self.shared.secrets.certificates.clone(),
            records: self.shared.secrets.records(),
            hosts,
        })
    }

    async fn act(&self, _key: &(), view: &View, action: Action) -> Result<(), ActError> {
        let client = &self.ctx.client;
        match action {
            Action::SetMetrics(statuses) => self.ctx.metrics.set_certificates(&statuses),
            Action::PublishHosts(hosts) => {
                let key = ObjectKey::new(acme::HOSTS.0, acme::HOSTS.1);
                let data = Value::from_iter(
                    hosts
                        .into_iter()
                        .map(|(name, host)| (acme::host_key(&name), json!(host).to_string())),
                );
                let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": key.name}, "data": data});
                self.hosts.apply(client.patch(&key, Patch::Apply(map)).await?);
            }
            Action::Start(job) => self.spawn(*job, view),
            Action::Cancel(id) => {
                self.jobs.lock().remove(&id);
                self.queue.add(());
            }
            Action::Withdraw(records) => match Provider::read(view.dns_credentials.as_deref()) {
                Ok(provider) => provider.withdraw(&records).await,
                Err(problem) => {
                    tracing::warn!(%problem, "failed to remove the records of challenges")
                }
            },
            Action::Save(record) => self.shared.secrets.save(&record).await?,
            Action::DeleteRecord(id) => {
                let key = ObjectKey::new(NAMESPACE, id);
                ignore_not_found(client.delete::<Secret>(&key, &DeleteParams::default()).await)?;
            }
            Action::Report(changes) => {
                // An object that cannot be written must not delay the status of the others.
                let mut outcome = Ok(());
                for change in changes {
                    outcome = ignore_not_found(self.report(change).await).and(outcome);
                }
                outcome?;
            }
        }
        Ok(())
    }
}
