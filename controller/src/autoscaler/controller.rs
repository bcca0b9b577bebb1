//! The autoscaler controller: reads scales and metrics, and executes the resulting actions.

use super::{
    history::History,
    plan::{
        Action, By, Decision, Evaluate, Observation, Reconciler, Rescale, View, decide, decided_by,
        without_scale,
    },
    read::Reader,
    target::{Target, text},
};
use crate::{
    claim::{if_same_uid, ignore_not_found},
    common::uid,
    context::Context,
};
use async_trait::async_trait;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use kube::api::ListParams;
use parking_lot::Mutex;
use rkube_api::selector::LabelSelector;
use rkube_runtime::{
    ActError, Cached, Change, ClientError, Controller, EventType, ObjectKey, Pod, Recorder, Store,
    WorkQueue,
};
use serde_json::{Value, json};
use std::{collections::HashMap, sync::Arc};

/// How many autoscalers are synced concurrently; most of the time is spent waiting for metrics.
const WORKERS: usize = 5;

/// The state kept for an autoscaler between syncs.
struct SyncState {
    uid: String,
    /// The selector of the target's pods.
    selector: LabelSelector,
    history: History,
}

struct Autoscalers {
    ctx: Context,
    autoscalers: Store<HorizontalPodAutoscaler>,
    pods: Store<Pod>,
    events: Recorder,
    known: Mutex<HashMap<ObjectKey, SyncState>>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("horizontalpodautoscaler", &ctx.metrics);
    let autoscalers = ctx.caches.store::<HorizontalPodAutoscaler>();
    let pods = ctx.caches.store::<Pod>();
    autoscalers.wait_synced().await;
    pods.wait_synced().await;
    // Status updates, which the controller writes itself, do not trigger an early sync.
    queue.feed(&autoscalers, |change: &Change<HorizontalPodAutoscaler>| {
        match (&change.old, &change.new) {
            (Some(old), Some(new)) if old.spec == new.spec => Vec::new(),
            _ => vec![change.key.clone()],
        }
    });
    let events = ctx.recorder("horizontal-pod-autoscaler");
    let controller =
        Autoscalers { ctx: ctx.clone(), autoscalers, pods, events, known: Mutex::default() };
    ctx.run(controller, queue, WORKERS).await;
}

impl Autoscalers {
    async fn evaluate(
        &self,
        key: &ObjectKey,
        view: &View,
        target: Target,
    ) -> Result<Decision, ActError> {
        let autoscaler = view.autoscaler.clone();
        let by_metrics = decided_by(&autoscaler, target.wanted) == By::Metrics;
        let before = self.remember(key, &autoscaler, &target);
        let mut seen = Observation {
            autoscaler,
            target,
            pods: Vec::new(),
            competitors: Vec::new(),
            readings: Vec::new(),
        };
        if by_metrics {
            self.measure(key, &mut seen).await;
        }
        let mut history = before.clone();
        let now = self.ctx.clock.now();
        let mut decision = decide(&seen, &mut history, now);
        if by_metrics && decision.rescale.as_ref().is_some_and(|r| r.to < r.from) {
            // Before scaling down, list the pods live: the cache may lack running pods, and fewer would seem enough.
            let selected = ListParams::default().labels(&seen.target.selector);
            let live = Pod::api(self.ctx.client.kube().clone(), &key.namespace);
            let live = live.list(&selected).await.map_err(text)?;
            seen.pods = live.items.into_iter().map(Arc::new).collect();
            history = before;
            decision = decide(&seen, &mut history, now);
        }
        if let Some(known) = self.known.lock().get_mut(key) {
            known.history = history;
        }
        Ok(decision)
    }

    /// Records the target's selector and returns the autoscaler's history.
    fn remember(
        &self,
        key: &ObjectKey,
        autoscaler: &HorizontalPodAutoscaler,
        target: &Target,
    ) -> History {
        let mut all = self.known.lock();
        let selector = match LabelSelector::parse(&target.selector) {
            Ok(selector) if !target.selector.is_empty() => selector,
            _ => LabelSelector::nothing(),
        };
        if let Some(known) = all.get_mut(key).filter(|k| k.uid == uid(&autoscaler.metadata)) {
            known.selector = selector;
            return known.history.clone();
        }
        let status = autoscaler.status.as_ref().filter(|status| status.conditions.is_some());
        let reported = status.map(|status| status.current_replicas.unwrap_or(0));
        let history = History::new(target.wanted, reported, self.ctx.clock.now());
        let uid = uid(&autoscaler.metadata).to_owned();
        all.insert(key.clone(), SyncState { uid, selector, history: history.clone() });
        history
    }

