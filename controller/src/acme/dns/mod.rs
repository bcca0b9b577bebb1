//! Publishes the TXT records of DNS-01 challenges.
//!
//! A record is added and removed by its value, so the challenges of a domain and of its wildcard can share a name, and so
//! can those of all domains that delegate to one. Both operations can be repeated.

mod cloudflare;
mod lookup;
mod messages;
mod update;

pub use lookup::Resolver;

use super::secrets::text;
use cloudflare::Cloudflare;
use k8s_openapi::api::core::v1::Secret;
use rkube_api::extensions::acme::{Cause, DNS_CREDENTIALS, Problem};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;
use update::PrimaryServer;

/// Resolvers must not keep a record for long, because the next order has another value.
const TTL_SECONDS: u32 = 60;
const CLOUDFLARE_TOKEN: &str = "cloudflare-token";

/// The record of a challenge.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct TxtRecord {
    pub zone: String,
    /// The name of the challenge, or the one to which its CNAME leads.
    pub name: String,
    pub value: String,
}

/// The service that changes the records.
#[derive(Clone)]
pub enum Provider {
    Rfc2136(Box<PrimaryServer>),
    Cloudflare(Cloudflare),
}

/// A problem with the Secret [`DNS_CREDENTIALS`]. Tenants see it, so `what` must not quote a value.
fn invalid_secret(what: &str) -> Problem {
    let (namespace, name) = DNS_CREDENTIALS;
    Cause::DnsCredentials.with(format!("the Secret {namespace}/{name} {what}"))
}

/// The value of a key, without what an editor may have added.
fn value<'a>(secret: &'a Secret, key: &str) -> Option<&'a str> {
    text(secret, key).map(|value| value.trim_start_matches('\u{feff}').trim())
}

/// The problem of a record whose zone the provider does not have.
fn foreign_zone(record: &TxtRecord, provider: &str) -> Problem {
    let TxtRecord { zone, name, .. } = record;
    Cause::DnsZone
        .with(format!("{name} belongs to the zone {zone}, which {provider} does not have"))
}

impl Provider {
    /// Removes the records of an attempt that has ended. While a record exists below a host, no wildcard resolves that host.
    pub async fn withdraw(&self, records: &BTreeSet<TxtRecord>) {
        for record in records {
            if let Err(problem) = self.remove(record).await {
                tracing::warn!(%problem, name = record.name, "failed to remove the record of a challenge");
            }
        }
    }

    /// Reads the Secret [`DNS_CREDENTIALS`].
    pub fn read(secret: Option<&Secret>) -> Result<Self, Problem> {
        let secret = secret.ok_or_else(|| invalid_secret("does not exist"))?;
        let keys = Vec::from_iter(secret.data.iter().flatten().map(|(key, _)| key.as_str()));
        if let Some(key) =
            keys.iter().find(|key| **key != CLOUDFLARE_TOKEN && !update::KEYS.contains(key))
        {
            return Err(invalid_secret(&format!("has the unknown key {key:?}")));
        }
        match value(secret, CLOUDFLARE_TOKEN) {
            Some(_) if keys.len() > 1 => {
                Err(invalid_secret("has keys for both Cloudflare and RFC 2136"))
            }
            Some(token) => Cloudflare::new(token).map(Provider::Cloudflare),
            None => Ok(Provider::Rfc2136(Box::new(PrimaryServer::read(secret)?))),
        }
    }

    pub async fn add(&self, record: &TxtRecord) -> Result<(), Problem> {
        match self {
            Provider::Rfc2136(server) => server.add(record).await,
            Provider::Cloudflare(api) => api.add(record).await,
        }
    }

    pub async fn remove(&self, record: &TxtRecord) -> Result<(), Problem> {
        match self {
            Provider::Rfc2136(server) => server.remove(record).await,
            Provider::Cloudflare(api) => api.remove(record).await,
        }
    }

    /// How long a record may take to reach all sites of a name server once the nearest one has it.
    pub fn anycast_delay(&self) -> Duration {
        match self {
            Provider::Rfc2136(_) => Duration::ZERO,
            Provider::Cloudflare(_) => Duration::from_secs(10),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::ByteString;

    fn read(entries: &[(&str, &str)]) -> Result<Provider, Problem> {
        let data = entries
            .iter()
            .map(|(key, value)| (key.to_string(), ByteString(value.as_bytes().into())));
        Provider::read(Some(&Secret { data: Some(data.collect()), ..Secret::default() }))
    }

    #[test]
    fn invalid_credentials_are_described_without_their_values() {
        let server = ("server", "192.0.2.53");
        let name = ("tsig-name", "acme");
        let token = (CLOUDFLARE_TOKEN, "\u{feff}hidden\r\n");
        assert!(read(&[token]).is_ok());
        assert!(read(&[server, name, ("tsig-secret", "aGlkZGVu\n")]).is_ok());
        for (entries, cause) in [
            (&[token, server][..], "both"),
            (&[(CLOUDFLARE_TOKEN, "hidden\nhidden")], "invalid cloudflare-token"),
            (&[server, ("tsig-key", "hidden")], "unknown key \"tsig-key\""),
            (&[server, name], "lacks the key tsig-secret"),
            (&[server, name, ("tsig-secret", "hidden!")], "base64"),
            (
                &[server, name, ("tsig-secret", "aGlkZGVu"), ("tsig-algorithm", "hmac-md5")],
                "hmac-sha256",
            ),
        ] {
            let message = read(entries).err().unwrap().message;
            assert!(message.contains(cause) && !message.contains("hidden"), "{message}");
        }
    }
}
