//! Finds the place of a challenge's record as the CA will, and waits until the zone's servers have the record.

use super::TxtRecord;
use super::messages::query;
use domain::base::Rtype;
use domain::base::iana::Rcode;
use futures::future::join_all;
use rkube_api::extensions::acme::{Cause, DNS_PORT, Problem, Settings, name_server};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const RESOLV_CONF: &str = "/etc/resolv.conf";
const MAX_ALIASES: usize = 8;
/// How long the servers of a zone may take to serve a new record. After that, a later job publishes it again.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The recursive name servers.
pub struct Resolver(Vec<SocketAddr>);

impl Resolver {
    /// The resolver of the settings, or else those of this machine.
    pub async fn new(settings: &Settings) -> Result<Self, Problem> {
        if let Some(server) = settings.dns_resolver {
            return Ok(Resolver(vec![server]));
        }
        let file = tokio::fs::read_to_string(RESOLV_CONF).await;
        let file = file
            .map_err(|error| Cause::Other.with(format!("failed to read {RESOLV_CONF}: {error}")))?;
        let lines = file.lines().filter_map(|line| line.trim_start().strip_prefix("nameserver"));
        Ok(Resolver(
            lines.filter_map(|line| name_server(line.split_whitespace().next()?)).collect(),
        ))
    }

    /// The data of a name's records of one type. There are none if the name does not exist.
    async fn values(&self, name: &str, kind: Rtype) -> Result<Vec<String>, Problem> {
        let mut cause = format!("{RESOLV_CONF} names no server");
        for server in &self.0 {
            match query(*server, name, kind).await {
                Ok(response) if [Rcode::NOERROR, Rcode::NXDOMAIN].contains(&response.code) => {
                    return Ok(response.values);
                }
                Ok(response) => {
                    cause = format!("the resolver {} responds with {}", server.ip(), response.code)
                }
                Err(error) => {
                    cause = format!("the resolver {} does not respond: {error:#}", server.ip())
                }
            }
        }
        Err(Cause::DnsZone.with(format!("failed to look up the {kind} record of {name}: {cause}")))
    }

    /// The record with which a host or a wildcard passes its challenge.
    pub async fn place(&self, host: &str, value: String) -> Result<TxtRecord, Problem> {
        let domain = host.trim_start_matches("*.");
        let mut name = format!("_acme-challenge.{domain}");
        if self.is_delegated(&name, domain).await? {
            name = self.canonical_name(name).await?;
        }
        let mut zone = name.as_str();
        while self.values(zone, Rtype::SOA).await?.is_empty() {
            let no_zone = || Cause::DnsZone.with(format!("{name} belongs to no zone"));
            (_, zone) = zone.split_once('.').ok_or_else(no_zone)?;
        }
        Ok(TxtRecord { zone: zone.to_owned(), name, value })
    }

    /// Whether a name below `domain` has its own CNAME. That of a wildcard also answers for any other name, and a record at
    /// the name overrides it.
    async fn is_delegated(&self, name: &str, domain: &str) -> Result<bool, Problem> {
        let target = self.values(name, Rtype::CNAME).await?;
        if target.is_empty() {
            return Ok(false);
        }
        let sibling = format!("_{:016x}.{domain}", rand::random::<u64>());
        Ok(self.values(&sibling, Rtype::CNAME).await? != target)
    }

    async fn canonical_name(&self, alias: String) -> Result<String, Problem> {
        let mut name = alias.clone();
        for _ in 0..=MAX_ALIASES {
            match self.values(&name, Rtype::CNAME).await?.pop() {
                Some(target) => name = target,
                None => return Ok(name),
            }
        }
        Err(Cause::DnsZone.with(format!(
            "{alias} leads through more than {MAX_ALIASES} CNAME records, or in a circle"
        )))
    }

    /// Waits until the zone's servers have a record, which saves a failed validation. A server that the leader cannot
    /// reach is left to the CA, because some networks permit only their own resolver.
    pub async fn await_servers(&self, record: &TxtRecord) -> Result<(), Problem> {
        let deadline = Instant::now() + PROPAGATION_TIMEOUT;
        let mut servers = Vec::new();
        for server in self.values(&record.zone, Rtype::NS).await? {
            let addresses =
                [self.values(&server, Rtype::A).await?, self.values(&server, Rtype::AAAA).await?]
                    .concat();
            let addresses = addresses.into_iter().filter_map(|address| address.parse().ok());
            servers.extend(
                addresses.map(|address| (server.clone(), SocketAddr::new(address, DNS_PORT))),
            );
        }
        loop {
            let results =
                join_all(servers.iter().map(|(_, address)| has_record(*address, record))).await;
            let lacking = servers.iter().zip(&results).find(|(_, result)| **result == Some(false));
            let is_late = Instant::now() >= deadline;
            match lacking {
                None if is_late || results.contains(&Some(true)) => return Ok(()),
                Some(((server, _), _)) if is_late => {
                    let TxtRecord { zone, name, .. } = record;
                    return Err(Cause::DnsZone.with(format!(
                        "the provider has accepted the record {name}, but the zone {zone} is delegated to {server}, which \
                         does not have it"
                    )));
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }
}

/// `None` without an authoritative response.
async fn has_record(server: SocketAddr, record: &TxtRecord) -> Option<bool> {
    let response = query(server, &record.name, Rtype::TXT).await.ok()?;
    response.is_authoritative.then(|| response.values.contains(&record.value))
}
