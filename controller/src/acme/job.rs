//! Executes a job: orders a certificate, or fetches its renewal information.

use super::dns::{Provider, Resolver};
use super::http::CaClient;
use super::reachability::{Reachability, kind};
use super::record::{Advice, Failure, HOUR, IssuanceRecord, PendingOrder};
use super::requests::LOCAL_CA;
use super::secrets::{Issued, Secrets};
use super::{account, digest, local_ca};
use crate::common::after;
use anyhow::{Context as _, Result};
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error,
    Identifier, NewOrder, Order, OrderStatus, RetryPolicy,
};
use jiff::{SignedDuration, Timestamp};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rkube_api::extensions::acme::{Cause, Problem, Settings};
use rkube_api::tls_secret::{self, Leaf};
use rkube_runtime::{ClientError, Clock};
use rkube_transport::crypto;
use rustls::pki_types::CertificateDer;
use std::sync::Arc;
use std::time::Duration;

/// After the timeout, a later job resumes the order.
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(120));
const MIN_ADVICE_INTERVAL: Duration = Duration::from_secs(60);
const MAX_ADVICE_INTERVAL: Duration = Duration::from_secs(12 * 3600);

/// What all jobs use.
pub struct Shared {
    pub secrets: Secrets,
    pub clock: Arc<dyn Clock>,
    /// Held while an account or the local CA may be created.
    pub setup: tokio::sync::Mutex<()>,
}

/// A running job.
pub struct Attempt {
    pub shared: Arc<Shared>,
    pub settings: Settings,
    pub provider: Result<Provider, Problem>,
    pub http: CaClient,
    pub reachability: Reachability,
    pub record: IssuanceRecord,
}

fn identifier(leaf: &Leaf) -> Option<CertificateIdentifier<'static>> {
    CertificateIdentifier::try_from(&CertificateDer::from(leaf.der.as_slice())).ok()
}

/// Classifies an error that is not a response of the CA. Unless it is a [`Failure`] itself, the order can be resumed.
fn failure_without_ca_error(error: anyhow::Error) -> Failure {
    let error = match error.downcast::<Failure>() {
        Ok(failure) => return failure,
        Err(error) => error,
    };
    match error.downcast::<Problem>() {
        Ok(problem) => Failure::Interrupted(problem),
        Err(error) => Failure::Interrupted(Cause::Other.with(format!("{error:#}"))),
    }
}

impl Attempt {
    pub async fn save(&self) -> Result<(), ClientError> {
        self.shared.secrets.save(&self.record).await
    }

    async fn account(&self) -> Result<Account> {
        let client = &self.shared.secrets.client;
        let _setup = self.shared.setup.lock().await;
        let directory = &self.record.request.issuer;
        account::open(client, &self.http, directory, self.settings.email.as_deref()).await
    }

    /// Updates the record's renewal information.
    pub async fn fetch_advice(&mut self, leaf: &Leaf) {
        let (window, delay) = match self.renewal_window(leaf).await {
            Ok((window, delay)) => (window, SignedDuration::try_from(delay).unwrap_or(HOUR)),
            Err(error) => {
                tracing::warn!(error = format!("{error:#}"), hosts = ?leaf.names, "failed to fetch renewal information");
                let previous_window = self.record.advice_for(leaf).and_then(|advice| advice.window);
                (previous_window, HOUR)
            }
        };
        let held_until = self.http.retry_after().unwrap_or_default();
        let check_at = after(self.shared.clock.now(), delay).max(held_until);
        self.record.advice = Advice { certificate: digest(&leaf.der), window, check_at };
    }

    /// The window in which the CA suggests a renewal, if it supports that, and the delay until the next request.
    async fn renewal_window(&self, leaf: &Leaf) -> Result<(Option<[Timestamp; 2]>, Duration)> {
        let id = identifier(leaf).context("the certificate has no authority key identifier")?;
        let account = self.account().await?;
        let (info, delay) = match account.renewal_info(&id).await {
            Err(Error::Unsupported(_)) => return Ok((None, MAX_ADVICE_INTERVAL)),
            response => response?,
        };
        let start = Timestamp::from_second(info.suggested_window.start.unix_timestamp())?;
        let end = Timestamp::from_second(info.suggested_window.end.unix_timestamp())?;
        Ok((Some([start, end]), delay.clamp(MIN_ADVICE_INTERVAL, MAX_ADVICE_INTERVAL)))
    }

