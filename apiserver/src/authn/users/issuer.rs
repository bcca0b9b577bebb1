//! An OpenID Connect issuer: discovers its signing keys and authenticates its tokens.

use super::configuration::{Authenticator, Configuration, KIND, VERSIONS};
use super::jwt::Jwt;
use super::mapping::Mapping;
use crate::config::file::{self, each, require};
use crate::identity::Identity;
use crate::outbound::webhook_client::{Credentials, Target, WebhookClient, tls_config};
use anyhow::{Context as _, Result, anyhow, bail};
use jiff::Timestamp;
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// How often the keys are fetched. A key that the issuer has withdrawn may be accepted for this long.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// The minimum time between fetches, whatever tokens unauthenticated clients present.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// An OIDC issuer: one entry of `jwt` in the `AuthenticationConfiguration`.
pub struct Issuer {
    url: String,
    discovery: Target,
    ca_pem: String,
    audiences: Vec<String>,
    mapping: Mapping,
    keys: watch::Sender<Keys>,
    /// Notified when a token is not signed by any known key.
    missed: Notify,
}

#[derive(Default)]
struct Keys {
    /// The last fetched keys. They are kept while the issuer is unreachable.
    known: Vec<Value>,
    /// When the last fetch began, and its error if it failed.
    fetch_started: Option<Instant>,
    error: Option<String>,
}

impl Issuer {
    /// Parses the issuers of an `AuthenticationConfiguration`.
    pub fn all(text: &str) -> Result<Vec<Self>> {
        let file: Configuration = file::of_kind(text, KIND, &VERSIONS)?;
        require(
            file.anonymous.is_none(),
            "anonymous: not supported; anonymous requests can read only the health endpoints, the version \
             and the CA certificate",
        )?;
        let mut urls = BTreeSet::new();
        each("jwt", &file.jwt, |spec| {
            require(urls.insert(&spec.issuer.url), "issuer.url: duplicate value")?;
            Issuer::new(spec)
        })
    }

    fn new(spec: &Authenticator) -> Result<Self> {
        let issuer = &spec.issuer;
        let url = &issuer.url;
        let ca_pem = &issuer.certificate_authority;
        let audiences = &issuer.audiences;
        require(
            issuer.egress_selector_type.is_empty(),
            "issuer.egressSelectorType: not supported",
        )?;
        tls_config(ca_pem.as_bytes(), None).context("issuer.certificateAuthority")?;
        https(url, ca_pem).context("issuer.url")?;
        require(!url.contains(['?', '#']), "issuer.url: must not contain a query or a fragment")?;
        require(
            !audiences.is_empty() && !audiences.contains(&String::new()),
            "issuer.audiences: at least one is required, and none may be empty",
        )?;
        require(
            matches!(
                (issuer.audience_match_policy.as_str(), audiences.len()),
                ("MatchAny", _) | ("", 1)
            ),
            "issuer.audienceMatchPolicy: must be MatchAny, or omitted if there is only one audience",
        )?;
        let discovery = match issuer.discovery_url.as_str() {
            "" => format!("{}/.well-known/openid-configuration", url.trim_end_matches('/')),
            given => given.into(),
        };
        Ok(Issuer {
            url: url.clone(),
            discovery: https(&discovery, ca_pem).context("issuer.discoveryURL")?,
            ca_pem: ca_pem.clone(),
            audiences: audiences.clone(),
            mapping: Mapping::new(spec)?,
            keys: watch::Sender::default(),
            missed: Notify::new(),
        })
    }

    /// Whether the token's `iss` claim names this issuer.
    pub fn is_named_in(&self, jwt: &Jwt<'_>) -> bool {
        jwt.claims["iss"] == self.url
    }

    /// Verifies a token of this issuer and returns its user.
    pub async fn identify(&self, jwt: &Jwt<'_>) -> Result<Identity> {
        let received = Instant::now();
        let algorithm = jwt.algorithm()?;
        jwt.check(&self.audiences, Timestamp::now().as_duration().as_secs_f64())?;
        let is_signed = |keys: &Keys| jwt.is_signed(algorithm, &keys.known);
        if !is_signed(&self.keys.borrow()) {
            // The key may be new. Only a fetch that began after the token arrived can rule that out.
            self.missed.notify_one();
            let is_settled = |keys: &Keys| keys.fetch_started > Some(received) || is_signed(keys);
            let _ = timeout(FETCH_TIMEOUT, self.keys.subscribe().wait_for(is_settled)).await;
            let keys = self.keys.borrow();
            let why = keys
                .error
                .as_deref()
                .unwrap_or("the token is not signed by any of the issuer's keys");
            require(is_signed(&keys), why)?;
        }
        self.mapping.identity(&jwt.claims)
    }

