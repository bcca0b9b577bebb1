//! Upstream's rules for what each built-in signer may sign.

use super::request::Request;
use super::{CLIENT_SIGNER, KUBELET_CLIENT_SIGNER, KUBELET_SERVING_SIGNER, LEGACY_SIGNER};
use crate::identity::NODES;
use rkube_api::authority::NODE_PREFIX;

/// Checks whether `signer` may sign the request for these usages. Returns `None` if the signer is not built in.
pub fn check(signer: &str, request: &Request, usages: &[&str]) -> Option<Result<(), String>> {
    Some(match signer {
        CLIENT_SIGNER => client(usages),
        KUBELET_CLIENT_SIGNER => kubelet_client(request, usages),
        KUBELET_SERVING_SIGNER => kubelet_serving(request, usages),
        LEGACY_SIGNER => Ok(()),
        _ => return None,
    })
}

/// Checks that `usages` contains `needed` and otherwise only entries of `others`.
fn usages_within(usages: &[&str], needed: &str, others: &[&str]) -> Result<(), String> {
    if let Some(other) = usages.iter().find(|u| **u != needed && !others.contains(u)) {
        return Err(format!("usages did not match: {other:?} is not allowed"));
    }
    if usages.contains(&needed) {
        Ok(())
    } else {
        Err(format!("usages did not match: {needed:?} is required"))
    }
}

fn client(usages: &[&str]) -> Result<(), String> {
    usages_within(usages, "client auth", &["digital signature", "key encipherment"])
}

fn is_of_node(request: &Request) -> Result<(), String> {
    if request.organizations != [NODES] {
        return Err(format!("subject organization is not {NODES}"));
    }
    match request.common_name.strip_prefix(NODE_PREFIX) {
        Some(node) if !node.is_empty() => Ok(()),
        _ => Err(format!("subject common name does not begin with {NODE_PREFIX}")),
    }
}

fn kubelet_client(request: &Request, usages: &[&str]) -> Result<(), String> {
    is_of_node(request)?;
    let named = [
        ("DNS", request.dns.len()),
        ("email", request.emails.len()),
        ("IP", request.addresses.len()),
        ("URI", request.uris.len()),
    ];
    if let Some((sort, _)) = named.iter().find(|(_, count)| *count > 0) {
        return Err(format!("{sort} subjectAltNames are not allowed"));
    }
    let needed = usages_within(usages, "client auth", &["digital signature", "key encipherment"]);
    needed.and_then(|()| must_sign(usages))
}

fn kubelet_serving(request: &Request, usages: &[&str]) -> Result<(), String> {
    is_of_node(request)?;
    if request.dns.is_empty() && request.addresses.is_empty() {
        return Err("DNS or IP subjectAltName is required".into());
    }
    if !request.emails.is_empty() || !request.uris.is_empty() {
        return Err("email and URI subjectAltNames are not allowed".into());
    }
    let needed = usages_within(usages, "server auth", &["digital signature", "key encipherment"]);
    needed.and_then(|()| must_sign(usages))
}

fn must_sign(usages: &[&str]) -> Result<(), String> {
    if usages.contains(&"digital signature") {
        Ok(())
    } else {
        Err("usages did not match: \"digital signature\" is required".into())
    }
}

/// The subresource whose permission allows automatic approval of a kubelet client certificate. `None` for any other
/// request.
pub fn approved_by(
    signer: &str,
    request: &Request,
    usages: &[&str],
    user: &str,
) -> Option<&'static str> {
    let is_client = signer == KUBELET_CLIENT_SIGNER && kubelet_client(request, usages).is_ok();
    match (is_client, request.common_name == user) {
        (false, _) => None,
        (true, true) => Some("selfnodeclient"),
        (true, false) => Some("nodeclient"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT_USAGES: [&str; 2] = ["digital signature", "client auth"];
    const SERVING_USAGES: [&str; 2] = ["digital signature", "server auth"];

    fn node() -> Request {
        Request {
            common_name: "system:node:n1".into(),
            organizations: vec![NODES.into()],
            ..Request::default()
        }
    }

    #[test]
    fn signers_check_subject_names_and_usages() {
        let named = Request { dns: vec!["n1".into()], ..node() };
        let master =
            Request { organizations: vec![NODES.into(), "system:masters".into()], ..node() };
        let nameless = Request { common_name: NODE_PREFIX.into(), ..node() };
        let user = Request { common_name: "jane".into(), ..Request::default() };
        let mailed = Request { emails: vec!["a@b".into()], ..named.clone() };
        let table: [(&str, &Request, &[&str], bool); 13] = [
            (KUBELET_CLIENT_SIGNER, &node(), &CLIENT_USAGES, true),
            (KUBELET_CLIENT_SIGNER, &node(), &["client auth"], false),
            (KUBELET_CLIENT_SIGNER, &node(), &SERVING_USAGES, false),
            (KUBELET_CLIENT_SIGNER, &named, &CLIENT_USAGES, false),
            (KUBELET_CLIENT_SIGNER, &master, &CLIENT_USAGES, false),
            (KUBELET_CLIENT_SIGNER, &nameless, &CLIENT_USAGES, false),
            (KUBELET_CLIENT_SIGNER, &user, &CLIENT_USAGES, false),
            (KUBELET_SERVING_SIGNER, &named, &SERVING_USAGES, true),
            (KUBELET_SERVING_SIGNER, &named, &CLIENT_USAGES, false),
            (KUBELET_SERVING_SIGNER, &node(), &SERVING_USAGES, false),
            (KUBELET_SERVING_SIGNER, &mailed, &SERVING_USAGES, false),
            (CLIENT_SIGNER, &user, &["client auth"], true),
            (CLIENT_SIGNER, &user, &["client auth", "server auth"], false),
        ];
        for (signer, request, usages, fine) in table {
            let result = check(signer, request, usages).unwrap();
            assert_eq!(result.is_ok(), fine, "{signer} {request:?} {usages:?} {result:?}");
        }
        assert_eq!(check("example.com/x", &user, &CLIENT_USAGES), None);
    }

    #[test]
    fn only_kubelet_client_certificates_are_auto_approved() {
        let approved = |request: &Request, user| {
            approved_by(KUBELET_CLIENT_SIGNER, request, &CLIENT_USAGES, user)
        };
        assert_eq!(approved(&node(), "system:node:n1"), Some("selfnodeclient"));
        assert_eq!(approved(&node(), "system:bootstrap:x"), Some("nodeclient"));
        let user = Request { common_name: "jane".into(), ..Request::default() };
        assert_eq!(approved(&user, "jane"), None);
        assert_eq!(approved_by(CLIENT_SIGNER, &node(), &CLIENT_USAGES, "system:node:n1"), None);
    }
}
