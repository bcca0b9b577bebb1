//! Obtains and renews the certificates of Ingresses and Gateways: through ACME (RFC 8555) with HTTP-01 or DNS-01
//! challenges, or from a local CA for names below `.localhost`.
//!
//! The reconciler decides for all certificates at once, because they compete for hosts and rate limits. An order takes
//! seconds to minutes, so it runs as a [`Job`] beside the reconciler. A job writes its progress to its
//! [`IssuanceRecord`], from which the reconciler derives the nodes' challenges and the users' status, and from which a
//! new leader resumes.
//!
//! # Guarantees
//!
//! - No job for an ACME directory starts without valid [`Settings`], in which an administrator accepts the terms.
//! - A certificate is requested only for hosts that the Secret's namespace owns ([`Owners::owns`]), and a
//!   wildcard only if no other namespace owns a host that it covers.
//! - An existing Secret is replaced only if it is a TLS Secret with the annotation [`secrets::ISSUER`]. The controller
//!   checks that with a live read, and the write requires the version that it has read.
//! - A certificate is stored only if it matches its key and covers all hosts.
//! - An order and its key are stored before the CA is requested to validate it, so a new leader can resume it.
//! - Jobs with a common host do not overlap. A change of an Ingress or a Gateway skips the backoff, but neither the
//!   hourly limit of orders nor the CA's `Retry-After`.
//!
//! # Assumptions
//!
//! - One instance of the controller runs at a time: the running jobs are known only in its memory.
//! - Tenants cannot read or write the Secrets and ConfigMaps of `kube-system`, which hold the accounts, the records and
//!   the owners of hosts.
//! - The nodes serve the challenges in [`acme::HOSTS`], and the CA reaches the nodes on port 80, unless a host is
//!   validated through [`dns`].

mod account;
mod controller;
mod dns;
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

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ObjectReference, Secret};
use k8s_openapi::api::networking::v1::Ingress;
use record::IssuanceRecord;
use requests::{DesiredCertificate, LOCAL_CA, Owners, Request, Site};
use rkube_api::extensions::acme::{self, Cause, Host, Problem, Settings, Status, Statuses};
use rkube_api::object::typed::find_annotation;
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
    /// The Secret [`acme::DNS_CREDENTIALS`].
    dns_credentials: Option<Arc<Secret>>,
    /// The TLS Secrets.
    secrets: Store<Secret>,
    /// By the ID of their requests.
    records: BTreeMap<String, IssuanceRecord>,
    /// The content of [`acme::HOSTS`].
    hosts: BTreeMap<String, Host>,
}

/// An exchange with a CA.
#[derive(Debug)]
struct Job {
    record: IssuanceRecord,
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
    /// Aborts the job with this ID.
    Cancel(String),
    /// Removes the DNS records of an order that is dropped.
    Withdraw(BTreeSet<dns::TxtRecord>),
    Save(Box<IssuanceRecord>),
    DeleteRecord(String),
    Report(Vec<StatusChange>),
}

/// A change of the annotation [`acme::STATUS`] of an Ingress or a Gateway.
#[derive(Debug)]
struct StatusChange {
    object: ObjectReference,
    old: Statuses,
    new: Statuses,
}

fn digest(value: &impl serde::Serialize) -> String {
    rkube_api::hex(&Sha256::digest(serde_json::to_vec(value).unwrap_or_default())[..10])
}

struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let sites = Site::all(view);
        let owners = Owners::new(&sites, &view.hosts);
        let mut hosts = view.hosts.clone();
        hosts.retain(|name, host| owners.owns(&host.namespace, name));
        // The round adds the challenges of the orders that are still pending.
        for host in hosts.values_mut() {
            host.responses.clear();
        }
        let busy = view.running.values().cloned().collect();
        let mut round =
            Round { view, now, hosts, busy, admitted: BTreeSet::new(), plan: Plan::none() };
        let mut statuses = BTreeMap::new();
        for (key, desired) in DesiredCertificate::by_secret(&sites) {
            statuses.insert(key.clone(), round.certificate(key, &desired, &owners));
        }
        round.clean_up();

        let Round { mut plan, hosts, .. } = round;
        if hosts != view.hosts {
            plan.actions.insert(0, Action::PublishHosts(hosts));
        }
        plan.push(Action::Report(status_changes(&sites, &statuses)));
        plan.actions.insert(0, Action::SetMetrics(statuses.into_iter().collect()));
        plan.recheck(MAX_RECHECK_DELAY);
        plan
    }
}

/// `statuses` must have the status of every Secret of the sites.
fn status_changes(sites: &[Site], statuses: &BTreeMap<ObjectKey, Status>) -> Vec<StatusChange> {
    let mut changes = Vec::new();
    for site in sites {
        let old = acme::statuses(find_annotation(site.metadata, acme::STATUS));
        let mut new = Statuses::new();
        for (secret, _) in &site.secrets {
            new.insert(secret.name.clone(), statuses[secret].clone());
        }
        if old != new {
            changes.push(StatusChange { object: site.reference.clone(), old, new });
        }
    }
    changes
}

/// The results of a reconcile so far.
struct Round<'a> {
    view: &'a View,
    now: Timestamp,
    hosts: BTreeMap<String, Host>,
    /// The requests of the running and the planned jobs.
    busy: Vec<Request>,
    /// The IDs of the admitted requests.
    admitted: BTreeSet<String>,
    plan: Plan<Action>,
}