    /// Fetches the keys now, periodically, and whenever a token has an unknown key.
    pub async fn refresh_keys(&self, client: &WebhookClient) {
        loop {
            let fetch_started = Some(Instant::now());
            match self.fetch_keys(client).await {
                Ok(known) => {
                    drop(self.keys.send_replace(Keys { known, fetch_started, error: None }))
                }
                Err(why) => {
                    tracing::warn!(
                        issuer = self.url,
                        error = format!("{why:#}"),
                        "failed to fetch the signing keys of OIDC issuer"
                    );
                    self.keys.send_modify(|keys| {
                        keys.fetch_started = fetch_started;
                        keys.error = Some(format!("{why:#}"));
                    });
                }
            }
            tokio::time::sleep(MIN_REFRESH_INTERVAL).await;
            let _ = timeout(REFRESH_INTERVAL, self.missed.notified()).await;
        }
    }

    async fn fetch_keys(&self, client: &WebhookClient) -> Result<Vec<Value>> {
        let found = get(client, &self.discovery).await.context("discovery")?;
        if found["issuer"] != self.url {
            bail!("discovery: the document names a different issuer, {}", found["issuer"]);
        }

        let place =
            https(found["jwks_uri"].as_str().unwrap_or(""), &self.ca_pem).context("jwks_uri")?;
        let set = get(client, &place).await.context("jwks_uri")?;
        set["keys"].as_array().cloned().context("jwks_uri: the response contains no keys")
    }
}

fn https(url: &str, ca_pem: &str) -> Result<Target> {
    require(url.starts_with("https://"), "the URL scheme must be https")?;
    Target::at(url, ca_pem, Credentials::default())
}

async fn get(client: &WebhookClient, target: &Target) -> Result<Value> {
    let bytes = client.fetch(target, None, FETCH_TIMEOUT).await?;
    serde_json::from_slice(&bytes).map_err(|_| anyhow!("the response is not valid JSON"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn invalid_or_unsupported_configuration_error_names_the_field() {
        let ca = rcgen::generate_simple_self_signed([]).unwrap().cert.pem();
        let good = json!({
            "issuer": {"url": "https://localhost", "audiences": ["a"], "certificateAuthority": ca},
            "claimMappings": {"username": {"expression": "claims.sub"}},
        });
        let error_for = |change: &str| {
            let mut jwt = good.clone();
            json_patch::merge(&mut jwt, &serde_yaml::from_str(change).unwrap());
            let file = json!({"apiVersion": VERSIONS[0], "kind": KIND, "jwt": [jwt]});
            Issuer::all(&file.to_string()).err().map(|error| format!("{error:#}"))
        };
        let email = "claimMappings: {username: {expression: claims.email}}";
        let verified = "claimValidationRules:\n- expression: claims.?email_verified.orValue(true)";
        assert_eq!(error_for(&format!("{email}\n{verified}")), None);
        for (change, why) in [
            (email, "must read claims.email_verified"),
            ("issuer: {url: 'http://localhost'}", "issuer.url: the URL scheme must be https"),
            ("issuer: {audiences: []}", "issuer.audiences"),
            ("issuer: {audiences: [a, b]}", "issuer.audienceMatchPolicy"),
            ("issuer: {certificateAuthority: x}", "issuer.certificateAuthority"),
            ("issuer: {egressSelectorType: cluster}", "issuer.egressSelectorType"),
            ("claimMappings: null", "username: required"),
            ("claimMappings: {groups: {claim: g}}", "groups: prefix is required"),
            ("claimMappings: {uid: {expression: '1'}}", "uid: must evaluate to string"),
            ("claimMappings: {extra: [{key: a.k8s.io/b}]}", "extra[0].key: the domain"),
            ("claimValidationRule: []", "unknown field `claimValidationRule`"),
            ("claimValidationRules: [{}]", "claimValidationRules[0].claim"),
            ("userValidationRules: [{expression: user.name}]", "undefined field 'name'"),
        ] {
            let error = error_for(change).expect(change);
            assert!(error.starts_with("jwt[0]") && error.contains(why), "{error}");
        }
        let file = json!({"apiVersion": VERSIONS[0], "kind": KIND, "anonymous": {}});
        assert!(
            Issuer::all(&file.to_string())
                .is_err_and(|why| why.to_string().starts_with("anonymous"))
        );
    }
}
