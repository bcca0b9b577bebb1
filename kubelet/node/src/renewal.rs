//! A node renews its certificate while it runs, be it expired: it proves to have the key that its Node names.
//!
//! It does so too when the cluster's CAs change. The annotation that tells of this is only a cue: whom the node
//! believes, it takes from the answer of a server that it believes already.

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
use std::convert::Infallible;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;

/// Timers don't notice a clock that is set, or a machine that sleeps.
const CHECK_CLOCK_EVERY: Duration = Duration::from_secs(5);
/// The pause of a node whose clock is so wrong that even a new certificate is due.
const WRONG_CLOCK: Duration = Duration::from_secs(3600);

/// What renewing needs of a node.
pub struct Renewal<'a> {
    pub servers: &'a Endpoints,
    pub files: &'a NodeFiles,
    pub addresses: Vec<IpAddr>,
}

impl Renewal<'_> {
    /// Keeps the certificate good; ends only if the node's files are unreadable.
    pub async fn keep(&self) -> Result<Infallible> {
        let (tell, told) = watch::channel(None);
        tokio::select! {
            never = self.follow_cas(&tell) => Ok(never),
            ended = self.renew_when_due(told) => ended,
        }
    }

    /// Tells the hashes of the cluster's CAs, if they were ever rotated.
    async fn follow_cas(&self, tell: &watch::Sender<Option<String>>) -> Infallible {
        let api = Api::<Service>::namespaced(self.servers.client(), "default");
        let mut services = ListWatch::new(api).fields("metadata.name=kubernetes");
        let hashes = |service: &Service| service.annotations().get(CA_HASHES).cloned();
        loop {
            tell.send_replace(match services.next().await {
                Event::Listed { skipped, .. } if !skipped.0.is_empty() => continue,
                Event::Listed { items, .. } => items.first().and_then(hashes),
                Event::Applied(service) => hashes(&service),
                Event::Deleted(_) | Event::Undecodable(_) | Event::Failed(_) => continue,
            });
        }
    }

    async fn renew_when_due(&self, mut cas: watch::Receiver<Option<String>>) -> Result<Infallible> {
        let mut membership =
            self.files.membership()?.context("this node has not joined a cluster")?;
        let mut certificate = Certificate::parse(&membership.certificate)?;
        let mut is_named = false;
        loop {
            let is_rotated = cas
                .borrow_and_update()
                .as_ref()
                .is_some_and(|cas| *cas != ca_hashes(&membership.ca));
            let asked = SystemTime::now();
            let is_due = is_rotated || certificate.is_due(asked);
            // Before a renewal too: the Node may have been made anew.
            if is_due || !is_named {
                is_named = self.annotate(&certificate, &membership).await;
            }
            if is_due {
                match self.renew(&membership).await {
                    Ok(renewed) => {
                        tracing::info!("renewed this node's certificate");
                        certificate = Certificate::parse(&renewed.certificate)?;
                        membership = renewed;
                        is_named = self.annotate(&certificate, &membership).await;
                        // A clock that was set in between is not wrong.
                        if certificate.is_due(asked) && certificate.is_due(SystemTime::now()) {
                            tokio::time::sleep(WRONG_CLOCK).await;
                        }
                    }
                    Err(error) => tracing::warn!(
                        "failed to renew this node's certificate, will retry: {}",
                        rkube_client::chain(&*error)
                    ),
                }
            }
            let _ = tokio::time::timeout(CHECK_CLOCK_EVERY, cas.changed()).await;
        }
    }

    /// Whether the Node names key and CAs now; there may be none yet.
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
        // Who shows an expired certificate is refused everything.
        let mut stranger = join::node_config(self.files, last)?;
        stranger.auth_info = AuthInfo::default();
        let mut urls = self.servers.urls();
        // Not always the same one: during an upgrade it may not know how.
        urls.shuffle(&mut rand::rng());
        let answer: Value = Endpoints::new(stranger, &urls)?.client().request(request).await?;
        let certificate =
            answer["certificate"].as_str().context("the response contains no certificate")?;
        let ca = answer["ca"].as_str().unwrap_or(&last.ca).into();
        let renewed = Membership { certificate: certificate.into(), ca, ..last.clone() };
        self.files.save(&key, &renewed)?;
        self.servers.reconnect(join::node_config(self.files, &renewed)?);
        Ok(renewed)
    }
}
