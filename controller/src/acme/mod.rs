//! Obtains and renews the certificates of Ingresses and Gateways: through ACME (RFC 8555) with HTTP-01 challenges, or
//! from a local CA for names below `.localhost`.
//!
//! The reconciler decides for all certificates at once, because they compete for hosts and rate limits. An order takes
//! seconds to minutes, so it runs as a [`Job`] beside the reconciler. A job writes its progress to its [`Record`], from
//! which the reconciler derives the nodes' challenges and the users' status, and from which a new leader resumes.

mod account;
mod controller;
mod http;
mod job;
mod local_ca;
mod reachability;
mod record;
mod requests;
mod secrets;
#[cfg(test)]
mod tests;

pub(crate) use controller::start;

use crate::common::annotation;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ObjectReference, Secret};
use k8s_openapi::api::networking::v1::Ingress;
use record::Record;
use requests::{LOCAL_CA, Owners, Request, Site, Wish};
use rkube_api::extensions::acme::{self, Cause, Host, Problem, Settings, Status, Statuses};
use rkube_api::tls_secret::Leaf;
use rkube_api::{gateway::Objects, ingress::Classes};
use rkube_runtime::{ObjectKey, Plan, Reconcile, Store};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How many jobs run at once.
const MAX_JOBS: usize = 8;
/// Timers do not advance while a laptop is suspended.
const MAX_RECHECK_DELAY: Duration = Duration::from_secs(600);

struct View {
    /// The requests of the running jobs, by ID.
    running: BTreeMap<String, Request>,
    ingresses: Vec<Arc<Ingress>>,
    classes: Classes,
    gateways: Objects,
    has_cert_manager: bool,
    settings: Result<Settings, Problem>,
    /// The TLS Secrets.
    secrets: Store<Secret>,
    /// By the ID of their requests.
    records: BTreeMap<String, Record>,
    /// The content of [`acme::HOSTS`].
    hosts: BTreeMap<String, Host>,
}

/// An exchange with a CA.
#[derive(Debug)]
struct Job {
    record: Record,
    /// The current certificate, if it is from the same CA.
    leaf: Option<Leaf>,
    /// Whether to obtain a certificate, rather than renewal information.
    is_order: bool,
}

#[derive(Debug)]
enum Action {
    SetMetrics(Vec<(ObjectKey, Status)>),
    PublishHosts(BTreeMap<String, Host>),
    Start(Box<Job>),
    Cancel(String),
    Save(Box<Record>),
    DeleteRecord(String),
    /// Replaces the old statuses of objects with new ones.
    Report(Vec<(ObjectReference, Statuses, Statuses)>),
}

fn digest(value: &impl serde::Serialize) -> String {
    format!("{:.20x}", Sha256::digest(serde_json::to_vec(value).unwrap_or_default()))
}

struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let sites = Site::all(view);
        let owners = Owners::new(&sites, &view.hosts);
        let mut hosts = view.hosts.clone();
        hosts.values_mut().for_each(|host| host.responses.clear());
        hosts.retain(|name, host| owners.owns(&host.namespace, name));
        let busy = view.running.values().cloned().collect();
        let mut round =
            Round { view, now, hosts, busy, wanted: BTreeSet::new(), plan: Plan::none() };
        let wishes = Wish::by_secret(&sites).into_iter();
        let statuses = BTreeMap::from_iter(
            wishes.map(|(key, wish)| (key.clone(), round.certificate(key, &wish, &owners))),
        );
        round.clean_up();

        let Round { mut plan, hosts, .. } = round;
        if hosts != view.hosts {
            plan.actions.insert(0, Action::PublishHosts(hosts));
        }
        let reports = sites.iter().filter_map(|site| {
            let old = acme::statuses(annotation(site.metadata, acme::STATUS));
            let new = site.secrets.iter().map(|(key, _)| (key.name.clone(), statuses[key].clone()));
            Some((site.reference.clone(), old, new.collect())).filter(|(_, old, new)| old != new)
        });
        plan.push(Action::Report(reports.collect()));
        plan.actions.insert(0, Action::SetMetrics(statuses.into_iter().collect()));
        plan.recheck(MAX_RECHECK_DELAY);
        plan
    }
}

/// The results of a reconcile so far.
struct Round<'a> {
    view: &'a View,
    now: Timestamp,
    hosts: BTreeMap<String, Host>,
    /// The requests of the running and the planned jobs.
    busy: Vec<Request>,
    /// The IDs of the admitted requests.
    wanted: BTreeSet<String>,
    plan: Plan<Action>,
}

