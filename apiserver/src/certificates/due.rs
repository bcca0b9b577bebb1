//! Decides the next action for a CertificateSigningRequest, and issues its certificate.

use super::state::has;
use super::{parse, rules, sign, signer};
use crate::pki::Pki;
use rkube_api::ApiError;
use rkube_api::authority::CsrAction;
use rkube_api::object::{list, text};
use serde_json::Value;

fn usages(csr: &Value) -> Vec<&str> {
    list(&csr["spec"]["usages"]).iter().filter_map(Value::as_str).collect()
}

/// The next action for a request.
pub fn next_action(csr: &Value) -> CsrAction {
    let done = has(csr, "Denied") || has(csr, "Failed") || csr["status"]["certificate"].is_string();
    if done {
        return CsrAction::Nothing;
    }
    let approved = has(csr, "Approved");
    let request = match parse(csr) {
        Ok(request) => request,
        Err(why) if approved => return CsrAction::Fail(why),
        Err(_) => return CsrAction::Nothing,
    };
    let signer = signer(csr);
    let usages = usages(csr);
    if !approved {
        let user = text(&csr["spec"]["username"]);
        return rules::approved_by(signer, &request, &usages, user)
            .map_or(CsrAction::Nothing, CsrAction::ApproveIf);
    }
    match rules::check(signer, &request, &usages) {
        None => CsrAction::Nothing,
        Some(Ok(())) => CsrAction::Sign,
        Some(Err(why)) => CsrAction::Fail(why),
    }
}

/// Issues the requested certificate as PEM.
///
/// # Errors
///
/// If the request cannot be parsed or the CA cannot be used.
pub fn certificate(pki: &Pki, csr: &Value, now: i64) -> Result<String, ApiError> {
    let request = parse(csr).map_err(ApiError::internal)?;
    let seconds = csr["spec"]["expirationSeconds"].as_i64();
    sign::sign(pki, &request, &usages(csr), seconds, now).map_err(ApiError::internal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use serde_json::json;
    use std::assert_matches;

    fn csr(user: &str, conditions: &[&str]) -> Value {
        let key = crate::pki::private_key::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(rcgen::DnType::CommonName, "system:node:n");
        params.distinguished_name.push(rcgen::DnType::OrganizationName, "system:nodes");
        let pem = params.serialize_request(&key).unwrap().pem().unwrap();
        let conditions: Vec<Value> = conditions
            .iter()
            .map(|c| json!({"type": c, "lastUpdateTime": "1970-01-01T00:01:40Z"}))
            .collect();
        json!({
            "metadata": {"creationTimestamp": "1970-01-01T00:00:00Z"},
            "spec": {"signerName": crate::certificates::KUBELET_CLIENT_SIGNER, "username": user,
                "usages": ["digital signature", "client auth"], "request": STANDARD.encode(pem)},
            "status": {"conditions": conditions},
        })
    }

    #[test]
    fn next_action_approves_signs_or_fails_a_csr() {
        assert_eq!(next_action(&csr("system:node:n", &[])), CsrAction::ApproveIf("selfnodeclient"));
        assert_eq!(
            next_action(&csr("system:bootstrap:x", &[])),
            CsrAction::ApproveIf("nodeclient")
        );
        assert_eq!(next_action(&csr("x", &["Approved"])), CsrAction::Sign);
        for done in ["Denied", "Failed"] {
            assert_eq!(next_action(&csr("system:node:n", &[done])), CsrAction::Nothing, "{done}");
        }
        let mut signed = csr("x", &["Approved"]);
        signed["status"]["certificate"] = "x".into();
        assert_eq!(next_action(&signed), CsrAction::Nothing);
        let mut unsupported = csr("x", &["Approved"]);
        unsupported["spec"]["usages"] = json!(["server auth"]);
        assert_matches!(next_action(&unsupported), CsrAction::Fail(_));
        unsupported["spec"]["signerName"] = "example.com/x".into();
        assert_eq!(next_action(&unsupported), CsrAction::Nothing);
    }
}
