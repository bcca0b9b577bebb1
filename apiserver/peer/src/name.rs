//! The DNS names in member certificates, which identify a member and its cluster.

use rkube_store::Identity;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

const DOMAIN: &str = "rkube.internal";

/// The DNS name in a member's certificate, the only one in it:
/// `member-<id>.cluster-<id>.rkube.internal`, ids as 16 hexadecimal digits.
pub fn peer_name(identity: Identity) -> String {
    let Identity { cluster_id, member_id } = identity;
    format!("member-{member_id:016x}.cluster-{cluster_id:016x}.{DOMAIN}")
}

/// Parses a name made by [`peer_name`]. Returns `None` for any other name.
pub fn parse_peer_name(name: &str) -> Option<Identity> {
    let labels = name.strip_suffix(DOMAIN)?.strip_suffix('.')?;
    let (member, cluster) = labels.split_once('.')?;
    let member_id = u64::from_str_radix(member.strip_prefix("member-")?, 16).ok()?;
    let cluster_id = u64::from_str_radix(cluster.strip_prefix("cluster-")?, 16).ok()?;
    let identity = Identity { cluster_id, member_id };
    // Accept only the canonical spelling, so that names can be compared.
    (member_id != 0 && peer_name(identity) == name).then_some(identity)
}

/// The member that a certificate was issued to. The handshake has already verified its issuer and validity period.
///
/// The CA also signs for nodes, which choose their own names. So a certificate of an API user (`system:...`), or one
/// with more than one name, is rejected.
pub(crate) fn identity_of(certificate: &[u8]) -> Result<Identity, &'static str> {
    let (_, certificate) =
        X509Certificate::from_der(certificate).map_err(|_| "cannot parse the certificate")?;
    let mut names = certificate.subject().iter_common_name().filter_map(|n| n.as_str().ok());
    if names.any(|name| name.starts_with("system:")) {
        return Err("the certificate belongs to an API user, not to a member");
    }
    let alternatives = certificate.subject_alternative_name().ok().flatten();
    match alternatives.as_ref().map(|a| a.value.general_names.as_slice()) {
        Some([GeneralName::DNSName(name)]) => parse_peer_name(name),
        _ => None,
    }
    .ok_or("the certificate does not belong to a member")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_name_round_trips() {
        let identity = Identity { cluster_id: 0xc0ffee, member_id: u64::MAX };
        let name = peer_name(identity);
        assert_eq!(name, "member-ffffffffffffffff.cluster-0000000000c0ffee.rkube.internal");
        assert_eq!(parse_peer_name(&name), Some(identity));
    }

    #[test]
    fn non_canonical_names_are_rejected() {
        for name in [
            "",
            "rkube.internal",
            "member-1.cluster-2.rkube.internal",
            "member-000000000000000A.cluster-0000000000000002.rkube.internal",
            "member-+00000000000000a.cluster-0000000000000002.rkube.internal",
            "member-000000000000000a.cluster-0000000000000002.rkube.internal.",
            "member-000000000000000a.cluster-0000000000000002.rkube.internal.example.com",
            "member-000000000000000a.cluster-0000000000000002.example.com",
            "member-0000000000000000.cluster-0000000000000002.rkube.internal",
            "x.member-000000000000000a.cluster-0000000000000002.rkube.internal",
        ] {
            assert_eq!(parse_peer_name(name), None, "{name}");
        }
    }
}