impl Round<'_> {
    fn certificate(&mut self, key: &ObjectKey, wish: &Wish, owners: &Owners) -> Status {
        let secret = self.view.secrets.get(key);
        let leaf = secret.as_deref().and_then(secrets::leaf);
        let leaf = leaf.filter(|leaf| wish.hosts.iter().all(|host| leaf.covers(host)));
        let (issuer, expires) =
            leaf.as_ref().map(|leaf| (leaf.issuer.clone(), leaf.not_after)).unzip();
        let stored_issuer = secret.as_deref().map(secrets::issuer).transpose();
        let (next_attempt, problem) = match (stored_issuer, wish.admit(key, owners, self.view)) {
            (Err(problem), _) | (_, Err(problem)) => (None, Some(problem)),
            (Ok(stored_issuer), Ok(request)) => {
                let leaf = leaf.filter(|_| stored_issuer == Some(&request.issuer));
                let mut record = self.record(request);
                let version = wish.version(self.view.settings.as_ref().ok());
                if record.version != version {
                    (record.version, record.retry_at) = (version, Timestamp::default());
                    (record.rejections, record.interruptions) = (0, 0);
                }
                self.schedule(record, leaf)
            }
        };
        Status { issuer, expires, next_attempt, problem }
    }

    /// Registers an admitted request, and returns its record.
    fn record(&mut self, request: Request) -> Record {
        let id = request.id();
        let record =
            self.view.records.get(&id).cloned().unwrap_or(Record { request, ..Record::default() });
        for name in record.request.hosts.iter().filter(|_| record.request.issuer != LOCAL_CA) {
            let host = self.hosts.entry(name.clone()).or_default();
            host.namespace.clone_from(&record.request.namespace);
            host.responses
                .extend(record.order.iter().flat_map(|order| order.challenges.get(name)).cloned());
        }
        self.wanted.insert(id);
        record
    }

    /// Starts the job that is due, if any. Returns the time of the next order, and the current problem.
    fn schedule(
        &mut self,
        record: Record,
        leaf: Option<Leaf>,
    ) -> (Option<Timestamp>, Option<Problem>) {
        let now = self.now;
        let renewal =
            leaf.as_ref().filter(|_| record.order.is_none()).map(|leaf| record.renewal_at(leaf));
        if let Some((at, leaf)) = renewal.filter(|at| *at > now).zip(leaf.clone()) {
            self.plan.recheck_at(at, now);
            if record.request.issuer != LOCAL_CA {
                let check_at = record.advice_for(&leaf).map_or(now, |advice| advice.check_at);
                self.start_at(check_at, Job { record, leaf: Some(leaf), is_order: false });
            }
            return (Some(at), None);
        }
        let at = record.permitted_at(self.view.records.values()).max(record.retry_at);
        let limited = (at > now)
            .then(|| Cause::RateLimited.with("its hosts have had too many orders recently"));
        // After a change, the last problem may have been corrected.
        let is_current = at > now || record.rejections + record.interruptions > 0;
        let problem = record.problem.clone().filter(|_| is_current).or(limited);
        self.start_at(at, Job { record, leaf, is_order: true });
        ((at > now).then_some(at), problem)
    }

    /// Jobs with a common host run one after the other, so that each counts the other's order.
    fn start_at(&mut self, at: Timestamp, job: Job) {
        let request = &job.record.request;
        if at > self.now {
            self.plan.recheck_at(at, self.now);
        } else if self.busy.len() < MAX_JOBS
            && self.busy.iter().all(|other| other.hosts.is_disjoint(&request.hosts))
        {
            self.busy.push(request.clone());
            self.plan.push(Action::Start(Box::new(job)));
        }
    }

    /// Removes the jobs and the records of certificates that are no longer wanted.
    fn clean_up(&mut self) {
        let View { running, records, .. } = self.view;
        for id in running.keys().filter(|id| !self.wanted.contains(*id)) {
            self.plan.push(Action::Cancel(id.clone()));
        }
        for (id, record) in records.iter().filter(|(id, _)| !self.wanted.contains(*id)) {
            if record.order.is_some() {
                let mut abandoned = Box::new(record.clone());
                abandoned.count_order(self.now);
                self.plan.push(Action::Save(abandoned));
            } else if record.obsolete_at() <= self.now {
                self.plan.push(Action::DeleteRecord(id.clone()));
            }
        }
    }
}
