//! Checks the name and addresses that a joining node claims. A node's certificate is also valid for serving under them,
//! so a node token must not obtain a certificate for another machine's.
//!
//! The names and addresses of Services are never granted. Those of members and other nodes are granted only with a
//! member token, which has the control plane's privileges anyway, or with a token that an administrator has restricted
//! to that node.

use crate::address_range::{Range, service_cidrs};
use crate::config::ApiServerConfig;
use crate::fairness::heartbeats::{LEASE_NAMESPACE, LEASES, renewed_at};
use crate::pki::server_sans;
use jiff::{SignedDuration, Timestamp};
use rkube_api::object::list;
use rkube_api::{ApiError, FieldError, Reason};
use rkube_store::{Key, Member, Scope, View};
use serde_json::Value;
use std::net::IpAddr;
use std::time::Duration;

/// The scope of all node leases.
pub fn heartbeats() -> Scope {
    Scope::namespace(LEASES, LEASE_NAMESPACE)
}

/// Rejects an invalid node or member name.
pub fn check_name(name: &str) -> Result<(), ApiError> {
    let good = !name.is_empty()
        && name.len() <= 253
        // Reserved for member certificates.
        && !name.ends_with(".rkube.internal")
        && name.split('.').all(|label| {
            !label.is_empty()
                && label.len() <= 63
                && label.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
                && !label.starts_with('-')
                && !label.ends_with('-')
        });
    if good {
        return Ok(());
    }
    Err(ApiError::invalid(
        "",
        "Node",
        name,
        &[FieldError::Invalid {
            path: "nodeName".into(),
            value: name.into(),
            detail: "must be a lowercase RFC 1123 subdomain".into(),
        }],
    ))
}

/// The identity that a joining node claims.
#[derive(Clone, Copy, Debug)]
pub struct Claim<'a> {
    pub name: &'a str,
    pub addresses: &'a [IpAddr],
}

/// Rejects the names and addresses of Services with 403.
pub fn check_services(claim: Claim<'_>, config: &ApiServerConfig) -> Result<(), ApiError> {
    let name = claim.name;
    let is_server_name = ["localhost", "kubernetes", "kubernetes.default"].contains(&name);
    let is_service_name =
        name.ends_with(".svc") || name.ends_with(&format!(".svc.{}", config.cluster_domain));
    if is_server_name || is_service_name {
        return Err(forbidden(format!(
            "{name:?} is reserved for Services and cannot be a node name"
        )));
    }
    let of_service = |ip: &&IpAddr| {
        config.service_cidr.iter().any(|range| Range(range).contains(ip.to_canonical()))
    };
    match claim.addresses.iter().find(of_service) {
        Some(ip) => {
            Err(forbidden(format!("{ip} is in the Service CIDR and cannot be a node address")))
        }
        None => Ok(()),
    }
}

/// Rejects the names and addresses of control plane members with 403.
pub fn check_members(
    claim: Claim<'_>,
    config: &ApiServerConfig,
    members: &[Member],
) -> Result<(), ApiError> {
    let mut taken = server_sans(config);
    for Member { info, .. } in members {
        taken.push(info.name.clone());
        taken.extend(host(&info.peer_address));
        taken.extend(info.api_url.strip_prefix("https://").and_then(host));
    }
    let is_taken = |text: &str| taken.iter().any(|taken| taken == text);
    let of_member = |ip: &&IpAddr| {
        let ip = ip.to_canonical();
        ip.is_loopback() || ip.is_unspecified() || is_taken(&ip.to_string())
    };
    let what = match claim.addresses.iter().find(of_member) {
        Some(ip) => ip.to_string(),
        None if is_taken(claim.name) => format!("{:?}", claim.name),
        None => return Ok(()),
    };
    Err(forbidden(format!("{what} belongs to a control plane member; {}", remedy(claim.name))))
}

/// The host of `host:port`.
fn host(authority: &str) -> Option<String> {
    let (host, _) = authority.trim_end_matches('/').rsplit_once(':')?;
    Some(host.trim_matches(['[', ']']).to_owned())
}

