//! Resolves a query, either from the cluster's Services or through upstream servers.

use super::message::{Code, Question, Reply, UpstreamResponse, kind};
use super::names::{Data, Found, ResourceRecord, look_up};
use super::upstream::{Forwarding, MAX_MESSAGE, PORT, Transport, Upstreams};
use crate::services::Services;
use parking_lot::RwLock;
use rkube_api::extensions::coredns::{Custom, Host, Route};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// The TTL of cluster records, in seconds.
pub(super) const TTL: u32 = 5;
/// The maximum length of a CNAME chain.
const MAX_CNAME_DEPTH: usize = 8;

/// Resolves cluster names and forwards all others.
pub struct Resolver {
    domain: String,
    services: Arc<RwLock<Services>>,
    upstreams: Upstreams,
    address: SocketAddr,
    custom: RwLock<Custom>,
}

/// The immediate outcome of a query.
#[derive(Debug)]
pub enum Outcome<P = PendingQuery> {
    /// The response; `None` if the message is not a query.
    Now(Option<Vec<u8>>),
    /// The response must be waited for, for example from upstream servers.
    Later(P),
}

/// A query that needs upstream servers.
#[derive(Debug)]
pub struct PendingQuery {
    question: Question,
    /// The CNAME records that the cluster has contributed so far.
    records: Vec<ResourceRecord>,
    forward: Forward,
}

/// A query to upstream servers.
#[derive(Debug)]
struct Forward {
    name: String,
    /// The name before it was rewritten.
    owner: String,
    /// The servers from `coredns-custom`; empty for the default ones.
    servers: Vec<SocketAddr>,
}

/// Where resolution within the cluster ends.
enum Resolution {
    End(Code),
    Upstream(Forward),
}

impl Resolver {
    /// Creates a resolver for `domain`, for example `cluster.local`. It never forwards to `own`, which is its own
    /// address.
    pub fn new(own: IpAddr, domain: &str, services: Arc<RwLock<Services>>) -> Self {
        let domain = domain.trim_matches('.').to_lowercase();
        let address = SocketAddr::new(own, PORT);
        let custom = RwLock::default();
        Resolver { domain, services, upstreams: Upstreams::new(own), address, custom }
    }

    /// The Services that it resolves.
    pub fn services(&self) -> &RwLock<Services> {
        &self.services
    }

    /// Whether a name is in the cluster domain, or is the reverse name of an address that has a name there.
    pub(super) fn is_cluster_name(&self, question: &Question) -> bool {
        let labels: Vec<&str> = question.name.split('.').collect();
        look_up(&self.services.read(), &self.domain, &labels, question.kind) != Found::Foreign
    }

    /// Replaces the settings from the ConfigMap `coredns-custom`.
    pub fn customize(&self, custom: Custom) {
        *self.custom.write() = custom;
        self.upstreams.clear_cache();
    }

    /// Sets the upstream servers for names outside the cluster.
    pub fn forward(&self, forwarding: Forwarding) {
        self.upstreams.set(forwarding);
    }

    /// Resolves a query as far as possible without upstream servers.
    pub fn resolve(&self, message: &[u8], by: Transport) -> Outcome {
        let question = match Question::read(message) {
            Ok(question) => question,
            Err(response) => return Outcome::Now(response),
        };
        if let Some(error_code) = question.error_code() {
            let reply = Reply { max_size: MAX_MESSAGE, ..Reply::default() };
            return Outcome::Now(Some(question.respond(message, error_code, &reply)));
        }
        let mut records = Vec::new();
        match self.follow(&question, &mut records) {
            Resolution::End(code) => {
                Outcome::Now(Some(self.finish(&question, message, code, &mut records, by)))
            }
            Resolution::Upstream(forward) => {
                let known =
                    (by == Transport::Udp && records.is_empty() && forward.name == question.name)
                        .then(|| self.upstreams.cached(&question, message))
                        .flatten();
                match known {
                    Some(cached) => Outcome::Now(Some(cached)),
                    None => Outcome::Later(PendingQuery { question, records, forward }),
                }
            }
        }
    }