    /// Tries to fill the Secret, and updates the record with the outcome.
    pub async fn obtain(&mut self, current: Option<&Leaf>) {
        let issued = self.issue(current).await;
        if let Ok(provider) = &self.provider
            && let Some(order) = &self.record.order
        {
            provider.withdraw(&order.txt_records).await;
        }
        let failure = match issued {
            Ok(leaf) => return self.record.succeed(&leaf, self.shared.clock.now()),
            Err(error) => self.classify(error).await,
        };
        tracing::warn!(%failure, hosts = ?self.record.request.hosts, "failed to obtain a certificate");
        self.record.fail(failure, self.http.retry_after(), self.shared.clock.now());
    }

    /// Decides whether an error ends the order. An account that the CA no longer knows is removed with its order.
    async fn classify(&mut self, error: anyhow::Error) -> Failure {
        let Some(Error::Api(error)) = error.downcast_ref() else {
            return failure_without_ca_error(error);
        };
        let problem = self.reachability.explain(error, None);
        let client = &self.shared.secrets.client;
        match kind(error) {
            "badNonce" | "rateLimited" => Failure::Interrupted(problem),
            "accountDoesNotExist" => {
                let forgotten = account::forget(client, &self.record.request.issuer).await;
                if forgotten.is_err() {
                    return Failure::Rejected(problem);
                }
                self.record.order = None;
                Failure::Interrupted(problem)
            }
            _ => Failure::Rejected(problem),
        }
    }

    async fn issue(&mut self, current: Option<&Leaf>) -> Result<Leaf> {
        let shared = self.shared.clone();
        let request = self.record.request.clone();
        // No order is placed for a Secret of the user, because its certificate could not be stored.
        shared.secrets.read_managed(&request).await?;
        let issued = if request.issuer == LOCAL_CA {
            let _setup = shared.setup.lock().await;
            local_ca::issue(&shared.secrets.client, &request, shared.clock.now()).await?
        } else {
            let mut reached_hosts = request.hosts.clone();
            reached_hosts.retain(|host| !self.settings.uses_dns(host));
            self.reachability.resolve(&reached_hosts).await?;
            self.order(current).await?
        };
        let has_key = tls_secret::from_pem(
            issued.chain.as_bytes(),
            issued.key.as_bytes(),
            &crypto::provider(),
        )
        .is_ok();
        let is_usable = |leaf: &Leaf| has_key && request.hosts.iter().all(|host| leaf.covers(host));
        let unusable = Failure::Rejected(
            Cause::Other.with("the CA returned a certificate for another key or host"),
        );
        let leaf = Leaf::parse(issued.chain.as_bytes()).filter(is_usable).ok_or(unusable)?;
        shared.secrets.store(&request, &issued).await?;
        Ok(leaf)
    }

    /// Takes a new or a stored order from its current state to its end.
    async fn order(&mut self, current: Option<&Leaf>) -> Result<Issued> {
        let account = self.account().await?;
        let (mut order, key) = if let Some(stored) = &self.record.order {
            let order = account.order(stored.url.clone()).await?;
            (order, KeyPair::from_pem(&stored.key)?)
        } else {
            let order = self.place(&account, current).await?;
            let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
            self.record.order = Some(PendingOrder {
                url: order.url().into(),
                key: key.serialize_pem(),
                ..PendingOrder::default()
            });
            (order, key)
        };
        self.save().await?;
        let validated = self.validate(&mut order).await;
        if order.state().status == OrderStatus::Invalid {
            let problem = self.rejection(&mut order).await?;
            return Err(Failure::Rejected(problem).into());
        }
        validated?;
        if order.state().status == OrderStatus::Ready {
            let mut params = CertificateParams::new(self.record.request.names())?;
            params.distinguished_name = DistinguishedName::new();
            order.finalize_csr(params.serialize_request(&key)?.der()).await?;
        }
        let chain = order.poll_certificate(&POLLING).await?;
        Ok(Issued { chain, key: key.serialize_pem(), ca: None })
    }