/// Rejects addresses in a ServiceCIDR and the addresses of other nodes with 403.
pub fn check_addresses(claim: Claim<'_>, view: &View) -> Result<(), ApiError> {
    for (key, range) in service_cidrs(view) {
        if let Some(ip) = claim.addresses.iter().find(|ip| range.contains(ip.to_canonical())) {
            return Err(forbidden(format!("{ip} belongs to ServiceCIDR {:?}", key.name)));
        }
    }
    let name = claim.name;
    for object in view.range(&Scope::all("nodes"), None).filter(|o| &*o.key.name != name) {
        let node: Value = serde_json::from_slice(&object.json()).unwrap_or_default();
        let listed = list(&node["status"]["addresses"]).iter();
        let listed: Vec<IpAddr> =
            listed.filter_map(|a| a["address"].as_str()?.parse().ok()).collect();
        if let Some(ip) = claim.addresses.iter().find(|ip| listed.contains(ip)) {
            let other = &object.key.name;
            return Err(forbidden(format!(
                "{ip} is an address of the node {other:?}; if that node is permanently gone, delete it \
                 (rkubectl delete node {other}); otherwise {}",
                remedy(name)
            )));
        }
    }
    Ok(())
}

/// Like [`check_addresses`], and also rejects the name of a live node with 409.
pub fn check_nodes(
    claim: Claim<'_>,
    view: &View,
    grace: Duration,
    now: Timestamp,
) -> Result<(), ApiError> {
    check_addresses(claim, view)?;
    let name = claim.name;
    let lease = view.get(&Key::new(LEASES, LEASE_NAMESPACE, name));
    let renewed = lease.and_then(|lease| renewed_at(&lease));
    match renewed.and_then(|renewed| still_alive(renewed, grace, now)) {
        Some(left) => {
            let why = format!(
                "node {name:?} is alive or was until recently; to replace it with this machine, stop it and \
                 retry in {left} s, or {}",
                remedy(name)
            );
            Err(ApiError::new(Reason::Conflict, why))
        }
        None => Ok(()),
    }
}

/// The seconds for which a node whose lease was renewed at `renewed` still counts as alive. A renewal time in the
/// future does not extend it.
fn still_alive(renewed: Timestamp, grace: Duration, now: Timestamp) -> Option<i64> {
    let grace = SignedDuration::try_from(grace).unwrap_or(SignedDuration::MAX);
    let left = grace - now.duration_since(renewed).max(SignedDuration::ZERO);
    (left > SignedDuration::ZERO).then(|| left.as_secs() + 1)
}

fn remedy(name: &str) -> String {
    format!("an administrator can allow it with a token from `rkube token create --node {name}`")
}

fn forbidden(why: String) -> ApiError {
    ApiError::new(Reason::Forbidden, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_counts_as_alive_during_the_grace_period() {
        let now: Timestamp = "2030-01-01T00:01:00Z".parse().unwrap();
        let alive = |then: &str| still_alive(then.parse().unwrap(), Duration::from_secs(50), now);
        assert_eq!(alive("2030-01-01T00:00:40Z"), Some(31));
        assert_eq!(alive("2030-01-01T00:00:10Z"), None);
        assert_eq!(alive("2030-01-01T05:00:00Z"), Some(51));
    }

    #[test]
    fn names_and_addresses_of_services_and_members_are_rejected() {
        let mut config = ApiServerConfig::new("/nowhere");
        config.advertise_address = IpAddr::from([192, 0, 2, 1]);
        config.extra_sans = vec!["api.example.org".into()];
        let check = |name: &str, address: &str| {
            let addresses = [address.parse().unwrap()];
            let claim = Claim { name, addresses: &addresses };
            check_services(claim, &config).map_err(|_| "service")?;
            check_members(claim, &config, &[]).map_err(|_| "member")
        };
        let cases = [
            ("n1", "192.0.2.7", Ok(())),
            ("kubernetes.default.svc", "192.0.2.7", Err("service")),
            ("web.default.svc.cluster.local", "192.0.2.7", Err("service")),
            ("localhost", "192.0.2.7", Err("service")),
            ("n1", "10.43.0.1", Err("service")),
            ("n1", "::ffff:10.43.0.1", Err("service")),
            ("api.example.org", "192.0.2.7", Err("member")),
            ("n1", "192.0.2.1", Err("member")),
            ("n1", "127.0.0.2", Err("member")),
            ("n1", "0.0.0.0", Err("member")),
        ];
        for (name, address, wanted) in cases {
            assert_eq!(check(name, address), wanted, "{name} {address}");
        }
        assert_eq!(host("[2001:db8::1]:6443").unwrap(), "2001:db8::1");
    }

    #[test]
    fn node_name_must_be_an_unreserved_dns_subdomain() {
        assert!(check_name("n1").is_ok());
        assert!(check_name("n1.example.org").is_ok());
        let member = "member-1.cluster-2.rkube.internal";
        for bad in ["", member, "N1", "a/b", "-a", "a..b", "system:node:x", &"a".repeat(254)] {
            assert!(check_name(bad).is_err(), "{bad}");
        }
    }
}
