//! Enforces NetworkPolicies on this node. While the cluster has none, only they are watched and no rule exists. With
//! the first policy, namespaces and the IPs of all pods are watched too.
//!
//! Rules are written only from complete lists, so after a restart the kernel keeps the old rules until the lists
//! arrive.
//!
//! The policy [`ISOLATION`] of a rehearsal applies to all pods, and no other policy makes an exception to it.

use crate::files::Membership;
use crate::network::NodeNetwork;
use crate::pod_network::Pods;
use futures::FutureExt;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::{Api, Client, Resource};
use rkube_api::family::nth;
use rkube_net::notices::Guard;
use rkube_net::policy::kernel::{Isolation, LocalNode, TABLE};
use rkube_net::policy::{Kernel, Name, PodPeer, Policies, objects};
use rkube_runtime::decode::Undecodable;
use rkube_runtime::list_watch::{Event, ListWatch};
use rkube_wire::rehearsal::ISOLATION;
use std::net::IpAddr;
use std::time::Duration;
use tokio::sync::watch;

/// The delay before a failed sync is retried, unless an update arrives first.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Keeps the rules for this node's pods in sync.
pub async fn follow(client: Client, network: &NodeNetwork, membership: &Membership) -> ! {
    let isolation = Isolation {
        pods: network.cluster_cidr.iter().collect(),
        api: nth(membership.service_cidr.primary(), 1),
    };
    let mut range = network.own_range.subscribe();
    loop {
        let known = range.wait_for(Option::is_some).await.map(|range| *range);
        let Ok(Some(own)) = known else { std::future::pending().await };
        let place = LocalNode {
            pods: own.iter().collect(),
            dns: vec![membership.cluster_dns],
            node: network.ips.iter().collect(),
            isolation: None,
        };
        let mut node = Node::new(client.clone(), place, isolation.clone(), network);
        tokio::select! {
            never = node.follow() => never,
            // The node's pod CIDR has changed: start over.
            _ = range.wait_for(|now| *now != Some(own)) => {}
        }
    }
}

/// The watches that start once a NetworkPolicy exists.
struct PeerWatches {
    namespaces: ListWatch<Namespace>,
    pods: ListWatch<PodPeer>,
    has_namespaces: bool,
    has_pods: bool,
    guard: Guard,
}

impl PeerWatches {
    fn new(client: &Client) -> Self {
        PeerWatches {
            namespaces: ListWatch::new(Api::all(client.clone())),
            pods: ListWatch::new(Api::all(client.clone())),
            has_namespaces: false,
            has_pods: false,
            guard: Guard::of(TABLE),
        }
    }
}

enum Update {
    Policy(Box<Event<NetworkPolicy>>),
    Namespace(Box<Event<Namespace>>),
    Pod(Box<Event<PodPeer>>),
    Started,
    Proxies,
    TableLost,
}

struct Node<'a> {
    client: Client,
    place: LocalNode,
    /// It applies only in a rehearsal.
    isolation: Isolation,
    started: &'a Pods,
    proxies: watch::Receiver<Vec<IpAddr>>,
    watched: ListWatch<NetworkPolicy>,
    /// Whether the policies have been listed.
    is_listed: bool,
    others: Option<PeerWatches>,
    known: Policies,
    kernel: Kernel,
    /// Whether our nftables table may exist.
    may_have_table: bool,
}

impl<'a> Node<'a> {
    fn new(
        client: Client,
        place: LocalNode,
        isolation: Isolation,
        network: &'a NodeNetwork,
    ) -> Self {
        Node {
            watched: ListWatch::new(Api::all(client.clone())),
            known: Policies::new(place.clone()),
            client,
            place,
            isolation,
            started: &network.pods,
            proxies: network.proxies.subscribe(),
            is_listed: false,
            others: None,
            kernel: Kernel::default(),
            may_have_table: true,
        }
    }

    async fn follow(&mut self) -> ! {
        let mut retry_delay = Duration::MAX;
        loop {
            let mut next = tokio::time::timeout(retry_delay, self.next()).await.ok();
            // Batch the updates that have arrived meanwhile into one transaction.
            while let Some(update) = next {
                self.take(update);
                next = self.next().now_or_never();
            }
            retry_delay = match self.apply().await {
                Ok(()) => Duration::MAX,
                Err(error) => {
                    tracing::error!(%error, "failed to apply nftables rules for NetworkPolicies, will retry");
                    self.started.fail(error.to_string());
                    RETRY_DELAY
                }
            };
        }
    }

    async fn next(&mut self) -> Update {
        let started = self.started.changed.notified();
        let Some(others) = &mut self.others else {
            return tokio::select! {
                event = self.watched.next() => Update::Policy(Box::new(event)),
                () = started => Update::Started,
            };
        };
        tokio::select! {
            event = self.watched.next() => Update::Policy(Box::new(event)),
            event = others.namespaces.next() => Update::Namespace(Box::new(event)),
            event = others.pods.next() => Update::Pod(Box::new(event)),
            Ok(()) = self.proxies.changed() => Update::Proxies,
            () = others.guard.lost() => Update::TableLost,
            () = started => Update::Started,
        }
    }

