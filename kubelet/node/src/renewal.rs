//! Renews the node's certificate while the node runs, even an expired one: the node proves possession of the key that
//! is recorded in its Node.
//!
//! The node also renews when the cluster's CAs change. The annotation that signals this is only a trigger: the node
//! takes the new CAs from the response of a server that it already trusts.

use crate::certificate::Certificate;
use crate::files::{Membership, NodeFiles};
use crate::join;
use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::core::v1::{Node, Service};
use kube::ResourceExt;
use kube::api::{Api, Patch, PatchParams};
use kube::config::AuthInfo;
use rand::seq::SliceRandom;
use rcgen::KeyPair;
use rkube_api::authority::{CA_HASHES, NODE_KEY, ca_hashes};
use rkube_client::Endpoints;
use rkube_runtime::list_watch::{Event, ListWatch};
use serde_json::{Value, json};
use std::net::IpAddr;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;

/// Timers do not notice clock changes or system suspend.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The delay when the clock is so wrong that even a new certificate is due for renewal.
const WRONG_CLOCK_DELAY: Duration = Duration::from_secs(3600);

/// The parts of a node that renewal needs.
pub struct Renewal<'a> {
    pub servers: &'a Endpoints,
    pub files: &'a NodeFiles,
    pub addresses: Vec<IpAddr>,
}

impl Renewal<'_> {
    /// Keeps the certificate valid. Returns only if the node's files are unreadable.
    pub async fn keep(&self) -> Result<!> {
        let (sender, receiver) = watch::channel(None);
        tokio::select! {
            never = self.follow_cas(&sender) => Ok(never),
            ended = self.renew_when_due(receiver) => ended,
        }
    }

    /// Publishes the hashes of the cluster's CAs, if they were ever rotated.
    async fn follow_cas(&self, sender: &watch::Sender<Option<String>>) -> ! {
        let api = Api::<Service>::namespaced(self.servers.client(), "default");
        let mut services = ListWatch::new(api).fields("metadata.name=kubernetes");
        let hashes = |service: &Service| service.annotations().get(CA_HASHES).cloned();
        loop {
            sender.send_replace(match services.next().await {
                Event::Listed { skipped, .. } if !skipped.0.is_empty() => continue,
                Event::Listed { items, .. } => items.first().and_then(hashes),
                Event::Applied(service) => hashes(&service),
                Event::Deleted(_) | Event::Undecodable(_) | Event::Failed(_) => continue,
            });
        }
    }

    async fn renew_when_due(&self, mut cas: watch::Receiver<Option<String>>) -> Result<!> {
        let mut membership =
            self.files.membership()?.context("this node has not joined a cluster")?;
        let mut certificate = Certificate::parse(&membership.certificate)?;
        let mut is_annotated = false;
        loop {
            let is_rotated = cas
                .borrow_and_update()
                .as_ref()
                .is_some_and(|cas| *cas != ca_hashes(&membership.ca));
            let checked_at = SystemTime::now();
            let is_due = is_rotated || certificate.is_due(checked_at);
            // Also before a renewal, because the Node may have been recreated.
            if is_due || !is_annotated {
                is_annotated = self.annotate(&certificate, &membership).await;
            }
            if is_due {
                match self.renew(&membership).await {
                    Ok(renewed) => {
                        tracing::info!("renewed this node's certificate");
                        certificate = Certificate::parse(&renewed.certificate)?;
                        membership = renewed;
                        is_annotated = self.annotate(&certificate, &membership).await;
                        // Check both times, so that a clock that was corrected in between does not count as wrong.
                        if certificate.is_due(checked_at) && certificate.is_due(SystemTime::now()) {
                            tokio::time::sleep(WRONG_CLOCK_DELAY).await;
                        }
                    }
                    Err(error) => tracing::warn!(
                        "failed to renew this node's certificate, will retry: {}",
                        rkube_client::chain(&*error)
                    ),
                }
            }
            let _ = tokio::time::timeout(CLOCK_CHECK_INTERVAL, cas.changed()).await;
        }
    }

    /// Records the public key and the CA hashes in the Node. Returns whether that succeeded; the Node may not exist
    /// yet.
    async fn annotate(&self, certificate: &Certificate, membership: &Membership) -> bool {
        let patch = json!({"metadata": {"annotations": {
            NODE_KEY: STANDARD.encode(&certificate.key), CA_HASHES: ca_hashes(&membership.ca),
        }}});
        let nodes = Api::<Node>::all(self.servers.client());
        nodes.patch(&certificate.node, &PatchParams::default(), &Patch::Merge(patch)).await.is_ok()
    }

    async fn renew(&self, last: &Membership) -> Result<Membership> {
        let key = self.files.read_key()?;
        let csr = join::signing_request(&KeyPair::from_pem(&key)?)?;
        let body =
            json!({"certificate": last.certificate, "csr": csr, "addresses": self.addresses});
        let request = http::Request::post("/rkube/v1/renew").body(serde_json::to_vec(&body)?)?;
        // Connect anonymously, because every request with an expired certificate is rejected.
        let mut anonymous = join::node_config(self.files, last)?;
        anonymous.auth_info = AuthInfo::default();
        let mut urls = self.servers.urls();
        // Vary the server: during an upgrade, some may not support renewal yet.
        urls.shuffle(&mut rand::rng());
        let response: Value = Endpoints::new(anonymous, &urls)?.client().request(request).await?;
        let certificate =
            response["certificate"].as_str().context("the response contains no certificate")?;
        let ca = response["ca"].as_str().unwrap_or(&last.ca).into();
        let renewed = Membership { certificate: certificate.into(), ca, ..last.clone() };
        self.files.save(&key, &renewed)?;
        self.servers.reconnect(join::node_config(self.files, &renewed)?);
        Ok(renewed)
    }
}
