//! Detects API servers that belong to a different cluster than the node joined, because the cluster was recreated or
//! restored from a snapshot, which contains no keys. The node logs this once, with the remedy, and joins the new
//! cluster if it has a token for it.

use crate::files::Membership;
use crate::restart::restart;
use rkube_client::token::{Authority, Token};
use rkube_transport::Cause;
use std::error::Error;

/// Compares the servers' CA with the node's own.
pub struct OtherCluster<'a> {
    own: &'a Membership,
    token: Option<Token>,
    /// The hash of the CA that was last reported.
    reported: String,
}

/// What to do about the CA that a server presents.
#[derive(Debug, PartialEq, Eq)]
enum CaStatus {
    Known,
    New,
    /// The node was started with a token for this CA.
    MatchesToken,
}

impl<'a> OtherCluster<'a> {
    /// `token` is the token that the node was started with, if any.
    pub fn new(own: &'a Membership, token: Option<&str>) -> Self {
        let token = token.and_then(|token| token.parse().ok());
        OtherCluster { own, token, reported: String::new() }
    }

    /// Checks the servers' CAs after a request failed with `error`.
    pub async fn check(&mut self, error: &(dyn Error + Sync + 'static), servers: &[String]) {
        if !matches!(Cause::of(error), Some(Cause::Certificate(_))) {
            return;
        }
        for server in servers {
            let Ok(claimed) = Authority::claimed_by(server).await else { continue };
            match self.classify(&claimed.hash) {
                CaStatus::Known => {}
                CaStatus::New => self.report(server, claimed.hash),
                CaStatus::MatchesToken => restart(
                    "the server's CA matches this node's token, so the node joins that cluster",
                ),
            }
        }
    }

    fn classify(&self, claimed: &str) -> CaStatus {
        match &self.token {
            _ if self.own.is_of(claimed) || self.reported == claimed => CaStatus::Known,
            Some(token) if token.ca_hash == claimed => CaStatus::MatchesToken,
            _ => CaStatus::New,
        }
    }

    fn report(&mut self, server: &str, claimed: String) {
        tracing::error!(
            "{server} belongs to a different cluster than the one this node joined (its certificate \
             authority is {claimed}): the cluster was recreated or restored from a snapshot. To join it, \
             run `rkube token create` there, and restart this agent with --token TOKEN. \
             Until then this node's pods keep running unchanged"
        );
        self.reported = claimed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_cluster_is_reported_once_and_joined_with_its_token() {
        let pem = || {
            let key = rkube_apiserver::pki::private_key::generate().unwrap();
            rcgen::CertificateParams::default().self_signed(&key).unwrap().pem()
        };
        let ca = pem();
        let other = Authority::parse(&pem()).unwrap().hash;
        let own = Membership {
            certificate: String::new(),
            cluster_cidr: "10.42.0.0/16".parse().unwrap(),
            service_cidr: "10.43.0.0/16".parse().unwrap(),
            cluster_dns: "10.43.0.10".parse().unwrap(),
            cluster_domain: "cluster.local".into(),
            cluster_id: "x".into(),
            ca,
        };
        let own_hash = Authority::parse(&own.ca).unwrap().hash;
        let mut without = OtherCluster::new(&own, None);
        assert_eq!(without.classify(&own_hash), CaStatus::Known);
        assert_eq!(without.classify(&other), CaStatus::New);
        without.report("https://h", other.clone());
        assert_eq!(without.classify(&other), CaStatus::Known);
        for (hash, verdict) in [(&other, CaStatus::MatchesToken), (&own_hash, CaStatus::New)] {
            let token = format!("abcdef.0123:sha256:{hash}");
            assert_eq!(OtherCluster::new(&own, Some(&token)).classify(&other), verdict);
        }
    }
}