impl Round<'_> {
    /// Plans the work for one Secret, and returns its status.
    fn certificate(
        &mut self,
        key: &ObjectKey,
        desired: &DesiredCertificate,
        owners: &Owners,
    ) -> Status {
        let secret = self.view.secrets.get(key);
        let leaf = secret.as_deref().and_then(secrets::leaf);
        let leaf = leaf.filter(|leaf| desired.hosts.iter().all(|host| leaf.covers(host)));
        let status = Status {
            issuer: leaf.as_ref().map(|leaf| leaf.issuer.clone()),
            expires: leaf.as_ref().map(|leaf| leaf.not_after),
            ..Status::default()
        };
        let stored_issuer = match secret.as_deref().map(secrets::issuer).transpose() {
            Ok(issuer) => issuer,
            Err(problem) => return Status { problem: Some(problem), ..status },
        };
        let request = match desired.admit(key, owners, self.view) {
            Ok(request) => request,
            Err(problem) => return Status { problem: Some(problem), ..status },
        };
        // A certificate from another CA is replaced regardless of its expiry.
        let is_from_same_ca = stored_issuer == Some(&request.issuer);
        let leaf = if is_from_same_ca { leaf } else { None };

        let mut record = self.register(request);
        let version = desired.version(self.view);
        // The user's change may have corrected the problem.
        if record.version != version {
            record.version = version;
            record.reset_backoff();
        }
        let (next_attempt, problem) = self.schedule(record, leaf);
        Status { next_attempt, problem, ..status }
    }

    /// Registers an admitted request with its hosts and pending challenges, and returns its record.
    fn register(&mut self, request: Request) -> IssuanceRecord {
        let id = request.id();
        let record = match self.view.records.get(&id) {
            Some(stored) => stored.clone(),
            None => IssuanceRecord { request, ..IssuanceRecord::default() },
        };
        self.admitted.insert(id);
        // The local CA has no challenges.
        if record.request.issuer == LOCAL_CA {
            return record;
        }
        for name in &record.request.hosts {
            let host = self.hosts.entry(name.clone()).or_default();
            host.namespace.clone_from(&record.request.namespace);
            if let Some(order) = &record.order
                && let Some((token, response)) = order.challenges.get(name)
            {
                host.responses.insert(token.clone(), response.clone());
            }
        }
        record
    }

    /// Starts the job that is due, if any. Returns the time of the next order, and the current problem.
    fn schedule(
        &mut self,
        record: IssuanceRecord,
        leaf: Option<Leaf>,
    ) -> (Option<Timestamp>, Option<Problem>) {
        let now = self.now;
        // A pending order is resumed even if the certificate is not due.
        if record.order.is_none()
            && let Some(leaf) = &leaf
        {
            let renewal_at = record.renewal_at(leaf);
            if renewal_at > now {
                self.plan.recheck_at(renewal_at, now);
                self.schedule_advice(record, leaf);
                return (Some(renewal_at), None);
            }
        }
        let order_at = record.permitted_at(self.view.records.values()).max(record.retry_at);
        let is_delayed = order_at > now;
        // A change by the user resets these counts, because it may have corrected the last problem.
        let has_failed_since_change = record.rejections + record.interruptions > 0;
        let problem = match &record.problem {
            Some(problem) if is_delayed || has_failed_since_change => Some(problem.clone()),
            None if is_delayed => {
                Some(Cause::RateLimited.with("its hosts have had too many orders recently"))
            }
            _ => None,
        };
        self.start_at(order_at, Job { record, leaf, is_order: true });
        (is_delayed.then_some(order_at), problem)
    }

    /// Fetches the renewal information of a certificate when that is due. The local CA has none.
    fn schedule_advice(&mut self, record: IssuanceRecord, leaf: &Leaf) {
        if record.request.issuer == LOCAL_CA {
            return;
        }
        let check_at = record.advice_for(leaf).map_or(self.now, |advice| advice.check_at);
        self.start_at(check_at, Job { record, leaf: Some(leaf.clone()), is_order: false });
    }

    /// Jobs with a common host run one after the other, so that each counts the other's order.
    fn start_at(&mut self, at: Timestamp, job: Job) {
        if at > self.now {
            self.plan.recheck_at(at, self.now);
            return;
        }
        let request = &job.record.request;
        let is_host_busy = self.busy.iter().any(|busy| !busy.hosts.is_disjoint(&request.hosts));
        // The end of each job causes another reconcile, so a job that must wait needs no timer.
        if is_host_busy || self.busy.len() >= MAX_JOBS {
            return;
        }
        self.busy.push(request.clone());
        self.plan.push(Action::Start(Box::new(job)));
    }

    /// Removes the jobs and the records of the requests that this round has not admitted. A record remains for as long
    /// as its orders count against the limits.
    fn clean_up(&mut self) {
        let View { running, records, .. } = self.view;
        for id in running.keys().filter(|id| !self.admitted.contains(*id)) {
            self.plan.push(Action::Cancel(id.clone()));
        }
        for (id, record) in records.iter().filter(|(id, _)| !self.admitted.contains(*id)) {
            if let Some(order) = &record.order {
                if !order.txt_records.is_empty() {
                    self.plan.push(Action::Withdraw(order.txt_records.clone()));
                }
                let mut abandoned = Box::new(record.clone());
                abandoned.count_order(self.now);
                self.plan.push(Action::Save(abandoned));
            } else if record.obsolete_at() <= self.now {
                self.plan.push(Action::DeleteRecord(id.clone()));
            }
        }
    }
}