    fn take(&mut self, update: Update) {
        match update {
            Update::Started | Update::Proxies => {}
            Update::TableLost => self.kernel.forget(),
            Update::Policy(event) => self.take_policy(*event),
            Update::Namespace(event) => self.take_namespace(*event),
            Update::Pod(event) => self.take_pod(*event),
        }
    }

    fn take_policy(&mut self, event: Event<NetworkPolicy>) {
        match event {
            Event::Listed { items, skipped, .. } => {
                let all = items.iter().filter_map(|p| Some((name_of(p)?, objects::Policy::of(p)?)));
                self.known.set_policies(all.collect(), |name| skipped.contains(&name.0, &name.1));
                for Undecodable { namespace, name, uid, .. } in skipped.0 {
                    self.known.deny_if_unknown((namespace, name), uid);
                }
                self.is_listed = true;
            }
            Event::Applied(policy) => {
                if let Some(name) = name_of(&policy) {
                    self.known.set_policy(name, objects::Policy::of(&policy));
                }
            }
            Event::Deleted(policy) => {
                if let Some(name) = name_of(&policy) {
                    self.known.set_policy(name, None);
                }
            }
            Event::Undecodable(Undecodable { namespace, name, uid, .. }) => {
                self.known.deny_if_unknown((namespace, name), uid);
            }
            Event::Failed(error) => self.failed("networkpolicies", &error),
        }
    }

    fn take_namespace(&mut self, event: Event<Namespace>) {
        let labels = |n: Namespace| Some((n.metadata.name?, n.metadata.labels.unwrap_or_default()));
        match event {
            Event::Listed { items, skipped, .. } => {
                let all = items.into_iter().filter_map(labels).collect();
                self.known.set_namespaces(all, |name| skipped.contains("", name));
                self.others.iter_mut().for_each(|others| others.has_namespaces = true);
            }
            Event::Applied(namespace) => {
                if let Some((name, labels)) = labels(namespace) {
                    self.known.set_namespace(name, Some(labels));
                }
            }
            Event::Deleted(namespace) => {
                if let Some((name, _)) = labels(namespace) {
                    self.known.set_namespace(name, None);
                }
            }
            Event::Undecodable(_) => {}
            Event::Failed(error) => self.failed("namespaces", &error),
        }
    }

    fn take_pod(&mut self, event: Event<PodPeer>) {
        match event {
            Event::Listed { items, skipped, .. } => {
                let all = items.into_iter().filter_map(|pod| Some((name_of(&pod)?, pod.pod()?)));
                self.known.see_pods(all.collect(), |name| skipped.contains(&name.0, &name.1));
                self.others.iter_mut().for_each(|others| others.has_pods = true);
            }
            Event::Applied(pod) => {
                if let Some(name) = name_of(&pod) {
                    self.known.see_pod(name, pod.pod());
                }
            }
            Event::Deleted(pod) => {
                if let Some(name) = name_of(&pod) {
                    self.known.see_pod(name, None);
                }
            }
            Event::Undecodable(_) => {}
            Event::Failed(error) => self.failed("pods.rkube.dev", &error),
        }
    }

    fn failed(&self, what: &'static str, error: &kube::Error) {
        tracing::warn!(%error, "failed to watch {what}");
        self.started.fail(format!("failed to watch {what}: {error}"));
    }

    /// Syncs the kernel's rules, and records for which pods they are enforced.
    async fn apply(&mut self) -> Result<(), rkube_net::NetError> {
        if !self.is_listed {
            return Ok(());
        }
        let (at, started) = self.started.started();
        if self.known.has_no_policies() {
            if self.may_have_table {
                self.kernel.remove().await?;
                self.known = Policies::new(self.place.clone());
                self.others = None;
                self.may_have_table = false;
            }
            self.started.set_enforced(at);
            return Ok(());
        }
        self.may_have_table = true;
        let others = self.others.get_or_insert_with(|| PeerWatches::new(&self.client));
        if others.has_namespaces && others.has_pods {
            self.known.set_proxies(&self.proxies.borrow_and_update());
            self.known.set_started(&started);
            let isolation = self.known.has_policy(ISOLATION).then(|| self.isolation.clone());
            let place = LocalNode { isolation, ..self.place.clone() };
            self.kernel.sync(&place, self.known.table()).await?;
            self.started.set_enforced(at);
        }
        Ok(())
    }
}

fn name_of(object: &impl Resource) -> Option<Name> {
    let metadata = object.meta();
    Some((metadata.namespace.clone()?, metadata.name.clone()?))
}
