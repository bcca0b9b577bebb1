//! The overlapping rules that labels yield, and their reduction to routes.

use super::rule::Url;
use crate::Model;
use crate::model::route::{Dialect, Paths, Protocol, Route, Target, Tls};
use crate::report::Key;
use std::collections::BTreeSet;

/// A rule for either HTTP or HTTPS.
#[derive(Clone)]
pub struct Router<'a> {
    pub key: Key<'a>,
    pub dialect: Dialect,
    pub host: String,
    pub paths: Paths,
    pub priority: i64,
    pub tls: Option<Tls>,
    /// `None` redirects to HTTPS.
    pub target: Option<Target>,
}

/// Directs a target to the server of a URL. `None` unless that is a service of the project.
pub fn set_server(model: &Model, target: &mut Target, url: &str) -> Option<()> {
    let url = Url::parse(url).filter(|url| ["", "/"].contains(&url.rest))?;
    target.service = model.service_at(url.host)?.into();
    target.port = Some(url.port);
    target.protocol = if url.scheme == "https" { Protocol::Https } else { Protocol::Http };
    Some(())
}

/// One route for each host and path.
pub fn resolve(routers: &[Router]) -> Vec<Route> {
    let mut routes = Vec::new();
    for host in BTreeSet::from_iter(routers.iter().map(|router| &router.host)) {
        let matching =
            routers.iter().filter(|router| router.host == *host || router.host.is_empty());
        for paths in BTreeSet::from_iter(matching.clone().map(|router| &router.paths)) {
            let [plain, secure] = [false, true].map(|has_tls| {
                winner(
                    matching
                        .clone()
                        .filter(|r| r.tls.is_some() == has_tls && r.paths.includes(paths)),
                )
            });
            let Some(chosen) = secure.or(plain) else { continue };
            let Some(target) = chosen.target.clone() else {
                let problem =
                    format!("{host}{paths} is redirected to HTTPS, for which it has no route");
                // Without the redirect, another route of the host could get the requests.
                let is_host_served = matching.clone().any(|router| router.target.is_some());
                match (host.is_empty() && paths.prefix.is_empty(), is_host_served) {
                    (true, _) => {}
                    (false, true) => chosen.key.reject(problem),
                    (false, false) => chosen.key.warn(format!("ignored: {problem}")),
                }
                continue;
            };
            let redirects = plain.is_none_or(|plain| plain.target != chosen.target);
            if let Some(plain) = plain.filter(|plain| redirects && plain.target.is_some()) {
                plain.key.warn(format!(
                    "{host}{paths} is redirected to HTTPS, because its route for HTTP differs"
                ));
            }
            routes.push(Route {
                dialect: chosen.dialect,
                host: host.clone(),
                paths: paths.clone(),
                target,
                tls: chosen.tls,
                redirects,
            });
        }
    }
    routes
}

/// The router with the highest priority.
fn winner<'r, 'a>(
    mut routers: impl Iterator<Item = &'r Router<'a>> + Clone,
) -> Option<&'r Router<'a>> {
    let best = routers.clone().max_by_key(|router| router.priority)?;
    if routers.any(|other| other.priority == best.priority && other.target != best.target) {
        best.key.reject(format!(
            "{}{} has another route of the same priority; remove one",
            best.host, best.paths
        ));
    }
    Some(best)
}
