//! Decides the next action for a CertificateSigningRequest, and issues its certificate.

use super::state::has;
use super::{parse, rules, sign, signer};
use crate::pki::Pki;
use rkube_api::ApiError;
use rkube_api::authority::Due;
use serde_json::Value;

fn usages(csr: &Value) -> Vec<&str> {
    csr["spec"]["usages"].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

/// The next action for a request.
pub fn look(csr: &Value) -> Due {
    let done = has(csr, "Denied") || has(csr, "Failed") || csr["status"]["certificate"].is_string();
    if done {
        return Due::Nothing;
    }
    let approved = has(csr, "Approved");
    let request = match parse(csr) {
        Ok(request) => request,
        Err(why) if approved => return Due::Fail(why),
        Err(_) => return Due::Nothing,
    };
    let (signer, usages) = (signer(csr), usages(csr));
    if !approved {
        let user = csr["spec"]["username"].as_str().unwrap_or("");
        return rules::approved_by(signer, &request, &usages, user)
            .map_or(Due::Nothing, Due::ApproveIf);
    }
    match rules::check(signer, &request, &usages) {
        None => Due::Nothing,
        Some(Ok(())) => Due::Sign,
        Some(Err(why)) => Due::Fail(why),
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
            "spec": {"signerName": crate::certificates::KUBELET_CLIENT, "username": user,
                "usages": ["digital signature", "client auth"], "request": STANDARD.encode(pem)},
            "status": {"conditions": conditions},
        })
    }

    #[test]
    fn requests_go_from_approval_to_certificate() {
        assert_eq!(look(&csr("system:node:n", &[])), Due::ApproveIf("selfnodeclient"));
        assert_eq!(look(&csr("system:bootstrap:x", &[])), Due::ApproveIf("nodeclient"));
        assert_eq!(look(&csr("x", &["Approved"])), Due::Sign);
        for done in ["Denied", "Failed"] {
            assert_eq!(look(&csr("system:node:n", &[done])), Due::Nothing, "{done}");
        }
        let mut signed = csr("x", &["Approved"]);
        signed["status"]["certificate"] = "x".into();
        assert_eq!(look(&signed), Due::Nothing);
        let mut strange = csr("x", &["Approved"]);
        strange["spec"]["usages"] = json!(["server auth"]);
        assert!(matches!(look(&strange), Due::Fail(_)));
        strange["spec"]["signerName"] = "example.com/x".into();
        assert_eq!(look(&strange), Due::Nothing);
    }
}