    async fn place(&self, account: &Account, current: Option<&Leaf>) -> Result<Order, Error> {
        let names = Vec::from_iter(self.record.request.names().into_iter().map(Identifier::Dns));
        let new_order = || match &self.settings.profile {
            Some(profile) => NewOrder::new(&names).profile(profile),
            None => NewOrder::new(&names),
        };
        // A replacement is exempt from rate limits. The CA rejects it if an earlier order has named the certificate,
        // or if that is another account's; and the library, if the CA does not support it.
        if let Some(id) = current.and_then(identifier) {
            match account.new_order(&new_order().replaces(id)).await {
                Err(Error::Api(error)) if ["rateLimited", "badNonce"].contains(&kind(&error)) => {
                    return Err(error.into());
                }
                Err(_) if self.http.retry_after().is_none() => {}
                result => return result,
            }
        }
        account.new_order(&new_order()).await
    }

    /// Publishes the challenges of a pending order, and waits for the CA's verdict.
    async fn validate(&mut self, order: &mut Order) -> Result<()> {
        if order.state().status != OrderStatus::Pending {
            return Ok(());
        }
        let mut authorizations = order.authorizations();
        let mut last_challenge = None;
        let mut dns_values = Vec::new();
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let host = authorization.identifier().to_string();
            let (kind, kind_name) = self.challenge_type(&host);
            let challenge = authorization.challenge(kind);
            let challenge =
                challenge.with_context(|| format!("the CA offers no {kind_name} challenge"))?;
            if self.settings.uses_dns(&host) {
                dns_values.push((host, challenge.key_authorization().dns_value()));
                continue;
            }
            let token = challenge.token.clone();
            let response = challenge.key_authorization().as_str().to_owned();
            let pending = self.record.order.get_or_insert_default();
            pending.challenges.insert(host.clone(), (token.clone(), response.clone()));
            last_challenge = Some((host, token, response));
        }
        // A node receives all challenges in one update, so a node that serves the last one serves all.
        if let Some((host, token, response)) = last_challenge {
            self.save().await?;
            self.reachability.await_nodes(&host, &token, &response).await?;
        }
        if !dns_values.is_empty() {
            self.publish_txt_records(dns_values).await?;
        }
        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            let (kind, _) = self.challenge_type(&authorization.identifier().to_string());
            if authorization.status == AuthorizationStatus::Pending
                && let Some(mut challenge) = authorization.challenge(kind)
                && challenge.status == ChallengeStatus::Pending
            {
                challenge.set_ready().await?;
            }
        }
        order.poll_ready(&POLLING).await?;
        Ok(())
    }

    /// The type of a host's challenge, and its name.
    fn challenge_type(&self, host: &str) -> (ChallengeType, &'static str) {
        if self.settings.uses_dns(host) {
            (ChallengeType::Dns01, "DNS-01")
        } else {
            (ChallengeType::Http01, "HTTP-01")
        }
    }

    /// Publishes a value for each host, and waits until the CA can see them all.
    async fn publish_txt_records(&mut self, values: Vec<(String, String)>) -> Result<()> {
        let provider = self.provider.clone()?;
        let resolver = Resolver::new(&self.settings).await?;
        let mut records = Vec::new();
        for (host, value) in values {
            records.push(resolver.place(&host, value).await?);
        }
        // The next leader must know what to remove.
        self.record.order.get_or_insert_default().txt_records.extend(records.iter().cloned());
        self.save().await?;
        for record in &records {
            provider.add(record).await?;
        }
        for record in &records {
            resolver.await_servers(record).await?;
        }
        tokio::time::sleep(provider.anycast_delay()).await;
        Ok(())
    }

    /// Why an order is invalid.
    async fn rejection(&self, order: &mut Order) -> Result<Problem> {
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await.transpose()? {
            let error =
                authorization.challenges.iter().find_map(|challenge| challenge.error.as_ref());
            if let Some(error) = error {
                let host = authorization.identifier().to_string();
                let mut problem = self.reachability.explain(error, Some(&host));
                let is_about_record =
                    ["dns", "unauthorized", "incorrectResponse"].contains(&kind(error));
                if is_about_record && self.settings.uses_dns(&host) {
                    problem.cause = Cause::DnsZone;
                }
                return Ok(problem);
            }
        }
        match &order.state().error {
            Some(error) => Ok(self.reachability.explain(error, None)),
            None => Ok(Cause::Other.with("the order has expired")),
        }
    }
}