    /// Reads the pods, the competing autoscalers and the metrics.
    async fn measure(&self, key: &ObjectKey, seen: &mut Observation) {
        let (selector, rivals) = {
            let all = self.known.lock();
            let Some(known) = all.get(key).filter(|k| k.selector != LabelSelector::nothing())
            else {
                return;
            };
            seen.pods = self.pods.in_namespace(&key.namespace);
            seen.pods.retain(|pod| known.selector.matches(&pod.metadata.labels));
            let nearby = all.iter().filter(|(other, _)| other.namespace == key.namespace);
            let same = nearby.filter(|(_, known)| {
                seen.pods.iter().any(|pod| known.selector.matches(&pod.metadata.labels))
            });
            (known.selector.to_string(), same.map(|(other, _)| other.clone()).collect())
        };
        seen.competitors = rivals;
        seen.competitors.sort();
        if seen.competitors.len() > 1 {
            return;
        }
        let client = self.ctx.client.kube();
        let reader = Reader { client, namespace: &key.namespace, selector: &selector };
        for metric in seen.autoscaler.spec.metrics.iter().flatten() {
            seen.readings.push(reader.read(metric).await);
        }
    }

    async fn rescale(
        &self,
        key: &ObjectKey,
        view: &View,
        target: &Target,
        rescale: Rescale,
    ) -> Result<Vec<Action>, ClientError> {
        let client = &self.ctx.client;
        if let Some(status) = rescale.announcement() {
            self.patch_status(key, view, status).await?;
        }
        let done = target.write(client.kube(), client.manager(), rescale.to).await;
        if let Some(known) = self.known.lock().get_mut(key)
            && done.is_ok()
        {
            known.history.scaled(rescale.from, rescale.to, self.ctx.clock.now());
        }
        Ok(rescale.done(done))
    }

    async fn patch_status(
        &self,
        key: &ObjectKey,
        view: &View,
        status: Value,
    ) -> Result<(), ClientError> {
        let patch = if_same_uid(&view.autoscaler.metadata, json!({"status": status}));
        self.ctx.client.patch_status::<HorizontalPodAutoscaler>(key, patch).await.map(drop)
    }

    /// A failed status write is reported as an event but not returned: a retry would scale again too early.
    async fn execute(&self, key: &ObjectKey, view: &View, action: Action) {
        let autoscaler = view.autoscaler.as_ref();
        match action {
            Action::RecordEvent { warning, reason, message } => {
                let kind = if warning { EventType::Warning } else { EventType::Normal };
                self.events.event(autoscaler, kind, reason, &message);
            }
            Action::PatchStatus(status) => {
                if let Err(error) = ignore_not_found(self.patch_status(key, view, status).await) {
                    let message = error.message();
                    self.events.event(
                        autoscaler,
                        EventType::Warning,
                        "FailedUpdateStatus",
                        &message,
                    );
                }
            }
        }
    }
}

#[async_trait]
impl Controller for Autoscalers {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "horizontalpodautoscaler"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        let mut known = self.known.lock();
        let Some(autoscaler) = self.autoscalers.get(key) else {
            known.remove(key);
            return None;
        };
        let is_known = known.get(key).is_some_and(|k| k.uid == uid(&autoscaler.metadata));
        Some(View { autoscaler, is_known })
    }

    async fn act(&self, key: &ObjectKey, view: &View, _: Evaluate) -> Result<(), ActError> {
        let client = self.ctx.client.kube();
        let reference = &view.autoscaler.spec.scale_target_ref;
        let actions = match Target::read(client, &key.namespace, reference).await {
            Err(why) => without_scale(&view.autoscaler, &why, self.ctx.clock.now()),
            Ok(target) => {
                let decision = self.evaluate(key, view, target.clone()).await?;
                let mut actions = decision.actions;
                if let Some(rescale) = decision.rescale {
                    actions.extend(self.rescale(key, view, &target, rescale).await?);
                }
                actions
            }
        };
        for action in actions {
            self.execute(key, view, action).await;
        }
        Ok(())
    }
}