    /// Completes a query through upstream servers.
    pub async fn resolve_upstream(
        &self,
        later: PendingQuery,
        message: &[u8],
        by: Transport,
    ) -> Vec<u8> {
        let PendingQuery { question, mut records, forward } = later;
        if forward.name == question.name && records.is_empty() {
            let response = self.upstreams.query(&question, message, by, &forward.servers).await;
            return response.unwrap_or_else(|| {
                question.respond(message, Code::ServerFailure, &Reply::default())
            });
        }
        // Clients expect the whole chain, under the name that they queried.
        let foreign = self.query_upstream(&forward, question.kind).await;
        let code = match foreign.as_ref().map(|foreign| foreign.code) {
            _ if !records.is_empty() => Code::NoError,
            Some(code) if code == Code::NoError as u16 => Code::NoError,
            Some(code) if code == Code::NameError as u16 => Code::NameError,
            _ => Code::ServerFailure,
        };
        for (name, data) in foreign.into_iter().flat_map(|foreign| foreign.records) {
            let is_queried = name.trim_end_matches('.') == forward.name;
            records.push((if is_queried { forward.owner.clone() } else { name }, data));
        }
        self.finish(&question, message, code, &mut records, by)
    }

    /// Collects the cluster's records for a question, following CNAMEs.
    fn follow(&self, question: &Question, records: &mut Vec<ResourceRecord>) -> Resolution {
        let services = self.services.read();
        let custom = self.custom.read();
        let mut name = question.name.clone();
        for _ in 0..MAX_CNAME_DEPTH {
            let route = self.route(&custom, &name);
            let labels: Vec<&str> =
                route.name.split('.').filter(|label| !label.is_empty()).collect();
            let found = match route.hosts {
                [] if route.uses_cluster => {
                    look_up(&services, &self.domain, &labels, question.kind)
                }
                [] => Found::Foreign,
                hosts => Found::Records(hosts.iter().map(|host| record(&name, host)).collect()),
            };
            let found = match found {
                Found::Foreign => {
                    let Some(servers) = route.upstream else {
                        return Resolution::End(Code::ServerFailure);
                    };
                    let rewritten = route.name.into_owned();
                    let servers = servers.to_vec();
                    return Resolution::Upstream(Forward { name: rewritten, owner: name, servers });
                }
                // A node that has just started must not return NXDOMAIN for a name that exists.
                _ if !services.are_complete() => return Resolution::End(Code::ServerFailure),
                Found::Nothing if records.is_empty() => return Resolution::End(Code::NameError),
                Found::Nothing => return Resolution::End(Code::NoError),
                Found::Records(found) => found,
            };
            let is_rewritten = route.name != name;
            let found = found.into_iter().filter(|(_, data)| data.fits(question.kind));
            let before = records.len();
            records.extend(
                found.map(|(owner, data)| (if is_rewritten { name.clone() } else { owner }, data)),
            );
            match records[before..].last() {
                Some((_, Data::Cname(next))) if question.kind != kind::CNAME => {
                    name = next.trim_end_matches('.').to_lowercase();
                }
                _ => break,
            }
        }
        Resolution::End(Code::NoError)
    }

    /// Applies `coredns-custom`. A `forward` to cluster DNS itself continues in the default server block.
    fn route<'a>(&self, custom: &'a Custom, name: &'a str) -> Route<'a> {
        let is_loop = |route: &Route| route.upstream.is_some_and(|all| all.contains(&self.address));
        let mut route = custom.route(name);
        if route.hosts.is_empty() && is_loop(&route) {
            route = custom.default_route(route.name);
        }
        if is_loop(&route) {
            route.upstream = Some(&[]);
        }
        route
    }

    fn finish(
        &self,
        question: &Question,
        message: &[u8],
        code: Code,
        records: &mut [ResourceRecord],
        by: Transport,
    ) -> Vec<u8> {
        // Rotate the records, so that clients that use the first address are spread across all of them.
        if !records.is_empty() && !matches!(records[0].1, Data::Cname(_)) {
            let turn = usize::from(question.id) % records.len();
            records.rotate_left(turn);
        }
        let max_size = by.max_response_size(question);
        question.respond(
            message,
            code,
            &Reply { domain: &self.domain, records, ttl: TTL, max_size },
        )
    }

    /// The upstream response for a name; `None` if there is none.
    async fn query_upstream(&self, forward: &Forward, wanted: u16) -> Option<UpstreamResponse> {
        let message = Question::build(&forward.name, wanted);
        let question = Question::read(&message).ok()?;
        for by in [Transport::Udp, Transport::Tcp] {
            let bytes = match self.upstreams.cached(&question, &message) {
                Some(cached) => cached,
                None => self.upstreams.query(&question, &message, by, &forward.servers).await?,
            };
            let parsed = UpstreamResponse::read(&bytes)?;
            if !parsed.is_truncated {
                return Some(parsed);
            }
        }
        None
    }
}

fn record(name: &str, host: &Host) -> ResourceRecord {
    let data = match host {
        Host::Address(ip) => Data::Address(*ip),
        Host::Name(name) => Data::Ptr(name.clone()),
    };
    (name.to_owned(), data)
}
